//! Deployments and ReplicaSets: no more pods than requested and, without faults, within `maxSurge` and
//! `maxUnavailable`.

use super::{Invariant, State, uid};
use crate::history::Event;
use crate::rest::{controller, is_active, is_ready, is_terminal};
use serde_json::Value;
use std::collections::HashMap;

/// The range of a Deployment's or set's `replicas` since it was last settled.
#[derive(Clone, Copy)]
struct Sizes {
    least: i64,
    most: i64,
}

#[derive(Default)]
pub struct Deployments {
    sizes: HashMap<String, Sizes>,
}

impl Invariant for Deployments {
    fn take(
        &mut self,
        now: &State,
        event: &Event,
        old: Option<&Value>,
        violations: &mut Vec<String>,
    ) {
        match event.kind {
            "Pod" => self.pod(now, &event.object, old, violations),
            "Deployment" => {
                let all = ["replicas", "updatedReplicas", "availableReplicas"];
                self.resize(&event.object, &all);
                if now.is_calm {
                    violations.extend(self.rollout_violation(now, &event.object));
                }
            }
            "ReplicaSet" => self.resize(&event.object, &["replicas"]),
            _ => {}
        }
    }
}

impl Deployments {
    /// Tracks the object's size. It is settled when all `counts` in its status equal `spec.replicas`.
    fn resize(&mut self, object: &Value, counts: &[&str]) {
        let status = &object["status"];
        let replicas = object["spec"]["replicas"].as_i64();
        let replicas = replicas.unwrap_or(1);
        let settled = counts.iter().all(|f| status[f].as_i64().unwrap_or(0) == replicas)
            && status["observedGeneration"] == object["metadata"]["generation"];
        let now = Sizes { least: replicas, most: replicas };
        let sizes = self.sizes.entry(uid(object).to_owned()).or_insert(now);
        *sizes = if settled {
            now
        } else {
            Sizes { least: sizes.least.min(replicas), most: sizes.most.max(replicas) }
        };
    }

    /// Checks the pod's ReplicaSet always, and its Deployment while there are no faults.
    fn pod(&mut self, now: &State, pod: &Value, old: Option<&Value>, violations: &mut Vec<String>) {
        let Some(owner) = controller(pod) else { return };
        let adopted = old.is_some_and(|old| controller(old) != Some(owner));
        if let Some(sizes) = self.sizes.get_mut(owner)
            && adopted
        {
            // An adoption adds one pod until the set has deleted another.
            sizes.most += 1;
        }
        let pods = now.owned("Pod", owner).filter(|p| is_active(p)).count() as i64;
        if self.sizes.get(owner).is_some_and(|sizes| pods > sizes.most) {
            violations.push(format!("{pods} pods of its set"));
        }
        if now.is_calm
            && let Some(set) = now.owner("ReplicaSet", pod)
            && let Some(deployment) = now.owner("Deployment", set)
        {
            violations.extend(self.rollout_violation(now, deployment));
        }
    }

    /// Checks the surge and the availability of a Deployment.
    fn rollout_violation(&self, now: &State, deployment: &Value) -> Option<String> {
        let sizes = self.sizes.get(uid(deployment))?;
        let name = &deployment["metadata"]["name"];
        let mut counts = Vec::new();
        for set in now.owned("ReplicaSet", uid(deployment)) {
            let pods: Vec<_> = now.owned("Pod", uid(set)).filter(|p| !is_terminal(p)).collect();
            let active = pods.iter().filter(|p| is_active(p)).count() as i64;
            let ready = pods.iter().filter(|p| is_active(p) && is_ready(p)).count() as i64;
            counts.push((pods.len(), active, ready));
        }
        let active: i64 = counts.iter().map(|c| c.1).sum();
        let ready: i64 = counts.iter().map(|c| c.2).sum();
        if deployment["spec"]["strategy"]["type"] == "Recreate" {
            let mixed = counts.iter().filter(|c| c.0 > 0).count() > 1;
            return mixed.then(|| format!("{name}: pods of two templates at once"));
        }
        let (surge, unavailable) = bounds(&deployment["spec"], *sizes);
        let Sizes { least, most } = sizes;
        if active > most + surge {
            return Some(format!("{name}: {active} pods, {most} and {surge} more allowed"));
        }
        let lacks = ready < least - unavailable;
        lacks.then(|| format!("{name}: {ready} ready of {least}, less {unavailable}"))
    }
}

/// The absolute `maxSurge` and `maxUnavailable` of a rolling update.
fn bounds(spec: &Value, sizes: Sizes) -> (i64, i64) {
    let rolling = &spec["strategy"]["rollingUpdate"];
    let part = |value: &Value, up: bool| match value.as_i64() {
        Some(n) => n,
        None => {
            let text = value.as_str().unwrap_or("0%").trim_end_matches('%');
            let percent = text.parse::<i64>().expect("a percentage") * sizes.most;
            if up { (percent + 99) / 100 } else { percent / 100 }
        }
    };
    let surge = part(&rolling["maxSurge"], true);
    let unavailable = part(&rolling["maxUnavailable"], false);
    (surge, if surge == 0 && unavailable == 0 { 1 } else { unavailable })
}
