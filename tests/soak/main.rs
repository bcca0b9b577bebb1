//! Soak test of nodes: agents, containerd, shims, containers and the API server are killed at random, alone and in
//! pairs, while pods are created and deleted. Other containers must be unaffected, a Service must keep all its
//! endpoints, and nothing may leak on the nodes. A new pod must always start, also after slow pulls and after many
//! containers exit together.
//!
//! `make soak NAME=nodes` runs it for ROUNDS or MINUTES; SEED repeats an earlier run.

mod deaths;
mod inventory;
mod rounds;
mod starts;

use cluster::Cluster;
use libtest_mimic::{Arguments, Trial};
use rkube_testing::{cluster, run};
use std::process::ExitCode;

const NODES: usize = 2;

fn main() -> ExitCode {
    let arguments = Arguments::from_args();
    if !arguments.list && !run::is_inside() {
        return run::reexec_in_namespaces();
    }
    let trial = Trial::test("nodes_survive_random_deaths", || {
        assert!(run::run("ip", &["link", "set", "lo", "up"]).code == 0, "no loopback");
        let cluster = Cluster::start(NODES);
        let outcome = run::catch(|| {
            rounds::run(&cluster);
            cluster.stop_and_check_cleanup();
        });
        Ok(outcome.inspect_err(|_| cluster.show_logs())?)
    });
    libtest_mimic::run(&arguments, vec![trial]).exit_code()
}
