//! The NamespaceLifecycle plugin: rejects creates in a missing or terminating namespace, and the deletion of system
//! namespaces. The state that it reads may be stale by the time of the write, so a create also carries the same
//! condition as a precondition.

use super::PluginContext;
use super::attributes::{Attributes, Operation};
use super::chain::{Plugin, PluginFuture};
use rkube_api::registry::Kind;
use rkube_api::{ApiError, Cause};
use rkube_store::{Key, Object};
use std::sync::Arc;

/// The namespaces that every cluster has.
pub const SYSTEM_NAMESPACES: [&str; 4] =
    ["default", "kube-system", "kube-public", "kube-node-lease"];

pub struct NamespaceLifecycle;

impl Plugin for NamespaceLifecycle {
    fn name(&self) -> &'static str {
        "NamespaceLifecycle"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        match a.operation {
            Operation::Delete => a.is_main("", "namespaces"),
            Operation::Create => a.kind.namespaced,
            // A missing namespace has no objects to update or connect to.
            Operation::Update | Operation::Connect => false,
        }
    }

    fn admit<'a>(
        &'a self,
        context: &'a PluginContext,
        a: &'a mut Attributes<'_>,
    ) -> PluginFuture<'a> {
        Box::pin(async move {
            if a.operation == Operation::Delete {
                return check_delete(a);
            }
            let key = namespace_key(&a.namespace);
            let is_live = |object: &Option<Arc<Object>>| {
                object.as_ref().is_some_and(|o| !o.header.terminating)
            };
            if is_live(&context.storage.view().get(&key)) {
                return Ok(());
            }
            // Do a linearizable read before rejecting, in case the local state is stale.
            let namespace = context.storage.fresh_view().await?.get(&key);
            if is_live(&namespace) {
                return Ok(());
            }
            Err(namespace_error(a.kind, &a.namespace, &a.name, namespace.is_some()))
        })
    }
}

fn check_delete(a: &Attributes<'_>) -> Result<(), ApiError> {
    if SYSTEM_NAMESPACES.contains(&a.name.as_str()) {
        let why = "this namespace may not be deleted";
        return Err(ApiError::forbidden("", "namespaces", &a.name, why));
    }
    Ok(())
}

/// Returns the store key of a namespace.
pub fn namespace_key(namespace: &str) -> Key {
    Key::new("namespaces", "", namespace)
}

/// The error for a create in a missing or terminating namespace.
pub fn namespace_error(kind: &Kind, namespace: &str, name: &str, terminating: bool) -> ApiError {
    if !terminating {
        return ApiError::not_found("", "namespaces", namespace);
    }
    let why = format!(
        "unable to create new content in namespace {namespace} because it is being terminated"
    );
    let mut error = ApiError::forbidden(&kind.group, &kind.plural, name, why);
    error.causes.push(Cause {
        reason: "NamespaceTerminating".into(),
        message: format!("namespace {namespace} is being terminated"),
        field: "metadata.namespace".into(),
    });
    error
}
