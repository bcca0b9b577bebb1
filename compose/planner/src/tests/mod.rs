//! Tests that plan projects from text. Every plan passes the API's strict decoding and validation, or `plan` fails.

mod keys;
mod networks;
mod node_paths;
mod routes;
mod schedules;
mod services;
mod traefik;
mod updates;
mod volumes;

use crate::{Checked, Image, Inputs, Plan, Rejections, plan};
use rkube_compose_loader::{Memory, Project};
use serde_json::Value;

/// Loads the project `shop`.
fn load(text: &str) -> Project {
    Project::from_texts("/home/me/shop", &[("compose.yaml", text)]).unwrap()
}

/// Checks a project whose mounts have no files.
fn check(project: &Project) -> Result<Checked, Rejections> {
    crate::check(&mut project.clone(), &Memory::default())
}

fn planned_with(text: &str, inputs: &Inputs) -> Plan {
    plan(&load(text), inputs).unwrap_or_else(|error| panic!("{error}"))
}

fn planned(text: &str) -> Plan {
    planned_with(text, &Inputs::default())
}

/// A project with the single service `web`, which has the given keys in YAML's flow style.
fn web(keys: &str) -> String {
    format!("services:\n  web: {{image: nginx, {keys}}}\n")
}

/// Inputs in which the image of `web` has the given configuration.
fn with_image(config: Value) -> Inputs {
    let config = serde_json::json!({"config": config});
    let image = Image { reference: "nginx@sha256:1".into(), digest: "sha256:1".into(), config };
    Inputs { images: [("web".into(), image)].into(), ..Inputs::default() }
}

fn rejections(text: &str) -> Vec<String> {
    check(&load(text)).unwrap_err().0.iter().map(ToString::to_string).collect()
}

fn warnings(text: &str) -> Vec<String> {
    check(&load(text)).unwrap().warnings.iter().map(ToString::to_string).collect()
}

fn find<'a>(plan: &'a Plan, kind: &str, name: &str) -> Option<&'a Value> {
    plan.all_objects().into_iter().find(|o| o["kind"] == kind && o["metadata"]["name"] == name)
}

fn workload<'a>(plan: &'a Plan, service: &str) -> &'a Value {
    plan.service(service).unwrap().objects.last().unwrap()
}

fn template<'a>(plan: &'a Plan, service: &str) -> &'a Value {
    &workload(plan, service)["spec"]["template"]
}

fn container<'a>(plan: &'a Plan, service: &str) -> &'a Value {
    &template(plan, service)["spec"]["containers"][0]
}

fn hash<'a>(plan: &'a Plan, service: &str) -> &'a str {
    &plan.service(service).unwrap().workload.config_hash
}

/// The parsed value of an annotation; null if the object lacks it.
fn annotation(object: &Value, key: &str) -> Value {
    let text = object["metadata"]["annotations"][key].as_str();
    text.map_or(Value::Null, |text| serde_json::from_str(text).unwrap())
}
