//! What tenants, an administrator's project, a neighbor and an outside client can reach under the default settings. The steps
//! are in `steps/isolation.sh`.

use crate::MachinesTests;
use crate::docker::compose_project::RKUBECTL;
use rkube_api::gateway::Kind;
use rkube_testing::gateway::definition;
use rkube_testing::machines::Machines;
use std::path::Path;

pub const TESTS: MachinesTests = MachinesTests {
    start,
    tests: &[
        ("each_reaches_what_the_manual_says", guarantees),
        ("confined_projects_keep_bind_mounts_and_local_ports", |machines| {
            on(machines, 'b', "confined_projects")
        }),
        ("an_owner_admits_others", |machines| on(machines, 'a', "admissions")),
        ("a_shared_gateway_lends_its_hosts_only_to_its_routes", shared_gateway),
        ("a_network_restricts_all_its_members", |machines| on(machines, 'a', "internal_networks")),
        ("a_build_replaces_no_image_of_another_namespace", |machines| on(machines, 'a', "builds")),
        ("a_host_with_tls_redirects", |machines| on(machines, 'a', "redirects")),
        ("a_port_on_one_address_runs_on_its_node", |machines| {
            on(machines, 'a', "port_on_one_address")
        }),
        ("a_firewall_that_blocks_the_proxy_is_reported", |machines| {
            on(machines, 'a', "blocked_proxy")
        }),
        ("a_restore_keeps_revocations", |machines| on(machines, 'a', "revocations")),
        ("nodes_with_public_addresses_encrypt", public_nodes),
    ],
};

const MANUAL: &str = include_str!("../../../docs/security.md");
const NEIGHBOR: char = 'n';
/// A router, behind which the outside client has a public address.
const OUTSIDE: char = 'o';

/// By the heading of its column: the name in the steps, and the machine.
const ACTORS: [(&str, &str, char); 5] = [
    ("Its user", "shop", 'a'),
    ("Another tenant", "blog", 'a'),
    ("Administrator", "admin", 'a'),
    ("Neighbor", "neighbor", NEIGHBOR),
    ("Outside client", "outside", OUTSIDE),
];

/// By the beginning of its row, the step that prints `yes` or `no` for `$actor`.
const PROBES: [(&str, &str); 13] = [
    ("Connect to a published port", "published_port"),
    ("Connect to a domain", "domain"),
    ("Hide their address", "hidden_address"),
    ("Connect to a port on 127.0.0.1", "loopback_port"),
    ("Connect to an unpublished port", "unpublished_port"),
    ("Connect to a pod or a cluster IP", "pod_of_a_manifest"),
    ("Join a network", "join_network"),
    ("Route a path", "route_path"),
    ("Take the traffic", "take_traffic"),
    ("Read a Secret", "read_secret"),
    ("Run a build of the tenant", "run_build_of_tenant"),
    ("Run a build of another project", "run_build_of_project"),
    ("Read the files of a node", "read_node"),
];

#[track_caller]
fn on(machines: &Machines, name: char, script: &str) {
    machines.shell(name, script).ok();
}

fn start() -> Machines {
    let programs = Path::new(RKUBECTL).parent().unwrap().into();
    let profile = [
        concat!("ROOT=", env!("CARGO_MANIFEST_DIR"), "\n"),
        include_str!("../steps/volume_backups.sh"),
        include_str!("../steps/ssh.sh"),
        include_str!("../steps/site_restore.sh"),
        include_str!("../steps/isolation.sh"),
    ]
    .concat();
    let mut machines = Machines::with_profile(programs, 1, "", profile);
    for name in [NEIGHBOR, OUTSIDE] {
        machines.boot(name);
    }
    on(&machines, OUTSIDE, "ip address add $PUBLIC/32 dev lo");
    for name in Machines::ALL {
        on(&machines, name, &format!("ip route add $PUBLIC via {}", Machines::address(OUTSIDE)));
    }
    on(&machines, 'a', "deploy_all");
    machines
}

fn guarantees(machines: &mut Machines) {
    let lines = MANUAL
        .lines()
        .skip_while(|line| !line.starts_with('|'))
        .take_while(|line| line.starts_with('|'));
    let table = Vec::from_iter(
        lines.map(|line| Vec::from_iter(line.trim_matches('|').split('|').map(str::trim))),
    );
    let [headings, _, rows @ ..] = &table[..] else { panic!("security.md has no table") };
    assert_eq!(headings[1..], ACTORS.map(|(heading, ..)| heading));
    assert_eq!(rows.len(), PROBES.len());
    let mut changed = Vec::new();
    for (row, (title, probe)) in rows.iter().zip(PROBES) {
        assert!(row[0].starts_with(title), "{row:?}");
        for (expected, (heading, actor, machine)) in
            row[1..].iter().zip(ACTORS).filter(|(cell, _)| !cell.is_empty())
        {
            let output = machines.shell(machine, &format!("actor={actor}; {probe}"));
            if output.code != 0 || output.stdout.trim() != *expected {
                changed.push(format!("{title}, {heading}: expected {expected}, got {output:?}"));
            }
        }
    }
    assert!(changed.is_empty(), "{}", changed.join("\n"));
}

fn shared_gateway(machines: &mut Machines) {
    let definitions = Kind::ALL.map(|kind| definition(kind).to_string()).join("\n");
    std::fs::write(machines.dir().join("definitions.json"), definitions).unwrap();
    on(machines, 'a', "shared_gateway");
}

/// A second cluster on the same link.
fn public_nodes(machines: &mut Machines) {
    for (name, address) in [('p', "203.0.113.1"), ('q', "203.0.113.2")] {
        machines.boot(name);
        on(machines, name, &format!("serve_public_machine {name} {address}"));
    }
    on(machines, 'p', "encrypts");
    for name in ['p', 'q'] {
        machines.power_off(name);
    }
}
