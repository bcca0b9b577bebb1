//! The objects of a snapshot, before they become a new cluster.
//!
//! Changes bypass admission and validation. Webhooks could not be reached, and must not be: they run on the former nodes.

use super::{node_claims, rotation, store_setup};
use crate::config::ApiServerConfig;
use crate::{ids, object};
use jiff::Timestamp;
use rkube_api::ApiError;
use rkube_api::object::{name, namespace};
use rkube_api::registry::{self, Kind};
use rkube_store::{Identity, Scope, StoreError};
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

/// Its methods take the plural of a kind of version `v1` with its group, such as `nodes` or `jobs.batch`.
pub struct Restoration(rkube_store::Restoration);

fn kind(plural: &str) -> Result<&'static Kind, ApiError> {
    let (resource, group) = plural.split_once('.').unwrap_or((plural, ""));
    let kind = registry::builtin().resource(group, "v1", resource);
    kind.map(AsRef::as_ref).ok_or_else(|| ApiError::internal(format!("there are no {plural}")))
}

impl Restoration {
    /// Reads the state that [`super::snapshot_file`] has extracted.
    pub fn read(file: &Path) -> Result<Self, StoreError> {
        let mut state = rkube_store::Restoration::read(file)?;
        state.remove(&rotation::records());
        Ok(Restoration(state))
    }

    /// Lets other machines join under the names of the former nodes at once.
    pub fn release_node_names(&mut self) {
        self.0.remove(&node_claims::heartbeats());
    }

    pub fn list(&self, plural: &str) -> Result<Vec<Value>, ApiError> {
        let kind = kind(plural)?;
        let view = self.0.view();
        view.range(&Scope::all(kind.store_resource().as_str()), None)
            .map(|stored| object::value_of(kind, &stored))
            .collect()
    }

    pub fn get(
        &self,
        plural: &str,
        (namespace, name): (&str, &str),
    ) -> Result<Option<Value>, ApiError> {
        let kind = kind(plural)?;
        let stored = self.0.view().get(&object::key_of(kind, namespace, name));
        stored.map(|stored| object::value_of(kind, &stored)).transpose()
    }

    /// Returns the object, if it existed.
    pub fn remove(
        &mut self,
        plural: &str,
        (namespace, name): (&str, &str),
    ) -> Result<Option<Value>, ApiError> {
        let removed = self.get(plural, (namespace, name))?;
        self.0.remove(&Scope::object(&object::key_of(kind(plural)?, namespace, name)));
        Ok(removed)
    }

    /// Adds or replaces an object, which must be valid and must not be an Event. A new one gets its UID.
    pub fn put(&mut self, plural: &str, mut value: Value) -> Result<(), ApiError> {
        let kind = kind(plural)?;
        let now = Timestamp::now();
        if value["metadata"]["uid"].is_null() {
            value["metadata"]["uid"] = ids::uuid().into();
            value["metadata"]["creationTimestamp"] = format!("{now:.0}").into();
        }
        let new = object::encode(kind, &value, now, Duration::ZERO)?;
        self.0.put(object::key_of(kind, namespace(&value), name(&value)), &new);
        Ok(())
    }

    /// Creates the cluster's only member in `dir`, which a crash may leave incomplete.
    pub fn create(self, dir: &Path, config: &ApiServerConfig) -> Result<Identity, StoreError> {
        self.0.create(dir, &store_setup::member_info(config), config.encryption_key.clone())
    }
}
