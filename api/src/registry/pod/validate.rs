//! Validates a pod's spec.

use super::container::{Context, ephemeral_containers, init_containers, main_containers};
use super::volume::volumes;
use super::{resource_claims, resources, schedule, security};
use crate::registry::access::{flag, get, int, items, len, text};
use crate::registry::field::{ErrorList, NameRule, Path};
use crate::registry::{metadata, names};
use serde_json::Value;

const MAX_INT32: i64 = 2_147_483_647;
const DNS_POLICIES: &[&str] = &["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"];
const RESTART_POLICIES: &[&str] = &["Always", "OnFailure", "Never"];
/// The limits of libc's resolver.
const MAX_NAMESERVERS: usize = 3;
const MAX_SEARCH_PATHS: usize = 32;
const MAX_SEARCH_BYTES: usize = 2048;
/// The kernel's limit on the length of a hostname.
const MAX_HOSTNAME_BYTES: usize = 64;

/// Validates the spec of a pod or pod template.
pub(super) fn spec(errors: &mut ErrorList, path: &Path<'_>, spec: &Value, is_pod: bool) {
    let valid_volumes = volumes(errors, &path.field("volumes"), spec, is_pod);
    let context = Context { volumes: &valid_volumes, spec, is_pod };
    main_containers(errors, &context, &path.field("containers"), spec);
    init_containers(errors, &context, &path.field("initContainers"), spec);
    ephemeral_containers(errors, &context, &path.field("ephemeralContainers"), spec);
    errors.one_of(&path.field("restartPolicy"), text(spec, "restartPolicy"), RESTART_POLICIES);
    errors.one_of(&path.field("dnsPolicy"), text(spec, "dnsPolicy"), DNS_POLICIES);
    metadata::labels(errors, &path.field("nodeSelector"), spec.get("nodeSelector"));
    security::pod(errors, path, spec);
    resources::pod_level(errors, path, spec);
    if let Some(affinity) = get(spec, "affinity") {
        schedule::affinity(errors, &path.field("affinity"), affinity);
    }
    dns_config(errors, &path.field("dnsConfig"), spec);
    hostname_override(errors, path, spec);
    gates(errors, path, spec);
    resource_claims::check(errors, path, spec);
    names_of_others(errors, path, spec);
    if let Some(deadline) = int(spec, "activeDeadlineSeconds") {
        errors.within(&path.field("activeDeadlineSeconds"), deadline, 1, MAX_INT32);
    }
    schedule::tolerations(errors, &path.field("tolerations"), spec);
    host_aliases(errors, &path.field("hostAliases"), spec);
    schedule::topology_spread(errors, &path.field("topologySpreadConstraints"), spec);
    if let Some(policy) = get(spec, "preemptionPolicy").and_then(Value::as_str) {
        let known = &["Never", "PreemptLowerPriority"];
        errors.one_of(&path.field("preemptionPolicy"), policy, known);
    }
}

fn names_of_others(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    let rules: [(&str, NameRule); 6] = [
        ("serviceAccountName", names::dns_subdomain),
        ("nodeName", names::dns_subdomain),
        ("hostname", names::dns_label),
        ("subdomain", names::dns_label),
        ("priorityClassName", names::dns_subdomain),
        ("runtimeClassName", names::dns_subdomain),
    ];
    for (key, rule) in rules {
        errors.optional_name(path, spec, key, rule);
    }
}

fn hostname_override(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    let Some(name) = get(spec, "hostnameOverride").and_then(Value::as_str) else { return };
    let path = path.field("hostnameOverride");
    for key in ["setHostnameAsFQDN", "hostNetwork"].into_iter().filter(|key| flag(spec, key)) {
        errors.forbidden(&path, format!("may not be specified when {key} is true"));
    }
    if name.len() > MAX_HOSTNAME_BYTES {
        errors.too_long(&path, MAX_HOSTNAME_BYTES);
    }
    errors.each(&path, name, names::dns_subdomain(name));
}

fn gates(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    let list = path.field("readinessGates");
    for (index, gate) in items(spec, "readinessGates") {
        let kind = text(gate, "conditionType");
        errors.each(&list.index(index).field("conditionType"), kind, names::label_key(kind));
    }
    let list = path.field("schedulingGates");
    let mut seen = Vec::new();
    for (index, gate) in items(spec, "schedulingGates") {
        let name = text(gate, "name");
        let path = list.index(index);
        errors.each(&path, name, names::label_key(name));
        if seen.contains(&name) {
            errors.duplicate(&path, name);
        }
        seen.push(name);
    }
}

fn dns_config(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    let config = get(spec, "dnsConfig");
    if text(spec, "dnsPolicy") == "None" {
        match config {
            None => {
                return errors.required(path, "must provide `dnsConfig` when `dnsPolicy` is None");
            }
            Some(config) if len(config, "nameservers") == 0 => {
                let detail = "must provide at least one DNS nameserver when `dnsPolicy` is None";
                return errors.required(&path.field("nameservers"), detail);
            }
            Some(_) => {}
        }
    }
    let Some(config) = config else { return };
    let list = path.field("nameservers");
    if len(config, "nameservers") > MAX_NAMESERVERS {
        let detail = format!("must not have more than {MAX_NAMESERVERS} nameservers");
        errors.invalid(&list, config["nameservers"].clone(), detail);
    }
    for (index, server) in items(config, "nameservers") {
        let server = server.as_str().unwrap_or("");
        errors.each(&list.index(index), server, names::ip(server));
    }
    searches(errors, &path.field("searches"), config);
    let list = path.field("options");
    for (index, option) in items(config, "options") {
        if text(option, "name").is_empty() {
            errors.required(&list.index(index), "must not be empty");
        }
    }
}

fn searches(errors: &mut ErrorList, path: &Path<'_>, config: &Value) {
    let count = len(config, "searches");
    if count > MAX_SEARCH_PATHS {
        let detail = format!("must not have more than {MAX_SEARCH_PATHS} search paths");
        errors.invalid(path, config["searches"].clone(), detail);
    }
    let bytes: usize = items(config, "searches").map(|(_, s)| s.as_str().map_or(0, str::len)).sum();
    if bytes + count.saturating_sub(1) > MAX_SEARCH_BYTES {
        let detail = format!(
            "must not have more than {MAX_SEARCH_BYTES} characters (including spaces) in the search list"
        );
        errors.invalid(path, config["searches"].clone(), detail);
    }
    for (index, search) in items(config, "searches") {
        let search = search.as_str().unwrap_or("");
        let plain = search.strip_suffix('.').unwrap_or(search);
        if search != "." {
            // A label may begin with and contain underscores, as in `_ldap._tcp`.
            let labels = plain.split('.').map(|label| label.strip_prefix('_').unwrap_or(label));
            let wrong =
                names::dns_subdomain(&labels.collect::<Vec<_>>().join(".").replace('_', "-"));
            errors.each(&path.index(index), search, wrong);
        }
    }
}

fn host_aliases(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    for (index, alias) in items(spec, "hostAliases") {
        let path = path.index(index);
        let ip = text(alias, "ip");
        errors.each(&path.field("ip"), ip, names::ip(ip));
        let list = path.field("hostnames");
        for (index, name) in items(alias, "hostnames") {
            let name = name.as_str().unwrap_or("");
            errors.each(&list.index(index), name, names::dns_subdomain(name));
        }
    }
}

/// The checks that apply to a pod but not to a template.
pub(super) fn pod_only(errors: &mut ErrorList, object: &Value) {
    let annotations = object.get("metadata").and_then(|m| get(m, "annotations"));
    let mirror = annotations.and_then(|a| get(a, "kubernetes.io/config.mirror"));
    let spec = object.get("spec").unwrap_or(&Value::Null);
    if let Some(value) = mirror
        && text(spec, "nodeName").is_empty()
    {
        let root = Path::root("metadata");
        let list = root.field("annotations");
        let path = list.key("kubernetes.io/config.mirror");
        errors.invalid(
            &path,
            value.clone(),
            "must set spec.nodeName if mirror pod annotation is set",
        );
    }
    if len(spec, "schedulingGates") > 0 && !text(spec, "nodeName").is_empty() {
        let detail = "cannot be set until all schedulingGates have been cleared";
        errors.forbidden(&Path::root("spec").field("nodeName"), detail);
    }
}
