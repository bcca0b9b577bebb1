//! Removes quotes and substitutes variables in the arguments of instructions, much as a shell does.

use crate::limits::{Budget, ITEM_BYTES, MAX_VARIABLES};
use regex::{NoExpand, Regex};
use std::iter::Peekable;
use std::str::Chars;

/// Stands for a value that depends on an image that is not fetched yet. No input may contain it.
pub(crate) const UNKNOWN: char = '\0';

/// The size limit of a word after expansion.
const MAX_WORD_BYTES: usize = 1 << 20;

/// What compiling a pattern counts for.
const PATTERN_BYTES: usize = 32 << 10;

/// How deeply `${…}` may be nested.
const MAX_DEPTH: usize = 32;

/// The variables that an instruction can use.
#[derive(Clone, Debug, Default)]
pub(crate) struct Variables {
    pub values: Vec<(String, String)>,
    /// Whether a base image may define further variables.
    pub is_incomplete: bool,
    pub budget: Budget,
}

impl Variables {
    pub fn get(&self, name: &str) -> Option<&str> {
        self.values.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub fn set(&mut self, name: &str, value: &str) {
        match self.values.iter_mut().find(|(key, _)| key == name) {
            Some((_, old)) => *old = value.into(),
            None => self.values.push((name.into(), value.into())),
        }
    }

    /// Sets a variable that the Dockerfile declares.
    pub fn declare(&mut self, name: &str, value: &str) -> Result<(), String> {
        self.budget.charge(value.len())?;
        self.set(name, value);
        if self.values.len() > MAX_VARIABLES {
            Err(format!("there are more than {MAX_VARIABLES} variables"))
        } else {
            Ok(())
        }
    }

    /// A copy of all values, for a step.
    pub fn copy(&self) -> Result<Vec<(String, String)>, String> {
        let size = self.values.iter().map(|(name, value)| ITEM_BYTES + name.len() + value.len());
        self.budget.charge(size.sum()).map(|()| self.values.clone())
    }

    /// Expands an argument. `escape` is the Dockerfile's escape character.
    pub fn expand(&self, word: &str, escape: char) -> Result<String, String> {
        Lexer::new(word, self, escape, true)
            .until(None, false)
            .map_err(|why| format!("cannot expand {word:?}: {why}"))
    }

    /// Expands a here-document, in which quotes are ordinary characters.
    pub fn expand_document(&self, text: &str) -> Result<String, String> {
        Lexer::new(text, self, '\\', false)
            .until(None, false)
            .map_err(|why| format!("cannot expand the here-document: {why}"))
    }
}

struct Lexer<'a> {
    input: Peekable<Chars<'a>>,
    variables: &'a Variables,
    escape: char,
    has_quotes: bool,
    depth: usize,
}

impl<'a> Lexer<'a> {
    fn new(text: &'a str, variables: &'a Variables, escape: char, has_quotes: bool) -> Self {
        Lexer { input: text.chars().peekable(), variables, escape, has_quotes, depth: 0 }
    }

    /// Expands the input up to `end`, which is consumed. A pattern needs `keep_escapes`.
    fn until(&mut self, end: Option<char>, keep_escapes: bool) -> Result<String, String> {
        let mut output = String::new();
        while let Some(character) = self.next_before(end)? {
            match character {
                '$' => self.substitute(&mut output)?,
                '\'' if self.has_quotes => {
                    while let Some(character) = self.next_before(Some('\''))? {
                        output.push(character);
                    }
                }
                '"' if self.has_quotes => self.double_quoted(&mut output)?,
                _ if character == self.escape => {
                    output.extend(keep_escapes.then_some('\\'));
                    output.extend(self.input.next());
                }
                _ => output.push(character),
            }
        }
        Ok(output)
    }

    /// The next character, or `None` at `end`.
    fn next_before(&mut self, end: Option<char>) -> Result<Option<char>, String> {
        match (self.input.next(), end) {
            (None, Some(end)) => Err(format!("the closing {end} is missing")),
            (next, _) if next == end => Ok(None),
            (next, _) => Ok(next),
        }
    }

    fn double_quoted(&mut self, output: &mut String) -> Result<(), String> {
        let escape = self.escape;
        while let Some(character) = self.next_before(Some('"'))? {
            match character {
                '$' => self.substitute(output)?,
                _ if character == escape => {
                    let escaped = self.input.next_if(|next| ['"', '$', escape].contains(next));
                    output.push(escaped.unwrap_or(escape));
                }
                _ => output.push(character),
            }
        }
        Ok(())
    }

    /// Appends the value of what follows a `$`.
    fn substitute(&mut self, output: &mut String) -> Result<(), String> {
        if self.input.next_if_eq(&'{').is_some() {
            self.depth += 1;
            if self.depth > MAX_DEPTH {
                return Err(format!("substitutions are nested more than {MAX_DEPTH} deep"));
            }
            output.push_str(&self.braced()?);
            self.depth -= 1;
        } else {
            match self.name().as_str() {
                "" => output.push('$'),
                name => output.push_str(self.value(name)?.unwrap_or_default()),
            }
        }
        if output.len() > MAX_WORD_BYTES { Err(too_long()) } else { Ok(()) }
    }

    fn name(&mut self) -> String {
        if let Some(special) = self.input.next_if(|next| "@*#?-$!".contains(*next)) {
            return special.into();
        }
        let is_positional = self.input.peek().is_some_and(char::is_ascii_digit);
        let continues = |next: &char| {
            if is_positional {
                next.is_ascii_digit()
            } else {
                next.is_alphanumeric() || *next == '_'
            }
        };
        std::iter::from_fn(|| self.input.next_if(continues)).collect()
    }

    fn value(&self, name: &str) -> Result<Option<&'a str>, String> {
        let value = self.variables.get(name).or(self.variables.is_incomplete.then_some("\0"));
        self.variables.budget.charge(ITEM_BYTES + value.map_or(0, str::len)).map(|()| value)
    }

    /// The value of what follows `${`.
    fn braced(&mut self) -> Result<String, String> {
        let name = self.name();
        if name.is_empty() {
            return Err("\"${\" must be followed by the name of a variable".into());
        }
        let value = self.value(&name)?;
        let text = value.unwrap_or_default();
        let has_colon = self.input.next_if_eq(&':').is_some();
        let operator = self.input.next().ok_or("the closing } is missing")?;
        let is_doubled = "#%/".contains(operator) && self.input.next_if_eq(&operator).is_some();
        let (word, replacement) = match (operator, has_colon) {
            ('}', false) => return Ok(text.into()),
            ('-' | '+' | '?', _) => (self.until(Some('}'), false)?, String::new()),
            ('#' | '%', false) => (self.until(Some('}'), true)?, String::new()),
            ('/', false) => (self.until(Some('/'), true)?, self.until(Some('}'), true)?),
            _ => return Err(format!("unsupported modifier after \"${{{name}\"")),
        };
        let is_set = value.is_some() && !(has_colon && text.is_empty());
        match operator {
            _ if text.contains(UNKNOWN) => Ok(UNKNOWN.into()),
            '-' | '?' if is_set => Ok(text.into()),
            '+' if !is_set => Ok(String::new()),
            '-' | '+' => Ok(word),
            _ if word.contains(UNKNOWN) => Ok(UNKNOWN.into()),
            '?' if word.is_empty() => Err(format!("{name} must have a value")),
            '?' => Err(format!("{name}: {word}")),
            _ => {
                self.variables.budget.charge(PATTERN_BYTES)?;
                edit(text, operator, is_doubled, &word, &replacement)
            }
        }
    }
}

/// Applies `#` (remove a prefix), `%` (remove a suffix) or `/` (replace) to a value.
fn edit(
    value: &str,
    operator: char,
    is_doubled: bool,
    pattern: &str,
    replacement: &str,
) -> Result<String, String> {
    let mut source = String::new();
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        match character {
            '*' if operator == '#' && !is_doubled => source.push_str(".*?"),
            '*' => source.push_str(".*"),
            '?' => source.push('.'),
            '\\' => source.push_str(&regex::escape(&String::from_iter(characters.next()))),
            _ => source.push_str(&regex::escape(&character.to_string())),
        }
    }
    let source = match (operator, is_doubled) {
        ('#', _) => format!("(?s)^{source}(.*)$"),
        ('%', false) => format!("(?s)^(.*){source}$"),
        ('%', true) => format!("(?s)^(.*?){source}$"),
        _ => format!("(?s){source}"),
    };
    let regex = Regex::new(&source).map_err(|_| format!("the pattern {pattern:?} is too long"))?;
    let edited = match (operator, is_doubled) {
        ('/', true) => {
            let added = regex.find_iter(value).count().saturating_mul(replacement.len());
            if added > MAX_WORD_BYTES {
                return Err(too_long());
            }
            regex.replace_all(value, NoExpand(replacement))
        }
        ('/', false) => regex.replace(value, NoExpand(replacement)),
        _ => regex.replace(value, "$1"),
    };
    Ok(edited.into_owned())
}

fn too_long() -> String {
    format!("the result exceeds {MAX_WORD_BYTES} bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables() -> Variables {
        let mut variables = Variables::default();
        for (name, value) in [("A", "one"), ("EMPTY", ""), ("P", "a/b.c/d.tar.gz")] {
            variables.set(name, value);
        }
        variables
    }

    #[test]
    fn words_expand_as_in_buildkit() {
        for (word, expected) in [
            ("$A-${A}x$Ax", "one-onex"),
            (r#"'$A' "$A" \$A "\$A \n" \n"#, r"$A one $A $A \n n"),
            ("$ a$ $1x $$x", "$ a$ x x"),
            ("${NO:-$A} ${EMPTY:-d} [${EMPTY-d}] ${NO-${NO:-'}'}}", "one d [] }"),
            ("${A:+y} [${EMPTY:+y}] ${EMPTY+y} [${NO+y}] ${A:?}", "y [] y [] one"),
            (
                "${P#*/} ${P##*/} ${P%.*} ${P%%.*} ${P#x}",
                "b.c/d.tar.gz d.tar.gz a/b.c/d.tar a/b a/b.c/d.tar.gz",
            ),
            (r"${P/./-} ${P//\//$A} ${A/o?/}", "a/b-c/d.tar.gz aoneb.coned.tar.gz e"),
        ] {
            assert_eq!(variables().expand(word, '\\').unwrap(), expected, "{word}");
        }
        assert_eq!(variables().expand(r"c:\dir`$A", '`').unwrap(), r"c:\dir$A");
        assert_eq!(variables().expand_document("'$A' \"\\$A").unwrap(), "'one' \"$A");
    }

    #[test]
    fn malformed_and_oversized_words_are_rejected() {
        let nested = "${A:-".repeat(10_000);
        for word in
            ["'a", "\"a", "${A", "${}", "${A:0:1}", "${A^^}", "${NO?}", "${EMPTY:?x}", &nested]
        {
            assert!(variables().expand(word, '\\').is_err(), "{word}");
        }
        let mut large = Variables::default();
        large.set("A", &"x".repeat(MAX_WORD_BYTES / 16));
        assert!(
            large.expand(&"$A".repeat(17), '\\').is_err()
                && large.expand("${A//x/$A}", '\\').is_err()
        );
    }

    #[test]
    fn variables_of_an_unfetched_image_are_unknown() {
        let variables = Variables { is_incomplete: true, ..variables() };
        assert_eq!(variables.expand("$A ${A:-$NO}", '\\').unwrap(), "one one");
        for word in ["$NO", "${NO:-x}", "${NO:?}", "${A#$NO}"] {
            assert!(variables.expand(word, '\\').unwrap().contains(UNKNOWN), "{word}");
        }
    }
}
