//! Role-based access control over the roles and bindings in the store.
//!
//! `rule` says what one rule allows and covers, `index` finds the rules of a user, `escalation` keeps
//! everybody from giving away more than he has, `defaults` are the roles that every cluster has,
//! `aggregate` puts roles together out of others.

pub mod defaults;
pub mod escalation;
mod index;
pub mod rule;

pub use index::{Index, IndexCache};
pub use rule::Rule;

/// The resources of roles and bindings in the store.
pub const RESOURCES: [&str; 4] = [
    "roles.rbac.authorization.k8s.io",
    "clusterroles.rbac.authorization.k8s.io",
    "rolebindings.rbac.authorization.k8s.io",
    "clusterrolebindings.rbac.authorization.k8s.io",
];
