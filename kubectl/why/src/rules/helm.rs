//! Helm releases whose last operation was interrupted.

use crate::cluster::Cluster;
use crate::object::{duration_text, name, namespace, text, time};
use crate::remedy::quote;
use crate::{Finding, Remedy, kinds};
use jiff::SignedDuration;
use serde_json::Value;

/// The annotation that names the release of an object.
pub const RELEASE: &str = "meta.helm.sh/release-name";
/// Helm may still be waiting for the pods, so the finding is only a warning.
const PENDING_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);

/// Reports the release of an object if its latest revision is pending. Helm stores each revision in a Secret.
pub fn pending(cluster: &Cluster<'_>, object: &Value) -> Option<Finding> {
    let (release, within) =
        (object["metadata"]["annotations"][RELEASE].as_str()?, namespace(object));
    fn label<'a>(secret: &'a Value, key: &str) -> &'a str {
        text(&secret["metadata"]["labels"][key])
    }
    let secrets = cluster.quietly(|| cluster.metadata(kinds::SECRET, within))?.iter();
    let revisions = secrets.filter(|s| label(s, "owner") == "helm" && label(s, "name") == release);
    let latest = revisions.max_by_key(|secret| label(secret, "version").parse::<u64>().ok())?;
    let (status, created) = (label(latest, "status"), &latest["metadata"]["creationTimestamp"]);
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
    let secret = crate::ObjectRef::new(kinds::SECRET, within, name(latest));
    Some(Finding::warning("HelmReleasePending", secret, cause).since(time(created)).remedy(remedy))
}
