//! The result and error types of evaluation.

use crate::value::Value;

/// An evaluation error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvalError {
    /// A runtime error with cel-go's message. `||` and `&&` may absorb it.
    #[error("{0}")]
    Runtime(String),
    /// A runtime error: no variant of a function accepts the types of its arguments.
    #[error("no such overload")]
    NoOverload,
    /// The cost budget is exhausted.
    #[error("operation cancelled: actual cost limit exceeded")]
    CostLimit,
}

impl From<String> for EvalError {
    fn from(message: String) -> Self {
        EvalError::Runtime(message)
    }
}

impl From<&str> for EvalError {
    fn from(message: &str) -> Self {
        EvalError::Runtime(message.into())
    }
}

/// The result of an evaluation.
pub type Evaluated = Result<Value, EvalError>;

/// The implementation of a function. A member function's receiver is the first argument.
pub type Builtin = fn(&[Value]) -> Evaluated;

/// The error for arguments that match no overload.
pub(super) fn no_overload() -> Evaluated {
    Err(EvalError::NoOverload)
}
