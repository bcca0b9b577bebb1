//! Makes a volume's subvolumes match the node's role. Every step can be repeated after a crash.

use super::fence;
use super::state::Claim;
use crate::context::Context;
use crate::local::Subvolumes;
use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use rkube_report::volumes::replica::Replica;
use rkube_report::volumes::standby::DIVERGED_TTL;

pub fn settle(context: &Context, claim: &Claim) -> Result<()> {
    let replicas = &context.replicas;
    for volume in &claim.volumes {
        let replica = replicas.get(volume)?;
        let is_primary = replica.record().primary == replicas.node;
        let result = match is_primary {
            true => as_primary(context, volume, &replica),
            false => as_other(context, volume, &replica),
        };
        replicas.with(volume, |entry| {
            // Otherwise the role has changed meanwhile.
            if !claim.interrupted.is_cancelled() {
                entry.is_lost = is_primary && result.is_err();
                entry.replica.promoting &= result.is_err();
                if !entry.is_settled || result.is_err() {
                    entry.error = result.as_ref().err().map(|error| format!("{error:#}"));
                }
                entry.is_settled = result.is_ok();
            }
        });
        result?;
    }
    ensure!(!claim.interrupted.is_cancelled(), "the roles have changed");
    replicas.save()
}

/// Data is created only for a promotion, so an old snapshot never replaces lost data.
fn as_primary(context: &Context, volume: &str, replica: &Replica) -> Result<()> {
    let missing = || format!("the data of volume {volume} is not on this node");
    let own = context.volumes.subvolumes(volume)?.with_context(missing)?;
    if replica.promoting && !own.has_data() {
        // With its former role, a restarted agent would set the new data aside.
        context.replicas.save()?;
        own.promote(&replica.copy.as_ref().with_context(missing)?.snapshot)?;
    }
    ensure!(own.has_data(), missing());
    // The claim may have been expanded after the last transfer.
    if replica.promoting
        && let Err(error) = context.volumes.put_replicated(volume, replica.assignment.bytes)
    {
        tracing::warn!(%error, volume, "failed to expand promoted volume");
    }
    expire(context, volume, &own);
    Ok(())
}

fn as_other(context: &Context, volume: &str, replica: &Replica) -> Result<()> {
    let (volumes, replicas, record) = (&context.volumes, &context.replicas, replica.record());
    let is_released = replica.assignment.release && record.former.contains(&replicas.node);
    let own = volumes.subvolumes(volume)?;
    if let Some(own) = own.as_ref().filter(|own| own.has_data()) {
        ensure!(fence::kill_users(context, volume).is_empty(), "pods still use the former data");
        replicas.save()?;
        let copied = replica.copy.as_ref().filter(|copy| copy.standby == record.primary);
        own.demote(copied.map(|copy| copy.snapshot.as_str()))?;
    } else if let Some(own) = &own
        && let Some(superseded) = &replica.superseded
    {
        own.set_aside(&superseded.snapshot)?;
    }
    replicas.with(volume, |entry| {
        entry.replica.superseded.take_if(|copy| replica.superseded.as_ref() == Some(copy))
    });
    let copy = replica.copy.as_ref().zip(own.as_ref());
    if is_released || copy.is_none_or(|(copy, own)| own.find(&copy.snapshot).is_none()) {
        replicas.with(volume, |entry| entry.replica.copy = None);
    }
    if let Some(own) = &own {
        expire(context, volume, own);
        if is_released {
            replicas.save()?;
            own.prune(&[])?;
        }
    }
    if is_released && own.is_none_or(|own| own.diverged().is_empty()) {
        ensure!(!volumes.is_used(volume), "a pod still has the former data mounted");
        volumes.remove(volume)?;
        replicas.entries().retain(|name, entry| name != volume || entry.replica.record() != record);
    }
    Ok(())
}

/// A failure must not stop the volume's pods.
pub fn expire(context: &Context, volume: &str, own: &Subvolumes) {
    let result = own.discard_diverged(Timestamp::now() - DIVERGED_TTL);
    if let Err(error) = result.and_then(|()| own.sweep(context.replicas.started)) {
        tracing::warn!(error = format!("{error:#}"), volume, "failed to delete obsolete snapshots");
    }
    let diverged = own.diverged();
    context.replicas.with(volume, |entry| entry.diverged = diverged);
}
