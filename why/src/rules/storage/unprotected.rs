//! Data that no backup includes. It is a finding until its owner marks it so, except on a cluster that is not meant to last.

use crate::cluster::Cluster;
use crate::object::joined;
use crate::rules::purpose::needs_protection;
use crate::{Finding, Remedy};
use rkube_api::extensions::compose;
use rkube_api::extensions::docker::VOLUME_GROUP;
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{annotation, controller, name, namespace};
use rkube_wire::volumes::{MODE, Mode, Status, unclaimed_data};
use serde_json::{Value, json};
use std::collections::BTreeSet;

fn is_marked(object: &Value) -> bool {
    let label = object["metadata"]["labels"][MODE].as_str().unwrap_or_default();
    [annotation(object, MODE), label].map(Mode::parse).contains(&Some(Mode::None))
}

fn mark(object: &Value) -> Remedy {
    let patch = json!({"metadata": {"annotations": {MODE: "none"}}});
    Remedy::new("if the data needs no backup of rkube, mark it so").patch(object, &patch)
}

/// For a bound claim.
pub fn of_claim(cluster: &Cluster<'_>, claim: &Value) -> Option<Finding> {
    let labels = &claim["metadata"]["labels"];
    let role = labels[compose::VOLUME].as_str();
    // Only an upload that containers can write belongs to the project's group.
    let is_read_only_upload = role == Some(compose::UPLOAD) && labels[VOLUME_GROUP].is_null();
    let is_ephemeral = controller(claim).is_some_and(|owner| owner["kind"] == kinds::POD.name);
    let is_disposable = is_read_only_upload || is_ephemeral || role == Some(compose::DANGLING);
    let is_scheduled = Status::of(claim).due.is_some();
    if is_disposable || is_scheduled || is_marked(claim) || !needs_protection(cluster) {
        return None;
    }
    let enable = Remedy::new("enable backups, and check that they cover it")
        .run("", "cluster backup LOCATION --passphrase-file FILE", &[])
        .run(namespace(claim), "volume list", &[]);
    // `up` resets the annotation of a named volume to its label.
    let accept = if role == Some(compose::NAMED) {
        let action = format!(
            "if the data needs no backup of rkube, give the volume `labels: {{{MODE}: none}}` in the Compose file, and \
             apply it"
        );
        Remedy::new(action).run(namespace(claim), "compose up -d", &[])
    } else {
        mark(claim)
    };
    let cause = "its data gets no backups, so it is lost if its disk or its machine fails";
    Some(Finding::warning("NoBackup", claim, cause).remedy(enable).remedy(accept))
}

/// For the paths of nodes and the NFS exports to which a workload writes. Those of a DaemonSet belong to its nodes, and
/// a Job that a command has started is no lasting application.
pub fn of_workload(cluster: &Cluster<'_>, workload: &Value) -> Option<Finding> {
    let is_service = workload["metadata"]["labels"][compose::SERVICE].is_string();
    let template = match Kind::of(workload)? {
        kinds::DEPLOYMENT | kinds::STATEFUL_SET => &workload["spec"]["template"],
        kinds::CRON_JOB => &workload["spec"]["jobTemplate"]["spec"]["template"],
        kinds::JOB if is_service && controller(workload).is_none() => &workload["spec"]["template"],
        _ => return None,
    };
    let paths = BTreeSet::from_iter(unclaimed_data(template));
    if paths.is_empty() || is_marked(workload) || is_marked(template) || !needs_protection(cluster)
    {
        return None;
    }
    let accept = if is_service {
        let service = name(workload);
        Remedy::new(format!(
            "if the data needs no backup of rkube, give {service} the label `{MODE}=none`, and apply it"
        ))
    } else {
        mark(workload)
    };
    let cause = format!("it writes to {}, which no backup includes", joined(paths));
    let finding = Finding::warning("NoBackup", workload, cause);
    Some(finding.remedy(Remedy::new("keep the data in a volume")).remedy(accept))
}
