//! The leader's controller for CustomResourceDefinitions: accepts their names, marks them `Established`, and deletes
//! the custom objects of terminating ones.
//!
//! Each pass reconciles all definitions. Its writes trigger another pass, until a pass finds nothing to do.

use crate::context::Cx;
use crate::core::Core;
use crate::crd::served::{DEFINITIONS, KIND};
use crate::rest::{self, metadata};
use crate::storage::origin::Origin;
use jiff::Timestamp;
use rkube_api::meta::metadata_str;
use rkube_api::object;
use rkube_api::registry::{Kind, crd};
use rkube_api::{ApiError, Reason};
use rkube_store::{Header, NewObject, Object, Precondition, Scope, View, Write};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The number of objects deleted per batch.
const DELETE_BATCH_SIZE: usize = 200;

/// Reconciles definitions for the leader's term.
pub async fn run(api: &Arc<Core>, term: u64) {
    loop {
        let view = api.storage.view();
        let round = Round { api, term, view: &view };
        let (draining, failed) = round.run().await;
        let mut watches = Vec::new();
        for resource in std::iter::once(DEFINITIONS.to_owned()).chain(draining) {
            watches.extend(api.storage.watch(Scope::all(&resource), view.revision()));
        }
        let changes = watches.iter_mut().map(|watch| Box::pin(watch.next_batch()));
        tokio::select! {
            // The next pass reconciles everything, so missed events do not matter.
            _ = futures::future::select_all(changes) => {}
            () = tokio::time::sleep(RETRY_DELAY), if failed => {}
        }
    }
}

struct Round<'a> {
    api: &'a Arc<Core>,
    term: u64,
    view: &'a View,
}

impl Round<'_> {
    /// Returns the resources whose objects are still being deleted, and whether a retry is needed.
    async fn run(&self) -> (Vec<String>, bool) {
        let mut draining = Vec::new();
        let mut failed = false;
        let all = definitions(self.view);
        for definition in &all {
            let name = object::name(definition);
            let terminating = !metadata_str(definition, "deletionTimestamp").is_empty();
            let done = if terminating {
                self.finalize(definition).await
            } else {
                self.accept_names(definition, &all).await.map(|()| true)
            };
            match done {
                Ok(true) => {}
                Ok(false) => draining.push(name.to_owned()),
                Err(error) if matches!(error.reason, Reason::NotFound | Reason::Conflict) => {}
                Err(error) => {
                    tracing::warn!(definition = name, %error, "failed to reconcile CustomResourceDefinition");
                    failed = true;
                }
            }
        }
        (draining, failed)
    }

    /// Accepts those names of a definition that do not conflict with others.
    async fn accept_names(
        &self,
        definition: &Value,
        definitions: &[Value],
    ) -> Result<(), ApiError> {
        let taken = taken(self.api, definition, definitions);
        let now = metadata::time(Timestamp::now());
        if crd::accepted(definition, &taken, &now) == *definition {
            return Ok(());
        }
        let (cx, kind) = self.context(definition)?;
        rest::change_status(self.api, &cx, kind, |old| Ok(crd::accepted(old, &taken, &now))).await
    }

    /// Deletes the objects of a terminating definition and removes its finalizer once they are gone. Returns whether
    /// they are gone.
    async fn finalize(&self, definition: &Value) -> Result<bool, ApiError> {
        let finalizers = metadata::finalizers(definition);
        if !finalizers.contains(&crd::CLEANUP_FINALIZER) {
            return Ok(true);
        }
        let resource = object::name(definition);
        let scope = Scope::all(resource);
        let objects: Vec<Arc<Object>> = self.view.range(&scope, None).collect();
        if !objects.is_empty() {
            let text = "CustomResource deletion is in progress";
            self.set_terminating(definition, true, "InstanceDeletionInProgress", text).await?;
            for batch in objects.chunks(DELETE_BATCH_SIZE) {
                self.delete(batch).await?;
            }
            return Ok(false);
        }
        self.set_terminating(
            definition,
            false,
            "InstanceDeletionCompleted",
            "removed all instances",
        )
        .await?;
        let (cx, kind) = self.context(definition)?;
        rest::change_main(self.api, &cx, kind, |old| {
            let mut new = old.clone();
            let held = new["metadata"]["finalizers"].as_array_mut();
            if let Some(held) = held {
                held.retain(|f| f != crd::CLEANUP_FINALIZER);
            }
            Ok(new)
        })
        .await?;
        Ok(true)
    }

    async fn set_terminating(
        &self,
        definition: &Value,
        status: bool,
        reason: &str,
        text: &str,
    ) -> Result<(), ApiError> {
        let is_set = |c: &Value| c["type"] == "Terminating" && c["reason"] == reason;
        if crd::conditions_of(definition).any(is_set) {
            return Ok(());
        }
        let (cx, kind) = self.context(definition)?;
        let now = metadata::time(Timestamp::now());
        rest::change_status(self.api, &cx, kind, |old| {
            let mut new = old.clone();
            crd::set_condition(&mut new, crd::condition("Terminating", status, reason, text), &now);
            Ok(new)
        })
        .await
    }

    /// Deletes objects, or marks those with finalizers as terminating. An object that changed concurrently is handled
    /// in the next pass.
    async fn delete(&self, objects: &[Arc<Object>]) -> Result<(), ApiError> {
        let now = metadata::time(Timestamp::now());
        for object in objects {
            let value: Value =
                serde_json::from_slice(&object.json()).map_err(ApiError::internal)?;
            let write = if metadata::finalizers(&value).is_empty() {
                Write::Delete(object.key.clone())
            } else if object.header.terminating {
                continue;
            } else {
                Write::Put(object.key.clone(), marked(object, value, &now)?)
            };
            let condition = Precondition::RevisionIs(object.key.clone(), object.revision);
            let origin = Origin::task("definitions", "delete").in_term(Some(self.term));
            self.api.storage.propose(origin, vec![condition], vec![write]).await?;
        }
        Ok(())
    }

    fn context(&self, definition: &Value) -> Result<(Cx, &'static Kind), ApiError> {
        let mut cx = Cx::own(KIND, "")?.in_term(Some(self.term));
        cx.info.name = object::name(definition).to_owned();
        Ok((cx, self.api.kind(KIND)?))
    }
}

/// The object with its deletion timestamp set.
pub(crate) fn marked(object: &Object, mut value: Value, now: &str) -> Result<NewObject, ApiError> {
    let metadata = metadata::of(&mut value);
    metadata.insert("deletionTimestamp".into(), now.into());
    metadata.insert("deletionGracePeriodSeconds".into(), 0.into());
    metadata.remove("resourceVersion");
    let header = Header { terminating: true, ..object.header.clone() };
    NewObject::encode(&value, header).map_err(ApiError::internal)
}

fn definitions(view: &View) -> Vec<Value> {
    let scope = Scope::all(DEFINITIONS);
    view.range(&scope, None).filter_map(|o| serde_json::from_slice(&o.json()).ok()).collect()
}

/// The names that other resources in the definition's group already use.
fn taken(api: &Core, definition: &Value, definitions: &[Value]) -> crd::Names {
    let group = &definition["spec"]["group"];
    let mut taken = crd::Names::default();
    for kind in api.registry.kinds.iter().filter(|k| *group == *k.group) {
        taken.add_kind(kind);
    }
    let name = object::name(definition);
    for other in definitions {
        if other["spec"]["group"] == *group && object::name(other) != name {
            taken.add_accepted(other);
        }
    }
    taken
}
