//! The pod of a service, and of the services that share its network namespace.

use crate::model::Interval;
use crate::object::{Metadata, compact};
use crate::placement::Sharing;
use crate::planner::{Member, Planner};
use crate::ports::{Binding, container_ports};
use crate::storage::Needs;
use crate::{names, security};
use rkube_api::extensions::docker::{self, ContainerOptions};
use rkube_api::extensions::linked_paths::LINKED_PATHS;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Docker's default; that of Kubernetes is 30.
const DEFAULT_GRACE_SECONDS: i32 = 10;

pub(crate) const ARCH_LABEL: &str = "kubernetes.io/arch";

/// A pod while it is planned.
#[derive(Default)]
pub(crate) struct Pod {
    /// The name of the workload, or of the one-off pod.
    pub name: String,
    pub metadata: Metadata,
    pub init_containers: Vec<Value>,
    pub containers: Vec<Value>,
    pub options: BTreeMap<String, ContainerOptions>,
    /// Volume sources by name.
    volumes: BTreeMap<String, Value>,
    /// The names of the volumes that no further mount may share.
    own_volumes: BTreeSet<String>,
    /// The value of [`LINKED_PATHS`].
    pub linked_paths: BTreeMap<String, String>,
    /// What is not in the pod's spec but requires a new pod when it changes, such as the digest of an image.
    pub hashed_facts: Vec<String>,
    /// Whether pods of the previous version may still start, and so need the previous content of their files.
    pub keeps_versions: bool,
    /// The objects that only this pod reads, and their metadata.
    pub objects: Vec<Value>,
    pub object_metadata: Metadata,
    /// The objects that other pods may read too.
    pub shared_objects: Vec<Value>,
}

impl Pod {
    /// A pod that has `metadata` in common with its objects.
    pub fn new(name: &str, metadata: &Metadata) -> Self {
        let object_metadata = metadata.clone();
        let metadata = metadata.clone();
        Pod { name: name.into(), metadata, object_metadata, ..Pod::default() }
    }

    /// Returns the name of the volume with this source, which is added unless the pod has it.
    pub fn add_volume(&mut self, hint: &str, source: Value) -> String {
        let mut shared = self.volumes.iter().filter(|(name, _)| !self.own_volumes.contains(*name));
        match shared.find(|(_, known)| **known == source) {
            Some((name, _)) => name.clone(),
            None => self.insert_volume(hint, source),
        }
    }

    /// Adds a volume that no other mount shares.
    pub fn add_own_volume(&mut self, hint: &str, source: Value) -> String {
        let name = self.insert_volume(hint, source);
        self.own_volumes.insert(name.clone());
        name
    }

    /// Returns its name, which resembles `hint`.
    fn insert_volume(&mut self, hint: &str, source: Value) -> String {
        let plain = names::shortened(hint, names::MAX_NAME_LEN);
        let numbered = (2..).map(|number: usize| format!("{plain}-{number}"));
        let mut candidates = std::iter::once(plain.clone()).chain(numbered);
        let name = candidates.find(|name| !self.volumes.contains_key(name)).expect("endless names");
        self.volumes.insert(name.clone(), source);
        name
    }
}

impl Planner<'_> {
    /// Completes a pod with its services, the first of which owns it, and returns its spec without a restart policy.
    pub fn pod_spec(
        &self,
        members: &[Member],
        bindings: &[Binding],
        sharing: &Sharing,
        pod: &mut Pod,
        needs: &mut Needs,
    ) -> Value {
        for member in members {
            pod.metadata = std::mem::take(&mut pod.metadata)
                .with_user_labels(&member.service.labels, &member.key.at("labels"))
                .with_user_annotations(&member.service.annotations, &member.key.at("annotations"));
            self.add_containers(member, pod, needs);
        }
        let ports = container_ports(&members[0], bindings);
        if !ports.is_empty() {
            pod.containers[0]["ports"] = json!(ports);
        }
        if !pod.options.is_empty() {
            pod.metadata.set_json(docker::CONTAINER_OPTIONS, &pod.options);
        }
        if !pod.linked_paths.is_empty() {
            pod.metadata.set_json(LINKED_PATHS, &pod.linked_paths);
        }
        let affinity = self.place(members, pod, sharing, needs);
        let volumes = pod.volumes.clone().into_iter().map(|(name, mut volume)| {
            volume["name"] = json!(name);
            volume
        });
        let grace = |m: &Member| {
            m.service.stop_grace_period.map_or(DEFAULT_GRACE_SECONDS, Interval::seconds)
        };
        let has_stop_signal = members.iter().any(|member| member.service.stop_signal.is_some());
        let architectures = Vec::from_iter(members.iter().filter_map(architecture));
        let runtime_classes = Vec::from_iter(members.iter().filter_map(runtime_class));
        let base = json!({
            "initContainers": pod.init_containers,
            "containers": pod.containers,
            "volumes": Vec::from_iter(volumes),
            "affinity": affinity,
            "nodeSelector": compact(json!({ARCH_LABEL: architectures.first()})),
            "runtimeClassName": runtime_classes.first(),
            "terminationGracePeriodSeconds": members.iter().map(grace).max(),
            // Kubernetes accepts a stop signal only from a pod that names its operating system.
            "os": has_stop_signal.then(|| json!({"name": "linux"})),
            // Variables such as `REDIS_PORT=tcp://…` break programs that expect a number there.
            "enableServiceLinks": false,
            "automountServiceAccountToken": false,
        });
        let parts = [base, self.connect(members, &mut pod.metadata), security::of_pod(members)];
        compact(parts.iter().filter_map(Value::as_object).flat_map(Clone::clone).collect())
    }
}

/// The architecture of a service's `platform`, as the label of a node has it.
fn architecture(member: &Member) -> Option<String> {
    let platform = member.service.platform.as_ref()?.to_ascii_lowercase();
    let architecture = match Vec::from_iter(platform.split('/'))[..] {
        ["" | "linux"] => return None,
        [architecture] | ["linux", architecture, ..] => architecture,
        _ => {
            member
                .key
                .at("platform")
                .reject("nodes run only Linux containers; use an image for Linux");
            return None;
        }
    };
    Some(node_architecture(architecture).into())
}

/// The value of [`ARCH_LABEL`] for any name of an architecture.
pub(crate) fn node_architecture(name: &str) -> &str {
    match name {
        "x86_64" | "x86-64" | "386" | "i386" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

fn runtime_class(member: &Member) -> Option<&'static str> {
    match member.service.runtime.as_deref()? {
        "" | "runc" | "io.containerd.runc.v2" => None,
        "nvidia" => Some("nvidia"),
        _ => {
            let problem = "this runtime is not supported; remove the key, or write a manifest with a RuntimeClass";
            member.key.at("runtime").reject(problem);
            None
        }
    }
}
