//! Whether a new user can become root on a node. The server decides each permission, so custom roles are covered too.

use futures::future::try_join_all;
use rkube_api::kinds::NAMESPACE;
use rkube_api::object::text;
use rkube_kubectl_core::client::Http;
use rkube_kubectl_core::error::Result;
use rkube_wire::users;
use serde_json::json;

const ENFORCE_LABEL: &str = "pod-security.kubernetes.io/enforce";

/// The API groups and resources through which a user can start a privileged pod.
const WORKLOADS: &[(&str, &str)] = &[
    ("", "pods"),
    ("", "replicationcontrollers"),
    ("apps", "daemonsets"),
    ("apps", "deployments"),
    ("apps", "replicasets"),
    ("apps", "statefulsets"),
    ("batch", "cronjobs"),
    ("batch", "jobs"),
];
const WRITE_VERBS: &[&str] = &["create", "update", "patch"];

struct User<'a> {
    http: &'a Http,
    name: &'a str,
    /// Empty for all namespaces.
    namespace: &'a str,
}

/// The warning for a user who has just received a role in `namespace`, which is empty for all namespaces.
pub async fn warning(http: &Http, name: &str, namespace: &str) -> Result<Option<String>> {
    let user = User { http, name, namespace };
    let danger = format!("{name} can become root on a node");
    let runs_pods = user.may(WRITE_VERBS, WORKLOADS).await?;
    if namespace.is_empty() || namespace == users::NAMESPACE {
        let is_privileged = runs_pods
            || user.may(&["create"], &[("", "secrets")]).await?
            || user.may(&["get", "create"], &[("", "nodes/proxy")]).await?;
        return Ok(is_privileged.then(|| {
            format!(
                "{danger}, and no label prevents that, because the role also applies to {}. To limit them, revoke the \
                 user and grant the role in another namespace.",
                users::NAMESPACE
            )
        }));
    }
    if !runs_pods {
        return Ok(None);
    }
    if user.may(&["update", "patch"], &[("", "namespaces")]).await? {
        return Ok(Some(format!(
            "{danger}, and no label prevents that, because the role can change the namespace's labels. The roles edit \
             and admin cannot."
        )));
    }
    let object = http.get(&NAMESPACE.path("", namespace)).await?;
    let level = text(&object["metadata"]["labels"][ENFORCE_LABEL]);
    if ["baseline", "restricted"].contains(&level) {
        return Ok(None);
    }
    Ok(Some(format!(
        "{danger}, because namespace {namespace} allows privileged pods. To prevent that, run:\n  \
         rkubectl label --overwrite namespace {namespace} {ENFORCE_LABEL}=baseline"
    )))
}

impl User<'_> {
    /// Whether the user has any of the verbs on any of the resources.
    async fn may(&self, verbs: &[&str], resources: &[(&str, &str)]) -> Result<bool> {
        for verb in verbs {
            let reviews = resources.iter().map(|(group, path)| self.review(verb, group, path));
            if try_join_all(reviews).await?.contains(&true) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn review(&self, verb: &str, group: &str, path: &str) -> Result<bool> {
        let (resource, subresource) = path.split_once('/').unwrap_or((path, ""));
        let namespace = if resource == "nodes" { "" } else { self.namespace };
        let attributes = json!({"namespace": namespace, "verb": verb, "group": group,
            "resource": resource, "subresource": subresource});
        let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview",
            "spec": {"user": self.name, "groups": ["system:authenticated"], "resourceAttributes": attributes}});
        let path = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
        Ok(self.http.post(path, &review).await?["status"]["allowed"] == true)
    }
}
