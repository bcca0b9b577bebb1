//! The syntax tree of an expression, macros expanded.

use crate::source::Position;
use crate::value::Value;

/// The accumulator's name, which nobody can write.
pub const ACCU: &str = "@result";
/// What `optMap` calls its target.
pub const TARGET: &str = "@target";
/// What `sortBy` becomes: a list and the keys that its items are sorted by.
pub const SORT_BY: &str = "@sortByAssociatedKeys";

/// A node's number, unique in its expression.
pub type ExprId = u32;

/// One node of the tree.
#[derive(Clone, Debug)]
pub struct Expr {
    /// Its number.
    pub id: ExprId,
    /// Where an error about it points.
    pub position: Position,
    /// How many levels it has.
    pub depth: u16,
    /// What it is.
    pub kind: ExprKind,
}

/// What a node is.
#[derive(Clone, Debug)]
pub enum ExprKind {
    /// A constant.
    Literal(Value),
    /// A name.
    Ident(String),
    /// `operand.field`, or `has(operand.field)`.
    Select {
        /// What has the field.
        operand: Box<Expr>,
        /// Its name.
        field: String,
        /// Whether only its presence is asked for.
        test_only: bool,
    },
    /// A function's or operator's call.
    Call {
        /// `_+_`, `size`, …
        function: String,
        /// What the function is called on.
        target: Option<Box<Expr>>,
        /// The arguments.
        args: Vec<Expr>,
    },
    /// `[a, ?b]`
    List {
        /// What it holds.
        items: Vec<Expr>,
        /// Which items are optional.
        optional: Vec<bool>,
    },
    /// `{k: v}`
    Map(Vec<Entry>),
    /// `Type{field: value}`
    Struct {
        /// The type's name.
        name: String,
        /// Field name, value and whether the value is optional.
        fields: Vec<FieldInit>,
    },
    /// What the macros become.
    Comprehension(Box<Comprehension>),
}

/// An entry of a map.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Its key.
    pub key: Expr,
    /// Its value.
    pub value: Expr,
    /// Whether it stands only if the value is there.
    pub optional: bool,
}

/// A field of a constructed object.
#[derive(Clone, Debug)]
pub struct FieldInit {
    /// Its name.
    pub name: String,
    /// Its value.
    pub value: Expr,
    /// Whether it stands only if the value is there.
    pub optional: bool,
    /// Where it stands.
    pub position: Position,
}

/// A fold over a list or map.
#[derive(Clone, Debug)]
pub struct Comprehension {
    /// The item's name, or the index or key where there are two.
    pub iter_var: String,
    /// The value's name where there are two.
    pub iter_var2: Option<String>,
    /// What is gone through.
    pub range: Expr,
    /// The accumulator's name.
    pub accu_var: String,
    /// What it begins with.
    pub accu_init: Expr,
    /// While this holds, it goes on.
    pub condition: Expr,
    /// The accumulator's next value.
    pub step: Expr,
    /// The result.
    pub result: Expr,
}

impl ExprKind {
    /// One more than the levels of the deepest part.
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
    /// Calls `visit` for this node and all below it.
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

    /// Whether a name stands anywhere in the expression.
    pub fn mentions(&self, name: &str) -> bool {
        let mut found = false;
        self.walk(&mut |e| found |= matches!(&e.kind, ExprKind::Ident(n) if n == name));
        found
    }
}
