//! A cluster that is restored from a backup of its objects which is older than its volumes. The steps are in
//! `steps/recoveries.sh`.

use crate::MachinesTests;
use crate::storage::volume_backups::{on_a, start_with, write_text};
use rkube_testing::machines::Machines;

pub const TESTS: MachinesTests = MachinesTests {
    start: start_after_a_disaster,
    tests: &[
        ("expansion_does_not_replace_a_lost_volume", |machines| {
            on_a(machines, "expands_lost_claim")
        }),
        ("a_restored_cluster_keeps_apart_from_its_ancestor", keeps_apart),
        ("returning_machines_set_their_data_aside", returning_machines),
    ],
};

/// Only the machine `a` runs. It has a new disk, and no flags for backups.
fn start_after_a_disaster() -> Machines {
    let profile = "test ! -e no-flags || unset $(env | grep -o '^RKUBE_BACKUP_[A-Z_]*')";
    let mut machines = start_with("standby_volumes.sh recoveries.sh", 1, profile);
    on_a(&machines, "before_the_disaster");
    write_text(&machines, "ledger", "after the last backup");
    on_a(&machines, "protected ledger");
    for name in Machines::ALL {
        machines.power_off(name);
    }
    machines.boot('a');
    on_a(&machines, "rm -rf a; rkube backup restore $(cat objects); touch no-flags");
    machines.start_rkube('a');
    on_a(&machines, "delete_lost_nodes");
    machines
}

fn keeps_apart(machines: &mut Machines) {
    on_a(machines, "only_reads_backups; rm no-flags; pkill -x rkube");
    machines.until('a', "! pgrep -x -r DRS rkube");
    machines.start_rkube('a');
    on_a(machines, "writes_own_backups");
}

fn returning_machines(machines: &mut Machines) {
    on_a(machines, "volume restore ledger --yes");
    write_text(machines, "ledger", "after the recovery");
    machines.power_on('b');
    machines.power_on('c');
    machines.await_health();
    on_a(machines, "keeps_recovered_data");
}
