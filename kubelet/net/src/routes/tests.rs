//! Tests of the routes that result from the nodes' modes and addresses.

use super::vxlan::Device;
use super::*;
use crate::devices::Links;
use std::assert_matches;

fn local() -> Local {
    Local {
        node_ip: "10.0.0.1".parse().unwrap(),
        pod_cidrs: "10.42.0.0/24".parse().unwrap(),
        mode: Mode::Auto,
        links: Links { nets: vec!["10.0.0.0/24".parse().unwrap()], mtu: 1500 },
    }
}

fn wanted(local: &Local, peers: &[Peer]) -> BTreeSet<Route> {
    super::wanted(local, peers, Hop::Wireguard)
}

fn via(ip: &str) -> Hop {
    Hop::Via(ip.parse().unwrap())
}

fn peer(ip: &str, cidr: &str) -> Peer {
    let node_ips = ip.parse().unwrap();
    let pod_cidrs = cidr.parse().unwrap();
    Peer { node_ips, pod_cidrs, mode: Mode::Auto, wireguard: None }
}

#[test]
fn stricter_mode_decides_for_both_nodes() {
    let peers = [peer("10.0.0.2", "10.42.1.0/24"), peer("10.9.0.3", "10.42.2.0/24")];
    // The transports to the neighbor and to the node behind a router.
    let ways = |own: Mode, theirs: Mode| {
        let peers = peers.clone().map(|peer| Peer { mode: theirs, ..peer });
        let routes = wanted(&Local { mode: own, ..local() }, &peers);
        let way = |peer: &Peer| {
            let route = routes.iter().find(|route| route.to == peer.pod_cidrs.primary());
            route.map_or("-", |r| if r.tunnel_to.is_some() { "tunnel" } else { "route" })
        };
        peers.each_ref().map(way)
    };
    assert_eq!(ways(Mode::Auto, Mode::Auto), ["route", "tunnel"]);
    assert_eq!(ways(Mode::Auto, Mode::Vxlan), ["tunnel", "tunnel"]);
    assert_eq!(ways(Mode::Vxlan, Mode::Routes), ["tunnel", "tunnel"]);
    assert_eq!(ways(Mode::Routes, Mode::Auto), ["route", "-"]);
    assert_eq!("vxlan".parse(), Ok(Mode::Vxlan));
    assert!("wire".parse::<Mode>().is_err());
}

#[test]
fn pod_mtu_is_the_interface_mtu_minus_tunnel_overhead() {
    let links = Links { nets: Vec::new(), mtu: 9001 };
    let mtu = |mode: Mode| Local { mode, links: links.clone(), ..local() }.pod_mtu();
    assert_eq!([Mode::Auto, Mode::Vxlan, Mode::Routes].map(mtu), [8951, 8951, 9001]);
    assert_eq!(mtu(Mode::Wireguard), 8921);
    assert_eq!(Local { node_ip: "fd00::1".parse().unwrap(), ..local() }.pod_mtu(), 1430);
}

#[test]
fn a_neighbour_is_the_next_hop_and_others_are_tunnelled() {
    let peers = [
        peer("10.0.0.1", "10.42.0.0/24"),
        peer("10.0.0.2", "10.42.1.0/24"),
        peer("10.9.0.3", "10.42.2.0/24"),
    ];
    let routes: Vec<Route> = wanted(&local(), &peers).into_iter().collect();
    assert_eq!(routes.len(), 2);
    assert_eq!(routes[0].hop, via("10.0.0.2"));
    assert_eq!(routes[0].tunnel_to, None);
    assert_eq!(routes[1].hop, via("10.42.2.0"));
    assert_eq!(routes[1].tunnel_to, Some("10.9.0.3".parse().unwrap()));
}

#[test]
fn plan_changes_only_routes_that_differ() {
    let peers = [peer("10.0.0.2", "10.42.1.0/24"), peer("10.0.0.3", "10.42.2.0/24")];
    let wanted = wanted(&local(), &peers);
    let have = [
        ("10.42.1.0/24".parse().unwrap(), via("10.0.0.2")),
        ("10.42.7.0/24".parse().unwrap(), via("10.0.0.7")),
    ];
    let actions = plan(&wanted, &have, &BTreeSet::new());
    assert_eq!(actions[0], Action::Delete("10.42.7.0/24".parse().unwrap()));
    assert_matches!(&actions[1], Action::Replace(r) if r.to.to_string() == "10.42.2.0/24");
    assert_eq!(actions.len(), 2);
}

#[test]
fn tunnel_is_created_with_its_first_route() {
    let wanted = wanted(&local(), &[peer("10.9.0.3", "10.42.2.0/24")]);
    let actions = plan(&wanted, &[], &BTreeSet::new());
    assert_eq!(actions[0], Action::AddTunnel);
    let text = script(&local(), &actions, Device::Missing);
    assert!(
        text.contains("link add rkube.vxlan mtu 1450 address 0a:52:0a:00:00:01 type vxlan id 42")
    );
    assert!(text.contains("route replace 10.42.2.0/24 via 10.42.2.0 dev rkube.vxlan onlink"));
    assert_eq!(
        forwarding_script(&actions),
        "fdb replace 0a:52:0a:09:00:03 dev rkube.vxlan dst 10.9.0.3\n"
    );
    assert!(!script(&local(), &actions, Device::Ours).contains("link add"));
    let recreated = script(&local(), &actions, Device::Outdated);
    assert!(recreated.starts_with("link del rkube.vxlan\nlink add rkube.vxlan "), "{recreated}");
}

#[test]
fn tunnel_is_updated_when_node_ip_changes() {
    let have = [("10.42.2.0/24".parse().unwrap(), via("10.42.2.0"))];
    let before = wanted(&local(), &[peer("10.9.0.3", "10.42.2.0/24")]);
    assert!(plan(&before, &have, &before).is_empty());
    let after = wanted(&local(), &[peer("10.9.0.4", "10.42.2.0/24")]);
    let actions = plan(&after, &have, &before);
    assert!(forwarding_script(&actions).ends_with("dst 10.9.0.4\n"));
}

#[test]
fn a_neighbour_in_one_family_alone_is_reached_through_the_tunnel() {
    let both = [peer("10.0.0.2,fd00::2", "10.42.1.0/24,fd42:0:0:1::/64")];
    let hops =
        |local: &Local| Vec::from_iter(wanted(local, &both).into_iter().map(|route| route.hop));
    let mut local = local();
    assert_eq!(hops(&local), [via("10.42.1.0"), via("fe80::a00:2")]);
    local.links.nets.push("fd00::/64".parse().unwrap());
    assert_eq!(hops(&local), [via("10.0.0.2"), via("fd00::2")]);
}

#[test]
fn traffic_that_cannot_be_encrypted_is_prohibited() {
    let careful = [Peer { mode: Mode::Wireguard, ..peer("10.0.0.2", "10.42.1.0/24") }];
    let have = [("10.42.1.0/24".parse().unwrap(), via("10.0.0.2"))];
    let actions =
        plan(&super::wanted(&local(), &careful, Hop::Prohibited), &have, &BTreeSet::new());
    assert_eq!(
        script(&local(), &actions, Device::Missing),
        "route replace prohibit 10.42.1.0/24 proto 142\n"
    );
}

#[test]
fn active_wireguard_peer_keeps_its_observed_endpoint() {
    let key = "A".repeat(43) + "=";
    assert_eq!(WireguardEnd::read("a b@10.0.0.2:1"), None);
    let wireguard = WireguardEnd::read(&format!("{key}@10.0.0.2:1"));
    let peer = Peer { wireguard, ..peer("10.0.0.2", "10.42.1.0/24") };
    let dump = format!("a\tb\t1\toff\n{key}\t(none)\t192.0.2.9:7\t10.42.1.0/24\t1000\t0\t0\t25\n");
    let state = wireguard::State::of(&dump);
    assert!(state.changes(&[&peer], 1100).is_empty());
    let reset =
        format!("peer {key} endpoint 10.0.0.2:1 persistent-keepalive 25 allowed-ips 10.42.1.0/24");
    assert_eq!(state.changes(&[&peer], 1200), [reset]);
    assert_eq!(state.changes(&[], 1100), [format!("peer {key} remove")]);
}
