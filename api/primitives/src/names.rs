//! Validates DNS names, and the keys and values of labels, with upstream's messages.
//!
//! The checks avoid regular expressions and do not allocate for valid input, because they run for many fields of every
//! write. The syntax checks and their messages are also available apart from the length limits, because CEL's format
//! library reports a limit in other words.

/// The maximum length of a DNS label, a label value, and the name part of a label key.
pub const MAX_LABEL_BYTES: usize = 63;
/// The maximum length of a DNS subdomain.
pub const MAX_SUBDOMAIN_BYTES: usize = 253;

/// The message for a text that fails [`has_dns_label_syntax`].
pub const INVALID_DNS_LABEL: &str = "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?')";
/// The message for a text that fails [`has_dns_1035_label_syntax`].
pub const INVALID_DNS_1035_LABEL: &str = "a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic character, and end with an alphanumeric character (e.g. 'my-name',  or 'abc-123', regex used for validation is '[a-z]([-a-z0-9]*[a-z0-9])?')";
/// The message for a text that fails [`has_subdomain_syntax`].
pub const INVALID_SUBDOMAIN: &str = "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')";
/// The message for a text that fails [`has_name_part_syntax`].
pub const INVALID_NAME_PART: &str = "name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')";
/// The message for a text that fails [`has_label_value_syntax`].
pub const INVALID_LABEL_VALUE: &str = "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyValue',  or 'my_value',  or '12345', regex used for validation is '(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?')";
const INVALID_LABEL_KEY: &str = "a valid label key must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]') with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')";

/// Whether a text of any length has the syntax of an RFC 1123 label.
pub fn has_dns_label_syntax(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    has_alphanumeric_ends(text) && text.bytes().all(is_allowed)
}

/// Whether a text of any length has the syntax of an RFC 1035 label, which must start with a letter.
pub fn has_dns_1035_label_syntax(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_lowercase()) && has_dns_label_syntax(text)
}

/// Whether a text of any length consists of RFC 1123 labels that are separated by dots.
pub fn has_subdomain_syntax(text: &str) -> bool {
    text.split('.').all(has_dns_label_syntax)
}

/// Whether a text of any length has the syntax of the part of a label key that follows the prefix.
pub fn has_name_part_syntax(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    has_alphanumeric_ends(text) && text.bytes().all(is_allowed)
}

/// Whether a text of any length has the syntax of a label value.
pub fn has_label_value_syntax(text: &str) -> bool {
    text.is_empty() || has_name_part_syntax(text)
}

fn has_alphanumeric_ends(text: &str) -> bool {
    let bytes = text.as_bytes();
    bytes.first().is_some_and(u8::is_ascii_alphanumeric)
        && bytes.last().is_some_and(u8::is_ascii_alphanumeric)
}

/// The message for a text that exceeds a length limit.
pub fn too_long(max_bytes: usize) -> String {
    format!("must be no more than {max_bytes} bytes")
}

/// Validates an RFC 1123 label.
pub fn dns_label(text: &str) -> Vec<String> {
    validate(text, MAX_LABEL_BYTES, has_dns_label_syntax, INVALID_DNS_LABEL)
}

/// Validates an RFC 1035 label.
pub fn dns_1035_label(text: &str) -> Vec<String> {
    validate(text, MAX_LABEL_BYTES, has_dns_1035_label_syntax, INVALID_DNS_1035_LABEL)
}

/// Validates an RFC 1123 subdomain.
pub fn dns_subdomain(text: &str) -> Vec<String> {
    validate(text, MAX_SUBDOMAIN_BYTES, has_subdomain_syntax, INVALID_SUBDOMAIN)
}

/// Validates a label value, which may be empty.
pub fn label_value(text: &str) -> Vec<String> {
    validate(text, MAX_LABEL_BYTES, has_label_value_syntax, INVALID_LABEL_VALUE)
}

/// Validates a label or annotation key: an optional subdomain and `/`, then a name.
pub fn label_key(text: &str) -> Vec<String> {
    let mut errors = Vec::new();
    let name = match text.split_once('/') {
        None => text,
        Some((_, name)) if name.contains('/') => return vec![INVALID_LABEL_KEY.into()],
        Some(("", name)) => {
            errors.push("prefix part must be non-empty".into());
            name
        }
        Some((prefix, name)) => {
            for error in dns_subdomain(prefix) {
                errors.push(format!("prefix part {error}"));
            }
            name
        }
    };
    if name.is_empty() {
        errors.push("name part must be non-empty".into());
    } else if name.len() > MAX_LABEL_BYTES {
        errors.push(format!("name part {}", too_long(MAX_LABEL_BYTES)));
    }
    if !has_name_part_syntax(name) {
        errors.push(INVALID_NAME_PART.into());
    }
    errors
}

/// Reports an excessive length first, and then invalid syntax.
fn validate(
    text: &str,
    max_bytes: usize,
    has_syntax: fn(&str) -> bool,
    syntax_error: &str,
) -> Vec<String> {
    let mut errors = Vec::new();
    if text.len() > max_bytes {
        errors.push(too_long(max_bytes));
    }
    if !has_syntax(text) {
        errors.push(syntax_error.into());
    }
    errors
}
