//! Queries the usage and health of CSI volumes on demand.

use super::Csi;
use super::driver::text;
use crate::usage::{Amount, VolumeUsage};
use futures::future::join_all;
use rkube_proto::csi::volume_usage::Unit;
use rkube_proto::csi::{NodeGetVolumeStatsRequest, NodeGetVolumeStatsResponse};
use std::time::Duration;

/// The caller waits for all drivers, so each call is limited to this time.
const STATS_TIMEOUT: Duration = Duration::from_secs(5);

/// Converts a driver's response.
fn usage(response: &NodeGetVolumeStatsResponse) -> VolumeUsage {
    let amount = |unit: Unit| {
        let one = response.usage.iter().find(|usage| usage.unit() == unit)?;
        let number = |value: i64| u64::try_from(value).unwrap_or(0);
        Some(Amount {
            total: number(one.total),
            free: number(one.available),
            used: number(one.used),
        })
    };
    VolumeUsage {
        bytes: amount(Unit::Bytes),
        inodes: amount(Unit::Inodes),
        abnormal: response
            .volume_condition
            .as_ref()
            .map(|condition| condition.abnormal.then(|| condition.message.clone())),
    }
}

impl Csi {
    /// The usage of a pod's volumes, by their names in its spec. Volumes whose drivers report no stats are omitted.
    pub async fn usage(&self, uid: &str) -> Vec<(String, VolumeUsage)> {
        let ids = self.records.lock().of_pod(uid);
        join_all(ids.iter().map(|id| self.usage_of(id, uid))).await.into_iter().flatten().collect()
    }

    /// The usage of one volume.
    pub(super) async fn usage_of(&self, id: &str, uid: &str) -> Option<(String, VolumeUsage)> {
        let record = self.records.lock().get(id).cloned()?;
        let place = record.published.get(uid)?.clone()?;
        let driver = self.driver(&record.driver).ok().filter(|one| one.capabilities.stats)?;
        let request = NodeGetVolumeStatsRequest {
            volume_id: record.handle.clone(),
            volume_path: text(&place.path),
            staging_target_path: record.staged.as_deref().map(text).unwrap_or_default(),
        };
        let response = tokio::time::timeout(STATS_TIMEOUT, driver.stats(request)).await.ok()?;
        let stats = response.inspect_err(|error| {
            tracing::debug!(%error, volume = record.handle, "failed to get volume stats");
        });
        Some((place.volume, usage(&stats.ok()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_proto::csi::{VolumeCondition, VolumeUsage as WireUsage};

    #[test]
    fn usage_is_converted_by_unit() {
        let entry =
            |unit: Unit, total| WireUsage { unit: unit.into(), total, available: 3, used: -1 };
        let response = NodeGetVolumeStatsResponse {
            usage: vec![entry(Unit::Inodes, 7), entry(Unit::Bytes, 9)],
            volume_condition: Some(VolumeCondition { abnormal: true, message: "worn".into() }),
        };
        let expected = VolumeUsage {
            bytes: Some(Amount { total: 9, free: 3, used: 0 }),
            inodes: Some(Amount { total: 7, free: 3, used: 0 }),
            abnormal: Some(Some("worn".into())),
        };
        assert_eq!(usage(&response), expected);
    }
}
