//! What a pod's claims require of a node.
//!
//! [`Needs::of`] classifies the claims once per pod. A bound claim needs a node that matches its volume's node
//! affinity. A `WaitForFirstConsumer` claim needs a matching available volume on the node, or a class that can
//! provision one. Any other claim makes the pod unschedulable on all nodes. [`Needs::on`] then checks each node.

use super::reason::NoVolume;
use super::{Choice, Volume, Volumes, size};
use crate::node::NodeState;
use crate::pod::{PodClaim, PodInfo};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, TopologySelectorTerm};
use k8s_openapi::api::storage::v1::{CSIStorageCapacity, StorageClass};
use rkube_api::claims::{
    BIND_COMPLETED, LOCAL_PROVISIONER, NO_PROVISIONER, SWITCHING, check_is_restored, check_owner,
    class_of_claim, preference_key, suits, volume_name,
};
use rkube_api::extensions::standby;
use rkube_api::object::typed::annotation;
use rkube_api::quantity::Quantity;
use rkube_api::selector::LabelSelector;
use rkube_runtime::ObjectKey;
use std::collections::HashMap;
use std::sync::Arc;

/// The claims of a pod, none of which rules out all nodes.
#[derive(Debug, Default)]
pub(crate) struct Needs {
    bound: Vec<BoundClaim>,
    /// Smallest first, so that large volumes remain for large claims.
    open: Vec<UnboundClaim>,
    /// Bytes of local volumes that other claims are about to provision, per node.
    pending_bytes: HashMap<Arc<str>, i64>,
}

#[derive(Debug)]
struct BoundClaim {
    claim: Arc<str>,
    volume: Result<Arc<Volume>, Arc<str>>,
}

/// An unbound `WaitForFirstConsumer` claim.
#[derive(Debug)]
struct UnboundClaim {
    key: Arc<ObjectKey>,
    uid: Arc<str>,
    name: Arc<str>,
    size: i64,
    class: Arc<StorageClass>,
    /// The node on which its volume is being provisioned.
    node: Option<Arc<str>>,
    /// The volume that is already pre-bound or promised to the claim.
    prebound: Option<Arc<Volume>>,
    /// Available volumes that match the claim, best first.
    candidates: Vec<Arc<Volume>>,
    /// The CSIStorageCapacity objects of its class, if the driver publishes them.
    capacities: Option<Vec<Arc<CSIStorageCapacity>>>,
}

impl Needs {
    /// Classifies the pod's claims. Fails if they rule out all nodes.
    pub fn of(
        pod: &PodInfo,
        volumes: &Volumes,
        is_node: impl Fn(&str) -> bool,
    ) -> Result<Self, NoVolume> {
        let nowhere = |why: String| NoVolume::Nowhere(why.into());
        let mut needs = Needs::default();
        let mut immediate = Vec::new();
        for one in &pod.claims {
            let claim = usable(pod, one, volumes).map_err(nowhere)?;
            let name: Arc<str> = one.key.name.as_str().into();
            if is_bound(claim) {
                let volume = volumes.volume(volume_name(claim)).cloned();
                if volume.as_ref().is_some_and(|volume| {
                    !annotation(&volume.object.metadata, SWITCHING).is_empty()
                }) {
                    return Err(nowhere(format!(
                        "the data of claim {name} is being restored or moved"
                    )));
                }
                let volume = volume.ok_or_else(|| volume_name(claim).into());
                needs.bound.push(BoundClaim { claim: name, volume });
                continue;
            }
            match volumes.class(claim).filter(|class| waits(class) && volume_name(claim).is_empty())
            {
                Some(class) => {
                    needs.open.push(UnboundClaim::of(one, claim, class, volumes, &is_node))
                }
                None => immediate.push(unbound(claim, volumes)),
            }
        }
        if !immediate.is_empty() {
            let claims = immediate.join(", ");
            return Err(nowhere(format!(
                "pod has unbound immediate PersistentVolumeClaims ({claims})"
            )));
        }
        if needs.open.iter().any(|open| open.class.provisioner == LOCAL_PROVISIONER) {
            needs.pending_bytes = volumes.pending_bytes();
        }
        needs.open.sort_by_key(|open| open.size);
        Ok(needs)
    }

    /// Chooses a volume on the node for each unbound claim.
    pub fn on(&self, node: &NodeState) -> Result<Vec<Choice>, NoVolume> {
        for bound in &self.bound {
            let claim = bound.claim.clone();
            match &bound.volume {
                Ok(volume) if volume.reaches(node) => {}
                Ok(volume) => {
                    return Err(NoVolume::NodeAffinityConflict {
                        claim,
                        volume: volume.name.clone(),
                    });
                }
                Err(volume) => return Err(NoVolume::Gone { claim, volume: volume.clone() }),
            }
        }
        let mut choices: Vec<Choice> = Vec::with_capacity(self.open.len());
        let mut pending = self.pending_bytes.get(&node.name).copied().unwrap_or(0);
        for open in &self.open {
            let volume = open.find(node, &choices)?;
            if volume.is_none() {
                open.check_provisioning(node, &mut pending)?;
            }
            choices.push(Choice { claim: open.key.clone(), uid: open.uid.clone(), volume });
        }
        Ok(choices)
    }
}

impl UnboundClaim {
    fn of(
        one: &PodClaim,
        claim: &PersistentVolumeClaim,
        class: &Arc<StorageClass>,
        volumes: &Volumes,
        is_node: impl Fn(&str) -> bool,
    ) -> Self {
        let prebound = volumes.prebound_volume(&one.key, claim).cloned();
        // Ignore a selected node that no longer exists.
        let node = volumes.node_of(&one.key).filter(|node| is_node(node)).map(Into::into);
        let candidates = match (&prebound, &node) {
            (None, None) => matching_volumes(volumes, claim),
            _ => Vec::new(),
        };
        let driver = &class.provisioner;
        let of_class = |capacity: &&Arc<CSIStorageCapacity>| {
            Some(&*capacity.storage_class_name) == class.metadata.name.as_deref()
        };
        let capacities = volumes
            .reports_capacity(driver)
            .then(|| volumes.capacities.values().filter(of_class).cloned().collect());
        UnboundClaim {
            key: one.key.clone(),
            uid: claim.metadata.uid.as_deref().unwrap_or("").into(),
            name: one.key.name.as_str().into(),
            size: size(claim),
            class: class.clone(),
            node,
            prebound,
            candidates,
            capacities,
        }
    }

    /// The existing volume that the claim gets on the node, or `None` if one has to be provisioned.
    fn find(&self, node: &NodeState, others: &[Choice]) -> Result<Option<Arc<str>>, NoVolume> {
        let claim = self.name.clone();
        if let Some(prebound) = &self.prebound {
            return if prebound.reaches(node) {
                Ok(Some(prebound.name.clone()))
            } else {
                Err(NoVolume::NodeAffinityConflict { claim, volume: prebound.name.clone() })
            };
        }
        if let Some(elsewhere) = self.node.as_ref().filter(|making| **making != node.name) {
            return Err(NoVolume::Elsewhere { claim, node: elsewhere.clone() });
        }
        let taken =
            |volume: &Volume| others.iter().any(|o| o.volume.as_ref() == Some(&volume.name));
        let mut good =
            self.candidates.iter().filter(|volume| !taken(volume) && volume.reaches(node));
        Ok(good.next().map(|volume| volume.name.clone()))
    }

    /// Checks that a volume can be provisioned on the node on top of the `pending` bytes. For a local volume, adds the
    /// claim's size to `pending`.
    fn check_provisioning(&self, node: &NodeState, pending: &mut i64) -> Result<(), NoVolume> {
        if self.node.is_some() {
            // Provisioning was already requested, so the provisioner decides.
            return Ok(());
        }
        let claim = self.name.clone();
        let mut requested = self.size;
        let class: Arc<str> = self.class.metadata.name.as_deref().unwrap_or("").into();
        let provisioner = self.class.provisioner.as_str();
        if provisioner.is_empty() || provisioner == NO_PROVISIONER {
            return Err(NoVolume::NoMatchingVolume { claim, class });
        }
        let allowed = self.class.allowed_topologies.as_deref().unwrap_or_default();
        if !allowed.is_empty() && !allowed.iter().any(|term| is_allowed(term, node)) {
            return Err(NoVolume::TopologyNotAllowed { claim, class });
        }
        if standby::Policy::of(&self.class).is_some() {
            if !node.labels.contains_key(standby::NODE_LABEL) {
                return Err(NoVolume::StandbyUnsupported { class });
            }
            requested =
                standby::image_size(requested.unsigned_abs()).try_into().unwrap_or(i64::MAX);
        }
        if provisioner == LOCAL_PROVISIONER {
            let free = node.volume_capacity.map(|total| total.saturating_sub(*pending));
            *pending = pending.saturating_add(requested);
            return match free {
                Some(free) if free >= requested => Ok(()),
                _ => Err(NoVolume::InsufficientCapacity { claim, wants: requested, free }),
            };
        }
        let Some(capacities) = &self.capacities else { return Ok(()) };
        let there = capacities.iter().filter(|capacity| is_accessible(capacity, node));
        let free = there.filter_map(|capacity| largest(capacity)).max();
        match free {
            Some(free) if free >= requested => Ok(()),
            _ => Err(NoVolume::InsufficientCapacity { claim, wants: requested, free }),
        }
    }
}

/// The claim, if the pod can use it at all. The error messages are upstream's, where it has the same check.
fn usable<'v>(
    pod: &PodInfo,
    one: &PodClaim,
    volumes: &'v Volumes,
) -> Result<&'v Arc<PersistentVolumeClaim>, String> {
    let name = &one.key.name;
    let Some(claim) = volumes.claim(&one.key) else {
        return Err(if one.is_own {
            format!(
                "waiting for ephemeral volume controller to create the persistentvolumeclaim {name:?}"
            )
        } else {
            format!("persistentvolumeclaim {name:?} not found")
        });
    };
    let phase = claim.status.as_ref().and_then(|status| status.phase.as_deref());
    if phase == Some("Lost") {
        let volume = volume_name(claim);
        return Err(format!(
            "persistentvolumeclaim {name:?} bound to non-existent persistentvolume {volume:?}"
        ));
    }
    if claim.metadata.deletion_timestamp.is_some() {
        return Err(format!("persistentvolumeclaim {name:?} is being deleted"));
    }
    if one.is_own {
        check_owner(claim, &pod.key.to_string(), &pod.uid)?;
    }
    check_is_restored(claim)?;
    Ok(claim)
}

/// Whether the binding of the claim is complete.
pub(crate) fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    let annotations = claim.metadata.annotations.as_ref();
    !volume_name(claim).is_empty()
        && annotations.is_some_and(|all| all.contains_key(BIND_COMPLETED))
}

/// Whether the class uses `WaitForFirstConsumer`.
fn waits(class: &StorageClass) -> bool {
    class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
}

/// Describes an unbound `Immediate` claim and what it may be waiting for.
fn unbound(claim: &PersistentVolumeClaim, volumes: &Volumes) -> String {
    let name = claim.metadata.name.as_deref().unwrap_or("");
    match (volume_name(claim), class_of_claim(claim)) {
        ("", None | Some("")) => format!("{name} has no storage class"),
        ("", Some(class)) if volumes.class(claim).is_none() => {
            format!("{name}: storage class {class} not found")
        }
        ("", Some(_)) => name.to_owned(),
        (volume, _) => format!("{name} is waiting for volume {volume}"),
    }
}

/// Available volumes that match the claim, in the binder's order of preference.
fn matching_volumes(volumes: &Volumes, claim: &PersistentVolumeClaim) -> Vec<Arc<Volume>> {
    let free = volumes.free().filter(|volume| suits(&volume.object, claim));
    let mut matching: Vec<Arc<Volume>> = free.cloned().collect();
    matching.sort_by_cached_key(|volume| preference_key(&volume.object));
    matching
}

fn is_allowed(term: &TopologySelectorTerm, node: &NodeState) -> bool {
    let mut all = term.match_label_expressions.iter().flatten();
    all.all(|label| node.labels.get(&label.key).is_some_and(|value| label.values.contains(value)))
}

fn is_accessible(capacity: &CSIStorageCapacity, node: &NodeState) -> bool {
    let selector = capacity.node_topology.as_ref().map(LabelSelector::from_typed);
    selector.and_then(Result::ok).is_some_and(|selector| selector.matches(&*node.labels))
}

/// The size of the largest volume that can be provisioned from this capacity.
fn largest(capacity: &CSIStorageCapacity) -> Option<i64> {
    let limit = capacity.maximum_volume_size.as_ref().or(capacity.capacity.as_ref())?;
    Quantity::parse(&limit.0).ok().map(|limit| limit.value())
}
