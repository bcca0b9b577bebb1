//! Users, notifications and the `cluster` commands that need no systemd, on three members. The steps are in
//! `steps/operators.sh`. `make test-vms` runs the other `cluster` commands.

use crate::StandaloneTest;
use crate::storage::volume_backups::{start_with, step};
use rkube_testing::machines::Machines;

pub const TESTS: &[StandaloneTest] = &[("users, notifications and ssh", site)];

fn site() {
    let mut machines =
        start_with("ssh.sh operators.sh", 3, &format!("ROOT={}", env!("CARGO_MANIFEST_DIR")));
    let leader = machines.leader();
    let other = if leader == 'b' { 'c' } else { 'b' };
    step(
        &machines,
        other,
        &format!("start_hook {}; fill_volume {other}", Machines::address(other)),
    );
    step(&machines, other, "users");
    for name in Machines::ALL {
        step(&machines, name, &format!("serve_running_machine {name}"));
    }
    step(&machines, other, &format!("over_ssh {other}"));
    step(&machines, other, "faults");
    machines.power_off(leader);
    step(&machines, other, &format!("reports_node {leader}"));
}
