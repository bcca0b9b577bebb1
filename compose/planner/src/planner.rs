//! The state that all parts of a plan share, and the assembly of the plan. Other modules add methods for their parts.

use crate::inputs::ImageConfig;
use crate::model::Service;
use crate::object::{Metadata, compact};
use crate::report::{Key, Report};
use crate::storage::Claim;
use crate::{
    External, Inputs, Model, Plan, ServicePlan, dependency_order, labels, names, validate,
};
use rkube_compose_loader::Project;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) struct Planner<'a> {
    pub project: &'a Project,
    pub model: &'a Model,
    pub inputs: &'a Inputs,
    pub root: Key<'a>,
    pub namespace: String,
    /// The names of objects and containers, by service.
    pub service_names: BTreeMap<&'a str, String>,
    /// The names of claims, by the name of the volume without the project's prefix.
    pub claim_names: BTreeMap<&'a str, String>,
    /// The sources of bind mounts that the file gives as relative paths.
    pub relative_binds: BTreeSet<&'a str>,
}

/// A service with everything that is known about it.
pub(crate) struct Member<'a> {
    /// The name in the project.
    pub name: &'a str,
    /// The name of its container and, if it owns its pod, of its objects.
    pub object_name: &'a str,
    pub service: &'a Service,
    pub image: ImageConfig,
    pub key: Key<'a>,
    pub is_one_off: bool,
}

/// What pods need from the project as a whole.
#[derive(Default)]
pub(crate) struct Needs {
    /// Each claim by name, with the services that mount it.
    pub claims: BTreeMap<String, (Claim, BTreeSet<String>)>,
    pub external: BTreeSet<External>,
}

impl<'a> Planner<'a> {
    pub fn new(
        project: &'a Project,
        model: &'a Model,
        inputs: &'a Inputs,
        report: &'a Report<'a>,
    ) -> Self {
        let volumes = model.volumes.iter().filter(|(_, volume)| !volume.external);
        Planner {
            project,
            model,
            inputs,
            root: report.root(),
            namespace: names::namespace(&model.name),
            service_names: names::distinct(model.all_services().map(|(name, _)| name.as_str())),
            relative_binds: project.relative_bind_sources(),
            claim_names: names::distinct(volumes.map(|(key, v)| model.short_name(key, &v.name))),
        }
    }

    /// A service of the model.
    pub fn member<'m>(&'m self, name: &'m str) -> Member<'m> {
        let key = self.root.at("services").at(name);
        let config = self.inputs.images.get(name).map(|image| &image.config["config"]);
        let image = Option::<ImageConfig>::deserialize(config.unwrap_or(&Value::Null));
        let image = image.unwrap_or_else(|error| {
            key.at("image").reject(format!("failed to parse the image's configuration: {error}"));
            None
        });
        Member {
            name,
            object_name: &self.service_names[name],
            service: &self.model.services[name],
            image: image.unwrap_or_default(),
            key,
            is_one_off: false,
        }
    }

    /// The services in the pod of `owner`, which comes first.
    pub fn members<'m>(&'m self, owner: &'m str) -> Vec<Member<'m>> {
        self.model.pod_members(owner).into_iter().map(|name| self.member(name)).collect()
    }

    /// The services that own a pod.
    pub fn owners(&self) -> impl Iterator<Item = &'a str> {
        let model = self.model;
        model.services.keys().map(String::as_str).filter(move |name| model.pod_owner(name) == *name)
    }

    /// The number of a service's pods.
    pub fn replicas(&self, service: &str) -> u32 {
        let scale = self.inputs.scale.get(service).copied();
        scale.unwrap_or_else(|| self.model.services[service].replicas())
    }

    /// The metadata that every object of the project has.
    pub fn metadata(&self) -> Metadata {
        Metadata::default().label(labels::PROJECT, &names::label_value(&self.model.name))
    }

    /// An object in the project's namespace. `body` has the fields besides its type and metadata.
    pub fn object(&self, kind: &str, name: &str, metadata: &Metadata, body: Value) -> Value {
        let mut object = compact(body);
        object["apiVersion"] = json!(match kind {
            "Deployment" => "apps/v1",
            "Job" => "batch/v1",
            "NetworkPolicy" => "networking.k8s.io/v1",
            _ => "v1",
        });
        object["kind"] = json!(kind);
        object["metadata"] = metadata.to_value();
        object["metadata"]["name"] = json!(name);
        if kind != "Namespace" {
            object["metadata"]["namespace"] = json!(self.namespace);
        }
        object
    }

    pub fn project(&self) -> Plan {
        for name in self.inputs.scale.keys().filter(|n| !self.model.services.contains_key(*n)) {
            self.root.at("services").at(name).reject("cannot scale: there is no such service");
        }
        let is_selected =
            |name: &str| self.inputs.services.as_ref().is_none_or(|s| s.contains(name));
        let mut ports = self.publish_all();
        let sharing = self.sharing();
        let mut needs = Needs::default();
        let mut services = Vec::new();
        for owner in self.owners() {
            if self.model.pod_members(owner).into_iter().any(is_selected) {
                let ports = ports.remove(owner).unwrap_or_default();
                services.extend(self.workload(owner, &ports, &sharing, &mut needs));
            }
        }
        Plan {
            namespace: self.namespace.clone(),
            objects: self.project_objects(&needs),
            services: in_dependency_order(services),
            uploads: needs.uploads(),
            external: needs.external.into_iter().collect(),
        }
    }

    /// The Namespace, the NetworkPolicies and the claims.
    pub fn project_objects(&self, needs: &Needs) -> Vec<Value> {
        let metadata = self.metadata().annotation(labels::NAME, &self.model.name);
        let mut objects = vec![self.object("Namespace", &self.namespace, &metadata, json!({}))];
        validate::objects(&objects, &self.root.at("name"));
        let policies = self.network_policies();
        validate::objects(&policies, &self.root.at("networks"));
        let claims =
            Vec::from_iter(needs.claims.values().filter_map(|(c, _)| self.claim_object(c)));
        validate::objects(&claims, &self.root.at("volumes"));
        objects.extend(policies.into_iter().chain(claims));
        objects
    }
}

fn in_dependency_order(mut services: Vec<ServicePlan>) -> Vec<ServicePlan> {
    let ordered = dependency_order(services.iter().map(|service| &service.record));
    let positions: BTreeMap<String, usize> =
        ordered.into_iter().map(|record| record.name.clone()).zip(0..).collect();
    services.sort_by_key(|service| positions[&service.record.name]);
    services
}
