//! Compiles and evaluates one validation rule, and builds its field error.

use super::EXTENSION;
use super::shape::Shape;
use crate::error::FieldError;
use rkube_cel::{
    Activation, Budget, CompileError, Env, EvalError, ObjectTypes, PER_CALL_LIMIT, Program, Type,
    Value,
};
use serde_json::Value as Json;
use std::sync::Arc;

/// The maximum size of a `messageExpression` result, in bytes.
const MAX_MESSAGE_LEN: usize = 5 * 1024;

/// A compiled validation rule.
#[derive(Debug)]
pub struct Rule {
    program: Result<Program, String>,
    message_program: Option<Program>,
    text: String,
    message: String,
    reason: String,
    field_path: String,
    /// Whether it is a transition rule, that is, references `oldSelf`.
    pub transition: bool,
    optional_old: bool,
}

/// The result of evaluating a rule.
pub enum Outcome {
    /// The rule passed or does not apply.
    Passes,
    /// The rule failed, with this message.
    Fails(String),
    /// Evaluation failed.
    Error(EvalError),
    /// The cost budget is exhausted.
    NoBudget,
}

/// The environment for the rules of one schema node.
pub fn env(shape: &Shape, table: &Arc<dyn ObjectTypes>, optional_old: bool) -> Env {
    let declared = &shape.declared;
    let ty = declared.ty.clone();
    let old = if optional_old { Type::optional(ty.clone()) } else { ty.clone() };
    Env::new(Arc::clone(table)).with_declared("self", ty, Arc::clone(declared)).with_declared(
        "oldSelf",
        old,
        Arc::clone(declared),
    )
}

/// Compiles a rule's expression.
///
/// # Errors
/// The detail for an `Invalid value` field error.
pub fn compile(env: &Env, text: &str) -> Result<Program, String> {
    let failed = |e: CompileError| {
        if e.is_instantiation { e.text } else { format!("compilation failed: {e}") }
    };
    let program = Program::compile(env, text).map_err(failed)?;
    match program.result_type() {
        Type::Bool | Type::Dyn => Ok(program),
        _ => Err("cel expression must evaluate to a bool".into()),
    }
}

/// Compiles a `messageExpression`.
///
/// # Errors
/// The detail for an `Invalid value` field error.
pub fn compile_message(env: &Env, text: &str) -> Result<Program, String> {
    let program = Program::compile(env, text)
        .map_err(|e| format!("messageExpression compilation failed: {e}"))?;
    match program.result_type() {
        Type::String | Type::Dyn => Ok(program),
        _ => Err("messageExpression must evaluate to a string".into()),
    }
}

/// Compiles the rules of one schema node.
pub fn compile_rules(schema: &Json, shape: &Shape, table: &Arc<dyn ObjectTypes>) -> Vec<Rule> {
    let rules = schema[EXTENSION].as_array().into_iter().flatten();
    let rules = rules.filter(|rule| rule["rule"].as_str().is_some_and(|r| !r.trim().is_empty()));
    rules.map(|rule| Rule::compile(rule, shape, table)).collect()
}

impl Rule {
    fn compile(rule: &Json, shape: &Shape, table: &Arc<dyn ObjectTypes>) -> Rule {
        let text = |key: &str| rule[key].as_str().unwrap_or_default();
        let optional_old = rule["optionalOldSelf"] == true;
        let env = env(shape, table, optional_old);
        let program = compile(&env, text("rule"));
        let message = Some(text("messageExpression")).filter(|m| !m.trim().is_empty());
        Rule {
            transition: program.as_ref().is_ok_and(|p| p.mentions("oldSelf")),
            message_program: message.and_then(|m| compile_message(&env, m).ok()),
            program,
            text: text("rule").trim().into(),
            message: text("message").trim().into(),
            reason: text("reason").into(),
            field_path: text("fieldPath").trim().into(),
            optional_old,
        }
    }

    /// The text that identifies the rule in errors.
    pub fn shown(&self) -> &str {
        if self.message.is_empty() { &self.text } else { &self.message }
    }

    /// Evaluates the rule for a value and its old value.
    pub fn evaluate(&self, this: &Value, old: Option<&Value>, budget: &mut Budget) -> Outcome {
        let program = match &self.program {
            Ok(program) => program,
            Err(why) => return Outcome::Error(format!("rule compile error: {why}").into()),
        };
        if self.transition && old.is_none() && !self.optional_old {
            return Outcome::Passes;
        }
        if budget.remaining() == 0 {
            return Outcome::NoBudget;
        }
        let mut activation = Activation::default().with("self", this.clone());
        match (self.optional_old, old) {
            (true, old) => {
                let old = Value::Optional(old.map(|o| Arc::new(o.clone())));
                activation = activation.with("oldSelf", old);
            }
            (false, Some(old)) => activation = activation.with("oldSelf", old.clone()),
            (false, None) => {}
        }
        match run(program, &activation, budget) {
            Err(error) => Outcome::Error(error),
            Ok(None) => Outcome::NoBudget,
            Ok(Some(Value::Bool(true))) => Outcome::Passes,
            Ok(Some(_)) => Outcome::Fails(self.failure_message(&activation, budget)),
        }
    }

    /// The message for a value that fails the rule.
    fn failure_message(&self, activation: &Activation<'_>, budget: &mut Budget) -> String {
        let made = self.message_program.as_ref().map(|p| run(p, activation, budget));
        if let Some(Ok(Some(Value::String(text)))) = made {
            let text = text.trim();
            if !text.is_empty() && text.len() <= MAX_MESSAGE_LEN && !text.contains('\n') {
                return text.into();
            }
        }
        if self.message.is_empty() {
            format!("failed rule: {}", self.text)
        } else {
            self.message.clone()
        }
    }

    /// The field path of the rule's error.
    pub fn error_path(&self, path: &str) -> String {
        match self.field_path.strip_prefix('.') {
            Some(below) if path.is_empty() => below.into(),
            _ => format!("{path}{}", normalized(&self.field_path)),
        }
    }

    /// Builds the field error for the rule's `reason`.
    pub fn error(&self, path: String, value: Json, detail: String) -> FieldError {
        match self.reason.as_str() {
            "FieldValueForbidden" => FieldError::Forbidden { path, detail },
            "FieldValueRequired" => FieldError::Required { path, detail },
            "FieldValueDuplicate" => FieldError::Duplicate { path, value },
            _ => FieldError::Invalid { path, value, detail },
        }
    }
}

/// Converts `.a['b']` to `.a.b`, the form in which field paths are printed.
fn normalized(path: &str) -> String {
    path.replace("['", ".").replace("']", "")
}

/// Evaluates a program within the per-call limit and the object's budget; `None` if the budget is exhausted.
fn run(
    program: &Program,
    activation: &Activation<'_>,
    budget: &mut Budget,
) -> Result<Option<Value>, EvalError> {
    let mut call = Budget::new(PER_CALL_LIMIT);
    let result = program.evaluate(activation, &mut call);
    if budget.charge(PER_CALL_LIMIT - call.remaining()).is_err() {
        return Ok(None);
    }
    result.map(Some)
}
