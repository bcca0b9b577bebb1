//! The tasks that probe a pod's containers and report each result to its worker.

use super::{PodEvent, Probing, Worker};
use crate::pod::probes::{self, Failure, Kind, Timing};
use crate::pod::spec::containers::{find, specs};
use crate::pod::state::Ending;
use k8s_openapi::api::core::v1::Pod;
use rkube_cri::ContainerState;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::task::AbortHandle;

/// The first readiness check often precedes the server's `listen`. It is repeated at doubling intervals while the port
/// is closed, so that the pod does not wait for a whole period. Only a success of these extra checks counts.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(250);

impl Worker {
    /// Keeps one task running for each probe of each running container.
    pub(super) fn sync_probes(&mut self) {
        let pod = self.state.pod.clone();
        let mut wanted = BTreeMap::new();
        // A terminating pod restarts no containers, but its readiness still controls traffic.
        let kinds: &[Kind] = match self.state.ending {
            None => &Kind::ALL,
            Some(Ending::Deleted) => &[Kind::Readiness],
            Some(_) => &[],
        };
        for (spec, _) in specs(&pod) {
            let current = self.state.current_here(&spec.name);
            let Some(current) = current.filter(|c| c.state == ContainerState::Running) else {
                continue;
            };
            let started = self.state.is_started(spec, current);
            for &kind in kinds {
                if kind.of(spec).is_some() && (kind == Kind::Startup) != started {
                    wanted.insert((spec.name.clone(), kind), current.id.clone());
                }
            }
        }
        // A probe task that has finished has panicked.
        let is_running = |probing: &Probing| !probing.task.is_finished();
        self.probes.retain(|key, p| wanted.get(key) == Some(&p.id) && is_running(p));
        for ((name, kind), id) in wanted {
            if !self.probes.contains_key(&(name.clone(), kind)) {
                let task = self.probe(&pod, &name, &id, kind);
                self.probes.insert((name, kind), Probing { id, task });
            }
        }
    }

    fn probe(&self, pod: &Pod, name: &str, id: &str, kind: Kind) -> AbortHandle {
        let spec = find(pod, name).map(|(spec, _)| spec.clone()).unwrap_or_default();
        let host = pod.spec.as_ref().and_then(|s| s.host_network) == Some(true);
        let sandbox_ip = self.state.sandbox.as_ref().and_then(|s| s.ips.first());
        let ip = if host { self.node.ips.first() } else { sandbox_ip }.cloned().unwrap_or_default();
        let context = self.context.clone();
        let events = self.own_events.clone();
        let uid = self.state.uid();
        let container = name.to_owned();
        let id = id.to_owned();
        let pod = self.state.pod.clone();
        let mut refusals = probes::Count::default();
        tokio::spawn(async move {
            let Some(probe) = kind.of(&spec) else { return };
            let timing = Timing::from(probe);
            tokio::time::sleep(timing.initial_delay).await;
            let mut ticks = tokio::time::interval(timing.period);
            ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
            let run = async || match probes::check(probe, &spec, &ip) {
                Ok(check) => {
                    let check = if kind == Kind::Startup { check.of_startup(&pod) } else { check };
                    probes::run_check(&context.prober, &check, &id, timing.timeout).await
                }
                Err(error) => Err(Failure::Unable(format!("{error:#}"))),
            };
            let mut early = (kind == Kind::Readiness).then_some(FIRST_RETRY_DELAY);
            let mut retry = None;
            loop {
                let is_extra = tokio::time::timeout(retry.unwrap_or(Duration::MAX), ticks.tick())
                    .await
                    .is_err();
                let start = Instant::now();
                let result = run().await;
                let is_refused = matches!(result, Err(Failure::Refused(_)));
                retry = early.filter(|delay| is_refused && *delay < timing.period);
                early = retry.map(|delay| delay * 2);
                if result.is_err() && (is_extra || context.pauses.was_paused_since(&uid, start)) {
                    continue;
                }
                context.probe_results.count(&uid, &container, kind, &result);
                if kind != Kind::Readiness && refusals.add(!is_refused, probe) == Some(false) {
                    context.sample_sockets(&pod, &id).await;
                }
                let container = container.clone();
                let id = id.clone();
                if events.send(PodEvent::Probe { container, id, kind, result }).await.is_err() {
                    return;
                }
            }
        })
        .abort_handle()
    }
}
