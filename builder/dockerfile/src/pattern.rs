//! Wildcards in paths: the syntax of Go's `filepath.Match`, optionally with Docker's `**`.
//!
//! A pattern is an automaton whose states are positions in its token list, so matching never backtracks.

use std::iter::Peekable;
use std::ops::RangeInclusive;
use std::str::Chars;

/// A pattern for whole paths. A leading `/` has no meaning, in a pattern or in a path.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Pattern {
    tokens: Vec<Token>,
    /// Text that every match contains, which rules out most paths quickly.
    required: String,
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
enum Token {
    Literal(char),
    /// One character other than `/`. `?` is a negated class without ranges.
    Class {
        negated: bool,
        ranges: Vec<RangeInclusive<char>>,
    },
    /// Any number of characters other than `/`.
    Star,
    /// Any number of characters.
    Anything,
    /// The next two tokens may be skipped.
    Optional,
}

/// Whether the text has an unescaped `*`, `?` or `[`.
pub fn has_wildcard(text: &str) -> bool {
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            '*' | '?' | '[' => return true,
            '\\' => drop(characters.next()),
            _ => {}
        }
    }
    false
}

impl Pattern {
    /// Parses a pattern in which no wildcard matches `/`.
    pub fn new(text: &str) -> Result<Self, String> {
        Self::parse(text, false)
    }

    /// Parses a pattern in which `**` matches any number of directories.
    pub fn recursive(text: &str) -> Result<Self, String> {
        Self::parse(text, true)
    }

    /// The pattern that matches only `path`.
    pub(crate) fn literal(path: &str) -> Self {
        Self::from_tokens(path.trim_start_matches('/').chars().map(Token::Literal).collect())
    }

    fn parse(text: &str, recursive: bool) -> Result<Self, String> {
        let invalid = || format!("invalid pattern {text:?}: check its brackets and backslashes");
        let relative = text.trim_start_matches('/');
        // Docker treats `**.log` as a suffix, although elsewhere `**` stands for whole directories.
        let is_suffix = relative
            .strip_prefix("**")
            .is_some_and(|rest| !rest.starts_with('/') && !has_wildcard(rest));
        let mut characters = relative.chars().peekable();
        let mut tokens = Vec::new();
        while let Some(character) = characters.next() {
            match character {
                '*' if recursive && characters.next_if_eq(&'*').is_some() => {
                    characters.next_if_eq(&'/');
                    if is_suffix || characters.peek().is_none() {
                        tokens.push(Token::Anything);
                    } else {
                        tokens.extend([Token::Optional, Token::Anything, Token::Literal('/')]);
                    }
                }
                '*' => tokens.push(Token::Star),
                '?' => tokens.push(Token::Class { negated: true, ranges: Vec::new() }),
                '[' => tokens.push(class(&mut characters).ok_or_else(invalid)?),
                '\\' => tokens.push(Token::Literal(characters.next().ok_or_else(invalid)?)),
                other => tokens.push(Token::Literal(other)),
            }
        }
        Ok(Self::from_tokens(tokens))
    }

    fn from_tokens(tokens: Vec<Token>) -> Self {
        let in_name = |token: &Token| match token {
            Token::Literal(character) if *character != '/' => Some(*character),
            _ => None,
        };
        let longest = tokens.split(|token| in_name(token).is_none()).max_by_key(|run| run.len());
        let required = longest.unwrap_or_default().iter().filter_map(in_name).collect();
        Pattern { tokens, required }
    }

    pub fn matches(&self, path: &str) -> bool {
        path.contains(&self.required) && self.read(path).accepts()
    }

    /// Whether the pattern matches the path or a directory that contains it.
    pub fn covers(&self, path: &str) -> bool {
        if !path.contains(&self.required) {
            return false;
        }
        let mut states = States::new(&self.tokens);
        // The empty pattern matches the root.
        self.tokens.is_empty()
            || path.trim_start_matches('/').split('/').any(|name| {
                states.advance(name);
                let accepts = states.accepts();
                states.advance("/");
                accepts
            })
    }

    /// Whether the pattern can match a path inside the directory.
    pub fn may_match_below(&self, directory: &str) -> bool {
        let mut states = self.read(directory);
        if !directory.trim_start_matches('/').is_empty() {
            states.advance("/");
        }
        states.active[..self.tokens.len()].contains(&true)
    }

    fn read(&self, path: &str) -> States<'_> {
        let mut states = States::new(&self.tokens);
        states.advance(path.trim_start_matches('/'));
        states
    }
}

/// Parses a character class after its `[`.
fn class(characters: &mut Peekable<Chars>) -> Option<Token> {
    let member = |characters: &mut Peekable<Chars>| match characters.next()? {
        '\\' => characters.next(),
        '-' | ']' => None,
        other => Some(other),
    };
    let negated = characters.next_if_eq(&'^').is_some();
    let mut ranges = Vec::new();
    while ranges.is_empty() || characters.next_if_eq(&']').is_none() {
        let first = member(characters)?;
        let last = if characters.next_if_eq(&'-').is_some() { member(characters)? } else { first };
        ranges.push(first..=last);
    }
    Some(Token::Class { negated, ranges })
}

/// The positions in a token list that the text so far can lead to. The position after the last token accepts.
struct States<'a> {
    tokens: &'a [Token],
    active: Vec<bool>,
}

impl<'a> States<'a> {
    fn new(tokens: &'a [Token]) -> Self {
        let mut states = States { tokens, active: vec![false; tokens.len() + 1] };
        states.active[0] = true;
        states.skip_empty_matches();
        states
    }

    fn accepts(&self) -> bool {
        self.active[self.tokens.len()]
    }

    fn advance(&mut self, text: &str) {
        for character in text.chars() {
            self.active[self.tokens.len()] = false;
            // Going backwards, no state is read after it was written.
            for (position, token) in self.tokens.iter().enumerate().rev() {
                if !self.active[position] {
                    continue;
                }
                let (stays, proceeds) = match token {
                    Token::Literal(expected) => (false, character == *expected),
                    Token::Class { negated, ranges } => {
                        let listed = ranges.iter().any(|range| range.contains(&character));
                        (false, character != '/' && listed != *negated)
                    }
                    Token::Star => (character != '/', false),
                    Token::Anything => (true, false),
                    Token::Optional => (false, false),
                };
                self.active[position] = stays;
                self.active[position + 1] |= proceeds;
            }
            self.skip_empty_matches();
        }
    }

    fn skip_empty_matches(&mut self) {
        for (position, token) in self.tokens.iter().enumerate() {
            match token {
                _ if !self.active[position] => {}
                Token::Star | Token::Anything => self.active[position + 1] = true,
                Token::Optional => {
                    self.active[position + 1] = true;
                    self.active[position + 3] = true;
                }
                Token::Literal(_) | Token::Class { .. } => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_stay_within_a_component() {
        for (pattern, path, expected) in [
            ("*.go", "main.go", true),
            ("*.go", "cmd/main.go", false),
            ("/*/*.go", "cmd/main.go", true),
            ("**", "a/b", false),
            ("*", ".hidden", true),
            ("a?c", "aéc", true),
            ("a?c", "a/c", false),
            ("a*b*c", "abbxbc", true),
            ("[a-c]x", "bx", true),
            ("[^a-c]x", "bx", false),
            ("[!a]", "!", true),
            ("arr[[]0].txt", "arr[0].txt", true),
            (r"a\*", "a*", true),
            (r"a\*", "ab", false),
        ] {
            assert_eq!(Pattern::new(pattern).unwrap().matches(path), expected, "{pattern} {path}");
        }
        for invalid in ["[", "[]", "[a-]", "[a", "a\\"] {
            assert!(Pattern::new(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn double_star_matches_any_number_of_directories() {
        for (pattern, path, expected) in [
            ("**/x", "x", true),
            ("**/x", "a/b/x", true),
            ("**/x", "ax", false),
            ("a/**/b", "a/b", true),
            ("a/**/b", "a/1/2/b", true),
            ("a/**", "a/1/2", true),
            ("a/**", "a", false),
            ("**.log", "a/b.log", true),
            ("**/**/*.rs", "lib.rs", true),
        ] {
            let matches = Pattern::recursive(pattern).unwrap().matches(path);
            assert_eq!(matches, expected, "{pattern} {path}");
        }
    }

    #[test]
    fn directories_are_entered_only_if_a_match_is_possible() {
        let pattern = Pattern::new("/src/*/mod.rs").unwrap();
        for (directory, expected) in
            [("/", true), ("src", true), ("/src/a", true), ("src/a/b", false), ("srcs", false)]
        {
            assert_eq!(pattern.may_match_below(directory), expected, "{directory}");
        }
        assert!(pattern.covers("src/a/mod.rs/inner") && !pattern.covers("src/a"));
    }
}
