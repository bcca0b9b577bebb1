//! The parts of a finding that repeat a container's settings, a log or a program's output. They may contain secrets.

use serde_json::Value;
use sha2::{Digest, Sha256};

const OMITTED: &str = "[omitted]";

/// Errors of object stores, of restic and of the system, in the order of preference. Each is a constant, so it reveals
/// nothing else of the output that contains it.
const WELL_KNOWN_ERRORS: [&str; 14] = [
    "Access Denied",
    "Access Key Id you provided does not exist",
    "signature we calculated does not match",
    "bucket does not exist",
    "wrong password",
    "no space left on device",
    "quota exceeded",
    "read-only file system",
    "permission denied",
    "failed to verify certificate",
    "no such host",
    "connection refused",
    "i/o timeout",
    "the installed containerd fails",
];

#[derive(Clone, Debug, PartialEq)]
pub struct Quotation {
    pub(crate) text: String,
    /// What stands for the text where that must not appear.
    pub(crate) replacement: String,
}

impl Quotation {
    pub(crate) fn new(text: String) -> Self {
        Quotation { text, replacement: OMITTED.into() }
    }

    /// Quotes the causes of an error. Their replacement names a well-known error that is among them.
    pub(crate) fn of_causes(causes: &str) -> Self {
        let lowercase = causes.to_lowercase();
        let is_among_causes = |error: &&str| lowercase.contains(&error.to_lowercase());
        let replacement = match WELL_KNOWN_ERRORS.into_iter().find(is_among_causes) {
            Some(error) => format!("{error} {OMITTED}"),
            None => OMITTED.into(),
        };
        Quotation { text: causes.into(), replacement }
    }

    /// Replaces the quotation, except within a longer word: the host `db` is not quoted in `mariadb`.
    pub(crate) fn replace_in(&self, text: &str) -> String {
        let splits_word = |at: usize| {
            let (before, after) = text.split_at(at);
            before.ends_with(char::is_alphanumeric) && after.starts_with(char::is_alphanumeric)
        };
        let mut replaced = String::new();
        let mut copied = 0;
        for (start, found) in text.match_indices(&self.text) {
            let end = start + found.len();
            if !splits_word(start) && !splits_word(end) {
                replaced.push_str(&text[copied..start]);
                replaced.push_str(&self.replacement);
                copied = end;
            }
        }
        replaced + &text[copied..]
    }
}

/// Stands for a text of an object, and differs from the pseudonym of any other text. The object's uid is the salt: no
/// finding contains it, so the recipient of a finding cannot test guesses of the text.
pub(crate) fn pseudonym(object: &Value, text: &str) -> String {
    let uid = &object["metadata"]["uid"];
    let digest = Sha256::digest(format!("{uid}/{text}"));
    format!("{OMITTED} {}", rkube_api::hex(&digest[..8]))
}
