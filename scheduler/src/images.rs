//! The images on nodes, for the ImageLocality score.
//!
//! A node reports up to fifty images with several names each. Names are stored as hashes: thousands of nodes cost a few
//! megabytes, and a collision only affects a score.

use k8s_openapi::api::core::v1::{ContainerImage, PodSpec};
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The hash of an image name.
pub type Name = u64;

/// The size of each image and the number of nodes that have it.
#[derive(Debug, Default)]
pub struct Images(HashMap<Name, ImageState>);

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct ImageState {
    size: i64,
    nodes: i64,
}

impl Images {
    /// Replaces a node's images, and returns the new names, sorted.
    pub fn replace(&mut self, before: &[Name], now: &[ContainerImage]) -> Box<[Name]> {
        let mut names: Vec<(Name, i64)> = Vec::new();
        for image in now {
            let size = image.size_bytes.unwrap_or(0);
            names.extend(image.names.iter().flatten().map(|name| (hashed(name), size)));
        }
        names.sort_unstable();
        names.dedup_by_key(|(name, _)| *name);
        for (name, size) in &names {
            let spread = self.0.entry(*name).or_default();
            *spread = ImageState { size: *size, nodes: spread.nodes + 1 };
        }
        for name in before {
            if let Some(spread) = self.0.get_mut(name) {
                spread.nodes -= 1;
                if spread.nodes == 0 {
                    self.0.remove(name);
                }
            }
        }
        names.into_iter().map(|(name, _)| name).collect()
    }

    /// An image's size in bytes, scaled by the fraction of `nodes` that have it. Otherwise the first node that pulls a
    /// large image would get all its pods.
    pub fn worth(&self, name: Name, nodes: usize) -> i64 {
        let worth = |spread: &ImageState| {
            let share = spread.nodes as f64 / nodes.max(1) as f64;
            (spread.size as f64 * share) as i64
        };
        self.0.get(&name).map_or(0, worth)
    }
}

/// The images of a pod's containers and image volumes.
pub fn of_pod(spec: &PodSpec) -> Box<[Name]> {
    let containers = spec.init_containers.iter().flatten().chain(&spec.containers);
    let containers = containers.filter_map(|container| container.image.as_deref());
    let volumes = spec.volumes.iter().flatten().filter_map(|volume| volume.image.as_ref());
    let volumes = volumes.filter_map(|image| image.reference.as_deref());
    containers.chain(volumes).map(hashed).collect()
}

/// Hashes the normalized name, with the default registry, namespace and tag filled in.
fn hashed(name: &str) -> Name {
    let mut hasher = DefaultHasher::new();
    let is_host = |part: &str| part.contains(['.', ':']) || part == "localhost";
    match name.split_once('/') {
        Some((host, _)) if is_host(host) => {}
        Some(_) => "docker.io/".chars().for_each(|c| c.hash(&mut hasher)),
        None => "docker.io/library/".chars().for_each(|c| c.hash(&mut hasher)),
    }
    name.chars().for_each(|c| c.hash(&mut hasher));
    let last = name.rsplit('/').next().unwrap_or_default();
    if !last.contains([':', '@']) {
        ":latest".chars().for_each(|c| c.hash(&mut hasher));
    }
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_and_full_image_names_are_equal() {
        for (short, full) in [
            ("web", "docker.io/library/web:latest"),
            ("shop/web:1", "docker.io/shop/web:1"),
            ("host:5000/web", "host:5000/web:latest"),
            ("web@sha256:00", "docker.io/library/web@sha256:00"),
        ] {
            assert_eq!(hashed(short), hashed(full), "{short}");
        }
        assert_ne!(hashed("web:1"), hashed("web:2"));
    }

    #[test]
    fn image_score_scales_with_the_nodes_that_have_it() {
        let image = |names: &[&str], size| ContainerImage {
            names: Some(names.iter().map(ToString::to_string).collect()),
            size_bytes: Some(size),
        };
        let mut images = Images::default();
        let web = [image(&["docker.io/library/web:1", "docker.io/library/web@sha256:00"], 100)];
        let first = images.replace(&[], &web);
        let second = images.replace(&[], &web);
        assert_eq!((first.len(), &first), (2, &second));
        assert_eq!(images.worth(hashed("web:1"), 4), 50);
        assert_eq!(images.replace(&first, &web), first, "reported again");
        assert_eq!(images.worth(hashed("web:1"), 4), 50);
        assert_eq!(images.replace(&first, &[]).len(), 0);
        assert_eq!(images.worth(hashed("web:1"), 4), 25);
        images.replace(&second, &[]);
        assert!(images.0.is_empty());
    }
}
