//! Usage statistics of claim volumes. CSI drivers report their own. Network filesystems are skipped, because their
//! server may not respond.

use crate::context::Context;
use crate::host::mounts::kind_of;
use crate::pod::volumes::source_path;
use futures::future::join_all;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use nix::sys::statvfs::statvfs;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use rkube_api::claims::claim_name;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// Local filesystems, on which `statvfs` does not depend on a server.
const LOCAL_FILESYSTEMS: [&str; 4] = ["btrfs", "ext4", "tmpfs", "xfs"];

/// Total, free and used bytes or inodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Amount {
    pub total: u64,
    pub free: u64,
    pub used: u64,
}

/// The usage of a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VolumeUsage {
    pub bytes: Option<Amount>,
    pub inodes: Option<Amount>,
    /// The volume's abnormal condition, if any; the outer `None` if health is not reported.
    pub abnormal: Option<Option<String>>,
}

impl VolumeUsage {
    /// Measures a local filesystem.
    fn measure(path: &Path) -> Option<Self> {
        let kind = kind_of(path).ok()??;
        let stat = LOCAL_FILESYSTEMS.contains(&&*kind).then(|| statvfs(path).ok())??;
        let unit = stat.fragment_size();
        let amount = |total: u64, free: u64, available: u64, unit: u64| Amount {
            total: total * unit,
            free: available * unit,
            used: total.saturating_sub(free) * unit,
        };
        Some(Self {
            bytes: Some(amount(stat.blocks(), stat.blocks_free(), stat.blocks_available(), unit)),
            inodes: Some(amount(stat.files(), stat.files_free(), stat.files_available(), 1)),
            abnormal: None,
        })
    }
}

/// A pod's volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Volume {
    pub pod: String,
    pub namespace: String,
    pub name: String,
    /// The claim's name; `None` for an inline volume.
    pub claim: Option<String>,
    pub usage: VolumeUsage,
}

/// Measures the volumes of all pods.
pub async fn volumes(context: &Context) -> Vec<Volume> {
    let look = async |pod: Arc<Pod>| {
        let uid = pod.uid().unwrap_or_default();
        let from_drivers = context.csi.usage(&uid).await.into_iter().collect();
        of_pod(&pod, &context.config.pod_dir(&uid), from_drivers)
    };
    // Concurrently, so that an unresponsive driver costs one timeout instead of one per pod.
    join_all(context.known.all().into_iter().map(look)).await.into_iter().flatten().collect()
}

fn of_pod(pod: &Pod, dir: &Path, mut from_drivers: BTreeMap<String, VolumeUsage>) -> Vec<Volume> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let found = volumes.filter_map(|volume| {
        let claim = claim_name(&pod.metadata, volume);
        let look = || claim.as_ref().and_then(|_| VolumeUsage::measure(&source_path(dir, volume)));
        Some(Volume {
            pod: pod.uid().unwrap_or_default(),
            namespace: pod.namespace().unwrap_or_default(),
            name: volume.name.clone(),
            usage: from_drivers.remove(&volume.name).or_else(look)?,
            claim,
        })
    });
    found.collect()
}

/// Formats a volume's usage for `/stats/summary`.
pub fn summarized(volume: &Volume, at: Timestamp) -> Value {
    let mut all =
        json!({"name": volume.name, "time": at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()});
    if let Some(claim) = &volume.claim {
        all["pvcRef"] = json!({"name": claim, "namespace": volume.namespace});
    }
    let Amount { total, free, used } = volume.usage.bytes.unwrap_or_default();
    all["capacityBytes"] = total.into();
    all["availableBytes"] = free.into();
    all["usedBytes"] = used.into();
    let Amount { total, free, used } = volume.usage.inodes.unwrap_or_default();
    all["inodes"] = total.into();
    all["inodesFree"] = free.into();
    all["inodesUsed"] = used.into();
    if let Some(trouble) = &volume.usage.abnormal {
        all["volumeHealthStats"] = json!({"abnormal": trouble.is_some()});
    }
    all
}

/// Registers the metrics of claims under upstream's names. Several pods may use the same claim.
pub fn register(volumes: &[Volume], registry: &mut Registry) {
    let mut family = |name: &str, help: &str, value: fn(&VolumeUsage) -> Option<u64>| {
        let family = Family::<Vec<(String, String)>, Gauge>::default();
        for volume in volumes {
            let (Some(claim), Some(value)) = (&volume.claim, value(&volume.usage)) else {
                continue;
            };
            let names =
                [("namespace", &volume.namespace), ("persistentvolumeclaim", claim)].map(own);
            family.get_or_create(&names.into()).set(i64::try_from(value).unwrap_or(i64::MAX));
        }
        registry.register(format!("kubelet_volume_stats_{name}"), help, family);
    };
    family("capacity_bytes", "Capacity in bytes of the volume", |u| Some(u.bytes?.total));
    family("available_bytes", "Number of available bytes in the volume", |u| Some(u.bytes?.free));
    family("used_bytes", "Number of used bytes in the volume", |u| Some(u.bytes?.used));
    family("inodes", "Maximum number of inodes in the volume", |u| Some(u.inodes?.total));
    family("inodes_free", "Number of free inodes in the volume", |u| Some(u.inodes?.free));
    family("inodes_used", "Number of used inodes in the volume", |u| Some(u.inodes?.used));
    family("health_status_abnormal", "Abnormal volume health status: 1 means abnormal", |u| {
        Some(u.abnormal.as_ref()?.is_some().into())
    });
}

fn own((name, value): (&str, &String)) -> (String, String) {
    (name.to_owned(), value.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use prometheus_client::encoding::text::encode;

    #[test]
    fn claim_stats_use_upstream_names() {
        let usage = VolumeUsage {
            bytes: Some(Amount { total: 10, free: 6, used: 4 }),
            inodes: None,
            abnormal: Some(None),
        };
        let volume = |claim: Option<&str>| Volume {
            pod: "u1".into(),
            namespace: "n".into(),
            name: "v".into(),
            claim: claim.map(str::to_owned),
            usage: usage.clone(),
        };
        let mut registry = Registry::default();
        register(&[volume(Some("data")), volume(None), volume(Some("data"))], &mut registry);
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        let values: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        let names = "{namespace=\"n\",persistentvolumeclaim=\"data\"}";
        let expected = [
            format!("kubelet_volume_stats_capacity_bytes{names} 10"),
            format!("kubelet_volume_stats_available_bytes{names} 6"),
            format!("kubelet_volume_stats_used_bytes{names} 4"),
            format!("kubelet_volume_stats_health_status_abnormal{names} 0"),
        ];
        assert_eq!(values, expected);
        let summary = summarized(&volume(Some("data")), Timestamp::UNIX_EPOCH);
        let expected = json!({"name": "v", "time": "1970-01-01T00:00:00Z",
            "pvcRef": {"name": "data", "namespace": "n"}, "capacityBytes": 10, "availableBytes": 6,
            "usedBytes": 4, "inodes": 0, "inodesFree": 0, "inodesUsed": 0,
            "volumeHealthStats": {"abnormal": false}});
        assert_eq!(summary, expected);
    }
}
