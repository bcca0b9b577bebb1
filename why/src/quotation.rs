//! The parts of a finding that repeat a command line, a query or a program's output. They may contain secrets.

const OMITTED: &str = "[omitted]";

/// Errors of object stores, of restic and of the system, in the order of preference. Each is a constant, so it reveals
/// nothing else of the output that contains it.
const WELL_KNOWN_ERRORS: [&str; 13] = [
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
}
