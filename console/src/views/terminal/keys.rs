//! The bytes that xterm sends for keys and for pasted text.

use serde::Deserialize;

/// A key that does not simply insert text.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Key {
    /// The value of the DOM's `KeyboardEvent.key`: a name such as `ArrowUp`, or one character.
    name: String,
    shift: bool,
    alt: bool,
    control: bool,
}

impl Key {
    /// Returns `None` for a key that a terminal does not have.
    pub fn encode(&self, has_application_cursor: bool) -> Option<String> {
        let modifiers =
            1 + u8::from(self.shift) + 2 * u8::from(self.alt) + 4 * u8::from(self.control);
        let letter = |letter: char, is_application: bool| match modifiers {
            1 if is_application => format!("\x1bO{letter}"),
            1 => format!("\x1b[{letter}"),
            _ => format!("\x1b[1;{modifiers}{letter}"),
        };
        let number = |number: u8| match modifiers {
            1 => format!("\x1b[{number}~"),
            _ => format!("\x1b[{number};{modifiers}~"),
        };
        Some(match self.name.as_str() {
            "ArrowUp" => letter('A', has_application_cursor),
            "ArrowDown" => letter('B', has_application_cursor),
            "ArrowRight" => letter('C', has_application_cursor),
            "ArrowLeft" => letter('D', has_application_cursor),
            "End" => letter('F', has_application_cursor),
            "Home" => letter('H', has_application_cursor),
            "F1" => letter('P', true),
            "F2" => letter('Q', true),
            "F3" => letter('R', true),
            "F4" => letter('S', true),
            "Insert" => number(2),
            "Delete" => number(3),
            "PageUp" => number(5),
            "PageDown" => number(6),
            "F5" => number(15),
            "F6" => number(17),
            "F7" => number(18),
            "F8" => number(19),
            "F9" => number(20),
            "F10" => number(21),
            "F11" => number(23),
            "F12" => number(24),
            _ if self.alt => format!("\x1b{}", self.character()?),
            _ => self.character()?.to_string(),
        })
    }

    fn character(&self) -> Option<char> {
        let typed = match self.name.as_str() {
            "Enter" => '\r',
            "Tab" => '\t',
            "Escape" => '\x1b',
            "Backspace" => '\x7f',
            name => name.parse().ok()?,
        };
        if !self.control {
            return Some(typed);
        }
        Some(match typed {
            '@'..='_' | 'a'..='z' => char::from(typed as u8 & 0x1f),
            ' ' | '2' => '\0',
            '3'..='7' => char::from(typed as u8 - b'3' + 0x1b),
            '/' | '-' => '\x1f',
            '8' | '?' => '\x7f',
            '\x7f' => '\x08',
            other => other,
        })
    }
}

/// Converts line breaks to the Enter key and removes other control characters except tabs, so that the text can
/// neither end a bracketed paste nor send a signal.
pub fn plain_text(text: &str) -> String {
    let text = text.replace("\r\n", "\r").replace('\n', "\r");
    text.chars().filter(|c| !c.is_control() || matches!(c, '\r' | '\t')).collect()
}

pub fn paste(text: &str, is_bracketed: bool) -> String {
    if is_bracketed { format!("\x1b[200~{}\x1b[201~", plain_text(text)) } else { plain_text(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(keys: &str, has_application_cursor: bool) -> Option<String> {
        let name = keys.rsplit('+').next().unwrap().to_owned();
        let [shift, alt, control] = ["Shift+", "Alt+", "Ctrl+"].map(|prefix| keys.contains(prefix));
        Key { name, shift, alt, control }.encode(has_application_cursor)
    }

    #[test]
    fn keys_are_encoded_as_in_xterm() {
        for (keys, expected) in [
            ("ArrowUp", "\x1b[A"),
            ("Ctrl+ArrowLeft", "\x1b[1;5D"),
            ("F1", "\x1bOP"),
            ("Shift+F5", "\x1b[15;2~"),
            ("Delete", "\x1b[3~"),
            ("Ctrl+c", "\x03"),
            ("Ctrl+[", "\x1b"),
            ("Ctrl+6", "\x1e"),
            ("Ctrl+ ", "\0"),
            ("Ctrl+Backspace", "\x08"),
            ("Alt+Backspace", "\x1b\x7f"),
            ("Alt+ä", "\x1bä"),
            ("Ctrl+Alt+h", "\x1b\x08"),
        ] {
            assert_eq!(encode(keys, false).as_deref(), Some(expected), "{keys}");
        }
        assert_eq!(encode("CapsLock", false), None);
    }

    #[test]
    fn application_cursor_mode_changes_only_unmodified_keys() {
        assert_eq!(encode("ArrowUp", true).unwrap(), "\x1bOA");
        assert_eq!(encode("Shift+ArrowUp", true).unwrap(), "\x1b[1;2A");
    }

    #[test]
    fn pasted_text_cannot_end_a_bracketed_paste() {
        let text = "a\x1b[201~\u{9b}201~\x03\tb\r\nc\n";
        assert_eq!(paste(text, true), "\x1b[200~a[201~201~\tb\rc\r\x1b[201~");
        assert_eq!(paste(text, false), "a[201~201~\tb\rc\r");
    }
}
