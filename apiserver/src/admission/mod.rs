//! Admission control: mutates or rejects objects beyond the validation of their kind.
//!
//! [`plugins`] lists the plugins in upstream's order, [`chain`] explains how to add one, and [`Attributes`] is a
//! plugin's input. Cluster IPs and node ports are allocated here too ([`services`]), but as part of the write, with the
//! precondition that no other Service has them.

mod admin_access;
mod attributes;
mod certificates;
mod chain;
mod claim_status;
mod classes;
mod dns_challenges;
mod external_ips;
mod foreign_settings;
mod https_redirect;
mod ingress_annotations;
mod lifecycle;
mod limits;
mod namespace_locks;
mod nodes;
pub mod ownership;
mod plugin_context;
mod pod_resize;
mod pod_security;
mod pods;
mod policy;
mod priority;
pub mod protection;
pub mod quota;
mod redacted_secrets;
mod rehearsal;
mod resize;
mod service_families;
pub mod services;
mod shared_images;
mod volume_backup;
pub mod webhook;

pub use attributes::{Attributes, Guard, Operation};
pub use chain::Chain;
pub use classes::{default_ingress_class, default_storage_class};
pub use lifecycle::{SYSTEM_NAMESPACES, namespace_error, namespace_key};
pub use plugin_context::PluginContext;
pub use pod_security::enforced_violation;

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

/// Records the requester of a certificate, and rejects roles and bindings that would escalate the user's privileges.
///
/// # Errors
///
/// 403 with upstream's message.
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

/// Checks the permissions that an update needs beyond its verb: for signers, claim status and privilege escalation.
///
/// # Errors
///
/// 403 or 422 with upstream's message.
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
    let may = |access: &authz::Attributes<'_>| authorizer.decide(&cx.identity, access).is_ok();
    escalation::check(&cx.identity, &authorizer.roles(), &may, kind, (new, old))
}

/// Allocates the values that must be unique: cluster IPs and node ports of Services, and pod CIDRs of nodes. Returns
/// the preconditions that the write must carry. `attempt` counts from 1.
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
        ("", "nodes", Some(old)) => Ok(nodes::pod_cidr_preconditions(value, old)),
        _ => Ok(Vec::new()),
    }
}

/// Whether [`allocate`] gives a new object a value that a concurrent request may take first.
pub fn allocates(kind: &Kind) -> bool {
    kind.group.is_empty() && kind.plural == "services"
}

/// All plugins, in upstream's order.
pub fn plugins() -> Vec<Box<dyn Plugin>> {
    // Evaluates the match conditions of webhooks.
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
        Box::new(external_ips::DenyServiceExternalIps),
        Box::new(https_redirect::DefaultHttpsRedirect),
        Box::new(ingress_annotations::IngressAnnotations),
        Box::new(ownership::NameOwnership),
        Box::new(dns_challenges::DnsChallenges),
        Box::new(foreign_settings::ForeignSettings),
        Box::new(admin_access::DeviceAdminAccess),
        Box::new(shared_images::SharedImages),
        Box::new(volume_backup::VolumeBackup),
        Box::new(redacted_secrets::RedactedSecrets),
        Box::new(rehearsal::RehearsalIsolation),
        Box::new(pod_resize::PodResizeValidator),
        Box::new(Policies::new(true)),
        Box::new(Webhooks::new(true, Arc::clone(&conditions))),
        Box::new(Policies::new(false)),
        Box::new(Webhooks::new(false, conditions)),
    ]
}
