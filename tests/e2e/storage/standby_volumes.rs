//! Volumes with a standby copy on three machines, with real btrfs, PostgreSQL and SQLite. The steps are in
//! `steps/standby_volumes.sh`. These machines share a kernel, so only `make test-vms` shows what a loss of power does to a disk.

use crate::MachinesTests;
use crate::storage::volume_backups::{on_a, rounds, start_with, step};
use rkube_testing::machines::Machines;

pub const DATABASES: MachinesTests = MachinesTests {
    start: || start_in("use_path_with_space", "start_databases"),
    tests: &[
        ("protected_claims_need_no_pause_and_keep_their_class", |machines| {
            on_a(machines, "protected_claims")
        }),
        ("databases_survive_a_drain", |machines| on_a(machines, "switch_over")),
        ("databases_survive_a_loss_of_power", loss_of_power),
        ("databases_survive_a_partition (make soak NAME=standby)", partition),
        ("deleted_claims_leave_no_copy", |machines| on_a(machines, "delete_databases")),
    ],
};

pub const LEDGER: MachinesTests = MachinesTests {
    start: || start("start_ledger; protected left right"),
    tests: &[
        ("a_killed_primary_loses_nothing", killed_primary),
        ("a_killed_standby_loses_nothing", killed_standby),
        ("maintenance_loses_nothing (make soak NAME=standby)", maintenance),
        ("a_node_without_a_role_is_rejected", node_without_a_role),
        ("an_unreachable_standby_does_not_stop_the_primary", unreachable_standby),
        ("a_lost_standby_is_replaced (make soak NAME=standby)", lost_standby),
        ("the_user_can_promote_a_copy (make soak NAME=standby)", manual_promotion),
    ],
};

pub const FULL_DISKS: MachinesTests = MachinesTests {
    start: start_with_own_disks,
    tests: &[
        ("a_full_disk_of_the_standby_loses_nothing (make soak NAME=standby)", full_standby),
        ("a_full_disk_of_the_primary_loses_nothing", full_primary),
        ("a_drain_by_kubectl_loses_nothing", drain_by_kubectl),
        ("a_failed_disk_of_the_primary_causes_a_failover (make soak NAME=standby)", failed_disk),
        ("cleanup_empties_a_mounted_data_directory", cleanup),
    ],
};

pub const TREE: MachinesTests = MachinesTests {
    start: || start("claim tree fast; app tree 'sleep 100000' tree"),
    tests: &[(
        "repeated_failovers_leave_no_wrong_file_snapshot_or_loop_device (make soak NAME=standby)",
        failovers,
    )],
};

/// Starts the machines, and the workloads of the step `workloads`.
fn start(workloads: &str) -> Machines {
    start_in("export RKUBE_SHUTDOWN_CHECK='test -e shutdown'", workloads)
}

/// Like [`start`], with a command that prepares each script's environment.
fn start_in(profile: &str, workloads: &str) -> Machines {
    let machines = start_with("standby_volumes.sh", 3, profile);
    on_a(&machines, "create_classes");
    on_a(&machines, workloads);
    machines
}

/// The primary of a claim, its standby, and the third machine.
fn roles(machines: &Machines, claim: &str) -> [char; 3] {
    let names =
        step(machines, 'a', &format!("protected {claim}; status {claim} '.primary + .node'"));
    let names = Vec::from_iter(names.chars());
    let third = Machines::ALL.into_iter().find(|name| !names.contains(name));
    [names[0], names[1], third.unwrap()]
}

fn revive(machines: &mut Machines, name: char) {
    machines.power_on(name);
    machines.await_health();
}

fn loss_of_power(machines: &mut Machines) {
    on_a(machines, "in_ledger dd if=/dev/urandom of=/left/current bs=1M count=1; protected left");
    let [primary, standby, third] = roles(machines, "pg");
    machines.power_off(primary);
    step(machines, standby, &format!("k cordon {third}; fails_over {primary}; rotate_file"));
    revive(machines, primary);
    step(machines, standby, &format!("keeps_lost_writes; k uncordon {third}"));
}

fn partition(machines: &mut Machines) {
    let [primary, standby, _] = roles(machines, "pg");
    machines.set_cable(primary, "down");
    step(machines, standby, &format!("fails_over {primary}"));
    machines.set_cable(primary, "up");
    machines.await_health();
    step(machines, standby, "keeps_lost_writes");
}

/// Runs a step that kills the agent of `victim`, and restarts that agent.
fn kill(machines: &Machines, victim: char, script: &str) {
    step(machines, victim, script);
    machines.until(victim, "! pgrep -x -r DRS 'rkube|btrfs'");
    machines.start_rkube(victim);
    machines.await_health();
    on_a(machines, "has_lost_nothing");
}

fn killed_primary(machines: &mut Machines) {
    let [primary, _, _] = roles(machines, "left");
    kill(machines, primary, "kill_during send");
    if rounds() > 1 {
        let [primary, _, _] = roles(machines, "left");
        kill(machines, primary, "kill_during_move");
        stopped_agent(machines);
    }
}

/// The containers write on without their agent, for longer than any failover takes.
fn stopped_agent(machines: &Machines) {
    let [primary, standby, _] = roles(machines, "left");
    step(machines, primary, "pkill -KILL -x rkube");
    step(machines, standby, &format!("stays_on {primary}"));
    machines.start_rkube(primary);
    machines.await_health();
    on_a(machines, "has_lost_nothing");
}

fn killed_standby(machines: &mut Machines) {
    for script in ["kill_during receive", "kill_during_move"] {
        let [_, standby, _] = roles(machines, "left");
        kill(machines, standby, script);
    }
}

fn maintenance(machines: &mut Machines) {
    let [primary, _, _] = roles(machines, "left");
    step(machines, primary, "maintenance");
}

fn node_without_a_role(machines: &mut Machines) {
    let [_, standby, third] = roles(machines, "left");
    step(machines, third, &format!("is_not_accepted {}", Machines::address(standby)));
}

fn unreachable_standby(machines: &mut Machines) {
    let [primary, standby, _] = roles(machines, "left");
    step(machines, standby, &format!("reject_primary {}", Machines::address(primary)));
    if rounds() > 1 {
        for name in Machines::ALL {
            step(machines, name, "block 'tcp dport 2380'");
        }
        step(machines, primary, &format!("copies_continue {standby}"));
        for name in Machines::ALL {
            step(machines, name, "nft delete table ip cut");
        }
        machines.await_health();
        step(machines, primary, "protected left right; is_undisturbed");
    }
}

/// The standby is also the leader, and the next leader must disarm the primary before that stops its pods.
fn lost_standby(machines: &mut Machines) {
    let leader = machines.leader();
    let other = if leader == 'a' { 'b' } else { 'a' };
    step(
        machines,
        other,
        &format!("volume move left --to {leader}; volume move left --to {other}"),
    );
    step(machines, other, "protected left right; has_lost_nothing; pod_state >undisturbed");
    machines.power_off(leader);
    step(machines, other, &format!("replaces_standby {leader}"));
    revive(machines, leader);
    step(machines, other, &format!("retry '[ ! -e {leader}/agent/volumes/$(pv left) ]'"));
}

/// Leaves a machine without its agent, so it is the last test of its group.
fn manual_promotion(machines: &mut Machines) {
    let [primary, standby, _] = roles(machines, "left");
    on_a(machines, "make_manual");
    step(machines, primary, "touch shutdown; pkill -x rkube");
    machines.until(primary, "! pgrep -x -r DRS rkube");
    step(machines, standby, "reports_running_machine; promote_by_hand");
}

fn start_with_own_disks() -> Machines {
    let machines = start_with("standby_volumes.sh", 3, "use_own_disk");
    on_a(&machines, "create_classes; k cordon c; start_ledger");
    machines
}

fn full_standby(machines: &mut Machines) {
    let [_, standby, _] = roles(machines, "left");
    step(machines, standby, &format!("with_full_disk {standby} 'is_writing left'"));
}

fn full_primary(machines: &mut Machines) {
    let [primary, _, _] = roles(machines, "left");
    step(machines, primary, &format!("with_full_disk {primary} is_not_evicted"));
}

fn failed_disk(machines: &mut Machines) {
    let [primary, standby, _] = roles(machines, "left");
    step(machines, primary, "fail_disk");
    step(machines, standby, &format!("leaves_failed_disk {primary}"));
}

fn drain_by_kubectl(machines: &mut Machines) {
    let [primary, standby, _] = roles(machines, "left");
    let kubectl = rkube_testing::kubectls::newest();
    on_a(machines, &format!("drains_with {kubectl} {primary} {standby}"));
}

fn cleanup(machines: &mut Machines) {
    step(
        machines,
        'c',
        "rkube cleanup --delete-data --yes --force; mountpoint $agent; is '' \"$(ls $agent)\"",
    );
}

fn failovers(machines: &mut Machines) {
    for _ in 0..rounds() {
        let [primary, standby, _] = roles(machines, "tree");
        step(machines, primary, "change_tree");
        machines.power_off(primary);
        step(machines, standby, &format!("has_tree {standby}"));
        revive(machines, primary);
        step(machines, standby, "has_two_copies");
    }
    on_a(machines, "k delete deploy/tree pvc/tree; volume purge tree --yes; retry 'has_images 0'");
}
