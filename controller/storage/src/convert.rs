//! Gives a claim another built-in class, by copying its volume into one of that class on the same node.
//!
//! While the pods are stopped, the volume first loses any roles. Then the data switches, and the objects follow. If the
//! operation ends in between, the volume works as a plain one, and the command can be repeated.

use crate::cluster::{Cluster, update};
use crate::copier::Copier;
use crate::inventory::{Inventory, LocalClaim};
use crate::node::Node;
use crate::operation::Outcome;
use crate::standby::status;
use crate::switch::Switch;
use crate::{placement, replacement};
use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use rkube_api::claims::{self, CONVERTED_TO, LOCAL_PROVISIONER, OLD_CLASS};
use rkube_api::extensions::standby::{Policy, ROLES, Roles};
use rkube_api::quantity::Quantity;
use rkube_runtime::EventType;
use rkube_wire::volumes::size_text;
use rkube_wire::volumes::tasks::Task;
use serde_json::json;
use std::collections::BTreeMap;

const MIN_BYTES: i64 = 1 << 20;
const BY_HAND: &str =
    "stop its pods, export the data, create the claim again, and import the archive";

struct Conversion<'a> {
    cluster: &'a Cluster,
    namespace: &'a str,
    local: LocalClaim<'a>,
    class: &'a str,
    size: Quantity,
    /// `None` if the class has no standby copies.
    policy: Option<Policy>,
    is_unlimited: bool,
}

/// Without `size`, the claim keeps its own.
pub async fn set_class(
    cluster: &Cluster,
    inventory: &Inventory,
    name: &str,
    class: &str,
    size: Option<String>,
) -> Result<Vec<String>> {
    let local = inventory.local(name)?;
    let definition = inventory.class_named(class)?;
    ensure!(
        definition.provisioner == LOCAL_PROVISIONER,
        "the class {class} does not have built-in volumes; {BY_HAND}"
    );
    let present_size = replacement::size(local)?;
    let is_unlimited = claims::is_unlimited(definition);
    // The request of an unlimited claim says nothing about its data.
    let was_unlimited = inventory.class(local.claim).is_ok_and(claims::is_unlimited);
    let gets_limit = was_unlimited && !is_unlimited;
    ensure!(
        size.is_some() || !gets_limit,
        "claim {name} has no size limit, and the class {class} needs one; add --size"
    );
    let size = match size {
        Some(text) => Quantity::parse(&text).ok().filter(|size| size.value() >= MIN_BYTES),
        None => Some(present_size),
    };
    let conversion = Conversion {
        cluster,
        namespace: &inventory.namespace,
        local,
        class,
        size: size.context("expected a size of at least 1Mi, such as 5Gi")?,
        policy: Policy::of(definition),
        is_unlimited,
    };
    let is_replicated = local.roles().is_some();
    let needs_standby = conversion.policy.is_some();
    let ends_replication = is_replicated && !needs_standby;
    if ends_replication {
        check_single_copy(inventory, local.volume)?;
        let status = status::refreshed(cluster, inventory, local).await;
        ensure!(
            status.diverged.is_empty(),
            "it has writes that a failover has set aside; see `rkubectl why pvc/{name}`"
        );
    }
    let has_class =
        claims::class_of_volume(local.volume) == class && is_replicated == needs_standby;
    let needs_copy = ends_replication || (!is_replicated && !has_class);
    ensure!(
        needs_copy || conversion.size == present_size,
        "its size cannot change in this way; to expand the volume, raise the claim's request"
    );
    conversion
        .update_claim(&PatchParams::default().dry_run())
        .await
        .context("the claim cannot get that class")?;

    let remark = if needs_copy {
        conversion.copy(inventory).await?
    } else {
        conversion.update_objects().await?;
        String::new()
    };
    let done = format!("has the class {class}");
    cluster.event(local.claim, EventType::Normal, "Converted", &done);
    Ok(vec![format!("persistentvolumeclaim/{name} {done}{remark}")])
}

/// Without roles, nothing would fence or delete the copy on another node. The roles also list former holders that were removed.
fn check_single_copy(inventory: &Inventory, volume: &PersistentVolume) -> Result<()> {
    let Some(roles) = Roles::of(volume) else { return Ok(()) };
    let former = roles.former.iter().find(|node| inventory.has_node(node));
    match roles.standby.as_ref().or(former) {
        Some(node) => bail!("it cannot become a plain one while node {node} has a copy; {BY_HAND}"),
        None => Ok(()),
    }
}

impl Conversion<'_> {
    /// Returns a remark on the previous data.
    async fn copy(&self, inventory: &Inventory) -> Result<String> {
        let local = self.local;
        let node = local.node();
        let switch = Switch::new(self.cluster, inventory, "conversion", vec![local]);
        // This fails before the copy, if the pods cannot be stopped.
        switch.pods(inventory)?;
        let mut copier = Copier {
            source: switch.connect(node).await?,
            target: switch.connect(node).await?,
            plain: vec![local.volume_name()],
            replicated: Vec::new(),
        };
        if self.policy.is_some()
            && let Some(obstacle) = placement::obstacle_to_standby(&inventory.nodes[node])
        {
            bail!(obstacle);
        }
        self.check_fit(&mut copier.source).await?;
        let work = async {
            copier.target.run::<()>(self.preparation().await?).await?;
            copier.run(&switch).await?;
            if self.policy.is_none() {
                self.remove_roles(inventory).await?;
            }
            let mut remarks =
                switch.commit(&mut copier.target, BTreeMap::new(), Outcome::Moved).await?;
            self.update_objects()
                .await
                .context("repeat the command, because updating the claim failed")?;
            Ok(remarks.remove(0))
        };
        switch.run(node, work).await
    }

    /// The leader may have chosen a standby before the switch held the volume.
    async fn remove_roles(&self, inventory: &Inventory) -> Result<()> {
        let removal = |volume: &PersistentVolume| {
            check_single_copy(inventory, volume)?;
            Ok(Roles::of(volume).map(|_| json!({"metadata": {"annotations": {ROLES: null}}})))
        };
        update(&self.cluster.volumes(), &self.local.volume_name(), removal).await?;
        Ok(())
    }

    /// The image of a volume with a standby copy would also take files that leave no space for its snapshots.
    async fn check_fit(&self, node: &mut Node<'_>) -> Result<()> {
        if self.is_unlimited {
            return Ok(());
        }
        let used: Option<u64> =
            node.run(Task::Measure { volume: self.local.volume_name() }).await?;
        let used = used.context("the volume's data cannot be opened")?;
        let fits = used <= self.size.value().unsigned_abs();
        ensure!(
            fits,
            "the volume has {} of files, which do not fit into {}; raise --size",
            size_text(used),
            self.size
        );
        Ok(())
    }

    async fn preparation(&self) -> Result<Task> {
        let bytes = self.size.value().unsigned_abs();
        if self.policy.is_some() {
            return Ok(Task::PrepareReplicated { volume: self.local.volume_name(), bytes });
        }
        let limit = if self.is_unlimited { None } else { Some(bytes) };
        let has_small_blocks = replacement::has_small_blocks(self.cluster, self.local).await?;
        Ok(replacement::prepare_plain(self.local, limit, has_small_blocks))
    }

    async fn update_claim(&self, params: &PatchParams) -> Result<()> {
        let patch = json!({
            "metadata": {"uid": self.local.claim.uid(), "annotations": {CONVERTED_TO: self.class, OLD_CLASS: null}},
            "spec": {"storageClassName": self.class, "resources": {"requests": {"storage": self.size.to_string()}}},
        });
        self.cluster
            .claims(self.namespace)
            .patch(self.local.name(), params, &Patch::Merge(patch))
            .await?;
        Ok(())
    }

    /// The claim comes first. While it requested more than the volume's capacity, the volume would be expanded.
    async fn update_objects(&self) -> Result<()> {
        let local = self.local;
        let params = PatchParams::default();
        self.update_claim(&params).await?;
        let capacity = json!({"storage": self.size.to_string()});
        let mut patch = json!({
            "metadata": {"annotations": {OLD_CLASS: null}},
            "spec": {"storageClassName": self.class, "capacity": capacity},
        });
        // Existing roles get the new policy from the leader.
        if local.roles().is_none()
            && let Some(policy) = self.policy
        {
            patch["metadata"]["annotations"][ROLES] =
                Roles::new(local.node(), policy).text().into();
        }
        self.cluster.volumes().patch(&local.volume_name(), &params, &Patch::Merge(patch)).await?;
        let status = Patch::Merge(json!({"status": {"capacity": capacity}}));
        self.cluster.claims(self.namespace).patch_status(local.name(), &params, &status).await?;
        Ok(())
    }
}
