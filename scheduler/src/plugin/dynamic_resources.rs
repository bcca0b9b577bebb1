//! The DynamicResources plugin: allocated claims must be usable from the node, and unallocated ones must find free
//! devices there.

use super::interface::Plugin;
use crate::devices::claim::Reservation;
use crate::devices::needs::Needs;
use crate::devices::reason::NoDevices;
use crate::node::NodeState;
use crate::pod::PodInfo;
use crate::snapshot::Snapshot;
use std::rc::Rc;

/// Rejects a node that cannot satisfy the pod's resource claims. `None` for a pod without any.
#[derive(Clone, Debug, Default)]
pub struct DynamicResources(Option<Rc<Result<Needs, NoDevices>>>);

impl DynamicResources {
    /// The existing or new allocations of the claims on the node. Kept out of the hot loop over nodes, because most
    /// pods have no claims.
    #[cold]
    pub(crate) fn on(&self, node: &NodeState) -> Result<Vec<Reservation>, NoDevices> {
        let Some(needs) = self.0.as_deref() else { return Ok(Vec::new()) };
        needs.as_ref().map_err(Clone::clone)?.on(node)
    }
}

impl Plugin for DynamicResources {
    type Reason = NoDevices;

    fn prepare(pod: &PodInfo, snapshot: &Snapshot) -> Self {
        let needs = || Needs::of(pod, snapshot.devices().clone()).into();
        DynamicResources((!pod.resource_claims.is_empty()).then(needs))
    }

    fn pre_filter_failure(&self) -> Option<NoDevices> {
        self.0.as_deref()?.as_ref().map_or_else(|error| Some(error.clone()), Needs::selector_error)
    }

    #[inline]
    fn filter(&self, _pod: &PodInfo, node: &NodeState) -> Result<(), NoDevices> {
        if self.0.is_none() { Ok(()) } else { self.on(node).map(drop) }
    }

    #[inline]
    fn is_local(&self) -> bool {
        self.0.is_none()
    }
}
