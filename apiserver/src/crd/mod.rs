//! Kinds that CustomResourceDefinitions add at run time, and conversion between their versions.

pub mod conversion;
pub mod served;
pub mod versions;
