//! Creates the StorageClass of a project's claims, and gives the claims of uploads a volume before any service starts.
//!
//! The class provisions a volume only for a pod. So a placeholder pod, which never runs, lets the scheduler choose the
//! node, and is deleted as soon as its claims are bound.

use futures::StreamExt;
use futures::future::try_join_all;
use rkube_api::extensions::docker::{DIRECTORY_CLASS, directory_class};
use rkube_api::extensions::tenancy;
use rkube_api::object::{list, text};
use rkube_cli::client::{Http, JSON, query};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::scope::Scope;
use rkube_compose_planner::Upload;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

const BIND_TIMEOUT: Duration = Duration::from_secs(120);
const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";

/// Creates the class [`DIRECTORY_CLASS`] for claims in `namespace`, unless it exists.
pub async fn ensure_directory_class(ctx: &Context, namespace: &str) -> Result<()> {
    let http = ctx.http().await?;
    // The copy of a plan has no routes for tenants.
    if !http.has_path_prefix() && Scope::in_namespace(ctx, namespace).await? != Scope::Cluster {
        return match http.post(&tenancy::path(namespace, "directory-class"), &json!({})).await {
            Err(error) if !error.is_already_exists() => Err(error),
            _ => Ok(()),
        };
    }
    match http.get(&format!("{CLASSES}/{DIRECTORY_CLASS}")).await {
        Err(error) if error.is_not_found() => {}
        // The user of one namespace may use a class without being allowed to read it.
        Err(error) if !error.is_forbidden() => return Err(error),
        _ => return Ok(()),
    }
    match http.post(CLASSES, &directory_class()).await {
        Err(error) if error.is_forbidden() => Err(Error::msg(format!(
            "volumes need the StorageClass {DIRECTORY_CLASS}, which only an administrator can create; see {}",
            rkube_process::manual::page("reference/docker.md")
        ))),
        Err(error) if !error.is_already_exists() => Err(error),
        _ => Ok(()),
    }
}

pub(super) fn collection(namespace: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims")
}

/// Lists a collection after each change, until `decide` returns a result for its items.
pub async fn wait_for<T>(
    http: &Http,
    collection: &str,
    labels: &str,
    decide: impl Fn(&[Value]) -> Option<T>,
) -> Result<T> {
    let selector = ("labelSelector", labels.to_owned());
    loop {
        let found =
            http.get(&format!("{collection}{}", query(std::slice::from_ref(&selector)))).await?;
        if let Some(result) = decide(list(&found["items"])) {
            return Ok(result);
        }
        let revision = ("resourceVersion", text(&found["metadata"]["resourceVersion"]).to_owned());
        let watch = query(&[selector.clone(), revision, ("watch", "true".into())]);
        let events = http.watch(&format!("{collection}{watch}"), JSON).await?;
        // Whatever ends the wait, the next list shows the current state.
        std::pin::pin!(events).next().await;
    }
}

/// Returns once the claims of all uploads are bound.
pub async fn bind(
    http: &Http,
    namespace: &str,
    uploads: &[Upload],
    specs: &[&Value],
) -> Result<()> {
    let existing = http.get(&collection(namespace)).await?;
    let mut unbound = Vec::<(&Value, &Value)>::new();
    for Upload { claim: name, .. } in uploads {
        let claim =
            list(&existing["items"]).iter().find(|claim| claim["metadata"]["name"] == *name);
        let claim = claim.ok_or_else(|| Error::msg(format!("the claim {name} does not exist")))?;
        let has_claim = |spec: &&Value| claim_names(spec).any(|mounted| mounted == name);
        // One placeholder binds all claims of its spec.
        let has_placeholder = unbound.iter().any(|(_, spec)| has_claim(spec));
        if is_bound(claim) || has_placeholder {
            continue;
        }
        let spec = specs.iter().copied().find(has_claim).unwrap_or(&Value::Null);
        unbound.push((claim, spec));
    }
    let pods = unbound.into_iter().map(|(claim, spec)| placeholder(claim, spec));
    try_join_all(pods.map(|pod| schedule(http, namespace, pod))).await.map(drop)
}

fn is_bound(claim: &Value) -> bool {
    claim["status"]["phase"] == "Bound"
}

fn claim_names(spec: &Value) -> impl Iterator<Item = &str> {
    let volumes = list(&spec["volumes"]).iter();
    volumes.filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str())
}

/// Keeps a placeholder until its claims are bound.
async fn schedule(http: &Http, namespace: &str, pod: Value) -> Result<()> {
    let pods = format!("/api/v1/namespaces/{namespace}/pods");
    let created = http.post(&pods, &pod).await?;
    let names = Vec::from_iter(claim_names(&pod["spec"]));
    let is_done = |claims: &[Value]| {
        let bound = claims.iter().filter(|claim| is_bound(claim));
        let bound = Vec::from_iter(bound.map(|claim| text(&claim["metadata"]["name"])));
        names.iter().all(|name| bound.contains(name)).then_some(())
    };
    let claims = collection(namespace);
    let waited = tokio::time::timeout(BIND_TIMEOUT, wait_for(http, &claims, "", is_done)).await;
    let path = format!("{pods}/{}", text(&created["metadata"]["name"]));
    let deleted = http.delete(&path, &json!({"gracePeriodSeconds": 0})).await?;
    waited.unwrap_or_else(|_| {
        let mut conditions = list(&deleted["status"]["conditions"]).iter();
        let cause = conditions.find_map(|condition| condition["message"].as_str());
        let advice = format!("see `rkubectl describe -n {namespace} pvc`");
        let names = names.join(", ");
        let cause = cause.unwrap_or(&advice);
        Err(Error::msg(format!("failed to provision volumes for {names}: {cause}")))
    })
}

/// A pod with the claims, resources and node constraints of `spec`, which lists every claim that must share a node with `claim`.
/// If rkubectl is interrupted, the pod expires, and is deleted with the claim.
fn placeholder(claim: &Value, spec: &Value) -> Value {
    let name = text(&claim["metadata"]["name"]);
    let uid = &claim["metadata"]["uid"];
    let claims = BTreeSet::from_iter(claim_names(spec).chain([name]));
    let volumes = claims.iter().enumerate().map(|(index, claim)| {
        json!({"name": format!("claim-{index}"), "persistentVolumeClaim": {"claimName": claim}})
    });
    json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"generateName": "volume-placeholder-", "ownerReferences": [
            {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "name": name, "uid": uid}]},
        "spec": {
            "volumes": Vec::from_iter(volumes),
            "nodeSelector": spec["nodeSelector"],
            "affinity": {"nodeAffinity": spec["affinity"]["nodeAffinity"]},
            "tolerations": spec["tolerations"],
            "activeDeadlineSeconds": BIND_TIMEOUT.as_secs(),
            "restartPolicy": "Never",
            "automountServiceAccountToken": false,
            "containers": [{"name": "none", "image": "placeholder.invalid/none", "imagePullPolicy": "Never",
                "resources": spec["containers"][0]["resources"],
                "securityContext": {"runAsNonRoot": true, "allowPrivilegeEscalation": false,
                    "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"}}}]}})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholder_has_only_the_claims_and_constraints_of_the_service() {
        let volumes = json!([{"persistentVolumeClaim": {"claimName": "data"}}, {"hostPath": {}},
            {"persistentVolumeClaim": {"claimName": "upload"}}]);
        let spec = json!({"volumes": volumes, "nodeSelector": {"disk": "fast"}});
        let pod = placeholder(&json!({"metadata": {"name": "upload"}}), &spec);
        assert_eq!(Vec::from_iter(claim_names(&pod["spec"])), ["data", "upload"]);
        assert_eq!(list(&pod["spec"]["volumes"]).len(), 2);
        assert_eq!(pod["spec"]["nodeSelector"], spec["nodeSelector"]);
    }
}
