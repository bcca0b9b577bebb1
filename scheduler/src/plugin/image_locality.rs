//! The ImageLocality plugin: prefers nodes that already have the pod's images.

use super::interface::Plugin;
use crate::images::Name;
use crate::node::NodeState;
use crate::pod::PodInfo;
use crate::snapshot::Snapshot;

/// Below this size, pulling is so fast that the score is 0.
const MIN_BYTES: i64 = 23 << 20;
/// The size per image at which the score saturates.
const MAX_BYTES: i64 = 1000 << 20;

/// Prefers nodes that have the pod's large images. Empty if no node could score.
#[derive(Clone, Debug, Default)]
pub struct ImageLocality {
    /// Each image with the score that it adds on a node that has it.
    images: Vec<(Name, i64)>,
}

impl Plugin for ImageLocality {
    type Reason = !;
    const WEIGHT: i64 = 1;
    const NORMALIZE: bool = false;

    fn prepare(pod: &PodInfo, snapshot: &Snapshot) -> Self {
        let worth = |name: &Name| snapshot.images().worth(*name, snapshot.known());
        let all: i64 = pod.images.iter().map(worth).sum();
        if all > MIN_BYTES {
            let images = pod.images.iter().map(|name| (*name, worth(name))).collect();
            ImageLocality { images }
        } else {
            ImageLocality::default()
        }
    }

    // Inlined, since for most pods there is nothing to do.
    #[inline]
    fn score(&self, _pod: &PodInfo, node: &NodeState) -> i64 {
        if self.images.is_empty() { 0 } else { self.found(node) }
    }
}

impl ImageLocality {
    fn found(&self, node: &NodeState) -> i64 {
        let there = self.images.iter().filter(|(name, _)| node.images.binary_search(name).is_ok());
        let most = MAX_BYTES * self.images.len() as i64;
        let bytes = there.map(|(_, worth)| worth).sum::<i64>().clamp(MIN_BYTES, most);
        100 * (bytes - MIN_BYTES) / (most - MIN_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::info;
    use crate::snapshot::tests as fixture;
    use serde_json::json;

    #[test]
    fn nodes_with_large_widespread_images_score_higher() {
        let mut s = Snapshot::default();
        for (name, image, mib) in
            [("a", "large:1", 800), ("b", "large:1", 800), ("c", "small:1", 20)]
        {
            let mut node = fixture::node(name, "4");
            node["status"]["images"] =
                json!([{"names": [format!("docker.io/library/{image}")], "sizeBytes": mib << 20}]);
            fixture::set(&mut s, node.clone());
            s.set_images(&serde_json::from_value(node).unwrap());
        }
        let score = |image: &str, node: &str| {
            let mut pod = fixture::pod("p", "1");
            pod["spec"]["containers"][0]["image"] = image.into();
            let pod = info(pod);
            ImageLocality::prepare(&pod, &s).score(&pod, s.node(node).unwrap())
        };
        // Two of the three nodes have the image, so its 800 MiB count as 533 MiB.
        assert_eq!(
            (score("large:1", "a"), score("large:1", "c")),
            (100 * (533 - 23) / (1000 - 23), 0)
        );
        assert_eq!((score("small:1", "c"), score("other:1", "a")), (0, 0));
        s.remove_node("a");
        assert_eq!(s.images().worth(info_name("large:1"), 1), 800 << 20);
    }

    fn info_name(image: &str) -> Name {
        let mut pod = fixture::pod("p", "1");
        pod["spec"]["containers"][0]["image"] = image.into();
        info(pod).images[0]
    }
}
