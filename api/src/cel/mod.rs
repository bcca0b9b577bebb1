//! The uses of CEL in the API: validation rules of CustomResourceDefinitions, admission policies, match
//! conditions and device selectors. The language itself is the crate `rkube-cel`.

pub mod admission;
pub mod device;
pub mod policy;
pub mod rules;
pub mod typecheck;
