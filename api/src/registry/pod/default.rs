//! The defaults of pods and pod templates.

use crate::amounts::amounts;
use crate::quota::container_total;
use crate::registry::access::{
    child, default_to, existing, fields, flag, get, int, items, items_mut, text, unset,
};
use serde_json::{Map, Value};

/// `0644` in octal.
const DEFAULT_FILE_MODE: i64 = 420;

/// The fields of a pod's spec that hold containers.
pub(super) const CONTAINER_LISTS: [&str; 3] =
    ["initContainers", "containers", "ephemeralContainers"];

/// Defaults a pod's spec: the template's defaults plus those that apply only to pods.
pub(super) fn pod(spec: &mut Value) {
    template(spec);
    default_to(spec, "enableServiceLinks", true);
    if int(spec, "terminationGracePeriodSeconds").is_some_and(|seconds| seconds < 0) {
        spec["terminationGracePeriodSeconds"] = 1.into();
    }
    let on_host = flag(spec, "hostNetwork");
    for list in ["containers", "initContainers"] {
        for container in items_mut(spec, list) {
            requests_from_limits(container);
            if on_host {
                host_ports(container);
            }
        }
    }
    pod_level_requests(spec);
}

/// If a pod has pod-level limits, its requests default to its containers' total, or else to the limits.
fn pod_level_requests(spec: &mut Value) {
    let Some(limits) = get(&spec["resources"], "limits").cloned() else { return };
    let totals = container_total(spec, "requests");
    let totals = totals.iter().filter(|(name, _)| matches!(name.as_str(), "cpu" | "memory"));
    let Some(requests) = child(&mut spec["resources"], "requests") else { return };
    totals.for_each(|(name, total)| default_to(requests, name, total.to_string()));
    fields(&limits).for_each(|(name, limit)| default_to(requests, name, limit.clone()));
}

/// Defaults the spec of a pod or pod template.
pub(in crate::registry) fn template(spec: &mut Value) {
    default_to(spec, "dnsPolicy", "ClusterFirst");
    default_to(spec, "restartPolicy", "Always");
    default_to(spec, "schedulerName", "default-scheduler");
    default_to(spec, "securityContext", Map::new());
    default_to(spec, "terminationGracePeriodSeconds", 30);
    same_account(spec);
    for list in CONTAINER_LISTS {
        for one in items_mut(spec, list) {
            container(one);
        }
    }
    for one in items_mut(spec, "volumes") {
        volume(one);
    }
}

/// `serviceAccount` is the old name of `serviceAccountName`; both are kept equal.
fn same_account(spec: &mut Value) {
    let name = match text(spec, "serviceAccountName") {
        "" => text(spec, "serviceAccount"),
        name => name,
    };
    if !name.is_empty() {
        let name = name.to_owned();
        spec["serviceAccount"] = name.clone().into();
        spec["serviceAccountName"] = name.into();
    }
}

fn container(container: &mut Value) {
    let policy = match tag(text(container, "image")) {
        Some("latest") | None => "Always",
        Some(_) => "IfNotPresent",
    };
    default_to(container, "imagePullPolicy", policy);
    default_to(container, "terminationMessagePath", "/dev/termination-log");
    default_to(container, "terminationMessagePolicy", "File");
    for port in items_mut(container, "ports") {
        default_to(port, "protocol", "TCP");
    }
    for env in items_mut(container, "env") {
        field_version(env.get_mut("valueFrom"));
    }
    for name in ["livenessProbe", "readinessProbe", "startupProbe"] {
        if let Some(one) = existing(container, name) {
            probe(one);
        }
    }
    for hook in ["postStart", "preStop"] {
        if let Some(one) = existing(container, "lifecycle").and_then(|l| existing(l, hook)) {
            http_get(one);
        }
    }
}

/// An image's tag. `None` if the tag is implicitly `latest`; empty if the image is empty or has only a digest.
fn tag(image: &str) -> Option<&str> {
    let (name, digest) = image.split_once('@').map_or((image, false), |(name, _)| (name, true));
    let tag = name.rsplit('/').next()?.split_once(':').map(|(_, tag)| tag);
    tag.or((digest || image.is_empty()).then_some(""))
}

fn probe(probe: &mut Value) {
    for (key, value) in [
        ("timeoutSeconds", 1),
        ("periodSeconds", 10),
        ("successThreshold", 1),
        ("failureThreshold", 3),
    ] {
        if int(probe, key).unwrap_or(0) == 0 {
            probe[key] = value.into();
        }
    }
    if let Some(grpc) = existing(probe, "grpc")
        && grpc.get("service").is_none_or(Value::is_null)
    {
        grpc["service"] = "".into();
    }
    http_get(probe);
}

fn http_get(handler: &mut Value) {
    if let Some(http) = existing(handler, "httpGet") {
        default_to(http, "path", "/");
        default_to(http, "scheme", "HTTP");
    }
}

fn field_version(source: Option<&mut Value>) {
    if let Some(field) = source.and_then(|s| existing(s, "fieldRef")) {
        default_to(field, "apiVersion", "v1");
    }
}

fn host_ports(container: &mut Value) {
    for port in items_mut(container, "ports") {
        if int(port, "hostPort").unwrap_or(0) == 0
            && let Some(number) = get(port, "containerPort").cloned()
        {
            port["hostPort"] = number;
        }
    }
}

fn requests_from_limits(container: &mut Value) {
    let limits: Vec<(String, Value)> = get(container, "resources")
        .and_then(|r| get(r, "limits"))
        .into_iter()
        .flat_map(fields)
        .map(|(name, amount)| (name.clone(), amount.clone()))
        .collect();
    if limits.is_empty() {
        return;
    }
    let requests = child(container, "resources").and_then(|r| child(r, "requests"));
    if let Some(requests) = requests {
        for (name, amount) in limits {
            default_to(requests, &name, amount);
        }
    }
}

fn volume(volume: &mut Value) {
    let sources = fields(volume).filter(|(key, v)| *key != "name" && !v.is_null()).count();
    if sources == 0
        && let Some(map) = volume.as_object_mut()
    {
        map.insert("emptyDir".into(), Map::new().into());
    }
    for (key, field, default) in [
        ("configMap", "defaultMode", Value::from(DEFAULT_FILE_MODE)),
        ("secret", "defaultMode", DEFAULT_FILE_MODE.into()),
        ("projected", "defaultMode", DEFAULT_FILE_MODE.into()),
        ("downwardAPI", "defaultMode", DEFAULT_FILE_MODE.into()),
        ("iscsi", "iscsiInterface", "default".into()),
    ] {
        if let Some(source) = existing(volume, key) {
            default_to(source, field, default);
        }
    }
    if let Some(path) = existing(volume, "hostPath")
        && path.get("type").is_none_or(Value::is_null)
    {
        path["type"] = "".into();
    }
    if let Some(api) = existing(volume, "downwardAPI") {
        downward_items(api);
    }
    if let Some(projected) = existing(volume, "projected") {
        for source in items_mut(projected, "sources") {
            projection(source);
        }
    }
    if let Some(image) = existing(volume, "image") {
        let always = matches!(tag(text(image, "reference")), Some("latest") | None);
        default_to(image, "pullPolicy", if always { "Always" } else { "IfNotPresent" });
    }
    if let Some(claim) =
        existing(volume, "ephemeral").and_then(|e| existing(e, "volumeClaimTemplate"))
        && let Some(spec) = child(claim, "spec")
    {
        default_to(spec, "volumeMode", "Filesystem");
    }
}

fn downward_items(source: &mut Value) {
    for item in items_mut(source, "items") {
        field_version(Some(item));
    }
}

fn projection(source: &mut Value) {
    if let Some(token) = existing(source, "serviceAccountToken")
        && unset(token, "expirationSeconds")
    {
        token["expirationSeconds"] = 3600.into();
    }
    if let Some(api) = existing(source, "downwardAPI") {
        downward_items(api);
    }
}

/// The QoS class. It follows from the pod's own requests and limits, or else from the containers'.
pub(super) fn qos_class(spec: &Value) -> &'static str {
    let own = &spec["resources"];
    let containers = items(spec, "containers").chain(items(spec, "initContainers"));
    let all: Vec<&Value> = match get(own, "requests").or(get(own, "limits")) {
        Some(_) => vec![own],
        None => containers.map(|(_, container)| &container["resources"]).collect(),
    };
    let mut any = false;
    let mut guaranteed = true;
    for resources in all {
        let sides = ["requests", "limits"].map(|side| amounts(&resources[side]));
        for name in ["cpu", "memory"] {
            let [request, limit] =
                sides.each_ref().map(|side| side.get(name).filter(|q| !q.is_zero()));
            any |= request.is_some() || limit.is_some();
            guaranteed &= limit.is_some() && request == limit;
        }
    }
    match (any, guaranteed) {
        (false, _) => "BestEffort",
        (true, true) => "Guaranteed",
        (true, false) => "Burstable",
    }
}
