//! Keeps a restore from undoing the revocations that followed its backup.
//!
//! Members with scheduled backups keep a file beside the backups that says who has access now.
//!
//! # Guarantees
//!
//! - A restored cluster accepts a user's token only if that file lists it, or after an administrator has released it.
//! - A node that the file lists as revoked stays revoked.
//!
//! # Assumptions
//!
//! A revocation reaches the file within seconds. One that is made while the location is unreachable reaches it later.

use super::location::Location;
use super::ownership::Ownership;
use super::schedule::MINUTE;
use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::api::ListParams;
use kube::{Api, Client};
use rkube_api::object::{list, name, namespace};
use rkube_apiserver::membership::restoration::Restoration;
use rkube_apiserver::settings::{self, REVOKED_NODES};
use rkube_runtime::ListWatch;
use rkube_wire::backups::{Changes, Omission};
use rkube_wire::users::{NAMESPACE, SECRET_TYPE, SUSPENDED, User, is_subject, secret_name};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::Notify;

const BINDINGS: [&str; 2] =
    ["clusterrolebindings.rbac.authorization.k8s.io", "rolebindings.rbac.authorization.k8s.io"];

/// The content of the file. It has no secret.
#[derive(Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Access {
    /// The digests of all users' tokens.
    tokens: BTreeSet<String>,
    /// The data of [`REVOKED_NODES`].
    revoked_nodes: BTreeMap<String, String>,
}

fn file_name(cluster: &str) -> String {
    format!("access-{cluster}.v1.json")
}

impl Access {
    /// `None` if the location has no such file.
    pub(super) async fn load(location: &Location, cluster: &str) -> Result<Option<Self>> {
        let name = file_name(cluster);
        if !location.list().await?.contains(&name) {
            return Ok(None);
        }
        serde_json::from_slice(&location.get(&name).await?)
            .with_context(|| format!("{location}/{name} is damaged"))
    }

    async fn of_cluster(client: &Client) -> Result<Self> {
        let of_users = ListParams::default().fields(&format!("type={SECRET_TYPE}"));
        let secrets = Api::<Secret>::namespaced(client.clone(), NAMESPACE).list(&of_users).await?;
        let users = secrets.iter().filter_map(|secret| User::of(&json!(secret)));
        let maps = Api::<ConfigMap>::namespaced(client.clone(), settings::NAMESPACE);
        let revoked_nodes =
            maps.get_opt(REVOKED_NODES).await?.and_then(|map| map.data).unwrap_or_default();
        Ok(Access { tokens: users.map(|user| user.digest).collect(), revoked_nodes })
    }
}

/// Keeps the file up to date until the future is dropped. `backed_up` reports each new backup.
pub(super) async fn publish(client: &Client, ownership: &Ownership, backed_up: &Notify) {
    let mut users = ListWatch::new(Api::<Secret>::namespaced(client.clone(), NAMESPACE))
        .fields(&format!("type={SECRET_TYPE}"));
    let maps = Api::<ConfigMap>::namespaced(client.clone(), settings::NAMESPACE);
    let mut nodes = ListWatch::new(maps).fields(&format!("metadata.name={REVOKED_NODES}"));
    let mut has_failed = false;
    loop {
        tokio::select! {
            _ = users.next() => {}
            _ = nodes.next() => {}
            () = backed_up.notified() => {}
            () = tokio::time::sleep(MINUTE), if has_failed => {}
        }
        let saved = save(client, ownership).await;
        has_failed = saved
            .inspect_err(|error| {
                tracing::warn!("failed to save the list of users, will retry: {error:#}")
            })
            .is_err();
    }
}

async fn save(client: &Client, ownership: &Ownership) -> Result<()> {
    let (cluster, backups) = ownership.check(client).await?;
    // The directory may not be mounted.
    if backups.is_empty() {
        return Ok(());
    }
    // Another member may write an earlier state at the same time, so the last step of each is a comparison.
    loop {
        let saved = Access::load(&ownership.location, &cluster).await;
        let current = Access::of_cluster(client).await?;
        if saved.is_ok_and(|saved| saved.unwrap_or_default() == current) {
            return Ok(());
        }
        ownership.location.put(&file_name(&cluster), serde_json::to_vec(&current)?).await?;
        Access::load(&ownership.location, &cluster)
            .await?
            .context("the file is missing after it was written")?;
    }
}

/// Repeats the revocations in a restored state. Without `access`, they are unknown, and all users are suspended.
pub fn apply(
    state: &mut Restoration,
    access: Option<&Access>,
    changes: &mut Changes,
) -> Result<()> {
    for mut secret in state.list("secrets")? {
        if namespace(&secret) != NAMESPACE {
            continue;
        }
        let Some(user) = User::of(&secret) else { continue };
        let what = format!("the user {}", user.name);
        match access {
            Some(access) if access.tokens.contains(&user.digest) => {}
            Some(_) => {
                remove_user(state, &user.name)?;
                changes.omissions.push(Omission::new(what, "they were revoked after the backup"));
            }
            None => {
                let release = format!(
                    "rkubectl annotate secret -n {NAMESPACE} {} {SUSPENDED}-",
                    name(&secret)
                );
                let why =
                    format!("they may have been revoked since the backup; if not, run `{release}`");
                changes.held.push(Omission::new(what, why));
                secret["metadata"]["annotations"][SUSPENDED] = "true".into();
                state.put("secrets", secret)?;
            }
        }
    }
    let Some(Access { revoked_nodes, .. }) =
        access.filter(|access| !access.revoked_nodes.is_empty())
    else {
        return Ok(());
    };
    let metadata = json!({"namespace": settings::NAMESPACE, "name": REVOKED_NODES});
    let stored = state.get("configmaps", (settings::NAMESPACE, REVOKED_NODES))?;
    let mut map =
        stored.unwrap_or(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}));
    for (node, time) in revoked_nodes {
        map["data"][node] = time.as_str().into();
    }
    Ok(state.put("configmaps", map)?)
}

fn remove_user(state: &mut Restoration, user: &str) -> Result<()> {
    state.remove("secrets", (NAMESPACE, &secret_name(user)))?;
    for resource in BINDINGS {
        for mut binding in state.list(resource)? {
            let subjects = list(&binding["subjects"]);
            let others = Vec::from_iter(
                subjects.iter().filter(|subject| !is_subject(subject, user)).cloned(),
            );
            if others.len() == subjects.len() {
                continue;
            }
            if others.is_empty() {
                state.remove(resource, (namespace(&binding), name(&binding)))?;
            } else {
                binding["subjects"] = others.into();
                state.put(resource, binding)?;
            }
        }
    }
    Ok(())
}
