//! The node authorizer's graph: which pods are bound to which node and which objects they refer to. It includes the
//! Secrets of the Ingresses and Gateways that nodes serve.

use rkube_api::gateway::{Gateway, Kind, Object, gateways};
use rkube_api::ingress::{Annotations, CONTROLLER, EXCLUDED, IMPLICIT_CLASSES, OLD_CLASS};
use rkube_api::object::references::named_in;
use rkube_api::object::{claims_of, list, namespace};
use rkube_store::{Key, Scope, View};
use serde_json::Value;

/// The relationships that the node authorizer queries.
pub trait NodeGraph {
    /// Whether this pod is bound to the node.
    fn is_bound(&self, node: &str, namespace: &str, pod: &str) -> bool;

    /// Whether the node may need this object because
    ///
    /// - a pod bound to the node references it (`secrets`, `configmaps`, `serviceaccounts`, `resourceclaims`,
    ///   `persistentvolumeclaims`, and `persistentvolumes` through their claims),
    /// - it is an attachment to the node (`volumeattachments`), or
    /// - the node serves an Ingress or a Gateway that references it (`secrets`).
    fn is_referenced(&self, node: &str, resource: &str, namespace: &str, name: &str) -> bool;
}

/// The pods of all nodes and what they refer to, at one revision.
pub struct Graph(View);

impl Graph {
    pub fn new(view: View) -> Self {
        Graph(view)
    }

    /// Whether any pod of the node in the namespace matches `is_wanted`. Pods whose JSON does not contain `text` are
    /// skipped, because searching is cheaper than parsing.
    fn any_pod(
        &self,
        node: &str,
        namespace: &str,
        text: &str,
        is_wanted: impl Fn(&Value) -> bool,
    ) -> bool {
        let term = format!("node={node}");
        let mut near = self.0.indexed("pods", &term).filter(|pod| &*pod.key.namespace == namespace);
        near.any(|pod| {
            let json = pod.json();
            contains(&json, text.as_bytes())
                && serde_json::from_slice::<Value>(&json).is_ok_and(|object| is_wanted(&object))
        })
    }

    /// Whether a pod of the node mounts the claim.
    fn mounts(&self, node: &str, namespace: &str, claim: &str) -> bool {
        self.any_pod(node, namespace, "\"volumes\"", |pod| {
            claims_of(pod).iter().any(|mounted| mounted == claim)
        })
    }

    fn get(&self, resource: &str, namespace: &str, name: &str) -> Option<Value> {
        let found = self.0.get(&Key::new(resource, namespace, name))?;
        serde_json::from_slice(&found.json()).ok()
    }

    /// Whether a pod of the node mounts the claim that the volume is bound to.
    fn mounts_volume(&self, node: &str, volume: &str) -> bool {
        self.get("persistentvolumes", "", volume).is_some_and(|object| {
            let claim = &object["spec"]["claimRef"];
            let name = |field: &str| claim[field].as_str().unwrap_or("");
            self.mounts(node, name("namespace"), name("name"))
        })
    }

    /// Whether a storage driver needs the secret for a volume that a pod of the node mounts.
    fn opens_volume(&self, node: &str, namespace: &str, secret: &str) -> bool {
        let term = format!("node={node}");
        let pods =
            self.0.indexed("pods", &term).filter(|pod| contains(&pod.json(), b"\"volumes\""));
        pods.into_iter().any(|pod| {
            let object: Value = serde_json::from_slice(&pod.json()).unwrap_or_default();
            let mut volumes = self.volumes_of(&object).into_iter();
            volumes.any(|volume| is_for_node(&volume["spec"]["csi"], namespace, secret))
        })
    }

    /// Whether the node serves an Ingress or a Gateway that uses the Secret. A node that is excluded from external
    /// traffic needs no such Secrets.
    fn is_certificate(&self, node: &str, namespace: &str, secret: &str) -> bool {
        (self.is_of_ingress(namespace, secret) || self.is_of_gateway(namespace, secret))
            && self
                .get("nodes", "", node)
                .is_some_and(|node| node["metadata"]["labels"].get(EXCLUDED).is_none())
    }

    fn is_of_gateway(&self, namespace: &str, secret: &str) -> bool {
        let kinds = [Kind::GatewayClass, Kind::Gateway, Kind::ReferenceGrant];
        let scopes = kinds.map(|kind| Scope::all(&kind.definition()));
        let stored = scopes.iter().flat_map(|scope| self.0.range(scope, None));
        let objects = stored.filter_map(|o| serde_json::from_slice::<Object>(&o.json()).ok());
        let secret_name = (namespace.to_owned(), secret.to_owned());
        gateways(&objects.collect())
            .iter()
            .flat_map(Gateway::certificates)
            .any(|c| *c == secret_name)
    }

    fn is_of_ingress(&self, namespace: &str, secret: &str) -> bool {
        let scope = Scope::namespace("ingresses.networking.k8s.io", namespace);
        let near = self.0.range(&scope, None).filter(|o| contains(&o.json(), secret.as_bytes()));
        let mut near = near.filter_map(|o| serde_json::from_slice::<Value>(&o.json()).ok());
        near.any(|ingress| names_secret(&ingress, secret) && self.serves_class(&ingress))
    }

    /// Whether an Ingress is of a class that nodes serve.
    pub fn serves_class(&self, ingress: &Value) -> bool {
        let old = ingress["metadata"]["annotations"][OLD_CLASS].as_str();
        let class = old.or(ingress["spec"]["ingressClassName"].as_str());
        class.is_some_and(|name| match self.get("ingressclasses.networking.k8s.io", "", name) {
            Some(class) => class["spec"]["controller"] == CONTROLLER,
            None => IMPLICIT_CLASSES.contains(&name),
        })
    }

    /// The PersistentVolumes that a pod's claims are bound to.
    fn volumes_of(&self, pod: &Value) -> Vec<Value> {
        let volume = |claim: String| {
            let claim = self.get("persistentvolumeclaims", namespace(pod), &claim)?;
            self.get("persistentvolumes", "", claim["spec"]["volumeName"].as_str()?)
        };
        claims_of(pod).into_iter().filter_map(volume).collect()
    }

    /// The token audiences that the CSI drivers of a pod's volumes request. An empty string means the API server.
    pub fn audiences_of_drivers(&self, pod: &Value) -> Vec<String> {
        let inline = list(&pod["spec"]["volumes"]).iter();
        let inline = inline.map(|volume| volume["csi"]["driver"].clone());
        let bound = self.volumes_of(pod).into_iter().map(|v| v["spec"]["csi"]["driver"].clone());
        let drivers = inline
            .chain(bound)
            .filter_map(|driver| self.get("csidrivers.storage.k8s.io", "", driver.as_str()?));
        let requests = drivers.flat_map(|driver| {
            driver["spec"]["tokenRequests"].as_array().cloned().unwrap_or_default()
        });
        requests.map(|request| request["audience"].as_str().unwrap_or("").to_owned()).collect()
    }
}

impl NodeGraph for Graph {
    fn is_bound(&self, node: &str, namespace: &str, pod: &str) -> bool {
        let term = format!("node={node}");
        self.0
            .get(&Key::new("pods", namespace, pod))
            .is_some_and(|pod| pod.header.index.iter().any(|t| **t == *term))
    }

    fn is_referenced(&self, node: &str, resource: &str, namespace: &str, name: &str) -> bool {
        match resource {
            "persistentvolumes" => self.mounts_volume(node, name),
            "persistentvolumeclaims" => self.mounts(node, namespace, name),
            "resourceclaims" => self.any_pod(node, namespace, "\"resourceClaims\"", |pod| {
                has_resource_claim(pod, name)
            }),
            "volumeattachments" => {
                let object = self.get("volumeattachments.storage.k8s.io", "", name);
                object.is_some_and(|object| object["spec"]["nodeName"] == node)
            }
            _ => {
                let quoted = format!("\"{name}\"");
                self.any_pod(node, namespace, &quoted, |pod| refers(&pod["spec"], resource, name))
                    || resource == "secrets"
                        && (self.opens_volume(node, namespace, name)
                            || self.is_certificate(node, namespace, name))
            }
        }
    }
}

/// Whether a pod names the ResourceClaim, or the claim was generated for it from a template.
fn has_resource_claim(pod: &Value, claim: &str) -> bool {
    let lists = [&pod["spec"]["resourceClaims"], &pod["status"]["resourceClaimStatuses"]];
    lists.into_iter().filter_map(Value::as_array).flatten().any(|e| e["resourceClaimName"] == claim)
}

/// Whether an Ingress needs the Secret for TLS or for access control.
fn names_secret(ingress: &Value, secret: &str) -> bool {
    list(&ingress["spec"]["tls"]).iter().any(|tls| tls["secretName"] == secret)
        || Annotations::of_json(ingress)
            .is_some_and(|all| all.options.secrets().any(|name| name == secret))
}

/// Whether a volume's driver needs the secret on nodes.
fn is_for_node(source: &Value, namespace: &str, secret: &str) -> bool {
    let fields = ["nodeStageSecretRef", "nodePublishSecretRef", "nodeExpandSecretRef"];
    fields
        .map(|field| &source[field])
        .into_iter()
        .any(|reference| reference["name"] == secret && reference["namespace"] == namespace)
}

fn contains(haystack: &[u8], needle: &[u8]) -> bool {
    memchr::memmem::find(haystack, needle).is_some()
}

/// Whether a pod's spec refers to an object.
fn refers(spec: &Value, resource: &str, name: &str) -> bool {
    match resource {
        "serviceaccounts" => spec["serviceAccountName"] == name,
        _ => named_in(spec)
            .into_iter()
            .any(|(target, named)| target.resource() == resource && named == name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn pod_spec_references_are_found_and_decoys_ignored() {
        let spec = json!({
            "serviceAccountName": "sa",
            "imagePullSecrets": [{"name": "pull"}],
            "containers": [{"name": "decoy", "env": [
                {"name": "A", "valueFrom": {"secretKeyRef": {"name": "key", "key": "k"}}},
                {"name": "B", "value": "decoy"}],
                "envFrom": [{"configMapRef": {"name": "env"}}]}],
            "volumes": [{"name": "v", "secret": {"secretName": "vol"}},
                {"name": "w", "projected": {"sources": [{"configMap": {"name": "proj"}}]}}],
        });
        for (resource, name) in [
            ("serviceaccounts", "sa"),
            ("secrets", "pull"),
            ("secrets", "key"),
            ("secrets", "vol"),
            ("configmaps", "env"),
            ("configmaps", "proj"),
        ] {
            assert!(refers(&spec, resource, name), "{resource}/{name}");
        }
        assert!(!refers(&spec, "secrets", "decoy"));
        assert!(!refers(&spec, "configmaps", "key"));
    }

    #[test]
    fn only_node_secrets_of_a_volume_are_readable() {
        let source = json!({"nodeStageSecretRef": {"name": "key", "namespace": "storage"},
            "controllerExpandSecretRef": {"name": "admin", "namespace": "storage"}});
        assert!(is_for_node(&source, "storage", "key"));
        assert!(!is_for_node(&source, "default", "key"));
        assert!(!is_for_node(&source, "storage", "admin"));
    }
}
