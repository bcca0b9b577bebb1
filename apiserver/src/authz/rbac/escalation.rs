//! Privilege escalation prevention, as in upstream: users can grant only the permissions that they hold.
//!
//! Users with the `escalate` verb on roles or the `bind` verb on the role are exempt, and so is `system:masters`.

use super::rule::{missing, quoted};
use super::{Index, Rule};
use crate::authz::Attributes;
use crate::identity::{Identity, MASTERS};
use rkube_api::ApiError;
use rkube_api::object;
use rkube_api::object::text;
use rkube_api::registry::Kind;
use rkube_api::registry::rbac::RBAC;
use serde_json::Value;

/// Checks whether the requesting user has another permission.
pub type Permits<'a> = dyn Fn(&Attributes<'_>) -> bool + 'a;

/// Checks a write of a role or binding against the user's own permissions.
///
/// # Errors
///
/// 403 with upstream's message, or 404 for a binding to a missing role.
pub fn check(
    identity: &Identity,
    index: &Index,
    others: &Permits<'_>,
    kind: &Kind,
    (new, old): (&Value, Option<&Value>),
) -> Result<(), ApiError> {
    if kind.group != RBAC
        || identity.is_in(MASTERS)
        || old.is_some_and(|o| only_gc_fields_differ(new, o))
    {
        return Ok(());
    }
    let name = object::name(new);
    let write = Write { identity, index, others, kind, name, namespace: object::namespace(new) };
    if kind.kind.ends_with("Binding") { write.binding(new) } else { write.role(new, old) }
}

/// Whether only owner references and finalizers differ, which the garbage collector must be able to remove.
pub fn only_gc_fields_differ(new: &Value, old: &Value) -> bool {
    let rest = |value: &Value| {
        let mut value = value.clone();
        if let Some(metadata) = value["metadata"].as_object_mut() {
            for key in ["ownerReferences", "finalizers", "managedFields", "resourceVersion"] {
                metadata.remove(key);
            }
        }
        value
    };
    rest(new) == rest(old)
}

struct Write<'a> {
    identity: &'a Identity,
    index: &'a Index,
    others: &'a Permits<'a>,
    kind: &'a Kind,
    name: &'a str,
    namespace: &'a str,
}

impl Write<'_> {
    fn role(&self, new: &Value, old: Option<&Value>) -> Result<(), ApiError> {
        let named = if old.is_some() { self.name } else { "" };
        if self.may("escalate", &self.kind.plural, named) {
            return Ok(());
        }
        self.holds(&Rule::parse_all(new))?;
        let aggregates = |v: &Value| !v["aggregationRule"].is_null();
        if aggregates(new) || old.is_some_and(aggregates) {
            let why = "must have cluster-admin privileges to use an aggregationRule";
            return self.holds(&Rule::all()).map_err(|_| self.forbidden(why));
        }
        Ok(())
    }

    fn binding(&self, new: &Value) -> Result<(), ApiError> {
        let role = &new["roleRef"];
        let resource = match role["kind"].as_str() {
            Some("Role") => "roles",
            _ => "clusterroles",
        };
        if self.may("bind", resource, text(&role["name"])) {
            return Ok(());
        }
        self.holds(&self.index.rules_of_role(self.namespace, role)?)
    }

    fn may(&self, verb: &str, resource: &str, name: &str) -> bool {
        (self.others)(&Attributes {
            is_resource: true,
            verb,
            group: RBAC,
            resource,
            namespace: self.namespace,
            name,
            ..Attributes::default()
        })
    }

    fn holds(&self, requested: &[Rule]) -> Result<(), ApiError> {
        let (held, errors) = self.index.rules(self.identity, self.namespace);
        let missing = missing(&held, requested);
        if missing.is_empty() {
            return Ok(());
        }
        let missing: Vec<String> = missing.into_iter().collect();
        let mut why = format!(
            "user {:?} (groups={}) is attempting to grant RBAC permissions not currently held:\n{}",
            self.identity.user,
            quoted(&self.identity.groups),
            missing.join("\n")
        );
        if !errors.is_empty() {
            why.push_str(&format!("; resolution errors: [{}]", errors.join(" ")));
        }
        Err(self.forbidden(&why))
    }

    fn forbidden(&self, why: &str) -> ApiError {
        ApiError::forbidden(RBAC, &self.kind.plural, self.name, why)
    }
}
