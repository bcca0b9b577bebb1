//! Withdraws the endpoints on nodes that this node cannot reach, without waiting for the control plane.
//!
//! A Service always keeps its last endpoints: they may be slow to respond, but a rejection is certain to fail.

use super::Services;
use crate::conntrack::{Flow, FlowKind};
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The addresses of unreachable nodes and of their pods.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unreachable {
    /// These get no new connections.
    pub all: Vec<IpNet>,
    /// Those that have been unreachable for so long that their established connections are reset too.
    pub lost: Vec<IpNet>,
}

fn contains(networks: &[IpNet], ip: IpAddr) -> bool {
    networks.iter().any(|network| network.contains(&ip))
}

/// The endpoints that have been withdrawn in favor of others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Withdrawn {
    all: BTreeSet<IpAddr>,
    lost: BTreeSet<IpAddr>,
}

impl Withdrawn {
    /// Whether this has an endpoint that `before` lacks, or one that has become lost.
    pub fn exceeds(&self, before: &Withdrawn) -> bool {
        !self.all.is_subset(&before.all) || !self.lost.is_subset(&before.lost)
    }

    /// Whether a flow should be translated again. A retransmitted SYN then reaches another endpoint, and the client of
    /// an established connection gets a reset instead of a timeout.
    pub fn is_stale(&self, flow: &Flow) -> bool {
        let endpoints = if flow.kind == FlowKind::Connected { &self.lost } else { &self.all };
        flow.original != flow.translated && endpoints.contains(&flow.translated.ip())
    }
}

impl Services {
    pub fn set_unreachable(&mut self, unreachable: &Unreachable) {
        if self.unreachable.all != unreachable.all {
            self.changed.extend(self.slices.keys().cloned());
        }
        self.unreachable.clone_from(unreachable);
    }

    /// Removes the unreachable endpoints and returns them, unless none would remain.
    pub fn withdraw<T>(&self, endpoints: &mut Vec<T>, ip: impl Fn(&T) -> IpAddr) -> Vec<T> {
        let is_unreachable = |endpoint: &T| contains(&self.unreachable.all, ip(endpoint));
        if self.unreachable.all.is_empty() || endpoints.iter().all(is_unreachable) {
            return Vec::new();
        }
        endpoints.extract_if(.., |endpoint| is_unreachable(endpoint)).collect()
    }

    /// The withdrawn endpoints of all Services.
    pub fn withdrawn(&self) -> Withdrawn {
        let mut all = BTreeSet::new();
        for name in self.slices.keys().take_while(|_| !self.unreachable.all.is_empty()) {
            let endpoints = self.slices(name).flat_map(|slice| &slice.endpoints);
            let mut ips = endpoints.filter(|e| e.ready || e.serving).map(|e| e.ip).collect();
            all.extend(self.withdraw(&mut ips, |ip| *ip));
        }
        let lost = all.iter().copied().filter(|ip| contains(&self.unreachable.lost, *ip)).collect();
        Withdrawn { all, lost }
    }
}

#[cfg(test)]
mod tests {
    use super::super::NodeInfo;
    use super::super::selection::select_endpoints;
    use super::super::testing::{services, spec};
    use super::*;
    use crate::dns::names::{Found, look_up};
    use rkube_api::family::Family;
    use serde_json::json;

    /// Services with an endpoint on the unreachable node 10.42.1.0/24.
    fn with_unreachable_node(is_lost: bool) -> Services {
        let proxied = spec(json!({"clusterIP": "10.43.0.7"}));
        let headless = spec(json!({"clusterIP": "None"}));
        let peers = spec(json!({"clusterIP": "None", "publishNotReadyAddresses": true}));
        let both = [("ready", "10.42.1.5"), ("ready", "10.42.2.5")];
        let mut all = services(&[
            ("web", proxied.clone(), &both),
            ("db", proxied.clone(), &[("ready", "10.42.1.6")]),
            ("moving", proxied, &[("ready", "10.42.1.7"), ("ending", "10.42.2.7")]),
            ("headless", headless, &both),
            ("peers", peers, &both),
        ]);
        all.take_changed();
        let node = vec!["10.42.1.0/24".parse().unwrap()];
        let lost = if is_lost { node.clone() } else { Vec::new() };
        all.set_unreachable(&Unreachable { all: node, lost });
        assert_eq!(all.take_changed().len(), 5);
        all
    }

    #[test]
    fn endpoints_are_withdrawn_only_if_another_one_serves() {
        let all = with_unreachable_node(false);
        for (name, expected) in [("web", "10.42.2.5"), ("db", "10.42.1.6"), ("moving", "10.42.2.7")]
        {
            let name = ("shop".to_owned(), name.to_owned());
            let port = &all.get(&name).unwrap().ports[0];
            let here = NodeInfo::default();
            let selected = select_endpoints(&all, &name, port, Family::V4, &here, false);
            assert_eq!(selected, [(expected.parse().unwrap(), 8080)]);
        }
    }

    #[test]
    fn headless_service_omits_unreachable_pods_unless_it_publishes_all() {
        let all = with_unreachable_node(false);
        let count = |labels: &[&str]| match look_up(
            &all,
            "c",
            &[labels, &["shop", "svc", "c"]].concat(),
            1,
        ) {
            Found::Records(records) => records.len(),
            _ => 0,
        };
        assert_eq!([count(&["headless"]), count(&["peers"])], [1, 2]);
        assert_eq!(count(&["10-42-1-5", "headless"]), 1, "a pod keeps its own name");
    }

    #[test]
    fn established_connections_survive_until_the_node_is_lost() {
        let [silent, lost] = [false, true].map(|lost| with_unreachable_node(lost).withdrawn());
        let stale = |original: &str, translated: &str, kind| {
            let [original, translated] = [original, translated].map(|a| a.parse().unwrap());
            [&silent, &lost].map(|set| set.is_stale(&Flow { original, translated, kind }))
        };
        assert_eq!(stale("10.43.0.7:80", "10.42.1.5:8080", FlowKind::Connecting), [true, true]);
        assert_eq!(stale("10.43.0.7:80", "10.42.1.5:8080", FlowKind::Udp), [true, true]);
        assert_eq!(stale("10.43.0.7:80", "10.42.1.5:8080", FlowKind::Connected), [false, true]);
        // The only endpoint of a Service, and a connection without a Service.
        assert_eq!(stale("10.43.0.7:80", "10.42.1.6:8080", FlowKind::Connected), [false, false]);
        assert_eq!(stale("10.42.1.5:80", "10.42.1.5:80", FlowKind::Connected), [false, false]);
        assert!(lost.exceeds(&silent) && !silent.exceeds(&lost));
    }
}
