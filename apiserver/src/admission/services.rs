//! Allocates the cluster IPs and node ports of Services.
//!
//! There is no allocation table: the stored Services are the record. A free value is chosen at random from the local
//! view, and the write carries the precondition that no Service has it. So only one of two concurrent writers wins, and
//! the other chooses again.

use super::service_families;
use crate::address_range::{Range, service_cidrs};
use crate::config::ApiServerConfig;
use rkube_api::family::{Family, OfFamily};
use rkube_api::object;
use rkube_api::{ApiError, FieldError};
use rkube_store::{Key, Object, Precondition, View};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The store resource of IPAddresses.
pub const ADDRESSES: &str = "ipaddresses.networking.k8s.io";
/// The label key and value of the IPAddresses that the leader manages.
pub const MANAGED_BY: &str = "ipaddress.kubernetes.io/managed-by";
pub const MANAGER: &str = "ipallocator.k8s.io";
const RESOURCE: &str = "services";
/// The number of random picks before falling back to a scan of the range.
const RANDOM_ATTEMPTS: usize = 32;

/// Whether the leader manages this IPAddress.
pub fn is_managed(object: &Object) -> bool {
    object.header.labels.iter().any(|(k, v)| &**k == MANAGED_BY && &**v == MANAGER)
}

/// Whether a user has reserved the address with an IPAddress object.
fn is_reserved(view: &View, address: &str) -> bool {
    view.get(&Key::new(ADDRESSES, "", address)).is_some_and(|object| !is_managed(&object))
}

/// Allocates the cluster IPs and node ports that a Service lacks, and checks those that it requests.
///
/// # Errors
///
/// 422 for an address or port that is taken or out of range.
pub fn allocate(
    config: &ApiServerConfig,
    view: &View,
    service: &mut Value,
    old: Option<&Value>,
    attempt: usize,
) -> Result<Vec<Precondition>, ApiError> {
    let name = object::name(service).to_owned();
    let invalid = |error: FieldError| ApiError::invalid("", "Service", &name, &[error]);
    let mut preconditions = Vec::new();
    let kind = service["spec"]["type"].as_str().unwrap_or("ClusterIP").to_owned();
    if !service["spec"].is_object() || kind == "ExternalName" {
        return Ok(preconditions);
    }
    addresses(config, view, service, old, attempt, &mut preconditions).map_err(invalid)?;
    if kind == "NodePort" || kind == "LoadBalancer" {
        node_ports(config, view, service, old, attempt, &mut preconditions).map_err(invalid)?;
    }
    if kind == "LoadBalancer" && service["spec"]["externalTrafficPolicy"] == "Local" {
        health_port(config, view, service, old, attempt, &mut preconditions).map_err(invalid)?;
    }
    Ok(preconditions)
}

fn free(view: &View, term: &str) -> bool {
    view.indexed(RESOURCE, term).next().is_none()
}

fn free_address(view: &View, address: &str) -> bool {
    free(view, &format!("clusterIP={address}")) && !is_reserved(view, address)
}

fn none_has(term: String) -> Precondition {
    Precondition::NoneIndexed { resource: RESOURCE.into(), term: term.into() }
}

/// Allocates one cluster IP for each IP family of the Service.
fn addresses(
    config: &ApiServerConfig,
    view: &View,
    service: &mut Value,
    old: Option<&Value>,
    attempt: usize,
    wanted: &mut Vec<Precondition>,
) -> Result<(), FieldError> {
    let spec = &mut service["spec"];
    let old = old.map_or(&Value::Null, |old| &old["spec"]);
    adopt_cluster_ip(spec, old);
    let is_kept = |key: &&str| spec[key] == old[key];
    if ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"].iter().all(is_kept) {
        return Ok(());
    }
    // Leave a contradictory spec unchanged, for validation to report.
    let Some(families) = service_families::choose(config.service_cidr.families(), spec, old)?
    else {
        return Ok(());
    };
    spec["ipFamilies"] = families.iter().map(Family::name).collect();
    if spec["clusterIP"] == "None" {
        return Ok(());
    }
    let mut all = Vec::new();
    for (index, (_, range)) in families.zip(config.service_cidr).enumerate() {
        let requested = spec["clusterIPs"][index].as_str().unwrap_or("");
        let primary = Range(range);
        let further = || service_cidrs(view).filter(|(_, r)| r.0.family() == range.family());
        let ranges = || std::iter::once(primary).chain(further().map(|(_, range)| range));
        let address = match requested {
            "" => ranges().find_map(|range| draw_address(range, view, attempt)).ok_or_else(full)?,
            explicit if old["clusterIPs"][index] == explicit => {
                all.push(explicit.to_owned());
                continue;
            }
            explicit => check_address(ranges, view, explicit)?,
        };
        if !primary.contains(address) {
            // The ServiceCIDR must not start terminating before the Service is stored.
            let source = further().find(|(_, range)| range.contains(address));
            wanted.extend(source.map(|(key, _)| Precondition::Live(key)));
        }
        wanted.push(none_has(format!("clusterIP={address}")));
        all.push(address.to_string());
    }
    spec["clusterIP"] = json!(all.first());
    spec["clusterIPs"] = all.into();
    Ok(())
}

/// If only `clusterIP` was changed, for example by a webhook, copies it to `clusterIPs`.
fn adopt_cluster_ip(spec: &mut Value, old: &Value) {
    let single = &spec["clusterIP"];
    let is_new = single.as_str().is_some_and(|ip| !ip.is_empty()) && *single != old["clusterIP"];
    if is_new && *single != spec["clusterIPs"][0] {
        spec["clusterIPs"] = json!([single]);
    }
}

fn address_error(requested: &str, why: String) -> FieldError {
    FieldError::Invalid {
        path: "spec.clusterIPs".into(),
        value: json!([requested]),
        detail: format!("failed to allocate IP {requested}: {why}"),
    }
}

/// Checks that a requested address is free and lies in one of the ranges.
fn check_address<R: Iterator<Item = Range>>(
    ranges: impl Fn() -> R,
    view: &View,
    requested: &str,
) -> Result<IpAddr, FieldError> {
    let Some(address) =
        requested.parse().ok().filter(|ip| ranges().any(|range| range.contains(*ip)))
    else {
        let valid: BTreeSet<String> = ranges().map(|range| range.0.to_string()).collect();
        let why = format!(
            "the provided IP ({requested}) is not in the valid range. The range of valid IPs is {}",
            Vec::from_iter(valid).join(", ")
        );
        return Err(address_error(requested, why));
    };
    if free_address(view, &address.to_string()) {
        Ok(address)
    } else {
        Err(address_error(requested, "provided IP is already allocated".into()))
    }
}

fn full() -> FieldError {
    FieldError::Invalid {
        path: "spec.clusterIPs".into(),
        value: Value::Null,
        detail: "failed to allocate a serviceIP: range is full".into(),
    }
}

/// Picks a free address from the range, or returns `None` if it is full.
fn draw_address(range: Range, view: &View, attempt: usize) -> Option<IpAddr> {
    use rand::RngExt;
    if range.dynamic_band().is_empty() {
        return None;
    }
    let is_free = |offset: &u32| free_address(view, &range.at(*offset).to_string());
    let mut rng = rand::rng();
    let allocated = (0..RANDOM_ATTEMPTS * attempt)
        .map(|_| rng.random_range(range.dynamic_band()))
        .find(is_free);
    let offset = allocated
        .or_else(|| range.dynamic_band().find(is_free))
        .or_else(|| (1..range.dynamic_band().start).find(is_free));
    offset.map(|offset| range.at(offset))
}

fn node_ports(
    config: &ApiServerConfig,
    view: &View,
    service: &mut Value,
    old: Option<&Value>,
    attempt: usize,
    wanted: &mut Vec<Precondition>,
) -> Result<(), FieldError> {
    let had: Vec<u64> = old.map(ports_of).unwrap_or_default();
    let mut assigned_ports: Vec<u64> = ports_of(service);
    let spec = &service["spec"];
    let allocates = spec["type"] == "NodePort" || spec["allocateLoadBalancerNodePorts"] != false;
    let Some(ports) = service["spec"]["ports"].as_array_mut() else { return Ok(()) };
    let mut conditions: Vec<u64> = Vec::new();
    for i in 0..ports.len() {
        let requested = ports[i]["nodePort"].as_u64().unwrap_or(0);
        if requested == 0 && allocates {
            if let Some(shared) = shared_node_port(ports, &ports[i])
                && old.is_none()
            {
                ports[i]["nodePort"] = shared.into();
                continue;
            }
            let allocated = allocate_port(config, view, &assigned_ports, attempt)?;
            ports[i]["nodePort"] = allocated.into();
            assigned_ports.push(allocated);
            conditions.push(allocated);
        } else if requested != 0 && !had.contains(&requested) && !conditions.contains(&requested) {
            check_port(config, view, requested, &format!("spec.ports[{i}].nodePort"))?;
            conditions.push(requested);
        }
    }
    wanted.extend(conditions.into_iter().map(|p| none_has(format!("nodePort={p}"))));
    Ok(())
}

/// Returns the node port that the same port uses for another protocol, if it is free for this protocol. As in upstream,
/// only a new Service shares node ports in this way.
fn shared_node_port(ports: &[Value], port: &Value) -> Option<u64> {
    let is_taken = |number: u64| {
        ports.iter().any(|p| p["nodePort"] == number && p["protocol"] == port["protocol"])
    };
    let siblings = ports.iter().filter(|p| p["port"] == port["port"]);
    siblings.filter_map(|p| p["nodePort"].as_u64()).find(|&n| n != 0 && !is_taken(n))
}

/// Allocates `healthCheckNodePort`, on which a load balancer checks whether a node has local endpoints.
fn health_port(
    config: &ApiServerConfig,
    view: &View,
    service: &mut Value,
    old: Option<&Value>,
    attempt: usize,
    wanted: &mut Vec<Precondition>,
) -> Result<(), FieldError> {
    let of = |service: &Value| service["spec"]["healthCheckNodePort"].as_u64().unwrap_or(0);
    let requested_port = of(service);
    if requested_port != 0 && old.is_some_and(|old| of(old) == requested_port) {
        return Ok(());
    }
    let port = match requested_port {
        0 => allocate_port(config, view, &ports_of(service), attempt)?,
        requested_port => {
            check_port(config, view, requested_port, "spec.healthCheckNodePort")?;
            requested_port
        }
    };
    service["spec"]["healthCheckNodePort"] = port.into();
    wanted.push(none_has(format!("nodePort={port}")));
    Ok(())
}

fn ports_of(service: &Value) -> Vec<u64> {
    let ports = service["spec"]["ports"].as_array();
    ports.into_iter().flatten().filter_map(|p| p["nodePort"].as_u64()).filter(|p| *p > 0).collect()
}

fn check_port(
    config: &ApiServerConfig,
    view: &View,
    requested: u64,
    path: &str,
) -> Result<(), FieldError> {
    let (first, last) = config.node_ports;
    let invalid =
        |detail: String| FieldError::Invalid { path: path.into(), value: requested.into(), detail };
    if !(u64::from(first)..=u64::from(last)).contains(&requested) {
        return Err(invalid(format!(
            "provided port is not in the valid range. The range of valid ports is {first}-{last}"
        )));
    }
    if !free(view, &format!("nodePort={requested}")) {
        return Err(invalid("provided port is already allocated".into()));
    }
    Ok(())
}

/// The number of ports at the start of the range that are allocated last, so that they stay free for Services that
/// request them. The formula is upstream's, and gives 30000 to 30085 by default.
fn static_band_size(range_size: u64) -> u64 {
    if range_size <= 16 { 0 } else { (range_size / 32).clamp(16, 128) }
}

fn allocate_port(
    config: &ApiServerConfig,
    view: &View,
    own: &[u64],
    attempt: usize,
) -> Result<u64, FieldError> {
    use rand::RngExt;
    let first = u64::from(config.node_ports.0);
    let last = u64::from(config.node_ports.1);
    let dynamic = first + static_band_size(last - first + 1)..=last;
    let is_free = |port: &u64| !own.contains(port) && free(view, &format!("nodePort={port}"));
    let mut rng = rand::rng();
    (0..RANDOM_ATTEMPTS * attempt)
        .map(|_| rng.random_range(dynamic.clone()))
        .find(is_free)
        .or_else(|| dynamic.clone().chain(first..*dynamic.start()).find(is_free))
        .ok_or_else(|| FieldError::Invalid {
            path: "spec.ports".into(),
            value: Value::Null,
            detail: "failed to allocate a nodePort: range is full".into(),
        })
}
