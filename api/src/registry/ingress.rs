//! The registry entries of Ingress and IngressClass.

use super::access::{default_to, existing, get, int, items, len, text};
use super::builder::define;
use super::field::{ErrorList, Path};
use super::print::or_none;
use super::rules::{Rules, spec, status};
use super::{Kind, names};
use crate::object::annotation;
use jiff::Timestamp;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::IpAddr;

const SPEC: Path<'static> = Path::root("spec");
const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";
const DEPRECATED_CLASS: &str = "annotation \"kubernetes.io/ingress.class\" is deprecated, please use 'spec.ingressClassName' instead";
const PATH_TYPES: &[&str] = &["Exact", "ImplementationSpecific", "Prefix"];
const SCOPES: &[&str] = &["Cluster", "Namespace"];
const DOMAIN_PATH: &str = "must be a domain-prefixed path (such as \"acme.io/foo\")";
const MAX_CONTROLLER_LEN: usize = 250;
/// The maximum number of hosts in a table row.
const MAX_SHOWN_HOSTS: usize = 3;

pub(super) fn entries() -> Vec<Kind> {
    vec![ingress(), class()]
}

fn ingress() -> Kind {
    define::<Ingress>()
        .short_names(&["ing"])
        .columns(&[
            ("Name", "string", 0),
            ("Class", "string", 0),
            ("Hosts", "string", 0),
            ("Address", "string", 0),
            ("Ports", "string", 0),
            ("Age", "string", 0),
        ])
        .generation()
        .status()
        .rules(Rules {
            status: |_| json!({"loadBalancer": {}}),
            check,
            check_status: |errors, new, _| balancer(errors, status(new)),
            cells,
            warnings: |object| match annotation(object, CLASS_ANNOTATION) {
                "" => Vec::new(),
                _ => vec![DEPRECATED_CLASS.into()],
            },
            ..Rules::default()
        })
}

fn check(errors: &mut ErrorList, object: &Value) {
    let spec = spec(object);
    let own = annotation(object, CLASS_ANNOTATION);
    if !own.is_empty() && get(spec, "ingressClassName").is_some() {
        let metadata = Path::root("metadata");
        let annotations = metadata.field("annotations");
        let detail = "can not be set when the class field is also set";
        errors.invalid(&annotations.field(CLASS_ANNOTATION), own, detail);
    }
    let default = get(spec, "defaultBackend");
    if len(spec, "rules") == 0 && default.is_none() {
        let detail = "either `defaultBackend` or `rules` must be specified";
        let rules = spec.get("rules").cloned().unwrap_or_default();
        errors.invalid(&SPEC, rules, detail);
    }
    if let Some(default) = default {
        backend(errors, &SPEC.field("defaultBackend"), default);
    }
    let list = SPEC.field("rules");
    for (index, rule) in items(spec, "rules") {
        self::rule(errors, &list.index(index), rule);
    }
    let list = SPEC.field("tls");
    for (index, tls) in items(spec, "tls") {
        let path = list.index(index);
        let hosts = path.field("hosts");
        for (at, host) in items(tls, "hosts") {
            let host = host.as_str().unwrap_or("");
            errors.each(&hosts.index(at), host, host_errors(host));
        }
        let secret = text(tls, "secretName");
        if !secret.is_empty() {
            errors.each(&path.field("secretName"), secret, names::dns_subdomain(secret));
        }
    }
    if let Some(class) = get(spec, "ingressClassName").and_then(Value::as_str) {
        errors.each(&SPEC.field("ingressClassName"), class, names::dns_subdomain(class));
    }
}

fn host_errors(host: &str) -> Vec<String> {
    if host.contains('*') { names::wildcard_subdomain(host) } else { names::dns_subdomain(host) }
}

fn rule(errors: &mut ErrorList, path: &Path<'_>, rule: &Value) {
    let host = text(rule, "host");
    if !host.is_empty() {
        let path = path.field("host");
        if host.parse::<IpAddr>().is_ok() {
            errors.invalid(&path, host, "must be a DNS name, not an IP address");
        } else {
            errors.each(&path, host, host_errors(host));
        }
    }
    let Some(http) = get(rule, "http") else { return };
    let http_path = path.field("http");
    let list = http_path.field("paths");
    if len(http, "paths") == 0 {
        errors.required(&list, "");
    }
    for (index, one) in items(http, "paths") {
        let path = list.index(index);
        check_http_path(errors, &path, one);
        backend(errors, &path.field("backend"), get(one, "backend").unwrap_or(&Value::Null));
    }
}

fn check_http_path(errors: &mut ErrorList, path: &Path<'_>, one: &Value) {
    let type_path = path.field("pathType");
    let path = path.field("path");
    let value = text(one, "path");
    match text(one, "pathType") {
        "" => errors.required(&type_path, "pathType must be specified"),
        "Exact" | "Prefix" => {
            if !value.starts_with('/') {
                errors.invalid(&path, value, "must be an absolute path");
            }
            for inner in ["//", "/./", "/../", "%2f", "%2F"] {
                if value.contains(inner) {
                    errors.invalid(&path, value, format!("must not contain '{inner}'"));
                }
            }
            for end in ["/..", "/."] {
                if value.ends_with(end) {
                    errors.invalid(&path, value, format!("cannot end with '{end}'"));
                }
            }
        }
        "ImplementationSpecific" => {
            if !value.is_empty() && !value.starts_with('/') {
                errors.invalid(&path, value, "must be an absolute path");
            }
        }
        other => errors.not_supported(&type_path, other, PATH_TYPES),
    }
}

fn backend(errors: &mut ErrorList, path: &Path<'_>, backend: &Value) {
    match (get(backend, "resource"), get(backend, "service")) {
        (Some(_), Some(_)) => {
            errors.invalid(path, "", "cannot set both resource and service backends");
        }
        (Some(resource), None) => {
            let path = path.field("resource");
            for key in ["kind", "name"] {
                if text(resource, key).is_empty() {
                    errors.required(&path.field(key), "");
                }
            }
        }
        (None, Some(service)) => self::service(errors, path, service),
        (None, None) => errors.invalid(path, "", "resource or service backend is required"),
    }
}

fn service(errors: &mut ErrorList, path: &Path<'_>, service: &Value) {
    let service_path = path.field("service");
    let name = text(service, "name");
    if name.is_empty() {
        errors.required(&service_path.field("name"), "");
    } else {
        errors.each(&service_path.field("name"), name, names::dns_label(name));
    }
    let port_path = service_path.field("port");
    let port = get(service, "port").unwrap_or(&Value::Null);
    match (text(port, "name"), int(port, "number").unwrap_or(0)) {
        ("", 0) => errors.required(path, "port name or number is required"),
        ("", number) => {
            for wrong in names::port_number(number) {
                errors.invalid(&port_path.field("number"), number, wrong);
            }
        }
        (name, 0) => errors.each(&port_path.field("name"), name, names::port_name(name)),
        _ => errors.invalid(path, "", "cannot set both port name & port number"),
    }
}

/// Validates `status.loadBalancer`.
fn balancer(errors: &mut ErrorList, status: &Value) {
    let root = Path::root("status");
    let balancer = root.field("loadBalancer");
    let list = balancer.field("ingress");
    let points = get(status, "loadBalancer").unwrap_or(&Value::Null);
    for (index, point) in items(points, "ingress") {
        let path = list.index(index);
        let ip = text(point, "ip");
        let host = text(point, "hostname");
        if !ip.is_empty() {
            errors.each(&path.field("ip"), ip, names::ip(ip));
        }
        if !host.is_empty() {
            if host.parse::<IpAddr>().is_ok() {
                let detail = "must be a DNS name, not an IP address";
                errors.invalid(&path.field("hostname"), host, detail);
            } else {
                errors.each(&path.field("hostname"), host, names::dns_subdomain(host));
            }
        }
    }
}

fn cells(object: &Value, _now: Timestamp) -> Vec<Value> {
    let spec = spec(object);
    let class = match text(spec, "ingressClassName") {
        "" => annotation(object, CLASS_ANNOTATION),
        class => class,
    };
    let ports = if len(spec, "tls") > 0 { "80, 443" } else { "80" };
    vec![or_none(class), hosts(spec).into(), addresses(status(object)).into(), ports.into()]
}

fn hosts(spec: &Value) -> String {
    let all: Vec<&str> =
        items(spec, "rules").map(|(_, r)| text(r, "host")).filter(|h| !h.is_empty()).collect();
    match all.len() {
        0 => "*".into(),
        count if count > MAX_SHOWN_HOSTS => {
            format!("{} + {} more...", all[..MAX_SHOWN_HOSTS].join(","), count - MAX_SHOWN_HOSTS)
        }
        _ => all.join(","),
    }
}

fn addresses(status: &Value) -> String {
    let points = get(status, "loadBalancer").unwrap_or(&Value::Null);
    let all: BTreeSet<&str> = items(points, "ingress")
        .map(|(_, p)| if text(p, "ip").is_empty() { text(p, "hostname") } else { text(p, "ip") })
        .filter(|a| !a.is_empty())
        .collect();
    all.into_iter().collect::<Vec<_>>().join(",")
}

fn class() -> Kind {
    define::<IngressClass>()
        .columns(&[
            ("Name", "string", 0),
            ("Controller", "string", 0),
            ("Parameters", "string", 0),
            ("Age", "string", 0),
        ])
        .generation()
        .rules(Rules {
            default: |object| {
                if let Some(parameters) =
                    existing(object, "spec").and_then(|s| existing(s, "parameters"))
                {
                    default_to(parameters, "scope", "Cluster");
                }
            },
            check: check_class,
            check_change: |errors, new, old| {
                let controller = |class| get(spec(class), "controller");
                errors.immutable(&SPEC.field("controller"), controller(new), controller(old));
            },
            cells: |object, _| {
                let spec = spec(object);
                let parameters = get(spec, "parameters").map_or("<none>".into(), |p| {
                    let group = text(p, "apiGroup");
                    let dot = if group.is_empty() { "" } else { "." };
                    format!("{}{dot}{group}/{}", text(p, "kind"), text(p, "name"))
                });
                vec![text(spec, "controller").into(), parameters.into()]
            },
            ..Rules::default()
        })
}

fn check_class(errors: &mut ErrorList, object: &Value) {
    let spec = spec(object);
    let controller = text(spec, "controller");
    let path = SPEC.field("controller");
    if controller.len() > MAX_CONTROLLER_LEN {
        errors.too_long(&path, MAX_CONTROLLER_LEN);
    }
    match controller.split_once('/') {
        _ if controller.is_empty() => errors.required(&path, ""),
        Some((host, rest)) if !host.is_empty() && !rest.is_empty() => {
            errors.each(&path, controller, names::dns_subdomain(host));
        }
        _ => errors.invalid(&path, controller, DOMAIN_PATH),
    }
    let Some(parameters) = get(spec, "parameters") else { return };
    let path = SPEC.field("parameters");
    let group = text(parameters, "apiGroup");
    if !group.is_empty() {
        errors.each(&path.field("apiGroup"), group, names::dns_subdomain(group));
    }
    for key in ["kind", "name"] {
        if text(parameters, key).is_empty() {
            errors.required(&path.field(key), key_is_required(key));
        }
    }
    let namespace = get(parameters, "namespace").and_then(Value::as_str);
    match (text(parameters, "scope"), namespace) {
        ("", _) => errors.required(&path.field("scope"), ""),
        ("Namespace", None | Some("")) => {
            let detail = "`parameters.scope` is set to 'Namespace'";
            errors.required(&path.field("namespace"), detail);
        }
        ("Namespace", Some(name)) => {
            errors.each(&path.field("namespace"), name, names::dns_label(name));
        }
        ("Cluster", Some(_)) => {
            let detail = "`parameters.scope` is set to 'Cluster'";
            errors.forbidden(&path.field("namespace"), detail);
        }
        ("Cluster", None) => {}
        (other, _) => errors.not_supported(&path.field("scope"), other, SCOPES),
    }
}

fn key_is_required(key: &str) -> &'static str {
    if key == "kind" { "kind is required" } else { "name is required" }
}
