//! `rkube node revoke`: a node whose key may be in other hands.

use crate::cli::AdminArgs;
use crate::{client, member};
use anyhow::{Context, Result};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, ListParams};
use rkube_apiserver::settings::REVOKED_NODES;

/// Shuts it out, and deletes it with its pods: the tokens that it holds for them end with them.
pub async fn run(admin: &AdminArgs, name: &str) -> Result<()> {
    let client = client::admin(admin).await?;
    let now = format!("{:.0}", Timestamp::now());
    client::set(&client, REVOKED_NODES, name, &now).await.context("shutting the node out")?;
    let at_once = DeleteParams::default().grace_period(0);
    if !was_there(Api::<Node>::all(client.clone()).delete(name, &at_once).await)? {
        eprintln!("There is no node {name} at present.");
    }
    let of_node = ListParams::default().fields(&format!("spec.nodeName={name}"));
    for pod in Api::<Pod>::all(client.clone()).list_metadata(&of_node).await? {
        let pods = Api::<Pod>::namespaced(client.clone(), &pod.namespace().unwrap_or_default());
        was_there(pods.delete(&pod.name_any(), &at_once).await)?;
    }
    println!(
        "{name} is shut out. It knew the Secrets of its pods and of Ingresses, and the token that it joined with."
    );
    if member::peer_addresses(&client).await?.contains_key(name) {
        eprintln!(
            "A member has that name too. It has the cluster's keys: remove it, and see `rkube rotate`."
        );
    }
    Ok(())
}

fn was_there<T>(deleted: kube::Result<T>) -> kube::Result<bool> {
    match deleted {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(false),
        other => other.map(|_| true),
    }
}
