//! Runs the tests one after another, and starts a fixture only when a test needs it.

use libtest_mimic::{Arguments, Trial};
use rkube_testing::cluster::Cluster;
use rkube_testing::machines::Machines;
use rkube_testing::run::{Panic, catch, timed};
use std::process::ExitCode;
use std::sync::{Arc, Mutex};

/// The name and function of a test that uses the shared cluster.
pub type Test = (&'static str, fn(&Cluster));
/// The name and function of a test that starts what it needs.
pub type StandaloneTest = (&'static str, fn());
type MachinesTest = (&'static str, fn(&mut Machines));

/// Tests that use three machines. Each test continues on the machines of the previous one, so the group also tests the
/// sequence. After a failure the next test gets new machines, so no test may depend on an earlier one.
pub struct MachinesTests {
    pub start: fn() -> Machines,
    pub tests: &'static [MachinesTest],
}

/// A group of tests, by the fixture that they need.
pub enum Tests {
    OnCluster(&'static [Test]),
    OnMachines(MachinesTests),
    Standalone(&'static [StandaloneTest]),
}

/// Groups that `make` runs in one process. The filter `[NAME]` selects their tests.
pub struct Shard {
    pub name: &'static str,
    /// Each with the prefix of its tests' names.
    pub groups: &'static [(&'static str, Tests)],
}

/// The shared cluster of the present shard, or the reason why it failed to start.
static CLUSTER: Mutex<Option<Arc<Result<Cluster, Panic>>>> = Mutex::new(None);
/// The shard of the previous test.
static SHARD: Mutex<&str> = Mutex::new("");
/// The machines of the previous test, with its group.
static MACHINES: Mutex<Option<(&MachinesTests, Machines)>> = Mutex::new(None);
/// The failures, repeated after the cluster's logs.
static FAILURES: Mutex<Vec<String>> = Mutex::new(Vec::new());

pub fn run(mut arguments: Arguments, shards: &'static [Shard]) -> ExitCode {
    // The tests share fixtures, and some of them kill their components.
    arguments.test_threads = Some(1);
    let conclusion = libtest_mimic::run(&arguments, shards.iter().flat_map(trials).collect());
    stop_machines();
    stop_cluster();
    let failures = FAILURES.lock().unwrap();
    for failure in failures.iter() {
        eprintln!("FAILED {failure}");
    }
    if failures.is_empty() { conclusion.exit_code() } else { ExitCode::FAILURE }
}

fn trials(shard: &'static Shard) -> impl Iterator<Item = Trial> {
    shard.groups.iter().flat_map(|(prefix, tests)| group_trials(shard.name, prefix, tests))
}

fn group_trials(shard: &'static str, prefix: &str, tests: &'static Tests) -> Vec<Trial> {
    match tests {
        Tests::OnCluster(tests) => tests
            .iter()
            .map(|(name, test)| trial(shard, prefix, name, || on_cluster(*test)))
            .collect(),
        Tests::OnMachines(group) => {
            let tests = group.tests.iter();
            tests
                .map(|(name, test)| trial(shard, prefix, name, || on_machines(group, *test)))
                .collect()
        }
        Tests::Standalone(tests) => tests
            .iter()
            .map(|(name, test)| trial(shard, prefix, name, || standalone(*test)))
            .collect(),
    }
}

fn trial(
    shard: &'static str,
    prefix: &str,
    name: &str,
    test: impl FnOnce() + Send + 'static,
) -> Trial {
    let has_own_command = name.contains("(make ");
    let name = format!("{prefix}::{name}");
    let trial = Trial::test(name.clone(), move || {
        enter(shard);
        Ok(timed(|| record_failure(&name, test))?)
    });
    trial.with_kind(shard).with_ignored_flag(has_own_command)
}

/// A test of another shard may start its own cluster, which needs the port of the shared one.
fn enter(shard: &'static str) {
    let previous = std::mem::replace(&mut *SHARD.lock().unwrap(), shard);
    if previous != shard {
        stop_cluster();
    }
}

fn stop_cluster() {
    let started = CLUSTER.lock().unwrap().take();
    let Some(Ok(cluster)) = started.as_deref() else { return };
    let cleanup = record_failure("what is left behind", || cluster.stop_and_check_cleanup());
    if cleanup.is_err() || !FAILURES.lock().unwrap().is_empty() {
        cluster.show_logs();
    }
}

fn on_cluster(test: fn(&Cluster)) {
    stop_machines();
    let start = || Arc::new(catch(|| Cluster::start(3)));
    let started = Arc::clone(CLUSTER.lock().unwrap().get_or_insert_with(start));
    match &*started {
        Ok(cluster) => test(cluster),
        Err(cause) => panic!("failed to start the cluster: {cause}"),
    }
}

fn on_machines(group: &'static MachinesTests, test: fn(&mut Machines)) {
    let previous = MACHINES.lock().unwrap().take();
    let reusable = previous.filter(|(owner, _)| std::ptr::eq(*owner, group));
    let mut machines = reusable.map_or_else(group.start, |(_, machines)| machines);
    // A panic drops the machines, which prints their logs.
    test(&mut machines);
    *MACHINES.lock().unwrap() = Some((group, machines));
}

fn standalone(test: fn()) {
    stop_machines();
    test();
}

/// All machines have the same addresses, so only one set can run.
fn stop_machines() {
    MACHINES.lock().unwrap().take();
}

/// Runs `what`. If it panics, records the message under `name` and returns it.
fn record_failure(name: &str, what: impl FnOnce()) -> Result<(), Panic> {
    catch(what).inspect_err(|text| FAILURES.lock().unwrap().push(format!("{name}: {text}")))
}
