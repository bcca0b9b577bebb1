//! Named string formats and their validation.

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

const LABEL: &str = "a lowercase RFC 1123 label must consist of lower case alphanumeric characters \
                     or '-', and must start and end with an alphanumeric character (e.g. \
                     'my-name',  or '123-abc', regex used for validation is \
                     '[a-z0-9]([-a-z0-9]*[a-z0-9])?')";
const SUBDOMAIN: &str = "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric \
                         characters, '-' or '.', and must start and end with an alphanumeric \
                         character (e.g. 'example.com', regex used for validation is \
                         '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')";
const LABEL_1035: &str = "a DNS-1035 label must consist of lower case alphanumeric characters or \
                          '-', start with an alphabetic character, and end with an alphanumeric \
                          character (e.g. 'my-name',  or 'abc-123', regex used for validation is \
                          '[a-z]([-a-z0-9]*[a-z0-9])?')";
const VALUE: &str = "a valid label must be an empty string or consist of alphanumeric characters, \
                     '-', '_' or '.', and must start and end with an alphanumeric character (e.g. \
                     'MyValue',  or 'my_value',  or '12345', regex used for validation is \
                     '(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?')";
const NAME: &str = "name part must consist of alphanumeric characters, '-', '_' or '.', and must \
                    start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  \
                    or '123-abc', regex used for validation is \
                    '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')";

fn label(text: &str) -> bool {
    let inside = text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-');
    !text.is_empty() && inside && !text.starts_with('-') && !text.ends_with('-')
}

fn subdomain(text: &str) -> bool {
    text.split('.').all(label)
}

fn word(text: &str) -> bool {
    let ends = |c: char| c.is_ascii_alphanumeric();
    let inside = text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
    inside && text.starts_with(ends) && text.ends_with(ends)
}

fn format_errors(valid: bool, max: usize, text: &str, message: &str) -> Vec<String> {
    let mut all = Vec::new();
    if text.len() > max {
        all.push(format!("must be no more than {max} characters"));
    }
    if !valid {
        all.push(message.to_string());
    }
    all
}

impl NamedFormat {
    /// Validates a string against this format and returns the error messages.
    pub fn validate(self, text: &str) -> Vec<String> {
        let cut = |prefix: bool| if prefix { text.strip_suffix('-').unwrap_or(text) } else { text };
        let one =
            |valid: bool, message: &str| if valid { vec![] } else { vec![message.to_string()] };
        match self {
            Dns1123Label { prefix } => format_errors(label(cut(prefix)), 63, text, LABEL),
            Dns1123Subdomain { prefix } => {
                format_errors(subdomain(cut(prefix)), 253, text, SUBDOMAIN)
            }
            Dns1035Label { prefix } => {
                let first = text.starts_with(|c: char| c.is_ascii_lowercase());
                format_errors(first && label(cut(prefix)), 63, text, LABEL_1035)
            }
            LabelValue => format_errors(text.is_empty() || word(text), 63, text, VALUE),
            QualifiedName => match text.split_once('/') {
                Some((prefix, _)) if !subdomain(prefix) => vec![format!("prefix part {SUBDOMAIN}")],
                Some((_, name)) => format_errors(word(name), 63, name, NAME),
                None => format_errors(word(text), 63, text, NAME),
            },
            Uri => crate::url::Url::parse(text).err().into_iter().collect(),
            Uuid => one(uuid(text), "does not match the UUID format"),
            Byte => one(base64(text), "invalid base64"),
            Date => {
                one(text.len() == 10 && text.parse::<jiff::civil::Date>().is_ok(), "invalid date")
            }
            DateTime => one(crate::text::timestamp(text).is_some(), "invalid datetime"),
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
