//! Substitutes `$NAME`, `${NAME}` and `${NAME:-default}` and its relatives in text.

use crate::Environment;
use crate::context::Context;
use crate::error::{Error, Location};
use crate::tree::{Kind, Node, child_path};

/// The limit on `${A:-${B:-...}}`.
const MAX_NESTING: usize = 32;

/// Finds the value of a variable.
pub type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Substitutes variables in all strings of a tree. Keys stay as they are.
pub fn tree(
    context: &mut Context,
    node: &mut Node,
    path: &str,
    environment: &Environment,
) -> Result<(), Error> {
    match &mut node.kind {
        Kind::String(value) if value.contains('$') => {
            let lookup = |name: &str| environment.get(name).cloned();
            *value = text(context, value, &node.at, &lookup).map_err(|error| error.within(path))?;
            Ok(())
        }
        Kind::List(items) => {
            items.iter_mut().try_for_each(|item| tree(context, item, path, environment))
        }
        Kind::Map(map) => map.iter_mut().try_for_each(|(key, value)| {
            let path = child_path(path, key);
            context.charge(path.len()).map_err(|error| error.or_at(&value.at))?;
            tree(context, value, &path, environment)
        }),
        _ => Ok(()),
    }
}

/// Substitutes variables in one string, and warns about those that are not set.
pub fn text(
    context: &mut Context,
    template: &str,
    at: &Location,
    lookup: Lookup,
) -> Result<String, Error> {
    Substitution { context, at, lookup }.template(template, 0).map_err(|error| error.or_at(at))
}

struct Substitution<'a, 'b> {
    context: &'a mut Context<'b>,
    at: &'a Location,
    lookup: Lookup<'a>,
}

impl Substitution<'_, '_> {
    fn template(&mut self, mut rest: &str, depth: usize) -> Result<String, Error> {
        if depth > MAX_NESTING {
            return Err(Error::new(format!("variables are nested more than {MAX_NESTING} deep")));
        }
        let mut result = String::new();
        while let Some((before, after)) = rest.split_once('$') {
            let value;
            (value, rest) = match (after.strip_prefix('{'), split_name(after)) {
                (Some(braced), _) => self.braced(braced, depth)?,
                (None, ("", _)) => ("$".into(), after.strip_prefix('$').unwrap_or(after)),
                (None, (name, rest)) => (self.variable(name), rest),
            };
            self.context.charge(value.len())?;
            result.extend([before, &value]);
        }
        Ok(result + rest)
    }

    fn variable(&mut self, name: &str) -> String {
        (self.lookup)(name).unwrap_or_else(|| {
            self.context.warn_unset(self.at, name);
            String::new()
        })
    }

    /// Evaluates the expression that follows `${`. Also returns the text after its closing brace.
    fn braced<'t>(&mut self, text: &'t str, depth: usize) -> Result<(String, &'t str), Error> {
        let invalid = || {
            Error::new(
                "invalid interpolation format: expected ${NAME} or ${NAME:-default}; \
                 write $$ for a literal $",
            )
        };
        let end = closing_brace(text).ok_or_else(invalid)?;
        let (name, modifier) = split_name(&text[..end]);
        if name.is_empty() {
            return Err(invalid());
        }
        // After a colon, an empty variable counts as unset.
        let (operation, value) = match modifier.strip_prefix(':') {
            Some(operation) => (operation, (self.lookup)(name).filter(|value| !value.is_empty())),
            None => (modifier, (self.lookup)(name)),
        };
        let value = match (operation.split_at_checked(1), value) {
            _ if modifier.is_empty() => self.variable(name),
            (Some(("-" | "?", _)), Some(value)) => value,
            (Some(("-", text)), None) | (Some(("+", text)), Some(_)) => {
                self.template(text, depth + 1)?
            }
            (Some(("+", _)), None) => String::new(),
            (Some(("?", reason)), None) => {
                let reason = self.template(reason, depth + 1)?;
                let colon = if reason.is_empty() { "" } else { ": " };
                let message = format!("required variable {name} is missing a value{colon}{reason}");
                return Err(Error::new(message));
            }
            _ => return Err(invalid()),
        };
        Ok((value, &text[end + 1..]))
    }
}

/// Splits text after the variable name that it starts with, which may be empty.
fn split_name(text: &str) -> (&str, &str) {
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        return ("", text);
    }
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    text.split_at(end.unwrap_or(text.len()))
}

/// The offset of the brace that closes an open one. If the braces of the line are unbalanced, it is the last one.
fn closing_brace(text: &str) -> Option<usize> {
    let mut open = 1_usize;
    let mut last = None;
    for (offset, byte) in text.bytes().enumerate() {
        match byte {
            b'{' => open += 1,
            b'}' => {
                open -= 1;
                last = Some(offset);
            }
            _ => {}
        }
        if open == 0 || byte == b'\n' {
            break;
        }
    }
    last
}
