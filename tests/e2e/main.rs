//! End-to-end tests with the real binaries, containerd, a registry and kubectl. Most share a three-node `rkube up`.
//!
//! This binary creates new network, PID, mount and IPC namespaces for the tests, so that they do not affect the host,
//! can run concurrently with other runs, and leave nothing behind.

mod administration;
mod docker;
mod network;
mod nodes;
mod objects;
mod outages;
mod storage;
mod support;
mod tools;

use administration::{cleanup, host_changes, operations, operators, site_restore};
use docker::{
    builds, compose, compose_commands, compose_containers, compose_domains, compose_faults,
    compose_releases, compose_routes, compose_schedules, compose_sites, compose_updates,
    docker_commands, docker_pods, docker_volumes, random_compose, shared_images, tenants,
};
use libtest_mimic::Arguments;
use network::{
    acme, addresses, balancers, dns, families, firewalls, gateway, ingress, ingress_load,
    pod_network, policies, pool, subnets,
};
use nodes::{
    containers, devices, diagnostics, hosts, node, pod_fields, runtime, small_machine, streams,
    usage, user_namespaces,
};
use objects::{control_plane, custom, kinds, shop, workloads};
use outages::{failover, failures, lost_nodes};
use rkube_testing::{cluster, kubectls, run};
use std::process::ExitCode;
use storage::{
    claims, csi, image_volumes, random_volumes, recoveries, standby_volumes, volume_backups,
};
use support::harness::Tests::{OnCluster, OnMachines, Standalone};
use support::harness::{MachinesTests, Shard, StandaloneTest, Test};
use support::{harness, prober};
use tools::{browser, clients, console, kubectl, plan, readme, why};

/// All tests. `make test` runs the shard `readme`. `make test-slow` starts the others in this order: the two longest, and
/// beside them those that mostly wait.
const SHARDS: &[Shard] = &[
    Shard {
        name: "tools",
        groups: &[
            ("docker_volumes", OnCluster(docker_volumes::TESTS)),
            ("builds", OnCluster(builds::TESTS)),
            ("compose", OnCluster(compose::TESTS)),
            ("plan", OnCluster(plan::TESTS)),
            ("why", OnCluster(why::TESTS)),
            ("browser", OnCluster(browser::TESTS)),
            ("console", OnCluster(console::TESTS)),
            ("compose_commands", OnCluster(compose_commands::TESTS)),
            ("compose_containers", OnCluster(compose_containers::TESTS)),
            ("compose_updates", OnCluster(compose_updates::TESTS)),
            ("compose_domains", OnCluster(compose_domains::TESTS)),
            ("compose_schedules", OnCluster(compose_schedules::TESTS)),
            ("first_mistakes", OnCluster(docker::first_mistakes::TESTS)),
            ("names", OnCluster(docker::names::TESTS)),
            ("shared_images", OnCluster(shared_images::TESTS)),
            ("tenants", OnCluster(tenants::TESTS)),
        ],
    },
    Shard {
        name: "pods",
        groups: &[
            ("control_plane", OnCluster(control_plane::TESTS)),
            ("kubectl", OnCluster(kubectl::TESTS)),
            ("custom", OnCluster(custom::TESTS)),
            ("clients", OnCluster(clients::TESTS)),
            ("workloads", OnCluster(workloads::TESTS)),
            ("kinds", OnCluster(kinds::TESTS)),
            ("node", OnCluster(node::TESTS)),
            ("containers", OnCluster(containers::TESTS)),
            ("streams", OnCluster(streams::TESTS)),
            ("diagnostics", OnCluster(diagnostics::TESTS)),
            ("pod_fields", OnCluster(pod_fields::TESTS)),
            ("user_namespaces", OnCluster(user_namespaces::TESTS)),
            ("runtime", OnCluster(runtime::TESTS)),
            ("docker_pods", OnCluster(docker_pods::TESTS)),
            ("docker_commands", OnCluster(docker_commands::TESTS)),
            ("one_docker", OnCluster(docker::one_docker::TESTS)),
            ("docker_files", OnCluster(docker::docker_files::TESTS)),
            ("usage", OnCluster(usage::TESTS)),
            ("claims", OnCluster(claims::TESTS)),
            ("csi", OnCluster(csi::TESTS)),
            ("devices", OnCluster(devices::TESTS)),
            ("image_volumes", OnCluster(image_volumes::TESTS)),
            ("hosts", OnCluster(hosts::TESTS)),
            ("shop", OnCluster(shop::TESTS)),
        ],
    },
    Shard {
        name: "promotions",
        groups: &[
            ("standby_volumes", OnMachines(standby_volumes::DATABASES)),
            ("standby_volumes", OnMachines(standby_volumes::FULL_DISKS)),
            ("standby_volumes", OnMachines(standby_volumes::TREE)),
        ],
    },
    Shard {
        name: "standby",
        groups: &[
            ("standby_volumes", OnMachines(standby_volumes::LEDGER)),
            ("recoveries", OnMachines(recoveries::TESTS)),
            ("random_volumes", Standalone(random_volumes::TESTS)),
        ],
    },
    Shard {
        name: "machines",
        groups: &[
            ("acme", Standalone(acme::TESTS)),
            ("random_compose", Standalone(random_compose::TESTS)),
            ("failover", Standalone(failover::TESTS)),
            ("operators", Standalone(operators::TESTS)),
            ("site_restore", Standalone(site_restore::TESTS)),
            ("lost_quorum", Standalone(administration::lost_quorum::TESTS)),
            ("reboots", Standalone(administration::reboots::TESTS)),
        ],
    },
    Shard {
        name: "changes",
        groups: &[
            ("isolation", OnMachines(network::isolation::TESTS)),
            ("host_changes", OnMachines(host_changes::REPAIRS)),
            ("host_changes", OnMachines(host_changes::REPORTS)),
            ("host_changes", OnMachines(host_changes::OPERATIONS)),
            ("host_changes", OnMachines(host_changes::UPGRADE)),
        ],
    },
    Shard {
        name: "backups",
        groups: &[
            ("volume_backups", OnMachines(volume_backups::IN_A_DIRECTORY)),
            ("volume_backups", OnMachines(volume_backups::INTERRUPTED)),
            ("volume_backups", OnMachines(volume_backups::IN_A_BUCKET)),
        ],
    },
    Shard {
        name: "network",
        groups: &[
            ("pod_network", OnCluster(pod_network::TESTS)),
            ("policies", OnCluster(policies::TESTS)),
            ("dns", OnCluster(dns::TESTS)),
            ("firewalls", OnCluster(firewalls::TESTS)),
            ("balancers", OnCluster(balancers::TESTS)),
            ("pool", OnCluster(pool::TESTS)),
            ("ingress", OnCluster(ingress::TESTS)),
            ("gateway", OnCluster(gateway::TESTS)),
            ("ingress_load", OnCluster(ingress_load::TESTS)),
        ],
    },
    Shard {
        name: "hosts",
        groups: &[
            ("runtime", Standalone(runtime::STANDALONE_TESTS)),
            ("hosts", Standalone(hosts::STANDALONE_TESTS)),
            ("console", Standalone(console::STANDALONE_TESTS)),
            ("small_machine", Standalone(small_machine::TESTS)),
            ("tenant", Standalone(outages::tenant::TESTS)),
            ("subnets", Standalone(subnets::TESTS)),
            ("addresses", Standalone(addresses::TESTS)),
            ("families", Standalone(families::TESTS)),
            ("cleanup", Standalone(cleanup::TESTS)),
            ("operations", Standalone(operations::TESTS)),
        ],
    },
    Shard {
        name: "failures",
        groups: &[
            ("lost_nodes", OnCluster(lost_nodes::TESTS)),
            ("compose_faults", OnCluster(compose_faults::TESTS)),
            ("docker_commands", OnCluster(docker_commands::FAULTS)),
            ("streams", OnCluster(streams::FAULTS)),
            ("compose_sites", OnCluster(compose_sites::TESTS)),
            ("compose_releases", OnCluster(compose_releases::TESTS)),
            ("compose_routes", OnCluster(compose_routes::TESTS)),
            ("failures", OnCluster(failures::TESTS)),
        ],
    },
    Shard { name: "readme", groups: &[("readme", OnCluster(readme::TESTS))] },
];

fn main() -> ExitCode {
    if let Some(code) = csi::as_driver() {
        return code;
    }
    if let Some(code) = prober::as_prober() {
        return code;
    }
    if let Some(code) = random_compose::as_proxy() {
        return code;
    }
    let arguments = Arguments::from_args();
    if !arguments.list {
        if !run::is_inside() {
            return run::reexec_in_namespaces();
        }
        assert!(run::run("ip", &["link", "set", "lo", "up"]).code == 0, "no loopback");
    }
    harness::run(arguments, SHARDS)
}
