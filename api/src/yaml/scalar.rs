//! Scans plain, quoted and block scalars.

use super::cursor::Cursor;
use super::{YamlError, error};

/// The whitespace between two words of a multi-line scalar. Spaces within a line are kept, a single line break folds to
/// a space, and empty lines become line breaks.
#[derive(Default)]
struct Gap {
    blanks: String,
    first_break: String,
    more_breaks: String,
    /// Whether the gap contains a line break.
    broken: bool,
}

impl Gap {
    /// Consumes spaces and line breaks. Tabs are not allowed within the first `least` columns of indentation, except on
    /// empty lines.
    fn read(cursor: &mut Cursor<'_>, least: usize) -> Result<Self, &'static str> {
        let mut gap = Gap::default();
        loop {
            if cursor.is_blank() {
                let is_indent = gap.broken && cursor.column() < least && cursor.is(b'\t');
                if is_indent && !cursor.skip_blank_rest() {
                    return Err("found a tab character that violates indentation");
                }
                if is_indent {
                    continue;
                }
                if gap.broken {
                    cursor.skip();
                } else {
                    cursor.read(&mut gap.blanks);
                }
            } else if !cursor.is_break() {
                return Ok(gap);
            } else if gap.broken {
                cursor.read_break(&mut gap.more_breaks);
            } else {
                gap.broken = true;
                cursor.read_break(&mut gap.first_break);
            }
        }
    }

    fn fold_into(self, text: &mut String) {
        match (self.broken, self.first_break.starts_with('\n')) {
            (false, _) => text.push_str(&self.blanks),
            (true, true) if self.more_breaks.is_empty() => text.push(' '),
            (true, true) => text.push_str(&self.more_breaks),
            (true, false) => {
                text.push_str(&self.first_break);
                text.push_str(&self.more_breaks);
            }
        }
    }
}

/// Scans a plain scalar, in flow context or in a block with this indent. Also returns whether a line break ended it.
pub(super) fn plain(
    cursor: &mut Cursor<'_>,
    in_flow: bool,
    indent: isize,
) -> Result<(String, bool), YamlError> {
    const CONTEXT: &str = "while scanning a plain scalar";
    let least = usize::try_from(indent + 1).unwrap_or(0);
    let mut text = String::new();
    let mut gap = Gap::default();
    while !cursor.is_document_mark() && !cursor.is(b'#') {
        while !cursor.ends_word(0) {
            let ends_in_flow = in_flow && b",[]{}".contains(&cursor.byte(0));
            if ends_in_flow || (cursor.is(b':') && cursor.ends_word(1)) {
                break;
            }
            std::mem::take(&mut gap).fold_into(&mut text);
            cursor.read(&mut text);
        }
        if !cursor.is_blank() && !cursor.is_break() {
            break;
        }
        gap = Gap::read(cursor, least)
            .map_err(|problem| error(cursor.position(), format!("{CONTEXT}, {problem}")))?;
        if !in_flow && cursor.column() < least {
            break;
        }
    }
    Ok((text, gap.broken))
}

/// Scans a single-quoted or double-quoted scalar.
pub(super) fn quoted(cursor: &mut Cursor<'_>) -> Result<String, YamlError> {
    let start = cursor.position();
    let quote = cursor.byte(0);
    let fail = |problem| Err(error(start, format!("while scanning a quoted scalar, {problem}")));
    let mut text = String::new();
    cursor.skip();
    loop {
        if cursor.is_document_mark() {
            return fail("found unexpected document indicator");
        }
        if cursor.is(0) {
            return fail("found unexpected end of stream");
        }
        let mut joined = false;
        while !cursor.ends_word(0) && !joined {
            match cursor.byte(0) {
                b'\'' if quote == b'\'' && cursor.byte(1) == b'\'' => {
                    text.push('\'');
                    cursor.skip();
                    cursor.skip();
                }
                c if c == quote => {
                    cursor.skip();
                    return Ok(text);
                }
                b'\\' if quote == b'"' => joined = escape(cursor, &mut text)?,
                _ => cursor.read(&mut text),
            }
        }
        let mut gap = Gap::read(cursor, 0).unwrap_or_default();
        if joined {
            // The escaped line break is dropped; the following ones are kept.
            gap.more_breaks.insert_str(0, &gap.first_break);
            text.push_str(&gap.more_breaks);
        } else {
            gap.fold_into(&mut text);
        }
    }
}

/// Scans an escape sequence. Returns true for an escaped line break, which joins two lines.
fn escape(cursor: &mut Cursor<'_>, text: &mut String) -> Result<bool, YamlError> {
    let start = cursor.position();
    let fail = |problem| Err(error(start, format!("while parsing a quoted scalar, {problem}")));
    cursor.skip();
    if cursor.skip_break().is_some() {
        return Ok(true);
    }
    let digits = match cursor.byte(0) {
        b'x' => 2,
        b'u' => 4,
        b'U' => 8,
        _ => 0,
    };
    let Some(letter) = cursor.skip() else { return fail("found unexpected end of stream") };
    if digits == 0 {
        let Some(c) = escaped(letter) else { return fail("found unknown escape character") };
        text.push(c);
        return Ok(false);
    }
    let mut code = 0;
    for _ in 0..digits {
        let Some(digit) = char::from(cursor.byte(0)).to_digit(16) else {
            return fail("did not find expected hexdecimal number");
        };
        code = code << 4 | digit;
        cursor.skip();
    }
    let Some(c) = char::from_u32(code) else {
        return fail("found invalid Unicode character escape code");
    };
    text.push(c);
    Ok(false)
}

fn escaped(letter: char) -> Option<char> {
    Some(match letter {
        '0' => '\0',
        'a' => '\u{7}',
        'b' => '\u{8}',
        't' | '\t' => '\t',
        'n' => '\n',
        'v' => '\u{b}',
        'f' => '\u{c}',
        'r' => '\r',
        'e' => '\u{1b}',
        ' ' | '"' | '\'' | '\\' | '/' => letter,
        'N' => '\u{85}',
        '_' => '\u{a0}',
        'L' => '\u{2028}',
        'P' => '\u{2029}',
        _ => return None,
    })
}

/// How a block scalar's trailing line breaks are handled.
#[derive(PartialEq)]
enum Chomp {
    Strip,
    Clip,
    Keep,
}

/// Scans a block scalar after `|` or `>`, in a block with this indent.
pub(super) fn block(cursor: &mut Cursor<'_>, indent: isize) -> Result<String, YamlError> {
    let start = cursor.position();
    let block_error = |problem| error(start, format!("while scanning a block scalar, {problem}"));
    let folded = cursor.is(b'>');
    cursor.skip();
    let (chomp, increment) = header(cursor).map_err(block_error)?;
    let outer = usize::try_from(indent).unwrap_or(0);
    let mut own = if increment > 0 { outer + increment } else { 0 };
    let mut text = String::new();
    let mut last_break = String::new();
    let mut empty = empty_lines(cursor, &mut own, indent)?;
    let mut was_blank = false;
    while cursor.column() == own && !cursor.is(0) {
        let is_blank = cursor.is_blank();
        if folded && last_break.starts_with('\n') && !was_blank && !is_blank {
            if empty.is_empty() {
                text.push(' ');
            }
        } else {
            text.push_str(&last_break);
        }
        last_break.clear();
        text.push_str(&empty);
        was_blank = is_blank;
        while !cursor.ends_line() {
            cursor.read(&mut text);
        }
        cursor.read_break(&mut last_break);
        empty = empty_lines(cursor, &mut own, indent)?;
    }
    if chomp != Chomp::Strip {
        text.push_str(&last_break);
    }
    if chomp == Chomp::Keep {
        text.push_str(&empty);
    }
    Ok(text)
}

/// Scans a block scalar's header: the chomping and indentation indicators, in any order.
fn header(cursor: &mut Cursor<'_>) -> Result<(Chomp, usize), &'static str> {
    let mut chomp = None;
    let mut increment = 0;
    for _ in 0..2 {
        match cursor.byte(0) {
            b'+' if chomp.is_none() => chomp = Some(Chomp::Keep),
            b'-' if chomp.is_none() => chomp = Some(Chomp::Strip),
            b'0' if increment == 0 => return Err("found an indentation indicator equal to 0"),
            digit @ b'1'..=b'9' if increment == 0 => increment = usize::from(digit - b'0'),
            _ => break,
        }
        cursor.skip();
    }
    while cursor.is_blank() {
        cursor.skip();
    }
    if cursor.is(b'#') {
        while !cursor.ends_line() {
            cursor.skip();
        }
    }
    if !cursor.ends_line() {
        return Err("did not find expected comment or line break");
    }
    cursor.skip_break();
    Ok((chomp.unwrap_or(Chomp::Clip), increment))
}

/// Skips empty lines and the next line's indent, which sets `own` if it is still 0.
fn empty_lines(
    cursor: &mut Cursor<'_>,
    own: &mut usize,
    indent: isize,
) -> Result<String, YamlError> {
    const TAB_INDENT_ERROR: &str = "while scanning a block scalar, found a tab character where an indentation space is expected";
    let mut breaks = String::new();
    let mut deepest = 0;
    loop {
        let is_indent = |cursor: &Cursor<'_>| *own == 0 || cursor.column() < *own;
        while is_indent(cursor) && cursor.is(b' ') {
            cursor.skip();
        }
        deepest = deepest.max(cursor.column());
        // A tab after enough indentation is content of the first line, although kubectl rejects it.
        let is_text = *own == 0 && cursor.column() as isize > indent;
        if is_indent(cursor) && cursor.is(b'\t') && !is_text {
            return Err(error(cursor.position(), TAB_INDENT_ERROR));
        }
        if !cursor.is_break() {
            break;
        }
        cursor.read_break(&mut breaks);
    }
    if *own == 0 {
        *own = deepest.max(usize::try_from(indent + 1).unwrap_or(0)).max(1);
    }
    Ok(breaks)
}
