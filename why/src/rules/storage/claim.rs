//! Why a PersistentVolumeClaim is not bound, not expanded or not deleted.

use super::standby;
use crate::cluster::{Cluster, Read};
use crate::nearest::nearest;
use crate::object::{event_text, joined, last_seen, shown, time};
use crate::remedy::Workload;
use crate::rules::capacity::milli;
use crate::rules::purpose::is_known_rehearsal;
use crate::rules::{scheduling, status};
use crate::{Diagnosis, Finding, Remedy, rescue};
use jiff::SignedDuration;
use rkube_api::claims::{
    AWAITS_RESTORE, DEFAULT_CLASS, LOCAL_NODE, LOCAL_PROVISIONER, NO_PROVISIONER, OLD_CLASS,
    PROVISIONER, SELECTED_NODE, find_class,
};
use rkube_api::kinds;
use rkube_api::object::{
    annotation, condition, controller, is_finished, is_terminating, list, name, namespace, text,
};
use rkube_api::selector::LabelSelector;
use rkube_wire::diagnostics::{ALMOST_FULL_REASON, VOLUME_FAILED_REASON};
use serde_json::{Value, json};

/// How long a provisioner or a resizer may take.
const PROVISION_TIMEOUT: SignedDuration = SignedDuration::from_secs(120);
/// The reasons of the events with which a resizer and a node complete an expansion.
const EXPANDED_REASONS: [&str; 2] = ["VolumeResizeSuccessful", "FileSystemResizeSuccessful"];

pub fn diagnose<'a>(cluster: &Cluster<'a>, claim: &'a Value) -> Diagnosis {
    let class = match class_name(claim) {
        "" => "no storage class".to_owned(),
        class => format!("storage class {class}"),
    };
    let phase = claim["status"]["phase"].as_str().unwrap_or("Pending");
    let mut diagnosis =
        Diagnosis::new(format!("{phase} (requests {}, {class})", text(size(claim))));
    if is_terminating(claim) {
        diagnosis
            .findings
            .extend(still_used(cluster, claim).or_else(|| status::stuck_deletion(cluster, claim)));
        diagnosis.in_progress = diagnosis.findings.is_empty();
    } else if let Some(finding) = awaits_restore(claim) {
        diagnosis.findings.push(finding);
    } else if phase == "Bound" {
        expansion(cluster, claim, &mut diagnosis);
        diagnosis.findings.extend(node_gone(cluster, claim));
        diagnosis.findings.extend(almost_full(cluster, claim));
        diagnosis.findings.extend(failed_file_system(cluster, claim));
        standby::examine(cluster, claim, &mut diagnosis);
        super::backup::examine(cluster, claim, &mut diagnosis);
        diagnosis.findings.extend(super::unprotected::of_claim(cluster, claim));
    } else if let Some(finding) = unbound(cluster, claim) {
        diagnosis.findings.push(finding);
    } else {
        waiting(cluster, claim, &mut diagnosis);
    }
    diagnosis
}

fn awaits_restore(claim: &Value) -> Option<Finding> {
    if annotation(claim, AWAITS_RESTORE).is_empty() {
        return None;
    }
    let cause = "no pod can use it until its backup has been restored";
    let repeat = Remedy::new("if `rkubectl volume list` shows no running restore, repeat it");
    let repeat = repeat.run(namespace(claim), "volume restore {}", &[name(claim)]);
    let release = Remedy::new("or let pods use the volume as it is, which is probably empty");
    let removal = format!("{AWAITS_RESTORE}-");
    let release = release.run(namespace(claim), "annotate pvc {} {}", &[name(claim), &removal]);
    Some(Finding::warning("RestoreUnfinished", claim, cause).remedy(repeat).remedy(release))
}

/// The node repeats its event while the claim stays that full. The event is outdated after an expansion, and
/// when the claim has been created again.
fn almost_full(cluster: &Cluster<'_>, claim: &Value) -> Option<Finding> {
    let events = cluster.quietly(|| cluster.events(claim));
    let newest = |reason: &str| events.iter().copied().find(|event| event["reason"] == reason);
    let event = newest(ALMOST_FULL_REASON)?;
    let seen = last_seen(event)?;
    let expansions = EXPANDED_REASONS.into_iter().filter_map(newest).filter_map(last_seen);
    if expansions.chain(time(&claim["metadata"]["creationTimestamp"])).any(|at| at >= seen) {
        return None;
    }
    let cause = format!("it is almost full: {}", text(&event["message"]));
    let finding = Finding::warning("VolumeAlmostFull", claim, cause)
        .remedy(crate::rules::pods::crash::expand(claim));
    cluster.is_repeated(event).then(|| finding.remedy(Remedy::new("delete files")))
}

/// The node repeats its event while the file system rejects writes. A failover has replaced that file system.
fn failed_file_system(cluster: &Cluster<'_>, claim: &Value) -> Option<Finding> {
    let events = cluster.quietly(|| cluster.events(claim));
    let is_relevant =
        |event: &&Value| [VOLUME_FAILED_REASON, "FailedOver"].contains(&text(&event["reason"]));
    let event = events.into_iter().find(is_relevant)?;
    if event["reason"] != VOLUME_FAILED_REASON || !cluster.is_repeated(event) {
        return None;
    }
    let cause = format!("it rejects writes on {}", text(&event["message"]));
    let repair = Remedy::new("look for errors of the disk with `dmesg` on the node, and reboot it");
    let restore = Remedy::new("if the data is damaged, restore a backup");
    let restore = restore.run(namespace(claim), "volume restore {}", &[name(claim)]);
    Some(Finding::error("VolumeFailed", claim, cause).remedy(repair).remedy(restore))
}

fn size(claim: &Value) -> &Value {
    &claim["spec"]["resources"]["requests"]["storage"]
}

fn class_name(object: &Value) -> &str {
    object["metadata"]["annotations"][OLD_CLASS]
        .as_str()
        .unwrap_or(text(&object["spec"]["storageClassName"]))
}

fn class_of<'a>(classes: &'a [Value], claim: &Value) -> Option<&'a Value> {
    find_class(class_name(claim), |wanted| classes.iter().find(|class| name(class) == wanted))
}

/// Describes what a pending claim without a fault waits for.
fn waiting<'a>(cluster: &Cluster<'a>, claim: &'a Value, diagnosis: &mut Diagnosis) {
    let class = cluster.list(kinds::STORAGE_CLASS, "").and_then(|all| class_of(all, claim));
    let node = text(&claim["metadata"]["annotations"][SELECTED_NODE]);
    let waits_for_pod = node.is_empty()
        && claim["spec"]["volumeName"].is_null()
        && class.is_none_or(|class| class["volumeBindingMode"] == "WaitForFirstConsumer");
    let mut users = if waits_for_pod { cluster.users_of_claim(claim) } else { Vec::new() };
    users.retain(|pod| !is_finished(pod));
    diagnosis.in_progress = !waits_for_pod || !users.is_empty();
    diagnosis.details.push(match (&users[..], class.map(|class| text(&class["provisioner"]))) {
        ([], None) => "waits for a volume".into(),
        ([], _) if waits_for_pod => "waits for the first pod that uses it".into(),
        ([], Some(provisioner)) if node.is_empty() => {
            format!("waits for a volume from {provisioner}")
        }
        ([], Some(provisioner)) => format!("waits for a volume from {provisioner} on node {node}"),
        (users, _) => {
            format!("waits until {} is scheduled", joined(users.iter().map(|pod| shown(pod))))
        }
    });
    if let Some(pod) = users.into_iter().find(|pod| pod["spec"]["nodeName"].is_null()) {
        diagnosis.findings.extend(scheduling::of_pod(cluster, pod).findings);
    }
}

/// Reports a claim that keeps a pod from being scheduled on any node.
pub fn of_pod<'a>(cluster: &Cluster<'a>, claim: &'a Value, pod: &Value) -> Option<Finding> {
    if is_terminating(claim) {
        return still_used(cluster, claim).or_else(|| status::stuck_deletion(cluster, claim));
    }
    if let Some(finding) = awaits_restore(claim) {
        return Some(finding);
    }
    let set = controller(pod)
        .filter(|owner| owner["kind"] == "StatefulSet" && name(claim).ends_with(name(pod)));
    let origin = set.map(|set| {
        format!(
            "it comes from volumeClaimTemplates of statefulset/{}, like the claims of further pods",
            text(&set["name"])
        )
    });
    Some(unbound(cluster, claim)?.all_evidence(origin))
}

/// Reports what keeps a claim from getting a volume, wherever its pod is scheduled.
fn unbound<'a>(cluster: &Cluster<'a>, claim: &'a Value) -> Option<Finding> {
    let volume = text(&claim["spec"]["volumeName"]);
    match text(&claim["status"]["phase"]) {
        "Bound" => return standby::stranded(cluster, claim).or_else(|| node_gone(cluster, claim)),
        "Lost" => {
            if let Some(found) = cluster.quietly(|| cluster.get(kinds::VOLUME, "", volume)).found()
            {
                return Some(misbound(claim, found));
            }
            let cause = format!("its volume {volume} does not exist any more");
            let storage = if is_known_rehearsal(cluster) {
                "a copy of the storage, because the original cluster uses that"
            } else {
                "the same storage"
            };
            let restore =
                Remedy::new(format!("create the PersistentVolume {volume} again, for {storage}"));
            let delete = Remedy::new("give up the data and delete the claim").run(
                namespace(claim),
                "delete {}",
                &[&shown(claim)],
            );
            return Some(Finding::error("VolumeLost", claim, cause).remedy(restore).remedy(delete));
        }
        _ if !volume.is_empty() => return named_volume(cluster, claim, volume),
        _ => {}
    }
    let Some(classes) = cluster.list(kinds::STORAGE_CLASS, "") else {
        return failed(cluster, claim);
    };
    let class = class_of(classes, claim);
    let provisioner = class.map_or(NO_PROVISIONER, |class| text(&class["provisioner"]));
    let is_shared = |mode: &&Value| matches!(text(mode), "ReadWriteMany" | "ReadOnlyMany");
    let shared_mode = list(&claim["spec"]["accessModes"]).iter().find(is_shared);
    let unsupported = if provisioner == LOCAL_PROVISIONER { shared_mode } else { None };
    if provisioner != NO_PROVISIONER && unsupported.is_none() {
        return failed(cluster, claim).or_else(|| unanswered(cluster, claim, class?));
    }
    // Only an existing volume can satisfy the claim.
    let volumes = cluster.list(kinds::VOLUME, "");
    let of_class =
        volumes.unwrap_or_default().iter().filter(|volume| class_name(volume) == class_name(claim));
    let mismatches: Option<Vec<String>> = of_class.map(|volume| mismatch(claim, volume)).collect();
    let mismatches = mismatches?;
    if let Some(mode) = unsupported {
        let cause = format!(
            "it requests {}, but the volumes of class {} are local to one node",
            text(mode),
            class_name(claim)
        );
        let patch = json!({"spec": {"accessModes": ["ReadWriteOnce"]}});
        let remedy = recreate("ReadWriteOnce, which pods on one node can share", claim, &patch);
        let other = Remedy::new("use the class of a CSI driver for shared storage, such as NFS");
        return Some(
            Finding::error("AccessModeUnsupported", claim, cause).remedy(remedy).remedy(other),
        );
    }
    if class.is_none() && mismatches.is_empty() && claim["spec"]["storageClassName"] != "" {
        return Some(missing_class(claim, classes));
    }
    volumes?;
    let why = match class_name(claim) {
        "" => "it has no storage class".to_owned(),
        class => format!("storage class {class} has no provisioner"),
    };
    let dynamic = preferred(classes).map(|class| {
        recreate(
            &format!("the class {class}"),
            claim,
            &json!({"spec": {"storageClassName": class}}),
        )
    });
    let create = format!(
        "create a PersistentVolume with {} and the claim's class and access modes",
        text(size(claim))
    );
    let finding =
        Finding::error("NoMatchingVolume", claim, format!("no free volume matches it, and {why}"));
    Some(
        finding
            .all_evidence(mismatches.into_iter().take(5))
            .remedy(Remedy::new(create))
            .remedy(dynamic),
    )
}

/// Reports a lost claim whose volume exists.
fn misbound(claim: &Value, volume: &Value) -> Finding {
    let holder = &volume["spec"]["claimRef"];
    let (other, remedy) = if rescue::is_reserved_for(volume, &claim.into()) {
        (
            "an earlier claim of the same name".into(),
            Remedy::new("bind the volume to this claim again, with its data")
                .patch(volume, &rescue::rebind_patch()),
        )
    } else {
        (
            format!("the claim {}/{}", text(&holder["namespace"]), text(&holder["name"])),
            status::inspect(volume),
        )
    };
    let cause = format!("its volume {} refers to {other}", name(volume));
    Finding::error("VolumeLost", claim, cause).remedy(remedy)
}

/// The node that has the data of a bound claim, if its volume is a built-in one.
pub fn node_of_data<'a>(cluster: &Cluster<'a>, claim: &'a Value) -> Option<&'a str> {
    let annotations = &claim["metadata"]["annotations"];
    let volume = text(&claim["spec"]["volumeName"]);
    match cluster.quietly(|| cluster.get(kinds::VOLUME, "", volume)).found() {
        Some(volume) => volume["metadata"]["annotations"][LOCAL_NODE].as_str(),
        None if annotations[PROVISIONER] == LOCAL_PROVISIONER => {
            annotations[SELECTED_NODE].as_str()
        }
        None => None,
    }
}

/// Reports a local volume whose node has been deleted, and which has no standby copy.
fn node_gone<'a>(cluster: &Cluster<'a>, claim: &'a Value) -> Option<Finding> {
    let node = node_of_data(cluster, claim)?;
    let is_gone = match cluster.quietly(|| cluster.get(kinds::NODE, "", node)) {
        Read::Unknown => cluster.warnings(claim).iter().any(|event| event["reason"] == "NodeGone"),
        read => read.is_absent(),
    };
    let has_copy = rkube_wire::volumes::standby::Status::of(claim)
        .is_some_and(|status| status.copied_at.is_some());
    (is_gone && !has_copy).then(|| {
        let within = namespace(claim);
        let pods = Vec::from_iter(cluster.users_of_claim(claim).into_iter().map(name));
        let mut give_up = Remedy::new("if the machine is permanently gone, so is the data: start with an empty volume, and restore a backup")
            .run(within, "delete {} --wait=false", &[&shown(claim)]);
        if !pods.is_empty() {
            give_up = give_up.run(within, "delete pod {}...", &pods);
        }
        if let Some(time) = rkube_wire::volumes::Status::of(claim).last_time() {
            give_up = Remedy::new(format!("if the machine is permanently gone, restore the backup of {time:.0}; later changes are lost"))
                .run(within, "volume restore --lost", &[]);
        }
        Finding::error("VolumeNodeDeleted", claim, format!("its data is on node {node}, which has been deleted"))
            .remedy(Remedy::new(format!("if the machine still has its disk, start it; its agent registers as {node} again, with the data")))
            .remedy(Remedy::new("if it was a member of the control plane, add it again, which keeps the data")
                .run("", "cluster add {}", &[node]))
            .remedy(give_up)
    })
}

/// The spec of a claim is immutable, but one that was never bound has no data.
fn recreate(with: &str, claim: &Value, patch: &Value) -> Remedy {
    Remedy::new(format!("recreate the claim, which has no data yet, with {with}"))
        .recreate(claim, patch)
}

/// The default class, or else any class that provisions volumes.
fn preferred(classes: &[Value]) -> Option<&str> {
    let is_default = |class: &Value| {
        DEFAULT_CLASS.iter().any(|key| class["metadata"]["annotations"][key] == "true")
    };
    let dynamic = classes.iter().filter(|class| class["provisioner"] != NO_PROVISIONER);
    dynamic.min_by_key(|class| !is_default(class)).map(name)
}

fn missing_class(claim: &Value, classes: &[Value]) -> Finding {
    let wanted = class_name(claim);
    let meant = nearest(wanted, classes.iter().map(name)).or(preferred(classes));
    let patch = json!({"spec": {"storageClassName": meant}});
    let (finding, remedy) = match wanted {
        "" => (
            Finding::error(
                "NoDefaultStorageClass",
                claim,
                "it names no storage class, and the cluster has no default class",
            ),
            meant.map(|meant| Remedy::new(format!("use the class {meant}")).patch(claim, &patch)),
        ),
        _ => (
            Finding::error(
                "StorageClassNotFound",
                claim,
                format!("its storage class {wanted} does not exist"),
            ),
            meant.map(|meant| recreate(&format!("the class {meant}"), claim, &patch)),
        ),
    };
    let existing = format!("existing classes: {}", joined(classes.iter().map(name)));
    finding
        .all_evidence((!classes.is_empty()).then_some(existing))
        .remedy(remedy.unwrap_or_else(|| Remedy::new("create a StorageClass")))
}

/// Why a volume cannot be bound to a claim.
fn mismatch(claim: &Value, volume: &Value) -> Option<String> {
    let wanted = &claim["spec"];
    let has = &volume["spec"];
    let holder = &has["claimRef"];
    let is_ours = holder["name"] == name(claim)
        && holder["namespace"] == namespace(claim)
        && (holder["uid"].is_null() || holder["uid"] == claim["metadata"]["uid"]);
    let selector =
        wanted.get("selector").and_then(|selector| LabelSelector::from_value(selector).ok());
    let why = if volume["status"]["phase"] == "Released" {
        "is Released: remove its spec.claimRef to use it again".into()
    } else if holder.is_object() && !is_ours {
        format!("belongs to claim {}/{}", text(&holder["namespace"]), text(&holder["name"]))
    } else if milli(&has["capacity"]["storage"]) < milli(size(claim)) {
        format!("has only {}", text(&has["capacity"]["storage"]))
    } else if let Some(mode) =
        list(&wanted["accessModes"]).iter().find(|mode| !list(&has["accessModes"]).contains(mode))
    {
        format!("does not support {}", text(mode))
    } else if has["volumeMode"] != wanted["volumeMode"] {
        format!("has the volume mode {}", text(&has["volumeMode"]))
    } else if class_name(volume) != class_name(claim) {
        format!(
            "has the storage class {:?}, and the claim has {:?}",
            class_name(volume),
            class_name(claim)
        )
    } else if selector.is_some_and(|selector| !selector.matches(&volume["metadata"]["labels"])) {
        "does not match the claim's selector".into()
    } else {
        return None;
    };
    Some(format!("volume {} {why}", name(volume)))
}

fn named_volume<'a>(cluster: &Cluster<'a>, claim: &'a Value, wanted: &str) -> Option<Finding> {
    let volume = cluster.get(kinds::VOLUME, "", wanted);
    if volume.is_absent() {
        let near = cluster.nearest(kinds::VOLUME, "", wanted);
        let change = near.map(|near| {
            recreate(&format!("the volume {near}"), claim, &json!({"spec": {"volumeName": near}}))
        });
        let finding =
            Finding::error("VolumeNotFound", claim, format!("its volume {wanted} does not exist"));
        return Some(finding.remedy(change).remedy(Remedy::new("create that PersistentVolume")));
    }
    let Some(volume) = volume.found() else { return failed(cluster, claim) };
    let cause = format!("it cannot be bound, because {}", mismatch(claim, volume)?);
    let remedy = if volume["status"]["phase"] == "Released" {
        Remedy::new("make the volume available, with its data")
            .patch(volume, &json!({"spec": {"claimRef": null}}))
    } else {
        Remedy::new("recreate the claim so that it matches the volume, or name another volume")
    };
    Some(Finding::error("NoMatchingVolume", claim, cause).remedy(remedy))
}

/// Reports the latest warning of a provisioner.
fn failed(cluster: &Cluster<'_>, claim: &Value) -> Option<Finding> {
    let event = *cluster.warnings(claim).first()?;
    let remedy =
        Remedy::new("correct what the message names; recreate the claim to change its spec");
    let message = text(&event["message"]);
    let cause = format!("it has no volume: {message}");
    Some(
        Finding::error("ProvisioningFailed", claim, cause)
            .quoting_causes_in(message)
            .remedy(remedy),
    )
}

/// Reports a claim that its provisioner should have served by now.
fn unanswered<'a>(cluster: &Cluster<'a>, claim: &'a Value, class: &Value) -> Option<Finding> {
    let events = cluster.events(claim);
    let request = events.iter().find(|event| event["reason"] == "ExternalProvisioning");
    let since = if class["volumeBindingMode"] == "WaitForFirstConsumer" {
        &request?["metadata"]["creationTimestamp"]
    } else {
        &claim["metadata"]["creationTimestamp"]
    };
    let provisioner = text(&class["provisioner"]);
    let cause = format!(
        "the provisioner {provisioner} of class {} has not created its volume",
        name(class)
    );
    (cluster.age(since) >= PROVISION_TIMEOUT).then(|| {
        Finding::error("ProvisionerNotResponding", claim, cause)
            .all_evidence(events.first().map(|event| event_text(event)))
            .since(time(since))
            .remedy(Remedy::new(format!("install or repair the driver {provisioner}")).run(
                "",
                "why -A",
                &[],
            ))
    })
}

fn expansion<'a>(cluster: &Cluster<'a>, claim: &'a Value, diagnosis: &mut Diagnosis) {
    let has = &claim["status"]["capacity"]["storage"];
    if has.is_null() || milli(has) >= milli(size(claim)) {
        return;
    }
    let state = format!("it has {} and is not expanded to {}", text(has), text(size(claim)));
    let errors = ["ControllerResizeError", "NodeResizeError"].map(|kind| condition(claim, kind));
    let resizing = condition(claim, "Resizing");
    let on_node = condition(claim, "FileSystemResizePending");
    let (reported, why, action) =
        if let Some(error) = errors.into_iter().find(|error| error.is_object()) {
            // rkube's messages end with the remedy.
            let message = text(&error["message"]);
            let action = "correct what the message names, or request a smaller size";
            let (why, action) = message.rsplit_once("; ").unwrap_or((message, action));
            (error, why, action)
        } else if on_node.is_object()
            && cluster.age(&on_node["lastTransitionTime"]) >= PROVISION_TIMEOUT
        {
            (
                on_node,
                "its file system is expanded only when a pod mounts it",
                "start or restart a pod that uses it",
            )
        } else if cluster.age(&resizing["lastTransitionTime"]) >= PROVISION_TIMEOUT {
            (resizing, "the resizer has not finished", "check the log of the driver's resizer")
        } else {
            diagnosis.in_progress = true;
            return diagnosis.details.push(format!("{state} yet"));
        };
    let mut pods = cluster.users_of_claim(claim);
    pods.retain(|pod| !is_finished(pod));
    let users = joined(pods.iter().map(|pod| shown(pod)));
    let needs_stop = action.starts_with("the volume can be expanded only");
    let offline = if needs_stop { pods.first() } else { None };
    let remedy = offline.and_then(|pod| while_stopped(&Workload::of(cluster, pod), claim));
    let finding = Finding::warning("VolumeResizeStuck", claim, format!("{state}: {why}"))
        .quoting_causes_in(text(&reported["message"]))
        .evidence(format!("condition {}", text(&reported["type"])))
        .all_evidence((!users.is_empty()).then(|| format!("it is used by {users}")))
        .since(time(&reported["lastTransitionTime"]));
    diagnosis.findings.push(finding.remedy(remedy.unwrap_or_else(|| Remedy::new(action))));
}

/// Stops a workload until its claim has grown. The replacement of a deleted pod would mount the volume too early.
fn while_stopped(workload: &Workload<'_>, claim: &Value) -> Option<Remedy> {
    let spec = &workload.object["spec"];
    let replicas = spec["replicas"].as_u64()?.to_string();
    let within = namespace(claim);
    let target = workload.reference.to_string();
    let grown = format!("jsonpath={{.status.capacity.storage}}={}", text(size(claim)));
    // With that policy, scaling down deletes the claim.
    (spec["persistentVolumeClaimRetentionPolicy"]["whenScaled"] != "Delete").then(|| {
        Remedy::new("the volume can be expanded only when no pod uses it; stop the pods meanwhile")
            .run(within, "scale {} --replicas=0", &[&target])
            .run(within, "wait {} --for={} --timeout=5m", &[&shown(claim), &grown])
            .run(within, "scale {} --replicas={}", &[&target, &replicas])
    })
}

/// Reports a deleted claim that pods still use.
fn still_used<'a>(cluster: &Cluster<'a>, claim: &'a Value) -> Option<Finding> {
    let mut users = cluster.users_of_claim(claim);
    users.retain(|pod| pod["spec"]["nodeName"].is_string() && !is_terminating(pod));
    let workload = Workload::of(cluster, users.first()?);
    let pods = Vec::from_iter(users.iter().map(|pod| name(pod)));
    let cause = format!(
        "it is not deleted while it is used by {}",
        joined(users.iter().map(|pod| shown(pod)))
    );
    let keep = (claim["status"]["phase"] == "Bound")
        .then(|| rescue::of_terminating(claim, &workload, &pods));
    let remedy = Remedy::new(
        "if the data is no longer needed, delete the pods; the claim is then deleted, and its data after at most a day unless the volume is retained",
    );
    let owner = (workload.reference.kind != "Pod")
        .then(|| format!("the pods belong to {}", workload.reference));
    let finding = Finding::warning("ClaimInUse", claim, cause).all_evidence(owner);
    Some(
        finding
            .since(time(&claim["metadata"]["deletionTimestamp"]))
            .remedy(keep)
            .remedy(remedy.run(namespace(claim), "delete pod {}...", &pods)),
    )
}

/// Reports a deleted PersistentVolume that is still bound. Removing its finalizer would leave the claim without data.
pub fn still_bound(volume: &Value) -> Option<Finding> {
    if volume["kind"] != kinds::VOLUME.name
        || !is_terminating(volume)
        || volume["status"]["phase"] != "Bound"
    {
        return None;
    }
    let [within, claim] = ["namespace", "name"].map(|key| text(&volume["spec"]["claimRef"][key]));
    let cause = format!("it is not deleted while it is bound to claim {within}/{claim}");
    let remedy = Remedy::new("delete the claim, if its data is no longer needed").run(
        within,
        "delete persistentvolumeclaim {}",
        &[claim],
    );
    let since = time(&volume["metadata"]["deletionTimestamp"]);
    Some(Finding::warning("VolumeInUse", volume, cause).since(since).remedy(remedy))
}
