//! The identity that Docker gives a container: its name, its ID and its labels.

use super::definition::Definition;
use super::translate::{NETWORK_KEY_PREFIX, pair};
use crate::names::hashed_id;
use crate::state::{Container, OwnedWorkload, Snapshot, State, Workload, pod_of};
use jiff::Timestamp;
use rkube_api::extensions::docker::{NETWORKS, PodNetworks};
use rkube_api::object::{
    fields, find_annotation, is_terminating, list, name, namespace, text, uid,
};
use rkube_api::terminal::printable;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::labels::{self, ServiceRecord};
use serde_json::Value;
use std::collections::BTreeMap;

/// The domains of the labels and annotations that no user has given a container.
const RESERVED_DOMAINS: [&str; 2] = ["rkube.dev", "kubernetes.io"];

/// A container of `docker run` or of a Compose project.
#[derive(Clone, Debug)]
pub struct Known {
    pub workload: OwnedWorkload,
    pub service: ServiceRecord,
    /// Counts from 1.
    pub number: u32,
    pub name: String,
    /// For a container of a project, it lasts as long as the pod.
    pub id: String,
    pub created: Timestamp,
    /// The name of the pod.
    pod: Option<String>,
    /// `None` for a container of a project.
    pub definition: Option<Definition>,
}

impl Known {
    pub fn new(container: &Container<'_>) -> Result<Self> {
        let workload = container.workload.owned();
        let definition = Definition::of(&workload)?;
        let origin = container.pod.unwrap_or(workload.value());
        let (id, created) = match &definition {
            Some(definition) => (definition.id.clone(), definition.created),
            None => {
                let replica = if container.pod.is_some() { 0 } else { container.number };
                let id =
                    hashed_id(&format!("{} {} {replica}", uid(origin), container.service.name));
                (id, text(&origin["metadata"]["creationTimestamp"]).parse().unwrap_or_default())
            }
        };
        Ok(Known {
            service: container.service.clone(),
            number: container.number,
            name: container.name(workload.project()),
            id,
            created,
            pod: container.pod.map(|pod| name(pod).to_owned()),
            definition,
            workload,
        })
    }

    /// The container of a workload of `docker run`, whatever its replicas are.
    pub fn of_definition(workload: OwnedWorkload, definition: Definition) -> Self {
        let service = workload.owner().clone();
        Known {
            name: service.name.clone(),
            service,
            number: 1,
            id: definition.id.clone(),
            created: definition.created,
            pod: None,
            definition: Some(definition),
            workload,
        }
    }

    /// The containers of those of a project's workloads and one-off pods that `is_visible` accepts.
    pub fn all_in(
        snapshot: &Snapshot<'_>,
        is_visible: impl Fn(&Workload<&Value>) -> bool,
    ) -> Result<Vec<Self>> {
        let mut all = Vec::new();
        for workload in
            snapshot.workloads.iter().chain(&snapshot.one_offs).filter(|w| is_visible(w))
        {
            let owned = workload.owned();
            if let Some(definition) = Definition::of(&owned)? {
                all.push(Known::of_definition(owned, definition));
                continue;
            }
            for container in snapshot.containers(workload) {
                all.push(Known::new(&container)?);
            }
        }
        Ok(all)
    }

    pub fn namespace(&self) -> &str {
        namespace(self.workload.value())
    }

    /// Whether it is a container of `run --rm`.
    pub fn is_temporary(&self) -> bool {
        self.definition.as_ref().is_some_and(|definition| definition.is_temporary)
    }

    /// Whether `--rm` has made it due for removal. An attached container is left to its command.
    pub fn is_expired(&self, container: &Container<'_>) -> bool {
        let is_detached = self.definition.as_ref().is_some_and(|definition| definition.is_detached);
        let has_exited = is_detached && matches!(container.state(), State::Exited(_));
        self.is_temporary() && (has_exited || is_terminating(container.workload.value()))
    }

    /// Whether a container of a later snapshot is this one.
    pub fn is(&self, container: &Container<'_>) -> bool {
        let is_of_service = container.workload.name() == self.workload.name()
            && container.service.name == self.service.name;
        is_of_service
            && match (&self.definition, &self.pod) {
                (None, Some(pod)) => container.pod.is_some_and(|live| name(live) == pod),
                _ => container.number == self.number,
            }
    }

    /// The container's present state; `None` if it is gone.
    pub fn find_in<'s>(&self, snapshot: &'s Snapshot<'_>) -> Option<Container<'s>> {
        let workload = if self.workload.is_one_off() {
            snapshot.by_uid(uid(self.workload.value()))?
        } else {
            snapshot.workload(self.workload.name())?
        };
        snapshot.containers(workload).into_iter().find(|container| self.is(container))
    }

    /// Its entry in the pod's spec.
    pub fn spec(&self) -> &Value {
        let mut specs = list(&self.workload.pod_spec()["containers"]).iter();
        specs.find(|spec| spec["name"] == self.service.container).unwrap_or(&Value::Null)
    }

    /// For a container of a project, they include those that Docker Compose adds, and the service's `annotations`.
    pub fn labels(&self) -> BTreeMap<String, String> {
        if let Some(definition) = &self.definition {
            let assignments = list(&definition.compose.service["labels"]).iter();
            let pairs = assignments.map(|label| pair(text(label)));
            return pairs.map(|(name, value)| (name.into(), value.into())).collect();
        }
        let workload = &self.workload;
        let mut all = user_labels(pod_of(workload.value()));
        let mut add = |name: &str, value: &str| {
            all.insert(format!("com.docker.compose.{name}"), value.to_owned());
        };
        add("project", workload.project());
        add("service", &self.service.name);
        add("oneoff", if workload.is_one_off() { "True" } else { "False" });
        if let Some(hash) = find_annotation(workload.value(), labels::CONFIG_HASH) {
            add("config-hash", hash);
            add("container-number", &self.number.to_string());
        }
        all
    }

    /// The names of its networks, as `network ls` shows them.
    pub fn networks(&self) -> Vec<String> {
        if let Some(definition) = &self.definition {
            let service = &definition.compose.service;
            let attached = fields(&service["networks"])
                .filter_map(|(key, _)| key.strip_prefix(NETWORK_KEY_PREFIX));
            return attached.chain(service["network_mode"].as_str()).map(String::from).collect();
        }
        let networks = networks_of(&self.workload);
        if !networks.is_empty() {
            return networks.into_keys().collect();
        }
        let is_host = self.workload.pod_spec()["hostNetwork"] == true;
        vec![if is_host { "host" } else { "none" }.into()]
    }

    /// Says where the container is, for a choice among several.
    fn describe(&self) -> String {
        let origin = match self.definition {
            Some(_) => "`docker run`".into(),
            None => format!("the project {}", self.workload.project()),
        };
        let id = crate::names::short_id(&self.id);
        printable(&format!("{id} {} of {origin}, in the namespace {}", self.name, self.namespace()))
    }
}

/// The networks of a workload's pods. Admission rejects a malformed annotation.
pub fn networks_of(workload: &OwnedWorkload) -> PodNetworks {
    let annotation = find_annotation(pod_of(workload.value()), NETWORKS);
    annotation.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// The labels that a Compose file has given an object. Those with a long value are annotations.
pub fn user_labels(object: &Value) -> BTreeMap<String, String> {
    let is_reserved = |key: &str| match key.split_once('/') {
        Some((domain, _)) => RESERVED_DOMAINS.iter().any(|reserved| domain.ends_with(reserved)),
        None => crate::state::GENERATED_LABELS.contains(&key),
    };
    let metadata = &object["metadata"];
    let entries = fields(&metadata["labels"]).chain(fields(&metadata["annotations"]));
    let given = entries.filter(|(key, _)| !is_reserved(key));
    given.map(|(key, value)| (key.clone(), text(value).to_owned())).collect()
}

/// The index of a container: by its name, or else by the name of its pod, or else by the start of its ID.
pub fn choose(candidates: &[&Known], typed: &str) -> Result<Option<usize>> {
    let name = typed.strip_prefix('/').unwrap_or(typed);
    let rules: [&dyn Fn(&Known) -> bool; 3] = [
        &|known| known.name == name,
        &|known| known.pod.as_deref() == Some(typed) && known.service == *known.workload.owner(),
        &|known| !typed.is_empty() && known.id.starts_with(typed),
    ];
    for is_meant in rules {
        let indexes = Vec::from_iter((0..candidates.len()).filter(|&at| is_meant(candidates[at])));
        match indexes[..] {
            [] => {}
            [index] => return Ok(Some(index)),
            _ => {
                let lines = Vec::from_iter(indexes.iter().map(|&at| candidates[at].describe()));
                return Err(Error::msg(format!(
                    "{typed} matches several containers; choose one by its ID, or with --namespace:\n  {}",
                    lines.join("\n  ")
                )));
            }
        }
    }
    Ok(None)
}

pub fn no_such_container(typed: &str) -> Error {
    Error::msg(format!("No such container: {typed}"))
}

pub fn workloads_of(containers: &[Known]) -> Vec<OwnedWorkload> {
    let by_name = containers.iter().map(|known| (known.workload.name(), &known.workload));
    BTreeMap::from_iter(by_name).into_values().cloned().collect()
}

pub fn services_of(containers: &[Known]) -> Vec<String> {
    containers.iter().map(|known| known.service.name.clone()).collect()
}
