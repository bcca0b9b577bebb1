//! Keeps the endpoints of the `kubernetes` Service in sync with the members' API servers. Runs on the leader.
//!
//! An EndpointSlice has one IP family and one port, so members that differ in these get separate slices. All slices
//! carry the Service's label, and the slice of the first member is named `kubernetes`.

use crate::context::Cx;
use crate::core::Core;
use crate::leader::ensure::{amend, ensure};
use crate::{object, rest};
use rkube_api::ApiError;
use rkube_store::{Key, Member, Scope};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

const RETRY_DELAY: Duration = Duration::from_secs(1);
const NAMESPACE: &str = "default";
const SERVICE: &str = "kubernetes";
const RESOURCE: (&str, &str, &str) = ("discovery.k8s.io", "v1", "endpointslices");
/// The legacy Endpoints resource, which old clients read.
const LEGACY_RESOURCE: (&str, &str, &str) = ("", "v1", "endpoints");
const STORE_RESOURCE: &str = "endpointslices.discovery.k8s.io";
/// The label key and value that mark these slices as managed by the API server.
const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
const MANAGER: &str = "rkube-apiserver";

/// Updates the endpoints on every membership change, for the leader's term.
pub async fn run(api: &Arc<Core>, term: u64) {
    loop {
        let members = api.storage.members();
        match publish(api, term, &members).await {
            Ok(()) => api.storage.members_changed(&members).await,
            Err(error) => {
                tracing::warn!(%error, "failed to update the endpoints of the kubernetes Service");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Writes the EndpointSlices and Endpoints for these members.
pub async fn publish(api: &Arc<Core>, term: u64, members: &[Member]) -> Result<(), ApiError> {
    let addresses = addresses(api, members);
    if addresses.is_empty() {
        tracing::info!(
            "the kubernetes Service has no endpoints: no member advertises a routable address"
        );
        return Ok(());
    }
    let desired = slices(&addresses);
    for slice in &desired {
        put(api, term, slice).await?;
    }
    put_as(api, term, LEGACY_RESOURCE, &["subsets"], &legacy_endpoints(&addresses)).await?;
    remove_others(api, term, &desired).await
}

/// The addresses of the members' API servers. If this member has not recorded its URL yet, its configured address is
/// used.
fn addresses(api: &Core, members: &[Member]) -> Vec<SocketAddr> {
    let local_id = api.storage.identity().member_id;
    let config = &api.config;
    let found = members.iter().filter_map(|member| {
        let configured = SocketAddr::new(config.advertise_address, config.secure_port);
        address_of(&member.info.api_url).or((member.id == local_id).then_some(configured))
    });
    // Other machines cannot reach a loopback address, and Kubernetes rejects such endpoints.
    found.filter(|a| !a.ip().is_loopback() && !a.ip().is_unspecified()).collect()
}

/// Parses the address of a URL such as `https://192.0.2.1:6443`. Returns `None` if the host is a DNS name.
fn address_of(url: &str) -> Option<SocketAddr> {
    let uri: http::Uri = url.parse().ok()?;
    let ip: IpAddr = uri.host()?.trim_matches(['[', ']']).parse().ok()?;
    Some(SocketAddr::new(ip, uri.port_u16().unwrap_or(443)))
}

/// Builds the EndpointSlices for these addresses, which are in member order.
fn slices(addresses: &[SocketAddr]) -> Vec<Value> {
    let mut groups: Vec<((bool, u16), Vec<String>)> = Vec::new();
    for address in addresses {
        let sort = (address.is_ipv4(), address.port());
        let ip = address.ip().to_string();
        match groups.iter_mut().find(|(s, _)| *s == sort) {
            Some((_, ips)) if ips.contains(&ip) => {}
            Some((_, ips)) => ips.push(ip),
            None => groups.push((sort, vec![ip])),
        }
    }
    let slice = |(i, ((is_ipv4, port), ips)): (usize, &((bool, u16), Vec<String>))| {
        let family = if *is_ipv4 { "IPv4" } else { "IPv6" };
        let name = match i {
            0 => SERVICE.to_owned(),
            _ => format!("{SERVICE}-{}-{port}", family.to_lowercase()),
        };
        let endpoint = |ip: &String| json!({"addresses": [ip], "conditions": {"ready": true}});
        json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "metadata": {"name": name, "labels": {
                "kubernetes.io/service-name": SERVICE,
                MANAGED_BY: MANAGER,
            }},
            "addressType": family,
            "endpoints": ips.iter().map(endpoint).collect::<Vec<_>>(),
            "ports": [{"name": "https", "port": port, "protocol": "TCP"}],
        })
    };
    groups.iter().enumerate().map(slice).collect()
}

/// The same addresses as a legacy Endpoints object, with one subset per port. It is not mirrored, because the slices
/// already exist.
fn legacy_endpoints(addresses: &[SocketAddr]) -> Value {
    let mut ports: Vec<(u16, BTreeSet<IpAddr>)> = Vec::new();
    for address in addresses {
        match ports.iter_mut().find(|(port, _)| *port == address.port()) {
            Some((_, ips)) => drop(ips.insert(address.ip())),
            None => ports.push((address.port(), BTreeSet::from([address.ip()]))),
        }
    }
    let subset = |(port, ips): &(u16, BTreeSet<IpAddr>)| {
        let ips: Vec<Value> = ips.iter().map(|ip| json!({"ip": ip.to_string()})).collect();
        json!({"addresses": ips, "ports": [{"name": "https", "port": port, "protocol": "TCP"}]})
    };
    json!({
        "apiVersion": "v1", "kind": "Endpoints",
        "metadata": {"name": SERVICE, "labels": {"endpointslice.kubernetes.io/skip-mirror": "true"}},
        "subsets": ports.iter().map(subset).collect::<Vec<_>>(),
    })
}

async fn put(api: &Arc<Core>, term: u64, desired: &Value) -> Result<(), ApiError> {
    let name = rkube_api::object::name(desired).to_owned();
    let old = api.storage.fresh_view().await?.get(&Key::new(STORE_RESOURCE, NAMESPACE, &name));
    let old = old.and_then(|o| serde_json::from_slice::<Value>(&o.json()).ok());
    if let Some(old) = &old
        && old["addressType"] != desired["addressType"]
    {
        // `addressType` is immutable.
        delete(api, term, &name).await?;
    }
    put_as(api, term, RESOURCE, &["endpoints", "ports"], desired).await
}

/// Creates the object, or updates it to have these fields and labels.
async fn put_as(
    api: &Arc<Core>,
    term: u64,
    resource: (&str, &str, &str),
    fields: &[&str],
    wanted: &Value,
) -> Result<(), ApiError> {
    ensure(api, term, resource, NAMESPACE, wanted.clone()).await?;
    let name = rkube_api::object::name(wanted);
    amend(api, term, resource, (NAMESPACE, name), &|new| {
        for field in fields {
            new[field] = wanted[field].clone();
        }
        for (key, value) in wanted["metadata"]["labels"].as_object().into_iter().flatten() {
            new["metadata"]["labels"][key] = value.clone();
        }
    })
    .await
}

/// Deletes the EndpointSlices of removed members.
async fn remove_others(api: &Arc<Core>, term: u64, desired: &[Value]) -> Result<(), ApiError> {
    let scope = Scope::namespace(STORE_RESOURCE, NAMESPACE);
    let view = api.storage.fresh_view().await?;
    for object in view.range(&scope, None) {
        let ours = object.header.labels.iter().any(|(k, v)| &**k == MANAGED_BY && &**v == MANAGER);
        let name = &*object.key.name;
        let stays = desired.iter().any(|w| w["metadata"]["name"] == name);
        if ours && !stays {
            delete(api, term, name).await?;
        }
    }
    Ok(())
}

async fn delete(api: &Arc<Core>, term: u64, name: &str) -> Result<(), ApiError> {
    let kind = api.kind(RESOURCE)?;
    let cx = Cx::own(RESOURCE, NAMESPACE)?.in_term(Some(term));
    rest::delete_if_exists(api, &cx, kind, &object::key_of(kind, NAMESPACE, name)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(texts: &[&str]) -> Vec<(String, usize)> {
        let addresses: Vec<SocketAddr> = texts.iter().map(|t| t.parse().unwrap()).collect();
        let slices = slices(&addresses);
        let count = |s: &Value| s["endpoints"].as_array().unwrap().len();
        slices
            .iter()
            .map(|s| (s["metadata"]["name"].as_str().unwrap().to_owned(), count(s)))
            .collect()
    }

    #[test]
    fn members_get_one_slice_per_ip_family_and_port() {
        let same = ["192.0.2.1:6443", "192.0.2.2:6443", "192.0.2.3:6443"];
        assert_eq!(of(&same), [("kubernetes".to_owned(), 3)]);
        let mixed = ["192.0.2.1:6443", "192.0.2.1:6444", "[2001:db8::1]:6443", "192.0.2.2:6443"];
        let names = of(&mixed);
        assert_eq!(names[0], ("kubernetes".to_owned(), 2));
        assert_eq!(names[1], ("kubernetes-ipv4-6444".to_owned(), 1));
        assert_eq!(names[2], ("kubernetes-ipv6-6443".to_owned(), 1));
        assert!(of(&[]).is_empty());
    }

    #[test]
    fn legacy_endpoints_have_one_subset_per_port() {
        let addresses = ["192.0.2.1:6443", "192.0.2.2:6443", "192.0.2.1:6444"];
        let old = legacy_endpoints(&addresses.map(|a| a.parse().unwrap()));
        assert_eq!(
            old["subsets"][0]["addresses"],
            json!([{"ip": "192.0.2.1"}, {"ip": "192.0.2.2"}])
        );
        assert_eq!(old["subsets"][1]["ports"][0]["port"], 6444);
    }

    #[test]
    fn endpoint_addresses_are_parsed_from_urls() {
        assert_eq!(address_of("https://192.0.2.1:6443"), "192.0.2.1:6443".parse().ok());
        assert_eq!(address_of("https://[2001:db8::1]"), "[2001:db8::1]:443".parse().ok());
        assert_eq!(address_of("https://member-1:6443"), None);
        assert_eq!(address_of(""), None);
    }
}
