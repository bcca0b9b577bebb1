//! Evaluation, with cel-go's rules for errors (`false && error` is false) and for costs.

use crate::ast::ACCU;
use crate::ast::{Comprehension, Entry, Expr, ExprKind, FieldInit};
use crate::cost::call_cost;
use crate::evaluated::{EvalError, Evaluated};
use crate::ops;
use crate::program::{Budget, Program};
use crate::value::{Key, Map, Object, Value};
use std::collections::HashMap;
use std::sync::Arc;

/// Fields that are evaluated on first access, as those of `variables` are.
pub trait LazyFields {
    /// Evaluates a field.
    ///
    /// # Errors
    /// Fails if the field's expression fails or the budget is exhausted.
    fn field(&self, name: &str, budget: &mut Budget) -> Evaluated;
}

/// The variables of one evaluation.
#[derive(Default)]
pub struct Activation<'a> {
    values: HashMap<&'a str, Value>,
    lazy: Option<(&'a str, &'a dyn LazyFields)>,
    total_maps: &'a [Arc<Map>],
}

impl<'a> Activation<'a> {
    /// Adds a variable.
    pub fn with(mut self, name: &'a str, value: Value) -> Self {
        self.values.insert(name, value);
        self
    }

    /// Adds a variable whose fields are evaluated lazily.
    pub fn with_lazy(mut self, name: &'a str, fields: &'a dyn LazyFields) -> Self {
        self.lazy = Some((name, fields));
        self
    }

    /// Makes these maps, compared by identity, return an empty map for any missing key.
    pub fn with_total_maps(mut self, maps: &'a [Arc<Map>]) -> Self {
        self.total_maps = maps;
        self
    }
}

/// The state of one evaluation.
pub(super) struct Evaluator<'p, 'a, 'b> {
    program: &'p Program,
    activation: &'a Activation<'a>,
    budget: &'b mut Budget,
    scope: Vec<(&'p str, Evaluated)>,
}

impl<'p, 'a, 'b> Evaluator<'p, 'a, 'b> {
    pub(super) fn new(
        program: &'p Program,
        activation: &'a Activation<'a>,
        budget: &'b mut Budget,
    ) -> Self {
        Evaluator { program, activation, budget, scope: Vec::new() }
    }

    pub(super) fn expr(&mut self, expr: &'p Expr) -> Evaluated {
        match &expr.kind {
            ExprKind::Literal(value) => Ok(value.clone()),
            ExprKind::Ident(name) => self.ident(name),
            ExprKind::Select { operand, field, test_only } => {
                self.select(operand, field, *test_only)
            }
            ExprKind::Call { function, target, args } => {
                self.call(expr, function, target.as_deref(), args)
            }
            ExprKind::List { items, optional } => self.list(items, optional),
            ExprKind::Map(entries) => self.map(entries),
            ExprKind::Struct { name, fields } => self.object(name, fields),
            ExprKind::Comprehension(comprehension) => self.comprehension(comprehension),
        }
    }

    fn ident(&mut self, name: &str) -> Evaluated {
        self.budget.charge(1)?;
        if let Some((_, value)) = self.scope.iter().rev().find(|(n, _)| *n == name) {
            return value.clone();
        }
        let value = self.activation.values.get(name).cloned();
        value.ok_or_else(|| format!("no such attribute(s): {name}").into())
    }

    fn select(&mut self, operand: &'p Expr, field: &str, test_only: bool) -> Evaluated {
        if let (ExprKind::Ident(name), Some((lazy, fields))) = (&operand.kind, self.activation.lazy)
            && name == lazy
            && !self.scope.iter().any(|(n, _)| n == name)
        {
            self.budget.charge(2)?;
            return fields.field(field, self.budget);
        }
        let value = self.expr(operand)?;
        if test_only {
            return present(&value, field).map(Value::Bool);
        }
        self.budget.charge(1)?;
        ops::field(&value, field)
    }

    fn call(
        &mut self,
        expr: &'p Expr,
        function: &str,
        target: Option<&'p Expr>,
        args: &'p [Expr],
    ) -> Evaluated {
        match (function, args) {
            ("_&&_", [left, right]) => return self.logical(left, right, false),
            ("_||_", [left, right]) => return self.logical(left, right, true),
            ("_?_:_", [condition, then, otherwise]) => {
                return match self.expr(condition)? {
                    Value::Bool(true) => self.expr(then),
                    Value::Bool(false) => self.expr(otherwise),
                    _ => Err(EvalError::NoOverload),
                };
            }
            ("@not_strictly_false", [arg]) => return self.not_strictly_false(arg),
            ("or" | "orValue", [other]) => {
                if let Some(target) = target {
                    return self.or(function, target, other);
                }
            }
            _ => {}
        }
        let mut values = Vec::with_capacity(args.len() + 1);
        for arg in target.into_iter().chain(args) {
            values.push(self.expr(arg)?);
        }
        self.apply(expr, function, &values)
    }

    fn apply(&mut self, expr: &'p Expr, function: &str, values: &[Value]) -> Evaluated {
        let before = call_cost(function, values);
        self.budget.charge(before)?;
        if let ("_[_]", [Value::Map(map), _]) = (function, values)
            && self.activation.total_maps.iter().any(|total| Arc::ptr_eq(total, map))
        {
            return Ok(ops::index(values).unwrap_or_else(|_| Value::Map(Arc::default())));
        }
        let result =
            match (self.program.regexes.get(&expr.id), self.program.functions.get(&expr.id)) {
                (Some(regex), _) => crate::library::strings::with_regex(function, regex, values),
                (None, Some(builtin)) => builtin(values),
                (None, None) => Err(EvalError::NoOverload),
            }?;
        // Large results are charged by length. Otherwise a value could be doubled repeatedly for one unit each time.
        self.budget.charge(result_cost(function, &result))?;
        Ok(result)
    }

    fn logical(&mut self, left: &'p Expr, right: &'p Expr, decides: bool) -> Evaluated {
        let first = self.expr(left);
        match first {
            Ok(Value::Bool(b)) if b == decides => return Ok(Value::Bool(decides)),
            Err(EvalError::CostLimit) => return first,
            _ => {}
        }
        match (first, self.expr(right)) {
            (_, Ok(Value::Bool(b))) if b == decides => Ok(Value::Bool(decides)),
            (_, Err(EvalError::CostLimit)) => Err(EvalError::CostLimit),
            (Err(error), _) | (Ok(Value::Bool(_)), Err(error)) => Err(error),
            (Ok(Value::Bool(_)), Ok(Value::Bool(_))) => Ok(Value::Bool(!decides)),
            _ => Err(EvalError::NoOverload),
        }
    }

    fn not_strictly_false(&mut self, arg: &'p Expr) -> Evaluated {
        match self.expr(arg) {
            Err(EvalError::CostLimit) => Err(EvalError::CostLimit),
            Ok(Value::Bool(b)) => Ok(Value::Bool(b)),
            _ => Ok(Value::Bool(true)),
        }
    }

    fn or(&mut self, function: &str, target: &'p Expr, other: &'p Expr) -> Evaluated {
        self.budget.charge(1)?;
        match (self.expr(target)?, function) {
            (Value::Optional(Some(value)), "orValue") => Ok((*value).clone()),
            (value @ Value::Optional(Some(_)), _) => Ok(value),
            (Value::Optional(None), _) => self.expr(other),
            _ => Err(EvalError::NoOverload),
        }
    }

    fn list(&mut self, items: &'p [Expr], optional: &[bool]) -> Evaluated {
        self.budget.charge(10)?;
        let mut values = Vec::with_capacity(items.len());
        for (item, optional) in items.iter().zip(optional) {
            let value = self.expr(item)?;
            values.extend(if *optional { unwrap_optional(value)? } else { Some(value) });
        }
        Ok(values.into())
    }

    fn map(&mut self, entries: &'p [Entry]) -> Evaluated {
        self.budget.charge(30)?;
        let mut map = Map::new();
        for entry in entries {
            let key = self.expr(&entry.key)?;
            let key = Key::of(&key).ok_or_else(|| EvalError::from("unsupported key type"))?;
            let value = self.expr(&entry.value)?;
            let value = if entry.optional { unwrap_optional(value)? } else { Some(value) };
            if let Some(value) = value
                && map.insert(key.clone(), value).is_some()
            {
                let key = ops::shown(&key.value());
                return Err(format!("Failed with repeated key: {key}").into());
            }
        }
        Ok(Value::Map(Arc::new(map)))
    }

    fn object(&mut self, name: &str, fields: &'p [FieldInit]) -> Evaluated {
        self.budget.charge(40)?;
        let mut object = Object { name: name.into(), fields: Default::default() };
        for field in fields {
            let value = self.expr(&field.value)?;
            let value = if field.optional { unwrap_optional(value)? } else { Some(value) };
            object.fields.extend(value.map(|v| (field.name.clone(), v)));
        }
        Ok(Value::Object(Arc::new(object)))
    }

    fn comprehension(&mut self, c: &'p Comprehension) -> Evaluated {
        let range = self.expr(&c.range)?;
        let mut accu = self.expr(&c.accu_init);
        let outside = self.scope.len();
        self.scope.push((&c.accu_var, Ok(Value::Null)));
        let mut items = Items::of(&range, c.iter_var2.is_some())?;
        while let Some((first, second)) = items.next() {
            self.scope.truncate(outside + 1);
            self.scope[outside].1 = accu;
            self.scope.push((&c.iter_var, Ok(first)));
            if let Some(name) = &c.iter_var2 {
                self.scope.push((name, Ok(second)));
            }
            match self.expr(&c.condition)? {
                Value::Bool(true) => {}
                _ => {
                    accu = std::mem::replace(&mut self.scope[outside].1, Ok(Value::Null));
                    break;
                }
            }
            accu = self.step(&c.step, outside);
            if accu == Err(EvalError::CostLimit) {
                break;
            }
        }
        self.scope.truncate(outside + 1);
        self.scope[outside].1 = accu;
        let result = self.expr(&c.result);
        self.scope.truncate(outside);
        result
    }

    /// Computes the accumulator's next value. Appends are done in place.
    fn step(&mut self, step: &'p Expr, accu: usize) -> Evaluated {
        let ExprKind::Call { function, target: None, args } = &step.kind else {
            return self.expr(step);
        };
        match (function.as_str(), args.as_slice()) {
            ("_?_:_", [condition, grow, same]) if is_accu(same) => match self.expr(condition)? {
                Value::Bool(true) => self.step(grow, accu),
                Value::Bool(false) => self.take(accu),
                _ => Err(EvalError::NoOverload),
            },
            ("_+_", [same, added]) if is_accu(same) => {
                let ExprKind::List { items, .. } = &added.kind else { return self.expr(step) };
                self.budget.charge(12)?;
                let [item] = items.as_slice() else { return self.expr(step) };
                let item = self.expr(item)?;
                let Value::List(mut list) = self.take(accu)? else {
                    return Err(EvalError::NoOverload);
                };
                Arc::make_mut(&mut list).items.push(item);
                Ok(Value::List(list))
            }
            ("cel.@mapInsert", [same, rest @ ..]) if is_accu(same) => {
                self.budget.charge(2)?;
                let rest: Vec<Value> =
                    rest.iter().map(|e| self.expr(e)).collect::<Result<_, _>>()?;
                let map = self.take(accu)?;
                ops::map_insert(map, rest)
            }
            _ => self.expr(step),
        }
    }

    fn take(&mut self, accu: usize) -> Evaluated {
        std::mem::replace(&mut self.scope[accu].1, Ok(Value::Null))
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        ops::equal(self, other)
    }
}

fn is_accu(expr: &Expr) -> bool {
    matches!(&expr.kind, ExprKind::Ident(name) if name == ACCU)
}

/// Unwraps the value of an optional (`?`) item, entry or field.
fn unwrap_optional(value: Value) -> Result<Option<Value>, EvalError> {
    match value {
        Value::Optional(inner) => Ok(inner.map(|v| (*v).clone())),
        _ => Err(EvalError::NoOverload),
    }
}

/// The iterator of a comprehension: items, indexes and items, keys, or keys and values.
enum Items<'r> {
    List(std::iter::Enumerate<std::slice::Iter<'r, Value>>, bool),
    Map(std::collections::btree_map::Iter<'r, Key, Value>),
}

impl<'r> Items<'r> {
    fn of(range: &'r Value, two: bool) -> Result<Self, EvalError> {
        match range {
            Value::List(list) => Ok(Items::List(list.items.iter().enumerate(), two)),
            Value::Map(map) => Ok(Items::Map(map.iter())),
            _ => Err(EvalError::NoOverload),
        }
    }

    fn next(&mut self) -> Option<(Value, Value)> {
        match self {
            Items::List(items, true) => {
                items.next().map(|(i, v)| (Value::Int(i as i64), v.clone()))
            }
            Items::List(items, false) => items.next().map(|(_, v)| (v.clone(), Value::Null)),
            Items::Map(entries) => entries.next().map(|(k, v)| (k.value(), v.clone())),
        }
    }
}

fn present(value: &Value, field: &str) -> Result<bool, EvalError> {
    match value {
        Value::Map(map) => Ok(map.contains_key(&Key::String(field.into()))),
        Value::Object(object) => Ok(object.fields.contains_key(field)),
        Value::Optional(None) => Ok(false),
        Value::Optional(Some(inner)) => present(inner, field),
        Value::Null => Err(format!("no such key: {field}").into()),
        _ => Err(EvalError::NoOverload),
    }
}

/// The additional cost of a call for the length of its result.
fn result_cost(function: &str, result: &Value) -> u64 {
    match (function, result) {
        ("_+_", Value::List(list)) => list.items.len() as u64,
        (_, Value::String(_) | Value::Bytes(_) | Value::List(_)) if result.size() > 1 << 16 => {
            result.size() / 10
        }
        _ => 0,
    }
}
