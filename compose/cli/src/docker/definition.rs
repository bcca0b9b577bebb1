//! The part of a Compose file that stands for one container, and the annotation that stores it on the workload.

use super::host::PROJECT;

use crate::rollout::decide::config_hash;
use crate::session::Session;
use crate::state::OwnedWorkload;
use base64::{Engine, engine::general_purpose::STANDARD};
use jiff::Timestamp;
use rkube_api::extensions::compose::DEFINITION;
use rkube_api::kinds;
use rkube_api::object::{fields, find_annotation, list, text};

use rkube_cli::error::{Error, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// The version of the [`Definition`] that this crate writes and reads.
pub const VERSION: u32 = 1;

/// A service, and the top-level entries that it refers to, as a user would write them.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct Fragment {
    pub service: Value,
    pub networks: Map<String, Value>,
    pub volumes: Map<String, Value>,
}

/// The value of the annotation [`DEFINITION`].
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Definition {
    pub version: u32,
    pub id: String,
    pub created: Timestamp,
    pub image_id: String,
    /// That of the workload. It differs once a Compose file has changed the service in place.
    pub config_hash: String,
    /// `--rm`
    pub is_temporary: bool,
    /// `--detach`
    pub is_detached: bool,
    /// Without `environment`, which only the pod's Secret has.
    pub compose: Fragment,
}

impl Definition {
    /// `None` for a workload that a Compose file defines.
    pub fn of(workload: &OwnedWorkload) -> Result<Option<Self>> {
        let Some(stored) = find_annotation(workload.value(), DEFINITION) else { return Ok(None) };
        if workload.project() != PROJECT {
            return Ok(None);
        }
        let failed = |cause: String| {
            let shown = rkube_why::object::shown(workload.value());
            Error::msg(format!("failed to read the annotation {DEFINITION} of {shown}: {cause}"))
        };
        let value: Value =
            serde_json::from_str(stored).map_err(|error| failed(error.to_string()))?;
        if value["version"] != VERSION {
            return Err(failed(format!("it has version {}; upgrade rkubectl", value["version"])));
        }
        let definition =
            Definition::deserialize(value).map_err(|error| failed(error.to_string()))?;
        let is_current = config_hash(workload.value()) == Some(&definition.config_hash);
        Ok(is_current.then_some(definition))
    }

    /// Whether the stored text of a workload's definition contains `text`.
    pub fn mentions(workload: &OwnedWorkload, text: &str) -> bool {
        find_annotation(workload.value(), DEFINITION).is_some_and(|stored| stored.contains(text))
    }

    pub fn write_to(mut self, workload: &mut OwnedWorkload) {
        self.config_hash = config_hash(workload.value()).unwrap_or_default().into();
        self.compose.remove("environment");
        workload.object["metadata"]["annotations"][DEFINITION] = json!(self).to_string().into();
    }
}

impl Fragment {
    /// Removes a key of the service, and returns whether it had that key.
    pub fn remove(&mut self, key: &str) -> bool {
        self.service.as_object_mut().and_then(|service| service.remove(key)).is_some()
    }

    /// Sets the variables. They are a list, because `$$` is not unescaped in the keys of a mapping.
    pub fn set_environment<'a>(
        &mut self,
        variables: impl IntoIterator<Item = (&'a String, &'a String)>,
    ) {
        let assignments =
            Vec::from_iter(variables.into_iter().map(|(name, value)| format!("{name}={value}")));
        if !assignments.is_empty() {
            self.service["environment"] = assignments.into();
        }
    }

    /// The fragment of a stored definition, with the variables that its workload reads from a Secret.
    pub async fn with_environment(
        mut self,
        session: &Session<'_>,
        workload: &OwnedWorkload,
    ) -> Result<Self> {
        let variables = environment(session, &workload.pod_spec()["containers"][0]).await?;
        self.set_environment(&variables);
        Ok(self)
    }

    /// Adds the service to a Compose file, in a profile if one is given.
    pub fn add_to(&self, document: &mut Value, name: &str, profile: Option<&str>) {
        document["services"][name] = self.service.clone();
        if let Some(profile) = profile {
            document["services"][name]["profiles"] = json!([profile]);
        }
        for (section, entries) in [("networks", &self.networks), ("volumes", &self.volumes)] {
            for (key, entry) in entries {
                document[section][key] = entry.clone();
            }
        }
    }

    /// A Compose file with only this service.
    pub fn document(&self, name: &str) -> Value {
        let mut document = empty_document();
        self.add_to(&mut document, name, None);
        document
    }
}

pub fn empty_document() -> Value {
    json!({"name": PROJECT})
}

/// The variables of a planned container, which are all in one Secret.
pub async fn environment(
    session: &Session<'_>,
    container: &Value,
) -> Result<BTreeMap<String, String>> {
    let mut keyed = Vec::from_iter(list(&container["env"]));
    keyed.retain(|entry| entry["valueFrom"]["secretKeyRef"].is_object());
    let reference = match keyed.first() {
        Some(entry) => &entry["valueFrom"]["secretKeyRef"],
        None => &container["envFrom"][0]["secretRef"],
    };
    let Some(name) = reference["name"].as_str() else { return Ok(BTreeMap::new()) };
    let secret = session.http.get(&session.path(kinds::SECRET, name)).await?;
    let mut variables = BTreeMap::new();
    for (key, encoded) in fields(&secret["data"]) {
        let value =
            STANDARD.decode(text(encoded)).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        let value = value
            .ok_or_else(|| Error::msg(format!("the key {key} of the Secret {name} is not text")))?;
        let entry = keyed.iter().find(|entry| entry["valueFrom"]["secretKeyRef"]["key"] == *key);
        variables
            .insert(entry.map_or(key.as_str(), |entry| text(&entry["name"])).to_owned(), value);
    }
    Ok(variables)
}
