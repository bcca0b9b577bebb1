//! Admission: what the server adds to an object or refuses, beyond the rules of its kind.
//!
//! [`plugins`] has all in upstream's order, [`chain`] says how to add one; [`Attributes`] is what a
//! plugin gets. Addresses and ports of Services are given out here too ([`services`]), but as part of
//! the write: they carry the condition that nobody else has them.

mod admin_access;
mod attributes;
mod certificates;
mod chain;
mod claim_status;
mod classes;
mod foreign_settings;
mod ingress_annotations;
mod lifecycle;
mod limits;
mod namespace_locks;
mod nodes;
mod plugin_context;
mod pod_resize;
mod pod_security;
mod pods;
mod policy;
mod priority;
pub mod protection;
pub mod quota;
mod resize;
mod service_families;
pub mod services;
pub mod webhook;

pub use attributes::{Attributes, Operation};
pub use chain::Chain;
pub use classes::{default_ingress_class, default_storage_class};
pub use lifecycle::{FIRST_NAMESPACES, namespace_fault, namespace_key};
pub use plugin_context::PluginContext;

use crate::admission::chain::Plugin;
use crate::admission::webhook::{Conditions, Webhooks};
use crate::authz::rbac::escalation;
use crate::authz::{self, Authorizer};
use crate::certificates::PLURAL;
use crate::config::ApiServerConfig;
use crate::context::Cx;
use policy::{CelConditions, Policies};
use rkube_api::ApiError;
use rkube_api::registry::certificate::CERTIFICATES;
use rkube_api::registry::rbac::RBAC;
use rkube_api::registry::{Kind, Target};
use rkube_store::{Precondition, View};
use serde_json::Value;
use std::sync::Arc;

/// Records who requests a certificate, and refuses roles and bindings that grant more than their writer
/// may do.
///
/// # Errors
/// 403 in upstream's words.
pub fn guard_create(
    authorizer: &Authorizer,
    cx: &Cx,
    kind: &Kind,
    new: &mut Value,
) -> Result<(), ApiError> {
    if (kind.group.as_str(), kind.plural.as_str()) == (CERTIFICATES, PLURAL) {
        certificates::admit_create(cx, new)?;
    }
    certificates::admit_bundle(authorizer, cx, kind, new, None)?;
    check_escalation(authorizer, cx, kind, new, None)
}

/// The same for a changed object.
///
/// # Errors
/// 403 in upstream's words.
pub fn guard_update(
    authorizer: &Authorizer,
    cx: &Cx,
    kind: &Kind,
    target: Target,
    (new, old): (&Value, &Value),
) -> Result<(), ApiError> {
    certificates::admit_update(authorizer, cx, kind, target, new, old)?;
    certificates::admit_bundle(authorizer, cx, kind, new, Some(old))?;
    claim_status::authorize(authorizer, cx, kind, target, (new, old))?;
    check_escalation(authorizer, cx, kind, new, Some(old))
}

fn check_escalation(
    authorizer: &Authorizer,
    cx: &Cx,
    kind: &Kind,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), ApiError> {
    if kind.group != RBAC {
        return Ok(());
    }
    let may = |asked: &authz::Attributes<'_>| authorizer.decide(&cx.identity, asked).is_ok();
    escalation::check(&cx.identity, &authorizer.roles(), &may, kind, (new, old))
}

/// Gives a new or changed object what is given out but once: addresses and ports of Services, pod
/// ranges of nodes. The conditions under which that holds go into the write; `attempt` counts
/// from 1.
///
/// # Errors
/// Why the object is refused.
pub fn allocate(
    config: &ApiServerConfig,
    view: &View,
    kind: &Kind,
    value: &mut Value,
    old: Option<&Value>,
    attempt: usize,
) -> Result<Vec<Precondition>, ApiError> {
    match (kind.group.as_str(), kind.plural.as_str(), old) {
        ("", "services", old) => services::allocate(config, view, value, old, attempt),
        ("", "nodes", Some(old)) => Ok(nodes::range_conditions(value, old)),
        _ => Ok(Vec::new()),
    }
}

/// Whether [`allocate`] gives a new object something that somebody else may get first.
pub fn allocates(kind: &Kind) -> bool {
    kind.group.is_empty() && kind.plural == "services"
}

/// All plugins, in upstream's order.
pub fn plugins() -> Vec<Box<dyn Plugin>> {
    // What evaluates the conditions of webhooks.
    let conditions: Arc<dyn Conditions> = Arc::new(CelConditions::default());
    vec![
        Box::new(lifecycle::NamespaceLifecycle),
        Box::new(limits::LimitRanger),
        Box::new(pods::ServiceAccount),
        Box::new(nodes::NodeRestriction),
        Box::new(nodes::TaintNodesByCondition),
        Box::new(pod_security::PodSecurity),
        Box::new(priority::Priority),
        Box::new(pods::DefaultTolerationSeconds),
        Box::new(classes::DefaultStorageClass),
        Box::new(protection::StorageObjectInUseProtection),
        Box::new(resize::PersistentVolumeClaimResize),
        Box::new(classes::RuntimeClass),
        Box::new(classes::DefaultIngressClass),
        Box::new(ingress_annotations::IngressAnnotations),
        Box::new(foreign_settings::ForeignSettings),
        Box::new(admin_access::DeviceAdminAccess),
        Box::new(pod_resize::PodResizeValidator),
        Box::new(Policies::new(true)),
        Box::new(Webhooks::new(true, Arc::clone(&conditions))),
        Box::new(Policies::new(false)),
        Box::new(Webhooks::new(false, conditions)),
    ]
}
