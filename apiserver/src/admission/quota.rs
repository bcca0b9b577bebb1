//! ResourceQuota admission.
//!
//! An object's usage is added to the quota's status by the same command that writes the object, with the precondition
//! that the quota has not changed since it was read. So concurrent creates on any members never exceed a quota. On one
//! member, writes to a namespace are serialized so that they do not conflict with each other. The quota controller
//! releases the usage of deleted objects.

use super::attributes::{Attributes, Operation};
use super::{Chain, PluginContext};
use crate::object;
use crate::storage::Proposed;
use rkube_api::ApiError;
use rkube_api::amounts::add;
use rkube_api::object::text;
use rkube_api::quantity::Quantity;
use rkube_api::quota::{self as usage, Usage};
use rkube_api::registry::Kind;
use rkube_store::{Precondition, Scope, View, Write};
use serde_json::Value;
use std::collections::BTreeSet;

/// The store resource of ResourceQuotas.
pub const RESOURCE: &str = "resourcequotas";
/// The maximum number of attempts of a write when quotas change concurrently.
const MAX_ATTEMPTS: usize = 20;

/// The preconditions and quota updates to add to a write.
#[derive(Default)]
struct Charge {
    preconditions: Vec<Precondition>,
    writes: Vec<Write>,
}

/// Proposes a write of an object together with its charge to the quotas of its namespace.
///
/// # Errors
///
/// 403 if a quota would be exceeded, or the store's error.
pub async fn propose(
    chain: &Chain,
    a: &Attributes<'_>,
    preconditions: Vec<Precondition>,
    writes: Vec<Write>,
) -> Result<Proposed, ApiError> {
    let context = &chain.context;
    let _lock = chain.quota_locks.of(&a.namespace).await?;
    let first_of_quotas = preconditions.len();
    let mut fresh = false;
    for _ in 0..MAX_ATTEMPTS {
        let charge = match charge(context, &context.storage.view(), a) {
            // Do a linearizable read before rejecting, in case the local state is stale.
            Err(_) if !fresh => {
                context.storage.fresh_view().await?;
                fresh = true;
                continue;
            }
            charge => charge?,
        };
        let preconditions = preconditions.iter().cloned().chain(charge.preconditions).collect();
        let writes = writes.iter().cloned().chain(charge.writes).collect();
        match context.storage.propose(a.cx.origin(), preconditions, writes).await? {
            Proposed::PreconditionFailed { precondition, .. }
                if precondition >= first_of_quotas =>
            {
                // Another member updated the quota first. Catch up with its write.
                context.storage.fresh_view().await?;
            }
            settled => return Ok(settled),
        }
    }
    let why = "Operation cannot be fulfilled on resourcequotas: too many concurrent updates; please try again";
    Err(ApiError::new(rkube_api::Reason::Conflict, why))
}

/// Whether an update of an object of this kind may change its quota usage.
pub fn measures(context: &PluginContext, kind: &Kind, subresource: &str, namespace: &str) -> bool {
    let measured = ["pods", "services", "persistentvolumeclaims"];
    kind.group.is_empty()
        && measured.contains(&kind.plural.as_str())
        && matches!(subresource, "" | "resize")
        && has_quota(&context.storage.view(), namespace)
}

fn has_quota(view: &View, namespace: &str) -> bool {
    view.range(&Scope::namespace(RESOURCE, namespace), None).next().is_some()
}

/// Checks a dry-run write against the quotas.
///
/// # Errors
///
/// 403 if a quota would be exceeded.
pub fn check(context: &PluginContext, a: &Attributes<'_>) -> Result<(), ApiError> {
    let view = context.storage.view();
    if concerns(&view, a) { charge(context, &view, a).map(|_| ()) } else { Ok(()) }
}

/// Whether any quota may apply to the write.
pub fn concerns(view: &View, a: &Attributes<'_>) -> bool {
    let handled = match a.operation {
        Operation::Create => a.subresource.is_empty(),
        Operation::Update => true,
        Operation::Delete | Operation::Connect => false,
    };
    handled && a.kind.namespaced && has_quota(view, &a.namespace)
}

fn charge(context: &PluginContext, view: &View, a: &Attributes<'_>) -> Result<Charge, ApiError> {
    let kind = rkube_api::registry::builtin()
        .resource("", "v1", RESOURCE)
        .ok_or_else(ApiError::no_route)?;
    let resource = a.kind.store_resource();
    let mut charge = Charge::default();
    for object in view.range(&Scope::namespace(RESOURCE, &a.namespace), None) {
        let mut quota = object::packed_of(kind, &object)?;
        let Some(used) = charged(view, &resource, a, &quota)? else { continue };
        quota["status"] = usage::status(&quota["spec"], &used);
        let new = object::encode(kind, &quota, a.cx.now, context.config.event_ttl)?;
        charge.preconditions.push(Precondition::RevisionIs(object.key.clone(), object.revision));
        charge.writes.push(Write::Put(object.key.clone(), new));
    }
    Ok(charge)
}

/// The quota's usage after the write, or `None` if the write does not change it.
fn charged(
    view: &View,
    resource: &str,
    a: &Attributes<'_>,
    quota: &Value,
) -> Result<Option<Usage>, ApiError> {
    let spec = &quota["spec"];
    let names = names_of(spec, resource);
    if names.is_empty() || !usage::in_scope(spec, resource, &a.object) {
        return Ok(None);
    }
    let name = text(&quota["metadata"]["name"]);
    if resource == "pods"
        && a.operation == Operation::Create
        && let Some(why) = usage::missing_resources(&names, &a.object["spec"])
    {
        return Err(a.forbidden(format!("failed quota: {name}: {why}")));
    }
    let delta = delta(resource, a, spec, &names);
    if delta.is_empty() {
        return Ok(None);
    }
    let used = used(view, &a.namespace, quota);
    let mut after = used.clone();
    add(&mut after, &delta);
    let exceeded: Vec<&String> = delta.keys().filter(|n| after[*n] > hard(spec, n)).collect();
    if exceeded.is_empty() {
        return Ok(Some(after));
    }
    let list = |amount: &dyn Fn(&str) -> Quantity| {
        exceeded.iter().map(|n| format!("{n}={}", amount(n))).collect::<Vec<_>>().join(",")
    };
    Err(a.forbidden(format!(
        "exceeded quota: {name}, requested: {}, used: {}, limited: {}",
        list(&|n| delta[n]),
        list(&|n| used.get(n).copied().unwrap_or(Quantity::ZERO)),
        list(&|n| hard(spec, n)),
    )))
}

/// The positive increases in usage that a write causes, for the resources that the quota limits.
fn delta(resource: &str, a: &Attributes<'_>, spec: &Value, names: &BTreeSet<String>) -> Usage {
    let counted_before = a.operation == Operation::Update && usage::in_scope(spec, resource, a.old);
    let before = if counted_before { usage::of(resource, a.old) } else { Usage::new() };
    let more = usage::of(resource, &a.object).into_iter().map(|(name, amount)| {
        let had = before.get(&name).copied().unwrap_or(Quantity::ZERO);
        (name, amount - had)
    });
    more.filter(|(name, amount)| names.contains(name) && *amount > Quantity::ZERO).collect()
}

/// The names under which a quota limits a resource.
fn names_of(spec: &Value, resource: &str) -> BTreeSet<String> {
    let hard = spec["hard"].as_object().into_iter().flatten();
    hard.map(|(name, _)| name).filter(|n| usage::source(n) == Some(resource)).cloned().collect()
}

fn hard(spec: &Value, name: &str) -> Quantity {
    Quantity::from_value(&spec["hard"][name]).unwrap_or(Quantity::ZERO)
}

/// The current usage of a quota: its status once the controller has computed it, and until then a count of the stored
/// objects.
fn used(view: &View, namespace: &str, quota: &Value) -> Usage {
    let spec = &quota["spec"];
    let status = &quota["status"];
    let reported = status["used"].as_object();
    let known = reported.into_iter().flatten();
    let known: Usage =
        known.filter_map(|(k, v)| Some((k.clone(), Quantity::from_value(v).ok()?))).collect();
    let limits = spec["hard"].as_object().into_iter().flatten();
    let complete = limits.clone().all(|(name, _)| known.contains_key(name));
    if complete && status["hard"] == spec["hard"] { known } else { measure(view, namespace, spec) }
}

/// Sums a namespace's usage of the resources that a quota limits.
fn measure(view: &View, namespace: &str, spec: &Value) -> Usage {
    usage::measure(spec, |resource| {
        let scope = Scope::namespace(resource, namespace);
        let objects = view.range(&scope, None);
        objects
            .map(|object| serde_json::from_slice(&object.json()).unwrap_or_default())
            .collect::<Vec<Value>>()
    })
}
