//! Exclusive use of volumes, and the atomic switch of several to another node.
//!
//! An operation creates a Lease, and marks each of its volumes with the Lease's name. It commits by writing its
//! [`Decision`] into the Lease, and is aborted by the Lease's deletion. [`settle`] then updates the volumes.
//!
//! # Guarantees
//!
//! - A volume is marked by at most one operation.
//! - An operation either commits or is aborted, because both are writes to the same Lease.
//! - After a commit, all volumes get the decision, even if the member dies: the Lease is deleted only after the last one.
//! - Any member can settle any operation at any time without endangering data. The leader does so if a Lease is not renewed.
//!
//! # Assumptions
//!
//! - An aborted operation may continue for a moment, so its work must be harmless until it has called
//!   [`Operation::annotate`] or [`Operation::commit`], which fail after an abort.
//! - Nothing but an operation changes the node of a volume.

use crate::cluster::{ClaimId, Cluster, Update, parse_revision, unless_outdated, update};
use crate::generation::first_epoch;
use anyhow::{Context, Result, anyhow, bail, ensure};
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use kube::{Resource, ResourceExt};
use rkube_api::claims::{LOCAL_NODE, OPERATION, SELECTED_NODE, SWITCHING, capacity};
use rkube_api::extensions::standby::{ROLES, Roles};
use rkube_api::object::typed::annotation;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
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
const DELETED: &str = "the volume was deleted";
const ABORTED: &str = "the operation was aborted, because its member lost contact with the cluster";

/// Where the data of an operation's volumes is from now on.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Decision {
    pub node: String,
    pub affinity: Value,
    /// By volume. Every volume of the operation has one.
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
    /// Whether it fails if a volume is expanded meanwhile.
    depends_on_size: bool,
    /// What may have happened despite a failure. Set by [`Self::pass_point_of_no_return`].
    possible_effect: OnceLock<String>,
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

/// Whether a switch holds a volume, and so has exclusive control of its roles.
pub fn is_switching(volume: &PersistentVolume) -> bool {
    volume.annotations().contains_key(SWITCHING)
}

pub fn stale_copies(volume: &PersistentVolume) -> BTreeSet<&str> {
    annotation(&volume.metadata, STALE_COPIES).split_terminator(',').collect()
}

/// The value of [`STALE_COPIES`] with one node more and one less. `None` removes the annotation.
pub fn with_copies(
    volume: &PersistentVolume,
    added: Option<&str>,
    removed: &str,
) -> Option<String> {
    let mut nodes = stale_copies(volume);
    nodes.extend(added);
    nodes.remove(removed);
    if nodes.is_empty() {
        return None;
    }
    Some(Vec::from_iter(nodes).join(","))
}

/// The ID of the operation that has marked a volume.
pub fn holder(volume: &PersistentVolume) -> Option<&str> {
    let id = annotation(&volume.metadata, OPERATION);
    if id.is_empty() { None } else { Some(id) }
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
        Operation { cluster, id, volumes, depends_on_size: false, possible_effect: OnceLock::new() }
    }

    /// For an operation that creates a volume of the present size.
    pub fn depending_on_size(self) -> Self {
        Operation { depends_on_size: true, ..self }
    }

    /// Acquires the volumes, runs `work` unless the user cancels it, and settles the operation.
    pub async fn run<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        self.create_lease().await?;
        let exclusive_work = async {
            self.acquire().await?;
            work.await
        };
        let result = tokio::select! {
            result = exclusive_work => result,
            () = self.renew_until_aborted() => Err(anyhow!(ABORTED)),
            () = self.cancelled() => Err(anyhow!("the operation was cancelled")),
        };
        let settled = settle(self.cluster, &self.id, self.volumes.keys().cloned().collect()).await;
        let value = result.map_err(|error| match self.possible_effect() {
            Some(effect) => error.context(effect.to_owned()),
            None => error,
        })?;
        settled.context("the operation succeeded, but the leader has yet to update the volume")?;
        Ok(value)
    }

    /// Precedes a request that may take effect even if it fails. From here on the user cannot cancel the operation, and
    /// any error starts with the first `effect` that was passed.
    pub fn pass_point_of_no_return(&self, effect: String) {
        self.possible_effect.get_or_init(|| effect);
    }

    pub fn possible_effect(&self) -> Option<&str> {
        self.possible_effect.get().map(String::as_str)
    }

    async fn cancelled(&self) {
        self.cluster.cancelled().await;
        if self.possible_effect().is_some() {
            std::future::pending().await
        }
    }

    async fn create_lease(&self) -> Result<()> {
        let mut lease = Lease::default();
        lease.metadata.name = Some(self.id.clone());
        // The owners matter only if the member dies before it has marked a volume.
        let owners = self.volumes.values().filter_map(|volume| volume.owner_ref(&()));
        lease.metadata.owner_references = Some(owners.collect());
        leases(self.cluster).create(&PostParams::default(), &lease).await?;
        Ok(())
    }

    /// All operations mark their volumes in the order of the names, which rules out a deadlock.
    async fn acquire(&self) -> Result<()> {
        let start = Instant::now();
        let mark = |volume: &PersistentVolume| {
            self.check_unchanged(volume)?;
            let Some(holder) = holder(volume) else {
                return Ok(Some(json!({"metadata": {"annotations": {OPERATION: self.id}}})));
            };
            ensure!(
                start.elapsed() < ACQUIRE_TIMEOUT,
                "the volume is busy with {holder}; try again later"
            );
            Ok(None)
        };
        for name in self.volumes.keys() {
            loop {
                match update(&self.cluster.volumes(), name, mark).await? {
                    Update::Applied => break,
                    Update::Missing => bail!(DELETED),
                    Update::Skipped => {
                        self.cluster
                            .progress("waiting for another operation on the volume")
                            .await?;
                        sleep(ACQUIRE_RETRY_DELAY).await;
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks the facts on which the operation's plan rests.
    fn check_unchanged(&self, current: &PersistentVolume) -> Result<()> {
        let assumed = self.volumes[&current.name_any()];
        let claim_uid = |volume| ClaimId::bound_to(volume).map(|claim| claim.uid);
        let was_moved =
            annotation(&current.metadata, LOCAL_NODE) != annotation(&assumed.metadata, LOCAL_NODE);
        let was_expanded = self.depends_on_size && capacity(current) != capacity(assumed);
        let has_other_claim = claim_uid(current) != claim_uid(assumed);
        let was_deleted =
            current.metadata.deletion_timestamp != assumed.metadata.deletion_timestamp;
        ensure!(
            !was_moved && !was_expanded && !has_other_claim && !was_deleted,
            "the volume was moved, expanded or deleted meanwhile; try again"
        );
        Ok(())
    }

    /// Any other error than a missing Lease is ignored: if it lasts, the leader aborts the operation.
    async fn renew_until_aborted(&self) {
        loop {
            sleep(RENEW_INTERVAL).await;
            let renewal = json!({"spec": {"renewTime": MicroTime(Timestamp::now())}});
            if let Err(kube::Error::Api(status)) = self.patch_lease(renewal).await
                && status.code == 404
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
        let change = |volume: &PersistentVolume| {
            ensure!(holder(volume) == Some(&self.id), ABORTED);
            self.check_unchanged(volume)?;
            Ok(Some(json!({"metadata": {"annotations": annotations(volume)}})))
        };
        for name in self.volumes.keys() {
            let outcome = update(&self.cluster.volumes(), name, change).await?;
            ensure!(outcome == Update::Applied, DELETED);
        }
        Ok(())
    }

    pub async fn commit(&self, decision: &Decision) -> Result<()> {
        let patch =
            json!({"metadata": {"annotations": {DECISION: serde_json::to_string(decision)?}}});
        self.patch_lease(patch).await.context("failed to commit the operation")?;
        Ok(())
    }
}

/// Completes an operation that has committed, and aborts any other. After an abort, only `volumes` are released; the
/// leader finds the operation's other volumes by their marks.
pub async fn settle(cluster: &Cluster, id: &str, mut volumes: BTreeSet<String>) -> Result<()> {
    let decision = abort_unless_committed(cluster, id).await?;
    if let Some(decision) = &decision {
        volumes.extend(decision.paths.keys().cloned());
    }
    for name in &volumes {
        release(cluster, id, name, decision.as_ref()).await?;
    }
    delete_lease(cluster, id, None).await
}

/// Returns the decision of an operation that has committed.
async fn abort_unless_committed(cluster: &Cluster, id: &str) -> Result<Option<Decision>> {
    while let Some(lease) = leases(cluster).get_opt(id).await? {
        if let Some(decision) = lease.annotations().get(DECISION) {
            return Ok(Some(serde_json::from_str(decision)?));
        }
        delete_lease(cluster, id, lease.resource_version()).await?;
    }
    Ok(None)
}

/// Does nothing if the Lease has another version.
async fn delete_lease(cluster: &Cluster, id: &str, version: Option<String>) -> Result<()> {
    let params = DeleteParams::default()
        .preconditions(Preconditions { resource_version: version, uid: None });
    Ok(unless_outdated(leases(cluster).delete(id, &params).await)?)
}

/// Applies an operation's decision to a volume and removes its mark, unless that has been done.
async fn release(
    cluster: &Cluster,
    id: &str,
    name: &str,
    decision: Option<&Decision>,
) -> Result<()> {
    if let Some(decision) = decision
        && let Some(volume) = cluster.volumes().get_opt(name).await?
        && holder(&volume) == Some(id)
        && let Some(claim) = ClaimId::bound_to(&volume)
    {
        // Users who may not read volumes find the node here.
        cluster.annotate(claim, SELECTED_NODE, |_| decision.node.clone()).await?;
    }
    let patch = |volume: &PersistentVolume| {
        if holder(volume) != Some(id) {
            return Ok(None);
        }
        released(volume, decision, Timestamp::now()).map(Some)
    };
    update(&cluster.volumes(), name, patch).await?;
    Ok(())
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
    let roles = Roles::of(volume);
    let former = annotation(&volume.metadata, LOCAL_NODE);
    let former_becomes_standby = roles.is_some() && former != decision.node;
    let is_retired = decision.retires_former && !former_becomes_standby;
    let retired = if is_retired { Some(former) } else { None };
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
    if let Some(roles) = roles {
        let min_epoch = first_epoch(parse_revision(volume.resource_version())?, now);
        let next = match decision.outcome {
            Outcome::Moved => roles.switched_to(&decision.node),
            Outcome::Replaced => roles.replaced_on(&decision.node, min_epoch),
            Outcome::Recovered => roles.recovered_on(&decision.node, min_epoch),
        };
        patch["metadata"]["annotations"][ROLES] = next.text().into();
    }
    Ok(patch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_api::extensions::standby::Policy;

    const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);

    /// The roles after an operation on a volume that was armed in epoch 3, with the primary a and the standby b.
    fn roles_after(outcome: Outcome, node: &str) -> Roles {
        let policy = Policy { interval_seconds: 60, automatic: true, max_data_loss_seconds: 300 };
        let standby = Some("b".into());
        let roles = Roles { epoch: 3, standby, armed: true, ..Roles::new("a", policy) };
        let annotations = json!({LOCAL_NODE: "a", ROLES: roles.text()});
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
        serde_json::from_str(patch["metadata"]["annotations"][ROLES].as_str().unwrap()).unwrap()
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
            let roles = roles_after(outcome, primary);
            assert_eq!(roles.primary, primary);
            assert_eq!(roles.standby.as_deref(), standby);
            assert_eq!(roles.epoch, epoch);
            assert_eq!(roles.recovered_in, recovered_in);
            assert!(!roles.armed);
        }
    }
}
