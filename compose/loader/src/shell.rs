//! Splits a command given as a string into words. No shell runs, and nothing is expanded.

use crate::error::Error;

/// The words of a command.
#[derive(Debug, Default, PartialEq)]
pub struct Words {
    pub words: Vec<String>,
    /// The unquoted operator, such as `&` or `>`, at which Compose drops the rest of the command.
    pub operator: Option<char>,
}

/// Splits a command as Compose does. `$(...)` and backquotes stay in one word, with their delimiters.
pub fn split(command: &str) -> Result<Words, Error> {
    let invalid = |problem: &str| Error::new(format!("invalid command line string: {problem}"));
    let mut result = Words::default();
    let mut word: Option<String> = None;
    // The character that closes the current quotation.
    let mut closing: Option<char> = None;
    let mut chars = command.chars();
    while let Some(c) = chars.next() {
        let literal = match (closing, c) {
            (Some('\''), '\\') => Some(c),
            (Some('`' | ')'), '\\') => {
                word.get_or_insert_default().push(c);
                chars.next()
            }
            (_, '\\') => match chars.next().ok_or_else(|| invalid("it ends with a backslash"))? {
                't' => Some('\t'),
                'n' => Some('\n'),
                escaped => Some(escaped),
            },
            (Some(end), _) if c == end => {
                closing = None;
                matches!(c, '`' | ')').then_some(c)
            }
            (None, ' ' | '\t' | '\r' | '\n') => {
                result.words.extend(word.take());
                continue;
            }
            (None, '\'' | '"' | '`') => {
                closing = Some(c);
                (c == '`').then_some(c)
            }
            (None, '(') if word.as_ref().is_some_and(|word| word.ends_with('$')) => {
                closing = Some(')');
                Some(c)
            }
            (None | Some(')'), '(' | ')') => return Err(invalid("parentheses must be quoted")),
            (None, ';' | '&' | '|' | '<' | '>') => {
                // The number in `2>file` belongs to the operator.
                word.take_if(|word| c == '>' && word.parse::<u64>().is_ok());
                result.operator = Some(c);
                break;
            }
            _ => Some(c),
        };
        word.get_or_insert_default().extend(literal);
    }
    if let Some(end) = closing {
        return Err(invalid(&format!("a closing {end} is missing")));
    }
    result.words.extend(word);
    Ok(result)
}
