//! Plan, then apply: for a seeded cluster and a seeded change, the plan's report must agree with what then happens.
//!
//! The real side ([`cluster`]) shares the controllers and the scheduler with the plan, and nothing else: it has a real
//! store, real timers, all controllers and its own kubelets, and [`observed`] derives the outcome from watch events.
//!
//! The real system is not deterministic, so the comparison is limited as follows.
//!
//! - Names of new pods and their nodes are never compared, nor which pods of a workload are the victims.
//! - Capacity is scarce in only one pool of nodes, whose pods all have one size ([`scenario`]). Counts then do not
//!   depend on how the scheduler breaks ties.
//! - The report's fewest available pods must never exceed the observed ones. They must be equal if the kubelets are
//!   [`Pace::Slow`] and the workload has no `minReadySeconds`.
//! - Everything else must be equal: changes with their fields, pods created, replaced, moved and deleted, desired and
//!   available replicas, blocked and unblocked pods, preemptions, deleted volumes and pods that are not restarted.
//!
//! `PLAN_SEED` and `PLAN_SEEDS` select seeds like `SIM_SEED` and `SIM_SEEDS`.

mod cases;
mod cluster;
mod manifests;
mod observed;
mod scenario;

use cluster::{Cluster, Pace};
use observed::Summary;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use scenario::{SECRET_VALUE, Scenario};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const FIXED_SEEDS: u64 = 6;
/// How long a cluster that is at rest may keep differing from the report, since a retry may still be due.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(10);

#[test]
fn plan_agrees_with_apply() {
    let seeds = Mutex::new(crate::seeds("PLAN", FIXED_SEEDS).into_iter());
    let failed = Mutex::new(Vec::new());
    let covered = Mutex::new(BTreeMap::new());
    let next = || seeds.lock().next();
    let work = || {
        while let Some(seed) = next() {
            let run = || cluster::run(async move |cluster| plan_and_apply(cluster, seed).await);
            match std::panic::catch_unwind(run).unwrap_or_else(|_| Err("panicked".into())) {
                Ok(summary) => {
                    summary
                        .topics()
                        .for_each(|topic| *covered.lock().entry(topic).or_insert(0) += 1);
                }
                Err(why) => {
                    eprintln!("seed {seed}: {why}");
                    failed.lock().push(seed);
                }
            }
        }
    };
    std::thread::scope(|scope| (0..crate::at_once()).for_each(|_| drop(scope.spawn(work))));
    println!("seeds in which the plan reported each topic: {:?}", covered.lock());
    assert_eq!(*failed.lock(), [0; 0], "run with PLAN_SEED=<seed>");
}

async fn plan_and_apply(cluster: &mut Cluster, seed: u64) -> Result<Summary, String> {
    let mut rng = StdRng::seed_from_u64(seed);
    let scenario = Scenario::create(cluster, &mut rng).await;
    let revision = cluster.revision();
    let plan = cluster.plan().await;
    scenario.change(&plan, async || plan.settle().await).await;
    let report = plan.report().await;
    if cluster.revision() != revision {
        return Err(format!(
            "the plan moved the revision from {revision} to {}",
            cluster.revision()
        ));
    }
    if report.limit.is_some()
        || report.hidden + report.omitted > 0
        || format!("{report:?}").contains(SECRET_VALUE)
    {
        return Err(format!("the report is incomplete or shows a Secret: {report:#?}"));
    }

    let pace = if rng.random_bool(0.5) { Pace::Slow } else { Pace::Random(rng.random()) };
    cluster.set_pace(pace);
    let writes =
        cluster.during(scenario.change(&cluster.api, async || cluster.settle().await)).await;
    let planned = Summary::of(&report);
    let mut since = Instant::now();
    loop {
        let last = cluster.revision();
        cluster.settle().await;
        let observed = Summary::observe(cluster, revision, &writes);
        let Some(difference) = planned.difference(&observed, pace == Pace::Slow) else {
            return Ok(planned);
        };
        if cluster.revision() != last {
            since = Instant::now();
        } else if since.elapsed() > AGREEMENT_TIMEOUT {
            return Err(format!("{pace:?}, {:?}: {difference}", scenario.edits));
        }
        // After a quota has rejected many pods, a controller's backoff is minutes long. A restart ends it.
        cluster.restart_controllers();
        tokio::time::sleep(since.elapsed() / 2).await;
    }
}
