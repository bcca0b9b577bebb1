//! RoleBindings and ClusterRoleBindings that grant nothing, because their role or service account does not exist.

use crate::cluster::Cluster;
use crate::object::{counted, shown};
use crate::{Diagnosis, Finding, Remedy};
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{list, name, namespace, text};
use serde_json::{Value, json};

pub fn diagnose<'a>(cluster: &Cluster<'a>, binding: &'a Value) -> Diagnosis {
    let role = &binding["roleRef"];
    let subjects = list(&binding["subjects"]);
    let shown_role = format!("{}/{}", text(&role["kind"]).to_lowercase(), text(&role["name"]));
    let mut diagnosis =
        Diagnosis::new(format!("grants {shown_role} to {}", counted(subjects.len(), "subject")));
    // The default bindings name the service accounts of components that need not be installed.
    if !binding["metadata"]["labels"]["kubernetes.io/bootstrapping"].is_null() {
        return diagnosis;
    }
    let (kind, other) = if role["kind"] == "Role" {
        (kinds::ROLE, kinds::CLUSTER_ROLE)
    } else {
        (kinds::CLUSTER_ROLE, kinds::ROLE)
    };
    let within = namespace(binding);
    let wanted = text(&role["name"]);
    if is_missing(cluster, kind, within, wanted) {
        let is_of_other_kind =
            !within.is_empty() && cluster.get(other, within, wanted).found().is_some();
        let meant = if is_of_other_kind {
            Some((other, wanted))
        } else {
            cluster.nearest(kind, scope(kind, within), wanted).map(|near| (kind, near))
        };
        let change = meant.map(|(kind, name)| {
            let action =
                format!("bind the nearest existing role, {}/{name}", kind.name.to_lowercase());
            Remedy::new(action)
                .recreate(binding, &json!({"roleRef": {"kind": kind.name, "name": name}}))
        });
        let finding = Finding::warning(
            "RoleNotFound",
            binding,
            format!("it grants nothing, because {shown_role} does not exist"),
        );
        diagnosis.findings.push(
            finding.remedy(change).remedy(Remedy::new("create the role, or delete the binding")),
        );
    }
    for (index, subject) in
        subjects.iter().enumerate().filter(|(_, s)| s["kind"] == "ServiceAccount")
    {
        let home = subject["namespace"].as_str().unwrap_or(within);
        let wanted = text(&subject["name"]);
        if !is_missing(cluster, kinds::SERVICE_ACCOUNT, home, wanted) {
            continue;
        }
        let is_local = !within.is_empty()
            && cluster.get(kinds::SERVICE_ACCOUNT, within, wanted).found().is_some();
        let meant = if is_local {
            Some((within, wanted))
        } else {
            cluster.nearest(kinds::SERVICE_ACCOUNT, home, wanted).map(|near| (home, near))
        };
        let change = meant.map(|(home, name)| {
            let subject = json!({"kind": "ServiceAccount", "namespace": home, "name": name});
            let patch =
                json!([{"op": "replace", "path": format!("/subjects/{index}"), "value": subject}]);
            Remedy::new(format!("bind the nearest existing service account, {home}/{name}"))
                .patch(binding, &patch)
        });
        let remove = Remedy::new("create the service account, or remove the subject").run(
            within,
            "edit {}",
            &[&shown(binding)],
        );
        let cause = format!("its subject, the service account {home}/{wanted}, does not exist");
        let finding =
            Finding::warning("SubjectNotFound", binding, cause).part(format!("{home}/{wanted}"));
        diagnosis.findings.push(finding.remedy(change).remedy(remove));
    }
    diagnosis
}

fn scope(kind: Kind, namespace: &str) -> &str {
    if kind.namespaced { namespace } else { "" }
}

/// A survey lists the names once, instead of requesting each object.
fn is_missing(cluster: &Cluster<'_>, kind: Kind, namespace: &str, wanted: &str) -> bool {
    if cluster.is_survey() {
        cluster
            .metadata(kind, scope(kind, namespace))
            .is_some_and(|all| all.iter().all(|object| name(object) != wanted))
    } else {
        cluster.get(kind, namespace, wanted).is_absent()
    }
}
