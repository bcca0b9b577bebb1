//! Role-based access control over the roles and bindings in the store.
//!
//! `rule` matches and compares single rules, `index` finds the rules of a user, `escalation` prevents privilege
//! escalation, and `defaults` defines the default roles and bindings.

pub mod defaults;
pub mod escalation;
mod index;
pub mod rule;

pub use index::{Index, IndexCache};
pub use rule::Rule;

/// The store resources of roles and bindings.
pub const RESOURCES: [&str; 4] = [
    "roles.rbac.authorization.k8s.io",
    "clusterroles.rbac.authorization.k8s.io",
    "rolebindings.rbac.authorization.k8s.io",
    "clusterrolebindings.rbac.authorization.k8s.io",
];
