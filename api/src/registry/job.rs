//! The registry entry of Job.

use super::access::{
    carry_over, child, default_to, equivalent, existing, get, int, items, items_mut, len, text,
};
use super::age::human_duration;
use super::builder::define;
use super::field::{ErrorList, Path};
use super::rules::{Rules, condition, spec, status};
use super::workload::{
    check_status_counts, default_template, named_template_warnings, selects_template,
    template_cells,
};
use super::{Kind, metadata, names, pod};
use crate::object;
use crate::object::is_terminating;
use crate::selector::LabelSelector;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use serde_json::{Value, json};

const SPEC: Path<'static> = Path::root("spec");
const UID_LABEL: &str = "batch.kubernetes.io/controller-uid";
const NAME_LABEL: &str = "batch.kubernetes.io/job-name";
const OLD_UID_LABEL: &str = "controller-uid";
const OLD_NAME_LABEL: &str = "job-name";
const COMPLETION_MODES: &[&str] = &["Indexed", "NonIndexed"];
const REPLACEMENT_POLICIES: &[&str] = &["Failed", "TerminatingOrFailed"];
const FAILURE_POLICY_ACTIONS: &[&str] = &["Count", "FailIndex", "FailJob", "Ignore"];
const MAX_INDEXED: i64 = 100_000;
/// The immutable fields of a Job's spec.
const IMMUTABLE_FIELDS: &[&str] = &[
    "selector",
    "completionMode",
    "podFailurePolicy",
    "backoffLimitPerIndex",
    "managedBy",
    "successPolicy",
];

pub(super) fn entries() -> Vec<Kind> {
    vec![
        define::<Job>()
            .categories(&["all"])
            .columns(&[
                ("Name", "string", 0),
                ("Status", "string", 0),
                ("Completions", "string", 0),
                ("Duration", "string", 0),
                ("Age", "string", 0),
                ("Containers", "string", 1),
                ("Images", "string", 1),
                ("Selector", "string", 1),
            ])
            .selectable(&["status.successful"])
            .generation()
            .orphans()
            .status()
            .rules(Rules {
                default,
                identify,
                check,
                check_change,
                update_status: |new, _| inherit_labels(new),
                check_status,
                cells,
                selectable: |job| vec![int(status(job), "succeeded").unwrap_or(0).to_string()],
                warnings: named_template_warnings,
                ..Rules::default()
            }),
    ]
}

fn default(job: &mut Value) {
    let Some(spec) = child(job, "spec") else { return };
    if get(spec, "completions").is_none() && get(spec, "parallelism").is_none() {
        default_to(spec, "completions", 1);
    }
    default_to(spec, "parallelism", 1);
    let per_index = get(spec, "backoffLimitPerIndex").is_some();
    default_to(spec, "backoffLimit", if per_index { i64::from(i32::MAX) } else { 6 });
    default_to(spec, "completionMode", "NonIndexed");
    default_to(spec, "suspend", false);
    default_to(spec, "manualSelector", false);
    let by_policy = get(spec, "podFailurePolicy").is_some();
    let replacement = if by_policy { "Failed" } else { "TerminatingOrFailed" };
    default_to(spec, "podReplacementPolicy", replacement);
    if let Some(policy) = existing(spec, "podFailurePolicy") {
        for rule in items_mut(policy, "rules") {
            for pattern in items_mut(rule, "onPodConditions") {
                default_to(pattern, "status", "True");
            }
        }
    }
    default_template(spec);
    // A new Job inherits the labels later, after `identify` has added the generated ones.
    if get(spec, "selector").is_some() {
        inherit_labels(job);
    }
}

/// Adds the generated pod labels and selector that are unique to this Job.
fn identify(job: &mut Value) {
    let name = object::name(job).to_owned();
    let uid = object::uid(job).to_owned();
    let Some(spec) = existing(job, "spec") else { return };
    if spec["manualSelector"] != true && !uid.is_empty() {
        let labels = child(spec, "template")
            .and_then(|t| child(t, "metadata"))
            .and_then(|m| child(m, "labels"));
        if let Some(labels) = labels {
            for (key, value) in [
                (UID_LABEL, &uid),
                (OLD_UID_LABEL, &uid),
                (NAME_LABEL, &name),
                (OLD_NAME_LABEL, &name),
            ] {
                default_to(labels, key, value.clone());
            }
        }
        if let Some(labels) = child(spec, "selector").and_then(|s| child(s, "matchLabels")) {
            default_to(labels, UID_LABEL, uid);
        }
    }
    inherit_labels(job);
}

/// Copies the template's labels to a Job that has no labels.
fn inherit_labels(job: &mut Value) {
    let labels = job.pointer("/spec/template/metadata/labels").cloned().unwrap_or_default();
    if let Some(metadata) = child(job, "metadata")
        && len(metadata, "labels") == 0
        && labels.as_object().is_some_and(|l| !l.is_empty())
    {
        metadata["labels"] = labels;
    }
}

fn check(errors: &mut ErrorList, job: &Value) {
    let spec = spec(job);
    generated_selector(errors, job);
    validate_spec(errors, &SPEC, spec);
    let path = SPEC.field("selector");
    match get(spec, "selector") {
        None => errors.required(&path, ""),
        Some(selector) => {
            metadata::label_selector(errors, &path, selector);
            if let (Ok(parsed), Some(template)) =
                (LabelSelector::from_value(selector), get(spec, "template"))
            {
                selects_template(errors, &SPEC.field("template"), &parsed, template);
            }
        }
    }
}

/// Validates the generated labels and selector, unless `manualSelector` is set.
fn generated_selector(errors: &mut ErrorList, job: &Value) {
    let spec = spec(job);
    if spec["manualSelector"] == true {
        return;
    }
    let Some(selector) = get(spec, "selector") else { return };
    let name = object::name(job);
    let uid = object::uid(job);
    let metadata = Path::root("metadata");
    if uid.is_empty() {
        return errors.required(&metadata.field("uid"), "");
    }
    let template = SPEC.field("template");
    let template_metadata = template.field("metadata");
    let path = template_metadata.field("labels");
    let labels = spec.pointer("/template/metadata/labels").unwrap_or(&Value::Null);
    for (key, expected) in
        [(UID_LABEL, uid), (NAME_LABEL, name), (OLD_UID_LABEL, uid), (OLD_NAME_LABEL, name)]
    {
        match labels.get(key).and_then(Value::as_str) {
            None => errors.required(&path.key(key), &format!("must be '{expected}'")),
            Some(value) if value != expected => {
                errors.invalid(&path.key(key), labels.clone(), format!("must be '{expected}'"));
            }
            Some(_) => {}
        }
    }
    let expected = json!({UID_LABEL: uid, NAME_LABEL: name, OLD_UID_LABEL: uid,
        OLD_NAME_LABEL: name});
    if LabelSelector::from_value(selector).is_ok_and(|s| !s.matches(&expected)) {
        errors.invalid(&SPEC.field("selector"), selector.clone(), "`selector` not auto-generated");
    }
}

/// Validates the spec of a Job or job template, except its selector.
pub(super) fn validate_spec(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    for key in [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
        "maxFailedIndexes",
    ] {
        errors.non_negative(&path.field(key), int(spec, key));
    }
    indexed(errors, path, spec);
    if get(spec, "podFailurePolicy").is_some() {
        failure_policy(errors, path, spec);
    }
    success_policy(errors, path, spec);
    if let Some(policy) = get(spec, "podReplacementPolicy").and_then(Value::as_str) {
        let path = path.field("podReplacementPolicy");
        if get(spec, "podFailurePolicy").is_some() && policy != "Failed" {
            errors.not_supported(&path, policy, &["Failed"]);
        } else if !REPLACEMENT_POLICIES.contains(&policy) {
            errors.not_supported(&path, policy, REPLACEMENT_POLICIES);
        }
    }
    if let Some(manager) = get(spec, "managedBy").and_then(Value::as_str) {
        let path = path.field("managedBy");
        if !manager.contains('/') {
            errors.invalid(
                &path,
                manager,
                "must be a domain-prefixed path (such as \"acme.io/foo\")",
            );
        }
        if manager.len() > 63 {
            errors.too_long(&path, 63);
        }
    }
    template(errors, &path.field("template"), spec);
}

fn template(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    let template = get(spec, "template").unwrap_or(&Value::Null);
    pod::validate_any_template(errors, path, template);
    let policy = template.get("spec").map_or("", |s| text(s, "restartPolicy"));
    let spec_path = path.field("spec");
    let path = spec_path.field("restartPolicy");
    match policy {
        "" | "Always" => {
            errors.required(&path, "valid values: \"OnFailure\", \"Never\"");
        }
        "OnFailure" if get(spec, "podFailurePolicy").is_some() => {
            let detail = "only \"Never\" is supported when podFailurePolicy is specified";
            errors.invalid(&path, policy, detail);
        }
        "OnFailure" | "Never" => {}
        other => errors.not_supported(&path, other, &["Never", "OnFailure"]),
    }
}

fn indexed(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    let mode = text(spec, "completionMode");
    let completions = int(spec, "completions");
    let is_indexed = mode == "Indexed";
    if !mode.is_empty() && !COMPLETION_MODES.contains(&mode) {
        errors.not_supported(&path.field("completionMode"), mode, COMPLETION_MODES);
    }
    if is_indexed {
        if completions.is_none() {
            let detail = "when completion mode is Indexed";
            errors.required(&path.field("completions"), detail);
        }
        let parallelism = int(spec, "parallelism").unwrap_or(0);
        if parallelism > MAX_INDEXED {
            let detail = format!(
                "must be less than or equal to {MAX_INDEXED} when completion mode is Indexed"
            );
            errors.invalid(&path.field("parallelism"), parallelism, detail);
        }
    }
    let Some(limit) = int(spec, "backoffLimitPerIndex") else {
        if get(spec, "maxFailedIndexes").is_some() {
            let detail = "when maxFailedIndexes is specified";
            errors.required(&path.field("backoffLimitPerIndex"), detail);
        }
        return;
    };
    if !is_indexed {
        errors.invalid(
            &path.field("backoffLimitPerIndex"),
            limit,
            "requires indexed completion mode",
        );
    }
    if let (Some(most), Some(completions)) = (int(spec, "maxFailedIndexes"), completions)
        && most > completions
    {
        let detail = "must be less than or equal to completions";
        errors.invalid(&path.field("maxFailedIndexes"), most, detail);
    }
}

fn failure_policy(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    let path = path.field("podFailurePolicy");
    let list = path.field("rules");
    let policy = get(spec, "podFailurePolicy").unwrap_or(&Value::Null);
    let containers: Vec<&str> = ["containers", "initContainers"]
        .iter()
        .filter_map(|key| spec.pointer("/template/spec").map(|s| (s, key)))
        .flat_map(|(s, key)| items(s, key).map(|(_, c)| text(c, "name")))
        .collect();
    for (index, rule) in items(policy, "rules") {
        let path = list.index(index);
        let action = text(rule, "action");
        let action_path = path.field("action");
        if action.is_empty() {
            errors.required(&action_path, &format!("valid values: {FAILURE_POLICY_ACTIONS:?}"));
        } else if action == "FailIndex" && get(spec, "backoffLimitPerIndex").is_none() {
            errors.invalid(&action_path, action, "requires the backoffLimitPerIndex to be set");
        } else if !FAILURE_POLICY_ACTIONS.contains(&action) {
            errors.not_supported(&action_path, action, FAILURE_POLICY_ACTIONS);
        }
        let by_code = get(rule, "onExitCodes");
        let by_condition = len(rule, "onPodConditions") > 0;
        if let Some(codes) = by_code {
            exit_codes(errors, &path.field("onExitCodes"), codes, &containers);
        }
        for (index, pattern) in items(rule, "onPodConditions") {
            let list = path.field("onPodConditions");
            let path = list.index(index);
            let status = text(pattern, "status");
            errors.required_name(&path, pattern, "type", names::label_key);
            errors.one_of(&path.field("status"), status, &["False", "True", "Unknown"]);
        }
        match (by_code.is_some(), by_condition) {
            (true, true) => {
                let detail = "specifying both OnExitCodes and OnPodConditions is not supported";
                errors.invalid(&path, rule.clone(), detail);
            }
            (false, false) => {
                let detail = "specifying one of OnExitCodes and OnPodConditions is required";
                errors.invalid(&path, rule.clone(), detail);
            }
            _ => {}
        }
    }
}

fn exit_codes(errors: &mut ErrorList, path: &Path<'_>, codes: &Value, containers: &[&str]) {
    let operator = text(codes, "operator");
    let operators = &["In", "NotIn"];
    let operator_path = path.field("operator");
    if operator.is_empty() {
        errors.required(&operator_path, &format!("valid values: {operators:?}"));
    } else if !operators.contains(&operator) {
        errors.not_supported(&operator_path, operator, operators);
    }
    if let Some(name) = get(codes, "containerName").and_then(Value::as_str)
        && !containers.contains(&name)
    {
        let detail = "must be one of the container or initContainer names in the pod template";
        errors.invalid(&path.field("containerName"), name, detail);
    }
    let list = path.field("values");
    if len(codes, "values") == 0 {
        errors.invalid(&list, json!([]), "at least one value is required");
    }
    let mut seen = Vec::new();
    for (index, value) in items(codes, "values") {
        let path = list.index(index);
        if seen.contains(&value) {
            errors.duplicate(&path, value.clone());
        } else if operator == "In" && value == 0 {
            errors.invalid(&path, 0, "must not be 0 for the In operator");
        }
        seen.push(value);
    }
}

fn success_policy(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    let Some(policy) = get(spec, "successPolicy") else { return };
    let path = path.field("successPolicy");
    if text(spec, "completionMode") != "Indexed" {
        errors.invalid(&path, policy.clone(), "requires indexed completion mode");
        return;
    }
    let list = path.field("rules");
    if len(policy, "rules") == 0 {
        errors.required(
            &list,
            "at least one rules must be specified when the successPolicy is specified",
        );
    }
    for (index, rule) in items(policy, "rules") {
        let path = list.index(index);
        let count = int(rule, "succeededCount");
        if count.is_none() && get(rule, "succeededIndexes").is_none() {
            let detail = "at least one of succeededCount or succeededIndexes must be specified";
            errors.required(&path, detail);
        }
        errors.non_negative(&path.field("succeededCount"), count);
        if let (Some(count), Some(all)) = (count, int(spec, "completions"))
            && count > all
        {
            let detail = format!(
                "must be less than or equal to {all} (the number of specified completions)"
            );
            errors.invalid(&path.field("succeededCount"), count, detail);
        }
    }
}

fn check_status(errors: &mut ErrorList, new: &Value, old: &Value) {
    let counts = ["active", "succeeded", "failed", "ready", "terminating"];
    check_status_counts(
        errors,
        new,
        &counts,
        &[("ready", "active", "cannot set more ready pods than active")],
    );
    let root = Path::root("status");
    let now = status(new);
    let before = status(old);
    // An indexed job that is scaled down loses succeeded indexes.
    let is_elastic = spec(new)["completionMode"] == "Indexed"
        && spec(new)["completions"] == spec(new)["parallelism"];
    for key in ["failed", "succeeded"].into_iter().filter(|key| *key == "failed" || !is_elastic) {
        let count = int(now, key).unwrap_or(0);
        if count < int(before, key).unwrap_or(0) {
            errors.invalid(&root.field(key), count, format!("cannot decrease the {key} counter"));
        }
    }
    if !text(now, "completedIndexes").is_empty() && spec(new)["completionMode"] != "Indexed" {
        let detail = "cannot set non-empty completedIndexes when non-indexed completion mode";
        errors.invalid(&root.field("completedIndexes"), now["completedIndexes"].clone(), detail);
    }
    for kind in ["Complete", "Failed", "FailureTarget", "SuccessCriteriaMet"] {
        if condition(old, kind) == "True" && condition(new, kind) != "True" {
            let detail = format!("cannot disable the terminal {kind}=True condition");
            errors.invalid(&root.field("conditions"), now["conditions"].clone(), detail);
        }
    }
}

fn check_change(errors: &mut ErrorList, new: &Value, old: &Value) {
    let now = spec(new);
    let before = spec(old);
    completions(errors, now, before);
    for key in IMMUTABLE_FIELDS {
        errors.immutable(&SPEC.field(key), get(now, key), get(before, key));
    }
    let path = SPEC.field("template");
    let mut compared = before.get("template").cloned().unwrap_or_default();
    let template = now.get("template").unwrap_or(&Value::Null);
    // The placement and the resources of a suspended job may change while it has no pods.
    let is_idle = get(status(old), "startTime").is_none() || condition(old, "Suspended") == "True";
    if before["suspend"] == true && is_idle && int(status(old), "active").unwrap_or(0) == 0 {
        if let (Some(to), Some(from)) =
            (existing(&mut compared, "metadata"), template.get("metadata"))
        {
            for key in ["labels", "annotations"] {
                carry_over(to, from, key);
            }
        }
        if let (Some(to), Some(from)) = (existing(&mut compared, "spec"), template.get("spec")) {
            for key in ["nodeSelector", "affinity", "tolerations", "schedulingGates"] {
                carry_over(to, from, key);
            }
            for list in ["containers", "initContainers"] {
                for (to, (_, from)) in items_mut(to, list).zip(items(from, list)) {
                    carry_over(to, from, "resources");
                }
            }
        }
    }
    if !equivalent(template, &compared) {
        errors.invalid(&path, template.clone(), "field is immutable");
    }
}

/// An indexed Job may change `completions` together with `parallelism`.
fn completions(errors: &mut ErrorList, now: &Value, before: &Value) {
    let path = SPEC.field("completions");
    let changed = get(now, "completions") != get(before, "completions");
    if !changed {
        return;
    }
    let grows = text(now, "completionMode") == "Indexed"
        && get(before, "completions").is_some()
        && get(now, "completions").is_some();
    if !grows {
        errors.immutable(&path, get(now, "completions"), get(before, "completions"));
    } else if int(now, "completions") != int(now, "parallelism") {
        let detail = format!("can only be modified in tandem with {}", SPEC.field("parallelism"));
        errors.invalid(&path, now["completions"].clone(), detail);
    }
}

fn cells(job: &Value, now: Timestamp) -> Vec<Value> {
    let spec = spec(job);
    let status = status(job);
    let succeeded = int(status, "succeeded").unwrap_or(0);
    let completions = match (int(spec, "completions"), int(spec, "parallelism").unwrap_or(0)) {
        (Some(all), _) => format!("{succeeded}/{all}"),
        (None, side_by_side @ 2..) => format!("{succeeded}/1 of {side_by_side}"),
        (None, _) => format!("{succeeded}/1"),
    };
    let mut cells = vec![state(job).into(), completions.into(), duration(status, now).into()];
    cells.extend(template_cells(spec));
    cells
}

fn state(job: &Value) -> &'static str {
    let holds = |kind: &str| condition(job, kind) == "True";
    if holds("Complete") {
        "Complete"
    } else if holds("Failed") {
        "Failed"
    } else if is_terminating(job) {
        "Terminating"
    } else if holds("Suspended") {
        "Suspended"
    } else if holds("FailureTarget") {
        "FailureTarget"
    } else if holds("SuccessCriteriaMet") {
        "SuccessCriteriaMet"
    } else {
        "Running"
    }
}

fn duration(status: &Value, now: Timestamp) -> String {
    let time = |key: &str| text(status, key).parse::<Timestamp>().ok();
    match (time("startTime"), time("completionTime")) {
        (None, _) => String::new(),
        (Some(start), end) => {
            let end = end.unwrap_or(now);
            human_duration((end.as_millisecond() - start.as_millisecond()) / 1000)
        }
    }
}
