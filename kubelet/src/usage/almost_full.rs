//! Warns of claims that are almost full, with an event that is repeated while that lasts.

use super::volumes::{Amount, volumes};
use crate::context::Context;
use crate::node::machine::storage;
use rkube_wire::diagnostics::{ALMOST_FULL_REASON, WARNING_INTERVAL};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const MAX_PERCENT: u64 = 90;

/// As in `df`, space that is reserved for root counts as neither used nor free.
fn percent(amount: Option<Amount>) -> u64 {
    let Amount { used, free, .. } = amount.unwrap_or_default();
    used.saturating_mul(100).checked_div(used.saturating_add(free)).unwrap_or(0)
}

pub async fn run(context: Arc<Context>) {
    let mut reported = BTreeMap::<(String, String), Instant>::new();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        reported.retain(|_, time| time.elapsed() + CHECK_INTERVAL / 2 < WARNING_INTERVAL);
        let disk = storage(&context.config.data_dir).map(|(total, _)| total);
        for volume in volumes(&context).await {
            // A volume without a size limit shows the node's disk, which has the condition `DiskPressure`.
            let is_on_disk = volume.usage.bytes.map(|bytes| bytes.used + bytes.free) == disk;
            let (percent, what) = (percent(volume.usage.bytes), "space")
                .max((percent(volume.usage.inodes), "inodes"));
            if is_on_disk || percent < MAX_PERCENT {
                continue;
            }
            let Some(claim) = volume.claim else { continue };
            reported.entry((volume.namespace, claim)).or_insert_with_key(|(namespace, claim)| {
                let message = format!("{percent}% of its {what} is used");
                context.recorder.claim_warning(namespace, claim, ALMOST_FULL_REASON, &message);
                Instant::now()
            });
        }
    }
}
