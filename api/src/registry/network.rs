//! NetworkPolicy, IPAddress and ServiceCIDR.

use super::access::{child, default_to, get, int, items, items_mut, len, text};
use super::builder::define;
use super::field::{ErrorList, Path};
use super::print::selector;
use super::rules::{Rules, spec};
use super::{Kind, metadata, names};
use ipnet::IpNet;
use k8s_openapi::api::networking::v1::{IPAddress, NetworkPolicy, ServiceCIDR};
use serde_json::{Value, json};
use std::net::IpAddr;

const SPEC: Path<'static> = Path::root("spec");
const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];
const POLICY_TYPES: &[&str] = &["Egress", "Ingress"];

pub(super) fn entries() -> Vec<Kind> {
    vec![policy(), address(), service_range()]
}

fn policy() -> Kind {
    define::<NetworkPolicy>()
        .short_names(&["netpol"])
        .columns(&[("Name", "string", 0), ("Pod-Selector", "string", 0), ("Age", "string", 0)])
        .generation()
        .rules(Rules {
            default: default_policy,
            check: check_policy,
            cells: |object, _| {
                let chosen = get(spec(object), "podSelector").unwrap_or(&Value::Null);
                vec![selector(chosen).into()]
            },
            ..Rules::default()
        })
}

fn default_policy(object: &mut Value) {
    let Some(spec) = child(object, "spec") else { return };
    for way in ["ingress", "egress"] {
        for rule in items_mut(spec, way) {
            for port in items_mut(rule, "ports") {
                default_to(port, "protocol", "TCP");
            }
        }
    }
    child(spec, "podSelector");
    if len(spec, "policyTypes") == 0 {
        let both = len(spec, "egress") > 0;
        spec["policyTypes"] = if both { json!(["Ingress", "Egress"]) } else { json!(["Ingress"]) };
    }
}

fn check_policy(errors: &mut ErrorList, object: &Value) {
    let spec = spec(object);
    if let Some(selector) = get(spec, "podSelector") {
        metadata::label_selector(errors, &SPEC.field("podSelector"), selector);
    }
    for (way, peers) in [("ingress", "from"), ("egress", "to")] {
        let list = SPEC.field(way);
        for (index, rule) in items(spec, way) {
            let path = list.index(index);
            let ports = path.field("ports");
            for (at, port) in items(rule, "ports") {
                policy_port(errors, &ports.index(at), port);
            }
            let list = path.field(peers);
            for (at, peer) in items(rule, peers) {
                self::peer(errors, &list.index(at), peer);
            }
        }
    }
    let path = SPEC.field("policyTypes");
    if len(spec, "policyTypes") > 2 {
        let shown = spec["policyTypes"].clone();
        return errors.invalid(&path, shown, "may not specify more than two policyTypes");
    }
    for (index, kind) in items(spec, "policyTypes") {
        let kind = kind.as_str().unwrap_or("");
        if !POLICY_TYPES.contains(&kind) {
            errors.not_supported(&path.index(index), kind, POLICY_TYPES);
        }
    }
}

fn policy_port(errors: &mut ErrorList, path: &Path<'_>, port: &Value) {
    let protocol = text(port, "protocol");
    if !protocol.is_empty() && !PROTOCOLS.contains(&protocol) {
        errors.not_supported(&path.field("protocol"), protocol, PROTOCOLS);
    }
    let end = int(port, "endPort");
    let port_path = path.field("port");
    let end_path = path.field("endPort");
    match get(port, "port") {
        Some(Value::String(name)) => {
            if let Some(end) = end {
                errors.invalid(&end_path, end, "may not be specified when `port` is non-numeric");
            }
            errors.each(&port_path, name, names::port_name(name));
        }
        Some(number) => {
            let number = number.as_i64().unwrap_or(0);
            for wrong in names::port_number(number) {
                errors.invalid(&port_path, number, wrong);
            }
            let Some(end) = end else { return };
            if end < number {
                errors.invalid(&end_path, end, "must be greater than or equal to `port`");
            }
            for wrong in names::port_number(end) {
                errors.invalid(&end_path, end, wrong);
            }
        }
        None if end.is_some() => {
            errors.required(&port_path, "must be specified when `endPort` is set");
        }
        None => {}
    }
}

fn peer(errors: &mut ErrorList, path: &Path<'_>, peer: &Value) {
    let mut found = 0;
    for key in ["podSelector", "namespaceSelector"] {
        if let Some(selector) = get(peer, key) {
            found += 1;
            metadata::label_selector(errors, &path.field(key), selector);
        }
    }
    if let Some(block) = get(peer, "ipBlock") {
        found += 1;
        ip_block(errors, &path.field("ipBlock"), block);
    }
    if found == 0 {
        errors.required(path, "must specify a peer");
    } else if found > 1 && get(peer, "ipBlock").is_some() {
        errors.forbidden(path, "may not specify both ipBlock and another peer");
    }
}

fn ip_block(errors: &mut ErrorList, path: &Path<'_>, block: &Value) {
    let whole = text(block, "cidr");
    if whole.is_empty() {
        return errors.required(&path.field("cidr"), "");
    }
    errors.each(&path.field("cidr"), whole, names::cidr(whole));
    let list = path.field("except");
    for (index, except) in items(block, "except") {
        let path = list.index(index);
        let except = except.as_str().unwrap_or("");
        let wrong = names::cidr(except);
        if wrong.is_empty() && names::cidr(whole).is_empty() && !is_strictly_within(except, whole) {
            errors.invalid(&path, except, "must be a strict subset of `cidr`");
        }
        errors.each(&path, except, wrong);
    }
}

fn is_strictly_within(inner: &str, outer: &str) -> bool {
    let (Ok(inner), Ok(outer)) = (inner.parse::<IpNet>(), outer.parse::<IpNet>()) else {
        return false;
    };
    outer.contains(&inner) && inner.prefix_len() > outer.prefix_len()
}

fn address() -> Kind {
    define::<IPAddress>()
        .short_names(&["ip"])
        .columns(&[("Name", "string", 0), ("ParentRef", "string", 0)])
        .rules(Rules {
            name: |name| match name.parse::<IpAddr>() {
                Ok(ip) if ip.to_string() == name => Vec::new(),
                Ok(_) => vec!["must be a valid IP address in canonical form".into()],
                Err(_) => names::ip(name),
            },
            check: |errors, object| {
                let path = SPEC.field("parentRef");
                let Some(parent) = get(spec(object), "parentRef") else {
                    return errors.required(&path, "");
                };
                for key in ["resource", "name"] {
                    if text(parent, key).is_empty() {
                        errors.required(&path.field(key), "");
                    }
                }
            },
            check_change: |errors, new, old| {
                let parent = |object| get(spec(object), "parentRef");
                errors.immutable(&SPEC.field("parentRef"), parent(new), parent(old));
            },
            cells: |object, _| {
                let parent = get(spec(object), "parentRef").unwrap_or(&Value::Null);
                let parts = [text(parent, "resource"), text(parent, "group")];
                let resource: Vec<&str> = parts.into_iter().filter(|p| !p.is_empty()).collect();
                let parts = [&resource.join("."), text(parent, "namespace"), text(parent, "name")];
                let shown: Vec<&str> = parts.into_iter().filter(|p| !p.is_empty()).collect();
                vec![shown.join("/").into()]
            },
            ..Rules::default()
        })
}

fn service_range() -> Kind {
    define::<ServiceCIDR>()
        .columns(&[("Name", "string", 0), ("CIDRs", "string", 0), ("Age", "string", 0)])
        .status_ignoring(&["metadata", "spec"])
        .rules(Rules {
            check: |errors, object| {
                let spec = spec(object);
                let list = SPEC.field("cidrs");
                match len(spec, "cidrs") {
                    0 => errors.required(&list, "at least one CIDR required"),
                    1 | 2 => {}
                    _ => {
                        let shown = spec["cidrs"].clone();
                        errors.invalid(&list, shown, "may only hold up to 2 values");
                    }
                }
                let mut families = Vec::new();
                for (index, cidr) in items(spec, "cidrs") {
                    let cidr = cidr.as_str().unwrap_or("");
                    errors.each(&list.index(index), cidr, names::cidr(cidr));
                    families.extend(cidr.parse().map(|range| matches!(range, IpNet::V4(_))));
                }
                if families.len() == 2 && families[0] == families[1] {
                    let shown = spec["cidrs"].clone();
                    let detail = "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64";
                    errors.invalid(&list, shown, detail);
                }
            },
            check_change: |errors, new, old| {
                let list = SPEC.field("cidrs");
                let now = spec(new);
                let before = spec(old);
                // A CIDR of the second IP family may be added.
                let kept = items(before, "cidrs").all(|(i, cidr)| now["cidrs"].get(i) == Some(cidr));
                if !kept {
                    errors.immutable(&list, get(now, "cidrs"), get(before, "cidrs"));
                }
            },
            cells: |object, _| {
                let all: Vec<&str> =
                    items(spec(object), "cidrs").filter_map(|(_, c)| c.as_str()).collect();
                vec![all.join(",").into()]
            },
            ..Rules::default()
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cidr_containment_is_strict() {
        for (inner, outer, within) in [
            ("10.1.0.0/16", "10.0.0.0/8", true),
            ("10.0.0.0/8", "10.0.0.0/8", false),
            ("11.0.0.0/16", "10.0.0.0/8", false),
            ("1.2.3.4/32", "0.0.0.0/0", true),
            ("2001:db8:1::/48", "2001:db8::/32", true),
            ("::1/128", "::/0", true),
            ("10.0.0.0/16", "::/0", false),
        ] {
            assert_eq!(is_strictly_within(inner, outer), within, "{inner} {outer}");
        }
    }
}
