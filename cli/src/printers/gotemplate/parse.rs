//! Parses a template into nodes.

use serde_json::Value;

/// How deeply blocks may be nested, and likewise parentheses. Each `else if` is a level.
const MAX_NESTING: usize = 100;

#[derive(Debug, Clone)]
pub enum Node {
    Text(String),
    /// A pipeline whose value is printed.
    Print(Pipeline),
    If(Pipeline, Vec<Node>, Vec<Node>),
    With(Pipeline, Vec<Node>, Vec<Node>),
    Range(Pipeline, Vec<Node>, Vec<Node>),
    Template(String, Option<Pipeline>),
    Break,
    Continue,
}

/// A sequence of commands. Each gets the result of the previous one as its last argument.
#[derive(Debug, Clone, Default)]
pub struct Pipeline {
    /// The variables that are assigned the value (two in a `range`: key and value).
    pub variables: Vec<String>,
    /// Whether this assigns to existing variables (`=`) instead of declaring them (`:=`).
    pub assigns: bool,
    pub commands: Vec<Vec<Operand>>,
    /// The source text.
    pub text: String,
}

#[derive(Debug, Clone)]
pub enum Operand {
    Literal(Value),
    Nil,
    Dot,
    /// `.a.b`
    Field(Vec<String>),
    /// `$x.a.b`, `$`
    Variable(String, Vec<String>),
    /// `(pipeline).a.b`
    Paren(Pipeline, Vec<String>),
    Function(String),
}

/// What terminated a list of nodes.
enum End {
    Eof,
    Closed,
    Else(String),
}

pub fn parse(text: &str, defined: &mut Vec<(String, Vec<Node>)>) -> Result<Vec<Node>, String> {
    let mut parser = Parser { pieces: pieces(text)?, at: 0, depth: 0, defined };
    match parser.nodes()? {
        (nodes, End::Eof) => Ok(nodes),
        (_, End::Closed) => Err(parser.error("unexpected {{end}}")),
        (_, End::Else(_)) => Err(parser.error("unexpected {{else}}")),
    }
}

enum Piece {
    Text(String),
    /// The text between an action's delimiters, and its line number.
    Action(String, usize),
}

/// Splits a template into text and actions. `{{-` and `-}}` trim the adjacent whitespace.
fn pieces(text: &str) -> Result<Vec<Piece>, String> {
    let mut pieces = Vec::new();
    let mut rest = text;
    let mut trim = false;
    let mut line = 1;
    loop {
        let (before, after) = match rest.find("{{") {
            Some(at) => (&rest[..at], Some(&rest[at + 2..])),
            None => (rest, None),
        };
        let mut before = if trim { before.trim_start() } else { before };
        let Some(after) = after else {
            pieces.push(Piece::Text(before.into()));
            return Ok(pieces);
        };
        line += rest[..rest.len() - after.len()].matches('\n').count();
        let inner = match after.strip_prefix("- ").or(after.strip_prefix("-\n")) {
            Some(inner) => {
                before = before.trim_end();
                inner
            }
            None => after,
        };
        pieces.push(Piece::Text(before.into()));
        let end =
            action_end(inner).ok_or_else(|| format!("template: output:{line}: unclosed action"))?;
        let mut action = &inner[..end];
        rest = &inner[end + 2..];
        trim = action.ends_with(" -") || action.ends_with("\n-") || action.ends_with("*/ -");
        if trim {
            action = &action[..action.len() - 1];
        }
        let action = action.trim();
        if !action.starts_with("/*") {
            pieces.push(Piece::Action(action.into(), line));
        }
        line += after[..after.len() - rest.len()].matches('\n').count();
    }
}

/// Finds the first `}}` outside quotes.
fn action_end(text: &str) -> Option<usize> {
    let mut quote: Option<char> = None;
    let mut escaped = false;
    for (i, c) in text.char_indices() {
        match quote {
            Some(q) => {
                if escaped {
                    escaped = false;
                } else if c == '\\' && q != '`' {
                    escaped = true;
                } else if c == q {
                    quote = None;
                }
            }
            None if text[i..].starts_with("}}") => return Some(i),
            None if matches!(c, '"' | '`') => quote = Some(c),
            None => {}
        }
    }
    None
}

struct Parser<'a> {
    pieces: Vec<Piece>,
    at: usize,
    depth: usize,
    defined: &'a mut Vec<(String, Vec<Node>)>,
}

impl Parser<'_> {
    fn error(&self, what: &str) -> String {
        let line = self.pieces[..self.at.min(self.pieces.len())]
            .iter()
            .rev()
            .find_map(|p| match p {
                Piece::Action(_, line) => Some(*line),
                Piece::Text(_) => None,
            })
            .unwrap_or(1);
        format!("template: output:{line}: {what}")
    }

    fn nodes(&mut self) -> Result<(Vec<Node>, End), String> {
        let mut nodes = Vec::new();
        while self.at < self.pieces.len() {
            self.at += 1;
            let action = match &self.pieces[self.at - 1] {
                Piece::Text(text) => {
                    nodes.push(Node::Text(text.clone()));
                    continue;
                }
                Piece::Action(action, _) => action.clone(),
            };
            let (word, rest) = action.split_once(char::is_whitespace).unwrap_or((&action, ""));
            match word {
                "end" => return Ok((nodes, End::Closed)),
                "else" => return Ok((nodes, End::Else(rest.trim().into()))),
                "if" | "with" | "range" => nodes.push(self.block(word, rest)?),
                "define" | "block" => {
                    let mut tokens = Tokens { rest, depth: 0 };
                    let name = tokens
                        .string()
                        .ok_or_else(|| self.error("missing name of the template"))?;
                    let pipeline = tokens.rest.trim().to_owned();
                    let body = self.body()?.0;
                    self.defined.push((name.clone(), body));
                    if word == "block" {
                        let pipeline = self.pipeline(&pipeline)?;
                        nodes.push(Node::Template(name, Some(pipeline)));
                    }
                }
                "template" => {
                    let mut tokens = Tokens { rest, depth: 0 };
                    let name = tokens
                        .string()
                        .ok_or_else(|| self.error("missing name of the template"))?;
                    let rest = tokens.rest.trim().to_owned();
                    let pipeline = if rest.is_empty() { None } else { Some(self.pipeline(&rest)?) };
                    nodes.push(Node::Template(name, pipeline));
                }
                "break" => nodes.push(Node::Break),
                "continue" => nodes.push(Node::Continue),
                _ => nodes.push(Node::Print(self.pipeline(&action)?)),
            }
        }
        Ok((nodes, End::Eof))
    }

    fn block(&mut self, word: &str, condition: &str) -> Result<Node, String> {
        let pipeline = self.pipeline(condition)?;
        let (then, otherwise) = self.body()?;
        Ok(match word {
            "if" => Node::If(pipeline, then, otherwise),
            "with" => Node::With(pipeline, then, otherwise),
            _ => Node::Range(pipeline, then, otherwise),
        })
    }

    /// Parses up to the matching `end`. Returns the nodes before and after `else`.
    fn body(&mut self) -> Result<(Vec<Node>, Vec<Node>), String> {
        if self.depth == MAX_NESTING {
            return Err(self.error(&format!("blocks are nested more than {MAX_NESTING} deep")));
        }
        self.depth += 1;
        let branches = match self.nodes()? {
            (then, End::Closed) => Ok((then, Vec::new())),
            (then, End::Else(more)) => match more.split_once(char::is_whitespace) {
                Some((word @ ("if" | "with"), condition)) => {
                    let nested = self.block(word, condition)?;
                    Ok((then, vec![nested]))
                }
                _ => match self.nodes()? {
                    (otherwise, End::Closed) => Ok((then, otherwise)),
                    _ => Err(self.error("unexpected EOF")),
                },
            },
            (_, End::Eof) => Err(self.error("unexpected EOF")),
        };
        self.depth -= 1;
        branches
    }

    fn pipeline(&self, text: &str) -> Result<Pipeline, String> {
        let mut tokens = Tokens { rest: text, depth: 0 };
        let pipeline = tokens.pipeline().map_err(|e| self.error(&e))?;
        if !tokens.rest.trim().is_empty() {
            return Err(self.error(&format!("unexpected {:?} in operand", tokens.rest.trim())));
        }
        if pipeline.commands.is_empty() {
            return Err(self.error("missing value for command"));
        }
        Ok(pipeline)
    }
}

struct Tokens<'a> {
    rest: &'a str,
    /// The number of open parentheses.
    depth: usize,
}

impl Tokens<'_> {
    fn skip(&mut self) {
        self.rest = self.rest.trim_start();
    }

    fn take(&mut self, mark: &str) -> bool {
        self.skip();
        match self.rest.strip_prefix(mark) {
            Some(rest) => {
                self.rest = rest;
                true
            }
            None => false,
        }
    }

    fn word(&mut self) -> String {
        let end =
            self.rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(self.rest.len());
        let (word, rest) = self.rest.split_at(end);
        self.rest = rest;
        word.into()
    }

    /// Parses a string in double quotes or backticks.
    fn string(&mut self) -> Option<String> {
        self.skip();
        if let Some(raw) = self.rest.strip_prefix('`') {
            let (text, rest) = raw.split_once('`')?;
            self.rest = rest;
            return Some(text.into());
        }
        let inner = self.rest.strip_prefix('"')?;
        let mut out = String::new();
        let mut chars = inner.char_indices();
        while let Some((i, c)) = chars.next() {
            match c {
                '"' => {
                    self.rest = &inner[i + 1..];
                    return Some(out);
                }
                '\\' => match chars.next()?.1 {
                    'n' => out.push('\n'),
                    't' => out.push('\t'),
                    'r' => out.push('\r'),
                    other => out.push(other),
                },
                c => out.push(c),
            }
        }
        None
    }

    fn fields(&mut self) -> Vec<String> {
        let mut fields = Vec::new();
        while self.rest.starts_with('.') {
            self.rest = &self.rest[1..];
            let word = self.word();
            if !word.is_empty() {
                fields.push(word);
            }
        }
        fields
    }

    fn pipeline(&mut self) -> Result<Pipeline, String> {
        self.skip();
        let start = self.rest;
        let mut pipeline = self.declaration();
        loop {
            let mut command = Vec::new();
            while let Some(operand) = self.operand()? {
                command.push(operand);
            }
            if command.is_empty() {
                return if pipeline.commands.is_empty() {
                    Ok(pipeline)
                } else {
                    Err("missing value for command".into())
                };
            }
            pipeline.commands.push(command);
            if !self.take("|") {
                pipeline.text = start[..start.len() - self.rest.len()].trim().into();
                return Ok(pipeline);
            }
        }
    }

    /// Parses a declaration or assignment: `$x :=`, `$k, $v :=` or `$x =`.
    fn declaration(&mut self) -> Pipeline {
        let before = self.rest;
        let mut variables = Vec::new();
        while self.take("$") {
            variables.push(self.word());
            if !self.take(",") {
                break;
            }
        }
        if !variables.is_empty() {
            if self.take(":=") {
                return Pipeline { variables, ..Pipeline::default() };
            }
            if self.take("=") {
                return Pipeline { variables, assigns: true, ..Pipeline::default() };
            }
        }
        self.rest = before;
        Pipeline::default()
    }

    fn operand(&mut self) -> Result<Option<Operand>, String> {
        self.skip();
        let Some(first) = self.rest.chars().next() else { return Ok(None) };
        Ok(Some(match first {
            '|' | ')' => return Ok(None),
            '(' => {
                self.rest = &self.rest[1..];
                if self.depth == MAX_NESTING {
                    return Err(format!("parentheses are nested more than {MAX_NESTING} deep"));
                }
                self.depth += 1;
                let inner = self.pipeline()?;
                self.depth -= 1;
                if !self.take(")") {
                    return Err("unclosed left paren".into());
                }
                Operand::Paren(inner, self.fields())
            }
            '"' | '`' => {
                Operand::Literal(self.string().ok_or("unterminated quoted string")?.into())
            }
            '.' => match self.fields() {
                fields if fields.is_empty() => Operand::Dot,
                fields => Operand::Field(fields),
            },
            '$' => {
                self.rest = &self.rest[1..];
                let name = self.word();
                Operand::Variable(name, self.fields())
            }
            c if c.is_ascii_digit() || c == '-' || c == '+' => Operand::Literal(self.number()?),
            c if c.is_alphabetic() || c == '_' => match self.word().as_str() {
                "true" => Operand::Literal(true.into()),
                "false" => Operand::Literal(false.into()),
                "nil" => Operand::Nil,
                name if super::functions::is_known(name) => Operand::Function(name.into()),
                name => return Err(format!("function {name:?} not defined")),
            },
            other => return Err(format!("unexpected {other:?} in operand")),
        }))
    }

    fn number(&mut self) -> Result<Value, String> {
        let end = self
            .rest
            .find(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '.' | '-' | '+'))
            .unwrap_or(self.rest.len());
        let (text, rest) = self.rest.split_at(end);
        self.rest = rest;
        if let Ok(n) = text.parse::<i64>() {
            return Ok(n.into());
        }
        text.parse::<f64>().map(Value::from).map_err(|_| format!("bad number syntax: {text:?}"))
    }
}
