//! The Secrets with the user's Docker credentials, with which any node can pull a project's images.

use crate::session::Session;
use crate::state::{OwnedWorkload, pod_pointer};
use base64::{Engine, engine::general_purpose::STANDARD};
use rkube_api::kinds;
use rkube_api::object::{list, text};
use rkube_compose_planner::{labels, names};
use rkube_kubectl_core::error::{Error, Result};
use rkube_kubectl_core::images::{credentials, pull_secret};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const KEY: &str = ".dockerconfigjson";

/// Plans a Secret for workloads that will be created, and makes them use it. `pulled` are the services whose images come
/// from a registry. Returns `None` if the user has no credentials for those.
pub async fn add(
    session: &Session<'_>,
    workloads: Vec<&mut OwnedWorkload>,
    pulled: &BTreeSet<String>,
) -> Result<Option<(Value, String)>> {
    let images = workloads.iter().flat_map(|workload| pulled_images(workload, pulled));
    let credentials = credentials(images).await?;
    let Some(config) = pull_secret(&credentials) else { return Ok(None) };
    let registries = Vec::from_iter(credentials.keys().map(String::as_str)).join(",");
    let name = names::label_value(&format!("registry_{}_{registries}", session.project));
    for workload in workloads.into_iter().filter(|workload| workload.runs_any(pulled)) {
        let pointer = pod_pointer(&workload.object);
        if let Some(pod) = workload.object.pointer_mut(pointer) {
            pod["spec"]["imagePullSecrets"] = json!([{"name": name}]);
        }
    }
    Ok(Some((secret(session, &name, &config), registries)))
}

/// Plans the Secrets of existing workloads with the user's current credentials, because those of many registries expire.
/// An entry for which the user has none stays, and an unchanged Secret is omitted.
pub async fn renew(
    session: &Session<'_>,
    workloads: &[OwnedWorkload],
    pulled: &BTreeSet<String>,
) -> Result<Vec<Value>> {
    let mut images = BTreeMap::<&str, Vec<&str>>::new();
    for workload in workloads.iter().filter(|workload| workload.runs_any(pulled)) {
        for reference in list(&workload.pod_spec()["imagePullSecrets"]) {
            let of_secret = images.entry(text(&reference["name"])).or_default();
            of_secret.extend(pulled_images(workload, pulled));
        }
    }
    let mut renewed = Vec::new();
    for (name, images) in images {
        let Some(current) = pull_secret(&credentials(images).await?) else { continue };
        let stored = match session.get(kinds::SECRET, name).await? {
            Some(stored) if !session.owns(&stored) => continue,
            Some(stored) => stored_config(&stored)?,
            None => json!({}),
        };
        let merged = merged(&stored, &current)?;
        if merged != stored {
            renewed.push(secret(session, name, &merged.to_string()));
        }
    }
    Ok(renewed)
}

fn pulled_images<'w>(
    workload: &'w OwnedWorkload,
    pulled: &BTreeSet<String>,
) -> impl Iterator<Item = &'w str> {
    let services = workload.record.services.iter();
    services.filter(|service| pulled.contains(&service.name)).map(|service| service.image.as_str())
}

fn stored_config(secret: &Value) -> Result<Value> {
    let bytes = STANDARD.decode(text(&secret["data"][KEY]));
    let config = bytes.ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
    let shown = rkube_why::object::shown(secret);
    config.filter(Value::is_object).ok_or_else(|| Error::msg(format!("{shown} has no valid {KEY}")))
}

/// A stored configuration with the entries of the current one in place of its own.
pub fn merged(stored: &Value, current: &str) -> Result<Value> {
    let current: Value = serde_json::from_str(current).map_err(|e| Error::msg(e.to_string()))?;
    let entries = [stored, &current].into_iter().filter_map(|config| config["auths"].as_object());
    Ok(json!({"auths": Value::from_iter(entries.flat_map(Clone::clone))}))
}

fn secret(session: &Session<'_>, name: &str, config: &str) -> Value {
    let labels = json!({labels::PROJECT: names::label_value(&session.project)});
    kinds::SECRET.typed(json!({
        "metadata": {"name": name, "labels": labels},
        "type": "kubernetes.io/dockerconfigjson",
        "stringData": {KEY: config},
    }))
}
