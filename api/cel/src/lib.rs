//! CEL, the expression language of rules and policies, as Kubernetes enables it.
//!
//! It is our own and not a crate's: the crates that there are (`cel`, `kube-cel`) check no types,
//! estimate no costs, don't stop a long evaluation and lack optional fields, while a rule is taken
//! or refused by just these, in cel-go's words and units. What is left of them, a parser, would
//! be the smallest part.
//!
//! An expression goes from text ([`lexer`], [`parser`], [`macros`]) to a tree, is checked against an
//! [`Env`] ([`checker`], with the functions of `functions.tbl`), may be estimated ([`estimate`]) and is
//! evaluated ([`eval`]) with a [`Budget`] that ends it. All of it is pure; the one thing looked up
//! outside is a named time zone.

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

/// The most that one evaluation of one expression may cost.
pub const PER_CALL_LIMIT: u64 = 1_000_000;
/// The most that all expressions may cost that look at one object for one reason.
pub const RUNTIME_BUDGET: u64 = 10_000_000;
/// The most that the match conditions of one webhook or policy may cost.
pub const MATCH_CONDITIONS_BUDGET: u64 = RUNTIME_BUDGET / 4;
