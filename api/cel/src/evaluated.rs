//! What a function or an expression gives, and why it gives nothing.

use crate::value::Value;

/// Why an expression has no value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvalError {
    /// A fault that `||` and `&&` may absorb, in cel-go's words.
    #[error("{0}")]
    Fault(String),
    /// The budget is used up.
    #[error("operation cancelled: actual cost limit exceeded")]
    CostLimit,
}

impl From<String> for EvalError {
    fn from(message: String) -> Self {
        EvalError::Fault(message)
    }
}

impl From<&str> for EvalError {
    fn from(message: &str) -> Self {
        EvalError::Fault(message.into())
    }
}

/// What an evaluation gives.
pub type Evaluated = Result<Value, EvalError>;

/// A function's code; a member's target is the first argument.
pub type Builtin = fn(&[Value]) -> Evaluated;

/// What a function gives when no overload takes these values.
pub(super) fn no_overload() -> Evaluated {
    Err("no such overload".into())
}
