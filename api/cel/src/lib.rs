//! CEL, the expression language of validation rules and admission policies, as Kubernetes configures it.
//!
//! The existing crates (`cel`, `kube-cel`) lack type checking, cost estimation, cost limits and optional fields. These
//! decide whether a rule is accepted, and must use cel-go's messages and units. Only a parser could be reused, and that
//! is the smallest part.
//!
//! An expression is parsed into a tree ([`lexer`], [`parser`], [`macros`]), type-checked against an [`Env`]
//! ([`checker`], with the functions of `functions.tbl`), optionally estimated ([`estimate`]), and evaluated ([`eval`])
//! within a [`Budget`]. Everything is pure, except for the lookup of named time zones.

pub mod ast;
pub mod authz;
mod checker;
pub mod convert;
mod cost;
pub mod escape;
pub mod estimate;
mod eval;
mod evaluated;
mod format;
mod functions;
pub mod lexer;
pub mod library;
mod macros;
mod net;
mod ops;
pub mod parser;
mod permission;
mod program;
pub mod semver;
pub mod source;
#[cfg(test)]
mod tests;
mod text;
pub mod types;
mod url;
pub mod value;

pub use eval::{Activation, LazyFields};
pub use evaluated::{EvalError, Evaluated};
pub use program::{Budget, Env, Program};
pub use source::CompileError;
pub use types::{Declared, ObjectTable, ObjectTypes, Type};
pub use value::Value;

/// The cost limit for one evaluation of one expression.
pub const PER_CALL_LIMIT: u64 = 1_000_000;
/// The total cost limit for all expressions of one validation or admission pass over an object.
pub const RUNTIME_BUDGET: u64 = 10_000_000;
/// The total cost limit for the match conditions of one webhook or policy.
pub const MATCH_CONDITIONS_BUDGET: u64 = RUNTIME_BUDGET / 4;
