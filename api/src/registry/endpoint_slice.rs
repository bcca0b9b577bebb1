//! The registry entry of EndpointSlice.

use super::access::{default_to, get, int, items, items_mut, len, name_cell, text};
use super::age::age_cell;
use super::builder::define;
use super::endpoints::special;
use super::field::{ErrorList, Path};
use super::print::truncated_list;
use super::{Kind, Strategy, Target, metadata, names};
use crate::error::FieldError;
use jiff::Timestamp;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde_json::Value;
use std::net::IpAddr;

const MAX_ENDPOINTS: usize = 1000;
const MAX_ADDRESSES: usize = 100;
const MAX_PORTS: usize = 20_000;
const ADDRESS_TYPES: &[&str] = &["FQDN", "IPv4", "IPv6"];
const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];

pub(super) fn entries() -> Vec<Kind> {
    let slice = define::<EndpointSlice>()
        .columns(&[
            ("Name", "string", 0),
            ("AddressType", "string", 0),
            ("Ports", "string", 0),
            ("Endpoints", "string", 0),
            ("Age", "string", 0),
        ])
        .generation()
        .build(EndpointSliceRules);
    vec![slice]
}

struct EndpointSliceRules;

fn body(errors: &mut ErrorList, object: &Value) {
    let kind = text(object, "addressType");
    if kind.is_empty() {
        errors.required(&Path::root("addressType"), "");
    } else if !ADDRESS_TYPES.contains(&kind) {
        errors.not_supported(&Path::root("addressType"), kind, ADDRESS_TYPES);
    }
    let list = Path::root("endpoints");
    too_many(errors, &list, len(object, "endpoints"), MAX_ENDPOINTS);
    for (index, endpoint) in items(object, "endpoints") {
        self::endpoint(errors, &list.index(index), endpoint, kind);
    }
    ports(errors, object);
}

fn too_many(errors: &mut ErrorList, path: &Path<'_>, actual: usize, max: usize) {
    if actual > max {
        errors.0.push(FieldError::TooMany { path: path.to_string(), actual, max });
    }
}

fn endpoint(errors: &mut ErrorList, path: &Path<'_>, endpoint: &Value, kind: &str) {
    let list = path.field("addresses");
    let count = len(endpoint, "addresses");
    if count == 0 {
        errors.required(&list, "must contain at least 1 address");
    }
    too_many(errors, &list, count, MAX_ADDRESSES);
    for (index, address) in items(endpoint, "addresses") {
        self::address(errors, &list.index(index), address.as_str().unwrap_or(""), kind);
    }
    errors.optional_name(path, endpoint, "nodeName", names::dns_subdomain);
    errors.optional_name(path, endpoint, "hostname", names::dns_label);
    for key in ["forZones", "forNodes"] {
        errors.unique_items(&path.field("hints").field(key), &endpoint["hints"], key);
    }
}

fn address(errors: &mut ErrorList, path: &Path<'_>, address: &str, kind: &str) {
    let parsed = address.parse::<IpAddr>();
    match (kind, &parsed) {
        ("IPv4", Ok(IpAddr::V4(_))) | ("IPv6", Ok(IpAddr::V6(_))) => {}
        ("IPv4", Ok(_)) => errors.invalid(path, address, "must be an IPv4 address"),
        ("IPv6", Ok(_)) => errors.invalid(path, address, "must be an IPv6 address"),
        ("IPv4" | "IPv6", Err(_)) => errors.each(path, address, names::ip(address)),
        ("FQDN", _) => errors.each(path, address, names::dns_subdomain(address)),
        _ => {}
    }
    if let ("IPv4" | "IPv6", Ok(ip)) = (kind, parsed) {
        special(errors, path, address, ip);
    }
}

fn ports(errors: &mut ErrorList, object: &Value) {
    let list = Path::root("ports");
    too_many(errors, &list, len(object, "ports"), MAX_PORTS);
    let mut seen = Vec::new();
    for (index, port) in items(object, "ports") {
        let path = list.index(index);
        let name = text(port, "name");
        if !name.is_empty() {
            errors.each(&path.field("name"), name, names::dns_label(name));
        }
        if seen.contains(&name) {
            errors.duplicate(&path.field("name"), name);
        }
        seen.push(name);
        errors.one_of(&path.field("protocol"), text(port, "protocol"), PROTOCOLS);
        errors.optional_name(&path, port, "appProtocol", names::label_key);
        if let Some(number) = int(port, "port") {
            errors.within(&path.field("port"), number, 0, 65535);
        }
    }
}

impl Strategy for EndpointSliceRules {
    fn default(&self, object: &mut Value) {
        for port in items_mut(object, "ports") {
            default_to(port, "name", "");
            default_to(port, "protocol", "TCP");
        }
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate(object, names::dns_subdomain);
        body(&mut errors, object);
        errors.0
    }

    fn validate_update(&self, _target: Target, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate_update(new, old);
        body(&mut errors, new);
        let path = Path::root("addressType");
        errors.immutable(&path, get(new, "addressType"), get(old, "addressType"));
        errors.0
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let port = |port: &Value| match (int(port, "port"), text(port, "name")) {
            (Some(number), _) => number.to_string(),
            (None, "") => "*".into(),
            (None, name) => name.into(),
        };
        let ports = items(object, "ports").map(|(_, p)| port(p));
        let addresses = items(object, "endpoints")
            .flat_map(|(_, e)| items(e, "addresses"))
            .map(|(_, a)| a.as_str().unwrap_or("").to_owned());
        vec![
            name_cell(object),
            text(object, "addressType").into(),
            truncated_list(ports).into(),
            truncated_list(addresses).into(),
            age_cell(object, now),
        ]
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::first(names::dns_subdomain(name))
    }
}
