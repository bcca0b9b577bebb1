//! The compilation environment, the cost budget and compiled programs.

use crate::ast::{Expr, ExprId, ExprKind};
use crate::checker::{Checked, check};
use crate::estimate;
use crate::eval::{Activation, Evaluator};
use crate::evaluated::{Builtin, EvalError};
use crate::library::builtin;
use crate::parser::parse;
use crate::source::{CompileError, Issue};
use crate::types::{Declared, ObjectTable, ObjectTypes, Type};
use crate::value::Value;
use std::collections::HashMap;
use std::sync::Arc;

/// The variables and object types that expressions may use.
#[derive(Clone)]
pub struct Env {
    variables: HashMap<String, (Type, Option<Arc<Declared>>)>,
    objects: Arc<dyn ObjectTypes>,
    constructors: bool,
}

impl Default for Env {
    fn default() -> Self {
        Env {
            variables: HashMap::new(),
            objects: Arc::new(ObjectTable::default()),
            constructors: false,
        }
    }
}

/// The root of the object types in mutating policies, as in `Object.spec.x`.
const MUTATION_ROOT: &str = "Object";
const JSON_PATCH: &str = "JSONPatch";

impl Env {
    /// Creates an environment with the given object types.
    pub fn new(objects: Arc<dyn ObjectTypes>) -> Self {
        Env { objects, ..Env::default() }
    }

    /// Declares a variable.
    pub fn with(mut self, name: &str, ty: Type) -> Self {
        self.variables.insert(name.into(), (ty, None));
        self
    }

    /// Declares a variable with size bounds for cost estimation.
    pub fn with_declared(mut self, name: &str, ty: Type, declared: Arc<Declared>) -> Self {
        self.variables.insert(name.into(), (ty, Some(declared)));
        self
    }

    /// Enables the `Object{}` and `JSONPatch{}` constructors.
    pub fn with_constructors(mut self) -> Self {
        self.constructors = true;
        self
    }

    pub(super) fn variable(&self, name: &str) -> Option<Type> {
        self.variables.get(name).map(|(ty, _)| ty.clone())
    }

    pub(super) fn declared(&self, name: &str) -> Option<&Arc<Declared>> {
        self.variables.get(name)?.1.as_ref()
    }

    /// Whether expressions may construct objects of this type.
    pub(super) fn constructs(&self, name: &str) -> bool {
        self.constructors
            && (name == JSON_PATCH
                || name
                    .strip_prefix(MUTATION_ROOT)
                    .is_some_and(|r| r.is_empty() || r.starts_with('.')))
    }

    pub(super) fn field(&self, object: &str, field: &str) -> Option<Type> {
        if self.constructs(object) {
            return match (object, field) {
                (JSON_PATCH, "op" | "path" | "from") => Some(Type::String),
                (JSON_PATCH, "value") => Some(Type::Dyn),
                (JSON_PATCH, _) => None,
                _ => Some(Type::Dyn),
            };
        }
        self.objects.field(object, field)
    }
}

/// The remaining cost that evaluations may incur, in cel-go's units.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    remaining: u64,
}

impl Budget {
    pub fn new(units: u64) -> Self {
        Budget { remaining: units }
    }

    pub fn remaining(&self) -> u64 {
        self.remaining
    }

    /// Deducts `units` from the budget.
    ///
    /// # Errors
    /// Fails, and empties the budget, if fewer units remain.
    pub fn charge(&mut self, units: u64) -> Result<(), EvalError> {
        match self.remaining.checked_sub(units) {
            Some(left) => {
                self.remaining = left;
                Ok(())
            }
            None => {
                self.remaining = 0;
                Err(EvalError::CostLimit)
            }
        }
    }
}

/// A compiled expression.
#[derive(Debug)]
pub struct Program {
    pub source: String,
    pub(super) expr: Expr,
    pub(super) checked: Checked,
    pub(super) functions: HashMap<ExprId, Builtin>,
    pub(super) regexes: HashMap<ExprId, regex::Regex>,
    ty: Type,
}

impl Program {
    /// Compiles an expression.
    ///
    /// # Errors
    /// Returns all compile errors with their positions.
    pub fn compile(env: &Env, source: &str) -> Result<Program, CompileError> {
        let mut expr = parse(source)?;
        let (checked, ty) =
            check(env, &mut expr).map_err(|issues| CompileError::new(source, issues))?;
        let mut functions = HashMap::new();
        let mut regexes = HashMap::new();
        let mut first_error = None;
        expr.walk(&mut |e| {
            if let ExprKind::Call { function, target, args } = &e.kind {
                functions.extend(builtin(function).map(|f| (e.id, f)));
                if let Some(pattern) = constant_regex(function, target.is_some(), args) {
                    match crate::library::strings::compile_regex(&pattern) {
                        Ok(regex) => drop(regexes.insert(e.id, regex)),
                        Err(message) => {
                            first_error.get_or_insert(Issue { position: e.position, message });
                        }
                    }
                }
            }
        });
        if let Some(issue) = first_error {
            let text = format!("program instantiation failed: {}", issue.message);
            return Err(CompileError { text, issues: vec![issue], is_instantiation: true });
        }
        Ok(Program { source: source.into(), expr, checked, functions, regexes, ty })
    }

    pub fn result_type(&self) -> &Type {
        &self.ty
    }

    /// Whether the identifier occurs in the expression.
    pub fn mentions(&self, name: &str) -> bool {
        self.expr.mentions(name)
    }

    /// The minimum and maximum cost of an evaluation.
    pub fn estimate(&self, env: &Env) -> estimate::Range {
        estimate::estimate(env, self)
    }

    /// Evaluates the program with the given variables.
    ///
    /// # Errors
    /// Fails on a runtime error or when the budget is exhausted.
    pub fn evaluate(
        &self,
        activation: &Activation<'_>,
        budget: &mut Budget,
    ) -> Result<Value, EvalError> {
        Evaluator::new(self, activation, budget).expr(&self.expr)
    }
}

/// The pattern of a call if it is a literal, which can be precompiled.
fn constant_regex(function: &str, member: bool, args: &[Expr]) -> Option<String> {
    let pattern = match (function, member) {
        ("matches" | "find" | "findAll", true) => args.first()?,
        ("matches", false) => args.get(1)?,
        _ => return None,
    };
    match &pattern.kind {
        ExprKind::Literal(Value::String(text)) => Some(text.to_string()),
        _ => None,
    }
}
