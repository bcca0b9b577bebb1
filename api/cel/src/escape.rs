//! Escapes property names that are not valid CEL identifiers, as upstream does.

/// Reserved words, which cannot be variable names.
pub(super) const RESERVED: [&str; 17] = [
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

/// Keywords that are escaped in field names, in addition to the reserved words.
const KEYWORDS: [&str; 4] = ["true", "false", "null", "in"];

fn is_keyword(name: &str) -> bool {
    KEYWORDS.contains(&name) || RESERVED.contains(&name)
}

/// `in` becomes `__in__`. Returns `None` if the name is not a keyword.
pub fn escape_keyword(name: &str) -> Option<String> {
    is_keyword(name).then(|| format!("__{name}__"))
}

/// `a-b` becomes `a__dash__b` and `in` becomes `__in__`. Returns `None` if the name cannot be escaped.
pub fn escape(name: &str) -> Option<String> {
    if let Some(escaped) = escape_keyword(name) {
        return Some(escaped);
    }
    if name.is_empty() || name.starts_with(|c: char| c.is_ascii_digit()) {
        return None;
    }
    let mut out = String::with_capacity(name.len());
    let mut rest = name;
    while let Some(c) = rest.chars().next() {
        if let Some(after) = rest.strip_prefix("__") {
            out.push_str("__underscores__");
            rest = after;
            continue;
        }
        match c {
            '.' => out.push_str("__dot__"),
            '-' => out.push_str("__dash__"),
            '/' => out.push_str("__slash__"),
            c if c.is_ascii_alphanumeric() || c == '_' => out.push(c),
            _ => return None,
        }
        rest = &rest[c.len_utf8()..];
    }
    Some(out)
}

/// Reverses [`escape`]. Returns `None` for an unknown escape sequence.
pub fn unescape(escaped: &str) -> Option<String> {
    let keyword = escaped.strip_prefix("__").and_then(|e| e.strip_suffix("__"));
    if let Some(keyword) = keyword.filter(|k| is_keyword(k)) {
        return Some(keyword.to_string());
    }
    let mut out = String::with_capacity(escaped.len());
    let mut rest = escaped;
    const ESCAPE_CODES: [(&str, &str); 4] =
        [("__underscores__", "__"), ("__dot__", "."), ("__dash__", "-"), ("__slash__", "/")];
    while let Some(c) = rest.chars().next() {
        if rest.starts_with("__") {
            let (code, plain) = ESCAPE_CODES.iter().find(|(code, _)| rest.starts_with(code))?;
            out.push_str(plain);
            rest = &rest[code.len()..];
        } else {
            out.push(c);
            rest = &rest[c.len_utf8()..];
        }
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaping_round_trips() {
        for (name, escaped) in [
            ("plain", "plain"),
            ("a_b", "a_b"),
            ("in", "__in__"),
            ("namespace", "__namespace__"),
            ("a-b.c/d", "a__dash__b__dot__c__slash__d"),
            ("x__y", "x__underscores__y"),
            ("___", "__underscores___"),
        ] {
            assert_eq!(escape(name).as_deref(), Some(escaped));
            assert_eq!(unescape(escaped).as_deref(), Some(name));
        }
        assert_eq!(escape("$ref"), None);
        assert_eq!(escape("1a"), None);
        assert_eq!(unescape("a__b"), None);
    }
}
