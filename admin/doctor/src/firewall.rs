//! Checks whether the host firewall drops traffic that rkube cannot allow automatically.

use crate::finding::{Finding, Severity};
use crate::programs;
use crate::setup::Setup;
use rkube_net::firewall::{LIST_CHAINS, blocked, chain_name, listed_chains};
use serde_json::Value;

const SUBJECT: &str = "firewall";

/// A rootless cluster has its own network namespace, and sends its traffic through ordinary sockets.
pub async fn check(setup: &Setup) -> Vec<Finding> {
    if setup.is_rootless() {
        return Vec::new();
    }
    // The checks of the programs and the modules report a failure.
    let Ok(chains) = programs::run(setup, "nft", &LIST_CHAINS).await else {
        return Vec::new();
    };
    let has_iptables = programs::find(setup, "iptables").is_some();
    let mut findings = judge(&serde_json::from_str(&chains).unwrap_or_default(), has_iptables);
    if let Some(finding) = check_proxy_ports(&setup.proxy_ports).await {
        findings.retain(|finding| finding.severity != Severity::Ok);
        findings.push(finding);
    }
    findings
}

async fn check_proxy_ports(ports: &[u16]) -> Option<Finding> {
    ports.first()?;
    let (detail, remedy) = match blocked::find(ports).await {
        Ok(blocked) => blocked::explain(&blocked)?,
        Err(error) => (
            format!("failed to read the rules: {error}"),
            "check the ports of the proxy yourself".into(),
        ),
    };
    Some(Finding::warning(SUBJECT, detail, remedy))
}

fn judge(chains: &Value, has_iptables: bool) -> Vec<Finding> {
    let chains = listed_chains(chains);
    let filters =
        chains.filter(|chain| matches!(chain["hook"].as_str(), Some("input" | "forward")));
    let mut managed = Vec::new();
    let mut findings = Vec::new();
    for chain in filters {
        let [family, table, name] = chain_name(chain);
        let is_iptables =
            table == "filter" && matches!(name, "INPUT" | "FORWARD") && family != "inet";
        let remedy = match (is_iptables, has_iptables) {
            _ if table == "firewalld" => {
                managed.push("firewalld");
                continue;
            }
            _ if chain["policy"] != "drop" => continue,
            (true, true) => {
                managed.push("iptables");
                continue;
            }
            (true, false) => "install the package iptables, with which rkube allows its traffic",
            (false, _) => {
                "add rules to that chain that accept traffic from and to the pod, Service and node \
                 networks; rkube changes only iptables and firewalld"
            }
        };
        let detail =
            format!("the nftables chain `{family} {table} {name}` drops traffic by default");
        findings.push(Finding::warning(SUBJECT, detail, remedy));
    }
    managed.sort_unstable();
    managed.dedup();
    if !managed.is_empty() {
        let detail = format!("rkube adds rules for its pods to {}", managed.join(" and "));
        findings.insert(0, Finding::ok(SUBJECT, detail));
    }
    if findings.is_empty() {
        findings.push(Finding::ok(SUBJECT, "no nftables chain drops traffic by default"));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_dropping_chain_that_rkube_cannot_change_is_a_warning() {
        for (family, name, policy, has_iptables, severity) in [
            ("ip", "FORWARD", "drop", true, Severity::Ok),
            ("ip", "FORWARD", "drop", false, Severity::Warning),
            ("inet", "forward", "drop", true, Severity::Warning),
            ("inet", "forward", "accept", true, Severity::Ok),
        ] {
            let chain = json!({"family": family, "table": "filter", "name": name,
                "hook": "forward", "policy": policy});
            let found =
                judge(&json!({"nftables": [{"metainfo": {}}, {"chain": chain}]}), has_iptables);
            assert_eq!(Vec::from_iter(found.iter().map(|f| f.severity)), [severity], "{chain}");
        }
    }
}
