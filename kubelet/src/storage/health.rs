//! Notices that the file system of a volume has failed. After an error, ext4 rejects writes although its mount is not
//! read-only, so only a write shows the fault.

use crate::context::Context;
use anyhow::Result;
use rkube_wire::diagnostics::{VOLUME_FAILED_REASON, WARNING_INTERVAL};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

const CHECK_INTERVAL: Duration = Duration::from_secs(20);

pub async fn run(context: Arc<Context>) {
    let mut reported = BTreeMap::new();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if let Err(error) = check(&context, &mut reported).await {
            tracing::warn!(error = format!("{error:#}"), "failed to test the node's volumes");
        }
    }
}

/// `reported` has the time of the last event about each volume that has failed.
async fn check(context: &Context, reported: &mut BTreeMap<String, Instant>) -> Result<()> {
    let volumes = context.volumes.clone();
    let faults = tokio::task::spawn_blocking(move || volumes.test_writes()).await??;
    for (volume, entry) in context.replicas.entries().iter_mut() {
        let is_primary = entry.replica.is_primary(&context.replicas.node);
        entry.failure = if is_primary { faults.get(volume).cloned() } else { None };
    }
    reported
        .retain(|volume, time| faults.contains_key(volume) && time.elapsed() < WARNING_INTERVAL);
    for (volume, fault) in faults {
        if reported.contains_key(&volume) {
            continue;
        }
        tracing::error!(volume, fault, "failed to write to a volume");
        match context.objects.claim_of(&volume).await {
            Ok(Some((namespace, claim))) => {
                let message = format!("node {}: {fault}", context.config.node_name);
                context.recorder.claim_warning(&namespace, &claim, VOLUME_FAILED_REASON, &message);
            }
            Ok(None) => {}
            Err(error) => {
                tracing::warn!(volume, %error, "failed to find the claim of a volume");
                continue;
            }
        }
        reported.insert(volume, Instant::now());
    }
    Ok(())
}
