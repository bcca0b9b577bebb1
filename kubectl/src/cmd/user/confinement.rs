//! Confines a new user to their namespace. The server decides each permission, so custom roles are covered too.

use super::bindings::{Binding, all_bindings};
use futures::future::try_join_all;
use rkube_api::kinds::NAMESPACE;
use rkube_api::object::{controller, is_finished, list, name, namespace, text};
use rkube_api::pod_security::{
    ENFORCE, LATEST, LOOPBACK_PORTS, Level, POD_TEMPLATE_PATHS, confines, describe, violations,
    without_loopback_ports,
};
use rkube_cli::client::{Http, escape};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_wire::users;
use serde_json::json;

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

/// Confines a user who has just received a role in `namespace`, which is empty for all namespaces.
///
/// # Errors
/// If the user could get out of the namespace nevertheless.
pub async fn confine(ctx: &Context, name: &str, namespace: &str) -> Result<()> {
    let http = ctx.http().await?;
    let user = User { http, name, namespace };
    let runs_pods = user.may(WRITE_VERBS, WORKLOADS).await?;
    if let Some(obstacle) = user.obstacle(runs_pods).await? {
        return Err(Error::msg(format!(
            "{name} could take over the cluster, because {obstacle}\nTo create the user anyway, add --trusted."
        )));
    }
    if !runs_pods {
        return Ok(());
    }
    let path = NAMESPACE.path("", namespace);
    let mut object = http.get(&path).await?;
    let labels = &mut object["metadata"]["labels"];
    if !confines(labels[ENFORCE].as_str()) {
        labels[ENFORCE] = Level::Baseline.to_string().into();
        labels[LOOPBACK_PORTS] = "true".into();
        http.put(&path, &object).await?;
        ctx.io.note(format!(
            "namespace {namespace} now rejects privileged pods and the paths of nodes"
        ));
    }
    Ok(())
}

impl User<'_> {
    /// What no label of the namespace could prevent.
    async fn obstacle(&self, runs_pods: bool) -> Result<Option<String>> {
        let own = self.namespace;
        if own.is_empty() || own == users::NAMESPACE {
            let is_privileged = runs_pods
                || self.may(&["get", "list", "create"], &[("", "secrets")]).await?
                || self.may(&["get", "create"], &[("", "nodes/proxy")]).await?;
            return Ok(
                is_privileged.then(|| format!("the role also applies to {}", users::NAMESPACE))
            );
        }
        if !runs_pods {
            return Ok(None);
        }
        if self.may(&["update", "patch"], &[("", "namespaces")]).await? {
            return Ok(Some(
                "the role can change the namespace's labels, unlike edit and admin".into(),
            ));
        }
        if let Some(binding) =
            all_bindings(self.http).await?.iter().find(|binding| self.leads_out(binding))
        {
            return Ok(Some(format!(
                "their pods can use a service account of {own} that has {}",
                binding.role()
            )));
        }
        let privileged = self.privileged_workloads().await?;
        Ok((!privileged.is_empty()).then(|| {
            format!(
                "these workloads of {own} have access to their node:\n  {}\nChange them, or choose another namespace. With \
                 RKUBE_COMPOSE_BINDS=upload, `compose up` copies the sources of bind mounts instead of mounting them.",
                privileged.join("\n  ")
            )
        }))
    }

    /// Whether a binding gives a service account of the namespace a role outside it.
    fn leads_out(&self, binding: &Binding) -> bool {
        let group = format!("system:serviceaccounts:{}", self.namespace);
        let user_prefix = format!("system:serviceaccount:{}:", self.namespace);
        let mut subjects = list(&binding.object["subjects"]).iter();
        namespace(&binding.object) != self.namespace
            && subjects.any(|subject| match text(&subject["kind"]) {
                "ServiceAccount" => subject["namespace"] == self.namespace,
                "Group" => subject["name"] == group,
                _ => text(&subject["name"]).starts_with(&user_prefix),
            })
    }

    /// Describes the pods and the templates that violate the level `baseline`. The user could execute commands in them.
    async fn privileged_workloads(&self) -> Result<Vec<String>> {
        let mut found = Vec::new();
        for (group, resource) in WORKLOADS {
            let prefix =
                if group.is_empty() { "/api".to_owned() } else { format!("/apis/{group}") };
            let items = self
                .http
                .get(&format!("{prefix}/v1/namespaces/{}/{resource}", escape(self.namespace)))
                .await?;
            let template = POD_TEMPLATE_PATHS.iter().find(|(plural, _)| plural == resource);
            for object in list(&items["items"]) {
                let pod = match template {
                    // An earlier revision starts no pod.
                    Some(_) if controller(object).is_some() => None,
                    Some((_, pointer)) => object.pointer(pointer),
                    None => Some(object).filter(|pod| !is_finished(pod)),
                };
                let Some(pod) = pod else { continue };
                let violated = violations(Level::Baseline, LATEST, &without_loopback_ports(pod));
                if !violated.is_empty() {
                    found.push(format!("{resource}/{}: {}", name(object), describe(&violated)));
                }
            }
        }
        Ok(found)
    }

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
