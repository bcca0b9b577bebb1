//! A user types random Compose commands without pauses, while calls to containerd are delayed or fail. A model of Docker
//! predicts each container's state and files, the volume's data, and the releases that may answer the requests that
//! run throughout.
//!
//! Timing differs between runs, so a seed repeats the commands but not the faults.

mod model;
mod oracle;
mod project;
mod runtime;
mod user;

pub use runtime::as_proxy;

use crate::StandaloneTest;
use crate::cluster::{Cluster, demo_images};
use crate::run::catch;
use crate::storage::random_volumes::variable;
use model::{Action, Command, NODES, PROJECTS, Step, Verb};
use oracle::Oracle;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use runtime::Faults;
use std::time::{Duration, Instant};
use user::User;

pub const TESTS: &[StandaloneTest] = &[
    ("random_commands_have_the_effects_of_docker", random_commands),
    ("docker_engine_confirms_the_model (make test-docker)", on_docker_engine),
];

const SHORT_SEED: u64 = 1;
const SHORT_STEPS: u64 = 30;
/// A soak then continues with the next seed and new projects.
const STEPS_PER_SEED: u64 = 50;
/// How long the search for a shorter sequence may take, unless `RKUBE_SHRINK_MINUTES` is set.
const SHRINK_MINUTES: u64 = 3;

fn random_commands() {
    let faults = Faults::new();
    let mut cluster = Cluster::stopped(NODES.len(), &demo_images());
    cluster.environment.push(("PATH", faults.search_path().leak()));
    cluster.up();
    let mut user = User::new(&cluster, &faults);
    for (seed, steps) in sequences() {
        eprintln!("seed {seed}");
        if let Err(failure) = replay(&mut user, &faults, &steps) {
            cluster.show_logs();
            eprintln!("seed {seed} failed: {}", failure.cause);
            let Failure { steps, cause } = shrink(&mut user, &faults, failure);
            let lines = Vec::from_iter(steps.iter().map(ToString::to_string)).join("\n  ");
            panic!("seed {seed}: {cause}\nThe shortest sequence that has failed:\n  {lines}");
        }
    }
    eprintln!("{} calls to containerd were failed", faults.failures().len());
    drop(user);
    cluster.stop_and_check_cleanup();
}

fn on_docker_engine() {
    let mut oracle = Oracle::start();
    for (seed, steps) in sequences() {
        eprintln!("seed {seed}");
        oracle.reset();
        for step in steps {
            eprintln!("  {step}");
            oracle.execute(step);
        }
    }
}

/// The seeds and sequences of this run.
fn sequences() -> impl Iterator<Item = (u64, Vec<Step>)> {
    let total = variable("RKUBE_SOAK_STEPS").unwrap_or(SHORT_STEPS);
    let first_seed = variable("RKUBE_SOAK_SEED").unwrap_or(SHORT_SEED);
    (0..total.div_ceil(STEPS_PER_SEED)).map(move |index| {
        let seed = first_seed + index;
        let remaining = total - index * STEPS_PER_SEED;
        (seed, sequence(seed, remaining.min(STEPS_PER_SEED)))
    })
}

/// Random steps between the start and the comparison of all projects.
fn sequence(seed: u64, count: u64) -> Vec<Step> {
    let mut random = StdRng::seed_from_u64(seed);
    let for_each_project =
        |action| (0..PROJECTS.len()).map(move |project| Step { project, action });
    let mut steps = Vec::from_iter(for_each_project(Action::Run(Command::UP)));
    let mut is_down = [false; PROJECTS.len()];
    for _ in 0..count {
        let mut step = Step::random(&mut random);
        // Little can go wrong in a project without containers.
        if is_down[step.project] && random.random_bool(0.6) {
            step.action = Action::Run(Command::UP);
        }
        if let Action::Run(Command { verb, service: None }) = step.action {
            is_down[step.project] &= verb != Verb::Up;
            is_down[step.project] |= matches!(verb, Verb::Down | Verb::DownWithVolumes);
        }
        steps.push(step);
    }
    steps.extend(for_each_project(Action::Compare));
    steps
}

/// A sequence whose last step has failed.
struct Failure {
    steps: Vec<Step>,
    cause: String,
}

fn replay(user: &mut User<'_>, faults: &Faults, steps: &[Step]) -> Result<(), Failure> {
    user.reset();
    faults.enable();
    let result = steps.iter().enumerate().try_for_each(|(index, step)| {
        let began = Instant::now();
        let result = catch(|| user.execute(*step));
        eprintln!("  {step} ({:.1} s)", began.elapsed().as_secs_f64());
        result.map_err(|cause| Failure { steps: steps[..=index].into(), cause })
    });
    faults.disable();
    result
}

/// Removes ever smaller parts of a sequence for as long as it still fails, or until the time is up.
fn shrink(user: &mut User<'_>, faults: &Faults, mut failure: Failure) -> Failure {
    let minutes = variable("RKUBE_SHRINK_MINUTES").unwrap_or(SHRINK_MINUTES);
    let end = Instant::now() + Duration::from_secs(minutes * 60);
    let mut part = failure.steps.len() / 2;
    while part > 0 {
        let mut start = 0;
        while start + part < failure.steps.len() && Instant::now() < end {
            let mut shorter = failure.steps.clone();
            shorter.drain(start..start + part);
            match replay(user, faults, &shorter) {
                Err(again) => failure = again,
                Ok(()) => start += part,
            }
        }
        part /= 2;
    }
    failure
}
