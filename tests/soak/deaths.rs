//! Chooses, kills and restarts the victims of a round.

use crate::cluster::Cluster;
use crate::inventory::{self, Inventory};
use crate::run::run;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

/// A component that can be killed. Nodes are identified by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Victim {
    Agent(String),
    Containerd(String),
    /// The shim of a transient pod.
    Shim(String),
    /// A process of a transient pod.
    Container(String),
    ControlPlane,
}

/// Chooses victims at random.
pub struct VictimPicker;

impl VictimPicker {
    /// Picks one or two victims.
    pub fn draw(random: &mut StdRng, nodes: usize) -> Vec<Victim> {
        let count = if random.random_bool(0.4) { 2 } else { 1 };
        let mut victims = Vec::new();
        while victims.len() < count {
            let node = format!("node-{}", random.random_range(1..=nodes));
            let victim = match random.random_range(0..10) {
                0..3 => Victim::Agent(node),
                3..6 => Victim::Containerd(node),
                6..8 => Victim::Shim(node),
                8 => Victim::Container(node),
                _ => Victim::ControlPlane,
            };
            if !victims.contains(&victim) {
                victims.push(victim);
            }
        }
        victims
    }
}

impl Victim {
    /// Formats the victims on one line.
    pub fn list(victims: &[Victim]) -> String {
        victims.iter().map(|victim| format!("{victim:?}")).collect::<Vec<_>>().join(" and ")
    }

    /// Sends SIGKILL. Does nothing if no transient pod has such a process.
    pub fn kill(&self, cluster: &Cluster, inventory: &Inventory, random: &mut StdRng) {
        let candidates = match self {
            Victim::Agent(node) => inventory::agents(cluster, node),
            Victim::Containerd(node) => inventory::containerds(cluster, node),
            Victim::Shim(node) => inventory.passing(cluster, node, true),
            Victim::Container(node) => inventory.passing(cluster, node, false),
            Victim::ControlPlane => inventory::servers(cluster),
        };
        if let Some(pid) = candidates.choose(random) {
            run("kill", &["-KILL", &pid.to_string()]);
        }
    }

    /// Restarts the victims that are not restarted automatically.
    pub fn revive(&self, cluster: &Cluster) {
        match self {
            Victim::Agent(node) => drop(cluster.node("start", node)),
            Victim::ControlPlane => drop(cluster.node("start", "control-plane")),
            _ => {}
        }
    }
}
