//! Finds out whether the host's firewall drops the connections of an arbitrary visitor to a TCP port of the host.
//!
//! The rules are read, because no probe from the host or from a pod takes a visitor's path. A rule that accepts the port for
//! only some clients counts as opening it: its author has decided who may connect.

use super::{chain_name, firewalld};
use crate::command::{NetError, run};
use crate::devices::{self, entries};
use rkube_api::family::Family;
use serde_json::Value;
use std::collections::BTreeMap;

/// The kernel's limit for nested jumps.
const MAX_DEPTH: usize = 16;

/// A port that the firewall blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocked {
    pub port: u16,
    /// The command that opens the port.
    pub command: String,
}

/// The cause and the remedy; `None` if no port is blocked.
pub fn explain(blocked: &[Blocked]) -> Option<(String, String)> {
    blocked.first()?;
    let ports = Vec::from_iter(blocked.iter().map(|one| one.port.to_string())).join(" and ");
    let commands = Vec::from_iter(blocked.iter().map(|one| one.command.as_str())).join(" && ");
    let cause = format!(
        "the host's firewall blocks TCP port {ports}, so visitors cannot reach the Ingress proxy"
    );
    Some((cause, format!("run `{commands}` on that machine")))
}

/// Those of `ports` that are blocked on the interface of the default route.
pub async fn find(ports: &[u16]) -> Result<Vec<Blocked>, NetError> {
    let address = rkube_process::host::address();
    let family = if address.is_loopback() { Family::V4 } else { Family::of(address) };
    let saving = async {
        let save = if family == Family::V4 { "iptables-save" } else { "ip6tables-save" };
        match run(save, &["-t", "filter"], "").await {
            Err(NetError::Start { .. }) => Ok(String::new()),
            saved => saved,
        }
    };
    let (saved, tables) = tokio::try_join!(saving, nftables_filters(family))?;
    let has_iptables_rules = saved.contains("\n-A INPUT ") || saved.contains("\n:INPUT DROP");
    if !has_iptables_rules && tables.is_empty() {
        return Ok(Vec::new());
    }
    let interface = if address.is_loopback() { None } else { devices::name_with(address).await? };
    let blocked = ports.iter().filter_map(|&port| {
        let packet = Packet { port, interface: interface.as_deref().unwrap_or_default() };
        let of_tables = || tables.iter().find_map(|table| packet.blocked_by_nftables(table));
        let command = packet.blocked_by_iptables(&saved, family).or_else(of_tables)?;
        Some(Blocked { port, command })
    });
    Ok(blocked.collect())
}

/// The listings of other programs' tables that filter input, without those of iptables.
async fn nftables_filters(family: Family) -> Result<Vec<Value>, NetError> {
    let parse = |text: String| {
        serde_json::from_str::<Value>(&text)
            .map_err(|error| NetError::InvalidOutput { tool: "nft", message: error.to_string() })
    };
    let chains = parse(run("nft", &super::LIST_CHAINS, "").await?)?;
    let own_family = crate::family::FamilyKeywords::word(family);
    let mut tables = BTreeMap::new();
    for chain in super::listed_chains(&chains).filter(|chain| is_input_filter(chain)) {
        let [of_family, table, name] = chain_name(chain);
        let is_of_iptables = of_family != "inet" && name == "INPUT";
        let is_relevant = ["inet", own_family].contains(&of_family) && !is_of_iptables;
        if is_relevant && !table.starts_with(crate::nft::NAME) {
            let listing = run("nft", &["--json", "list", "table", of_family, table], "").await?;
            tables.insert((of_family, table), parse(listing)?);
        }
    }
    Ok(tables.into_values().collect())
}

fn is_input_filter(chain: &Value) -> bool {
    chain["hook"] == "input" && chain["type"] == "filter"
}

/// The first packet of a visitor's connection.
#[derive(Clone, Copy)]
struct Packet<'a> {
    port: u16,
    interface: &'a str,
}

/// How one condition of a rule relates to the packet.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Met,
    /// It is met, and names the port.
    Port,
    Unmet,
    Unknown,
}

impl Condition {
    fn of(is_met: bool) -> Self {
        if is_met { Condition::Met } else { Condition::Unmet }
    }

    fn of_port(is_met: bool) -> Self {
        if is_met { Condition::Port } else { Condition::Unmet }
    }
}

#[derive(Clone, Copy)]
enum Verdict<'a> {
    Accept,
    Drop,
    Return,
    Jump(&'a str),
    Goto(&'a str),
}

struct Rule<'a> {
    conditions: Vec<Condition>,
    verdict: Verdict<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// A rule for the port accepts the packet.
    Opened,
    Accepted,
    Dropped,
}

#[derive(Default)]
struct Chains<'a>(BTreeMap<&'a str, Vec<Rule<'a>>>);

impl Chains<'_> {
    fn drop_packet(&self, base_chain: &str, drops_by_default: bool) -> bool {
        self.fate(base_chain, MAX_DEPTH).map_or(drops_by_default, |fate| fate == Fate::Dropped)
    }

    /// `None` if the chain returns.
    fn fate(&self, chain: &str, depth: usize) -> Option<Fate> {
        let depth = depth.checked_sub(1)?;
        let rules = self.0.get(chain)?.iter();
        for rule in rules.filter(|rule| !rule.conditions.contains(&Condition::Unmet)) {
            let is_certain = !rule.conditions.contains(&Condition::Unknown);
            let names_port = rule.conditions.contains(&Condition::Port);
            let fate = match rule.verdict {
                Verdict::Accept => Some(Fate::Accepted),
                Verdict::Drop => Some(Fate::Dropped),
                // ufw drops whatever is left after such a rule for local addresses.
                Verdict::Return => return None,
                Verdict::Jump(target) | Verdict::Goto(target) => self.fate(target, depth),
            };
            match fate {
                Some(Fate::Opened) => return fate,
                Some(Fate::Accepted) if names_port => return Some(Fate::Opened),
                Some(_) if is_certain => return fate,
                None if is_certain && matches!(rule.verdict, Verdict::Goto(_)) => return None,
                _ => {}
            }
        }
        None
    }
}

impl Packet<'_> {
    /// Returns the command that opens the port. `saved` is the output of `iptables-save`.
    fn blocked_by_iptables(self, saved: &str, family: Family) -> Option<String> {
        let mut chains = Chains::default();
        for line in saved.lines().filter_map(|line| line.strip_prefix("-A ")) {
            let (chain, rest) = line.split_once(' ').unwrap_or((line, ""));
            chains.0.entry(chain).or_default().extend(self.iptables_rule(rest));
        }
        let port = self.port;
        let program = if family == Family::V4 { "iptables" } else { "ip6tables" };
        chains.drop_packet("INPUT", saved.contains("\n:INPUT DROP")).then(|| {
            if saved.contains("\n:ufw") {
                return format!("ufw allow {port}/tcp");
            }
            format!("{program} -I INPUT -p tcp --dport {port} -j ACCEPT")
        })
    }

    fn iptables_rule<'t>(self, text: &'t str) -> Option<Rule<'t>> {
        // Only comments and prefixes for the log are quoted.
        let mut words = text.split('"').step_by(2).flat_map(str::split_whitespace).peekable();
        let mut conditions = Vec::new();
        loop {
            let is_negated = words.next_if_eq(&"!").is_some();
            let option = words.next()?;
            let value = words.next_if(|word| !word.starts_with(['-', '!'])).unwrap_or_default();
            let has = |name: &str| value.split(',').any(|entry| entry == name);
            let condition = match option {
                "-j" | "-g" => {
                    let verdict = match value {
                        "ACCEPT" => Verdict::Accept,
                        "DROP" | "REJECT" => Verdict::Drop,
                        "RETURN" => Verdict::Return,
                        chain if option == "-g" => Verdict::Goto(chain),
                        chain => Verdict::Jump(chain),
                    };
                    return Some(Rule { conditions, verdict });
                }
                "-m" | "--comment" => Condition::Met,
                _ if is_negated => Condition::Unknown,
                "-p" => Condition::of(value == "tcp"),
                "-i" if value == self.interface => Condition::Met,
                "--state" | "--ctstate" => Condition::of(has("NEW")),
                "--dport" | "--dports" => Condition::of_port(value.split(',').any(|range| {
                    let (first, last) = range.split_once(':').unwrap_or((range, range));
                    (first.parse().ok()..=last.parse().ok()).contains(&Some(self.port))
                })),
                _ => Condition::Unknown,
            };
            conditions.push(condition);
        }
    }

    /// Returns the command that opens the port. `table` is the JSON listing of one table.
    fn blocked_by_nftables(self, table: &Value) -> Option<String> {
        let mut chains = Chains::default();
        for rule in entries(&table["nftables"]).map(|item| &item["rule"]) {
            let Some(chain) = rule["chain"].as_str() else { continue };
            chains.0.entry(chain).or_default().extend(self.nftables_rules(&rule["expr"]));
        }
        let mut filters = super::listed_chains(table).filter(|chain| is_input_filter(chain));
        let dropping = filters
            .find(|chain| chains.drop_packet(chain_name(chain)[2], chain["policy"] == "drop"))?;
        let [family, table, chain] = chain_name(dropping);
        let port = self.port;
        Some(if format!("{family} {table}") == firewalld::TABLE {
            format!("firewall-cmd --permanent --add-port={port}/tcp && firewall-cmd --reload")
        } else {
            format!("nft insert rule {family} {table} {chain} tcp dport {port} accept")
        })
    }

    /// A rule with a verdict map stands for one rule for each entry.
    fn nftables_rules<'t>(self, statements: &'t Value) -> Vec<Rule<'t>> {
        let mut conditions = Vec::new();
        for statement in entries(statements) {
            if let Some(verdict) = nftables_verdict(statement) {
                return vec![Rule { conditions, verdict }];
            } else if let Some(map) = statement.get("vmap") {
                let Some(cases) = map["data"]["set"].as_array() else {
                    // A named map may open any port.
                    return vec![Rule {
                        conditions: vec![Condition::Port],
                        verdict: Verdict::Accept,
                    }];
                };
                let rule = |case: &'t Value| {
                    let condition = self.nftables_condition(&map["key"], &case[0]);
                    let conditions = [&conditions[..], &[condition]].concat();
                    Some(Rule { conditions, verdict: nftables_verdict(&case[1])? })
                };
                return cases.iter().filter_map(rule).collect();
            } else if let Some(test) = statement.get("match") {
                let is_equality = test["op"] == "==" || test["op"] == "in";
                let condition = self.nftables_condition(&test["left"], &test["right"]);
                conditions.push(if is_equality { condition } else { Condition::Unknown });
            } else if statement.get("counter").or(statement.get("log")).is_none() {
                conditions.push(Condition::Unknown);
            }
        }
        Vec::new()
    }

    fn nftables_condition(self, left: &Value, right: &Value) -> Condition {
        let list = right.as_array().or(right["set"].as_array());
        let values = list.map_or(std::slice::from_ref(right), Vec::as_slice);
        let has = |name: &str| values.iter().any(|value| value == name);
        let payload = &left["payload"];
        let has_port = |value: &Value| {
            let [first, last] = [0, 1].map(|end| value["range"].get(end).unwrap_or(value).as_u64());
            // A named set may have it.
            value.is_string() || (first..=last).contains(&Some(self.port.into()))
        };
        if payload["field"] == "dport" {
            Condition::of_port(payload["protocol"] != "udp" && values.iter().any(has_port))
        } else if left["ct"]["key"] == "state" {
            Condition::of(has("new"))
        } else if left["meta"]["key"] == "l4proto" || payload["field"] == "protocol" {
            Condition::of(has("tcp"))
        } else if (left["meta"]["key"] == "iifname" || left["meta"]["key"] == "iif")
            && has(self.interface)
        {
            Condition::Met
        } else {
            Condition::Unknown
        }
    }
}

fn nftables_verdict(statement: &Value) -> Option<Verdict<'_>> {
    let (name, body) = statement.as_object()?.iter().next()?;
    match name.as_str() {
        "accept" => Some(Verdict::Accept),
        "drop" | "reject" => Some(Verdict::Drop),
        "return" => Some(Verdict::Return),
        "jump" => body["target"].as_str().map(Verdict::Jump),
        "goto" => body["target"].as_str().map(Verdict::Goto),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn iptables_rules_are_followed_like_a_visitors_packet() {
        let established =
            "INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT;INPUT -i lo -j ACCEPT";
        let local = "INPUT -j local;local -m addrtype --dst-type LOCAL -j RETURN;local -j DROP";
        for (policy, rules, is_blocked) in [
            ("ACCEPT", "", false),
            ("DROP", established, true),
            (
                "ACCEPT",
                "INPUT -p tcp -m tcp --dport 22 -j ACCEPT;INPUT -j REJECT --reject-with x",
                true,
            ),
            ("ACCEPT", "INPUT -p tcp -m tcp --dport 80 -j DROP", true),
            ("ACCEPT", "INPUT -s 192.0.2.9/32 -j DROP;INPUT ! -i eth0 -j DROP", false),
            ("ACCEPT", local, false),
            ("DROP", "INPUT -p udp -m udp --dport 80 -j ACCEPT", true),
            ("DROP", "INPUT -s 10.0.0.0/8 -j ACCEPT", true),
            ("DROP", "INPUT -i eth0 -j ACCEPT", false),
            ("DROP", "INPUT -s 10.0.0.0/8 -p tcp -m tcp --dport 80 -j ACCEPT", false),
            (
                "DROP",
                "INPUT -j a;a -p tcp -m multiport --dports 22,70:90 -m comment --comment \"-j DROP\" -j ACCEPT",
                false,
            ),
            ("DROP", "INPUT -p tcp -m tcp --dport 80 -m recent --set -j a;a -j ACCEPT", false),
            ("DROP", "INPUT -j a;a -j a", true),
        ] {
            let lines =
                String::from_iter(rules.split_terminator(';').map(|rule| format!("-A {rule}\n")));
            let saved = format!("*filter\n:INPUT {policy} [0:0]\n{lines}COMMIT\n");
            let command =
                Packet { port: 80, interface: "eth0" }.blocked_by_iptables(&saved, Family::V4);
            assert_eq!(command.is_some(), is_blocked, "{saved}");
        }
    }

    #[test]
    fn nftables_rules_are_followed_like_a_visitors_packet() {
        let zones = "chain trusted { accept; }; chain web { tcp dport { 22, 79-81 } accept; }";
        for (rules, is_blocked) in [
            ("", false),
            (
                "policy drop; ct state vmap { established : accept, invalid : drop }; iif lo accept",
                true,
            ),
            ("ip saddr 10.42.0.0/16 goto trusted; udp dport 80 accept; counter reject", true),
            ("iifname vmap { lo : accept, eth1 : jump web }; drop", false),
            ("policy drop; iifname eth0 goto trusted", false),
            ("policy drop; ct state new meta l4proto tcp accept", false),
        ] {
            let table = format!(
                "table inet t {{ {zones}; chain c {{ type filter hook input priority 0; {rules}\n}}\n}}"
            );
            let listing = std::process::Command::new("unshare")
                .args([
                    "--map-root-user",
                    "--net",
                    "sh",
                    "-c",
                    r#"nft "$0" && nft --json list table inet t"#,
                    &table,
                ])
                .output()
                .unwrap();
            assert!(listing.status.success(), "{listing:?}");
            let listing = serde_json::from_slice(&listing.stdout).unwrap();
            let command = Packet { port: 80, interface: "eth0" }.blocked_by_nftables(&listing);
            let expected = is_blocked.then_some("nft insert rule inet t c tcp dport 80 accept");
            assert_eq!(command.as_deref(), expected, "{rules}");
        }
    }
}
