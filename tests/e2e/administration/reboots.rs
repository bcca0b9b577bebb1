//! `rkubectl cluster reboot` over real SSH, under requests. The steps are in `steps/reboots.sh`. A script stands in for
//! systemd, and asks this test to cut a machine's power.

use crate::StandaloneTest;
use crate::storage::volume_backups::{bucket_profile, on_a, start_with, step};
use rkube_testing::machines::Machines;
use rkube_testing::run::eventually;
use rkube_testing::traffic::Traffic;
use std::time::Duration;

pub const TESTS: &[StandaloneTest] =
    &[("machines reboot without a failed request (make soak NAME=waits)", site)];

const LAPTOP: char = 'x';

fn site() {
    let profile = format!("ROOT={}; {}", env!("CARGO_MANIFEST_DIR"), bucket_profile());
    let mut machines = start_with("ssh.sh reboots.sh", 3, &profile);
    for name in Machines::ALL {
        step(&machines, name, &format!("serve_rebootable {name}"));
    }
    machines.deploy();
    on_a(&machines, "start_site");
    machines.boot(LAPTOP);
    let traffic = [8000, 80].map(|port| {
        Traffic::start(&format!("{}:{port}", Machines::address('a')), Duration::from_secs(5))
    });
    step(&machines, LAPTOP, "stops_at_a_failure; continue_in_background");
    let mut rebooted = Vec::new();
    while let Some(name) = next_reboot(&machines) {
        machines.power_off(name);
        machines.boot(name);
        step(&machines, name, "renew_boot_id");
        machines.start_rkube(name);
        step(&machines, name, &format!("serve_rebootable {name}"));
        rebooted.push(name);
    }
    on_a(&machines, "is_whole; has_all_commits");
    rebooted.sort_unstable();
    assert_eq!(rebooted, ['b', 'c']);
    for traffic in traffic {
        let errors = Vec::from_iter(traffic.finish().into_iter().filter_map(|sent| sent.error));
        assert!(errors.is_empty(), "{errors:?}");
    }
}

/// The next machine that asks for a reboot, or `None` once the command has ended.
fn next_reboot(machines: &Machines) -> Option<char> {
    eventually("a reboot, or the end of the command", 600, || {
        if machines.dir().join("status").exists() {
            return Some(None);
        }
        let has_asked = |name: &char| {
            std::fs::remove_file(machines.dir().join(format!("reboot-{name}"))).is_ok()
        };
        Machines::ALL.into_iter().find(has_asked).map(Some)
    })
}
