//! Expands macros into comprehensions, presence tests and bindings. The expansions match cel-go's, because costs are
//! computed from them.

use crate::ast::{ACCU, SORT_BY, TARGET};
use crate::ast::{Comprehension, Expr, ExprKind};
use crate::parser::{Parsed, Parser};
use crate::source::{Issue, Position};
use crate::value::Value;

/// The variable to which `sortBy` binds its target.
const SORTED: &str = "@sorted";

/// The parts of a comprehension other than its range.
struct Fold {
    init: ExprKind,
    condition: Condition,
    step: Expr,
    one: bool,
}

enum Condition {
    Always,
    WhileTrue,
    WhileFalse,
}

/// Builds a call of a global function, or expands a global macro.
pub(super) fn global(p: &mut Parser, name: String, args: Vec<Expr>, at: Position) -> Parsed<Expr> {
    if name == "has" && args.len() == 1 {
        let arg = args.into_iter().next();
        return match arg.map(|e| e.kind) {
            Some(ExprKind::Select { operand, field, test_only: false }) => {
                p.node(at, ExprKind::Select { operand, field, test_only: true })
            }
            _ => Err(issue(at, "invalid argument to has() macro")),
        };
    }
    p.node(at, ExprKind::Call { function: name, target: None, args })
}

/// Builds a call of a member function, or expands a member macro.
pub(super) fn member(
    p: &mut Parser,
    target: Expr,
    name: String,
    args: Vec<Expr>,
    at: Position,
) -> Parsed<Expr> {
    let bind = name == "bind" && matches!(&target.kind, ExprKind::Ident(n) if n == "cel");
    match (name.as_str(), args.len()) {
        ("bind", 3) if bind => bind_macro(p, args, at),
        ("optMap" | "optFlatMap", 2) => optional_map(p, target, &name, args, at),
        ("sortBy", 2) => sort_by(p, target, args, at),
        ("all" | "exists" | "exists_one" | "existsOne" | "map" | "filter", 2) | ("map", 3) => {
            one_variable(p, target, &name, args, at)
        }
        ("all" | "exists" | "exists_one" | "existsOne", 3)
        | ("transformList" | "transformMap" | "transformMapEntry", 3 | 4) => {
            two_variables(p, target, &name, args, at)
        }
        _ => {
            let kind = ExprKind::Call { function: name, target: Some(Box::new(target)), args };
            p.node(at, kind)
        }
    }
}

fn issue(position: Position, message: impl Into<String>) -> Issue {
    Issue { position, message: message.into() }
}

fn too_deep() -> String {
    format!("expression recursion limit exceeded: {}", crate::parser::MAX_DEPTH)
}

/// The name of the variable that an argument declares.
fn variable(arg: &Expr) -> Parsed<String> {
    match &arg.kind {
        ExprKind::Ident(name) if name != ACCU => Ok(name.clone()),
        _ => Err(issue(arg.position, "argument must be a simple name")),
    }
}

fn ident(p: &mut Parser, at: Position, name: &str) -> Expr {
    p.node_unchecked(at, ExprKind::Ident(name.into()))
}

fn literal(p: &mut Parser, at: Position, value: Value) -> Expr {
    p.node_unchecked(at, ExprKind::Literal(value))
}

fn call(p: &mut Parser, at: Position, function: &str, args: Vec<Expr>) -> Expr {
    p.node_unchecked(at, ExprKind::Call { function: function.into(), target: None, args })
}

fn list(p: &mut Parser, at: Position, items: Vec<Expr>) -> Expr {
    let optional = vec![false; items.len()];
    p.node_unchecked(at, ExprKind::List { items, optional })
}

/// `accu && predicate`, `accu || predicate`, or the count of matching items.
fn predicate(p: &mut Parser, at: Position, name: &str, predicate: Expr) -> Fold {
    let accu = ident(p, at, ACCU);
    match name {
        "all" => Fold {
            init: ExprKind::Literal(Value::Bool(true)),
            condition: Condition::WhileTrue,
            step: call(p, at, "_&&_", vec![accu, predicate]),
            one: false,
        },
        "exists" => Fold {
            init: ExprKind::Literal(Value::Bool(false)),
            condition: Condition::WhileFalse,
            step: call(p, at, "_||_", vec![accu, predicate]),
            one: false,
        },
        _ => {
            let one = literal(p, at, Value::Int(1));
            let more = call(p, at, "_+_", vec![accu.clone(), one]);
            Fold {
                init: ExprKind::Literal(Value::Int(0)),
                condition: Condition::Always,
                step: call(p, at, "_?_:_", vec![predicate, more, accu]),
                one: true,
            }
        }
    }
}

/// `accu + [item]` for the items that pass the filter.
fn collect(p: &mut Parser, at: Position, item: Expr, filter: Option<Expr>) -> Fold {
    let accu = ident(p, at, ACCU);
    let one = list(p, at, vec![item]);
    let added = call(p, at, "_+_", vec![accu, one]);
    let empty = ExprKind::List { items: Vec::new(), optional: Vec::new() };
    filtered(p, at, added, filter, empty)
}

fn filtered(
    p: &mut Parser,
    at: Position,
    step: Expr,
    filter: Option<Expr>,
    init: ExprKind,
) -> Fold {
    let step = match filter {
        Some(filter) => {
            let same = ident(p, at, ACCU);
            call(p, at, "_?_:_", vec![filter, step, same])
        }
        None => step,
    };
    Fold { init, condition: Condition::Always, step, one: false }
}

fn fold(
    p: &mut Parser,
    at: Position,
    range: Expr,
    vars: (String, Option<String>),
    fold: Fold,
) -> Parsed<Expr> {
    let accu_init = p.node_unchecked(at, fold.init);
    let accu = ident(p, at, ACCU);
    let condition = match fold.condition {
        Condition::Always => literal(p, at, Value::Bool(true)),
        Condition::WhileTrue => call(p, at, "@not_strictly_false", vec![accu]),
        Condition::WhileFalse => {
            let not = call(p, at, "!_", vec![accu]);
            call(p, at, "@not_strictly_false", vec![not])
        }
    };
    let accu = ident(p, at, ACCU);
    let result = if fold.one {
        let one = literal(p, at, Value::Int(1));
        call(p, at, "_==_", vec![accu, one])
    } else {
        accu
    };
    let comprehension = Comprehension {
        iter_var: vars.0,
        iter_var2: vars.1,
        range,
        accu_var: ACCU.into(),
        accu_init,
        condition,
        step: fold.step,
        result,
    };
    let kind = ExprKind::Comprehension(Box::new(comprehension));
    if kind.depth() > crate::parser::MAX_DEPTH {
        return Err(issue(at, too_deep()));
    }
    Ok(p.node_unchecked(at, kind))
}

fn one_variable(
    p: &mut Parser,
    target: Expr,
    name: &str,
    args: Vec<Expr>,
    at: Position,
) -> Parsed<Expr> {
    let var = variable(&args[0])?;
    let mut rest = args.into_iter().skip(1);
    let first = rest.next();
    let second = rest.next();
    let Some(first) = first else { return Err(issue(at, "too few arguments")) };
    let made = match (name, second) {
        ("map", None) => collect(p, at, first, None),
        ("map", Some(transform)) => collect(p, at, transform, Some(first)),
        ("filter", _) => {
            let item = ident(p, at, &var);
            collect(p, at, item, Some(first))
        }
        _ => predicate(p, at, name, first),
    };
    fold(p, at, target, (var, None), made)
}

fn two_variables(
    p: &mut Parser,
    target: Expr,
    name: &str,
    args: Vec<Expr>,
    at: Position,
) -> Parsed<Expr> {
    let key = variable(&args[0])?;
    let value = variable(&args[1])?;
    if key == value {
        return Err(issue(args[1].position, format!("duplicate variable name: {key}")));
    }
    let mut rest: Vec<Expr> = args.into_iter().skip(2).collect();
    let Some(last) = rest.pop() else { return Err(issue(at, "too few arguments")) };
    let filter = rest.pop();
    let made = match name {
        "transformList" => collect(p, at, last, filter),
        "transformMap" | "transformMapEntry" => {
            let mut inserted = vec![ident(p, at, ACCU)];
            if name == "transformMap" {
                inserted.push(ident(p, at, &key));
            }
            inserted.push(last);
            let step = call(p, at, "cel.@mapInsert", inserted);
            filtered(p, at, step, filter, ExprKind::Map(Vec::new()))
        }
        _ => predicate(p, at, name, last),
    };
    fold(p, at, target, (key, Some(value)), made)
}

/// Binds a variable within `body`, as a comprehension over an empty list.
fn bound(p: &mut Parser, at: Position, name: String, value: Expr, body: Expr) -> Expr {
    let range = list(p, at, Vec::new());
    let condition = literal(p, at, Value::Bool(false));
    let step = ident(p, at, &name);
    let comprehension = Comprehension {
        iter_var: "#unused".into(),
        iter_var2: None,
        range,
        accu_var: name,
        accu_init: value,
        condition,
        step,
        result: body,
    };
    p.node_unchecked(at, ExprKind::Comprehension(Box::new(comprehension)))
}

fn bind_macro(p: &mut Parser, args: Vec<Expr>, at: Position) -> Parsed<Expr> {
    let name = match &args[0].kind {
        ExprKind::Ident(name) => name.clone(),
        _ => {
            let message = "cel.bind() variable names must be simple identifiers";
            return Err(issue(args[0].position, message));
        }
    };
    let mut rest = args.into_iter().skip(1);
    match (rest.next(), rest.next()) {
        (Some(value), Some(body)) => {
            let made = bound(p, at, name, value, body);
            check_depth(made, at)
        }
        _ => Err(issue(at, "too few arguments")),
    }
}

/// Expands `sortBy`: the second argument computes each item's sort key.
fn sort_by(p: &mut Parser, target: Expr, args: Vec<Expr>, at: Position) -> Parsed<Expr> {
    let named = ident(p, at, SORTED);
    let keys = one_variable(p, named, "map", args, at)?;
    let list = Some(Box::new(ident(p, at, SORTED)));
    let call = ExprKind::Call { function: SORT_BY.into(), target: list, args: vec![keys] };
    let sorted = p.node_unchecked(at, call);
    let made = bound(p, at, SORTED.into(), target, sorted);
    check_depth(made, at)
}

fn check_depth(made: Expr, at: Position) -> Parsed<Expr> {
    if made.depth > crate::parser::MAX_DEPTH {
        return Err(issue(at, too_deep()));
    }
    Ok(made)
}

/// `target.hasValue() ? optional.of(body with the value) : optional.none()`
fn optional_map(
    p: &mut Parser,
    target: Expr,
    name: &str,
    args: Vec<Expr>,
    at: Position,
) -> Parsed<Expr> {
    let var = variable(&args[0])?;
    let Some(body) = args.into_iter().nth(1) else { return Err(issue(at, "too few arguments")) };
    let on = |p: &mut Parser, function: &str| {
        let target = Some(Box::new(ident(p, at, TARGET)));
        p.node_unchecked(at, ExprKind::Call { function: function.into(), target, args: Vec::new() })
    };
    let value = on(p, "value");
    let has_value = on(p, "hasValue");
    let mut then = bound(p, at, var, value, body);
    if name == "optMap" {
        then = call(p, at, "optional.of", vec![then]);
    }
    let none = call(p, at, "optional.none", Vec::new());
    // The target is bound to a variable. Repeating it would double the tree with each call in a chain.
    let chosen = call(p, at, "_?_:_", vec![has_value, then, none]);
    let made = bound(p, at, TARGET.into(), target, chosen);
    check_depth(made, at)
}
