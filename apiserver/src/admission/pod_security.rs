//! The PodSecurity plugin: applies the Pod Security Standards that a namespace's labels select.
//!
//! `enforce` rejects pods. `warn` returns warnings for pods and for workloads with a pod template, and defaults to the
//! `enforce` level. `audit` adds the violations to the audit event. An update that makes a namespace stricter returns
//! warnings about the existing pods that violate the new level.

use super::attributes::{Attributes, Operation};
use super::chain::Plugin;
use super::lifecycle::namespace_key;
use crate::admission::PluginContext;
use rkube_api::pod_security::{
    ENFORCE, LATEST, LOOPBACK_PORTS, Level, Minor, POD_TEMPLATE_PATHS,
    SECCOMP_CONTAINER_ANNOTATION_PREFIX, SECCOMP_POD_ANNOTATION, Violation, confines, describe,
    violations, without_loopback_ports,
};
use rkube_api::{ApiError, FieldError};
use rkube_store::{Scope, View};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt;

const LABEL_PREFIX: &str = "pod-security.kubernetes.io/";
/// The maximum number of existing pods checked when a namespace's labels change, as in upstream.
const MAX_PODS_CHECKED: usize = 3000;

pub struct PodSecurity;

impl Plugin for PodSecurity {
    fn name(&self) -> &'static str {
        "PodSecurity"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        match a.operation {
            Operation::Create | Operation::Update if a.subresource.is_empty() => {
                a.is_main("", "namespaces") || a.is_main("", "pods") || template(a).is_some()
            }
            Operation::Update => {
                a.kind.plural == "pods" && matches!(a.subresource, "ephemeralcontainers" | "resize")
            }
            _ => false,
        }
    }

    fn validate_now(&self, context: &PluginContext, a: &Attributes<'_>) -> Result<(), ApiError> {
        if a.is_main("", "namespaces") {
            check_labels(a)?;
            if let Some(policy) = stricter(a) {
                a.cx.warn(existing_pods(&context.storage.view(), &a.name, &policy));
            }
            return Ok(());
        }
        let Some(labels) = namespace_labels(&context.storage.view(), &a.namespace) else {
            return Ok(());
        };
        let enforced = Policy::enforce(&labels);
        let (pod, violation) = match template(a) {
            Some(path) => (a.object.pointer(path), None),
            None if a.operation == Operation::Update && !is_significant(&a.object, a.old) => {
                return Ok(());
            }
            None => (Some(&a.object), enforced.violation(&a.object)),
        };
        if a.cx.audit.is_enabled() {
            let note = |key: &str, text: String| {
                a.cx.audit.annotate(&format!("{LABEL_PREFIX}{key}"), &text)
            };
            if template(a).is_none() {
                note("enforce-policy", enforced.to_string());
            }
            if let Some(why) = pod.and_then(|pod| Policy::audit(&labels).violation(pod)) {
                note("audit-violations", format!("would violate PodSecurity {why}"));
            }
        }
        if let Some(why) = violation {
            return Err(a.forbidden(format!("violates PodSecurity {why}")));
        }
        let why = pod.and_then(|pod| Policy::warn(&labels).violation(pod));
        a.cx.warn(why.map(|why| format!("would violate PodSecurity {why}")));
        Ok(())
    }
}

/// Describes how a pod violates the level that its namespace enforces now.
pub fn enforced_violation(view: &View, namespace: &str, pod: &Value) -> Option<String> {
    Policy::enforce(&namespace_labels(view, namespace)?).violation(pod)
}

/// Whether a namespace keeps its users from the nodes.
pub fn is_confined(view: &View, namespace: &str) -> bool {
    namespace_labels(view, namespace).is_some_and(|labels| confines(labels[ENFORCE].as_str()))
}

/// The JSON pointer of the pod template, if the object is a workload.
fn template(a: &Attributes<'_>) -> Option<&'static str> {
    let built_in = matches!(a.kind.group.as_str(), "" | "apps" | "batch");
    if !built_in {
        return None;
    }
    let found = POD_TEMPLATE_PATHS.iter().find(|(plural, _)| *plural == a.kind.plural);
    found.map(|(_, path)| *path)
}

fn namespace_labels(view: &View, namespace: &str) -> Option<Value> {
    let object = view.get(&namespace_key(namespace))?;
    // Most namespaces have no such label. Checking the header's labels avoids parsing the object.
    object.header.labels.iter().any(|(key, _)| key.starts_with(LABEL_PREFIX)).then(|| {
        let pairs = object.header.labels.iter();
        Value::Object(pairs.map(|(k, v)| (k.to_string(), v.to_string().into())).collect())
    })
}

/// A Pod Security level and version, such as `baseline:v1.30`.
#[derive(Debug, PartialEq)]
struct Policy {
    level: Level,
    minor: Minor,
    allows_loopback_ports: bool,
}

impl Policy {
    fn new(level: Level, minor: Minor, labels: &Value) -> Self {
        Policy { level, minor, allows_loopback_ports: labels[LOOPBACK_PORTS] == "true" }
    }

    fn violations(&self, pod: &Value) -> Vec<Violation> {
        if self.allows_loopback_ports {
            violations(self.level, self.minor, &without_loopback_ports(pod))
        } else {
            violations(self.level, self.minor, pod)
        }
    }

    /// The enforced policy. An invalid level counts as `restricted`.
    fn enforce(labels: &Value) -> Self {
        let level = match label(labels, "enforce") {
            None => Level::Privileged,
            Some(word) => Level::parse(word).unwrap_or(Level::Restricted),
        };
        Policy::new(level, version(labels, "enforce-version").unwrap_or(LATEST), labels)
    }

    /// The policy whose violations are audited.
    fn audit(labels: &Value) -> Self {
        let level = label(labels, "audit").and_then(Level::parse).unwrap_or(Level::Privileged);
        Policy::new(level, version(labels, "audit-version").unwrap_or(LATEST), labels)
    }

    /// The policy whose violations cause warnings. An invalid level counts as `privileged`.
    fn warn(labels: &Value) -> Self {
        let warn_version = version(labels, "warn-version");
        if let Some(word) = label(labels, "warn") {
            let level = Level::parse(word).unwrap_or(Level::Privileged);
            return Policy::new(level, warn_version.unwrap_or(LATEST), labels);
        }
        let enforced = label(labels, "enforce").and_then(Level::parse);
        let minor = warn_version.or_else(|| version(labels, "enforce-version")).unwrap_or(LATEST);
        Policy::new(enforced.unwrap_or(Level::Privileged), minor, labels)
    }

    /// Describes how a pod violates the policy: `"baseline:latest": host namespaces (hostNetwork=true)`.
    fn violation(&self, pod: &Value) -> Option<String> {
        let found = self.violations(pod);
        (!found.is_empty()).then(|| format!("\"{self}\": {}", describe(&found)))
    }
}

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.minor {
            LATEST => write!(f, "{}:latest", self.level),
            minor => write!(f, "{}:v1.{minor}", self.level),
        }
    }
}

fn label<'a>(labels: &'a Value, name: &str) -> Option<&'a str> {
    labels[format!("{LABEL_PREFIX}{name}")].as_str()
}

fn version(labels: &Value, name: &str) -> Option<Minor> {
    label(labels, name).and_then(parse_version)
}

/// Parses `latest` or `v1.N` into a minor version.
fn parse_version(text: &str) -> Option<Minor> {
    if text == "latest" {
        return Some(LATEST);
    }
    let minor = text.strip_prefix("v1.")?;
    let plain =
        minor.bytes().all(|b| b.is_ascii_digit()) && (minor == "0" || !minor.starts_with('0'));
    minor.parse().ok().filter(|minor| plain && *minor != LATEST)
}

/// Whether a pod update needs to be checked again. All other fields that the checks read are immutable.
fn is_significant(new: &Value, old: &Value) -> bool {
    fn containers<'a>(pod: &'a Value, list: &str) -> &'a [Value] {
        pod["spec"][list].as_array().map_or(&[], Vec::as_slice)
    }
    let annotated =
        |key: &str| new["metadata"]["annotations"][key] != old["metadata"]["annotations"][key];
    let differs = |(a, b): (&Value, &Value)| {
        let name = a["name"].as_str().unwrap_or("");
        a["name"] != b["name"]
            || a["image"] != b["image"]
            || annotated(&format!("{SECCOMP_CONTAINER_ANNOTATION_PREFIX}{name}"))
    };
    let lists = ["containers", "initContainers", "ephemeralContainers"];
    let mut lists = lists.map(|list| (containers(new, list), containers(old, list))).into_iter();
    annotated(SECCOMP_POD_ANNOTATION)
        || lists.any(|(new, old)| new.len() != old.len() || new.iter().zip(old).any(differs))
}

/// The namespace's new enforced policy, if this update may make it stricter.
fn stricter(a: &Attributes<'_>) -> Option<Policy> {
    if a.operation != Operation::Update {
        return None;
    }
    let of = |namespace: &Value| Policy::enforce(&namespace["metadata"]["labels"]);
    let new = of(&a.object);
    let old = of(a.old);
    let relaxed = new.minor == old.minor && new.level <= old.level;
    (new.level != Level::Privileged && !relaxed).then_some(new)
}

/// Warnings about the existing pods that violate the policy. Pods with the same violations are grouped.
fn existing_pods(view: &View, namespace: &str, policy: &Policy) -> Vec<String> {
    let pods: Vec<_> = view.range(&Scope::namespace("pods", namespace), None).collect();
    let mut alike: BTreeMap<String, (String, usize)> = BTreeMap::new();
    for object in pods.iter().take(MAX_PODS_CHECKED) {
        let Ok(pod) = serde_json::from_slice::<Value>(&object.json()) else { continue };
        let found = policy.violations(&pod);
        if !found.is_empty() {
            let reasons: Vec<&str> = found.iter().map(|(what, _)| *what).collect();
            let first = || (object.key.name.to_string(), 0);
            alike.entry(reasons.join(", ")).or_insert_with(first).1 += 1;
        }
    }
    let mut warnings = Vec::new();
    if pods.len() > MAX_PODS_CHECKED {
        warnings.push(format!(
            "new PodSecurity enforce level only checked against the first {MAX_PODS_CHECKED} of {} existing pods",
            pods.len()
        ));
    }
    if !alike.is_empty() {
        warnings.push(format!(
            "existing pods in namespace {namespace:?} violate the new PodSecurity enforce level \"{policy}\""
        ));
    }
    let mut each: Vec<String> = alike
        .into_iter()
        .map(|(reasons, (first, count))| match count {
            1 => format!("{first}: {reasons}"),
            2 => format!("{first} (and 1 other pod): {reasons}"),
            _ => format!("{first} (and {} other pods): {reasons}", count - 1),
        })
        .collect();
    each.sort();
    warnings.extend(each);
    warnings
}

/// Validates a namespace's PodSecurity labels. An update that leaves the errors unchanged is allowed.
fn check_labels(a: &Attributes<'_>) -> Result<(), ApiError> {
    let errors = label_errors(&a.object);
    if errors.is_empty() || a.operation == Operation::Update && errors == label_errors(a.old) {
        return Ok(());
    }
    Err(ApiError::invalid("", "Namespace", &a.name, &errors))
}

fn label_errors(namespace: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for mode in ["enforce", "audit", "warn"] {
        let mut check = |name: String, fits: &dyn Fn(&str) -> bool, detail: &str| {
            let value = label(&namespace["metadata"]["labels"], &name);
            if let Some(value) = value.filter(|value| !fits(value)) {
                errors.push(FieldError::Invalid {
                    path: format!("metadata.labels[{LABEL_PREFIX}{name}]"),
                    value: value.into(),
                    detail: detail.into(),
                });
            }
        };
        let levels = "must be one of privileged, baseline, restricted";
        check(mode.to_owned(), &|v| Level::parse(v).is_some(), levels);
        let versions = "must be \"latest\" or \"v1.x\"";
        check(format!("{mode}-version"), &|v| parse_version(v).is_some(), versions);
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn labels(pairs: &[(&str, &str)]) -> Value {
        pairs.iter().map(|(k, v)| (format!("{LABEL_PREFIX}{k}"), json!(v))).collect()
    }

    #[test]
    fn warn_level_defaults_to_the_enforce_level() {
        for (pairs, enforce, warn) in [
            (&[][..], "privileged:latest", "privileged:latest"),
            (&[("enforce", "baseline")], "baseline:latest", "baseline:latest"),
            (
                &[("enforce", "baseline"), ("enforce-version", "v1.30")],
                "baseline:v1.30",
                "baseline:v1.30",
            ),
            (
                &[("enforce", "baseline"), ("warn", "restricted"), ("enforce-version", "v1.30")],
                "baseline:v1.30",
                "restricted:latest",
            ),
            (&[("enforce", "nonsense")], "restricted:latest", "privileged:latest"),
            (&[("warn", "nonsense")], "privileged:latest", "privileged:latest"),
        ] {
            let labels = labels(pairs);
            let actual = [Policy::enforce(&labels), Policy::warn(&labels)].map(|p| p.to_string());
            assert_eq!(actual, [enforce, warn], "{pairs:?}");
        }
    }

    #[test]
    fn parse_version_accepts_only_latest_and_v1_minor() {
        for (text, expected) in
            [("latest", Some(LATEST)), ("v1.0", Some(0)), ("v1.36", Some(36)), ("v1.036", None)]
        {
            assert_eq!(parse_version(text), expected, "{text}");
        }
        for text in ["", "v1", "v1.", "v1.+3", "v2.1", "1.3", "v1.4294967295"] {
            assert_eq!(parse_version(text), None, "{text}");
        }
    }

    #[test]
    fn update_is_significant_only_if_it_changes_images_or_adds_containers() {
        let pod = json!({"spec": {"containers": [{"name": "c", "image": "a"}]}});
        let changed = |path: &str, value: Value| {
            let mut new = pod.clone();
            new["spec"][path] = value;
            is_significant(&new, &pod)
        };
        assert!(!changed("activeDeadlineSeconds", json!(5)));
        assert!(changed("containers", json!([{"name": "c", "image": "b"}])));
        assert!(changed("ephemeralContainers", json!([{"name": "d", "image": "a"}])));
    }
}
