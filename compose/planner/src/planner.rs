//! The state that all parts of a plan share. Other modules add methods for their parts.

use crate::inputs::ImageConfig;
use crate::model::Service;
use crate::object::{Metadata, compact};
use crate::report::{Key, Report};
use crate::{Inputs, Model, labels, names};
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
    /// The services that a `volumes_from` names.
    pub lenders: BTreeSet<&'a str>,
    /// The services that have `links`.
    pub linking: Vec<(&'a String, &'a Service)>,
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
    /// The number of the replica whose anonymous volumes it mounts, from 1. `None` if each pod has new ones.
    pub replica: Option<u32>,
}

impl<'a> Planner<'a> {
    pub fn new(
        project: &'a Project,
        model: &'a Model,
        inputs: &'a Inputs,
        report: &'a Report<'a>,
    ) -> Self {
        let volumes = model.volumes.iter().filter(|(_, volume)| !volume.external);
        let borrowed = model.all_services().flat_map(|(_, service)| &service.volumes_from);
        Planner {
            lenders: borrowed.filter_map(|entry| entry.split(':').next()).collect(),
            linking: model
                .services
                .iter()
                .filter(|(_, service)| !service.links.is_empty())
                .collect(),
            project,
            model,
            inputs,
            root: report.root(),
            namespace: inputs.namespace.clone().unwrap_or_else(|| names::namespace(&model.name)),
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
            replica: Some(1),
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
            "Deployment" | "DaemonSet" => "apps/v1",
            "Job" | "CronJob" => "batch/v1",
            "Ingress" | "NetworkPolicy" => "networking.k8s.io/v1",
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
}
