//! Pods and claims that a ResourceQuota or a LimitRange rejects. The numbers come from the API server's message, whose
//! text is the same as upstream's.

use crate::cluster::Cluster;
use crate::object::{ObjectRef, joined};
use crate::remedy::Workload;
use crate::rules::capacity::{Reduction, Replicas, milli, patch_resources, reduce, without_surge};
use crate::{Finding, Remedy};
use regex::Regex;
use rkube_api::kinds;
use rkube_api::object::{list, name, number, text};
use rkube_api::quantity::Quantity;
use serde_json::{Value, json};
use std::sync::LazyLock;

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("a valid pattern")
}

static EXCEEDED: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"exceeded quota: (\S+), requested: (\S+), used: (\S+), limited: (\S+)")
});
static UNSPECIFIED: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"failed quota: (\S+): must specify (.+)"));
static BOUND: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(minimum|maximum) (\S+) usage per (\w+) is (\w+)(?:, but \w+ is \w+|\. +No \w+ is specified)",
    )
});
static RATIO: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"\S+ max limit to request ratio per [^,]+, but [^,\]]+"));
static ABOVE_LIMIT: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r#"Invalid value: "(\w+)": must be less than or equal to (\S+) limit(?: of (\w+))?"#)
});

/// Explains the message of a rejected creation. `None` if it is about neither a quota nor a LimitRange.
pub fn rejected<'a>(
    cluster: &Cluster<'a>,
    workload: &Workload<'a>,
    message: &str,
) -> Option<Finding> {
    exceeded(cluster, workload, message)
        .or_else(|| unspecified(workload, message))
        .or_else(|| out_of_range(cluster, workload, message))
        .or_else(|| above_default_limit(cluster, workload, message))
}

/// Whether the quota that a message names has since been raised enough, or deleted.
pub fn is_resolved(cluster: &Cluster<'_>, namespace: &str, message: &str) -> bool {
    let Some((_, [quota, requested, used, hard])) =
        EXCEEDED.captures(message).map(|found| found.extract())
    else {
        return false;
    };
    let quota = cluster.get(kinds::QUOTA, namespace, quota);
    let fits = |quota: &Value, excess: &Excess<'_>| {
        let used = milli(&quota["status"]["used"][excess.name]).unwrap_or(0);
        milli(&quota["spec"]["hard"][excess.name]).is_none_or(|hard| {
            hard > excess.hard.as_milli()
                && used.saturating_add(excess.requested.as_milli()) <= hard
        })
    };
    let excesses = Excess::parse([requested, used, hard]).unwrap_or_default();
    quota.is_absent()
        || quota.found().is_some_and(|quota| excesses.iter().all(|excess| fits(quota, excess)))
}

/// One resource of which a quota has too little left.
struct Excess<'m> {
    name: &'m str,
    requested: Quantity,
    used: Quantity,
    hard: Quantity,
}

impl<'m> Excess<'m> {
    /// Parses three lists of the form `a=1,b=2`.
    fn parse([requested, used, hard]: [&'m str; 3]) -> Option<Vec<Self>> {
        let pair = |pair: &'m str| {
            pair.split_once('=')
                .and_then(|(name, value)| Some((name, Quantity::parse(value).ok()?)))
        };
        let rows = requested.split(',').zip(used.split(',')).zip(hard.split(','));
        rows.map(|((requested, used), hard)| {
            let (name, requested) = pair(requested)?;
            Some(Excess { name, requested, used: pair(used)?.1, hard: pair(hard)?.1 })
        })
        .collect()
    }

    /// The limit with which this many more objects fit.
    fn needed(&self, count: i64) -> Quantity {
        let total =
            self.requested.as_milli().saturating_mul(count).saturating_add(self.used.as_milli());
        Quantity::from_milli(total).with_format(self.requested.format())
    }

    fn reduction(&self, replicas: &Replicas) -> Option<Reduction<'m>> {
        let (field, resource) = self.name.split_once('.').unwrap_or(("requests", self.name));
        let to = replicas.share(self.hard.as_milli() - self.used.as_milli());
        let is_of_containers = matches!(resource, "cpu" | "memory" | "ephemeral-storage");
        is_of_containers.then(|| Reduction { field, resource, from: self.requested.as_milli(), to })
    }
}

fn exceeded<'a>(cluster: &Cluster<'a>, workload: &Workload<'a>, message: &str) -> Option<Finding> {
    let (_, [quota, requested, used, hard]) = EXCEEDED.captures(message)?.extract();
    let excesses = Excess::parse([requested, used, hard])?;
    let replicas = Replicas::of(cluster, workload);
    let surge = without_surge(workload);
    let status = &workload.object["status"];
    let missing = match workload.reference.kind.as_str() {
        "DaemonSet" => {
            number(&status["desiredNumberScheduled"]) - number(&status["currentNumberScheduled"])
        }
        _ if surge.is_some() => 1,
        _ => replicas.wanted - replicas.placed,
    };
    let missing = missing.max(1);
    let limits = Vec::from_iter(
        excesses.iter().map(|excess| (excess.name, excess.needed(missing).to_string())),
    );
    let action = format!(
        "raise the quota to {}",
        joined(limits.iter().map(|(name, limit)| format!("{name}={limit}")))
    );
    let target = ObjectRef::new(kinds::QUOTA, workload.namespace(), quota);
    let raise =
        Remedy::new(action).patch(target, &json!({"spec": {"hard": Value::from_iter(limits)}}));
    let reductions: Option<Vec<_>> =
        excesses.iter().map(|excess| excess.reduction(&replicas)).collect();
    let lower = reductions.and_then(|reductions| reduce(workload, &reductions));

    let is_claim = message.contains("persistentvolumeclaims \"");
    let noun = if is_claim { "claim" } else { "pod" };
    let what = if surge.is_some() {
        "the additional pod of its rollout".to_owned()
    } else {
        format!("a {noun}")
    };
    let names = joined(excesses.iter().map(|excess| excess.name));
    let cause = format!(
        "{what} cannot be created, because it would exceed the limit for {names} in resourcequota/{quota}"
    );
    let numbers = excesses.iter().map(|Excess { name, requested, used, hard }| {
        format!("{name}: {used} of {hard} used, and each {noun} needs {requested}")
    });
    let finding = Finding::error("QuotaExceeded", workload, cause)
        .part(quota)
        .all_evidence(numbers)
        .all_evidence((missing > 1).then(|| format!("{missing} {noun}s are missing")))
        .remedy(surge);
    Some(match replicas.placed {
        0 => finding.remedy(lower).remedy(raise),
        _ => finding.remedy(raise).remedy(replicas.scale_down(workload)),
    })
}

/// A modest amount for a container that specifies none.
pub fn initial_amount(field: &str, resource: &str) -> &'static str {
    match (field, resource) {
        ("limits", "cpu") => "500m",
        (_, "cpu") => "100m",
        ("limits", "memory") => "256Mi",
        (_, "memory") => "128Mi",
        _ => "1Gi",
    }
}

fn unspecified(workload: &Workload<'_>, message: &str) -> Option<Finding> {
    let (_, [quota, rest]) = UNSPECIFIED.captures(message)?.extract();
    let names = Vec::from_iter(rest.split("; ").filter_map(|part| part.split(' ').next()));
    let patch = patch_resources(workload.pod_spec(), |container| {
        let own = &container["resources"];
        let mut changed = Value::Null;
        for name in &names {
            let (field, resource) = name.split_once('.').unwrap_or(("requests", name));
            // A request defaults to the limit, and may not exceed it.
            if own[field][resource].is_null() && own["limits"][resource].is_null() {
                let initial = Value::from(initial_amount(field, resource));
                let request = &own["requests"][resource];
                changed[field][resource] =
                    if milli(request) > milli(&initial) { request.clone() } else { initial };
            }
        }
        changed
    });
    let action = "set them, and adjust the amounts to what the application needs";
    let remedy =
        patch.map_or_else(|| workload.edit(action), |patch| workload.patch_spec(action, patch));
    let cause = format!(
        "a pod cannot be created, because resourcequota/{quota} requires {} of every container",
        joined(names)
    );
    Some(Finding::error("QuotaRequiresResources", workload, cause).part(quota).remedy(remedy))
}

/// The LimitRanges of a namespace that have an entry for a type, as the subject of a sentence.
fn ranges(cluster: &Cluster<'_>, namespace: &str, kind: &str) -> String {
    let all = cluster.list(kinds::LIMIT_RANGE, namespace).unwrap_or_default().iter();
    let mut found = all
        .filter(|range| list(&range["spec"]["limits"]).iter().any(|limit| limit["type"] == kind));
    match (found.next(), found.next()) {
        (Some(only), None) => format!("limitrange/{}", name(only)),
        _ => "a LimitRange".into(),
    }
}

fn out_of_range<'a>(
    cluster: &Cluster<'a>,
    workload: &Workload<'a>,
    message: &str,
) -> Option<Finding> {
    let bounds = Vec::from_iter(BOUND.captures_iter(message).map(|found| found.extract::<4>()));
    let ratios = RATIO.find_iter(message).map(|found| found.as_str().trim_start_matches('['));
    let violations = Vec::from_iter(bounds.iter().map(|(whole, _)| *whole).chain(ratios));
    let (first, more) = violations.split_first()?;
    let patch = patch_resources(workload.pod_spec(), |container| {
        let own = &container["resources"];
        let mut changed = Value::Null;
        for &(_, [side, resource, _, bound]) in
            bounds.iter().filter(|(_, parts)| parts[2] == "Container")
        {
            let bound = Value::from(bound);
            for field in ["requests", "limits"] {
                let is_outside = milli(&own[field][resource]).is_some_and(|amount| match side {
                    "maximum" => Some(amount) > milli(&bound),
                    _ => Some(amount) < milli(&bound),
                });
                if is_outside {
                    changed[field][resource] = bound.clone();
                }
            }
        }
        changed
    });
    let action = "change the resources to the nearest allowed amounts";
    let remedy =
        patch.map_or_else(|| workload.edit(action), |patch| workload.patch_spec(action, patch));
    let kind = bounds.first().map_or("Container", |(_, parts)| parts[2]);
    let noun = if kind == "PersistentVolumeClaim" { "claims" } else { "pods" };
    let cause =
        format!("{} rejects its {noun}: {first}", ranges(cluster, workload.namespace(), kind));
    let more = more.iter().map(|violation| (*violation).to_owned());
    Some(Finding::error("LimitRangeViolated", workload, cause).all_evidence(more).remedy(remedy))
}

/// A template cannot have a request above its own limit, so the limit is the default of a LimitRange.
fn above_default_limit<'a>(
    cluster: &Cluster<'a>,
    workload: &Workload<'a>,
    message: &str,
) -> Option<Finding> {
    let found = ABOVE_LIMIT.captures(message)?;
    let request = &found[1];
    let resource = &found[2];
    let patch = patch_resources(workload.pod_spec(), |container| {
        let own = &container["resources"];
        if own["limits"][resource].is_null() && text(&own["requests"][resource]) == request {
            json!({"limits": {resource: request}})
        } else {
            Value::Null
        }
    })?;
    let limit = found.get(3).map_or(String::new(), |limit| format!(" of {}", limit.as_str()));
    let range = ranges(cluster, workload.namespace(), "Container");
    let cause = format!(
        "its pods are rejected, because they request {request} of {resource} and {range} gives them a default limit{limit}"
    );
    let remedy = workload.patch_spec(format!("set a limit of {request}"), patch);
    Some(Finding::error("LimitRangeViolated", workload, cause).remedy(remedy))
}
