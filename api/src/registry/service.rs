//! The registry entry of Service.

use super::access::{
    carry_over, child, default_to, existing, get, int, items, items_mut, len, name_cell, remove,
    text, unset,
};
use super::age::age_cell;
use super::builder::define;
use super::field::{ErrorList, Path};
use super::print::{labels as shown_labels, or_none};
use super::{Kind, Strategy, Target, docker, metadata, names, pod};
use crate::error::FieldError;
use crate::family::Family;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use serde_json::{Map, Value, json};
use std::net::IpAddr;

/// The default session affinity timeout.
const DEFAULT_AFFINITY_SECONDS: i64 = 10_800;
const MAX_AFFINITY_SECONDS: i64 = 86_400;
const SPEC: Path<'static> = Path::root("spec");
const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];
const TYPES: &[&str] = &["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"];
const TRAFFIC_POLICIES: &[&str] = &["Cluster", "Local"];

pub(super) fn entries() -> Vec<Kind> {
    let service = define::<Service>()
        .created_by_update()
        .returns_deleted_object()
        .short_names(&["svc"])
        .categories(&["all"])
        .columns(&[
            ("Name", "string", 0),
            ("Type", "string", 0),
            ("Cluster-IP", "string", 0),
            ("External-IP", "string", 0),
            ("Port(s)", "string", 0),
            ("Age", "string", 0),
            ("Selector", "string", 1),
        ])
        .selectable(&["spec.clusterIP", "spec.type"])
        .subresource_of(
            "proxy",
            &["create", "delete", "get", "patch", "update"],
            ("", "v1", "ServiceProxyOptions"),
        )
        .status()
        .build(ServiceRules);
    vec![service]
}

/// Whether the Service's type has a cluster IP.
fn has_cluster_ip(spec: &Value) -> bool {
    text(spec, "type") != "ExternalName"
}

/// Whether the Service's type can have node ports.
fn may_have_node_ports(spec: &Value) -> bool {
    matches!(text(spec, "type"), "NodePort" | "LoadBalancer")
}

fn allocates_node_ports(spec: &Value) -> bool {
    match text(spec, "type") {
        "NodePort" => true,
        "LoadBalancer" => spec.get("allocateLoadBalancerNodePorts") != Some(&Value::Bool(false)),
        _ => false,
    }
}

fn reachable_from_outside(spec: &Value) -> bool {
    match text(spec, "type") {
        "NodePort" | "LoadBalancer" => true,
        "ClusterIP" => len(spec, "externalIPs") > 0,
        _ => false,
    }
}

fn needs_health_check(spec: &Value) -> bool {
    text(spec, "type") == "LoadBalancer" && text(spec, "externalTrafficPolicy") == "Local"
}

struct ServiceRules;

impl Strategy for ServiceRules {
    fn default(&self, object: &mut Value) {
        balancer_modes(object);
        let Some(spec) = child(object, "spec") else { return };
        default_to(spec, "type", "ClusterIP");
        affinity(spec);
        for port in items_mut(spec, "ports") {
            default_to(port, "protocol", "TCP");
            if unset(port, "targetPort") || int(port, "targetPort") == Some(0) {
                port["targetPort"] = port.get("port").cloned().unwrap_or_default();
            }
        }
        if reachable_from_outside(spec) {
            default_to(spec, "externalTrafficPolicy", "Cluster");
        }
        if text(spec, "type") == "LoadBalancer" {
            default_to(spec, "allocateLoadBalancerNodePorts", true);
        }
        if has_cluster_ip(spec) {
            default_to(spec, "internalTrafficPolicy", "Cluster");
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        object["status"] = json!({"loadBalancer": {}});
        if let Some(spec) = existing(object, "spec") {
            addresses(spec);
            family_policy(spec);
        }
    }

    fn prepare_update(&self, target: Target, new: &mut Value, old: &Value) {
        match target {
            Target::Status => carry_over(new, old, "spec"),
            _ => {
                carry_over(new, old, "status");
                if let (Some(spec), Some(old)) = (existing(new, "spec"), old.get("spec")) {
                    addresses(spec);
                    keep_allocated(spec, old);
                    drop_unneeded(spec, old);
                    release_secondary(spec, old);
                    family_policy(spec);
                }
                if new["spec"]["type"] != "LoadBalancer"
                    && let Some(status) = child(new, "status")
                {
                    status["loadBalancer"] = Map::new().into();
                }
            }
        }
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate(object, names::dns_label);
        body(&mut errors, object);
        docker::service(&mut errors, object);
        errors.0
    }

    fn validate_update(&self, target: Target, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate_update(new, old);
        docker::service(&mut errors, new);
        if target == Target::Status {
            load_balancer_status(&mut errors, new, old);
            return errors.0;
        }
        let none = Value::Null;
        let now = new.get("spec").unwrap_or(&none);
        let before = old.get("spec").unwrap_or(&none);
        if has_cluster_ip(now) && has_cluster_ip(before) && !text(before, "clusterIP").is_empty() {
            let path = SPEC.field("clusterIPs");
            let first = |spec: &Value| spec.pointer("/clusterIPs/0").cloned();
            let kept = first(before).or_else(|| get(before, "clusterIP").cloned());
            let wanted = first(now).or_else(|| get(now, "clusterIP").cloned());
            if wanted != kept {
                let detail = "may not change once set";
                let list = get(now, "clusterIPs").cloned().unwrap_or_default();
                errors.invalid(&path.index(0), list, detail);
            }
            let second = [now, before].map(|spec| spec.pointer("/clusterIPs/1"));
            if matches!(second, [Some(wanted), Some(kept)] if wanted != kept) {
                errors.invalid(
                    &path.index(1),
                    now["clusterIPs"].clone(),
                    "may not change once set",
                );
            }
        }
        let both = |holds: fn(&Value) -> bool| holds(now) && holds(before);
        let class = &now["loadBalancerClass"];
        if both(|spec| spec["type"] == "LoadBalancer") && *class != before["loadBalancerClass"] {
            errors.invalid(
                &SPEC.field("loadBalancerClass"),
                class.clone(),
                "may not change once set",
            );
        }
        body(&mut errors, new);
        errors.0
    }

    fn selectable_values(&self, object: &Value) -> Vec<String> {
        let none = Value::Null;
        let spec = object.get("spec").unwrap_or(&none);
        vec![text(spec, "clusterIP").into(), text(spec, "type").into()]
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let none = Value::Null;
        let spec = object.get("spec").unwrap_or(&none);
        let ports: Vec<String> = items(spec, "ports").map(|(_, p)| shown_port(p)).collect();
        let first = spec.pointer("/clusterIPs/0").and_then(Value::as_str);
        vec![
            name_cell(object),
            text(spec, "type").into(),
            or_none(first.unwrap_or(text(spec, "clusterIP"))),
            external(object, spec).into(),
            or_none(&ports.join(",")),
            age_cell(object, now),
            shown_labels(spec.get("selector")).into(),
        ]
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::first(names::dns_label(name))
    }
}

/// Defaults the `ipMode` of load balancer addresses to `VIP`, which nodes may serve directly.
fn balancer_modes(object: &mut Value) {
    let is_balanced = object.pointer("/spec/type").is_some_and(|kind| kind == "LoadBalancer");
    if !is_balanced {
        return;
    }
    let Some(balancer) = object.pointer_mut("/status/loadBalancer") else { return };
    let entries = items_mut(balancer, "ingress");
    for entry in entries.filter(|entry| !text(entry, "ip").is_empty()) {
        default_to(entry, "ipMode", "VIP");
    }
}

fn affinity(spec: &mut Value) {
    default_to(spec, "sessionAffinity", "None");
    if text(spec, "sessionAffinity") == "None" {
        remove(spec, "sessionAffinityConfig");
        return;
    }
    let client = child(spec, "sessionAffinityConfig").and_then(|config| child(config, "clientIP"));
    if let Some(client) = client {
        default_to(client, "timeoutSeconds", DEFAULT_AFFINITY_SECONDS);
    }
}

/// Canonicalizes an IP address: IPv6 has many spellings, and Services are indexed by the text.
fn canonical(address: &mut Value) {
    if let Some(ip) = address.as_str().and_then(|text| text.parse::<IpAddr>().ok()) {
        *address = ip.to_string().into();
    }
}

/// Keeps `clusterIP` and the first of `clusterIPs` in sync.
fn addresses(spec: &mut Value) {
    if !has_cluster_ip(spec) {
        remove(spec, "internalTrafficPolicy");
        return;
    }
    spec.get_mut("clusterIP").into_iter().for_each(canonical);
    spec.get_mut("clusterIPs")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
        .for_each(canonical);
    let single = text(spec, "clusterIP").to_owned();
    let first = spec.pointer("/clusterIPs/0").and_then(Value::as_str).map(str::to_owned);
    match (single.as_str(), first) {
        ("", Some(first)) => spec["clusterIP"] = first.into(),
        ("", None) => {}
        (single, None) => spec["clusterIPs"] = json!([single]),
        _ => {}
    }
}

/// Defaults `ipFamilyPolicy`. A headless Service without a selector may have endpoints of any IP family. The API server
/// derives `ipFamilies`, because they depend on the cluster.
fn family_policy(spec: &mut Value) {
    if has_cluster_ip(spec) {
        let any = text(spec, "clusterIP") == "None" && len(spec, "selector") == 0;
        default_to(spec, "ipFamilyPolicy", if any { "RequireDualStack" } else { "SingleStack" });
    }
}

/// Drops the secondary IP family if an update changes only the policy to `SingleStack`.
fn release_secondary(spec: &mut Value, old: &Value) {
    if text(spec, "ipFamilyPolicy") != "SingleStack" {
        return;
    }
    for key in ["clusterIPs", "ipFamilies"] {
        let unchanged = spec.get_mut(key).filter(|list| old.get(key) == Some(list));
        if let Some(list) = unchanged.and_then(Value::as_array_mut) {
            list.truncate(1);
        }
    }
}

/// Keeps the allocated values that an update omits.
fn keep_allocated(spec: &mut Value, old: &Value) {
    if has_cluster_ip(spec) && has_cluster_ip(old) && text(spec, "clusterIP").is_empty() {
        for key in ["clusterIP", "clusterIPs"] {
            carry_over(spec, old, key);
        }
    }
    if has_cluster_ip(spec) && has_cluster_ip(old) {
        // A client that knows only `clusterIP` does not intend to change the secondary address.
        let names_first =
            len(spec, "clusterIPs") == 1 && spec["clusterIPs"][0] == old["clusterIPs"][0];
        if names_first && len(spec, "ipFamilies") == 0 {
            carry_over(spec, old, "clusterIPs");
        }
        for key in ["ipFamilies", "ipFamilyPolicy"] {
            if len(spec, key) == 0 && unset_or_list(spec, key) {
                carry_over(spec, old, key);
            }
        }
    }
    if allocates_node_ports(spec) && allocates_node_ports(old) {
        keep_node_ports(spec, old);
    }
    if needs_health_check(spec)
        && needs_health_check(old)
        && int(spec, "healthCheckNodePort").unwrap_or(0) == 0
    {
        carry_over(spec, old, "healthCheckNodePort");
    }
}

fn unset_or_list(spec: &Value, key: &str) -> bool {
    unset(spec, key) || spec.get(key).is_some_and(Value::is_array)
}

fn node_port(port: &Value) -> i64 {
    int(port, "nodePort").unwrap_or(0)
}

/// Keeps node ports by port name, unless the new ports already use the number.
fn keep_node_ports(spec: &mut Value, old: &Value) {
    let wanted: Vec<i64> =
        items(spec, "ports").map(|(_, p)| node_port(p)).filter(|n| *n > 0).collect();
    let mut used: Vec<i64> = wanted;
    for port in items_mut(spec, "ports").filter(|p| node_port(p) == 0) {
        let name = text(port, "name");
        let before = items(old, "ports").find(|(_, p)| text(p, "name") == name);
        let number = before.map_or(0, |(_, p)| node_port(p));
        if number > 0 && !used.contains(&number) {
            used.push(number);
            port["nodePort"] = number.into();
        }
    }
}

/// On a change of type, drops the fields that only the old type uses, unless the update also changed them.
fn drop_unneeded(spec: &mut Value, old: &Value) {
    let same = |spec: &Value, key: &str| spec.get(key) == old.get(key);
    if has_cluster_ip(old)
        && !has_cluster_ip(spec)
        && (same(spec, "clusterIP") || unset(spec, "clusterIP"))
    {
        for key in ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
            remove(spec, key);
        }
    }
    if may_have_node_ports(old) && !may_have_node_ports(spec) {
        let before: Vec<i64> = items(old, "ports").map(|(_, p)| node_port(p)).collect();
        for port in items_mut(spec, "ports").filter(|p| before.contains(&node_port(p))) {
            remove(port, "nodePort");
        }
    }
    if !reachable_from_outside(spec) && same(spec, "externalTrafficPolicy") {
        remove(spec, "externalTrafficPolicy");
    }
    if !needs_health_check(spec) && same(spec, "healthCheckNodePort") {
        remove(spec, "healthCheckNodePort");
    }
    if text(spec, "type") != "LoadBalancer" {
        for key in ["allocateLoadBalancerNodePorts", "loadBalancerClass"] {
            if same(spec, key) {
                remove(spec, key);
            }
        }
    }
}

fn body(errors: &mut ErrorList, object: &Value) {
    let none = Value::Null;
    let spec = object.get("spec").unwrap_or(&none);
    let headless = text(spec, "clusterIP") == "None";
    if len(spec, "ports") == 0 && !headless && has_cluster_ip(spec) {
        errors.required(&SPEC.field("ports"), "");
    }
    by_type(errors, spec, headless);
    ports(errors, spec);
    metadata::labels(errors, &SPEC.field("selector"), spec.get("selector"));
    session(errors, spec);
    cluster_ips(errors, spec);
    outside(errors, spec);
    errors.one_of(&SPEC.field("type"), text(spec, "type"), TYPES);
    duplicates(errors, spec);
    policies(errors, spec);
}

fn by_type(errors: &mut ErrorList, spec: &Value, headless: bool) {
    let path = SPEC.field("clusterIPs");
    match text(spec, "type") {
        kind @ ("LoadBalancer" | "NodePort") if headless => {
            let detail = format!("may not be set to 'None' for {kind} services");
            errors.invalid(&path.index(0), "None", detail);
        }
        "ExternalName" => {
            if len(spec, "clusterIPs") > 0 || !text(spec, "clusterIP").is_empty() {
                errors.forbidden(&path, "may not be set for ExternalName services");
            }
            for key in ["ipFamilies", "ipFamilyPolicy"] {
                if len(spec, key) > 0 || !text(spec, key).is_empty() {
                    errors.forbidden(&SPEC.field(key), "may not be set for ExternalName services");
                }
            }
            let name = text(spec, "externalName");
            let path = SPEC.field("externalName");
            // A trailing dot is valid: the name is used in a CNAME record as is.
            let plain = name.strip_suffix('.').unwrap_or(name);
            if name.is_empty() {
                errors.required(&path, "");
            } else {
                errors.each(&path, name, names::dns_subdomain(plain));
            }
        }
        _ => {}
    }
}

fn ports(errors: &mut ErrorList, spec: &Value) {
    let list = SPEC.field("ports");
    let many = len(spec, "ports") > 1;
    let mut seen = Vec::new();
    for (index, port) in items(spec, "ports") {
        let path = list.index(index);
        let name = text(port, "name");
        if name.is_empty() && many {
            errors.required(&path.field("name"), "");
        } else if !name.is_empty() {
            errors.each(&path.field("name"), name, names::dns_label(name));
            if seen.contains(&name) {
                errors.duplicate(&path.field("name"), name);
            }
            seen.push(name);
        }
        errors.within(&path.field("port"), int(port, "port").unwrap_or(0), 1, 65535);
        errors.one_of(&path.field("protocol"), text(port, "protocol"), PROTOCOLS);
        pod::port(errors, &path.field("targetPort"), get(port, "targetPort"));
        let protocol = text(port, "appProtocol");
        if !protocol.is_empty() {
            errors.each(&path.field("appProtocol"), protocol, names::label_key(protocol));
        }
        if text(spec, "type") == "ClusterIP" && node_port(port) != 0 {
            let detail = "may not be used when `type` is 'ClusterIP'";
            errors.forbidden(&path.field("nodePort"), detail);
        }
    }
}

fn session(errors: &mut ErrorList, spec: &Value) {
    let kind = text(spec, "sessionAffinity");
    errors.one_of(&SPEC.field("sessionAffinity"), kind, &["ClientIP", "None"]);
    if kind == "ClientIP" {
        let seconds = spec.pointer("/sessionAffinityConfig/clientIP/timeoutSeconds");
        let seconds = seconds.and_then(Value::as_i64).unwrap_or(DEFAULT_AFFINITY_SECONDS);
        if !(1..=MAX_AFFINITY_SECONDS).contains(&seconds) {
            let path = SPEC.field("sessionAffinityConfig");
            let path = path.field("clientIP");
            let detail = format!("must be greater than 0 and less than {MAX_AFFINITY_SECONDS}");
            errors.invalid(&path.field("timeoutSeconds"), seconds, detail);
        }
    }
}

fn cluster_ips(errors: &mut ErrorList, spec: &Value) {
    let list = SPEC.field("clusterIPs");
    let single = text(spec, "clusterIP");
    if len(spec, "clusterIPs") > 0 {
        let first = spec.pointer("/clusterIPs/0").and_then(Value::as_str).unwrap_or("");
        if first != single {
            let detail = "first value must match `clusterIP`";
            errors.invalid(&list, spec["clusterIPs"].clone(), detail);
        }
    }
    for (index, ip) in items(spec, "clusterIPs") {
        let ip = ip.as_str().unwrap_or("");
        if ip == "None" && index == 0 {
            if len(spec, "clusterIPs") > 1 {
                errors.invalid(
                    &list,
                    spec["clusterIPs"].clone(),
                    "'None' must be the first and only value",
                );
            }
            continue;
        }
        errors.each(&list.index(index), ip, names::ip(ip));
        let named = spec["ipFamilies"][index].as_str().and_then(Family::named);
        if let Some(named) = named.filter(|named| ip.parse().map(Family::of) == Ok(named.other())) {
            let detail =
                format!("expected an {named} address as indicated by `ipFamilies[{index}]`");
            errors.invalid(&list.index(index), ip, detail);
        }
    }
    let family = |index: usize| spec["clusterIPs"][index].as_str()?.parse().map(Family::of).ok();
    if family(1).is_some() && family(0) == family(1) {
        let detail = "may specify no more than one IP for each IP family";
        errors.invalid(&list, spec["clusterIPs"].clone(), detail);
    }
    if len(spec, "clusterIPs") > 2 {
        errors.invalid(&list, spec["clusterIPs"].clone(), "may only hold up to 2 values");
    }
    let families = SPEC.field("ipFamilies");
    for (index, family) in items(spec, "ipFamilies") {
        let family = family.as_str().unwrap_or("");
        errors.one_of(&families.index(index), family, &["IPv4", "IPv6"]);
        if items(spec, "ipFamilies").take(index).any(|(_, before)| before == family) {
            errors.duplicate(&families.index(index), family);
        }
    }
    let policy = text(spec, "ipFamilyPolicy");
    let known = &["SingleStack", "PreferDualStack", "RequireDualStack"];
    if !policy.is_empty() && !known.contains(&policy) {
        errors.not_supported(&SPEC.field("ipFamilyPolicy"), policy, known);
    }
}

fn outside(errors: &mut ErrorList, spec: &Value) {
    let list = SPEC.field("externalIPs");
    for (index, ip) in items(spec, "externalIPs") {
        let ip = ip.as_str().unwrap_or("");
        let wrong = names::ip(ip);
        let local = ip.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified());
        if wrong.is_empty() && local {
            let detail = "may not be in the loopback range (127.0.0.0/8, ::1/128)";
            errors.invalid(&list.index(index), ip, detail);
        }
        errors.each(&list.index(index), ip, wrong);
    }
    if text(spec, "type") != "LoadBalancer" {
        let keys =
            ["loadBalancerSourceRanges", "allocateLoadBalancerNodePorts", "loadBalancerClass"];
        errors.forbidden_fields(
            &SPEC,
            spec,
            &keys,
            "may only be used when `type` is 'LoadBalancer'",
        );
    }
    errors.optional_name(&SPEC, spec, "loadBalancerClass", names::label_key);
    let list = SPEC.field("loadBalancerSourceRanges");
    for (index, range) in items(spec, "loadBalancerSourceRanges") {
        let range = range.as_str().unwrap_or("");
        errors.each(&list.index(index), range, names::cidr(range.trim()));
    }
}

fn duplicates(errors: &mut ErrorList, spec: &Value) {
    let list = SPEC.field("ports");
    let mut node_ports = Vec::new();
    let mut numbers = Vec::new();
    for (index, port) in items(spec, "ports") {
        let path = list.index(index);
        let protocol = text(port, "protocol");
        let node = node_port(port);
        let number = int(port, "port").unwrap_or(0);
        if node != 0 && node_ports.contains(&(protocol, node)) {
            errors.duplicate(&path.field("nodePort"), node);
        }
        node_ports.push((protocol, node));
        if numbers.contains(&(protocol, number)) {
            let mut shown = Map::new();
            shown.insert("protocol".into(), protocol.into());
            shown.insert("port".into(), number.into());
            errors.duplicate(&path, shown);
        }
        numbers.push((protocol, number));
    }
}

fn policies(errors: &mut ErrorList, spec: &Value) {
    let path = SPEC.field("externalTrafficPolicy");
    let policy = text(spec, "externalTrafficPolicy");
    if !reachable_from_outside(spec) {
        if !policy.is_empty() {
            let detail = "may only be set for externally-accessible services";
            errors.invalid(&path, policy, detail);
        }
    } else {
        errors.one_of(&path, policy, TRAFFIC_POLICIES);
    }
    let health = int(spec, "healthCheckNodePort").unwrap_or(0);
    if health != 0 && !needs_health_check(spec) {
        let detail =
            "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'";
        errors.invalid(&SPEC.field("healthCheckNodePort"), health, detail);
    }
    if has_cluster_ip(spec) {
        let policy = text(spec, "internalTrafficPolicy");
        errors.one_of(&SPEC.field("internalTrafficPolicy"), policy, TRAFFIC_POLICIES);
    }
    if let Some(preference) = get(spec, "trafficDistribution").and_then(Value::as_str) {
        let known = &["PreferClose", "PreferSameNode", "PreferSameZone"];
        errors.one_of(&SPEC.field("trafficDistribution"), preference, known);
    }
}

fn load_balancer_status(errors: &mut ErrorList, object: &Value, old: &Value) {
    let root = Path::root("status");
    let path = root.field("loadBalancer");
    let list = path.field("ingress");
    let ingress = object.pointer("/status/loadBalancer");
    let is_balanced = object.pointer("/spec/type").is_some_and(|kind| kind == "LoadBalancer");
    let is_new = ingress != old.pointer("/status/loadBalancer");
    if !is_balanced && is_new && ingress.is_some_and(|l| items(l, "ingress").next().is_some()) {
        errors.forbidden(&list, "may only be used when `spec.type` is \"LoadBalancer\"");
    }
    for (index, entry) in ingress.into_iter().flat_map(|l| items(l, "ingress")) {
        let path = list.index(index);
        let ip = text(entry, "ip");
        let host = text(entry, "hostname");
        if !ip.is_empty() {
            errors.each(&path.field("ip"), ip, names::ip(ip));
        }
        if ip.is_empty() {
            errors.forbidden_fields(
                &path,
                entry,
                &["ipMode"],
                "may not be specified when `ip` is not set",
            );
        }
        errors.optional_enum(&path, entry, "ipMode", &["Proxy", "VIP"]);
        if host.parse::<IpAddr>().is_ok() {
            let detail = "must be a DNS name, not an IP address";
            errors.invalid(&path.field("hostname"), host, detail);
        } else if !host.is_empty() {
            errors.each(&path.field("hostname"), host, names::dns_subdomain(host));
        }
    }
}

fn shown_port(port: &Value) -> String {
    let number = int(port, "port").unwrap_or(0);
    let protocol = text(port, "protocol");
    match node_port(port) {
        0 => format!("{number}/{protocol}"),
        node => format!("{number}:{node}/{protocol}"),
    }
}

/// The `External-IP` column.
fn external(object: &Value, spec: &Value) -> String {
    let joined = |list: Vec<&str>, none: &str| {
        if list.is_empty() { none.to_owned() } else { list.join(",") }
    };
    let own: Vec<&str> = items(spec, "externalIPs").filter_map(|(_, ip)| ip.as_str()).collect();
    match text(spec, "type") {
        "ClusterIP" | "NodePort" => joined(own, "<none>"),
        "LoadBalancer" => {
            let ingress = object.pointer("/status/loadBalancer").unwrap_or(&Value::Null);
            let given = items(ingress, "ingress").map(|(_, entry)| match text(entry, "ip") {
                "" => text(entry, "hostname"),
                ip => ip,
            });
            joined(given.filter(|a| !a.is_empty()).chain(own).collect(), "<pending>")
        }
        "ExternalName" => text(spec, "externalName").into(),
        _ => "<unknown>".into(),
    }
}
