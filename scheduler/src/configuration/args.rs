//! Parses plugin arguments (`pluginConfig`).

use super::field::Field;
use super::plugins;
use crate::plugin;
use crate::profile::Profile;
use crate::scoring::{BEST, Resource, ScoringStrategy, Shape};
use k8s_openapi::api::core::v1::{NodeAffinity, TopologySpreadConstraint};
use rkube_api::affinity::NodeTerm;
use rkube_api::error::FieldError;
use rkube_api::{registry, schema};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::time::Duration;

/// The maximum score of a point in a `shape`.
const MAX_SHAPE_SCORE: i64 = 10;

type Read<T> = Result<T, FieldError>;

/// Reads one entry of `pluginConfig` into the profile, and records the fields that have no effect.
pub(super) fn read(
    entry: &Field<'_>,
    profile: &mut Profile,
    without_effect: &mut Vec<String>,
) -> Read<()> {
    entry.only(&["name", "args"])?;
    let name = entry.required("name")?;
    let plugin = name.text()?;
    let empty = json!({});
    let args = entry.get("args").unwrap_or(Field { value: &empty, path: name.path.clone() });
    if let Some(kind) = args.get("kind").filter(|kind| *kind.value != format!("{plugin}Args")) {
        return Err(kind.invalid(format!("must be {plugin}Args")));
    }
    let known = |fields: &[&str]| args.only(&[&["apiVersion", "kind"], fields].concat());
    match plugin {
        "NodeResourcesFit" => {
            known(&["ignoredResources", "ignoredResourceGroups", "scoringStrategy"])?;
            fit(&args, profile)
        }
        "NodeResourcesBalancedAllocation" => {
            known(&["resources"])?;
            let balanced = resources(&args, 1..=1)?;
            let balanced = balanced.into_iter().map(|(resource, _)| resource).collect();
            profile.balanced_resources = Some(balanced).filter(|all| *all != default_resources());
            Ok(())
        }
        "InterPodAffinity" => {
            known(&["hardPodAffinityWeight", "ignorePreferredTermsOfExistingPods"])?;
            profile.hard_pod_affinity_weight =
                args.number("hardPodAffinityWeight", 0..=100)?.unwrap_or(1);
            profile.ignore_preferred_terms_of_existing_pods =
                args.flag("ignorePreferredTermsOfExistingPods")?;
            Ok(())
        }
        "NodeAffinity" => {
            known(&["addedAffinity"])?;
            args.get("addedAffinity").map_or(Ok(()), |added| added_affinity(&added, profile))
        }
        "PodTopologySpread" => {
            known(&["defaultConstraints", "defaultingType"])?;
            spread(&args, profile)
        }
        "VolumeBinding" => {
            known(&["bindTimeoutSeconds", "shape"])?;
            without_effect.extend(args.get("shape").map(|shape| shape.path));
            let seconds = args.number("bindTimeoutSeconds", 0..=i64::from(i32::MAX))?;
            if let Some(seconds) = seconds.and_then(|seconds| u64::try_from(seconds).ok()) {
                profile.bind_timeout = Duration::from_secs(seconds);
            }
            Ok(())
        }
        // The device search is limited by a step count, so upstream's timeout arguments do not apply.
        other if other == "DynamicResources" || plugins::is_known(other) => {
            without_effect.extend(entry.get("args").map(|args| args.path));
            Ok(())
        }
        other if plugin::listed().iter().any(|plugin| plugin.name == other) => {
            known(&[]).map_err(|_| args.forbidden(format!("{other} takes no arguments")))
        }
        _ => Err(name.invalid("unknown plugin (custom plugins are not supported)")),
    }
}

fn default_resources() -> Vec<Resource> {
    vec![Resource::Cpu, Resource::Memory]
}

fn fit(args: &Field<'_>, profile: &mut Profile) -> Read<()> {
    for (list, end) in [("ignoredResources", ""), ("ignoredResourceGroups", "/")] {
        for name in args.items(list)? {
            profile.ignored_resources.push(format!("{}{end}", name.text()?));
        }
    }
    let Some(strategy) = args.get("scoringStrategy") else { return Ok(()) };
    strategy.only(&["type", "resources", "requestedToCapacityRatio"])?;
    let kind = strategy.required("type")?;
    let ratio = strategy.get("requestedToCapacityRatio");
    let shape = match (kind.text()?, ratio) {
        ("LeastAllocated", None) => Shape::LeastAllocated,
        ("MostAllocated", None) => Shape::MostAllocated,
        ("RequestedToCapacityRatio", _) => {
            let ratio = strategy.required("requestedToCapacityRatio")?;
            ratio.only(&["shape"])?;
            Shape::RequestedToCapacityRatio(points(&ratio)?)
        }
        ("LeastAllocated" | "MostAllocated", Some(ratio)) => {
            return Err(ratio.forbidden("may only be set with type RequestedToCapacityRatio"));
        }
        _ => {
            let known = "must be LeastAllocated, MostAllocated or RequestedToCapacityRatio";
            return Err(kind.invalid(known));
        }
    };
    let resources = resources(&strategy, 1..=100)?;
    let usual: Vec<_> = default_resources().into_iter().map(|resource| (resource, 1)).collect();
    let strategy = ScoringStrategy { shape, resources };
    let is_default = strategy.shape == Shape::LeastAllocated && strategy.resources == usual;
    profile.scoring_strategy = (!is_default).then_some(strategy);
    Ok(())
}

/// Reads the resources with their weights. The default is cpu and memory.
fn resources(
    field: &Field<'_>,
    weights: std::ops::RangeInclusive<i64>,
) -> Read<Vec<(Resource, i64)>> {
    let mut all = Vec::new();
    for item in field.items("resources")? {
        item.only(&["name", "weight"])?;
        let name = item.required("name")?;
        let resource = Resource::of(name.text()?);
        // 0 means unset, as upstream.
        let weight = match item.value.get("weight").and_then(Value::as_i64) {
            Some(0) => None,
            _ => item.number("weight", weights.clone())?,
        };
        if all.iter().any(|(other, _)| *other == resource) {
            return Err(name.invalid("duplicate resource"));
        }
        all.push((resource, weight.unwrap_or(1)));
    }
    if all.is_empty() {
        Ok(default_resources().into_iter().map(|resource| (resource, 1)).collect())
    } else {
        Ok(all)
    }
}

fn points(ratio: &Field<'_>) -> Read<Vec<(i64, i64)>> {
    let mut points: Vec<(i64, i64)> = Vec::new();
    for point in ratio.items("shape")? {
        point.only(&["utilization", "score"])?;
        let taken = point.number("utilization", 0..=100)?.unwrap_or(0);
        let score = point.number("score", 0..=MAX_SHAPE_SCORE)?.unwrap_or(0);
        if points.last().is_some_and(|(before, _)| *before >= taken * BEST / 100) {
            return Err(point.invalid("utilization values must be strictly increasing"));
        }
        points.push((taken * BEST / 100, score * BEST / MAX_SHAPE_SCORE));
    }
    if points.is_empty() {
        Err(ratio
            .required("shape")
            .err()
            .unwrap_or_else(|| ratio.invalid("must have at least one point")))
    } else {
        Ok(points)
    }
}

fn added_affinity(added: &Field<'_>, profile: &mut Profile) -> Read<()> {
    let affinity: NodeAffinity = typed(added, "core.v1.NodeAffinity")?;
    let pod = json!({"spec": {"affinity": {"nodeAffinity": added.value}}});
    as_in_a_pod(&pod, "spec.affinity.nodeAffinity", &added.path)?;
    let required = affinity.required_during_scheduling_ignored_during_execution;
    profile.added_required_nodes =
        required.map(|nodes| nodes.node_selector_terms.iter().filter_map(NodeTerm::of).collect());
    let preferred = affinity.preferred_during_scheduling_ignored_during_execution;
    let term = |p: &k8s_openapi::api::core::v1::PreferredSchedulingTerm| {
        Some((i64::from(p.weight), NodeTerm::of(&p.preference)?))
    };
    profile.added_preferred_nodes = preferred.iter().flatten().filter_map(term).collect();
    Ok(())
}

/// `System` keeps the built-in default; `List` replaces it with `defaultConstraints`.
fn spread(args: &Field<'_>, profile: &mut Profile) -> Read<()> {
    let constraints = args.items("defaultConstraints")?;
    let kind = args.get("defaultingType");
    match kind.as_ref().map(Field::text).transpose()? {
        Some("List") => {}
        None | Some("System") if constraints.is_empty() => return Ok(()),
        None | Some("System") => {
            let detail = "must be List when defaultConstraints is set";
            let path = format!("{}.defaultingType", args.path);
            return Err(FieldError::Forbidden { path, detail: detail.into() });
        }
        Some(_) => return Err(args.required("defaultingType")?.invalid("must be System or List")),
    }
    for constraint in &constraints {
        if let Some(selector) = constraint.get("labelSelector") {
            return Err(selector.forbidden("the selector is derived from each pod"));
        }
        let read: TopologySpreadConstraint = typed(constraint, "core.v1.TopologySpreadConstraint")?;
        profile.default_constraints.push(read);
    }
    if let Some(list) = args.get("defaultConstraints") {
        let pod = json!({"spec": {"topologySpreadConstraints": list.value}});
        as_in_a_pod(&pod, "spec.topologySpreadConstraints", &list.path)?;
    }
    profile.spreads_by_controller = false;
    Ok(())
}

/// Decodes an API type, as strictly as upstream.
fn typed<T: DeserializeOwned>(field: &Field<'_>, name: &str) -> Read<T> {
    let schema = schema::builtin();
    let strict = schema::FieldValidation::Strict;
    let fits = schema
        .id(name)
        .map(|id| schema::check_value(schema, id, field.value.clone(), strict, vec![]));
    let value = match fits {
        Some(Ok(decoded)) => decoded.value,
        Some(Err(schema::CheckError::Strict(errors))) => {
            return Err(field.forbidden(errors.join(", ")));
        }
        Some(Err(schema::CheckError::Content(cause))) => return Err(field.forbidden(cause)),
        None => field.value.clone(),
    };
    serde_json::from_value(value).map_err(|error| field.forbidden(error.to_string()))
}

/// Validates a value as if it were at the path `there` in a pod, and reports errors at `here`.
fn as_in_a_pod(pod: &Value, there: &str, here: &str) -> Read<()> {
    let Some(kind) = registry::builtin().kind("", "v1", "Pod") else { return Ok(()) };
    let errors = kind.strategy.validate(pod).into_iter();
    let moved = errors.filter_map(|mut error| {
        let path = format!("{here}{}", error.path().strip_prefix(there)?);
        *error.path_mut() = path;
        Some(error)
    });
    moved.take(1).next().map_or(Ok(()), Err)
}
