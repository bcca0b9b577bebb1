//! A precedence-climbing parser. Its error messages match those of cel-go's grammar.

use crate::ast::{Entry, Expr, ExprKind, FieldInit};
use crate::escape::RESERVED;
use crate::lexer::{Lexeme, Token, lex};
use crate::macros;
use crate::source::{CompileError, Issue, Position};
use crate::value::Value;

/// The maximum length of an expression, as in cel-go.
const MAX_CODE_POINTS: usize = 100_000;
/// The maximum nesting depth. cel-go allows 250, but our threads have fixed-size stacks.
pub const MAX_DEPTH: u16 = 100;
const EXPECTED_TOKENS: &str = "{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, \
                        NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";

/// The parser state: the tokens and the current position in them.
pub struct Parser<'a> {
    chars: &'a [char],
    tokens: Vec<Lexeme>,
    at: usize,
    nesting: u16,
    last_id: u32,
}

pub(super) type Parsed<T> = Result<T, Issue>;

/// Parses an expression.
///
/// # Errors
/// Returns the first syntax error.
pub fn parse(source: &str) -> Result<Expr, CompileError> {
    parse_issue(source).map_err(|issue| CompileError::new(source, vec![issue]))
}

fn parse_issue(source: &str) -> Parsed<Expr> {
    let chars: Vec<char> = source.chars().collect();
    if chars.len() > MAX_CODE_POINTS {
        return Err(Issue {
            position: Position(0),
            message: format!(
                "expression code point size exceeds limit: size: {}, limit {MAX_CODE_POINTS}",
                chars.len()
            ),
        });
    }
    let words = lex(&chars)?;
    let mut parser = Parser { chars: &chars, tokens: words, at: 0, nesting: 0, last_id: 0 };
    let expr = parser.expr()?;
    match parser.peek() {
        Token::End => Ok(expr),
        _ => Err(parser.unexpected("<EOF>")),
    }
}

/// The precedence and function name of a binary operator.
fn operator(sign: &str) -> Option<(u8, &'static str)> {
    Some(match sign {
        "||" => (1, "_||_"),
        "&&" => (2, "_&&_"),
        "<" => (3, "_<_"),
        "<=" => (3, "_<=_"),
        ">" => (3, "_>_"),
        ">=" => (3, "_>=_"),
        "==" => (3, "_==_"),
        "!=" => (3, "_!=_"),
        "in" => (3, "@in"),
        "+" => (4, "_+_"),
        "-" => (4, "_-_"),
        "*" => (5, "_*_"),
        "/" => (5, "_/_"),
        "%" => (5, "_%_"),
        _ => return None,
    })
}

impl Parser<'_> {
    fn peek(&self) -> &Token {
        &self.tokens[self.at].token
    }

    fn position(&self) -> Position {
        self.tokens[self.at].position
    }

    fn next(&mut self) -> Lexeme {
        let word = self.tokens[self.at].clone();
        if self.at + 1 < self.tokens.len() {
            self.at += 1;
        }
        word
    }

    fn is(&self, sign: &str) -> bool {
        matches!(self.peek(), Token::Sign(s) if *s == sign)
    }

    fn accept(&mut self, sign: &str) -> Option<Position> {
        self.is(sign).then(|| self.next().position)
    }

    fn expect(&mut self, sign: &str) -> Parsed<Position> {
        if let Some(position) = self.accept(sign) {
            return Ok(position);
        }
        if matches!(self.peek(), Token::End) {
            let message = format!("Syntax error: missing '{sign}' at '<EOF>'");
            return Err(Issue { position: self.position(), message });
        }
        Err(self.unexpected(&format!("'{sign}'")))
    }

    /// The error for an unexpected token.
    fn unexpected(&self, expected: &str) -> Issue {
        let word = &self.tokens[self.at];
        let text: String = match word.token {
            Token::End => "<EOF>".into(),
            _ => self.chars[word.position.0 as usize..word.end.0 as usize].iter().collect(),
        };
        let last = matches!(self.tokens.get(self.at + 1).map(|w| &w.token), Some(Token::End));
        let what = if last { "extraneous" } else { "mismatched" };
        let message = format!("Syntax error: {what} input '{text}' expecting {expected}");
        Issue { position: word.position, message }
    }

    /// Creates a node, checking the depth limit.
    pub(super) fn node(&mut self, position: Position, kind: ExprKind) -> Parsed<Expr> {
        let depth = kind.depth();
        if depth > MAX_DEPTH {
            return Err(too_deep(position));
        }
        Ok(self.node_unchecked(position, kind))
    }

    /// Creates a node without checking the depth limit, which macro expansions may slightly exceed.
    pub(super) fn node_unchecked(&mut self, position: Position, kind: ExprKind) -> Expr {
        self.last_id += 1;
        Expr { id: self.last_id, position, depth: kind.depth(), kind }
    }

    pub(super) fn call(&mut self, at: Position, function: &str, args: Vec<Expr>) -> Parsed<Expr> {
        self.node(at, ExprKind::Call { function: function.into(), target: None, args })
    }

    fn expr(&mut self) -> Parsed<Expr> {
        self.nesting += 1;
        if self.nesting > MAX_DEPTH {
            return Err(too_deep(self.position()));
        }
        let expr = self.conditional();
        self.nesting -= 1;
        expr
    }

    fn conditional(&mut self) -> Parsed<Expr> {
        let condition = self.binary(1)?;
        let Some(at) = self.accept("?") else { return Ok(condition) };
        let then = self.binary(1)?;
        self.expect(":")?;
        let otherwise = self.expr()?;
        self.call(at, "_?_:_", vec![condition, then, otherwise])
    }

    /// Parses `a || b || c` or `a && b && c` into a balanced tree, because chains may be long.
    fn logical(&mut self, first: Expr, sign: &str, binds: u8, function: &str) -> Parsed<Expr> {
        let mut terms = vec![Some(first)];
        let mut places = Vec::new();
        while let Some(at) = self.accept(sign) {
            places.push(at);
            terms.push(Some(self.binary(binds + 1)?));
        }
        self.balanced(function, &mut terms, &places)
    }

    fn balanced(
        &mut self,
        function: &str,
        terms: &mut [Option<Expr>],
        places: &[Position],
    ) -> Parsed<Expr> {
        if let [term] = terms {
            return term.take().ok_or_else(|| too_deep(Position(0)));
        }
        let middle = terms.len().div_ceil(2);
        let (left, right) = terms.split_at_mut(middle);
        let left = self.balanced(function, left, &places[..middle - 1])?;
        let right = self.balanced(function, right, &places[middle..])?;
        self.call(places[middle - 1], function, vec![left, right])
    }

    fn binary(&mut self, strength: u8) -> Parsed<Expr> {
        let mut left = self.unary()?;
        while let Token::Sign(sign) = *self.peek() {
            let Some((binds, function)) = operator(sign).filter(|(b, _)| *b >= strength) else {
                break;
            };
            left = if binds < 3 {
                self.logical(left, sign, binds, function)?
            } else {
                let at = self.next().position;
                let right = self.binary(binds + 1)?;
                self.call(at, function, vec![left, right])?
            };
        }
        Ok(left)
    }

    fn unary(&mut self) -> Parsed<Expr> {
        for (sign, function) in [("!", "!_"), ("-", "-_")] {
            if !self.is(sign) {
                continue;
            }
            let at = self.position();
            let mut count = 0usize;
            while self.is(sign) {
                let number = matches!(
                    self.tokens.get(self.at + 1).map(|w| &w.token),
                    Some(Token::Int(_) | Token::Double(_))
                );
                if sign == "-" && number {
                    break;
                }
                self.next();
                count += 1;
            }
            let inner = self.member()?;
            return if count % 2 == 1 { self.call(at, function, vec![inner]) } else { Ok(inner) };
        }
        self.member()
    }

    fn member(&mut self) -> Parsed<Expr> {
        let mut expr = self.primary()?;
        loop {
            if let Some(at) = self.accept(".") {
                expr = self.field(expr, at)?;
            } else if let Some(at) = self.accept("[") {
                let function = if self.accept("?").is_some() { "_[?_]" } else { "_[_]" };
                let index = self.expr()?;
                self.expect("]")?;
                expr = self.call(at, function, vec![expr, index])?;
            } else if self.is("{") && type_name(&expr).is_some() {
                expr = self.object(expr)?;
            } else {
                return Ok(expr);
            }
        }
    }

    fn field(&mut self, operand: Expr, at: Position) -> Parsed<Expr> {
        let optional = self.accept("?").is_some();
        let Token::Ident(name, quoted) = self.peek().clone() else {
            let message = match self.peek() {
                Token::End => "Syntax error: no viable alternative at input '.'".to_string(),
                _ => return Err(self.unexpected("IDENTIFIER")),
            };
            return Err(Issue { position: self.position(), message });
        };
        let place = self.next().position;
        if optional {
            let field = self.node(place, ExprKind::Literal(Value::from(name.as_str())))?;
            return self.call(at, "_?._", vec![operand, field]);
        }
        if !quoted && let Some(open) = self.accept("(") {
            let args = self.arguments(")")?;
            return macros::member(self, operand, name, args, open);
        }
        let operand = Box::new(operand);
        self.node(at, ExprKind::Select { operand, field: name, test_only: false })
    }

    fn arguments(&mut self, close: &str) -> Parsed<Vec<Expr>> {
        let mut args = Vec::new();
        if self.accept(close).is_some() {
            return Ok(args);
        }
        loop {
            args.push(self.expr()?);
            if self.accept(",").is_none() {
                self.expect(close)?;
                return Ok(args);
            }
        }
    }

    fn primary(&mut self) -> Parsed<Expr> {
        let position = self.position();
        match self.peek().clone() {
            Token::Sign("(") => {
                self.next();
                let expr = self.expr()?;
                self.expect(")")?;
                Ok(expr)
            }
            Token::Sign("[") => self.list(),
            Token::Sign("{") => self.map(),
            Token::Sign(".") => {
                self.next();
                self.name()
            }
            Token::Ident(_, false) => self.name(),
            _ => {
                let value = self.literal()?;
                self.node(position, ExprKind::Literal(value))
            }
        }
    }

    fn name(&mut self) -> Parsed<Expr> {
        let Token::Ident(name, false) = self.peek().clone() else {
            return Err(self.unexpected("IDENTIFIER"));
        };
        let position = self.next().position;
        if RESERVED.contains(&name.as_str()) || name == "while" {
            let message = format!("Syntax error: reserved identifier: {name}");
            return Err(Issue { position, message });
        }
        if let Some(open) = self.accept("(") {
            let args = self.arguments(")")?;
            return macros::global(self, name, args, open);
        }
        self.node(position, ExprKind::Ident(name))
    }

    fn literal(&mut self) -> Parsed<Value> {
        let position = self.position();
        let error = |message: &str| Issue { position, message: message.into() };
        let negative = self.is("-");
        if negative {
            self.next();
        }
        let value = match self.peek().clone() {
            Token::Int(magnitude) => {
                let signed = i128::from(magnitude) * if negative { -1 } else { 1 };
                let number = i64::try_from(signed);
                Value::Int(number.map_err(|_| error("invalid int literal"))?)
            }
            Token::Double(d) => Value::Double(if negative { -d } else { d }),
            Token::Uint(u) if !negative => Value::Uint(u),
            Token::String(s) if !negative => Value::from(s.as_str()),
            Token::Bytes(b) if !negative => Value::Bytes(b.into()),
            Token::Sign("true") if !negative => Value::Bool(true),
            Token::Sign("false") if !negative => Value::Bool(false),
            Token::Sign("null") if !negative => Value::Null,
            _ => {
                let mut issue = self.unexpected(EXPECTED_TOKENS);
                if matches!(self.peek(), Token::End) {
                    issue.message = format!(
                        "Syntax error: mismatched input '<EOF>' expecting {EXPECTED_TOKENS}"
                    );
                }
                return Err(issue);
            }
        };
        self.next();
        Ok(value)
    }

    fn list(&mut self) -> Parsed<Expr> {
        let at = self.expect("[")?;
        let mut items = Vec::new();
        let mut optional = Vec::new();
        while self.accept("]").is_none() {
            optional.push(self.accept("?").is_some());
            items.push(self.expr()?);
            if self.accept(",").is_none() {
                self.expect("]")?;
                break;
            }
        }
        self.node(at, ExprKind::List { items, optional })
    }

    fn map(&mut self) -> Parsed<Expr> {
        let at = self.expect("{")?;
        let mut entries = Vec::new();
        while self.accept("}").is_none() {
            let optional = self.accept("?").is_some();
            let key = self.expr()?;
            self.expect(":")?;
            let value = self.expr()?;
            entries.push(Entry { key, value, optional });
            if self.accept(",").is_none() {
                self.expect("}")?;
                break;
            }
        }
        self.node(at, ExprKind::Map(entries))
    }

    fn object(&mut self, named: Expr) -> Parsed<Expr> {
        let at = self.expect("{")?;
        let name = type_name(&named).unwrap_or_default();
        let mut fields = Vec::new();
        while self.accept("}").is_none() {
            let optional = self.accept("?").is_some();
            let Token::Ident(field, _) = self.peek().clone() else {
                return Err(self.unexpected("IDENTIFIER"));
            };
            self.next();
            let position = self.expect(":")?;
            let value = self.expr()?;
            fields.push(FieldInit { name: field, value, optional, position });
            if self.accept(",").is_none() {
                self.expect("}")?;
                break;
            }
        }
        self.node(at, ExprKind::Struct { name, fields })
    }
}

fn too_deep(position: Position) -> Issue {
    Issue { position, message: format!("expression recursion limit exceeded: {MAX_DEPTH}") }
}

/// `a.b.C`, if the expression can be a type's or variable's qualified name.
pub fn type_name(expr: &Expr) -> Option<String> {
    match &expr.kind {
        ExprKind::Ident(name) => Some(name.clone()),
        ExprKind::Select { operand, field, test_only: false } => {
            Some(format!("{}.{field}", type_name(operand)?))
        }
        _ => None,
    }
}
