//! Renews the node's Lease in a dedicated task, so that other work cannot delay it.

use crate::config::KubeletConfig;
use anyhow::{Result, anyhow};
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, OwnerReference};
use kube::Client;
use kube::api::{Api, ObjectMeta, Patch, PatchParams, PostParams};
use serde_json::json;
use std::time::Duration;

/// The namespace of node Leases.
pub const NAMESPACE: &str = "kube-node-lease";
/// The Lease's `leaseDurationSeconds`. The node controller uses its own grace period setting instead.
const DURATION_SECONDS: i32 = 40;
/// A renewal that hangs is abandoned after this time and retried.
const RENEW_TIMEOUT: Duration = Duration::from_secs(4);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Renews the node lease until the future is dropped. `owner_uid` is the Node's UID.
pub async fn run(client: Client, config: KubeletConfig, owner_uid: String) {
    let mut ticks = tokio::time::interval(config.lease_period());
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        while let Err(error) = renew_in_time(&client, &config.node_name, &owner_uid).await {
            tracing::warn!(error = format!("{error:#}"), "failed to renew node lease, will retry");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

async fn renew_in_time(client: &Client, name: &str, owner_uid: &str) -> Result<()> {
    match tokio::time::timeout(RENEW_TIMEOUT, renew(client, name, owner_uid)).await {
        Ok(result) => result.map_err(anyhow::Error::msg),
        Err(_) => Err(anyhow!("no response within {} s", RENEW_TIMEOUT.as_secs())),
    }
}

/// Renews a node's Lease once, creating it if it does not exist.
pub async fn renew(client: &Client, name: &str, owner_uid: &str) -> kube::Result<()> {
    let api: Api<Lease> = Api::namespaced(client.clone(), NAMESPACE);
    let now = MicroTime(Timestamp::now());
    let patch = json!({"spec": {
        "holderIdentity": name, "leaseDurationSeconds": DURATION_SECONDS, "renewTime": now}});
    match api.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await {
        Ok(_) => Ok(()),
        Err(kube::Error::Api(status)) if status.code == 404 => {
            api.create(&PostParams::default(), &lease(name, owner_uid, now)).await.map(|_| ())
        }
        Err(error) => Err(error),
    }
}

fn lease(name: &str, owner_uid: &str, now: MicroTime) -> Lease {
    let owner = OwnerReference {
        api_version: "v1".into(),
        kind: "Node".into(),
        name: name.to_owned(),
        uid: owner_uid.to_owned(),
        ..OwnerReference::default()
    };
    Lease {
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            namespace: Some(NAMESPACE.into()),
            owner_references: (!owner_uid.is_empty()).then(|| vec![owner]),
            ..ObjectMeta::default()
        },
        spec: Some(LeaseSpec {
            holder_identity: Some(name.to_owned()),
            lease_duration_seconds: Some(DURATION_SECONDS),
            renew_time: Some(now),
            ..LeaseSpec::default()
        }),
    }
}
