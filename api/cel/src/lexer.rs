//! The lexer. It decodes string literals and parses numbers.

use crate::source::{Issue, Position};

#[derive(Clone, Debug, PartialEq)]
pub enum Token {
    /// An identifier, and whether it was quoted in backticks.
    Ident(String, bool),
    /// `12`, `0x1F`: the magnitude, since a sign may come before it.
    Int(u64),
    /// `12u`
    Uint(u64),
    /// `1.5`
    Double(f64),
    /// `"a"`, `r'a'`
    String(String),
    /// `b"a"`
    Bytes(Vec<u8>),
    /// An operator, a bracket or one of `true`, `false`, `null`, `in`.
    Sign(&'static str),
    /// The end of the input.
    End,
}

/// A token and its position.
#[derive(Clone, Debug)]
pub struct Lexeme {
    pub token: Token,
    /// The position of the first character.
    pub position: Position,
    /// The position after the last character.
    pub end: Position,
}

/// Operators and punctuation, longest first.
const SYMBOLS: [&str; 26] = [
    "==", "!=", "<=", ">=", "&&", "||", "<", ">", "[", "]", "{", "}", "(", ")", ".", ",", "-", "!",
    "?", ":", "+", "*", "/", "%", "=", "&",
];
const KEYWORDS: [&str; 4] = ["true", "false", "null", "in"];

struct Lexer<'a> {
    chars: &'a [char],
    at: usize,
}

/// Splits an expression into tokens, the last of which is [`Token::End`].
///
/// # Errors
/// Fails at the first invalid token.
pub fn lex(chars: &[char]) -> Result<Vec<Lexeme>, Issue> {
    let mut lexer = Lexer { chars, at: 0 };
    let mut all = Vec::new();
    loop {
        lexer.skip_space();
        let start = lexer.at;
        let token = lexer.token().map_err(|message| Issue {
            position: Position(start as u32),
            message: message.unwrap_or_else(|| {
                let end = lexer.at.max(start + 1).min(chars.len());
                let text: String = chars[start..end].iter().collect();
                format!("Syntax error: token recognition error at: '{text}'")
            }),
        })?;
        let done = token == Token::End;
        let position = Position(start as u32);
        let end = Position(lexer.at as u32);
        all.push(Lexeme { token, position, end });
        if done {
            return Ok(all);
        }
    }
}

/// The error is `None` for a generic token recognition error.
type Lexed<T> = Result<T, Option<String>>;

impl Lexer<'_> {
    fn peek(&self, ahead: usize) -> Option<char> {
        self.chars.get(self.at + ahead).copied()
    }

    fn starts_with(&self, text: &str) -> bool {
        text.chars().enumerate().all(|(i, c)| self.peek(i) == Some(c))
    }

    fn skip_space(&mut self) {
        loop {
            match self.peek(0) {
                Some(' ' | '\t' | '\r' | '\n' | '\x0c') => self.at += 1,
                Some('/') if self.peek(1) == Some('/') => {
                    while self.peek(0).is_some_and(|c| c != '\n') {
                        self.at += 1;
                    }
                }
                _ => return,
            }
        }
    }

    fn token(&mut self) -> Lexed<Token> {
        let Some(first) = self.peek(0) else { return Ok(Token::End) };
        if let Some(string) = self.string()? {
            return Ok(string);
        }
        if first.is_ascii_digit() || first == '.' && self.digit(1) {
            return self.number();
        }
        if first.is_ascii_alphabetic() || first == '_' {
            return Ok(self.word());
        }
        if first == '`' {
            return self.quoted_word();
        }
        for sign in SYMBOLS {
            if self.starts_with(sign) && !matches!(sign, "=" | "&") {
                self.at += sign.len();
                return Ok(Token::Sign(sign));
            }
        }
        self.at += 1;
        Err(None)
    }

    fn digit(&self, ahead: usize) -> bool {
        self.peek(ahead).is_some_and(|c| c.is_ascii_digit())
    }

    fn take(&mut self, wanted: impl Fn(char) -> bool) -> String {
        let start = self.at;
        while self.peek(0).is_some_and(&wanted) {
            self.at += 1;
        }
        self.chars[start..self.at].iter().collect()
    }

    fn word(&mut self) -> Token {
        let word = self.take(|c| c.is_ascii_alphanumeric() || c == '_');
        match KEYWORDS.iter().find(|w| **w == word) {
            Some(sign) => Token::Sign(sign),
            None => Token::Ident(word, false),
        }
    }

    fn quoted_word(&mut self) -> Lexed<Token> {
        self.at += 1;
        let word = self.take(|c| c.is_ascii_alphanumeric() || "_.-/ ".contains(c));
        if word.is_empty() || self.peek(0) != Some('`') {
            return Err(None);
        }
        self.at += 1;
        Ok(Token::Ident(word, true))
    }

    fn number(&mut self) -> Lexed<Token> {
        if self.starts_with("0x") && self.peek(2).is_some_and(|c| c.is_ascii_hexdigit()) {
            self.at += 2;
            let digits = self.take(|c| c.is_ascii_hexdigit());
            return self.integer(u64::from_str_radix(&digits, 16).ok());
        }
        let mut text = self.take(|c| c.is_ascii_digit());
        let mut double = false;
        if self.peek(0) == Some('.') && self.digit(1) {
            self.at += 1;
            text.push('.');
            text += &self.take(|c| c.is_ascii_digit());
            double = true;
        }
        let signed = matches!(self.peek(1), Some('+' | '-')) && self.digit(2);
        if matches!(self.peek(0), Some('e' | 'E')) && (self.digit(1) || signed) {
            text.push('e');
            self.at += 1;
            text.extend(self.peek(0));
            self.at += 1;
            text += &self.take(|c| c.is_ascii_digit());
            double = true;
        }
        if double {
            let number = text.parse::<f64>().ok().filter(|d| d.is_finite());
            return number.map(Token::Double).ok_or_else(|| Some("invalid double literal".into()));
        }
        self.integer(text.parse().ok())
    }

    fn integer(&mut self, number: Option<u64>) -> Lexed<Token> {
        if matches!(self.peek(0), Some('u' | 'U')) {
            self.at += 1;
            return number.map(Token::Uint).ok_or_else(|| Some("invalid uint literal".into()));
        }
        number.map(Token::Int).ok_or_else(|| Some("invalid int literal".into()))
    }

    /// Lexes a string or bytes literal, if one starts here.
    fn string(&mut self) -> Lexed<Option<Token>> {
        let mut raw = false;
        let mut bytes = false;
        let mut skip = 0;
        loop {
            match self.peek(skip) {
                Some('r' | 'R') if !raw => raw = true,
                Some('b' | 'B') if !bytes => bytes = true,
                Some('"' | '\'') => break,
                _ => return Ok(None),
            }
            skip += 1;
        }
        self.at += skip;
        let quote = self.peek(0).unwrap_or('"');
        let triple = self.peek(1) == Some(quote) && self.peek(2) == Some(quote);
        self.at += if triple { 3 } else { 1 };
        let mut out = Vec::new();
        loop {
            let Some(c) = self.peek(0) else { return Err(None) };
            let closes = c == quote
                && (!triple || self.peek(1) == Some(quote) && self.peek(2) == Some(quote));
            if closes {
                self.at += if triple { 3 } else { 1 };
                break;
            }
            if !triple && matches!(c, '\n' | '\r') {
                return Err(None);
            }
            self.at += 1;
            if c == '\\' && !raw {
                self.escape(bytes, &mut out)?;
            } else {
                push(&mut out, c);
            }
        }
        if bytes {
            return Ok(Some(Token::Bytes(out)));
        }
        // Escapes in strings always produce complete characters.
        let text = String::from_utf8(out).map_err(|_| None)?;
        Ok(Some(Token::String(text)))
    }

    fn escape(&mut self, bytes: bool, out: &mut Vec<u8>) -> Lexed<()> {
        let Some(c) = self.peek(0) else { return Err(None) };
        self.at += 1;
        let plain = match c {
            'a' => 7,
            'b' => 8,
            'f' => 12,
            'n' => b'\n',
            'r' => b'\r',
            't' => b'\t',
            'v' => 11,
            '\\' | '?' | '"' | '\'' | '`' => c as u8,
            'x' | 'X' => return self.code(2, 16, bytes, out),
            'u' if !bytes => return self.code(4, 16, false, out),
            'U' if !bytes => return self.code(8, 16, false, out),
            '0'..='3' => {
                self.at -= 1;
                return self.code(3, 8, bytes, out);
            }
            _ => return Err(None),
        };
        out.push(plain);
        Ok(())
    }

    fn code(&mut self, digits: usize, radix: u32, byte: bool, out: &mut Vec<u8>) -> Lexed<()> {
        let end = (self.at + digits).min(self.chars.len());
        let text: String = self.chars[self.at..end].iter().collect();
        let has_all_digits =
            text.chars().count() == digits && text.chars().all(|c| c.is_digit(radix));
        if !has_all_digits {
            return Err(None);
        }
        let code = u32::from_str_radix(&text, radix).map_err(|_| None)?;
        self.at = end;
        if byte {
            out.push(u8::try_from(code).map_err(|_| None)?);
        } else {
            push(out, char::from_u32(code).ok_or(None)?);
        }
        Ok(())
    }
}

fn push(out: &mut Vec<u8>, c: char) {
    out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
}
