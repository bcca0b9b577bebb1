//! Regular expressions in Go's syntax, which schemas and CEL rules use.
//!
//! The syntax is close to that of `regex`, and the differences are translated: `\d`, `\w`, `\s` and `\b` match only
//! ASCII, `{` may be a literal, and so may `[`, `&&` or `--` in a character class.

use regex::{Error, Regex, RegexBuilder};
use std::iter::Peekable;
use std::str::Chars;

/// The maximum size of a compiled pattern, in bytes.
const MAX_SIZE: usize = 10 << 20;

/// A compiled pattern with its source.
#[derive(Clone, Debug)]
pub struct Pattern {
    pub text: String,
    pub regex: Regex,
}

impl Pattern {
    /// Compiles a pattern.
    ///
    /// # Errors
    /// Fails if the pattern is invalid or too large.
    pub fn new(text: &str) -> Result<Pattern, Error> {
        Ok(Pattern { text: text.into(), regex: compile(text, MAX_SIZE)? })
    }
}

/// Compiles a pattern with a size limit in bytes.
///
/// # Errors
/// Fails if the pattern is invalid or too large.
pub fn compile(text: &str, max_size: usize) -> Result<Regex, Error> {
    RegexBuilder::new(&translate(text)).size_limit(max_size).build()
}

type Rest<'t> = Peekable<Chars<'t>>;

fn translate(text: &str) -> String {
    let mut rest = text.chars().peekable();
    let mut out = String::with_capacity(text.len());
    while let Some(c) = rest.next() {
        match c {
            '\\' => out += &escaped(&mut rest),
            '[' => class(&mut rest, &mut out),
            '{' if !repeats(rest.clone()) => out += r"\{",
            _ => out.push(c),
        }
    }
    out
}

/// Whether a brace opens `{n}`, `{n,}` or `{n,m}`.
fn repeats(rest: Rest<'_>) -> bool {
    let inside: String = rest.take_while(|c| *c != '}').collect();
    let number = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    match inside.split_once(',') {
        Some((least, most)) => number(least) && (most.is_empty() || number(most)),
        None => number(&inside),
    }
}

/// Translates an escape sequence outside a character class.
fn escaped(rest: &mut Rest<'_>) -> String {
    if rest.next_if_eq(&'b').is_some() {
        r"(?-u:\b)".into()
    } else if rest.next_if_eq(&'Q').is_some() {
        quoted(rest)
    } else {
        named_class(rest).unwrap_or_else(|| character(rest))
    }
}

/// Translates `\Q…\E`, which is literal text.
fn quoted(rest: &mut Rest<'_>) -> String {
    let mut text = String::new();
    while !text.ends_with(r"\E") {
        match rest.next() {
            Some(c) => text.push(c),
            None => return regex::escape(&text),
        }
    }
    regex::escape(text.trim_end_matches(r"\E"))
}

/// Translates a class escape such as `\d`, `\W` or `\pN`.
fn named_class(rest: &mut Rest<'_>) -> Option<String> {
    let letter = rest.next_if(|c| "dDsSwWpP".contains(*c))?;
    let not = if letter.is_ascii_uppercase() { "^" } else { "" };
    Some(match letter {
        'd' | 'D' => format!("[{not}0-9]"),
        's' | 'S' => format!(r"[{not}\t\n\f\r ]"),
        'w' | 'W' => format!("[{not}0-9A-Za-z_]"),
        _ => format!(r"\{letter}{}", braced(rest, 1)),
    })
}

/// Consumes `{…}`, or else `plain` characters.
fn braced(rest: &mut Rest<'_>, plain: usize) -> String {
    if rest.peek() != Some(&'{') {
        return rest.by_ref().take(plain).collect();
    }
    let mut text = String::new();
    while !text.ends_with('}') {
        let Some(c) = rest.next() else { break };
        text.push(c);
    }
    text
}

/// Translates a single-character escape: punctuation is literal and digits are octal.
fn character(rest: &mut Rest<'_>) -> String {
    match rest.next() {
        None => r"\".into(),
        Some('x') => format!(r"\x{}", braced(rest, 2)),
        Some(c) if c == '0' || c.is_digit(8) && rest.peek().is_some_and(|c| c.is_digit(8)) => {
            let mut code = c.to_digit(8).unwrap_or(0);
            for _ in 0..2 {
                let Some(digit) = rest.next_if(|c| c.is_digit(8)) else { break };
                code = code * 8 + digit.to_digit(8).unwrap_or(0);
            }
            format!(r"\x{{{code:x}}}")
        }
        Some(c) if c.is_ascii_alphanumeric() => format!(r"\{c}"),
        Some(c) => literal(c),
    }
}

/// Escapes a character so that it is literal both inside and outside a character class.
fn literal(c: char) -> String {
    if c.is_ascii_punctuation() { format!(r"\x{:02x}", u32::from(c)) } else { c.into() }
}

/// Translates a character class.
fn class(rest: &mut Rest<'_>, out: &mut String) {
    out.push('[');
    out.extend(rest.next_if_eq(&'^'));
    let mut first = true;
    while let Some(c) = rest.next() {
        if c == ']' && !first {
            return out.push(']');
        }
        first = false;
        let named = if c == '\\' { named_class(rest) } else { posix_class(c, rest) };
        if let Some(named) = named {
            *out += &named;
            continue;
        }
        *out += &member(c, rest);
        let mut ahead = rest.clone();
        if ahead.next() == Some('-') && ahead.next().is_some_and(|c| c != ']') {
            rest.next();
            out.push('-');
            *out += &rest.next().map(|c| member(c, rest)).unwrap_or_default();
        }
    }
}

/// Translates one character of a class. `c` is its first source character.
fn member(c: char, rest: &mut Rest<'_>) -> String {
    if c == '\\' { character(rest) } else { literal(c) }
}

/// Parses a POSIX class such as `[:alpha:]`.
fn posix_class(c: char, rest: &mut Rest<'_>) -> Option<String> {
    if c != '[' || rest.peek() != Some(&':') {
        return None;
    }
    let name: String = rest.clone().skip(1).take_while(|c| *c != ':' && *c != ']').collect();
    let whole = format!(":{name}:]");
    if !rest.clone().take(whole.len()).eq(whole.chars()) {
        return None;
    }
    rest.nth(whole.len() - 1);
    Some(format!("[{whole}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_go() {
        for (pattern, fits, not) in [
            (r"^\d+$", "12", "१२"),
            (r"^[\w-.]+$", "a-b.c", "é"),
            (r"^\bfoo\b$", "foo", "bar"),
            (r"^{{a}}$", "{{a}}", "a"),
            (r"^a{2,3}$", "aaa", "a{2,3}"),
            (r"^a{,3}$", "a{,3}", "aa"),
            (r"^[[a-c]+$", "[a", "d"),
            (r"^[]a]+$", "]a", "b"),
            (r"^[a&&b]+$", "a&b", "c"),
            (r"^[^a-c-]$", "d", "-"),
            (r"^[+--]$", ",", "."),
            (r"^[[:alpha:]_]+$", "a_b", "1"),
            (r"^[\D]$", "a", "1"),
            (r"^\/\<\_\-$", "/<_-", r"\/"),
            (r"^\Qa.b\E+$", "a.bb", "axb"),
            (r"^\x41\x{42}\101\pL$", "ABAé", "ABA1"),
            (r"^(?i)(?P<x>a)(?:b|c)$", "AB", "ad"),
            (r"^.{1,1000}$", "é", ""),
        ] {
            let regex = Pattern::new(pattern).unwrap_or_else(|e| panic!("{pattern}: {e}")).regex;
            assert!(regex.is_match(fits), "{pattern} must match {fits}");
            assert!(!regex.is_match(not), "{pattern} must not match {not}");
        }
        for wrong in ["(", "[a", "*a", "(?=a)", r"\1", "[b-a]"] {
            assert!(Pattern::new(wrong).is_err(), "{wrong}");
        }
    }
}
