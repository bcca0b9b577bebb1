//! Helm releases whose last operation was interrupted, and hooks that run too early.

use crate::cluster::Cluster;
use crate::object::{duration_text, time};
use crate::remedy::Workload;
use crate::{Finding, ObjectRef, Remedy};
use jiff::SignedDuration;
use rkube_api::kinds;
use rkube_api::object::{name, namespace, text};
use rkube_api::selector::LabelSelector;
use rkube_api::shell::quote;
use serde_json::Value;

/// The annotation that names the release of an object.
pub const RELEASE: &str = "meta.helm.sh/release-name";
/// Helm may still be waiting for the pods, so the finding is only a warning.
const PENDING_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);

fn label<'a>(secret: &'a Value, key: &str) -> &'a str {
    text(&secret["metadata"]["labels"][key])
}

/// The remedy for a missing object that a hook needs before the release's objects exist. If the user created the object,
/// Helm would refuse to install its own.
pub fn early_hook(workload: &Workload<'_>, missing: &ObjectRef) -> Option<Remedy> {
    let phases = text(&workload.object["metadata"]["annotations"]["helm.sh/hook"]);
    phases.contains("pre-").then(|| {
        Remedy::new(format!(
            "if the chart defines {missing}, do not create it: Helm runs this hook first, so make it a hook with a lower helm.sh/hook-weight"
        ))
    })
}

/// Reports the pending release of a workload.
pub fn of_workload(cluster: &Cluster<'_>, workload: &Value) -> Option<Finding> {
    pending(cluster, namespace(workload), workload["metadata"]["annotations"][RELEASE].as_str()?)
}

/// Reports the pending releases of a namespace, which may have no objects yet.
pub fn of_namespace(cluster: &Cluster<'_>, within: &str) -> Vec<Finding> {
    let selector = LabelSelector::from_map([("owner", "helm"), ("status", "pending-install")]);
    let secrets =
        cluster.quietly(|| cluster.select(kinds::SECRET, cluster.widest(within), &selector));
    let own = secrets.into_iter().flatten().filter(|secret| namespace(secret) == within);
    own.filter_map(|secret| pending(cluster, within, label(secret, "name"))).collect()
}

/// Reports a release if its latest revision is pending. Helm stores each revision in a Secret.
fn pending(cluster: &Cluster<'_>, within: &str, release: &str) -> Option<Finding> {
    let secrets = cluster.quietly(|| cluster.metadata(kinds::SECRET, within))?.iter();
    let revisions = secrets.filter(|s| label(s, "owner") == "helm" && label(s, "name") == release);
    let latest = revisions.max_by_key(|secret| label(secret, "version").parse::<u64>().ok())?;
    let status = label(latest, "status");
    let created = &latest["metadata"]["creationTimestamp"];
    if !status.starts_with("pending-") || cluster.age(created) < PENDING_TIMEOUT {
        return None;
    }
    let remedy = match status {
        // `helm uninstall` would delete the release's claims.
        "pending-install" => Remedy::new(
            "unless Helm is still running, delete this record and install again",
        )
        .run(within, "delete secret {}", &[name(latest)]),
        _ => Remedy {
            action: "unless Helm is still running, roll back and upgrade again".into(),
            commands: vec![format!("helm -n {} rollback {}", quote(within), quote(release))],
        },
    };
    let age = duration_text(cluster.age(created));
    let cause = format!(
        "Helm release {release} has been {status} for {age}, which blocks further upgrades"
    );
    let secret = ObjectRef::new(kinds::SECRET, within, name(latest));
    Some(Finding::warning("HelmReleasePending", secret, cause).since(time(created)).remedy(remedy))
}
