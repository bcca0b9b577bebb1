//! Static cost estimation. It decides whether a CustomResourceDefinition's rule is accepted, so it follows upstream
//! exactly, oddities included: cel-go's estimator plus the costs of Kubernetes' own functions ([`calls`]).
//!
//! The size of a value is derived from the expression, else from the declaration of the field it is read from, else
//! from its type. If none of these gives a size, it is unbounded.

mod calls;
mod range;

pub use range::Range;

use crate::ast::{ACCU, TARGET};
use crate::ast::{Comprehension, Entry, Expr, ExprId, ExprKind};
use crate::program::{Env, Program};
use crate::types::{Declared, Type};
use crate::value::Value;
use std::collections::HashMap;

/// The base costs of constructing a list, a map and an object.
const LIST_BASE_COST: Range = Range::exact(10);
const MAP_BASE_COST: Range = Range::exact(30);
const OBJECT_BASE_COST: Range = Range::exact(40);

/// The minimum and maximum cost of evaluating a program.
pub(super) fn estimate(env: &Env, program: &Program) -> Range {
    let root = env.declared("self").map_or(Place::Unknown, |declared| Place::At(declared));
    let mut estimator = Estimator {
        program,
        root,
        places: HashMap::new(),
        sizes: HashMap::new(),
        parts: HashMap::new(),
        scope: Vec::new(),
    };
    estimator.cost(&program.expr)
}

struct Estimator<'a> {
    program: &'a Program,
    /// The declaration of `self`.
    root: Place<'a>,
    /// The origin of each node's value.
    places: HashMap<ExprId, Place<'a>>,
    /// Sizes derived from the expression.
    sizes: HashMap<ExprId, Range>,
    /// The element sizes of lists and maps that the expression constructs.
    parts: HashMap<ExprId, Parts>,
    /// The local variables in scope.
    scope: Vec<(&'a str, Local<'a>)>,
}

/// The origin of a value.
#[derive(Clone, Copy)]
enum Place<'a> {
    /// The expression constructs it.
    Constructed,
    /// It is read from a field with this declaration.
    At(&'a Declared),
    /// It is a map key, which counts as an empty string.
    Key,
    /// It is read from an undeclared field.
    Unknown,
}

/// A path step from a value to one of its parts.
#[derive(Clone, Copy)]
enum Step<'s> {
    Field(&'s str),
    /// A list item or a map value.
    Element,
    Key,
}

/// The key and value sizes of a list or map. A list's keys are its indices.
#[derive(Clone, Copy)]
struct Parts {
    list: bool,
    key: Range,
    value: Range,
}

impl Parts {
    fn union(self, other: Parts) -> Parts {
        let key = self.key.union(other.key);
        let value = self.value.union(other.value);
        Parts { key, value, ..self }
    }
}

/// What is known about a local variable.
#[derive(Clone, Copy)]
struct Local<'a> {
    place: Place<'a>,
    size: Option<Range>,
    parts: Option<Parts>,
    cost: Range,
}

impl<'a> Estimator<'a> {
    fn ty(&self, expr: &Expr) -> &Type {
        self.program.checked.types.get(&expr.id).unwrap_or(&Type::Dyn)
    }

    /// The local variable that `expr` refers to, if any.
    fn local(&self, expr: &Expr) -> Option<Local<'a>> {
        let ExprKind::Ident(name) = &expr.kind else { return None };
        self.scope.iter().rev().find(|(known, _)| known == name).map(|(_, local)| *local)
    }

    fn place(&self, expr: &Expr) -> Place<'a> {
        let known = || self.places.get(&expr.id).copied().unwrap_or(Place::Constructed);
        self.local(expr).map_or_else(known, |local| local.place)
    }

    fn part(&self, of: Place<'a>, step: Step<'_>) -> Place<'a> {
        let declared = match of {
            // Upstream treats the first step of every path as the variable's name. A path that starts at a constructed
            // value has no such step, so its first step leads to `self`.
            Place::Constructed => return self.root,
            Place::At(declared) => declared,
            Place::Key | Place::Unknown => return Place::Unknown,
        };
        let found = match step {
            Step::Key if matches!(declared.ty, Type::Map(..)) => return Place::Key,
            Step::Key => None,
            Step::Element => declared.element.as_ref(),
            Step::Field(name) => declared.fields.get(name),
        };
        found.map_or(Place::Unknown, |declared| Place::At(declared))
    }

    fn size(&self, expr: &Expr) -> Option<Range> {
        let computed = self.sizes.get(&expr.id).copied();
        computed
            .or_else(|| literal_size(expr))
            .or_else(|| declared_size(self.place(expr)))
            .or_else(|| self.ty(expr).is_scalar().then_some(Range::ONE))
            .or_else(|| self.local(expr)?.size)
    }

    fn size_or_any(&self, expr: &Expr) -> Range {
        self.size(expr).unwrap_or(Range::ANY)
    }

    fn parts(&self, expr: &Expr) -> Option<Parts> {
        self.parts.get(&expr.id).copied().or_else(|| self.local(expr)?.parts)
    }

    /// Copies the sizes of one node to another.
    fn copy_sizes(&mut self, to: ExprId, from: &Expr) {
        let size = self.size(from);
        let parts = self.parts(from);
        self.sizes.extend(size.map(|size| (to, size)));
        self.parts.extend(parts.map(|parts| (to, parts)));
    }

    fn cost(&mut self, expr: &'a Expr) -> Range {
        match &expr.kind {
            // A type name counts as an ordinary variable.
            ExprKind::Literal(Value::Type(_)) => {
                self.places.insert(expr.id, self.root);
                Range::ONE
            }
            ExprKind::Literal(_) => Range::ZERO,
            ExprKind::Ident(_) => {
                let local = self.local(expr);
                self.places.insert(expr.id, local.map_or(self.root, |local| local.place));
                local.map_or(Range::ONE, |local| local.cost)
            }
            ExprKind::Select { operand, field, test_only } => {
                self.select(expr.id, operand, field, *test_only)
            }
            ExprKind::Call { function, target, args } => {
                self.call(expr, function, target.as_deref(), args)
            }
            ExprKind::List { items, .. } => self.list(expr.id, items),
            ExprKind::Map(entries) => self.map(expr.id, entries),
            ExprKind::Struct { fields, .. } => {
                fields.iter().fold(OBJECT_BASE_COST, |sum, field| sum.add(self.cost(&field.value)))
            }
            ExprKind::Comprehension(fold) if is_binding(fold) => self.binding(expr.id, fold),
            ExprKind::Comprehension(fold) => self.fold(expr.id, fold),
        }
    }

    fn select(&mut self, id: ExprId, operand: &'a Expr, field: &str, test_only: bool) -> Range {
        let cost = self.cost(operand);
        if test_only {
            return cost;
        }
        self.places.insert(id, self.part(self.place(operand), Step::Field(field)));
        match self.ty(operand) {
            Type::Map(..) | Type::Object(_) => cost.add(Range::ONE),
            _ => cost,
        }
    }

    fn list(&mut self, id: ExprId, items: &'a [Expr]) -> Range {
        let cost = items.iter().fold(LIST_BASE_COST, |sum, item| sum.add(self.cost(item)));
        let value = self.common_size(items.iter());
        self.parts.insert(id, Parts { list: true, key: Range::ONE, value });
        cost
    }

    fn map(&mut self, id: ExprId, entries: &'a [Entry]) -> Range {
        let both = entries.iter().flat_map(|entry| [&entry.key, &entry.value]);
        let cost = both.fold(MAP_BASE_COST, |sum, part| sum.add(self.cost(part)));
        let key = self.common_size(entries.iter().map(|entry| &entry.key));
        let value = self.common_size(entries.iter().map(|entry| &entry.value));
        self.parts.insert(id, Parts { list: false, key, value });
        cost
    }

    fn common_size(&self, all: impl Iterator<Item = &'a Expr>) -> Range {
        all.map(|expr| self.size_or_any(expr)).reduce(Range::union).unwrap_or(Range::ZERO)
    }

    fn fold(&mut self, id: ExprId, fold: &'a Comprehension) -> Range {
        let before = self.cost(&fold.range).add(self.cost(&fold.accu_init));
        let outside = self.scope.len();
        self.scope.push((&fold.accu_var, self.named(&fold.accu_init)));
        self.enter_iteration(fold);
        let round = self.cost(&fold.condition).add(self.cost(&fold.step));
        self.scope.truncate(outside + 1);
        let result = self.cost(&fold.result);
        self.scope.truncate(outside);
        let rounds = self.size_or_any(&fold.range);
        match &fold.accu_init.kind {
            ExprKind::Literal(_) => {
                self.sizes.extend(self.size(&fold.accu_init).map(|size| (id, size)));
            }
            ExprKind::List { .. } | ExprKind::Map(_) => {
                self.sizes.insert(id, rounds);
                self.parts.extend(self.parts(&fold.step).map(|parts| (id, parts)));
            }
            _ => {}
        }
        before.add(rounds.times(round)).add(result)
    }

    /// Brings the iteration variables into scope.
    fn enter_iteration(&mut self, fold: &'a Comprehension) {
        let parts = self.parts(&fold.range);
        let from = self.place(&fold.range);
        let is_list = matches!(self.ty(&fold.range), Type::List(_));
        let is_list = parts.map_or(is_list, |parts| parts.list);
        let local = |place, size| Local { place, size, parts: None, cost: Range::ONE };
        let key = local(self.part(from, Step::Key), parts.map(|parts| parts.key));
        let value = local(self.part(from, Step::Element), parts.map(|parts| parts.value));
        match &fold.iter_var2 {
            Some(second) => self.scope.extend([(&*fold.iter_var, key), (second, value)]),
            None => self.scope.push((&fold.iter_var, if is_list { value } else { key })),
        }
    }

    /// Estimates a variable binding, which is a comprehension over an empty list.
    fn binding(&mut self, id: ExprId, fold: &'a Comprehension) -> Range {
        let value = self.cost(&fold.accu_init);
        let mut local = self.named(&fold.accu_init);
        let mut once = LIST_BASE_COST.add(value);
        if fold.accu_var == TARGET {
            // Upstream repeats the target of `optMap`, whereas we bind it to a variable.
            local.cost = value;
            once = Range::ZERO;
        }
        self.scope.push((&fold.accu_var, local));
        let result = self.cost(&fold.result);
        self.scope.pop();
        self.copy_sizes(id, &fold.result);
        once.add(result)
    }

    fn named(&self, value: &Expr) -> Local<'a> {
        Local {
            place: self.place(value),
            size: self.size(value),
            parts: self.parts(value),
            cost: Range::ONE,
        }
    }
}

/// The size of a literal.
fn literal_size(expr: &Expr) -> Option<Range> {
    let size = match &expr.kind {
        ExprKind::Literal(Value::Type(_)) => return None,
        ExprKind::Literal(value) => value.size(),
        ExprKind::List { items, .. } => items.len() as u64,
        ExprKind::Map(entries) => entries.len() as u64,
        _ => return None,
    };
    Some(Range::exact(size))
}

fn declared_size(place: Place<'_>) -> Option<Range> {
    match place {
        Place::At(declared) => Some(Range::up_to(declared.max_elements)),
        Place::Key => Some(Range::ZERO),
        Place::Constructed | Place::Unknown => None,
    }
}

/// Whether a comprehension is a binding (`cel.bind` and macros built on it), which never iterates.
fn is_binding(fold: &Comprehension) -> bool {
    let empty = matches!(&fold.range.kind, ExprKind::List { items, .. } if items.is_empty());
    let never = matches!(fold.condition.kind, ExprKind::Literal(Value::Bool(false)));
    empty && never && fold.accu_var != ACCU
}
