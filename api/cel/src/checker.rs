//! The type checker: infers the type of every node and the candidate overloads of every call.
//!
//! Type parameters of overloads are inferred by unification. A node with an error gets the type `dyn`, so that each
//! error is reported once.

use crate::ast::{Comprehension, Entry, Expr, ExprId, ExprKind, FieldInit};
use crate::escape::escape_keyword;
use crate::functions::{Overload, overloads, type_constant};
use crate::parser::type_name;
use crate::program::Env;
use crate::source::{Issue, Position};
use crate::types::{OPTIONAL, Type};
use crate::value::Value;
use std::collections::HashMap;
use std::sync::Arc;

/// The result of type checking.
#[derive(Debug, Default)]
pub struct Checked {
    /// The type of each node.
    pub types: HashMap<ExprId, Type>,
    /// The candidate overloads of each call.
    pub overloads: HashMap<ExprId, Vec<&'static str>>,
}

struct Checker<'a> {
    env: &'a Env,
    scope: Vec<(String, Type)>,
    bound: HashMap<u32, Type>,
    last_param: u32,
    /// The nesting depth in arguments of `format`, where lists may have mixed item types.
    formats: u32,
    checked: Checked,
    issues: Vec<Issue>,
}

/// Type-checks an expression. Qualified functions (`sets.contains`) and type names are resolved in the tree.
///
/// # Errors
/// Returns all type errors.
pub fn check(env: &Env, expr: &mut Expr) -> Result<(Checked, Type), Vec<Issue>> {
    let mut checker = Checker {
        env,
        scope: Vec::new(),
        bound: HashMap::new(),
        last_param: 1000,
        formats: 0,
        checked: Checked::default(),
        issues: Vec::new(),
    };
    let ty = checker.expr(expr);
    if !checker.issues.is_empty() {
        return Err(checker.issues);
    }
    let ty = checker.finalize(&ty);
    let types = std::mem::take(&mut checker.checked.types);
    checker.checked.types = types.into_iter().map(|(id, ty)| (id, checker.finalize(&ty))).collect();
    Ok((checker.checked, ty))
}

impl Checker<'_> {
    fn report(&mut self, position: Position, message: impl Into<String>) -> Type {
        self.issues.push(Issue { position, message: message.into() });
        Type::Dyn
    }

    fn fresh(&mut self) -> Type {
        self.last_param += 1;
        Type::Param(self.last_param)
    }

    /// Substitutes the outermost type parameter, if it is bound.
    fn head(&self, ty: &Type) -> Type {
        let mut ty = ty;
        while let Type::Param(number) = ty {
            match self.bound.get(number) {
                Some(known) => ty = known,
                None => break,
            }
        }
        ty.clone()
    }

    /// Substitutes all type parameters. Unbound ones become `dyn`.
    fn finalize(&self, ty: &Type) -> Type {
        match self.head(ty) {
            Type::Param(_) => Type::Dyn,
            Type::List(item) => Type::list(self.finalize(&item)),
            Type::Map(key, value) => Type::map(self.finalize(&key), self.finalize(&value)),
            Type::Type(inner) => Type::Type(Arc::new(self.finalize(&inner))),
            Type::Opaque(name, params) => {
                Type::Opaque(name, params.iter().map(|p| self.finalize(p)).collect())
            }
            other => other,
        }
    }

    fn occurs(&self, number: u32, ty: &Type) -> bool {
        match self.head(ty) {
            Type::Param(other) => other == number,
            Type::List(item) | Type::Type(item) => self.occurs(number, &item),
            Type::Map(key, value) => self.occurs(number, &key) || self.occurs(number, &value),
            Type::Opaque(_, params) => params.iter().any(|p| self.occurs(number, p)),
            _ => false,
        }
    }

    /// Whether a value of type `from` is assignable to `to`. Binds type parameters.
    fn assign(&mut self, to: &Type, from: &Type) -> bool {
        let wanted = self.head(to);
        let given = self.head(from);
        match (&wanted, &given) {
            (Type::Param(a), Type::Param(b)) if a == b => true,
            (Type::Param(number), other) | (other, Type::Param(number)) => {
                if self.occurs(*number, other) {
                    return false;
                }
                self.bound.insert(*number, other.clone());
                true
            }
            (_, Type::Dyn) => {
                // A parameter that was inferred as one type widens to `dyn` when it meets a `dyn`.
                if let Type::Param(number) = to {
                    self.bound.insert(*number, Type::Dyn);
                }
                true
            }
            (Type::Dyn, _) => true,
            (Type::List(a), Type::List(b)) | (Type::Type(a), Type::Type(b)) => self.assign(a, b),
            (Type::Map(k, v), Type::Map(l, w)) => self.assign(k, l) && self.assign(v, w),
            (Type::Opaque(a, p), Type::Opaque(b, q)) => {
                a == b
                    && p.len() == q.len()
                    && p.iter().zip(q.iter()).all(|(x, y)| self.assign(x, y))
            }
            (Type::Null, other) | (other, Type::Null) => matches!(
                other,
                Type::Null | Type::Object(_) | Type::Opaque(..) | Type::Timestamp | Type::Duration
            ),
            (a, b) => a == b,
        }
    }

    fn expr(&mut self, expr: &mut Expr) -> Type {
        let position = expr.position;
        self.resolve_names(expr);
        let ty = match &mut expr.kind {
            ExprKind::Literal(value) => match value {
                Value::Type(t) => Type::Type(t.clone()),
                other => other.type_of(),
            },
            ExprKind::Ident(name) => self.ident(name, position),
            ExprKind::Select { operand, field, test_only } => {
                let operand = self.expr(operand);
                if let Some(declared) = self.keyword_field(&operand, field) {
                    *field = declared;
                }
                let ty = self.field(&operand, field, position);
                if *test_only { Type::Bool } else { ty }
            }
            ExprKind::Call { .. } => self.call(expr),
            ExprKind::List { items, optional } => self.list(items, optional),
            ExprKind::Map(entries) => self.map(entries),
            ExprKind::Struct { name, fields } => self.object(name, fields, position),
            ExprKind::Comprehension(comprehension) => self.comprehension(comprehension),
        };
        self.checked.types.insert(expr.id, ty.clone());
        ty
    }

    fn variable(&self, name: &str) -> Option<Type> {
        let local = self.scope.iter().rev().find(|(n, _)| n == name).map(|(_, t)| t.clone());
        local.or_else(|| self.env.variable(name))
    }

    fn ident(&mut self, name: &str, position: Position) -> Type {
        self.variable(name).unwrap_or_else(|| self.report(position, undeclared(name)))
    }

    /// Resolves what was parsed as field selection into type names and qualified function names.
    fn resolve_names(&self, expr: &mut Expr) {
        let qualified = match &expr.kind {
            ExprKind::Ident(_) | ExprKind::Select { .. } => type_name(expr),
            ExprKind::Call { target: Some(target), .. } => type_name(target),
            _ => None,
        };
        let Some(qualified) = qualified else { return };
        // `authorizer.requestResource` is one variable with a dot in its name.
        let is_name = !matches!(expr.kind, ExprKind::Call { .. });
        if is_name && qualified.contains('.') && self.env.variable(&qualified).is_some() {
            expr.kind = ExprKind::Ident(qualified);
            return;
        }
        let root = qualified.split('.').next().unwrap_or_default();
        if self.variable(root).is_some() {
            return;
        }
        if let ExprKind::Call { function, target, .. } = &mut expr.kind {
            let name = format!("{qualified}.{function}");
            if overloads(&name).is_some() {
                *function = name;
                *target = None;
            }
        } else if let Some(ty) = type_constant(&qualified) {
            expr.kind = ExprKind::Literal(Value::Type(Arc::new(ty)));
        }
    }

    /// The declared, escaped name of a field that is a CEL keyword, such as `namespace`. Expressions may use the
    /// unescaped name.
    fn keyword_field(&mut self, operand: &Type, field: &str) -> Option<String> {
        let operand = self.head(operand);
        let operand = operand.optional_inner().map_or(operand.clone(), |inner| self.head(inner));
        let Type::Object(object) = operand else { return None };
        let declares = |name: &str| self.env.field(&object, name).is_some();
        escape_keyword(field).filter(|escaped| !declares(field) && declares(escaped))
    }

    fn field(&mut self, operand: &Type, field: &str, position: Position) -> Type {
        match self.head(operand) {
            Type::Opaque(name, params) if &*name == OPTIONAL => {
                let inner = params.first().cloned().unwrap_or(Type::Dyn);
                let inner = self.field(&inner, field, position);
                match self.head(&inner).optional_inner() {
                    Some(_) => inner,
                    None => Type::optional(inner),
                }
            }
            Type::Map(_, value) => self.head(&value),
            Type::Object(name) => match self.env.field(&name, field) {
                Some(ty) => ty,
                None => self.report(position, format!("undefined field '{field}'")),
            },
            Type::Dyn => Type::Dyn,
            Type::Param(number) => {
                self.bound.insert(number, Type::Dyn);
                Type::Dyn
            }
            other => {
                let other = self.finalize(&other);
                self.report(position, format!("type '{other}' does not support field selection"))
            }
        }
    }

    fn call(&mut self, expr: &mut Expr) -> Type {
        let position = expr.position;
        let id = expr.id;
        let ExprKind::Call { function, target, args } = &mut expr.kind else { return Type::Dyn };
        let member = target.is_some();
        let mut types = Vec::with_capacity(args.len() + 1);
        if let Some(target) = target {
            types.push(self.expr(target));
        }
        let formats = u32::from(member && function == "format");
        self.formats += formats;
        types.extend(args.iter_mut().map(|arg| self.expr(arg)));
        self.formats -= formats;
        if function == "_?._" {
            return self.optional_field(id, &types[0], &mut args[1], position);
        }
        let Some(candidates) = overloads(function) else {
            return self.report(position, undeclared(function));
        };
        self.resolve(id, function, candidates, member, &types, position)
    }

    fn optional_field(&mut self, id: u32, operand: &Type, name: &mut Expr, at: Position) -> Type {
        let ExprKind::Literal(Value::String(field)) = &mut name.kind else { return Type::Dyn };
        self.checked.overloads.insert(id, vec!["select_optional_field"]);
        if let Some(declared) = self.keyword_field(operand, field) {
            *field = declared.into();
        }
        let ty = self.field(operand, field, at);
        match self.head(&ty).optional_inner() {
            Some(_) => ty,
            None => Type::optional(ty),
        }
    }

    fn resolve(
        &mut self,
        id: ExprId,
        function: &str,
        candidates: &'static [Overload],
        member: bool,
        types: &[Type],
        position: Position,
    ) -> Type {
        let mut ids: Vec<&'static str> = Vec::new();
        let mut result: Option<Type> = None;
        for candidate in candidates {
            if candidate.member != member || candidate.args.len() != types.len() {
                continue;
            }
            let params: Vec<Type> = (0..candidate.params).map(|_| self.fresh()).collect();
            let before = self.bound.clone();
            let fits = candidate
                .args
                .iter()
                .zip(types)
                .all(|(wanted, given)| self.assign(&instance(wanted, &params), given));
            if !fits {
                self.bound = before;
                continue;
            }
            ids.push(&candidate.id);
            let this = self.substitute(&instance(&candidate.result, &params));
            result = Some(match result {
                None => this,
                Some(other) if other == this => other,
                Some(_) => Type::Dyn,
            });
        }
        let Some(result) = result else {
            let shown: Vec<String> = types.iter().map(|t| self.finalize(t).to_string()).collect();
            let shown = match (member, shown.split_first()) {
                (true, Some((target, rest))) => format!("{target}.({})", rest.join(", ")),
                _ => format!("({})", shown.join(", ")),
            };
            let what = format!("found no matching overload for '{function}' applied to '{shown}'");
            return self.report(position, what);
        };
        self.checked.overloads.insert(id, ids);
        result
    }

    /// Substitutes the bound type parameters and keeps the others, which may be bound later.
    fn substitute(&self, ty: &Type) -> Type {
        match self.head(ty) {
            Type::List(item) => Type::list(self.substitute(&item)),
            Type::Map(key, value) => Type::map(self.substitute(&key), self.substitute(&value)),
            Type::Type(inner) => Type::Type(Arc::new(self.substitute(&inner))),
            Type::Opaque(name, params) => {
                Type::Opaque(name, params.iter().map(|p| self.substitute(p)).collect())
            }
            other => other,
        }
    }

    /// Joins the type of an item, key or value with that of the preceding ones in a literal.
    fn join(&mut self, so_far: Type, item: &mut Expr, optional: bool) -> Type {
        let position = item.position;
        let mut ty = self.expr(item);
        if optional {
            let head = self.head(&ty);
            match (head.optional_inner(), &head) {
                (Some(inner), _) => ty = inner.clone(),
                (None, Type::Dyn | Type::Param(_)) => ty = Type::Dyn,
                _ => {
                    let found = self.finalize(&head);
                    let what =
                        format!("expected type 'optional_type({found})' but found '{found}'");
                    return self.report(position, what);
                }
            }
        }
        if self.head(&ty) == Type::Dyn {
            return Type::Dyn;
        }
        if !self.assign(&so_far, &ty) {
            if self.formats > 0 {
                return Type::Dyn;
            }
            let wanted = self.finalize(&so_far);
            let found = self.finalize(&ty);
            return self.report(position, format!("expected type '{wanted}' but found '{found}'"));
        }
        so_far
    }

    fn list(&mut self, items: &mut [Expr], optional: &[bool]) -> Type {
        let mut item_type = self.fresh();
        for (item, optional) in items.iter_mut().zip(optional) {
            item_type = self.join(item_type, item, *optional);
        }
        Type::list(item_type)
    }

    fn map(&mut self, entries: &mut [Entry]) -> Type {
        let mut key = self.fresh();
        let mut value = self.fresh();
        for entry in entries {
            key = self.join(key, &mut entry.key, false);
            value = self.join(value, &mut entry.value, entry.optional);
        }
        Type::map(key, value)
    }

    fn object(&mut self, name: &str, fields: &mut [FieldInit], position: Position) -> Type {
        if !self.env.constructs(name) {
            fields.iter_mut().for_each(|field| {
                self.expr(&mut field.value);
            });
            return self.report(position, undeclared(name));
        }
        for field in fields {
            let mut given = self.expr(&mut field.value);
            if field.optional {
                given = self.head(&given).optional_inner().cloned().unwrap_or(Type::Dyn);
            }
            let Some(wanted) = self.env.field(name, &field.name) else {
                self.report(field.position, format!("undefined field '{}'", field.name));
                continue;
            };
            if !self.assign(&wanted, &given) {
                let wanted = self.finalize(&wanted);
                let given = self.finalize(&given);
                let name = &field.name;
                let what = format!(
                    "expected type of field '{name}' is '{wanted}' but provided type is '{given}'"
                );
                self.report(field.position, what);
            }
        }
        Type::object(name)
    }

    fn comprehension(&mut self, c: &mut Comprehension) -> Type {
        let range = self.expr(&mut c.range);
        let accu = self.expr(&mut c.accu_init);
        let (first, second) = match self.head(&range) {
            Type::List(item) if c.iter_var2.is_some() => (Type::Int, (*item).clone()),
            Type::List(item) => ((*item).clone(), Type::Dyn),
            Type::Map(key, value) => ((*key).clone(), (*value).clone()),
            Type::Dyn => (Type::Dyn, Type::Dyn),
            Type::Param(number) => {
                self.bound.insert(number, Type::Dyn);
                (Type::Dyn, Type::Dyn)
            }
            other => {
                let other = self.finalize(&other);
                let what = format!(
                    "expression of type '{other}' cannot be range of a comprehension \
                     (must be list, map, or dynamic)"
                );
                (self.report(c.range.position, what), Type::Dyn)
            }
        };
        let outside = self.scope.len();
        self.scope.push((c.accu_var.clone(), accu.clone()));
        let inside = self.scope.len();
        self.scope.push((c.iter_var.clone(), first));
        if let Some(name) = &c.iter_var2 {
            self.scope.push((name.clone(), second));
        }
        self.expr(&mut c.condition);
        let step = self.expr(&mut c.step);
        if !self.assign(&accu, &step) {
            let wanted = self.finalize(&accu);
            let found = self.finalize(&step);
            let what = format!("expected type '{wanted}' but found '{found}'");
            self.report(c.step.position, what);
        }
        self.scope.truncate(inside);
        let result = self.expr(&mut c.result);
        self.scope.truncate(outside);
        result
    }
}

fn undeclared(name: &str) -> String {
    format!("undeclared reference to '{name}' (in container '')")
}

/// Instantiates a declared type with the given type parameters.
fn instance(ty: &Type, params: &[Type]) -> Type {
    match ty {
        Type::Param(number) => params.get(*number as usize).cloned().unwrap_or(Type::Dyn),
        Type::List(item) => Type::list(instance(item, params)),
        Type::Map(key, value) => Type::map(instance(key, params), instance(value, params)),
        Type::Type(inner) => Type::Type(Arc::new(instance(inner, params))),
        Type::Opaque(name, inner) => {
            Type::Opaque(name.clone(), inner.iter().map(|p| instance(p, params)).collect())
        }
        other => other.clone(),
    }
}
