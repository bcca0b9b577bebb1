//! A control plane of several members, as real processes: each in a network namespace of its own,
//! joined by a bridge, killed, paused and cut off under load from real clients.
//!
//! The tests run in network, PID and mount namespaces that this program makes for itself, so that
//! they disturb nobody, can run side by side, and leave nothing behind whatever happens. They need
//! root, util-linux and iproute2, no container runtime. `RKUBE_FAULTS=n` makes `failover` do n
//! faults of each kind instead of two; `make soak-members` goes on for long. `RKUBE_KEEP=1` keeps the
//! folder of a test that failed.

mod address;
mod checks;
mod cluster;
mod controllers;
mod failover;
mod flood;
mod full_disk;
mod load;
mod membership;
mod net;
mod quorum;
mod recovery;
mod rotation;
mod slow_places;

use libtest_mimic::{Arguments, Trial};
use rkube_testing::run;
use std::process::ExitCode;
use std::time::Instant;

/// A test: its name and what it does.
pub type Test = (&'static str, fn());

fn main() -> ExitCode {
    let mut arguments = Arguments::from_args();
    if arguments.list {
        return libtest_mimic::run(&arguments, trials()).exit_code();
    }
    if !run::is_inside() {
        return run::go_inside();
    }
    net::prepare();
    // As rkube does: without it the first handshake panics.
    let _ = rustls::crypto::ring::default_provider().install_default();
    // They measure, so they take turns.
    arguments.test_threads = Some(1);
    libtest_mimic::run(&arguments, trials()).exit_code()
}

fn trials() -> Vec<Trial> {
    let groups: [(&str, &[Test]); 10] = [
        ("membership", membership::TESTS),
        ("address", address::TESTS),
        ("quorum", quorum::TESTS),
        ("slow places", slow_places::TESTS),
        ("failover", failover::TESTS),
        ("flood", flood::TESTS),
        ("controllers", controllers::TESTS),
        ("recovery", recovery::TESTS),
        ("rotation", rotation::TESTS),
        ("full disk", full_disk::TESTS),
    ];
    let tests = groups.into_iter().flat_map(|(group, tests)| tests.iter().map(move |t| (group, t)));
    tests
        .map(|(group, (name, test))| {
            Trial::test(format!("{group}::{name}"), move || {
                let began = Instant::now();
                test();
                eprintln!("{group}::{name}: {:.1} s", began.elapsed().as_secs_f64());
                Ok(())
            })
        })
        .collect()
}
