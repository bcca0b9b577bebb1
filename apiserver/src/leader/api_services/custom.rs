//! Keeps one APIService for each group version that CustomResourceDefinitions serve. Runs on the leader.
//!
//! The managed APIServices have a label. An APIService without it is never touched, whatever its name.

use super::local::{self, AUTOMANAGED_LABEL};
use crate::aggregation::remote::{RESOURCE, STORE_RESOURCE};
use crate::context::Cx;
use crate::core::Core;
use crate::crd::served::DEFINITIONS;
use crate::leader::definitions::marked;
use crate::object;
use crate::rest::{self, metadata};
use crate::storage::origin::Origin;
use jiff::Timestamp;
use rkube_api::{ApiError, Reason};
use rkube_store::{Object, Precondition, Scope, View, Write};
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Upstream's priorities: custom groups come after all others, and their versions are ordered by name.
const GROUP_PRIORITY: i64 = 1000;
const VERSION_PRIORITY: i64 = 100;
/// The label value of the APIServices that this module manages.
const MANAGED_CONTINUOUSLY: &str = "true";

/// Runs for the leader's term.
pub(super) async fn run(api: &Arc<Core>, term: u64) {
    loop {
        let view = api.storage.view();
        let done = reconcile(api, term, &view).await;
        if let Err(error) = &done {
            tracing::warn!(%error, "failed to sync the APIServices of custom resources");
        }
        let watch = |resource: &str| api.storage.watch(Scope::all(resource), view.revision());
        let (Ok(mut definitions), Ok(mut services)) = (watch(DEFINITIONS), watch(STORE_RESOURCE))
        else {
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        };
        tokio::select! {
            // The next pass reconciles everything, so missed events do not matter.
            _ = definitions.next_batch() => {}
            _ = services.next_batch() => {}
            () = tokio::time::sleep(RETRY_DELAY), if done.is_err() => {}
        }
    }
}

/// The action for one APIService.
#[derive(Debug)]
enum Step {
    Create(String, String),
    /// Its spec was modified and must be reset.
    Restore(Arc<Object>, String, String),
    Remove(Arc<Object>),
}

/// Compares the served group versions with the existing APIServices.
fn steps(served: &BTreeSet<(String, String)>, existing: Vec<Arc<Object>>) -> Vec<Step> {
    let mut missing = served.clone();
    let mut steps = Vec::new();
    for object in existing {
        let value: Value = serde_json::from_slice(&object.json()).unwrap_or_default();
        let (version, group) = object.key.name.split_once('.').unwrap_or(("", ""));
        let name = (group.to_owned(), version.to_owned());
        let is_desired = missing.remove(&name);
        if value["metadata"]["labels"][AUTOMANAGED_LABEL] != MANAGED_CONTINUOUSLY {
            continue;
        }
        if !is_desired {
            steps.push(Step::Remove(object));
        } else if value["spec"] != spec(&name.0, &name.1) {
            steps.push(Step::Restore(object, name.0, name.1));
        }
    }
    steps.extend(missing.into_iter().map(|(group, version)| Step::Create(group, version)));
    steps
}

fn spec(group: &str, version: &str) -> Value {
    local::spec(group, version, GROUP_PRIORITY, VERSION_PRIORITY)
}

async fn reconcile(api: &Arc<Core>, term: u64, view: &View) -> Result<(), ApiError> {
    let snapshot = api.served.refresh(&api.storage);
    let custom = snapshot.registry.kinds.iter().filter(|kind| kind.custom.is_some());
    let served = custom.map(|kind| (kind.group.clone(), kind.version.clone())).collect();
    for step in steps(&served, view.range(&Scope::all(STORE_RESOURCE), None).collect()) {
        match execute(api, term, step).await {
            Err(error) if matches!(error.reason, Reason::NotFound | Reason::Conflict) => {}
            done => done?,
        }
    }
    Ok(())
}

async fn execute(api: &Arc<Core>, term: u64, step: Step) -> Result<(), ApiError> {
    let kind = api.kind(RESOURCE)?;
    let now = Timestamp::now();
    let (condition, write) = match step {
        Step::Create(group, version) => {
            let key = object::key_of(kind, "", &format!("{version}.{group}"));
            let spec = spec(&group, &version);
            let object = local::object(&spec, MANAGED_CONTINUOUSLY, now);
            let put =
                Write::Put(key.clone(), object::encode(kind, &object, now, api.config.event_ttl)?);
            (Precondition::Absent(key), put)
        }
        Step::Remove(object) => {
            let value: Value =
                serde_json::from_slice(&object.json()).map_err(ApiError::internal)?;
            let condition = Precondition::RevisionIs(object.key.clone(), object.revision);
            if metadata::finalizers(&value).is_empty() {
                (condition, Write::Delete(object.key.clone()))
            } else if object.header.terminating {
                return Ok(());
            } else {
                let marked = marked(&object, value, &metadata::time(now))?;
                (condition, Write::Put(object.key.clone(), marked))
            }
        }
        Step::Restore(object, group, version) => {
            let mut cx = Cx::own(RESOURCE, "")?.in_term(Some(term));
            cx.info.name = object.key.name.to_string();
            return rest::change_main(api, &cx, kind, |old| {
                let mut new = old.clone();
                new["spec"] = spec(&group, &version);
                Ok(new)
            })
            .await;
        }
    };
    let origin = Origin::task("api-services", "update").in_term(Some(term));
    // If the precondition failed, the object has changed and the next pass handles it.
    api.storage.propose(origin, vec![condition], vec![write]).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_store::{Header, Key, NewObject};
    use serde_json::json;

    fn service(group: &str, version: &str, label: &str, minimum: i64) -> Arc<Object> {
        let value = json!({"metadata": {"labels": {AUTOMANAGED_LABEL: label}},
            "spec": local::spec(group, version, minimum, VERSION_PRIORITY)});
        let new = NewObject::encode(&value, Header::default()).unwrap();
        Arc::new(Object::place(
            Key::new(STORE_RESOURCE, "", &format!("{version}.{group}")),
            &new,
            1,
            1,
        ))
    }

    #[test]
    fn only_labelled_api_services_are_managed() {
        let served = ["a.io", "b.io", "c.io"].map(|group| (group.to_owned(), "v1".to_owned()));
        let existing = vec![
            service("a.io", "v1", MANAGED_CONTINUOUSLY, 7),
            service("b.io", "v1", "", 7),
            service("d.io", "v1", MANAGED_CONTINUOUSLY, GROUP_PRIORITY),
            service("e.io", "v1", "onstart", 7),
        ];
        let actions: Vec<String> = steps(&served.into(), existing)
            .iter()
            .map(|step| match step {
                Step::Create(group, version) => format!("create {version}.{group}"),
                Step::Restore(object, ..) => format!("restore {}", object.key.name),
                Step::Remove(object) => format!("remove {}", object.key.name),
            })
            .collect();
        assert_eq!(actions, ["restore v1.a.io", "remove v1.d.io", "create v1.c.io"]);
    }
}
