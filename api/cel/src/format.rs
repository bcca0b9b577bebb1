//! Named string formats and their validation.

use rkube_primitives::names::{self, MAX_LABEL_BYTES, MAX_SUBDOMAIN_BYTES};

/// A named string format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NamedFormat {
    /// An RFC 1123 label, or a prefix of one.
    Dns1123Label {
        prefix: bool,
    },
    /// Dot-separated RFC 1123 labels.
    Dns1123Subdomain {
        prefix: bool,
    },
    /// An RFC 1035 label, which must begin with a letter.
    Dns1035Label {
        prefix: bool,
    },
    /// `prefix/name`
    QualifiedName,
    LabelValue,
    Uri,
    Uuid,
    /// Base64.
    Byte,
    /// `2006-01-02`
    Date,
    /// RFC 3339.
    DateTime,
}

use NamedFormat::*;

/// Looks up a format by name.
pub fn named(name: &str) -> Option<NamedFormat> {
    Some(match name {
        "dns1123Label" => Dns1123Label { prefix: false },
        "dns1123LabelPrefix" => Dns1123Label { prefix: true },
        "dns1123Subdomain" => Dns1123Subdomain { prefix: false },
        "dns1123SubdomainPrefix" => Dns1123Subdomain { prefix: true },
        "dns1035Label" => Dns1035Label { prefix: false },
        "dns1035LabelPrefix" => Dns1035Label { prefix: true },
        "qualifiedName" => QualifiedName,
        "labelValue" => LabelValue,
        "uri" => Uri,
        "uuid" => Uuid,
        "byte" => Byte,
        "date" => Date,
        "datetime" => DateTime,
        _ => return None,
    })
}

/// Reports an excessive length first, and then invalid syntax. Unlike the API's validation, the message for the length
/// says "characters".
fn name_errors(text: &str, max_bytes: usize, has_syntax: bool, syntax_error: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if text.len() > max_bytes {
        errors.push(format!("must be no more than {max_bytes} characters"));
    }
    if !has_syntax {
        errors.push(syntax_error.to_string());
    }
    errors
}

fn qualified_name_errors(text: &str) -> Vec<String> {
    let name = match text.split_once('/') {
        Some((prefix, _)) if !names::has_subdomain_syntax(prefix) => {
            return vec![format!("prefix part {}", names::INVALID_SUBDOMAIN)];
        }
        Some((_, name)) => name,
        None => text,
    };
    name_errors(name, MAX_LABEL_BYTES, names::has_name_part_syntax(name), names::INVALID_NAME_PART)
}

fn error_unless(is_valid: bool, message: &str) -> Vec<String> {
    if is_valid { Vec::new() } else { vec![message.to_string()] }
}

impl NamedFormat {
    /// Validates a string against this format and returns the error messages.
    pub fn validate(self, text: &str) -> Vec<String> {
        // A prefix may end with a hyphen, because more characters will follow it.
        let trimmed =
            |prefix: bool| if prefix { text.strip_suffix('-').unwrap_or(text) } else { text };
        match self {
            Dns1123Label { prefix } => {
                let has_syntax = names::has_dns_label_syntax(trimmed(prefix));
                name_errors(text, MAX_LABEL_BYTES, has_syntax, names::INVALID_DNS_LABEL)
            }
            Dns1123Subdomain { prefix } => {
                let has_syntax = names::has_subdomain_syntax(trimmed(prefix));
                name_errors(text, MAX_SUBDOMAIN_BYTES, has_syntax, names::INVALID_SUBDOMAIN)
            }
            Dns1035Label { prefix } => {
                let has_syntax = names::has_dns_1035_label_syntax(trimmed(prefix));
                name_errors(text, MAX_LABEL_BYTES, has_syntax, names::INVALID_DNS_1035_LABEL)
            }
            LabelValue => {
                let has_syntax = names::has_label_value_syntax(text);
                name_errors(text, MAX_LABEL_BYTES, has_syntax, names::INVALID_LABEL_VALUE)
            }
            QualifiedName => qualified_name_errors(text),
            Uri => crate::url::Url::parse(text).err().into_iter().collect(),
            Uuid => error_unless(uuid(text), "does not match the UUID format"),
            Byte => error_unless(base64(text), "invalid base64"),
            Date => {
                let is_date = text.len() == 10 && text.parse::<jiff::civil::Date>().is_ok();
                error_unless(is_date, "invalid date")
            }
            DateTime => error_unless(crate::text::timestamp(text).is_some(), "invalid datetime"),
        }
    }
}

fn uuid(text: &str) -> bool {
    let plain: Vec<u8> = text.bytes().filter(|b| *b != b'-').collect();
    let places = text.bytes().enumerate().filter(|(_, b)| *b == b'-').map(|(i, _)| i);
    let dashes: Vec<usize> = places.collect();
    plain.len() == 32
        && plain.iter().all(u8::is_ascii_hexdigit)
        && (dashes.is_empty() || dashes == [8, 13, 18, 23])
}

fn base64(text: &str) -> bool {
    use base64::Engine;
    base64::engine::general_purpose::STANDARD.decode(text).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_report_validation_errors() {
        assert!(Dns1123Label { prefix: false }.validate("a-b").is_empty());
        assert_eq!(Dns1123Label { prefix: false }.validate("a_b").len(), 1);
        assert!(Dns1123Label { prefix: true }.validate("a-").is_empty());
        assert_eq!(Dns1123Label { prefix: false }.validate(&"A".repeat(64)).len(), 2);
        assert!(QualifiedName.validate("a.b/C_d").is_empty());
        assert!(!QualifiedName.validate("A/b/c").is_empty());
        assert!(Uuid.validate("123e4567-e89b-12d3-a456-426614174000").is_empty());
        assert!(!Date.validate("2020-13-01").is_empty());
    }
}
