//! Tests a highly available control plane of real processes. Each member runs in a separate network namespace on a
//! shared bridge, and is killed, paused and partitioned under load from real clients.
//!
//! This binary creates new network, PID and mount namespaces for the tests, so that they do not affect the host, can
//! run concurrently with other runs, and leave nothing behind. They need root, util-linux and iproute2, but no
//! container runtime. `RKUBE_FAULTS=n` makes `failover` inject n faults of each kind instead of two; `make
//! soak NAME=members` is a long run. `RKUBE_KEEP=1` keeps the directory of a failed test.

mod address;
mod checks;
mod cluster;
mod controllers;
mod failover;
mod flood;
mod full_disk;
mod high_latency;
mod load;
mod membership;
mod net;
mod quorum;
mod recovery;
mod rotation;

use libtest_mimic::{Arguments, Trial};
use rkube_testing::run;
use std::process::ExitCode;

/// A test's name and function.
pub type Test = (&'static str, fn());

fn main() -> ExitCode {
    let mut arguments = Arguments::from_args();
    if arguments.list {
        return libtest_mimic::run(&arguments, trials()).exit_code();
    }
    if !run::is_inside() {
        return run::reexec_in_namespaces();
    }
    net::prepare();
    // Install the crypto provider, as rkube does. Without it, the first handshake panics.
    // The tests measure time, so they run sequentially.
    arguments.test_threads = Some(1);
    libtest_mimic::run(&arguments, trials()).exit_code()
}

fn trials() -> Vec<Trial> {
    let groups: [(&str, &[Test]); 10] = [
        ("membership", membership::TESTS),
        ("address", address::TESTS),
        ("quorum", quorum::TESTS),
        ("high latency", high_latency::TESTS),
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
                run::timed(test);
                Ok(())
            })
        })
        .collect()
}
