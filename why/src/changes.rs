//! Adds to a finding where its object comes from: the tool that manages it, and the change that is the likely cause.

use crate::cluster::Cluster;
use crate::finding::{Change, Finding, Severity};
use crate::object::ObjectRef;
use crate::remedy::command;
use crate::rules::{helm, releases};
use jiff::{SignedDuration, Timestamp};
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{controller, number, text};
use rkube_wire::diff::FieldChange;
use rkube_wire::history::{self, History, Operation, Origin, Query};
use serde_json::Value;

/// How long before a fault a change of its object is a suspect.
const MAX_OBJECT_DELAY: SignedDuration = SignedDuration::from_mins(30);
/// The same for a ConfigMap or a Secret, whose change often takes effect only with the next restart.
const MAX_CONFIGURATION_DELAY: SignedDuration = SignedDuration::from_hours(24);
/// Timestamps of objects have whole seconds, and come from several clocks.
const CLOCK_TOLERANCE: SignedDuration = SignedDuration::from_secs(2);
/// The client that the history names for the writes of `rkubectl compose`.
const FIELD_MANAGER: &str = "rkubectl-compose";
const MAX_FIELDS: usize = 5;
const MAX_SUSPECTS: usize = 3;

/// The faults that only some fields can cause, with a part of those fields' paths.
const CAUSING_FIELDS: &[(&str, &[&str])] = &[
    ("ImageNotFound", &["image", "ontainers["]),
    ("ImagePullDenied", &["image", "serviceAccount"]),
    ("RegistryUnreachable", &["image"]),
    ("AccessDenied", &["image", "serviceAccount", ".args", ".command", ".env"]),
    ("ScaledToZero", &["spec.replicas"]),
    ("RolloutPaused", &["spec.paused"]),
    ("Suspended", &["spec.suspend"]),
    ("StatefulSetStuck", &[]),
    ("ClaimInUse", &[]),
    ("FinalizerBlocksDeletion", &[]),
    ("HelmReleasePending", &[]),
    ("ReleaseUnfinished", &[]),
    ("NoBackup", &[]),
    ("ServiceLinkConflict", &["enableServiceLinks"]),
    ("StatusUpdateFailed", &[]),
    ("NotificationFailed", &[]),
    ("VolumeAlmostFull", &[]),
    ("VolumeFull", &[]),
    ("VolumeLost", &[]),
    ("RestoreUnfinished", &[]),
    ("BackupFailed", &[]),
    ("BackupOverdue", &[]),
    ("BackupProblem", &[]),
    ("BackupUnverified", &[]),
    ("BackupsLost", &[]),
    ("BackupsUnreachable", &[]),
    ("BackupsStopped", &[]),
    ("VolumeNodeDeleted", &[]),
    ("VolumeDiverged", &[]),
    ("VolumeNeedsPromotion", &[]),
    ("VolumeUnprotected", &[]),
    ("VolumeSharedByReplicas", &["spec.replicas", "volumes"]),
    ("VolumeSharedInRollout", &["spec.strategy"]),
];

pub fn annotate(cluster: &Cluster, mut finding: Finding, with_history: bool) -> Finding {
    let ObjectRef { api_version, kind, namespace, name } = &finding.object;
    let Some(kind) = Kind::find(api_version, kind) else { return finding };
    let object = cluster.quietly(|| cluster.get(kind, namespace, name)).found();
    let path = kind.path(namespace, name);
    let target = finding.object.to_string();
    let mut commands = finding.remedies.iter().flat_map(|remedy| &remedy.commands);
    if commands.any(|command| command.split(' ').any(|word| word == target)) {
        finding.managed_by = object.and_then(manager);
    }
    if with_history && kind.namespaced {
        let edit = likely_change(cluster, &finding, &path);
        let release = object.and_then(|object| likely_release(cluster, &finding, object));
        finding.change = match (edit, release) {
            (Some(edit), Some(release))
                if edit.is_by_compose || edit.change.time < release.time =>
            {
                Some(release)
            }
            (edit, release) => edit.map(|edit| edit.change).or(release),
        };
    }
    if finding.change.is_some() {
        let is_rollback = |command: &String| command.contains(" rollout undo ");
        finding.remedies.retain(|remedy| !remedy.commands.iter().any(is_rollback));
    }
    finding
}

fn manager(object: &Value) -> Option<String> {
    let metadata = &object["metadata"];
    if metadata["annotations"][rkube_api::extensions::compose::DEFINITION].is_string() {
        return Some("the flags of `docker run`".into());
    }
    if let Some(project) = metadata["labels"][rkube_api::extensions::compose::PROJECT].as_str() {
        return Some(format!("the Compose file of project {project}"));
    }
    if let Some(release) = metadata["annotations"][helm::RELEASE].as_str() {
        return Some(format!("the chart of Helm release {release}"));
    }
    let owner = controller(object)?;
    Some(format!("{}/{}", text(&owner["kind"]).to_lowercase(), text(&owner["name"])))
}

/// A change from the history.
struct Edit {
    change: Change,
    /// Whether it is a part of a release.
    is_by_compose: bool,
}

/// The release of a Compose project that shortly precedes a fault.
fn likely_release(cluster: &Cluster, finding: &Finding, object: &Value) -> Option<Change> {
    let has_no_causing_field =
        CAUSING_FIELDS.iter().any(|(code, paths)| *code == finding.code && paths.is_empty());
    if has_no_causing_field || finding.severity == Severity::Info {
        return None;
    }
    let began = finding.since.unwrap_or(cluster.now());
    releases::likely_release(cluster, object, |time| {
        (-CLOCK_TOLERANCE..=MAX_OBJECT_DELAY).contains(&began.duration_since(time))
    })
}

fn likely_change(cluster: &Cluster, finding: &Finding, path: &str) -> Option<Edit> {
    let began = finding.since.unwrap_or(cluster.now());
    let since = began.checked_sub(MAX_CONFIGURATION_DELAY).ok();
    let until = (!cluster.is_live()).then(|| cluster.now());
    let query = Query { since, until, ..Query::default() };
    let history: History = cluster.typed(&query.object_path(path), "read the history")?;
    let mut suspects = history
        .changes
        .iter()
        .filter(|change| is_suspect(change, finding, began) && !is_reverted(&history, change))
        .take(MAX_SUSPECTS);
    let change = suspects.find(|change| !was_already_down(cluster, finding, path, change))?;
    let history::ObjectRef { group, kind, namespace, name, .. } = &change.object;
    let api_version = Kind::find(&format!("{group}/v1"), kind)?.api_version.to_owned();
    let object = ObjectRef {
        api_version,
        kind: kind.clone(),
        namespace: namespace.clone(),
        name: name.clone(),
    };
    let relevant = Vec::from_iter(change.diff.fields.iter().filter(|field| is_intent(field)));
    let mut fields = Vec::new();
    for field in relevant.iter().take(MAX_FIELDS) {
        fields.push(field.summary());
        fields.extend(field.lines.iter().take(MAX_FIELDS).map(|line| format!("  {line}")));
    }
    if relevant.len() > MAX_FIELDS {
        fields.push(format!("and {} more", relevant.len() - MAX_FIELDS));
    }
    let is_by_compose = change.author.client == FIELD_MANAGER;
    let change = Change {
        undo: undo(&history, change, &object),
        object,
        user: change.author.to_string(),
        time: change.time,
        action: change.operation.past_tense().into(),
        fields,
    };
    Some(Edit { change, is_by_compose })
}

/// The command that reverts a change, and any later ones of its object. Empty if `undo` would fail: the history has no
/// values of Secrets, and a claim cannot shrink.
fn undo(history: &History, change: &history::Change, object: &ObjectRef) -> String {
    if [kinds::SECRET.name, kinds::CLAIM.name].contains(&object.kind.as_str()) {
        return String::new();
    }
    let namespace = &object.namespace;
    let target = object.to_string();
    let mut own = history.changes.iter().filter(|other| other.object == change.object);
    let has_later = own.clone().any(|o| o.revision > change.revision && o.origin == Origin::User);
    match own.find(|other| other.revision < change.revision) {
        _ if !has_later => command(namespace, "undo {}", &[&target]),
        Some(earlier) => {
            command(namespace, "undo {} --to {}", &[&target, &earlier.revision.to_string()])
        }
        None => command(
            namespace,
            "undo {} --to {}",
            &[&target, &format!("REVISION_BEFORE_{}", change.revision)],
        ),
    }
}

/// Whether later changes have restored every field of a change.
fn is_reverted(history: &History, change: &history::Change) -> bool {
    let later = history
        .changes
        .iter()
        .filter(|o| o.object == change.object && o.revision > change.revision);
    let is_restored = |field: &FieldChange| {
        let mut fields = later.clone().flat_map(|other| &other.diff.fields);
        let newest = fields.find(|other| other.path == field.path);
        newest.is_some_and(|newest| newest.new == field.old && field.old != field.new)
    };
    let fields = Vec::from_iter(change.diff.fields.iter().filter(|field| is_intent(field)));
    !fields.is_empty() && fields.into_iter().all(is_restored)
}

/// Whether a user's change could have caused a fault, by its time and its fields.
fn is_suspect(change: &history::Change, finding: &Finding, began: Timestamp) -> bool {
    let delay = began.duration_since(change.time);
    let is_before = delay >= -CLOCK_TOLERANCE;
    let only =
        CAUSING_FIELDS.iter().find(|(code, _)| *code == finding.code).map(|(_, paths)| *paths);
    let mut fields = change.diff.fields.iter().filter(|field| is_intent(field));
    if change.origin != Origin::User {
        return false;
    }
    if change.object.kind == finding.object.kind && change.object.name == finding.object.name {
        let causes = |field: &FieldChange| match only {
            Some(paths) => paths.iter().any(|path| mentions(&field.path, path)),
            // The number of replicas does not break a container.
            None => field.path != "spec.replicas" || !is_about_container(finding),
        };
        let is_recent = delay <= MAX_OBJECT_DELAY || finding.severity == Severity::Info;
        return change.operation == Operation::Update
            && is_before
            && is_recent
            && fields.any(causes);
    }
    if !matches!(change.object.kind.as_str(), "ConfigMap" | "Secret") {
        return false;
    }
    let reference = format!("{}/{}", change.object.kind.to_lowercase(), change.object.name);
    let is_named = finding.part.split(' ').next() == Some(&reference);
    match change.operation {
        Operation::Delete => is_named,
        // A running container sees a changed file, so the time at which its pod started is no bound.
        Operation::Update => {
            let is_read = is_about_container(finding) && only.is_none();
            (is_named || is_read) && fields.next().is_some()
        }
        Operation::Create | Operation::Terminate => false,
    }
}

/// Whether a path has a part. A part that ends in `[` stands for a whole item of that list.
fn mentions(path: &str, part: &str) -> bool {
    if part.ends_with('[') {
        path.rsplit_once(part).is_some_and(|(_, item)| !item.contains("]."))
    } else {
        path.contains(part)
    }
}

/// Whether the fault is in what a running container does.
fn is_about_container(finding: &Finding) -> bool {
    let codes = ["Probe", "Container", "OutOfMemory", "Restarts", "UnknownHost", "Loopback"];
    finding.log.is_some() || codes.iter().any(|code| finding.code.contains(code))
}

/// Whether a field changes what an object does.
fn is_intent(field: &FieldChange) -> bool {
    let path = field.path.as_str();
    let is_restart = path.contains("restartedAt")
        || field.new.as_ref().is_some_and(|new| new.contains("kubectl.kubernetes.io/restartedAt"));
    !is_restart && !path.starts_with("metadata.") && !path.starts_with("status")
}

/// Whether a workload had pods, and none of them was ready, just before a change.
fn was_already_down(
    cluster: &Cluster,
    finding: &Finding,
    path: &str,
    change: &history::Change,
) -> bool {
    if !matches!(finding.object.kind.as_str(), "Deployment" | "StatefulSet" | "DaemonSet")
        || finding.severity == Severity::Info
        || change.operation == Operation::Delete
    {
        return false;
    }
    let before = change.time.checked_sub(SignedDuration::from_millis(1)).unwrap_or(change.time);
    let past = format!("{}{path}", history::at_prefix(before));
    cluster.quietly(|| cluster.path(&past, "read the history")).found().is_some_and(|workload| {
        let status = &workload["status"];
        let sum = |a: &str, b: &str| number(&status[a]) + number(&status[b]);
        sum("replicas", "currentNumberScheduled") > 0 && sum("readyReplicas", "numberReady") == 0
    })
}
