//! The sample objects, grouped by kind, with the schemas that kube-apiserver publishes for them.

use crate::sequence::NAME;
use crate::servers::Server;
use rkube_api::{text, yaml};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::path::Path;

/// Kinds whose objects change how the server treats other requests. The built-in samples of these
/// kinds match no request. Samples from a user's directory might, so they are sent as dry runs.
const CLUSTER_CONFIGURATION: [&str; 12] = [
    "APIService",
    "CustomResourceDefinition",
    "IngressClass",
    "LimitRange",
    "MutatingWebhookConfiguration",
    "PriorityClass",
    "ResourceQuota",
    "RuntimeClass",
    "StorageClass",
    "ValidatingAdmissionPolicy",
    "ValidatingAdmissionPolicyBinding",
    "ValidatingWebhookConfiguration",
];

pub struct Kind {
    /// The URL path of the collection. Each namespaced kind has a separate namespace.
    pub path: String,
    pub subresources: Vec<String>,
    pub dry_run: bool,
    pub samples: Vec<Value>,
    /// The OpenAPI schema, whose references point into [`Catalog::schemas`].
    pub schema: Value,
}

#[derive(Default)]
pub struct Catalog {
    pub kinds: Vec<Kind>,
    pub schemas: Map<String, Value>,
    /// The number of samples of each kind that kube-apiserver does not serve.
    pub unserved: BTreeMap<String, usize>,
}

fn builtin(list: &str) -> Vec<Value> {
    let all = yaml::parse_value(include_str!("samples.yaml")).unwrap();
    all[list].as_array().unwrap().clone()
}

/// Creates the CRDs of the custom samples, and deletes the default classes that only rkube has.
pub async fn prepare(server: &Server) {
    for path in
        ["/apis/networking.k8s.io/v1/ingressclasses", "/apis/storage.k8s.io/v1/storageclasses"]
    {
        let response = server.send("DELETE", path, "application/json", &Value::Null).await;
        assert_eq!(response.code, 200, "{}", response.body);
    }
    for definition in builtin("definitions") {
        let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
        let response = server.send("POST", path, "application/json", &definition).await;
        assert_eq!(response.code, 201, "{}", response.body);
        let spec = &definition["spec"];
        let group = string(&spec["group"]);
        let plural = string(&spec["names"]["plural"]);
        server.wait_for(&format!("/apis/{group}/v1/{plural}")).await;
        server.wait_for(&format!("/openapi/v3/apis/{group}/v1")).await;
    }
}

/// Creates the namespace in a collection's path, if it has one, and its default service account.
pub async fn create_namespace(server: &Server, collection: &str) {
    let Some((_, rest)) = collection.split_once("/namespaces/") else { return };
    let namespace = rest.split('/').next().unwrap();
    let accounts = format!("/api/v1/namespaces/{namespace}/serviceaccounts");
    for (path, name) in [("/api/v1/namespaces", namespace), (&accounts, "default")] {
        let object = json!({"metadata": {"name": name}});
        let response = server.send("POST", path, "application/json", &object).await;
        assert!(matches!(response.code, 201 | 409), "{}", response.body);
    }
}

fn string(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Reads the objects in all YAML and JSON files below a directory.
fn read_manifests(directory: &Path, objects: &mut Vec<Value>) {
    let entries = std::fs::read_dir(directory).unwrap_or_else(|e| panic!("{directory:?}: {e}"));
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    for path in paths {
        if path.is_dir() {
            read_manifests(&path, objects);
        } else if path.extension().is_some_and(|e| e == "yaml" || e == "yml" || e == "json") {
            let text = text::decode(&std::fs::read(&path).unwrap()).unwrap();
            let documents = yaml::parse_documents(&text);
            for document in documents.unwrap_or_else(|error| panic!("{path:?}: {error}")) {
                match document.value["items"].as_array() {
                    Some(items) => objects.extend(items.iter().cloned()),
                    None => objects.push(document.value),
                }
            }
        }
    }
}

impl Catalog {
    /// Loads the built-in samples, or the manifests of a directory instead.
    pub async fn load(upstream: &Server, manifests: Option<&Path>) -> Catalog {
        let mut samples = Vec::new();
        match manifests {
            Some(directory) => read_manifests(directory, &mut samples),
            None => samples = builtin("samples"),
        }
        let mut groups = BTreeMap::<String, BTreeMap<String, Vec<Value>>>::new();
        for sample in samples {
            let kinds = groups.entry(string(&sample["apiVersion"]).into()).or_default();
            kinds.entry(string(&sample["kind"]).into()).or_default().push(sample);
        }
        let mut catalog = Catalog::default();
        for (api_version, kinds) in groups {
            catalog.add_group(upstream, &api_version, kinds, manifests.is_some()).await;
        }
        catalog
    }

    async fn add_group(
        &mut self,
        upstream: &Server,
        api_version: &str,
        kinds: BTreeMap<String, Vec<Value>>,
        external: bool,
    ) {
        let root = if api_version == "v1" { "/api" } else { "/apis" };
        let root = format!("{root}/{api_version}");
        let discovery = upstream.get(&root).await.body;
        let resources = discovery["resources"].as_array().map_or(&[][..], Vec::as_slice);
        let openapi = upstream.get(&format!("/openapi/v3{root}")).await.body;
        let schemas = openapi["components"]["schemas"].as_object().cloned().unwrap_or_default();
        for (kind, mut samples) in kinds {
            let Some(resource) = resources.iter().find(|resource| resource["kind"] == kind) else {
                self.unserved.insert(format!("{api_version} {kind}"), samples.len());
                continue;
            };
            let plural = string(&resource["name"]);
            let dry_run = external && CLUSTER_CONFIGURATION.contains(&kind.as_str());
            for sample in &mut samples {
                if !dry_run && (external || sample["metadata"]["name"].is_null()) {
                    sample["metadata"]["name"] = NAME.into();
                }
                sample["metadata"].as_object_mut().unwrap().remove("namespace");
            }
            let subresource = |resource: &Value| {
                let name = string(&resource["name"]).strip_prefix(plural)?.strip_prefix('/')?;
                ["status", "scale"].contains(&name).then(|| name.to_owned())
            };
            let describes = |s: &&Value| s["x-kubernetes-group-version-kind"][0]["kind"] == kind;
            self.kinds.push(Kind {
                path: if resource["namespaced"] == true {
                    format!("{root}/namespaces/{plural}/{plural}")
                } else {
                    format!("{root}/{plural}")
                },
                subresources: resources.iter().filter_map(subresource).collect(),
                dry_run,
                samples,
                schema: schemas.values().find(describes).unwrap().clone(),
            });
        }
        self.schemas.extend(schemas);
    }

    /// Follows references. Returns the name of the type, if it has one, and its schema.
    pub fn resolve<'a>(&'a self, schema: &'a Value) -> (&'a str, &'a Value) {
        let reference = schema.get("$ref").or_else(|| schema["allOf"][0].get("$ref"));
        match reference.and_then(|reference| string(reference).rsplit('/').next()) {
            Some(name) => (name.rsplit('.').next().unwrap(), &self.schemas[name]),
            None => ("", schema),
        }
    }
}
