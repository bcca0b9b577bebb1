//! The leader's metrics of claims.

use crate::inventory::{backup_status, standby_status};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use prometheus_client::metrics::{family::Family, gauge::Gauge};
use prometheus_client::registry::Registry;
use rkube_runtime::Change;
use rkube_wire::volumes::standby::State;

/// A name, its help, and the value for the claims that have one.
type Definition = (&'static str, &'static str, fn(&PersistentVolumeClaim) -> Option<i64>);

const GAUGES: [Definition; 3] = [
    (
        "rkube_volume_backup_timestamp_seconds",
        "Time of a claim's latest backup, in seconds since the Unix epoch",
        |claim| {
            let status = backup_status(claim);
            let is_scheduled = status.due.is_some();
            is_scheduled.then(|| status.last_time().map_or(0, Timestamp::as_second))
        },
    ),
    (
        "rkube_volume_standby_timestamp_seconds",
        "Time of a claim's standby copy, in seconds since the Unix epoch",
        |claim| Some(standby_status(claim)?.copied_at.map_or(0, Timestamp::as_second)),
    ),
    (
        "rkube_volume_standby_protected",
        "Whether a claim has a standby copy that is recent and usable",
        |claim| Some((standby_status(claim)?.state == State::Protected).into()),
    ),
];

#[derive(Clone, Default)]
pub struct ClaimMetrics([Family<[(&'static str, String); 2], Gauge>; GAUGES.len()]);

impl ClaimMetrics {
    pub fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        for ((name, help, _), family) in GAUGES.iter().zip(&metrics.0) {
            registry.register(*name, *help, family.clone());
        }
        metrics
    }

    pub(crate) fn observe(&self, change: &Change<PersistentVolumeClaim>) {
        let labels = [
            ("namespace", change.key.namespace.to_string()),
            ("persistentvolumeclaim", change.key.name.clone()),
        ];
        for ((.., value), family) in GAUGES.iter().zip(&self.0) {
            match change.new.as_deref().and_then(value) {
                Some(value) => drop(family.get_or_create(&labels).set(value)),
                None => drop(family.remove(&labels)),
            }
        }
    }

    pub(crate) fn clear(&self) {
        self.0.iter().for_each(Family::clear);
    }
}
