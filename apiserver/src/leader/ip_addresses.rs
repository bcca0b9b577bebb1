//! Maintains an IPAddress object for every cluster IP, as upstream's allocator does.
//!
//! The Services themselves are the record of allocations (see [`crate::admission::services`]); these objects are
//! informational. The leader creates and deletes them as Services come and go. An IPAddress that a user has created
//! reserves its address.

use crate::admission::services::{ADDRESSES, MANAGED_BY, MANAGER, is_managed};
use crate::context::Cx;
use crate::core::Core;
use crate::leader::ensure::ensure;
use crate::{object, rest};
use rkube_api::ApiError;
use rkube_store::{Event, Key, Object, Scope, View, Watch};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const RETRY_DELAY: Duration = Duration::from_secs(1);
const RESOURCE: (&str, &str, &str) = ("networking.k8s.io", "v1", "ipaddresses");
const SERVICES: &str = "services";
/// The prefix of the index term that finds a Service by its cluster IP.
const INDEX_TERM_PREFIX: &str = "clusterIP=";

/// The action for one address.
#[derive(Debug, PartialEq)]
enum Step {
    Create,
    Remove,
    Nothing,
}

/// Runs for the leader's term.
pub async fn run(api: &Arc<Core>, term: u64) {
    let mut dirty: BTreeSet<String> = BTreeSet::new();
    let mut sources: Option<[Watch; 2]> = None;
    loop {
        if sources.is_none() {
            let view = api.storage.view();
            for scope in [SERVICES, ADDRESSES].map(Scope::all) {
                dirty.extend(view.range(&scope, None).flat_map(|object| addresses(&object)));
            }
            sources = watches(api, &view);
        }
        let stuck = reconcile(api, term, &mut dirty).await;
        let Some([services, own]) = &mut sources else {
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        };
        let batch = tokio::select! {
            () = tokio::time::sleep(RETRY_DELAY), if stuck => continue,
            batch = services.next_batch() => batch,
            batch = own.next_batch() => batch,
        };
        match batch {
            Ok(events) => dirty.extend(events.iter().flat_map(|event| concerned(event))),
            // The watch missed events, so resync everything.
            Err(_) => sources = None,
        }
    }
}

fn watches(api: &Core, view: &View) -> Option<[Watch; 2]> {
    let watch = |resource| api.storage.watch(Scope::all(resource), view.revision()).ok();
    Some([watch(SERVICES)?, watch(ADDRESSES)?])
}

/// The cluster IPs of a Service, or the address that an IPAddress names.
fn addresses(object: &Object) -> Vec<String> {
    match &*object.key.resource {
        SERVICES => {
            let terms = object.header.index.iter();
            terms
                .filter_map(|term| term.strip_prefix(INDEX_TERM_PREFIX))
                .map(str::to_owned)
                .collect()
        }
        _ => vec![object.key.name.to_string()],
    }
}

fn concerned(event: &Event) -> Vec<String> {
    let mut affected = addresses(&event.object);
    affected.extend(event.previous.iter().flat_map(|previous| addresses(previous)));
    affected
}

/// Reconciles the dirty addresses and returns whether any need a retry.
async fn reconcile(api: &Arc<Core>, term: u64, dirty: &mut BTreeSet<String>) -> bool {
    for address in std::mem::take(dirty) {
        if let Err(error) = reconcile_one(api, term, &address).await {
            tracing::warn!(address, %error, "failed to sync the IPAddress of a Service");
            dirty.insert(address);
        }
    }
    !dirty.is_empty()
}

async fn reconcile_one(api: &Arc<Core>, term: u64, address: &str) -> Result<(), ApiError> {
    loop {
        let view = api.storage.view();
        let holder = view.indexed(SERVICES, &format!("{INDEX_TERM_PREFIX}{address}")).next();
        let existing = view.get(&Key::new(ADDRESSES, "", address));
        match step(holder.as_deref(), existing.as_deref()) {
            Step::Nothing => return Ok(()),
            Step::Create => {
                let wanted = holder.map(|service| wanted(address, &service)).unwrap_or_default();
                return ensure(api, term, RESOURCE, "", wanted).await;
            }
            Step::Remove => {
                let kind = api.kind(RESOURCE)?;
                let cx = Cx::own(RESOURCE, "")?.in_term(Some(term));
                let key = object::key_of(kind, "", address);
                rest::delete_if_exists(api, &cx, kind, &key).await?;
                // Another Service may have the address by now, so loop. Stop if a finalizer keeps the object.
                if api.storage.view().get(&key).is_some() {
                    return Ok(());
                }
            }
        }
    }
}

/// The action for an address, given the Service that has it and its existing IPAddress.
fn step(holder: Option<&Object>, existing: Option<&Object>) -> Step {
    match (holder, existing) {
        (Some(_), None) => Step::Create,
        (_, Some(there)) if !is_managed(there) || there.header.terminating => Step::Nothing,
        (Some(holder), Some(there)) if parent_of(there) == parent(holder) => Step::Nothing,
        (_, Some(_)) => Step::Remove,
        (None, None) => Step::Nothing,
    }
}

fn parent(service: &Object) -> Value {
    let key = &service.key;
    json!({"resource": SERVICES, "namespace": &*key.namespace, "name": &*key.name})
}

/// The object's `parentRef` without the group, which may be omitted for the core group.
fn parent_of(object: &Object) -> Value {
    let object: Value = serde_json::from_slice(&object.json()).unwrap_or_default();
    let parent = &object["spec"]["parentRef"];
    json!({
        "resource": parent["resource"], "namespace": parent["namespace"], "name": parent["name"],
    })
}

fn wanted(address: &str, service: &Object) -> Value {
    let family = if address.contains(':') { "IPv6" } else { "IPv4" };
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "IPAddress",
        "metadata": {"name": address, "labels": {
            "ipaddress.kubernetes.io/ip-family": family, MANAGED_BY: MANAGER,
        }},
        "spec": {"parentRef": parent(service)},
    })
}
