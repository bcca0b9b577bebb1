//! Escapes text from the cluster, so that its author cannot control the terminal of its reader.

/// Control characters, and the characters that reorder or break text.
fn is_unsafe(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn replace(text: &str, kept: &[char], escaped: fn(char) -> String) -> String {
    let mut result = String::with_capacity(text.len());
    for c in text.chars() {
        if is_unsafe(c) && !kept.contains(&c) {
            result.push_str(&escaped(c))
        } else {
            result.push(c)
        }
    }
    result
}

/// Escapes a text that must stay on one line.
pub fn escape(text: &str) -> String {
    replace(text, &[], |c| c.escape_default().collect())
}

/// Joins the lines of a message or a cell with spaces, and escapes the rest.
pub fn printable(text: &str) -> String {
    escape(&text.replace(['\n', '\r', '\t'], " "))
}

/// Escapes a text except for its line feeds and tabs.
pub fn escape_lines(text: &str) -> String {
    replace(text, &['\n', '\t'], |c| c.escape_default().collect())
}

/// Escapes JSON without changing its meaning. serde_json escapes only the controls below U+0020.
pub fn escape_json(json: &str) -> String {
    replace(json, &['\n'], |c| format!("\\u{:04x}", u32::from(c)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = "a\u{1b}]0;T\u{7}\r\u{9b}\u{202e}\tü\n";

    #[test]
    fn controls_are_escaped_and_other_text_is_kept() {
        assert_eq!(escape(HOSTILE), r"a\u{1b}]0;T\u{7}\r\u{9b}\u{202e}\tü\n");
        assert_eq!(printable(HOSTILE), r"a\u{1b}]0;T\u{7} \u{9b}\u{202e} ü ");
        assert_eq!(escape_lines(HOSTILE), "a\\u{1b}]0;T\\u{7}\\r\\u{9b}\\u{202e}\tü\n");
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let value = serde_json::json!({HOSTILE: [HOSTILE]});
        let json = escape_json(&format!("{value:#}"));
        assert_eq!(escape_lines(&json), json);
        assert_eq!(serde_json::from_str::<serde_json::Value>(&json).unwrap(), value);
    }
}
