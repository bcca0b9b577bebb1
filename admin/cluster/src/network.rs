//! Chooses the addresses of new machines, and tests the ports between the machines before any is changed.

use super::flags::{flag_value, has_flag};
use super::join::Joiner;
use super::machine::{Machine, collect_results, words};
use super::site::Site;
use futures::future::join_all;
use rkube_api::extensions::pod_network::is_public;
use rkube_api::object::{list, text};
use rkube_cli::error::{Error, Result};
use rkube_wire::machine::Role;
use serde_json::Value;
use std::net::{IpAddr, SocketAddr};

/// Any address behind the default route. Looking up its route sends nothing.
const DISTANT_ADDRESS: [u8; 4] = [192, 0, 2, 1];
const CONNECT_TIMEOUT_SECONDS: u32 = 5;
/// The exit codes of `timeout`.
const TIMED_OUT: &str = "124";
const NOT_FOUND: &str = "127";

/// The flags that name a machine's address.
pub fn address_flags(role: Role, address: IpAddr) -> Vec<String> {
    let mut flags = vec![format!("--node-ip={address}")];
    if role == Role::Server {
        flags.push(format!("--advertise-address={address}"));
    }
    flags
}

/// The address from which a machine reaches another one; `None` if it has no route, or lacks `ip`.
async fn source_towards(machine: &Machine, target: IpAddr) -> Result<Option<IpAddr>> {
    let route = machine.ssh.run(&format!("ip -o route get {target} 2>/dev/null || true")).await?;
    let mut from_source = route.split_whitespace().skip_while(|word| *word != "src");
    Ok(from_source.nth(1).and_then(|source| source.parse().ok()))
}

/// Fails if a machine has the data of a node that runs at an address which this machine lacks.
pub async fn check_not_clone(machine: &Machine, node: &Value) -> Result<()> {
    let addresses = list(&node["status"]["addresses"]);
    let internal = addresses.iter().find(|entry| entry["type"] == "InternalIP");
    let Some(address) = internal.and_then(|entry| text(&entry["address"]).parse::<IpAddr>().ok())
    else {
        return Err(machine.ssh.error(&format!(
            "cannot determine whether it is node {} or a clone: that node reports no internal IP",
            machine.name()
        )));
    };
    let interfaces = machine.ssh.run(&format!("ip -o address show to {address}")).await?;
    let has_address = !interfaces.trim().is_empty();
    if has_address {
        return Ok(());
    }
    Err(machine.ssh.error(&format!(
        "this looks like a clone of {}, which runs at {address}. To add it as a new machine, first run `rkube uninstall \
         --delete-data` on it, which deletes its copy of the volumes",
        machine.name()
    )))
}

/// A TCP port that other machines must reach.
#[derive(Clone, Copy)]
struct Port {
    address: SocketAddr,
    purpose: Purpose,
    /// The position of the new machine that will listen there; `None` for the port of a member.
    joiner: Option<usize>,
}

impl Port {
    /// Whether a process listens there already. Otherwise a refusal shows that the packets arrive.
    fn is_open(&self) -> bool {
        self.joiner.is_none()
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Purpose {
    Api,
    Peer,
    Kubelet,
}

impl Purpose {
    fn flag_and_default(self) -> (&'static str, u16) {
        match self {
            Purpose::Api => ("secure-port", 6443),
            Purpose::Peer => ("peer-port", 2380),
            Purpose::Kubelet => ("kubelet-port", 10250),
        }
    }

    fn text(self) -> &'static str {
        match self {
            Purpose::Api => "the API",
            Purpose::Peer => "the replication between members",
            Purpose::Kubelet => "logs, exec and standby copies",
        }
    }
}

/// Makes the new members use the cluster's network, and fails if a port is blocked without which a machine cannot join.
/// Returns whether a new node has a public address.
pub async fn prepare(joiners: &mut [Joiner], site: Option<&Site>) -> Result<bool> {
    let mut has_public_node = false;
    let mut ports = site.map(ports_of_members).unwrap_or_default();
    for (index, joiner) in joiners.iter_mut().enumerate() {
        let member =
            ports.iter().find(|port| port.purpose == Purpose::Api).map(|port| port.address.ip());
        let Some(address) = choose_address(joiner, member).await? else {
            joiner.machine.ssh.warn("its address is unknown, so its ports are not tested");
            continue;
        };
        has_public_node |= joiner.has_node() && is_public(address);
        ports.extend(ports_of_joiner(joiner, index, site, address));
    }
    let needed_by = |client: Option<usize>, role: Role| {
        let foreign = ports.iter().filter(|port| port.joiner != client);
        let needed = foreign.filter(|port| role == Role::Server || port.purpose == Purpose::Api);
        Vec::from_iter(needed.copied())
    };
    let mut clients = Vec::new();
    if let Some(site) = site {
        clients.push((&site.entry, needed_by(None, Role::Server)));
    }
    for (index, joiner) in joiners.iter().enumerate() {
        clients.push((&joiner.machine, needed_by(Some(index), joiner.role)));
    }
    let tests = clients.iter().map(|(machine, ports)| test_ports(machine, ports));
    collect_results(join_all(tests).await).map(|_| has_public_node)
}

/// The ports of the healthy members. One that is down must not prevent its replacement.
fn ports_of_members(site: &Site) -> Vec<Port> {
    let mut ports = Vec::new();
    for member in site.members.iter().filter(|member| member.is_healthy()) {
        let api_address = member.spec.api_url.trim_start_matches("https://");
        if let Ok(address) = api_address.parse() {
            ports.push(Port { address, purpose: Purpose::Api, joiner: None });
        }
        if let Ok(address) = member.spec.peer_address.parse() {
            ports.push(Port { address, purpose: Purpose::Peer, joiner: None });
        }
    }
    ports
}

fn ports_of_joiner(joiner: &Joiner, index: usize, site: Option<&Site>, ip: IpAddr) -> Vec<Port> {
    let mut purposes = Vec::new();
    if joiner.role == Role::Server {
        purposes.extend([Purpose::Api, Purpose::Peer]);
    }
    if joiner.has_node() {
        purposes.push(Purpose::Kubelet);
    }
    let flags = joiner.all_flags(site);
    let port = |purpose: Purpose| {
        let (flag, default) = purpose.flag_and_default();
        let number =
            flag_value(&flags, flag).and_then(|number| number.parse().ok()).unwrap_or(default);
        Port { address: SocketAddr::new(ip, number), purpose, joiner: Some(index) }
    };
    purposes.into_iter().map(port).collect()
}

/// The address that a machine will have in the cluster. An agent uses the one from which it reaches a `member`. A server
/// would use that of its default route, so it gets flags if the two differ.
async fn choose_address(joiner: &mut Joiner, member: Option<IpAddr>) -> Result<Option<IpAddr>> {
    for flag in ["advertise-address", "node-ip"] {
        let saved = joiner.machine.facts.settings[flag].as_str();
        if has_flag(&joiner.flags, flag) || saved.is_some() {
            let value = flag_value(&joiner.flags, flag).or(saved).unwrap_or_default();
            return Ok(value.split(',').next().and_then(|primary| primary.parse().ok()));
        }
    }
    let default = source_towards(&joiner.machine, DISTANT_ADDRESS.into()).await?;
    let Some(member) = member else { return Ok(default) };
    let Some(address) = source_towards(&joiner.machine, member).await? else { return Ok(default) };
    if joiner.role == Role::Server && default != Some(address) {
        joiner.machine.ssh.progress(&format!(
            "will use the address {address}, from which it reaches the cluster"
        ));
        joiner.flags.extend(address_flags(joiner.role, address));
    }
    Ok(Some(address))
}

async fn test_ports(machine: &Machine, ports: &[Port]) -> Result<()> {
    let attempt = |(index, port): (usize, &Port)| {
        let connect =
            words([format!("exec 3<>/dev/tcp/{}/{}", port.address.ip(), port.address.port())]);
        format!(
            "(code=0; output=$(LC_ALL=C timeout {CONNECT_TIMEOUT_SECONDS} bash -c {connect} 2>&1) || code=$?; \
             echo {index} $code $output) & "
        )
    };
    let script = String::from_iter(ports.iter().enumerate().map(attempt)) + "wait";
    let mut errors = Vec::new();
    for line in machine.ssh.run(&script).await?.lines() {
        let mut fields = line.splitn(3, ' ');
        let unexpected = || machine.ssh.error("unexpected output of the shell");
        let index: Option<usize> = fields.next().and_then(|index| index.parse().ok());
        let port = index.and_then(|index| ports.get(index)).ok_or_else(unexpected)?;
        let code = fields.next().ok_or_else(unexpected)?;
        if code == NOT_FOUND {
            machine.ssh.warn(
                "it lacks bash or timeout, so the ports of the other machines are not tested",
            );
            break;
        }
        let Some(cause) = failure(port, code, fields.next().unwrap_or_default()) else { continue };
        let message = format!(
            "cannot connect to {}, the port for {}: {cause}; allow it in that machine's firewall and in the network",
            port.address,
            port.purpose.text()
        );
        match port.purpose {
            // A node runs pods without it, for example behind NAT.
            Purpose::Kubelet => machine.ssh.warn(&message),
            Purpose::Api | Purpose::Peer => errors.push(machine.ssh.error(&message)),
        }
    }
    Error::collect(errors)
}

/// Why a port is blocked, given the exit code and the output of the attempt to connect.
fn failure(port: &Port, code: &str, output: &str) -> Option<String> {
    let cause = output.rsplit(": ").next().unwrap_or_default();
    match code {
        "0" => None,
        TIMED_OUT => Some("no response".into()),
        _ if cause == "Connection refused" && !port.is_open() => None,
        _ => Some(cause.to_lowercase()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_passes_only_for_a_port_that_is_not_open_yet() {
        let port = |is_open: bool| Port {
            address: ([10, 0, 0, 1], 6443).into(),
            purpose: Purpose::Api,
            joiner: (!is_open).then_some(0),
        };
        let refused = "bash: line 1: /dev/tcp/10.0.0.1/6443: Connection refused";
        assert_eq!(failure(&port(false), "1", refused), None);
        assert_eq!(failure(&port(true), "1", refused).unwrap(), "connection refused");
        assert_eq!(
            failure(&port(false), "1", "bash: connect: No route to host").unwrap(),
            "no route to host"
        );
        assert_eq!(failure(&port(false), TIMED_OUT, "").unwrap(), "no response");
    }
}
