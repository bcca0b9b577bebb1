//! Updates references to objects that were renamed.

use super::fields::{pod_spec, visit};
use crate::kustomize::resource::Res;
use serde_json::Value;
use std::collections::{BTreeSet, HashMap};

/// The referenced kind, the referring kind and the path of the reference. `pods` stands for every kind with a pod spec;
/// its paths are relative to that spec.
const REFERENCES: [(&str, &str, &str); 58] = [
    ("Deployment", "HorizontalPodAutoscaler", "spec/scaleTargetRef/name"),
    ("ReplicationController", "HorizontalPodAutoscaler", "spec/scaleTargetRef/name"),
    ("ReplicaSet", "HorizontalPodAutoscaler", "spec/scaleTargetRef/name"),
    ("StatefulSet", "HorizontalPodAutoscaler", "spec/scaleTargetRef/name"),
    ("ConfigMap", "pods", "volumes/configMap/name"),
    ("ConfigMap", "pods", "volumes/projected/sources/configMap/name"),
    ("ConfigMap", "pods", "containers/env/valueFrom/configMapKeyRef/name"),
    ("ConfigMap", "pods", "initContainers/env/valueFrom/configMapKeyRef/name"),
    ("ConfigMap", "pods", "containers/envFrom/configMapRef/name"),
    ("ConfigMap", "pods", "initContainers/envFrom/configMapRef/name"),
    ("ConfigMap", "Node", "spec/configSource/configMap"),
    ("ConfigMap", "Role", "rules/resourceNames"),
    ("ConfigMap", "ClusterRole", "rules/resourceNames"),
    (
        "ConfigMap",
        "Ingress",
        "metadata/annotations/nginx.ingress.kubernetes.io\\/fastcgi-params-configmap",
    ),
    ("Secret", "pods", "volumes/secret/secretName"),
    ("Secret", "pods", "volumes/projected/sources/secret/name"),
    ("Secret", "pods", "containers/env/valueFrom/secretKeyRef/name"),
    ("Secret", "pods", "initContainers/env/valueFrom/secretKeyRef/name"),
    ("Secret", "pods", "containers/envFrom/secretRef/name"),
    ("Secret", "pods", "initContainers/envFrom/secretRef/name"),
    ("Secret", "pods", "imagePullSecrets/name"),
    ("Secret", "Ingress", "spec/tls/secretName"),
    ("Secret", "Ingress", "metadata/annotations/ingress.kubernetes.io\\/auth-secret"),
    ("Secret", "Ingress", "metadata/annotations/nginx.ingress.kubernetes.io\\/auth-secret"),
    ("Secret", "Ingress", "metadata/annotations/nginx.ingress.kubernetes.io\\/auth-tls-secret"),
    ("Secret", "ServiceAccount", "imagePullSecrets/name"),
    ("Secret", "StorageClass", "parameters/secretName"),
    ("Secret", "StorageClass", "parameters/adminSecretName"),
    ("Secret", "StorageClass", "parameters/userSecretName"),
    ("Secret", "StorageClass", "parameters/secretRef"),
    ("Secret", "Role", "rules/resourceNames"),
    ("Secret", "ClusterRole", "rules/resourceNames"),
    ("Secret", "PersistentVolume", "spec/azureFile/secretName"),
    ("Service", "StatefulSet", "spec/serviceName"),
    ("Service", "Ingress", "spec/rules/http/paths/backend/serviceName"),
    ("Service", "Ingress", "spec/backend/serviceName"),
    ("Service", "Ingress", "spec/rules/http/paths/backend/service/name"),
    ("Service", "Ingress", "spec/defaultBackend/service/name"),
    ("Service", "APIService", "spec/service/name"),
    ("Service", "ValidatingWebhookConfiguration", "webhooks/clientConfig/service"),
    ("Service", "MutatingWebhookConfiguration", "webhooks/clientConfig/service"),
    ("Service", "HTTPRoute", "spec/rules/backendRefs/name"),
    ("Role", "RoleBinding", "roleRef/name"),
    ("ClusterRole", "RoleBinding", "roleRef/name"),
    ("ClusterRole", "ClusterRoleBinding", "roleRef/name"),
    ("ServiceAccount", "RoleBinding", "subjects"),
    ("ServiceAccount", "ClusterRoleBinding", "subjects"),
    ("ServiceAccount", "pods", "serviceAccountName"),
    ("PersistentVolumeClaim", "pods", "volumes/persistentVolumeClaim/claimName"),
    ("PersistentVolume", "PersistentVolumeClaim", "spec/volumeName"),
    ("PersistentVolume", "ClusterRole", "rules/resourceNames"),
    ("StorageClass", "PersistentVolume", "spec/storageClassName"),
    ("StorageClass", "PersistentVolumeClaim", "spec/storageClassName"),
    ("StorageClass", "StatefulSet", "spec/volumeClaimTemplates/spec/storageClassName"),
    ("PriorityClass", "pods", "priorityClassName"),
    ("IngressClass", "Ingress", "spec/ingressClassName"),
    ("ConfigMap", "PodTemplate", "template/spec/volumes/configMap/name"),
    ("Secret", "PodTemplate", "template/spec/volumes/secret/secretName"),
];

/// The renamed objects, by each of their names.
type Targets<'a> = HashMap<&'a str, Vec<&'a Res>>;

/// Updates all references to renamed objects.
pub(super) fn fix(all: &mut [Res]) {
    let renamed: Vec<Res> = all.iter().filter(|r| !r.previous_names.is_empty()).cloned().collect();
    let mut targets = Targets::new();
    for res in &renamed {
        let previous = res.previous_names.iter().map(|(name, _)| name.as_str());
        for name in BTreeSet::from_iter(previous.chain([res.name()])) {
            targets.entry(name).or_default().push(res);
        }
    }
    for res in all.iter_mut() {
        let kind = res.kind().to_owned();
        let namespace = res.namespace().to_owned();
        for (target, referrer, path) in REFERENCES {
            let path = match (referrer, pod_spec(&kind)) {
                ("pods", Some(spec)) => format!("{spec}/{path}"),
                (referrer, _) if referrer == kind => path.to_owned(),
                _ => continue,
            };
            if !role_fits(res, target, &path) {
                continue;
            }
            visit(&mut res.object, &path, false, &mut |place| {
                update_reference(place, target, &namespace, &targets);
            });
        }
    }
}

/// Whether the kind in a `roleRef` or `scaleTargetRef` is `target`. True for other references.
fn role_fits(res: &Res, target: &str, path: &str) -> bool {
    match path {
        "roleRef/name" => res.object["roleRef"]["kind"] == target,
        "spec/scaleTargetRef/name" => res.object["spec"]["scaleTargetRef"]["kind"] == target,
        _ => true,
    }
}

fn update_reference(place: &mut Value, kind: &str, namespace: &str, targets: &Targets) {
    match place {
        Value::String(name) => {
            if let Some(found) = find(targets, kind, name, namespace) {
                *name = found.name().to_owned();
            }
        }
        Value::Array(names) => {
            names.iter_mut().for_each(|n| update_reference(n, kind, namespace, targets))
        }
        // A subject or service reference, which has its own namespace field.
        Value::Object(map) => {
            if map.get("kind").is_some_and(|k| k != kind) {
                return;
            }
            let text =
                |field: &str| map.get(field).and_then(Value::as_str).unwrap_or("").to_owned();
            let name = text("name");
            let own = text("namespace");
            let found = find(targets, kind, &name, &own).or_else(|| only(targets, kind, &name));
            if let Some(found) = found {
                map.insert("name".into(), found.name().into());
                if !found.namespace().is_empty() {
                    map.insert("namespace".into(), found.namespace().into());
                }
            }
        }
        _ => {}
    }
}

/// Finds the object that had this name, preferring one in the same namespace.
fn find<'a>(targets: &Targets<'a>, kind: &str, name: &str, namespace: &str) -> Option<&'a Res> {
    let named = || targets.get(name).into_iter().flatten().copied().filter(|t| t.kind() == kind);
    let near = named().find(|t| t.has_namespace(namespace) || t.namespace() == namespace);
    near.or_else(|| {
        only(targets, kind, name)
            .filter(|t| super::fields::cluster_scoped(t.group(), t.kind()) || namespace.is_empty())
    })
}

fn only<'a>(targets: &Targets<'a>, kind: &str, name: &str) -> Option<&'a Res> {
    let mut named = targets.get(name).into_iter().flatten().copied().filter(|t| t.kind() == kind);
    let first = named.next()?;
    named.next().is_none().then_some(first)
}
