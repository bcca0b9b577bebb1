//! Quotes words for a POSIX shell.

/// Quotes a word, unless it has only characters without a special meaning.
pub fn quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=,@+%".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) { word.into() } else { quote_always(word) }
}

/// Quotes a word, so that it is no keyword or assignment even at the start of a command.
pub fn quote_always(word: &str) -> String {
    String::from_utf8(quote_bytes(word.as_bytes())).expect("quoting adds only ASCII")
}

/// Like [`quote_always`], for a value in any encoding.
pub fn quote_bytes(word: &[u8]) -> Vec<u8> {
    let parts = Vec::from_iter(word.split(|byte| *byte == b'\''));
    [b"'", parts.join(br"'\''".as_slice()).as_slice(), b"'"].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_special_words_need_quotes() {
        for (word, quoted) in
            [("a=b/c", "a=b/c"), ("", "''"), ("$A ü", "'$A ü'"), ("it's", r"'it'\''s'")]
        {
            assert_eq!(quote(word), quoted);
        }
        assert_eq!(quote_always("a=b"), "'a=b'");
        assert_eq!(quote_bytes(b"\xff'"), b"'\xff'\\'''");
    }
}
