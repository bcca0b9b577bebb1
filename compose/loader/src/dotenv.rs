//! Reads files of variables: `.env`, `env_file` and `label_file`.
//!
//! Errors never quote a line, because these files hold passwords.

use crate::Environment;
use crate::context::Context;
use crate::error::{Error, Location};
use crate::interpolate::{self, Lookup};
use crate::tree::{Map, Node};
use std::path::{Path, PathBuf};

/// Adds the variables of some files to an environment. Existing variables win, and then later files.
pub fn extend(
    context: &mut Context,
    environment: &mut Environment,
    paths: &[PathBuf],
) -> Result<(), Error> {
    let mut variables = Map::new();
    for path in paths {
        read(context, path, &|name| environment.get(name).cloned(), &mut variables)?;
    }
    for (name, value) in variables {
        environment.entry(name).or_insert_with(|| value.as_str().unwrap_or_default().into());
    }
    Ok(())
}

/// Adds the variables of a file to `variables`. References resolve by `outer` first, and then by `variables`.
pub fn read(
    context: &mut Context,
    path: &Path,
    outer: Lookup,
    variables: &mut Map,
) -> Result<(), Error> {
    let text = read_text(context, path)?;
    let mut at = context.start_of(path);
    let mut rest = text.as_str();
    while !rest.is_empty() {
        let lookup =
            |name: &str| outer(name).or_else(|| Some(variables.get(name)?.as_str()?.into()));
        let (assignment, after) = statement(context, rest, &at, &lookup)?;
        if let Some((name, value)) = assignment {
            define(context, variables, name, value, &at)?;
        }
        at.line += rest[..rest.len() - after.len()].matches('\n').count();
        rest = after;
    }
    Ok(())
}

/// Like [`read`] for `format: raw`, in which quotes, comments after a value and `$` have no meaning.
pub fn read_raw(
    context: &mut Context,
    path: &Path,
    outer: Lookup,
    variables: &mut Map,
) -> Result<(), Error> {
    let text = read_text(context, path)?;
    let start = context.start_of(path);
    for (line, number) in text.lines().map(str::trim_start).zip(1..) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let at = start.on_line(number);
        let (name, value) = match line.split_once('=') {
            Some((name, value)) => (name, Some(value.into())),
            None => (line, outer(line)),
        };
        if name.contains([' ', '\t']) {
            return Err(at.error("a variable name cannot contain a space"));
        }
        if let Some(value) = value {
            define(context, variables, name, value, &at)?;
        }
    }
    Ok(())
}

fn read_text(context: &mut Context, path: &Path) -> Result<String, Error> {
    let text = context.read(path)?;
    // In a file with other line ends, a CR is part of a value.
    Ok(if text.contains('\n') { text } else { text.replace('\r', "\n") })
}

fn define(
    context: &mut Context,
    variables: &mut Map,
    name: &str,
    value: String,
    at: &Location,
) -> Result<(), Error> {
    let value = Node::new(value, at);
    context.charge(value.size()).map_err(|error| error.or_at(at))?;
    if name.is_empty() {
        context.warn(at, "a line without a variable name is ignored");
    } else {
        variables.insert(name.into(), value);
    }
    Ok(())
}

type Assignment<'t> = Option<(&'t str, String)>;

/// Parses a blank line, a comment or an assignment. Also returns the text after it.
fn statement<'t>(
    context: &mut Context,
    text: &'t str,
    at: &Location,
    lookup: Lookup,
) -> Result<(Assignment<'t>, &'t str), Error> {
    let text = trim_blanks(text);
    if text.starts_with('#') {
        return Ok((None, split_line(text).1));
    }
    let exported = text.strip_prefix("export").filter(|rest| rest.starts_with([' ', '\t']));
    let text = exported.unwrap_or(text);
    let (name, rest) = text.split_at(text.find(['=', ':', '\n']).unwrap_or(text.len()));
    let name = name.trim();
    match name.chars().find(|c| !c.is_alphanumeric() && !"_.-[]".contains(*c)) {
        Some(' ' | '\t') => return Err(at.error("a variable name cannot contain a space")),
        Some(c) => return Err(at.error(format!("unexpected character {c:?} in a variable name"))),
        None => {}
    }
    let Some(rest) = rest.strip_prefix(['=', ':']).map(trim_blanks) else {
        // A name without a value passes the variable on, if it is set.
        return Ok((lookup(name).map(|value| (name, value)), split_line(rest).1));
    };
    let unterminated = || at.error(format!("unterminated quoted value of {name}"));
    let (value, rest) = if let Some(quoted) = rest.strip_prefix('\'') {
        let (value, rest) = split_quoted(quoted, b'\'').ok_or_else(unterminated)?;
        (value.replace("\\'", "'"), rest)
    } else if let Some(quoted) = rest.strip_prefix('"') {
        let (value, rest) = split_quoted(quoted, b'"').ok_or_else(unterminated)?;
        (interpolate::text(context, &unescape(value), at, lookup)?, rest)
    } else {
        let (line, rest) = split_line(rest);
        let value = line.split_once(" #").map_or(line, |(value, _comment)| value);
        (interpolate::text(context, value.trim_end(), at, lookup)?, rest)
    };
    Ok((Some((name, value)), rest))
}

fn trim_blanks(text: &str) -> &str {
    text.trim_start_matches(|c: char| c.is_whitespace() && c != '\n')
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

/// Splits text around the first quote that is not escaped.
fn split_quoted(text: &str, quote: u8) -> Option<(&str, &str)> {
    let mut escaped = false;
    let end = text.bytes().position(|byte| {
        let closes = byte == quote && !escaped;
        escaped = byte == b'\\' && !escaped;
        closes
    })?;
    Some((&text[..end], &text[end + 1..]))
}

/// Replaces the escape sequences of a double-quoted value. Unknown ones stay as they are.
fn unescape(mut rest: &str) -> String {
    let mut result = String::new();
    while let Some((before, after)) = rest.split_once('\\') {
        result.push_str(before);
        let octal = || u8::from_str_radix(after.get(1..4)?, 8).ok().map(|code| (code.into(), 4));
        let (c, length) = match after.bytes().next() {
            Some(b'a') => ('\u{7}', 1),
            Some(b'b') => ('\u{8}', 1),
            Some(b'f') => ('\u{c}', 1),
            Some(b'n') => ('\n', 1),
            Some(b'r') => ('\r', 1),
            Some(b't') => ('\t', 1),
            Some(b'v') => ('\u{b}', 1),
            Some(byte @ (b'"' | b'\\')) => (byte.into(), 1),
            // `\$` becomes `$$`, which interpolation turns into `$`.
            Some(b'$') => ('$', 0),
            Some(b'0') => octal().unwrap_or(('\\', 0)),
            _ => ('\\', 0),
        };
        result.push(c);
        rest = &after[length..];
    }
    result + rest
}
