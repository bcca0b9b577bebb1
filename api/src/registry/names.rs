//! Validates names, label keys and similar strings. The checks avoid regular expressions, because they run for every
//! field of every write. Each returns upstream's messages and does not allocate for valid input.

pub(super) use rkube_primitives::names::{
    dns_1035_label, dns_label, dns_subdomain, label_key, label_value,
};
use rkube_primitives::names::{has_subdomain_syntax, too_long};

const WILDCARD: &str = "a wildcard DNS-1123 subdomain must start with '*.', followed by a valid DNS subdomain, which must consist of lower case alphanumeric characters, '-' or '.' and end with an alphanumeric character (e.g. '*.example.com', regex used for validation is '\\*\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')";
const ENV_NAME: &str = "a valid environment variable name must consist only of printable ASCII characters other than '='";
const CONFIG_KEY: &str = "a valid config key must consist of alphanumeric characters, '-', '_' or '.' (e.g. 'key.name',  or 'KEY_NAME',  or 'key-name', regex used for validation is '[-._a-zA-Z0-9]+')";
const CONDITION_REASON: &str = "a condition reason must start with alphabetic character, optionally followed by a string of alphanumeric characters or '_,:', and must end with an alphanumeric character or '_' (e.g. 'my_name',  or 'MY_NAME',  or 'MyName',  or 'ReasonA,ReasonB',  or 'ReasonA:ReasonB', regex used for validation is '[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?')";
const HTTP_HEADER: &str = "a valid HTTP header must consist of alphanumeric characters or '-' (e.g. 'X-Header-Name', regex used for validation is '[-A-Za-z0-9]+')";

fn lower_alnum(b: u8) -> bool {
    b.is_ascii_lowercase() || b.is_ascii_digit()
}

/// Validates a wildcard subdomain: `*.` followed by a subdomain.
pub(super) fn wildcard_subdomain(text: &str) -> Vec<String> {
    let mut wrong = Vec::new();
    if text.len() > 253 {
        wrong.push(too_long(253));
    }
    let below = text.strip_prefix("*.");
    if !below.is_some_and(has_subdomain_syntax) {
        wrong.push(WILDCARD.into());
    }
    wrong
}

/// The reasons why a name cannot be a URL path segment, as RBAC names must be.
pub fn path_segment(text: &str) -> Vec<String> {
    if matches!(text, "." | "..") {
        return vec![format!("may not be '{text}'")];
    }
    let barred = ['/', '%'].into_iter().filter(|c| text.contains(*c));
    barred.map(|c| format!("may not contain '{c}'")).collect()
}

/// Validates a condition's reason.
pub(super) fn condition_reason(text: &str) -> Vec<String> {
    let begins = text.starts_with(|c: char| c.is_ascii_alphabetic());
    let ends = !text.ends_with([',', ':']);
    let inner = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b',' | b':');
    let is_valid = begins && ends && text.bytes().all(inner);
    if is_valid { Vec::new() } else { vec![CONDITION_REASON.into()] }
}

/// Validates the name of an environment variable.
pub(super) fn env_name(text: &str) -> Vec<String> {
    let is_valid = text.bytes().all(|b| (b' '..=b'~').contains(&b) && b != b'=');
    if is_valid { Vec::new() } else { vec![ENV_NAME.into()] }
}

/// Validates a key of a ConfigMap or Secret.
pub(super) fn config_key(text: &str) -> Vec<String> {
    let mut wrong = Vec::new();
    if text.len() > 253 {
        wrong.push(too_long(253));
    }
    let inner = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
    if text.is_empty() || !text.bytes().all(inner) {
        wrong.push(CONFIG_KEY.into());
    }
    match text {
        "." => wrong.push("must not be '.'".into()),
        ".." => wrong.push("must not be '..'".into()),
        _ if text.starts_with("..") => wrong.push("must not start with '..'".into()),
        _ => {}
    }
    wrong
}

/// Validates a port name as an IANA service name.
pub(super) fn port_name(text: &str) -> Vec<String> {
    let mut wrong = Vec::new();
    if text.len() > 15 {
        wrong.push(too_long(15));
    }
    let bytes = text.as_bytes();
    if !bytes.iter().all(|b| lower_alnum(*b) || *b == b'-') || bytes.is_empty() {
        wrong.push("must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)".into());
    }
    if !bytes.iter().any(u8::is_ascii_lowercase) {
        wrong.push("must contain at least one letter (a-z)".into());
    }
    if text.contains("--") {
        wrong.push("must not contain consecutive hyphens".into());
    }
    if text.starts_with('-') || text.ends_with('-') {
        wrong.push("must not begin or end with a hyphen".into());
    }
    wrong
}

/// Validates a port number.
pub(super) fn port_number(number: i64) -> Vec<String> {
    if (1..=65535).contains(&number) {
        Vec::new()
    } else {
        vec!["must be between 1 and 65535, inclusive".into()]
    }
}

/// Validates the name of an HTTP header.
pub(super) fn http_header(text: &str) -> Vec<String> {
    let is_valid = !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
    if is_valid { Vec::new() } else { vec![HTTP_HEADER.into()] }
}

/// Validates an IP address.
pub(super) fn ip(text: &str) -> Vec<String> {
    if text.parse::<std::net::IpAddr>().is_ok() {
        Vec::new()
    } else {
        vec!["must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)".into()]
    }
}

/// Validates a CIDR, such as `10.9.8.0/24`.
pub(super) fn cidr(text: &str) -> Vec<String> {
    if text.parse::<ipnet::IpNet>().is_ok() {
        Vec::new()
    } else {
        vec!["must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)".into()]
    }
}

/// Joins the messages into the result of `Strategy::validate_name`.
pub(super) fn first(wrong: Vec<String>) -> Option<String> {
    if wrong.is_empty() { None } else { Some(wrong.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_accept_valid_and_reject_invalid_names() {
        for (check, good, bad) in [
            (dns_label as fn(&str) -> Vec<String>, "a-1", "a."),
            (dns_label, "1a", "A"),
            (dns_subdomain, "a.b-c.1", "a..b"),
            (dns_subdomain, "1", "a.-b"),
            (label_key, "a.b/C_d", "a.b/"),
            (label_key, "A", "/a"),
            (label_value, "", "-a"),
            (label_value, "A_1.b", "a b"),
            (env_name, "A b", "a=b"),
            (config_key, ".a", ".."),
            (config_key, "A_b-c", "a/b"),
            (port_name, "http-2", "80"),
            (port_name, "h", "a--b"),
            (ip, "::1", "1.2.3"),
            (cidr, "10.0.0.0/8", "10.0.0.0/33"),
            (http_header, "X-A", "X A"),
        ] {
            assert_eq!(check(good), Vec::<String>::new(), "{good:?}");
            assert!(!check(bad).is_empty(), "{bad:?}");
        }
    }

    #[test]
    fn long_names_are_rejected() {
        assert_eq!(dns_label(&"a".repeat(64)), ["must be no more than 63 bytes"]);
        assert_eq!(dns_subdomain(&"a".repeat(254)), ["must be no more than 253 bytes"]);
    }

    proptest::proptest! {
        /// The hand-written checks accept the same strings as the regular expressions in their messages.
        #[test]
        fn hand_written_checks_agree_with_their_expressions(
            text in "[-_.aZ9/ ]{0,6}", long in "[a.]{60,64}"
        ) {
            for text in [text.as_str(), long.as_str()] {
                let is = |expression: &str| {
                    regex::Regex::new(&format!("^(?:{expression})$")).unwrap().is_match(text)
                };
                let label = "[a-z0-9]([-a-z0-9]*[a-z0-9])?";
                let word = "([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]";
                let short = text.len() <= 63;
                proptest::prop_assert_eq!(dns_label(text).is_empty(), is(label) && short);
                let subdomain = format!("{label}(\\.{label})*");
                proptest::prop_assert_eq!(dns_subdomain(text).is_empty(), is(&subdomain));
                proptest::prop_assert_eq!(
                    label_value(text).is_empty(), is(&format!("({word})?")) && short
                );
                let name = text.rsplit('/').next().unwrap_or("");
                let key = format!("({subdomain}/)?{word}");
                proptest::prop_assert_eq!(
                    label_key(text).is_empty(), is(&key) && name.len() <= 63
                );
            }
        }
    }
}
