//! `rkubectl cluster restore` over real SSH and S3, as a rehearsal beside the original and after its loss. The steps are
//! in `steps/site_restore.sh`. A script stands in for systemd; `make test-vms` has the real one.

use crate::StandaloneTest;
use crate::storage::volume_backups::{bucket_profile, on_a, start_with, step};
use rkube_testing::machines::Machines;

pub const TESTS: &[StandaloneTest] = &[
    ("a lost site is recovered", || recover(start())),
    ("a site is rehearsed, and then recovered (make soak NAME=waits)", rehearse_and_recover),
];

fn start() -> Machines {
    let profile = format!("ROOT={}; {}", env!("CARGO_MANIFEST_DIR"), bucket_profile());
    let machines = start_with("ssh.sh site_restore.sh", 1, &profile);
    on_a(&machines, "serve; start_site; serve_running_machine a");
    on_a(&machines, "prepare_laptop");
    machines
}

fn rehearse_and_recover() {
    let mut machines = start();
    restart_with_disk(&mut machines, 'x', "spare");
    on_a(&machines, "rehearses");
    machines.power_off('x');
    recover(machines);
}

fn recover(mut machines: Machines) {
    machines.power_off('a');
    machines.boot('a');
    restart_with_disk(&mut machines, 'b', "blank");
    restart_with_disk(&mut machines, 'c', "c");
    on_a(&machines, "serve; recovers");
    restart_with_disk(&mut machines, 'x', "added");
    on_a(&machines, "adds_member");
}

/// Boots a machine on which rkube is not installed, with `disk` as its data directory.
fn restart_with_disk(machines: &mut Machines, name: char, disk: &str) {
    machines.power_off(name);
    machines.boot(name);
    step(machines, name, &format!("serve_new_machine {name} {disk}"));
}
