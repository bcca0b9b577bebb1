//! Measures the ephemeral storage of pods (writable layers, logs and emptyDirs) and checks it against their limits.

use super::rank::format_quantity;
use crate::config::KubeletConfig;
use crate::node::machine::{DiskUsage, try_disk_usage};
use crate::pod::spec::containers::{Role, specs};
use crate::pod::spec::resources::whole;
use crate::pod::volumes::disk_backed_empty_dirs;
use crate::space::layers::Layers;
use k8s_openapi::api::core::v1::{Container, Pod, Volume};
use kube::ResourceExt;
use std::collections::BTreeMap;
use std::io;

const RESOURCE: &str = "ephemeral-storage";

/// One pod's ephemeral storage usage, by container and volume name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StorageUsage {
    pub containers: BTreeMap<String, DiskUsage>,
    pub volumes: BTreeMap<String, DiskUsage>,
}

impl StorageUsage {
    /// Walks the pod's files, except its `layers`.
    pub fn measure(config: &KubeletConfig, pod: &Pod, layers: &Layers) -> io::Result<Self> {
        let uid = pod.uid().unwrap_or_default();
        let logs = config.log_dir(&pod.namespace().unwrap_or_default(), &pod.name_any(), &uid);
        let mut usage = Self::default();
        for (container, _) in specs(pod) {
            let mut used = try_disk_usage(&logs.join(&container.name))?;
            used += layers.get(&container.name).copied().unwrap_or_default();
            usage.containers.insert(container.name.clone(), used);
        }
        let volumes = config.pod_dir(&uid).join("volumes");
        for volume in disk_backed_empty_dirs(pod) {
            usage.volumes.insert(volume.name.clone(), try_disk_usage(&volumes.join(&volume.name))?);
        }
        Ok(usage)
    }

    pub fn total(&self) -> DiskUsage {
        self.containers.values().chain(self.volumes.values()).sum()
    }
}

fn size_limit(volume: &Volume) -> Option<u64> {
    positive(&volume.empty_dir.as_ref()?.size_limit.as_ref()?.0)
}

fn positive(quantity: &str) -> Option<u64> {
    whole(quantity).and_then(|bytes| u64::try_from(bytes).ok()).filter(|bytes| *bytes > 0)
}

fn limit(container: &Container) -> Option<u64> {
    positive(&container.resources.as_ref()?.limits.as_ref()?.get(RESOURCE)?.0)
}

/// A container's ephemeral storage request, which defaults to its limit.
pub fn request(container: &Container) -> u64 {
    let requests = container.resources.as_ref().and_then(|r| r.requests.as_ref());
    let own = requests.and_then(|requests| positive(&requests.get(RESOURCE)?.0));
    own.or_else(|| limit(container)).unwrap_or(0)
}

/// Whether a pod has any ephemeral storage limit.
pub fn is_limited(pod: &Pod) -> bool {
    specs(pod).any(|(container, _)| limit(container).is_some())
        || disk_backed_empty_dirs(pod).any(|volume| size_limit(volume).is_some())
}

/// The pod's total limit: the sum of its containers' limits, or the largest limit of an init container if that is
/// greater.
fn pod_limit(pod: &Pod) -> Option<u64> {
    let limits = |alone: bool| {
        let of_role = specs(pod).filter(move |(_, role)| (*role == Role::Init) == alone);
        of_role.filter_map(|(container, _)| limit(container))
    };
    let together = limits(false).sum::<u64>().max(limits(true).max().unwrap_or(0));
    (together > 0).then_some(together)
}

/// The eviction message for a pod that exceeds a limit.
pub fn excess(pod: &Pod, written: &StorageUsage) -> Option<String> {
    for volume in disk_backed_empty_dirs(pod) {
        let name = &volume.name;
        let limit = size_limit(volume);
        let used = written.volumes.get(name).map_or(0, |usage| usage.bytes);
        if let Some(limit) = limit.filter(|limit| used > *limit) {
            let limit = format_quantity(limit);
            return Some(format!(
                "Usage of EmptyDir volume \"{name}\" exceeds the limit \"{limit}\". "
            ));
        }
    }
    if let Some(limit) = pod_limit(pod).filter(|limit| written.total().bytes > *limit) {
        let limit = format_quantity(limit);
        return Some(format!(
            "Pod ephemeral local storage usage exceeds the total limit of containers {limit}. "
        ));
    }
    specs(pod).find_map(|(container, _)| {
        let name = &container.name;
        let used = written.containers.get(name).map_or(0, |usage| usage.bytes);
        let limit = format_quantity(limit(container).filter(|limit| used > *limit)?);
        Some(format!("Container {name} exceeded its local ephemeral storage limit \"{limit}\". "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const MIB: u64 = 1 << 20;

    fn pod() -> Pod {
        let limited = |name: &str, limit: &str| json!({"name": name, "resources": {"limits": {"ephemeral-storage": limit}}});
        serde_json::from_value(
            json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": {
            "containers": [limited("a", "10Mi"), limited("b", "20Mi")],
            "volumes": [
                {"name": "small", "emptyDir": {"sizeLimit": "5Mi"}},
                {"name": "memory", "emptyDir": {"sizeLimit": "1Mi", "medium": "Memory"}},
                {"name": "free", "emptyDir": {}},
            ]}}),
        )
        .unwrap()
    }

    #[test]
    fn eviction_message_names_the_exceeded_limit() {
        let message = |a: u64, b: u64, small: u64, free: u64| {
            let of = |list: &[(&str, u64)]| {
                let taken = |mib: u64| DiskUsage { bytes: mib * MIB, inodes: 1 };
                list.iter().map(|(name, mib)| ((*name).to_owned(), taken(*mib))).collect()
            };
            let written = StorageUsage {
                containers: of(&[("a", a), ("b", b)]),
                volumes: of(&[("small", small), ("free", free)]),
            };
            excess(&pod(), &written)
        };
        assert_eq!(message(10, 10, 5, 5), None);
        let expected = "Usage of EmptyDir volume \"small\" exceeds the limit \"5Mi\". ";
        assert_eq!(message(0, 0, 6, 0).as_deref(), Some(expected));
        let expected =
            "Pod ephemeral local storage usage exceeds the total limit of containers 30Mi. ";
        assert_eq!(message(0, 0, 0, 31).as_deref(), Some(expected));
        let expected = "Container a exceeded its local ephemeral storage limit \"10Mi\". ";
        assert_eq!(message(11, 0, 0, 0).as_deref(), Some(expected));
        assert!(is_limited(&pod()) && !is_limited(&Pod::default()));
    }

    #[test]
    fn disk_usage_includes_layers_logs_and_empty_dirs() {
        let dir = tempfile::tempdir().unwrap();
        let config = KubeletConfig { data_dir: dir.path().to_owned(), ..KubeletConfig::default() };
        let logs = config.log_dir("n", "p", "u");
        let volume = config.pod_dir("u").join("volumes/free");
        for subdir in [logs.join("a"), volume.clone()] {
            std::fs::create_dir_all(&subdir).unwrap();
            std::fs::write(subdir.join("file"), vec![1; 2 * MIB as usize]).unwrap();
        }
        let layers = [("b".to_owned(), DiskUsage { bytes: 3 * MIB, inodes: 0 })].into();
        let written = StorageUsage::measure(&config, &pod(), &layers).unwrap();
        assert!(
            written.containers["a"].bytes >= 2 * MIB && written.volumes["free"].bytes >= 2 * MIB
        );
        assert_eq!(written.containers["b"].bytes, 3 * MIB);
        assert_eq!((written.volumes["small"], written.total().inodes), (DiskUsage::default(), 2));
    }
}
