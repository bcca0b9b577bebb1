//! Configuration of the controllers.

use std::time::Duration;

/// Settings of all controllers, with Kubernetes' defaults.
#[derive(Clone, Debug)]
pub struct ControllersConfig {
    /// The names of the enabled controllers: `*` enables all, `-name` disables one.
    pub controllers: Vec<String>,
    /// A node that has not posted its status or renewed its lease for this long is NotReady.
    pub node_monitor_grace_period: Duration,
    /// Whether a node that most other nodes cannot reach is NotReady before the grace period ends.
    pub marks_nodes_early: bool,
    /// Whether such a node's pods are evicted before their default tolerations end, if they may run twice.
    pub replaces_pods_early: bool,
    /// How often nodes are checked when nothing changes; deadlines trigger additional checks.
    pub node_monitor_period: Duration,
    /// The pod CIDRs, one per IP family; each node gets a subnet. Empty disables pod CIDR allocation.
    pub cluster_cidr: String,
    /// The prefix length of a node's IPv4 subnet; its IPv6 subnet is a /64.
    pub node_cidr_mask_size: u8,
    /// How many terminated pods are kept before the oldest are deleted.
    pub terminated_pod_gc_threshold: usize,
    /// How long a node must be gone before its pods are deleted.
    pub gone_node_quarantine: Duration,
}

impl Default for ControllersConfig {
    fn default() -> Self {
        ControllersConfig {
            controllers: vec!["*".into()],
            node_monitor_grace_period: Duration::from_secs(50),
            marks_nodes_early: true,
            replaces_pods_early: true,
            node_monitor_period: Duration::from_secs(5),
            cluster_cidr: "10.42.0.0/16".into(),
            node_cidr_mask_size: 24,
            terminated_pod_gc_threshold: 12_500,
            gone_node_quarantine: Duration::from_secs(40),
        }
    }
}

impl ControllersConfig {
    /// Whether a controller is enabled; an entry with its name overrides `*`.
    pub fn runs(&self, name: &str) -> bool {
        let is_listed = |what: &str| self.controllers.iter().any(|entry| entry == what);
        !is_listed(&format!("-{name}")) && (is_listed(name) || is_listed("*"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controllers_are_enabled_and_disabled_by_name() {
        let chosen = |list: &[&str]| {
            let controllers = list.iter().map(|entry| (*entry).to_owned()).collect();
            let config = ControllersConfig { controllers, ..ControllersConfig::default() };
            [config.runs("quota"), config.runs("namespace")]
        };
        assert_eq!(chosen(&["*"]), [true, true]);
        assert_eq!(chosen(&["*", "-quota"]), [false, true]);
        assert_eq!(chosen(&["quota"]), [true, false]);
    }
}
