//! Remedies that make a workload fit into a limited capacity: that of the nodes, or that of a quota.

use super::replicas;
use crate::Finding;
use crate::Remedy;
use crate::cluster::Cluster;
use crate::object::{amount, counted};
use crate::remedy::Workload;
use rkube_api::object::{controller, is_finished, is_terminating, list, number, text};
use rkube_api::quantity::Quantity;
use rkube_api::selector::LabelSelector;
use serde_json::{Value, json};

/// A quantity in thousandths, if it is set.
pub fn milli(quantity: &Value) -> Option<i64> {
    if quantity.is_null() {
        return None;
    }
    Quantity::from_value(quantity).ok().map(|quantity| quantity.as_milli())
}

/// Rounds thousandths of a resource down to two significant digits of its usual unit, and formats them exactly.
/// `None` if nothing is left.
pub fn rounded_down(resource: &str, milli: i64) -> Option<String> {
    const MEBIBYTE: i64 = 1000 << 20;
    let (unit, suffix) = match resource {
        "cpu" if milli < 10_000 => (1, "m"),
        "memory" | "ephemeral-storage" | "storage" if milli >= 10 * 1024 * MEBIBYTE => {
            (1024 * MEBIBYTE, "Gi")
        }
        "memory" | "ephemeral-storage" | "storage" => (MEBIBYTE, "Mi"),
        _ => (1000, ""),
    };
    let count = milli / unit;
    let step = 10_i64.pow(count.checked_ilog10()?.saturating_sub(1));
    Some(format!("{}{suffix}", count / step * step))
}

/// How many of a workload's replicas have a node.
pub struct Replicas {
    pub wanted: i64,
    pub placed: i64,
}

impl Replicas {
    pub fn of(cluster: &Cluster<'_>, workload: &Workload<'_>) -> Self {
        let spec = &workload.object["spec"];
        let Some(wanted) = spec["replicas"].as_i64() else {
            return Replicas { wanted: 1, placed: 0 };
        };
        let selector = LabelSelector::from_value(&spec["selector"]).ok();
        let pods = selector.and_then(|all| replicas::select(cluster, workload.namespace(), &all));
        let is_placed = |pod: &&&Value| {
            pod["spec"]["nodeName"].is_string() && !is_finished(pod) && !is_terminating(pod)
        };
        // During a rollout, the pods of earlier revisions do not show how many of the new ones fit.
        let pods = pods.unwrap_or_default();
        let newest = pods.iter().max_by_key(|pod| {
            (text(&pod["metadata"]["creationTimestamp"]), pod["spec"]["nodeName"].is_null())
        });
        let is_current =
            |pod: &&&Value| newest.is_some_and(|newest| controller(newest) == controller(pod));
        let placed = pods.iter().filter(is_placed).filter(is_current).count();
        Replicas { wanted, placed: i64::try_from(placed).unwrap_or(wanted) }
    }

    /// The size of a pod with which all replicas fit, if each placed pod frees at least `free`.
    pub fn share(&self, free: i64) -> i64 {
        let slots = self.placed + 1;
        free / ((self.wanted + slots - 1) / slots).max(1)
    }

    /// A remedy that keeps only the replicas that fit.
    pub fn scale_down(&self, workload: &Workload<'_>) -> Option<Remedy> {
        let target = workload.reference.to_string();
        let replicas = self.placed.to_string();
        let action =
            format!("run only the {} for which there is capacity", counted(self.placed, "replica"));
        (1..self.wanted).contains(&self.placed).then(|| {
            Remedy::new(action).run(
                workload.namespace(),
                "scale {} --replicas={}",
                &[&target, &replicas],
            )
        })
    }
}

/// A remedy for a Deployment that has all its replicas, and lacks capacity only for the additional pods of a rollout.
pub fn without_surge(workload: &Workload<'_>) -> Option<Remedy> {
    let spec = &workload.object["spec"];
    let status = &workload.object["status"];
    let is_surging = workload.object["kind"] == "Deployment"
        && spec["strategy"]["type"] != "Recreate"
        && number(&status["availableReplicas"]) >= number(&spec["replicas"]).max(1);
    let patch =
        json!({"spec": {"strategy": {"rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}}}});
    let action = "let the rollout stop each old pod before it starts a new one";
    is_surging.then(|| Remedy::new(action).patch(workload, &patch))
}

/// Reports a workload whose pods need the same volume, each for itself: its replicas, or the old and the new pod of a
/// rollout.
pub fn shared_volume(workload: &Workload<'_>, symptom: &str) -> Option<Finding> {
    let replicas = workload.object["spec"]["replicas"].as_i64()?;
    if !workload.shares_claim() {
        return None;
    }
    if replicas > 1 {
        let target = workload.reference.to_string();
        let scale = Remedy::new("run one replica").run(
            workload.namespace(),
            "scale {} --replicas=1",
            &[&target],
        );
        let cause = format!("its {replicas} replicas use the same volume");
        let split = Remedy::new(
            "give each replica its own volume, with a StatefulSet's volumeClaimTemplates",
        );
        return Some(
            Finding::error("VolumeSharedByReplicas", workload, cause)
                .evidence(symptom)
                .remedy(scale)
                .remedy(split),
        );
    }
    without_surge(workload)?;
    let cause = "the rollout starts the new pod while the old one still uses the same volume";
    let patch = json!({"spec": {"strategy": {"type": "Recreate", "rollingUpdate": null}}});
    let remedy =
        Remedy::new("stop the old pod first, with the strategy Recreate").patch(workload, &patch);
    Some(Finding::error("VolumeSharedInRollout", workload, cause).evidence(symptom).remedy(remedy))
}

/// Changes the `resources` of containers. `change` receives a container and returns the fields to set. Returns a
/// patch for the pod spec, or `None` if nothing changes.
pub fn patch_resources(spec: &Value, mut change: impl FnMut(&Value) -> Value) -> Option<Value> {
    let mut patch = Value::Null;
    for field in ["initContainers", "containers"] {
        let changed = list(&spec[field]).iter().filter_map(|container| {
            let resources = change(container);
            (!resources.is_null())
                .then(|| json!({"name": container["name"], "resources": resources}))
        });
        let changed = Vec::from_iter(changed);
        if !changed.is_empty() {
            patch[field] = changed.into();
        }
    }
    (!patch.is_null()).then_some(patch)
}

/// A pod's total request or limit of a resource, and the total that would fit, in thousandths.
pub struct Reduction<'r> {
    /// `requests` or `limits`.
    pub field: &'r str,
    pub resource: &'r str,
    pub from: i64,
    pub to: i64,
}

/// A remedy that lowers the amounts of all containers in proportion.
pub fn reduce(workload: &Workload<'_>, reductions: &[Reduction<'_>]) -> Option<Remedy> {
    let spec = workload.pod_spec();
    let mut is_possible = true;
    let mut lower = |holder: &Value| {
        let own = &holder["resources"];
        let mut changed = Value::Null;
        for &Reduction { field, resource, from, to } in reductions {
            // A request defaults to the limit.
            let Some(now) = milli(&own[field][resource]).or(milli(&own["limits"][resource])) else {
                continue;
            };
            let scaled = i128::from(now) * i128::from(to) / i128::from(from.max(1));
            let value = Value::from(rounded_down(resource, i64::try_from(scaled).unwrap_or(0)));
            is_possible &= !value.is_null();
            // The request of an extended resource must equal its limit, and no request may exceed its limit.
            let request =
                milli(&changed["requests"][resource]).or(milli(&own["requests"][resource]));
            if resource.contains('/') || resource.starts_with("hugepages-") {
                changed["limits"][resource] = value.clone();
            } else if field == "limits" && request > milli(&value) {
                changed["requests"][resource] = value.clone();
            }
            changed[field][resource] = value;
        }
        changed
    };
    let patch = match lower(spec) {
        Value::Null => patch_resources(spec, &mut lower)?,
        resources => json!({"resources": resources}),
    };
    let each = reductions.iter().map(|Reduction { field, resource, to, .. }| {
        let total = rounded_down(resource, *to).unwrap_or_else(|| amount(resource, *to));
        format!("the {resource} {} to {total}", field.trim_end_matches('s'))
    });
    let action = format!("lower {} per pod", Vec::from_iter(each).join(" and "));
    is_possible.then(|| workload.patch_spec(action, patch))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_rounded_down_to_two_digits() {
        assert_eq!(rounded_down("cpu", 1987).as_deref(), Some("1900m"));
        assert_eq!(rounded_down("cpu", 63_500).as_deref(), Some("63"));
        assert_eq!(rounded_down("memory", 777_000 << 20).as_deref(), Some("770Mi"));
        assert_eq!(rounded_down("memory", 15_900 << 30).as_deref(), Some("15Gi"));
        assert_eq!(rounded_down("memory", 1000), None);
    }

    #[test]
    fn free_capacity_is_shared_by_the_replicas_without_a_node() {
        assert_eq!(Replicas { wanted: 3, placed: 0 }.share(900), 300);
        assert_eq!(Replicas { wanted: 10, placed: 9 }.share(900), 900);
        assert_eq!(Replicas { wanted: 10, placed: 4 }.share(900), 450);
    }
}
