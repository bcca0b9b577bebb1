//! CEL expressions over a token's `claims`, or over the `user` mapped from them.

use anyhow::{Context as _, Result, anyhow};
use rkube_cel::ast::{Expr, ExprKind};
use rkube_cel::{Activation, Budget, Env, ObjectTable, Program, Type};
use serde_json::Value;
use std::sync::Arc;

const CLAIMS: &str = "claims";
const USER: &str = "user";
const USER_INFO: &str = "kubernetes.UserInfo";

/// A compiled expression with one variable.
pub struct Expression {
    variable: &'static str,
    program: Program,
}

impl Expression {
    /// Compiles an expression over `claims` that must return one of the given types.
    pub fn of_claims(source: &str, results: &[Type]) -> Result<Self> {
        let env = Env::default().with(CLAIMS, Type::map(Type::String, Type::Dyn));
        Self::compile(&env, CLAIMS, source, results)
    }

    /// Compiles a boolean expression over `user`.
    pub fn of_user(source: &str) -> Result<Self> {
        let fields = [
            ("username".into(), Type::String),
            ("uid".into(), Type::String),
            ("groups".into(), Type::list(Type::String)),
            ("extra".into(), Type::map(Type::String, Type::list(Type::String))),
        ];
        let types = ObjectTable([(USER_INFO.into(), fields.into())].into());
        let env = Env::new(Arc::new(types)).with(USER, Type::object(USER_INFO));
        Self::compile(&env, USER, source, &[Type::Bool])
    }

    fn compile(env: &Env, variable: &'static str, source: &str, results: &[Type]) -> Result<Self> {
        let program = Program::compile(env, source).map_err(|error| anyhow!(error.text))?;
        match program.result_type() {
            result if *result == Type::Dyn || results.contains(result) => {
                Ok(Expression { variable, program })
            }
            result => Err(anyhow!("must evaluate to {}, not {result}", results[0])),
        }
    }

    /// Evaluates the expression with `input` as its variable.
    pub fn evaluate(&self, input: &Value) -> Result<Value> {
        let activation = Activation::default().with(self.variable, input.into());
        let value = self.program.evaluate(&activation, &mut Budget::new(rkube_cel::PER_CALL_LIMIT));
        let source = &self.program.source;
        let value = value.with_context(|| source.to_owned())?;
        value
            .to_json()
            .with_context(|| format!("{source}: unsupported result type {}", value.type_of()))
    }
}

/// Whether an expression reads a claim: as `claims.a`, `claims.?a` or `claims["a"]`.
pub fn reads_claim(source: &str, claim: &str) -> bool {
    let Ok(tree) = rkube_cel::parser::parse(source) else { return false };
    let is_claims = |e: &Expr| matches!(&e.kind, ExprKind::Ident(name) if name == CLAIMS);
    let is_name = |e: &Expr| matches!(&e.kind, ExprKind::Literal(rkube_cel::Value::String(name)) if **name == *claim);
    let mut reads = false;
    tree.walk(&mut |e| {
        reads |= match &e.kind {
            ExprKind::Select { operand, field, .. } => is_claims(operand) && field == claim,
            ExprKind::Call { args, .. } => {
                matches!(&args[..], [a, b] if is_claims(a) && is_name(b))
            }
            _ => false,
        }
    });
    reads
}
