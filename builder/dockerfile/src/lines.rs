//! Splits a Dockerfile into instructions, and an instruction into flags and words.
//!
//! `parse-dockerfile` cannot do this for us: it finds a `RUN`'s here-document only at the start of the command, leaves
//! continuations in shell commands, and ends a quoted flag at a space.

use crate::Error;

/// An instruction with its continuation lines joined and its comments removed.
#[derive(Debug)]
pub(crate) struct Line {
    /// The number of its first line.
    pub number: usize,
    /// In upper case.
    pub keyword: String,
    /// Each `--NAME[=VALUE]`, without quotes.
    pub flags: Vec<(String, Option<String>)>,
    /// What follows the flags.
    pub arguments: String,
    pub heredocs: Vec<Heredoc>,
    /// The instruction for display.
    pub text: String,
}

#[derive(Debug)]
pub(crate) struct Heredoc {
    /// The word that announces it, such as `<<-"EOF"`.
    pub marker: String,
    pub name: String,
    /// Whether the name is unquoted, which enables variables.
    pub expands: bool,
    /// `<<-`
    strips_tabs: bool,
    /// The lines as written.
    pub body: String,
}

impl Heredoc {
    fn from_marker(word: &str) -> Option<Self> {
        let rest = word.trim_start_matches(|c: char| c.is_ascii_digit()).strip_prefix("<<")?;
        let quoted = rest.strip_prefix('-').unwrap_or(rest).trim_start();
        let name = unquote(quoted, '\\');
        // `<<<` is a here-string, and `$((1 << 2))` a shift.
        if name.is_empty() || quoted.contains('<') || quoted.ends_with("))") {
            return None;
        }
        let expands = !quoted.contains(['"', '\'']);
        let strips_tabs = rest.starts_with('-');
        Some(Heredoc { marker: word.into(), name, expands, strips_tabs, body: String::new() })
    }

    fn strip<'a>(&self, line: &'a str) -> &'a str {
        if self.strips_tabs { line.trim_start_matches('\t') } else { line }
    }

    /// The body without the tabs that `<<-` removes.
    pub fn contents(&self) -> String {
        self.body.split_inclusive('\n').map(|line| self.strip(line)).collect()
    }
}

/// Reads all instructions. Line endings become `\n`, also in here-documents.
pub(crate) fn split(file: &str, text: &str, escape: char) -> Result<Vec<Line>, Error> {
    let is_code =
        |(line, _): &(&str, usize)| line.trim_start().chars().next().is_some_and(|c| c != '#');
    let mut input = text.lines().zip(1..);
    let mut lines = Vec::new();
    while let Some((first, number)) = input.find(is_code) {
        let mut joined = String::new();
        let mut next = Some(first);
        while let Some(part) = next {
            let continued = part.trim_end_matches([' ', '\t', '\r']).strip_suffix(escape);
            let continued = continued.filter(|part| !part.ends_with(escape));
            joined.push_str(continued.unwrap_or(part));
            next = continued.and_then(|_| input.find(is_code)).map(|(part, _)| part);
        }
        let mut line = Line::new(number, joined.replace('\r', " ").trim(), escape);
        for heredoc in &mut line.heredocs {
            loop {
                let Some((part, _)) = input.next() else {
                    let message = format!("no line {:?} ends the here-document", heredoc.name);
                    return Err(Error::at(file, number, message));
                };
                if heredoc.strip(part) == heredoc.name {
                    break;
                }
                heredoc.body.extend([part, "\n"]);
            }
        }
        lines.extend(Some(line).filter(|line| !line.keyword.is_empty()));
    }
    Ok(lines)
}

impl Line {
    fn new(number: usize, text: &str, escape: char) -> Self {
        let (keyword, mut rest) = first_word(text, escape);
        let keyword = keyword.to_ascii_uppercase();
        let shown = Vec::from_iter([keyword.as_str()].into_iter().chain(rest.split_whitespace()));
        let text = shown.join(" ");
        let mut flags = Vec::new();
        while rest.starts_with("--") {
            let word;
            (word, rest) = first_word(rest, escape);
            let flag = unquote(&word[2..], escape);
            match flag.split_once('=') {
                Some((name, value)) => flags.push((name.into(), Some(value.into()))),
                None if flag.is_empty() => break,
                None => flags.push((flag, None)),
            }
        }
        let mut line =
            Line { number, keyword, flags, arguments: rest.into(), heredocs: Vec::new(), text };
        if line.may_have_heredocs() {
            line.heredocs.extend(shell_words(rest).into_iter().filter_map(Heredoc::from_marker));
        }
        line
    }

    pub fn may_have_heredocs(&self) -> bool {
        matches!(self.keyword.as_str(), "RUN" | "COPY" | "ADD" | "ONBUILD")
            && self.arguments.contains("<<")
            && serde_json::from_str::<Vec<String>>(&self.arguments).is_err()
    }
}

/// Splits off the text before the first unquoted space. Quotes and escapes are kept.
fn first_word(text: &str, escape: char) -> (&str, &str) {
    let mut quote = None;
    let mut characters = text.char_indices();
    while let Some((index, character)) = characters.next() {
        match quote {
            None if character.is_whitespace() => {
                return (&text[..index], text[index..].trim_start());
            }
            None if matches!(character, '"' | '\'') => quote = Some(character),
            Some(open) if character == open => quote = None,
            None | Some('"') if character == escape => drop(characters.next()),
            _ => {}
        }
    }
    (text, "")
}

/// Splits at unquoted spaces. Quotes and escapes are kept.
pub(crate) fn words(mut text: &str, escape: char) -> Vec<&str> {
    let mut words = Vec::new();
    while !text.is_empty() {
        let word;
        (word, text) = first_word(text, escape);
        words.push(word);
    }
    words
}

/// Like [`words`], but `<< EOF` is one word.
pub(crate) fn shell_words(mut text: &str) -> Vec<&str> {
    let mut words = Vec::new();
    while !text.is_empty() {
        let (mut word, mut rest) = first_word(text, '\\');
        let starts_name = |c: char| c.is_alphabetic() || "_'\"".contains(c);
        if matches!(word, "<<" | "<<-") && rest.starts_with(starts_name) {
            (_, rest) = first_word(rest, '\\');
            word = text[..text.len() - rest.len()].trim_end();
        }
        words.push(word);
        text = rest;
    }
    words
}

/// Removes quotes and escapes without expanding variables.
fn unquote(word: &str, escape: char) -> String {
    let mut output = String::new();
    let mut quote = None;
    let mut characters = word.chars();
    while let Some(character) = characters.next() {
        match quote {
            None if matches!(character, '"' | '\'') => quote = Some(character),
            Some(open) if character == open => quote = None,
            _ if character == escape => output.extend(characters.next()),
            _ => output.push(character),
        }
    }
    output
}
