//! The syntax tree of an expression, with macros expanded.

use crate::source::Position;
use crate::value::Value;

/// The name of the accumulator variable. It is not a valid identifier, so it cannot collide with one.
pub const ACCU: &str = "@result";
/// The variable to which `optMap` binds its target.
pub const TARGET: &str = "@target";
/// The function that `sortBy` expands to. It takes a list and the sort keys of its items.
pub const SORT_BY: &str = "@sortByAssociatedKeys";

/// The ID of a node, unique within its expression.
pub type ExprId = u32;

/// A node of the syntax tree.
#[derive(Clone, Debug)]
pub struct Expr {
    pub id: ExprId,
    /// The position that errors about this node point to.
    pub position: Position,
    /// The height of the subtree.
    pub depth: u16,
    pub kind: ExprKind,
}

/// The kind of a node, with its children.
#[derive(Clone, Debug)]
pub enum ExprKind {
    /// A constant.
    Literal(Value),
    /// An identifier.
    Ident(String),
    /// `operand.field`, or `has(operand.field)`.
    Select {
        operand: Box<Expr>,
        field: String,
        /// True for `has()`, which only tests for presence.
        test_only: bool,
    },
    /// A call of a function or operator.
    Call {
        /// `_+_`, `size`, …
        function: String,
        /// The receiver of a member function.
        target: Option<Box<Expr>>,
        args: Vec<Expr>,
    },
    /// `[a, ?b]`
    List {
        items: Vec<Expr>,
        /// For each item, whether it is optional.
        optional: Vec<bool>,
    },
    /// `{k: v}`
    Map(Vec<Entry>),
    /// `Type{field: value}`
    Struct { name: String, fields: Vec<FieldInit> },
    /// The expansion of a macro.
    Comprehension(Box<Comprehension>),
}

/// An entry of a map literal.
#[derive(Clone, Debug)]
pub struct Entry {
    pub key: Expr,
    pub value: Expr,
    /// `?key: value`: the entry is omitted if the optional value is empty.
    pub optional: bool,
}

/// A field initializer of an object literal.
#[derive(Clone, Debug)]
pub struct FieldInit {
    pub name: String,
    pub value: Expr,
    /// `?name: value`: the field is omitted if the optional value is empty.
    pub optional: bool,
    pub position: Position,
}

/// A fold over a list or map.
#[derive(Clone, Debug)]
pub struct Comprehension {
    /// The item variable, or the index or key variable in the two-variable form.
    pub iter_var: String,
    /// The value variable in the two-variable form.
    pub iter_var2: Option<String>,
    /// The list or map to iterate over.
    pub range: Expr,
    /// The accumulator's name.
    pub accu_var: String,
    /// The accumulator's initial value.
    pub accu_init: Expr,
    /// The loop continues while this is true.
    pub condition: Expr,
    /// The accumulator's next value.
    pub step: Expr,
    pub result: Expr,
}

impl ExprKind {
    /// The height of this node: one more than that of its deepest child.
    pub fn depth(&self) -> u16 {
        let deepest = |parts: &mut dyn Iterator<Item = &Expr>| parts.map(|e| e.depth).max();
        let below = match self {
            ExprKind::Literal(_) | ExprKind::Ident(_) => None,
            ExprKind::Select { operand, .. } => Some(operand.depth),
            ExprKind::Call { target, args, .. } => {
                deepest(&mut target.as_deref().into_iter().chain(args))
            }
            ExprKind::List { items, .. } => deepest(&mut items.iter()),
            ExprKind::Map(entries) => deepest(&mut entries.iter().flat_map(|e| [&e.key, &e.value])),
            ExprKind::Struct { fields, .. } => deepest(&mut fields.iter().map(|f| &f.value)),
            ExprKind::Comprehension(c) => {
                deepest(&mut [&c.range, &c.accu_init, &c.condition, &c.step, &c.result].into_iter())
            }
        };
        below.map_or(1, |d| d.saturating_add(1))
    }
}

impl Expr {
    /// Calls `visit` for this node and all its descendants.
    pub fn walk(&self, visit: &mut dyn FnMut(&Expr)) {
        visit(self);
        match &self.kind {
            ExprKind::Literal(_) | ExprKind::Ident(_) => {}
            ExprKind::Select { operand, .. } => operand.walk(visit),
            ExprKind::Call { target, args, .. } => {
                target.as_deref().into_iter().chain(args).for_each(|e| e.walk(visit));
            }
            ExprKind::List { items, .. } => items.iter().for_each(|e| e.walk(visit)),
            ExprKind::Map(entries) => entries.iter().for_each(|e| {
                e.key.walk(visit);
                e.value.walk(visit);
            }),
            ExprKind::Struct { fields, .. } => fields.iter().for_each(|f| f.value.walk(visit)),
            ExprKind::Comprehension(c) => {
                let parts = [&c.range, &c.accu_init, &c.condition, &c.step, &c.result];
                parts.into_iter().for_each(|e| e.walk(visit));
            }
        }
    }

    /// Whether the identifier occurs anywhere in the expression.
    pub fn mentions(&self, name: &str) -> bool {
        let mut found = false;
        self.walk(&mut |e| found |= matches!(&e.kind, ExprKind::Ident(n) if n == name));
        found
    }
}
