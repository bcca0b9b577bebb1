//! Selects the workloads of a run. With few workloads, each is hit by many actions in a short time, which exposes
//! controller bugs, and the run is cheap. So most seeds have one or two, and every hundredth has all, which then
//! compete for the nodes.

use rand::RngExt;
use rand::seq::IndexedRandom;

/// The names of the Deployments.
pub const APPS: [&str; 5] = ["web", "db", "cache", "port", SCALED];
/// The Deployment that has an autoscaler.
pub const SCALED: &str = "queue";
/// The StatefulSets: one `OrderedReady`, one `Parallel`.
pub const STATEFUL: [&str; 2] = ["ordered", "parallel"];
/// The DaemonSet.
pub const DAEMON: &str = "daemon";
/// Jobs that users create.
pub const JOB: &str = "job";
/// The CronJob.
pub const CRON: &str = "cron";
/// Claims that compete for a few volumes.
pub const CLAIMS: &str = "claims";
/// A Service whose Endpoints the user writes.
pub const OUTSIDE: &str = "outside";
/// The workloads that have a disruption budget and a Service.
pub const GUARDED: [&str; 2] = ["web", "ordered"];

const NAMESPACES: [&str; 2] = ["sim-a", "sim-b"];

#[derive(Clone, Debug)]
pub struct Scenario {
    workloads: Vec<&'static str>,
    /// Each namespace contains all selected workloads.
    pub namespaces: &'static [&'static str],
    /// The number of user actions and faults.
    pub steps: usize,
}

impl Scenario {
    pub fn draw(seed: u64, rng: &mut impl RngExt) -> Self {
        let every_workload = [&APPS[..], &STATEFUL, &[DAEMON, JOB, CRON, CLAIMS, OUTSIDE]].concat();
        if seed % 100 == 1 {
            return Scenario { workloads: every_workload, namespaces: &NAMESPACES, steps: 120 };
        }
        let leading = [&STATEFUL[..], &[APPS[0], SCALED, DAEMON, JOB, CRON]].concat();
        let mut workloads = vec![leading[seed as usize % leading.len()]];
        if let Some(extra) = every_workload.choose(rng)
            && rng.random_bool(0.3)
        {
            workloads.push(*extra);
        }
        Scenario { workloads, namespaces: &NAMESPACES[..1], steps: 30 }
    }

    pub fn has(&self, workload: &str) -> bool {
        self.workloads.contains(&workload)
    }

    /// Those of `workloads` that are part of this run.
    pub fn among(&self, workloads: &[&'static str]) -> Vec<&'static str> {
        workloads.iter().copied().filter(|workload| self.has(workload)).collect()
    }

    /// Whether this run should produce objects of a kind.
    pub fn has_kind(&self, kind: &str) -> bool {
        let makers: &[&str] = match kind {
            "Deployment" | "ReplicaSet" => &APPS,
            "StatefulSet" => &STATEFUL,
            "DaemonSet" => &[DAEMON],
            "Job" => &[JOB, CRON],
            "CronJob" => &[CRON],
            "HorizontalPodAutoscaler" => &[SCALED],
            "Endpoints" => &[OUTSIDE],
            "PodDisruptionBudget" => &GUARDED,
            "PersistentVolumeClaim" => &[CLAIMS, STATEFUL[0], STATEFUL[1]],
            "PersistentVolume" => &[CLAIMS],
            _ => return true,
        };
        makers.iter().any(|workload| self.has(workload))
    }
}
