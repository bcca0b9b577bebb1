//! `rkubectl cluster recover` over real SSH, after two of three members have lost power. The steps are in
//! `steps/lost_quorum.sh`. A script stands in for systemd.

use crate::StandaloneTest;
use crate::storage::volume_backups::{bucket_profile, on_a, start_with, step};
use rkube_testing::machines::Machines;

pub const TESTS: &[StandaloneTest] =
    &[("a site continues on its last member (make soak NAME=waits)", site)];

fn site() {
    let profile = format!("ROOT={}; {}", env!("CARGO_MANIFEST_DIR"), bucket_profile());
    let mut machines = start_with("ssh.sh lost_quorum.sh", 3, &profile);
    for name in Machines::ALL {
        step(&machines, name, &format!("serve_running_machine {name}"));
    }
    on_a(&machines, "serve; imitate_service; start_site");
    machines.power_off('b');
    machines.power_off('c');
    on_a(&machines, "recovers");
    on_a(&machines, "gives_up_standby");
}
