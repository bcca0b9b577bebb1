//! The WireGuard tunnel, configured with `wg`.
//!
//! The private key is generated with the interface and stored nowhere else: it outlives the agent, and a reboot
//! replaces it.

use super::nodes::{Local, Peer, Transport};
use crate::command::{NetError, add_address, ip_batch, ip_json, run};
use crate::devices::{WIREGUARD, addresses, entries};
use crate::links::own_address;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::UNIX_EPOCH;

/// The UDP port. It differs from the default, which another WireGuard interface on the machine may use.
pub const PORT: u16 = 51842;
/// The keepalive interval in seconds, which keeps a NAT mapping open.
const KEEPALIVE_SECONDS: u32 = 25;
/// Connected peers complete a handshake at least once in this many seconds.
const MAX_HANDSHAKE_AGE_SECONDS: u64 = 180;

/// Configures the interface for exactly these peers, and returns its public key.
pub(super) async fn sync(local: &Local, peers: &[&Peer]) -> Result<String, NetError> {
    set_up(local).await?;
    let mut state = State::read().await?;
    if state.key.is_none() || state.port != PORT {
        generate_key().await?;
        state = State::read().await?;
    }
    let changes =
        state.changes(peers, UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()).join(" ");
    if !changes.is_empty() {
        let words: Vec<&str> = ["set", WIREGUARD].into_iter().chain(changes.split(' ')).collect();
        run("wg", &words, "").await?;
    }
    state.key.ok_or_else(|| NetError::InvalidOutput {
        tool: "wg",
        message: "no public key found".into(),
    })
}

async fn set_up(local: &Local) -> Result<(), NetError> {
    let mtu = local.mtu(Transport::Wireguard);
    let own = local.pod_cidrs.map(own_address);
    match ip_json(&["addr", "show", "dev", WIREGUARD]).await {
        Ok(found) => {
            let is_up = entries(&found[0]["flags"]).any(|flag| flag == "UP");
            let has = |ip| addresses(&found[0]).any(|there| there.addr() == ip);
            if is_up && found[0]["mtu"] == mtu && own.iter().all(has) {
                return Ok(());
            }
        }
        Err(_) => add_device().await?,
    }
    let mut script = format!("link set {WIREGUARD} mtu {mtu} up\n");
    script.extend(own.iter().map(|ip| add_address(ip, WIREGUARD)));
    ip_batch(&script).await
}

/// Creates a kernel interface, or else starts `wireguard-go`, which exits with its interface.
async fn add_device() -> Result<(), NetError> {
    let Err(kernel_error) = ip_batch(&format!("link add {WIREGUARD} type wireguard")).await else {
        return Ok(());
    };
    // Use a new session, so that Ctrl-C for the agent does not stop it. With a log level set it would keep our pipes
    // open. It writes its errors to standard output.
    let start = format!("LOG_LEVEL= setsid --wait wireguard-go {WIREGUARD} >&2");
    let started = run("sh", &[], &start).await;
    started.map(drop).map_err(|error| NetError::NoWireguard(format!("{kernel_error}; {error}")))
}

async fn generate_key() -> Result<(), NetError> {
    run("wg", &["set", WIREGUARD, "listen-port", &PORT.to_string()], "").await?;
    let key = run("wg", &["genkey"], "").await?;
    match run("wg", &["set", WIREGUARD, "private-key", "/dev/stdin"], &key).await {
        // Errors are logged, so remove the private key from them.
        Err(NetError::Failed { tool, message, .. }) => {
            Err(NetError::Failed { tool, message, script: "a key".into() })
        }
        outcome => outcome.map(drop),
    }
}

/// The state of the WireGuard interface.
#[derive(Debug)]
pub(super) struct State {
    /// The public key.
    key: Option<String>,
    port: u16,
    /// The peers by public key.
    peers: BTreeMap<String, PeerState>,
}

#[derive(Debug)]
struct PeerState {
    endpoint: Option<SocketAddr>,
    ranges: BTreeSet<IpNet>,
    /// The Unix time of the last handshake.
    handshake: u64,
}

impl State {
    async fn read() -> Result<Self, NetError> {
        Ok(State::of(&run("wg", &["show", WIREGUARD, "dump"], "").await?))
    }

    /// Parses `wg show … dump`: one line for the interface, and one for each peer.
    pub fn of(dump: &str) -> Self {
        let mut state = State { key: None, port: 0, peers: BTreeMap::new() };
        for line in dump.lines() {
            match line.split('\t').collect::<Vec<_>>()[..] {
                [_, key, port, _] => {
                    state.key = (key != "(none)").then(|| key.to_owned());
                    state.port = port.parse().unwrap_or(0);
                }
                [key, _, endpoint, ranges, handshake, ..] => {
                    let known = PeerState {
                        endpoint: endpoint.parse().ok(),
                        ranges: ranges.split(',').filter_map(|range| range.parse().ok()).collect(),
                        handshake: handshake.parse().unwrap_or(0),
                    };
                    state.peers.insert(key.into(), known);
                }
                _ => {}
            }
        }
        state
    }

    /// The arguments for `wg set`. A peer with a recent handshake keeps its observed endpoint, which behind NAT differs
    /// from the one that it publishes.
    pub fn changes(&self, peers: &[&Peer], now: u64) -> Vec<String> {
        let wanted =
            || peers.iter().filter_map(|peer| Some((peer.wireguard.as_ref()?, peer.pod_cidrs)));
        let gone = self.peers.keys().filter(|key| wanted().all(|(end, _)| end.key != **key));
        let mut changes: Vec<String> = gone.map(|key| format!("peer {key} remove")).collect();
        for (end, ranges) in wanted() {
            let is_right = self.peers.get(&end.key).is_some_and(|known| {
                let is_found = known.endpoint == Some(end.endpoint)
                    || now < known.handshake + MAX_HANDSHAKE_AGE_SECONDS;
                is_found && known.ranges == ranges.iter().collect()
            });
            if !is_right {
                let key = &end.key;
                let endpoint = end.endpoint;
                changes.push(format!("peer {key} endpoint {endpoint} persistent-keepalive {KEEPALIVE_SECONDS} allowed-ips {ranges}"));
            }
        }
        changes
    }
}
