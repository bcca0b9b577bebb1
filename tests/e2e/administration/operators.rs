//! Users, notifications and the `cluster` commands that need no systemd, on three members. The steps are in
//! `steps/operators.sh`. `make test-vms` runs the other `cluster` commands.

use crate::StandaloneTest;
use crate::storage::volume_backups::{start_with, step};
use rkube_testing::machines::Machines;

pub const TESTS: &[StandaloneTest] = &[
    ("users expire, and findings are sent once", users_and_notifications),
    ("commands over SSH reject what would lose data (make soak NAME=waits)", over_ssh),
];

fn users_and_notifications() {
    let (mut machines, follower) = start();
    let leader = machines.leader();
    step(&machines, follower, &format!("start_hook {}", Machines::address(follower)));
    step(&machines, follower, "users");
    step(&machines, follower, "faults");
    machines.power_off(leader);
    step(&machines, follower, &format!("reports_node {leader}"));
}

fn over_ssh() {
    let (machines, follower) = start();
    for name in Machines::ALL {
        step(&machines, name, &format!("serve_running_machine {name}"));
    }
    step(&machines, follower, &format!("over_ssh {follower}"));
}

/// Also returns a member other than `a` and the leader, which has a nearly full volume.
fn start() -> (Machines, char) {
    let machines =
        start_with("ssh.sh operators.sh", 3, &format!("ROOT={}", env!("CARGO_MANIFEST_DIR")));
    let follower = if machines.leader() == 'b' { 'c' } else { 'b' };
    step(&machines, follower, &format!("fill_volume {follower}"));
    (machines, follower)
}
