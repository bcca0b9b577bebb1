//! Volumes with a standby copy on three machines, with real btrfs, PostgreSQL and SQLite. The steps are in
//! `standby_volumes.sh`. These machines share a kernel, so only `make test-vms` shows what a loss of power does to a disk.

use crate::Test;
use crate::cluster::Cluster;
use crate::volume_backups::{rounds, start_with, step};
use rkube_testing::machines::Machines;

pub const TESTS: &[Test] = &[
    ("databases survive a drain, a loss of power and a partition", databases),
    ("interruptions lose nothing, and the user can promote a copy", interruptions),
    ("a full disk of either node loses nothing", full_disks),
    ("repeated failovers leave no wrong file, snapshot or loop device", failovers),
];

fn start() -> Machines {
    let machines =
        start_with("standby_volumes.sh", 3, "export RKUBE_SHUTDOWN_CHECK='test -e shutdown'");
    step(&machines, 'a', "create_classes");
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

fn databases(_: &Cluster) {
    let mut machines = start();
    step(&machines, 'a', "start_databases");
    step(&machines, 'a', "switch_over");

    let [primary, standby, _] = roles(&machines, "pg");
    machines.power_off(primary);
    step(&machines, standby, &format!("fails_over {primary}"));
    revive(&mut machines, primary);
    step(&machines, standby, "keeps_lost_writes");

    let [primary, standby, _] = roles(&machines, "pg");
    machines.set_cable(primary, "down");
    step(&machines, standby, &format!("fails_over {primary}"));
    machines.set_cable(primary, "up");
    machines.await_health();
    step(&machines, standby, "keeps_lost_writes; delete_databases");
}

fn interruptions(_: &Cluster) {
    let mut machines = start();
    step(&machines, 'a', "start_ledger; protected left right");
    for side in [0, 1] {
        let during_transfer = format!("kill_during {}", ["send", "receive"][side]);
        let steps = [during_transfer.as_str(), "kill_during_move"];
        for kill in steps.iter().take(if side == 1 || rounds() > 1 { 2 } else { 1 }) {
            let victim = roles(&machines, "left")[side];
            step(&machines, victim, kill);
            machines.until(victim, "! pgrep -x -r DRS 'rkube|btrfs'");
            machines.start_rkube(victim);
            machines.await_health();
            step(&machines, 'a', "has_lost_nothing");
        }
    }
    step(&machines, roles(&machines, "left")[0], "maintenance");
    let [primary, standby, third] = roles(&machines, "left");
    step(&machines, third, &format!("is_not_accepted {}", Machines::address(standby)));
    step(&machines, standby, &format!("reject_primary {}", Machines::address(primary)));
    if rounds() > 1 {
        Machines::ALL
            .into_iter()
            .for_each(|name| drop(step(&machines, name, "block 'tcp dport 2380'")));
        step(&machines, primary, &format!("copies_continue {standby}"));
        Machines::ALL
            .into_iter()
            .for_each(|name| drop(step(&machines, name, "nft delete table ip cut")));
        machines.await_health();
        step(&machines, primary, "protected left right; is_undisturbed");
    }

    // The next leader must disarm the primary before that stops its pods.
    let leader = machines.leader();
    let other = if leader == 'a' { 'b' } else { 'a' };
    step(
        &machines,
        other,
        &format!("volume move left --to {leader}; volume move left --to {other}"),
    );
    step(&machines, other, "protected left right; has_lost_nothing; pod_state >undisturbed");
    machines.power_off(leader);
    step(&machines, other, &format!("replaces_standby {leader}"));
    revive(&mut machines, leader);
    step(&machines, other, &format!("retry '[ ! -e {leader}/agent/volumes/$(pv left) ]'"));

    let [primary, standby, _] = roles(&machines, "left");
    step(&machines, 'a', "make_manual");
    step(&machines, primary, "touch shutdown; pkill -x rkube");
    machines.until(primary, "! pgrep -x -r DRS rkube");
    machines.power_off(primary);
    step(&machines, standby, "promote_by_hand");
}

fn full_disks(_: &Cluster) {
    let machines = start_with("standby_volumes.sh", 3, "use_own_disk");
    step(&machines, 'a', "create_classes; k cordon c; start_ledger");
    let [primary, standby, _] = roles(&machines, "left");
    step(&machines, standby, &format!("with_full_disk {standby} 'is_writing left'"));
    step(&machines, primary, &format!("with_full_disk {primary} 'is_evicted'"));
    let kubectl = rkube_testing::kubectls::newest();
    step(&machines, 'a', &format!("drains_with {kubectl} {primary} {standby}"));
    step(&machines, 'c', "rkube cleanup --delete-data; mountpoint $agent; is '' \"$(ls $agent)\"");
}

fn failovers(_: &Cluster) {
    let mut machines = start();
    step(&machines, 'a', "claim tree fast; app tree 'sleep 100000' tree");
    for _ in 0..rounds() {
        let [primary, standby, _] = roles(&machines, "tree");
        step(&machines, primary, "change_tree");
        machines.power_off(primary);
        step(&machines, standby, &format!("has_tree {standby}"));
        revive(&mut machines, primary);
        step(&machines, standby, "has_two_copies");
    }
    step(&machines, 'a', "k delete deploy/tree pvc/tree; retry 'has_images 0'");
}
