//! The secrets of a build. They exist only in memory and on a tmpfs, and are masked in the output of steps.

use anyhow::{Context as _, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rkube_dockerfile::protocol::{MAX_SECRET_BYTES, Sensitive};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Masking shorter text, such as the braces of a JSON document, would garble all output.
const MIN_MASKED_BYTES: usize = 4;
const MASK: &str = "****";

#[derive(Default)]
pub struct Secrets {
    values: BTreeMap<String, Vec<u8>>,
    /// The lines of the values, longest first.
    lines: Vec<String>,
}

impl Secrets {
    pub fn decode(encoded: BTreeMap<String, Sensitive>) -> Result<Self> {
        let mut secrets = Self::default();
        for (id, value) in encoded {
            // The decoder's error would quote a byte of the secret.
            let value = STANDARD
                .decode(value.0)
                .ok()
                .with_context(|| format!("the secret {id:?} is not Base64"))?;
            ensure!(
                value.len() <= MAX_SECRET_BYTES,
                "the secret {id:?} has more than {MAX_SECRET_BYTES} bytes"
            );
            let text = String::from_utf8_lossy(&value).into_owned();
            let lines = text.lines().map(str::trim).filter(|line| line.len() >= MIN_MASKED_BYTES);
            secrets.lines.extend(lines.map(str::to_owned));
            secrets.values.insert(id, value);
        }
        secrets.lines.sort_by_key(|line| Reverse(line.len()));
        Ok(secrets)
    }

    pub fn get(&self, id: &str) -> Result<&[u8]> {
        Ok(self.values.get(id).with_context(|| format!("the request lacks the secret {id:?}"))?)
    }

    /// The length of the longest text that is masked.
    pub fn longest(&self) -> usize {
        self.lines.first().map_or(0, String::len)
    }

    pub fn mask(&self, text: &[u8]) -> String {
        let text = String::from_utf8_lossy(text).into_owned();
        self.lines.iter().fold(text, |text, line| {
            if text.contains(line) { text.replace(line, MASK) } else { text }
        })
    }

    /// A shell command that exports a secret as a variable.
    pub fn export(&self, id: &str, name: &str) -> Result<Vec<u8>> {
        let is_name = !name.is_empty()
            && !name.starts_with(|first: char| first.is_ascii_digit())
            && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_');
        ensure!(
            is_name,
            "the variable {name:?} for the secret {id:?} is not a valid name in a shell"
        );
        let value = self.get(id)?;
        ensure!(
            !value.contains(&0),
            "the secret {id:?} has a null byte, so it cannot be a variable"
        );
        Ok([format!("export {name}=").as_bytes(), &rkube_api::shell::quote_bytes(value), b"\n"]
            .concat())
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub fn secrets(value: &str) -> Secrets {
        Secrets::decode([("id".into(), Sensitive(STANDARD.encode(value)))].into()).unwrap()
    }

    #[test]
    fn exported_value_is_not_interpreted() {
        let value = "it's $(echo no) \"quoted\" \\\n\n";
        let script = String::from_utf8(secrets(value).export("id", "TOKEN").unwrap()).unwrap();
        let output = std::process::Command::new("sh")
            .args(["-c", &(script + "printf %s \"$TOKEN\"")])
            .output();
        assert_eq!(output.unwrap().stdout, value.as_bytes());
        assert!(secrets(value).export("id", "A; B").is_err());
        assert!(secrets("a\0").export("id", "A").is_err());
    }

    #[test]
    fn each_line_of_a_secret_is_masked() {
        let secrets = secrets("{\r\n  token\r\n  token-two\r\n}");
        assert_eq!(secrets.mask(b"{ token-two, token }"), "{ ****, **** }");
    }
}
