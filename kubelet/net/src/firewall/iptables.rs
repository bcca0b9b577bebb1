//! Allows traffic in the iptables filter table, which Docker and ufw use.

use super::Allow;
use crate::command::{NetError, run};
use ipnet::IpNet;
use rkube_api::family::Family;
use std::fmt::Write as _;

/// The nftables tables that iptables uses, as family and name.
pub const TABLES: [&str; 2] = ["ip filter", "ip6 filter"];

impl Allow {
    /// The rules with their chains, as `iptables-save` writes them.
    fn rules(&self) -> Vec<String> {
        match self {
            Allow::By(device, _) => vec![
                format!("INPUT -i {device}"),
                format!("FORWARD -i {device}"),
                format!("FORWARD -o {device}"),
            ],
            Allow::Through(net) => vec![format!("FORWARD -s {net}"), format!("FORWARD -d {net}")],
            Allow::To(ip) => vec![format!("INPUT -d {}", IpNet::from(*ip))],
            Allow::ByService(_) => vec!["INPUT -m conntrack --ctstate DNAT".into()],
            // It is from or to a pod.
            Allow::Clients(_) => Vec::new(),
        }
    }
}

/// The `iptables-restore` script that changes the filter table in `saved` (the output of `iptables-save`) to allow
/// `wanted`; empty if nothing has to change. `mark` is the comment that identifies our rules.
fn plan(saved: &str, mark: &str, wanted: &[Allow]) -> String {
    let ending = format!(" -m comment --comment {mark} -j ACCEPT");
    let lines: Vec<&str> = saved.lines().collect();
    // A chain that accepts by default and has no other rules needs none of ours.
    let drops = |chain: &str| {
        let of_others = format!("-A {chain} ");
        lines.iter().any(|line| line.starts_with(&format!(":{chain} DROP")))
            || lines.iter().any(|line| line.starts_with(&of_others) && !line.ends_with(&ending))
    };
    let rules = wanted.iter().flat_map(Allow::rules);
    let needed = rules.filter(|rule| rule.split(' ').next().is_some_and(drops));
    let wanted: Vec<String> = needed.map(|rule| rule + &ending).collect();
    let there: Vec<&str> = lines
        .iter()
        .filter(|line| line.ends_with(&ending))
        .filter_map(|line| line.strip_prefix("-A "))
        .collect();
    let mut script = String::new();
    for rule in there.iter().filter(|rule| !wanted.iter().any(|w| w == *rule)) {
        let _ = writeln!(script, "-D {rule}");
    }
    // Insert at the top, because later rules may never be reached.
    for rule in wanted.iter().filter(|rule| !there.contains(&rule.as_str())) {
        let _ = writeln!(script, "-I {rule}");
    }
    if script.is_empty() { script } else { format!("*filter\n{script}COMMIT\n") }
}

/// See [`super::allow`].
pub async fn allow(mark: &str, wanted: &[Allow]) -> Result<bool, NetError> {
    let v4 = allow_family(Family::V4, mark, wanted).await?;
    Ok(allow_family(Family::V6, mark, wanted).await? || v4)
}

async fn allow_family(family: Family, mark: &str, wanted: &[Allow]) -> Result<bool, NetError> {
    let (save, restore) = match family {
        Family::V4 => ("iptables-save", "iptables-restore"),
        Family::V6 => ("ip6tables-save", "ip6tables-restore"),
    };
    let wanted: Vec<Allow> =
        wanted.iter().filter(|pass| pass.family() == family).cloned().collect();
    let saved = match run(save, &["-t", "filter"], "").await {
        Ok(saved) => saved,
        // A machine without iptables has no Docker or ufw either.
        Err(NetError::Start { .. }) => return Ok(false),
        // The kernel may lack IPv6 support.
        Err(_) if family == Family::V6 && wanted.is_empty() => return Ok(false),
        Err(error) => return Err(error),
    };
    let script = plan(&saved, mark, &wanted);
    if script.is_empty() {
        return Ok(false);
    }
    run(restore, &["--noflush", "--wait"], &script).await?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCKER: &str = "*filter\n:INPUT ACCEPT [0:0]\n:FORWARD DROP [0:0]\n:OUTPUT ACCEPT [0:0]\n\
        :DOCKER-USER - [0:0]\n-A FORWARD -j DOCKER-USER\n-A DOCKER-USER -j RETURN\nCOMMIT\n";

    fn wanted() -> [Allow; 3] {
        let pods = "10.42.0.0/16".parse().unwrap();
        [Allow::Through(pods), Allow::To([10, 43, 0, 10].into()), Allow::ByService(Family::V4)]
    }

    #[test]
    fn rules_are_prepended_once_to_chains_that_drop() {
        let script = plan(DOCKER, "rkube", &wanted());
        assert_eq!(
            script,
            "*filter\n\
             -I FORWARD -s 10.42.0.0/16 -m comment --comment rkube -j ACCEPT\n\
             -I FORWARD -d 10.42.0.0/16 -m comment --comment rkube -j ACCEPT\n\
             COMMIT\n"
        );
        let with_ours =
            DOCKER.replace("COMMIT", &script.replace("*filter\n", "").replace("-I", "-A"));
        assert_eq!(plan(&with_ours, "rkube", &wanted()), "");
        let gone = plan(&with_ours, "rkube", &[]);
        assert_eq!(gone, script.replace("-I", "-D"));
        assert_eq!(plan(&with_ours, "other", &[]), "");
    }

    #[test]
    fn open_firewall_is_not_changed() {
        let open = "*filter\n:INPUT ACCEPT [0:0]\n:FORWARD ACCEPT [0:0]\nCOMMIT\n";
        assert_eq!(plan(open, "rkube", &wanted()), "");
        assert_eq!(plan("", "rkube", &wanted()), "");
    }

    #[test]
    fn closed_input_chain_accepts_service_traffic() {
        let closed = "*filter\n:INPUT DROP [0:0]\n:FORWARD ACCEPT [0:0]\nCOMMIT\n";
        let script = plan(closed, "rkube", &wanted());
        assert!(
            script.contains("-I INPUT -d 10.43.0.10/32 -m comment --comment rkube -j ACCEPT\n")
        );
        assert!(script.contains("-I INPUT -m conntrack --ctstate DNAT -m comment"));
        assert!(!script.contains("FORWARD"));
    }
}
