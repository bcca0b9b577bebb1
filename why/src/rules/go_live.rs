//! Steps of the manual's page "Before you go live". They belong to the namespace kube-system, so they do not fail the
//! check of one application with `why --exit-code`.
//!
//! They are findings only once an administrator has enabled ACME or backups, so that a first experiment on an installed
//! cluster has none. An accepted step is no longer a warning, so that `why -A --exit-code` can succeed without it.

use super::control_plane::NAMESPACE;
use super::purpose::needs_protection;
use crate::cluster::{Cluster, Read};
use crate::object::{ObjectRef, joined};
use crate::{Finding, Remedy, Severity};
use jiff::SignedDuration;
use rkube_api::extensions::kept::Rest;
use rkube_api::extensions::{acme, compose};
use rkube_api::kinds;
use rkube_api::object::{controller, name, namespace};
use rkube_api::selector::LabelSelector;
use rkube_wire::notifications::{self, Format, Target};
use rkube_wire::silences::{self, Silence};
use rkube_wire::{backups, volumes};
use serde_json::Value;

/// A service that runs for longer is taken for a server, and not for a task such as a migration.
const MAX_TASK_DURATION: SignedDuration = SignedDuration::from_mins(10);

pub fn findings(cluster: &Cluster<'_>) -> Vec<Finding> {
    let has_acme = config_map(cluster, acme::SETTINGS).found().is_some();
    let has_backups = config_map(cluster, backups::CONFIG_MAP).found().is_some();
    let is_meant_to_last = has_acme || has_backups;
    if !is_meant_to_last || !needs_protection(cluster) {
        return Vec::new();
    }
    let steps =
        [restart_policy(cluster), backup(cluster), restore_test(cluster), notification(cluster)];
    steps.into_iter().flatten().map(|step| with_acceptance(cluster, step)).collect()
}

fn config_map<'a>(cluster: &Cluster<'a>, (within, name): (&str, &str)) -> Read<&'a Value> {
    cluster.quietly(|| cluster.get(kinds::CONFIG_MAP, within, name))
}

fn system_namespace() -> ObjectRef {
    ObjectRef::new(kinds::NAMESPACE, "", NAMESPACE)
}

/// The silence of all findings during maintenance accepts no step.
fn with_acceptance(cluster: &Cluster<'_>, step: Finding) -> Finding {
    let subject = step.subject();
    let map = config_map(cluster, silences::CONFIG_MAP).found();
    let all_silences = map.into_iter().flat_map(Silence::all);
    let mut specific = all_silences.filter(|silence| silence.subject.is_some());
    if specific.any(|silence| silence.covers(&subject, cluster.now())) {
        return Finding { severity: Severity::Info, ..step };
    }
    step.remedy(Remedy::new("accept the risk").run("", "notify silence {}", &[&subject.object]))
}

fn restart_policy(cluster: &Cluster<'_>) -> Option<Finding> {
    let of_services = LabelSelector::parse(compose::SERVICE).ok()?;
    let mut servers = cluster.quietly(|| cluster.select(kinds::JOB, "", &of_services))?;
    servers.retain(|job| is_server_without_restarts(cluster, job));
    if servers.is_empty() {
        return None;
    }
    let names = joined(servers.iter().map(|job| format!("{}/{}", namespace(job), name(job))));
    let cause = format!("these Compose services stay down after a reboot: {names}");
    let remedy = Remedy::new("give them `restart: always` in the Compose file, and apply it");
    Some(Finding::warning("NoRestartPolicy", system_namespace(), cause).remedy(remedy))
}

/// For the Job of a service. A Job with a controller is a run of a schedule.
fn is_server_without_restarts(cluster: &Cluster<'_>, job: &Value) -> bool {
    let is_of_docker = job["metadata"]["labels"][compose::PROJECT] == compose::DOCKER_PROJECT;
    let is_of_file = !is_of_docker && controller(job).is_none();
    let is_never_restarted = job["spec"]["template"]["spec"]["restartPolicy"] == "Never";
    let has_pods = job["status"]["active"].as_u64().is_some_and(|pods| pods > 0);
    let is_running = has_pods && Rest::of_workload(job).is_none();
    let has_lasted = cluster.age(&job["metadata"]["creationTimestamp"]) > MAX_TASK_DURATION;
    is_of_file && is_never_restarted && is_running && has_lasted
}

fn backup(cluster: &Cluster<'_>) -> Option<Finding> {
    if !config_map(cluster, backups::CONFIG_MAP).is_absent() {
        return None;
    }
    let cause = "the cluster has no backups, so its objects, Secrets and built images are lost with its machines";
    let enable = Remedy::new("enable backups").run(
        "",
        "cluster backup LOCATION --passphrase-file FILE",
        &[],
    );
    Some(Finding::warning("NoClusterBackup", system_namespace(), cause).remedy(enable))
}

/// All volumes share the location and the passphrase, so one test suffices. A failed one is a finding of its claim.
fn restore_test(cluster: &Cluster<'_>) -> Option<Finding> {
    let claims = cluster.quietly(|| cluster.list(kinds::CLAIM, ""))?;
    let is_tested = |claim: &Value| {
        let verification = volumes::Status::of(claim).verification;
        verification.verified.is_some() || verification.failure().is_some()
    };
    if claims.iter().any(is_tested) {
        return None;
    }
    let saved = claims.iter().find(|claim| volumes::Status::of(claim).last_time().is_some())?;
    let cause = "no backup of a volume has passed a test restore yet";
    let verify = Remedy::new("test one, which does not affect its application");
    let verify = verify.run(namespace(saved), "volume verify {}", &[name(saved)]);
    Some(Finding::warning("NoRestoreTest", system_namespace(), cause).remedy(verify))
}

fn notification(cluster: &Cluster<'_>) -> Option<Finding> {
    let (within, name) = notifications::OBJECTS;
    let targets = match cluster.quietly(|| cluster.secret_with_values(within, name)) {
        Read::Found(secret) => Target::all(secret),
        Read::Absent => Default::default(),
        Read::Unknown => return None,
    };
    let formats = Vec::from_iter(targets.values().flatten().map(|target| target.format));
    let receives_findings = formats.iter().any(|format| *format != Format::Heartbeat);
    if !receives_findings {
        let cause = "the cluster notifies nobody of its problems, such as a failed backup";
        let add = Remedy::new("add a target").run("", "notify add phone URL --format ntfy", &[]);
        return Some(Finding::warning("NoNotifications", system_namespace(), cause).remedy(add));
    }
    if formats.contains(&Format::Heartbeat) {
        return None;
    }
    let cause = "the cluster sends no heartbeat, so nobody is notified if it fails as a whole";
    let add = Remedy::new("create a check at a service such as Healthchecks, and add its URL");
    let add = add.run("", "notify add alive URL --format heartbeat", &[]);
    Some(Finding::warning("NoHeartbeat", system_namespace(), cause).remedy(add))
}
