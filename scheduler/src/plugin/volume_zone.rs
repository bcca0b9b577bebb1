//! The VolumeZone plugin: matches the zone and region labels of volumes, such as cloud disks, against nodes.

use super::interface::Plugin;
use crate::node::NodeState;
use crate::pod::PodInfo;
use crate::reason::{ClusterEvents, Explain, Summary};
use crate::snapshot::Snapshot;
use crate::volumes::Volume;
use rkube_api::claims::volume_name;
use std::fmt;
use std::sync::Arc;

/// Each label with its deprecated name.
const LABELS: [(&str, &str); 2] = [
    ("topology.kubernetes.io/zone", "failure-domain.beta.kubernetes.io/zone"),
    ("topology.kubernetes.io/region", "failure-domain.beta.kubernetes.io/region"),
];
/// Separates the zones in the label of a multi-zone volume.
const SEPARATOR: &str = "__";

/// Rejects a node that is in another zone or region than a volume of the pod. Nodes with neither label are accepted.
#[derive(Clone, Debug, Default)]
pub struct VolumeZone {
    volumes: Vec<Arc<Volume>>,
}

/// The volume is in another zone or region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OtherZone {
    pub volume: Arc<str>,
    /// The volume's zones or regions.
    pub zones: Arc<str>,
}

impl Plugin for VolumeZone {
    type Reason = OtherZone;

    fn prepare(pod: &PodInfo, snapshot: &Snapshot) -> Self {
        let volumes = snapshot.volumes();
        let of_claims = pod.claims.iter().filter_map(|claim| {
            let volume = volumes.volume(volume_name(volumes.claim(&claim.key)?))?;
            LABELS.iter().any(|names| zones(volume, *names).is_some()).then(|| volume.clone())
        });
        VolumeZone { volumes: of_claims.collect() }
    }

    #[inline]
    fn filter(&self, _pod: &PodInfo, node: &NodeState) -> Result<(), OtherZone> {
        if self.volumes.is_empty() { Ok(()) } else { self.check(node) }
    }

    #[inline]
    fn is_local(&self) -> bool {
        self.volumes.is_empty()
    }
}

impl VolumeZone {
    #[cold]
    fn check(&self, node: &NodeState) -> Result<(), OtherZone> {
        let place = |(new, old): (&str, &str)| node.labels.get(new).or(node.labels.get(old));
        if LABELS.iter().all(|names| place(*names).is_none()) {
            return Ok(());
        }
        for volume in &self.volumes {
            for names in LABELS {
                let Some(zones) = zones(volume, names) else { continue };
                if !place(names).is_some_and(|here| zones.split(SEPARATOR).any(|zone| zone == here))
                {
                    return Err(OtherZone { volume: volume.name.clone(), zones: zones.into() });
                }
            }
        }
        Ok(())
    }
}

fn zones<'v>(volume: &'v Volume, (new, old): (&str, &str)) -> Option<&'v str> {
    let labels = volume.object.metadata.labels.as_ref()?;
    labels.get(new).or(labels.get(old)).map(String::as_str)
}

impl Explain for OtherZone {
    fn summarize(&self, summary: &mut Summary) {
        summary.count("node(s) had no available volume zone");
    }

    fn helped_by(&self) -> ClusterEvents {
        ClusterEvents::NODE_CHANGED.or(ClusterEvents::VOLUMES_CHANGED)
    }
}

impl fmt::Display for OtherZone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "volume {} is in {}", self.volume, self.zones.replace(SEPARATOR, " and "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::info;
    use crate::snapshot::tests as fixture;
    use crate::volumes::tests::{bound, set_claim, set_volume, using, volume};
    use serde_json::json;

    #[test]
    fn the_node_must_be_in_the_zone_of_the_volume() {
        let mut s = Snapshot::default();
        for (name, labels) in [
            ("a", json!({"topology.kubernetes.io/zone": "a"})),
            ("b", json!({"failure-domain.beta.kubernetes.io/zone": "b"})),
            ("c", json!({"topology.kubernetes.io/zone": "c"})),
            ("r", json!({"topology.kubernetes.io/region": "r"})),
            ("none", json!({})),
        ] {
            let mut node = fixture::node(name, "4");
            node["metadata"]["labels"] = labels;
            fixture::set(&mut s, node);
        }
        set_claim(&mut s, bound("data", "1Gi", "disk", "v"));
        let mut object = volume("v", "1Gi", "disk");
        object["metadata"]["labels"] = json!({"topology.kubernetes.io/zone": "a__b"});
        set_volume(&mut s, object);
        let pod = info(using("p", &["data"]));
        let zone = VolumeZone::prepare(&pod, &s);
        let fits = |node: &str| zone.filter(&pod, s.node(node).unwrap());
        for valid in ["a", "b", "none"] {
            assert_eq!(fits(valid), Ok(()), "{valid}");
        }
        assert_eq!(fits("c").unwrap_err().to_string(), "volume v is in a and b");
        assert!(fits("r").is_err(), "it has only a region label");
    }
}
