//! The identity of the built-in proxy in NetworkPolicies. The proxy is not a pod, so it counts as each of the pods that
//! policies commonly allow as their ingress controller.

use crate::selector::LabelSelector;
use serde_json::{Value, json};
use std::collections::BTreeMap;

type Labels = BTreeMap<String, String>;

const NAME: &str = "app.kubernetes.io/name";
const INSTANCE: &str = "app.kubernetes.io/instance";

/// The namespaces and labels of the pods that the proxy counts as.
const PODS: [(&str, &[(&str, &str)]); 4] = [
    ("kube-system", &[(NAME, "rkube-ingress")]),
    ("kube-system", &[(NAME, "traefik"), (INSTANCE, "traefik-kube-system")]),
    ("traefik", &[(NAME, "traefik"), (INSTANCE, "traefik-traefik")]),
    (
        "ingress-nginx",
        &[
            (NAME, "ingress-nginx"),
            (INSTANCE, "ingress-nginx"),
            ("app.kubernetes.io/component", "controller"),
        ],
    ),
];

/// The namespaces whose labels [`is_selected`] depends on.
pub const NAMESPACES: [&str; 3] = ["kube-system", "traefik", "ingress-nginx"];

/// The peer with which a policy admits the proxy.
pub fn peer() -> Value {
    let (namespace, labels) = PODS[0];
    json!({
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
        "podSelector": {"matchLabels": Value::from_iter(labels.iter().copied())},
    })
}

/// Whether a policy's peer selects the proxy. `selects_namespace` receives a namespace's name and labels. A namespace
/// that is not in `namespaces` has the labels that `helm install --create-namespace` would give it.
pub fn is_selected(
    pods: &LabelSelector,
    selects_namespace: impl Fn(&str, &Labels) -> bool,
    namespaces: &BTreeMap<String, Labels>,
) -> bool {
    let map = |pairs: &[(&str, &str)]| {
        Labels::from_iter(pairs.iter().map(|(k, v)| ((*k).into(), (*v).into())))
    };
    PODS.iter().any(|(namespace, labels)| {
        let assumed = map(&[("kubernetes.io/metadata.name", namespace), ("name", namespace)]);
        pods.matches(&map(labels))
            && selects_namespace(namespace, namespaces.get(*namespace).unwrap_or(&assumed))
    })
}
