//! `rkube node revoke` and `rkube member revoke`: revokes the credentials of a machine that may be compromised.

use crate::args::KeysArgs;
use crate::client::{self, existed};
use crate::rotate;
use anyhow::{Context, Result};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{Api, DeleteParams, ListParams};
use kube::{Client, ResourceExt};
use rkube_apiserver::settings::REVOKED_NODES;

/// Revokes a node.
pub async fn node(client: &Client, name: &str) -> Result<()> {
    if !revoke_and_delete(client, name).await? {
        eprintln!("There is no node {name} at present.");
    }
    println!(
        "{name} is revoked. It had access to the Secrets of its pods and of Ingresses, and the token that \
         it joined with."
    );
    Ok(())
}

/// Revokes the node of a removed member and rotates all keys that the member had.
pub async fn removed_member(args: &KeysArgs, name: &str) -> Result<()> {
    let revoke = async {
        revoke_and_delete(&client::admin(&args.admin).await?, name).await?;
        rotate::all(args).await
    };
    revoke.await.with_context(|| {
        format!(
            "the member's keys may still be valid; continue with `rkube node revoke {name}` and `rkube \
             rotate all`"
        )
    })
}

/// Revokes the node's certificate and deletes the Node and its pods, which invalidates the pods' tokens. Returns
/// whether the Node existed.
async fn revoke_and_delete(client: &Client, name: &str) -> Result<bool> {
    let now = format!("{:.0}", Timestamp::now());
    client::set(client, REVOKED_NODES, name, &now).await.context("failed to revoke the node")?;
    let at_once = DeleteParams::default().grace_period(0);
    let found = existed(Api::<Node>::all(client.clone()).delete(name, &at_once).await)?;
    let of_node = ListParams::default().fields(&format!("spec.nodeName={name}"));
    for pod in Api::<Pod>::all(client.clone()).list_metadata(&of_node).await? {
        let pods = Api::<Pod>::namespaced(client.clone(), &pod.namespace().unwrap_or_default());
        existed(pods.delete(&pod.name_any(), &at_once).await)?;
    }
    Ok(found)
}
