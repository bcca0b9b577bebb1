//! Finds and restores the host's side of pods' interfaces after another program has changed it. The CNI plugin sets it
//! up only once.

use crate::command::{NetError, add_address, ip_batch, ip_json, ip_routes};
use crate::devices::{POD_VETH_PREFIX, entries};
use crate::links::gateway;
use ipnet::IpNet;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// Where container runtimes keep the result of the CNI plugins for each sandbox, from its setup to its teardown.
const RESULTS_DIR: &str = "/var/lib/cni/results";

/// An address of a pod, and the host's interface that leads to it.
#[derive(Debug, PartialEq, Eq)]
pub struct PodLink {
    pub interface: String,
    pub ip: IpAddr,
    range: IpNet,
}

#[derive(Deserialize)]
struct CachedResult {
    result: PluginResult,
}

#[derive(Deserialize)]
struct PluginResult {
    interfaces: Vec<Interface>,
    ips: Vec<Address>,
}

#[derive(Deserialize)]
struct Interface {
    name: String,
}

#[derive(Deserialize)]
struct Address {
    address: IpNet,
}

/// The pods in these CIDRs whose interface exists, but is down or has no route to them.
pub async fn disconnected(ranges: &[IpNet]) -> Result<Vec<PodLink>, NetError> {
    // In this order, a pod that starts or terminates meanwhile is not reported.
    let files = std::fs::read_dir(RESULTS_DIR).into_iter().flatten().flatten();
    let texts = files.filter_map(|file| std::fs::read(file.path()).ok());
    let mut pods = Vec::from_iter(texts.flat_map(|text| parse(&text, ranges)));
    if pods.is_empty() {
        return Ok(pods);
    }
    let routes = ip_routes(&[]).await?;
    let routed = BTreeSet::from_iter(
        routes.iter().filter_map(|route| route["dst"].as_str()?.parse::<IpAddr>().ok()),
    );
    let links = ip_json(&["link", "show"]).await?;
    let is_up_by_name = BTreeMap::from_iter(entries(&links).filter_map(|link| {
        Some((link["ifname"].as_str()?, entries(&link["flags"]).any(|flag| flag == "UP")))
    }));
    // A route with the scope `host` stays in the table while its interface is down.
    pods.retain(|pod| {
        is_up_by_name
            .get(pod.interface.as_str())
            .is_some_and(|is_up| !is_up || !routed.contains(&pod.ip))
    });
    Ok(pods)
}

/// The links in the cached result of one sandbox. The results of other networks have none.
fn parse(text: &[u8], ranges: &[IpNet]) -> Vec<PodLink> {
    let Ok(CachedResult { result }) = serde_json::from_slice(text) else { return Vec::new() };
    let is_veth = |interface: &&Interface| interface.name.starts_with(POD_VETH_PREFIX);
    let Some(interface) = result.interfaces.iter().find(is_veth) else { return Vec::new() };
    let link = |address: &Address| {
        let ip = address.address.addr();
        let range = *ranges.iter().find(|range| range.contains(&ip))?;
        Some(PodLink { interface: interface.name.clone(), ip, range })
    };
    result.ips.iter().filter_map(link).collect()
}

pub async fn connect(pod: &PodLink) -> Result<(), NetError> {
    ip_batch(&connect_script(&pod.interface, pod.ip, pod.range)).await
}

/// The `ip` commands with which the plugin `ptp` would set up the host's side.
pub(crate) fn connect_script(interface: &str, ip: IpAddr, range: IpNet) -> String {
    let address = add_address(gateway(range), interface);
    format!("link set {interface} up\n{address}route replace {ip} dev {interface}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_result_names_the_interface_of_each_own_address() {
        let text = br#"{"kind": "cniCacheV1", "result": {"interfaces": [{"name": "veth1a"}, {"name": "eth0"}],
            "ips": [{"address": "10.42.1.5/24"}, {"address": "10.88.0.2/16"}]}}"#;
        let range = "10.42.1.0/24".parse().unwrap();
        let expected = PodLink { interface: "veth1a".into(), ip: [10, 42, 1, 5].into(), range };
        assert_eq!(parse(text, &[range]), [expected]);
        assert_eq!(parse(b"{}", &[range]), []);
    }
}
