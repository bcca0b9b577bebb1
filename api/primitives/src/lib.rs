//! Quantities, durations and regular expressions in the syntax of Kubernetes and Go. Both `rkube-api`
//! and `rkube-cel` use them, and `rkube-api` re-exports them.

pub mod duration;
pub mod quantity;
pub mod regexp;
