//! Decodes the text of files, and shortens text for messages.

/// Why bytes cannot be decoded as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {column}: {}", Self::CAUSE)]
pub struct NotText {
    /// The line of the first undecodable byte, starting at 1.
    pub line: usize,
    /// The column of that byte in characters, starting at 1.
    pub column: usize,
}

impl NotText {
    /// The cause and the remedy.
    pub const CAUSE: &str =
        "not text in UTF-8, or in UTF-16 with a byte-order mark; save it as UTF-8";

    fn after(valid: &str) -> Self {
        let line = valid.matches('\n').count() + 1;
        let column = valid.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
        NotText { line, column }
    }
}

/// The word with its first letter in upper case.
pub fn capitalized(word: &str) -> String {
    let mut letters = word.chars();
    letters.next().map(|c| c.to_uppercase().chain(letters).collect()).unwrap_or_default()
}

/// The text, or its beginning and an ellipsis.
pub fn shortened(text: &str, max_bytes: usize) -> String {
    let end = text.floor_char_boundary(max_bytes);
    if end < text.len() { format!("{}…", &text[..end]) } else { text.into() }
}

/// Shortens an error message that quotes oversized input. The cause is usually at the end, so the middle is dropped.
pub fn abbreviate(message: String) -> String {
    without_middle(&message, 1000)
}

/// The text, or about `kept_bytes` of its beginning and of its end if it has more than three times as many.
pub fn without_middle(text: &str, kept_bytes: usize) -> String {
    if text.len() <= 3 * kept_bytes {
        return text.into();
    }
    let beginning = &text[..text.floor_char_boundary(kept_bytes)];
    let end = &text[text.floor_char_boundary(text.len() - kept_bytes)..];
    format!("{beginning} ... {end}")
}

/// Decodes UTF-8, or UTF-16 with a byte-order mark, and strips the mark. Line endings are preserved.
///
/// # Errors
/// If the bytes are invalid or have a null character. Most files in other Unicode encodings have only the latter defect,
/// and would otherwise yield a different passphrase or pattern.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    if !has_errors && !text.contains('\0') {
        return Ok(text.into_owned());
    }
    let valid = text.split(['\0', char::REPLACEMENT_CHARACTER]).next().unwrap_or_default();
    Err(NotText::after(valid))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn utf_16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(order).collect()
    }

    /// The text in each supported encoding.
    fn saved(text: &str) -> [Vec<u8>; 4] {
        let marked = format!("\u{feff}{text}");
        [
            text.into(),
            marked.clone().into(),
            utf_16(&marked, u16::to_le_bytes),
            utf_16(&marked, u16::to_be_bytes),
        ]
    }

    proptest! {
        #[test]
        fn every_way_to_save_a_text_gives_it_back(text in "\\PC*(\r\n\\PC*)*") {
            for bytes in saved(&text) {
                prop_assert_eq!(decode(&bytes), Ok(text.clone()));
            }
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            let _ = decode(&bytes);
        }
    }

    #[test]
    fn a_lone_byte_order_mark_decodes_to_empty_text() {
        for bytes in saved("") {
            assert_eq!(decode(&bytes), Ok(String::new()));
        }
    }

    #[test]
    fn other_encodings_are_rejected_with_position_and_remedy() {
        assert_eq!(
            decode(b"a: 1\r\n# Gr\xfcn\r\n").unwrap_err().to_string(),
            "line 2, column 5: not text in UTF-8, or in UTF-16 with a byte-order mark; save it as UTF-8"
        );
        let utf_32 = "\u{feff}secret".chars().flat_map(|c| u32::from(c).to_le_bytes()).collect();
        let mut truncated = utf_16("\u{feff}a\nb", u16::to_le_bytes);
        truncated.pop();
        for (bytes, line, column) in [
            (b"\x89PNG\r\n\x1a\n\0\0\0\r".to_vec(), 1, 1),
            (utf_16("secret", u16::to_le_bytes), 1, 2),
            (utf_32, 1, 1),
            (truncated, 2, 1),
        ] {
            assert_eq!(decode(&bytes), Err(NotText { line, column }));
        }
    }
}
