//! Exclusive use of volumes, and the atomic switch of several to new data.
//!
//! An operation creates a Lease, and marks each of its volumes with the Lease's name. It commits by writing its
//! [`Decision`] into the Lease, and is aborted by the Lease's deletion, so exactly one of the two happens. [`settle`] then
//! updates the volumes. Any member can call that at any time without endangering data.

use crate::cluster::{Cluster, update};
use crate::generation::first_epoch;
use anyhow::{Context, Result, anyhow, ensure};
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams, PostParams, Preconditions};
use kube::{Resource, ResourceExt};
use rkube_admin::backup::volumes::parse_revision;
use rkube_api::claims::{LOCAL_NODE, OPERATION, SELECTED_NODE, SWITCHING, annotation, capacity};
use rkube_api::standby::{RECORD, Record};
use rkube_streaming::link::Frame;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// On a volume: the other nodes that may have a copy under its name, separated by commas.
pub const STALE_COPIES: &str = "rkube.dev/stale-copies";
/// On a volume: the node that had its data before the last switch.
pub const PREVIOUS_NODE: &str = "rkube.dev/previous-node";
/// On a Lease.
const DECISION: &str = "rkube.dev/decision.v1";

const RENEW_INTERVAL: Duration = Duration::from_secs(3);
/// An operation is aborted if its Lease does not change for this long.
pub const LEASE_TIMEOUT: Duration = Duration::from_secs(15);
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(120);
const ACQUIRE_RETRY_DELAY: Duration = Duration::from_millis(500);
const ABORTED: &str = "the operation was aborted, because its member lost contact with the cluster";

/// Where the data of an operation's volumes is from now on.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Decision {
    pub node: String,
    pub affinity: Value,
    /// By volume.
    pub paths: BTreeMap<String, String>,
    /// False if the former node was deleted. Should it return, its data may be newer than any backup.
    pub retires_former: bool,
    #[serde(default)]
    pub outcome: Outcome,
}

/// What an operation does to the data of its volumes.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Outcome {
    /// The node has the same data as the former one.
    #[default]
    Moved,
    /// A backup, an archive or a standby copy replaces the data.
    Replaced,
    /// A backup or an archive replaces data that is missing.
    Recovered,
}

pub struct Operation<'a> {
    cluster: &'a Cluster,
    id: String,
    /// By name, as the operation's plan assumes them.
    volumes: BTreeMap<String, &'a PersistentVolume>,
}

pub fn leases(cluster: &Cluster) -> Api<Lease> {
    Api::namespaced(cluster.client.clone(), "kube-system")
}

fn id_prefix(kind: &str) -> String {
    format!("volume-{kind}-")
}

/// Whether an operation of this kind has exclusive use of a volume.
pub fn is_held_by(volume: &PersistentVolume, kind: &str) -> bool {
    annotation(&volume.metadata, OPERATION).starts_with(&id_prefix(kind))
}

pub fn stale_copies(volume: &PersistentVolume) -> BTreeSet<&str> {
    annotation(&volume.metadata, STALE_COPIES).split_terminator(',').collect()
}

/// The value of [`STALE_COPIES`] with one node more and one less.
pub fn with_copies(
    volume: &PersistentVolume,
    added: Option<&str>,
    removed: &str,
) -> Option<String> {
    let nodes = BTreeSet::from_iter(
        stale_copies(volume).into_iter().chain(added).filter(|node| *node != removed),
    );
    (!nodes.is_empty()).then(|| Vec::from_iter(nodes).join(","))
}

impl<'a> Operation<'a> {
    /// `kind` is a noun, such as `backup`.
    pub fn new(
        cluster: &'a Cluster,
        kind: &str,
        volumes: impl IntoIterator<Item = &'a PersistentVolume>,
    ) -> Self {
        let volumes = volumes.into_iter().map(|volume| (volume.name_any(), volume)).collect();
        let id = format!("{}{:016x}", id_prefix(kind), rand::random::<u64>());
        Operation { cluster, id, volumes }
    }

    /// Acquires the volumes, runs `work` unless the user cancels it, and settles the operation.
    pub async fn run<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        // The owners matter only if the member dies before it has marked a volume.
        let owners =
            Vec::from_iter(self.volumes.values().filter_map(|volume| volume.owner_ref(&())));
        let lease = serde_json::from_value(
            json!({"metadata": {"name": self.id, "ownerReferences": owners}}),
        )?;
        leases(self.cluster).create(&PostParams::default(), &lease).await?;
        let result = tokio::select! {
            result = async { self.acquire().await?; work.await } => result,
            () = self.renew() => Err(anyhow!(ABORTED)),
            () = self.cluster.cancelled() => Err(anyhow!("the operation was cancelled")),
        };
        let settled = settle(self.cluster, &self.id).await;
        result.and_then(|value| {
            settled
                .context("the operation succeeded, but the leader has yet to update the volume")
                .map(|()| value)
        })
    }

    /// The order of the names rules out a deadlock.
    async fn acquire(&self) -> Result<()> {
        let start = Instant::now();
        for name in self.volumes.keys() {
            let take = |volume: &PersistentVolume| {
                let holder = annotation(&volume.metadata, OPERATION);
                ensure!(
                    holder.is_empty() || start.elapsed() < ACQUIRE_TIMEOUT,
                    "the volume is busy with {holder}; try again later"
                );
                self.check_unchanged(volume)?;
                Ok(holder
                    .is_empty()
                    .then(|| json!({"metadata": {"annotations": {OPERATION: self.id}}})))
            };
            while !update(&self.cluster.volumes(), name, take).await? {
                self.cluster.volumes().get(name).await?;
                self.cluster
                    .report(Frame::Progress("waiting for another operation on the volume".into()))
                    .await?;
                sleep(ACQUIRE_RETRY_DELAY).await;
            }
        }
        Ok(())
    }

    fn check_unchanged(&self, volume: &PersistentVolume) -> Result<()> {
        let facts = |volume: &PersistentVolume| {
            let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.uid.clone());
            (
                annotation(&volume.metadata, LOCAL_NODE).to_owned(),
                capacity(volume),
                claim,
                volume.metadata.deletion_timestamp.is_some(),
            )
        };
        let is_same = self
            .volumes
            .get(&volume.name_any())
            .is_some_and(|assumed| facts(assumed) == facts(volume));
        ensure!(is_same, "the volume was moved, expanded or deleted meanwhile; try again");
        Ok(())
    }

    /// Returns once the operation has been aborted.
    async fn renew(&self) {
        loop {
            sleep(RENEW_INTERVAL).await;
            let renewal = json!({"spec": {"renewTime": MicroTime(Timestamp::now())}});
            if matches!(self.patch_lease(renewal).await, Err(kube::Error::Api(status)) if status.code == 404)
            {
                return;
            }
        }
    }

    async fn patch_lease(&self, patch: Value) -> kube::Result<Lease> {
        leases(self.cluster).patch(&self.id, &PatchParams::default(), &Patch::Merge(patch)).await
    }

    /// Changes annotations of the volumes. Fails if the operation has lost one of them.
    pub async fn annotate(&self, annotations: impl Fn(&PersistentVolume) -> Value) -> Result<()> {
        for name in self.volumes.keys() {
            let change = |volume: &PersistentVolume| {
                ensure!(annotation(&volume.metadata, OPERATION) == self.id, ABORTED);
                self.check_unchanged(volume)?;
                Ok(Some(json!({"metadata": {"annotations": annotations(volume)}})))
            };
            ensure!(update(&self.cluster.volumes(), name, change).await?, "the volume was deleted");
        }
        Ok(())
    }

    pub async fn commit(&self, decision: &Decision) -> Result<()> {
        let patch =
            json!({"metadata": {"annotations": {DECISION: serde_json::to_string(decision)?}}});
        self.patch_lease(patch).await.map(drop).context("failed to commit the operation")
    }
}

/// Completes an operation that has committed, and aborts any other.
pub async fn settle(cluster: &Cluster, id: &str) -> Result<()> {
    let delete = async |version: Option<String>| {
        let unchanged = Preconditions { resource_version: version, uid: None };
        match leases(cluster).delete(id, &DeleteParams::default().preconditions(unchanged)).await {
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
            result => result.map(drop),
        }
    };
    let decision: Option<Decision> = loop {
        let Some(lease) = leases(cluster).get_opt(id).await? else { break None };
        match lease.annotations().get(DECISION) {
            Some(decision) => break serde_json::from_str(decision)?,
            None => delete(lease.resource_version()).await?,
        }
    };
    let is_marked = |volume: &PersistentVolume| annotation(&volume.metadata, OPERATION) == id;
    for volume in
        cluster.volumes().list(&ListParams::default()).await?.into_iter().filter(is_marked)
    {
        let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
        if let Some((decision, claim)) = decision.as_ref().zip(claim) {
            // Users who may not read volumes find the node here.
            let claim = [&claim.namespace, &claim.name, &claim.uid]
                .map(|part| part.as_deref().unwrap_or_default());
            cluster.annotate(claim.into(), SELECTED_NODE, |_| decision.node.clone()).await?;
        }
        let release = |volume: &PersistentVolume| {
            let patch = || released(volume, decision.as_ref(), Timestamp::now());
            is_marked(volume).then(patch).transpose()
        };
        update(&cluster.volumes(), &volume.name_any(), release).await?;
    }
    Ok(delete(None).await?)
}

/// The patch with which a volume leaves its operation.
fn released(
    volume: &PersistentVolume,
    decision: Option<&Decision>,
    now: Timestamp,
) -> Result<Value> {
    let Some(decision) = decision else {
        return Ok(json!({"metadata": {"annotations": {OPERATION: null, SWITCHING: null}}}));
    };
    let record = Record::of(volume);
    let former = annotation(&volume.metadata, LOCAL_NODE);
    let former_becomes_standby = record.is_some() && former != decision.node;
    let is_retired = decision.retires_former && !former_becomes_standby;
    let retired = is_retired.then_some(former);
    let path = decision.paths.get(&volume.name_any());
    let mut patch = json!({
        "metadata": {"annotations": {
            OPERATION: null,
            SWITCHING: null,
            LOCAL_NODE: decision.node,
            PREVIOUS_NODE: retired,
            STALE_COPIES: with_copies(volume, retired, &decision.node),
        }},
        "spec": {"nodeAffinity": decision.affinity, "local": {"path": path}},
    });
    if let Some(record) = record {
        let min_epoch = first_epoch(parse_revision(volume.resource_version())?, now);
        let next = match decision.outcome {
            Outcome::Moved => record.switched_to(&decision.node),
            Outcome::Replaced => record.replaced_on(&decision.node, min_epoch),
            Outcome::Recovered => record.recovered_on(&decision.node, min_epoch),
        };
        patch["metadata"]["annotations"][RECORD] = next.text().into();
    }
    Ok(patch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_api::standby::Policy;

    const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);

    /// The record after an operation on a volume that was armed in epoch 3, with the primary a and the standby b.
    fn record_after(outcome: Outcome, node: &str) -> Record {
        let policy = Policy { interval_seconds: 60, automatic: true, max_data_loss_seconds: 300 };
        let standby = Some("b".into());
        let record = Record { epoch: 3, standby, armed: true, ..Record::new("a", policy) };
        let annotations = json!({LOCAL_NODE: "a", RECORD: record.text()});
        let volume =
            json!({"metadata": {"name": "v", "resourceVersion": "7", "annotations": annotations}});
        let decision = Decision {
            node: node.into(),
            affinity: Value::Null,
            paths: BTreeMap::new(),
            retires_former: true,
            outcome,
        };
        let patch = released(&serde_json::from_value(volume).unwrap(), Some(&decision), NOW);
        let patch = patch.unwrap();
        serde_json::from_str(patch["metadata"]["annotations"][RECORD].as_str().unwrap()).unwrap()
    }

    #[test]
    fn replaced_data_gets_an_epoch_that_no_earlier_cluster_has_reached() {
        let late = first_epoch(7, NOW);
        for (outcome, primary, standby, epoch, recovered_in) in [
            (Outcome::Moved, "b", Some("a"), 4, None),
            (Outcome::Replaced, "b", Some("a"), late, None),
            (Outcome::Replaced, "a", Some("b"), late, None),
            (Outcome::Recovered, "c", None, late, Some(late)),
        ] {
            let record = record_after(outcome, primary);
            assert_eq!(record.primary, primary);
            assert_eq!(record.standby.as_deref(), standby);
            assert_eq!(record.epoch, epoch);
            assert_eq!(record.recovered_in, recovered_in);
            assert!(!record.armed);
        }
    }
}
