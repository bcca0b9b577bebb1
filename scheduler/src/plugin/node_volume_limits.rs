//! The NodeVolumeLimits plugin: enforces the limit on attached volumes per CSI driver.

use super::interface::Plugin;
use crate::node::NodeState;
use crate::pod::PodInfo;
use crate::reason::{ClusterEvents, Explain, Summary};
use crate::snapshot::Snapshot;
use crate::volumes::Volumes;
use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

/// Rejects a node on which the pod's volumes would exceed a driver's limit (the `CSINode`'s `allocatable.count`).
/// `None` for a pod without CSI volumes.
#[derive(Clone, Debug, Default)]
pub struct NodeVolumeLimits(Option<Arc<Volumes>>);

/// The node would have too many volumes of a driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TooMany {
    pub driver: Arc<str>,
    /// The number of volumes that the node would have with the pod.
    pub would_be: usize,
    pub limit: usize,
}

impl Plugin for NodeVolumeLimits {
    type Reason = TooMany;

    fn prepare(pod: &PodInfo, snapshot: &Snapshot) -> Self {
        let volumes = snapshot.volumes();
        let counts = pod.claims.iter().any(|claim| volumes.attachment(&claim.key).is_some());
        NodeVolumeLimits(counts.then(|| snapshot.shared_volumes()))
    }

    #[inline]
    fn filter(&self, pod: &PodInfo, node: &NodeState) -> Result<(), TooMany> {
        match &self.0 {
            None => Ok(()),
            Some(volumes) => check(volumes, pod, node),
        }
    }

    #[inline]
    fn is_local(&self) -> bool {
        self.0.is_none()
    }
}

#[cold]
fn check(volumes: &Volumes, pod: &PodInfo, node: &NodeState) -> Result<(), TooMany> {
    let Some(csi) = volumes.csi_node(&node.name) else { return Ok(()) };
    // Fast path: most nodes are far from any limit, as this upper bound shows (it may count a volume twice).
    let at_most: usize = node.pods.values().map(|other| other.claims.len()).sum();
    let at_most = at_most + pod.claims.len();
    for driver in &csi.spec.drivers {
        let count = driver.allocatable.as_ref().and_then(|allocatable| allocatable.count);
        let Some(limit) = count.and_then(|count| usize::try_from(count).ok()) else { continue };
        if at_most <= limit {
            continue;
        }
        let others = node.pods.values().flat_map(|other| attached(volumes, other, &driver.name));
        let mut all: HashSet<&str> = others.collect();
        let before = all.len();
        all.extend(attached(volumes, pod, &driver.name));
        // A node that is already over the limit still accepts a pod that adds no new volume.
        if all.len() > before && all.len() > limit {
            let driver = driver.name.as_str().into();
            return Err(TooMany { driver, would_be: all.len(), limit });
        }
    }
    Ok(())
}

/// The pod's volumes of a driver.
fn attached<'v>(
    volumes: &'v Volumes,
    pod: &PodInfo,
    driver: &str,
) -> impl Iterator<Item = &'v str> {
    let all = pod.claims.iter().filter_map(|claim| volumes.attachment(&claim.key));
    all.filter(move |(name, _)| *name == driver).map(|(_, volume)| volume)
}

impl Explain for TooMany {
    fn summarize(&self, summary: &mut Summary) {
        summary.count("node(s) exceed max volume count");
    }

    fn helped_by(&self) -> ClusterEvents {
        ClusterEvents::POD_REMOVED.or(ClusterEvents::VOLUMES_CHANGED)
    }
}

impl fmt::Display for TooMany {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TooMany { driver, would_be, limit } = self;
        write!(f, "would have {would_be} volumes of {driver}, limit is {limit}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::info;
    use crate::snapshot::tests as fixture;
    use crate::volumes::tests::{bound, claim, class, set_claim, set_volume, using, volume};
    use serde_json::json;

    #[test]
    fn a_shared_volume_is_counted_once() {
        let mut s = Snapshot::default();
        fixture::set(&mut s, fixture::node("n", "4"));
        class(&mut s, "disk", json!({"provisioner": "csi.example.com"}));
        let drivers =
            json!([{"name": "csi.example.com", "nodeID": "n", "allocatable": {"count": 2}}]);
        let csi = json!({"metadata": {"name": "n"}, "spec": {"drivers": drivers}});
        s.volumes_mut().set_csi_node("n", Some(serde_json::from_value(csi).unwrap()));
        for i in 0..3 {
            set_claim(&mut s, bound(&format!("c{i}"), "1Gi", "disk", &format!("v{i}")));
            let mut object = volume(&format!("v{i}"), "1Gi", "disk");
            object["spec"]["csi"] =
                json!({"driver": "csi.example.com", "volumeHandle": format!("h{i}")});
            set_volume(&mut s, object);
        }
        set_claim(&mut s, claim("new", "1Gi", "disk"));
        let fits = |s: &Snapshot, claims: &[&str]| {
            let pod = info(using("p", claims));
            NodeVolumeLimits::prepare(&pod, s).filter(&pod, s.node("n").unwrap())
        };
        assert_eq!(fits(&s, &["c0", "new"]), Ok(()));
        assert!(fits(&s, &["c0", "c1", "new"]).is_err());
        s.place(info(using("a", &["c0", "c1"])), "n");
        assert_eq!(fits(&s, &["c0", "c1"]), Ok(()), "they are attached already");
        let reason = fits(&s, &["new"]).unwrap_err();
        assert_eq!(reason.to_string(), "would have 3 volumes of csi.example.com, limit is 2");
        s.remove_pod("a");
        assert_eq!(fits(&s, &["new"]), Ok(()));
    }
}
