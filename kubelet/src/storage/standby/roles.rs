//! Makes a volume's subvolumes match the node's role. Every step can be repeated after a crash.

use super::fence;
use super::state::{Entry, VolumeLock};
use crate::context::Context;
use crate::storage::local::Subvolumes;
use anyhow::{Context as _, Result, ensure};
use rkube_standby::replica::Replica;

pub fn settle(context: &Context, lock: &VolumeLock) -> Result<()> {
    let replicas = &context.replicas;
    for volume in &lock.volumes {
        let replica = replicas.get(volume)?;
        let is_primary = replica.is_primary(&replicas.node);
        let result = if is_primary {
            as_primary(context, volume, &replica)
        } else {
            as_copy_holder(context, volume, &replica)
        };
        replicas.with(volume, |entry| {
            // A new role interrupts the lock while it holds the entry, so this outcome is never recorded for that role.
            if !lock.interrupted.is_cancelled() {
                record_settlement(entry, is_primary, &result);
            }
        });
        result?;
    }
    ensure!(!lock.interrupted.is_cancelled(), "the roles have changed");
    replicas.save()
}

fn record_settlement(entry: &mut Entry, is_primary: bool, result: &Result<()>) {
    match result {
        Ok(()) => {
            // The error of a volume that was already settled is that of its last transfer.
            if !entry.is_settled {
                entry.error = None;
            }
            entry.is_settled = true;
            entry.is_lost = false;
            entry.replica.promoting = false;
        }
        Err(error) => {
            entry.error = Some(format!("{error:#}"));
            entry.is_settled = false;
            entry.is_lost = is_primary;
        }
    }
}

/// Data is created only for a promotion, so an old snapshot never replaces lost data.
fn as_primary(context: &Context, volume: &str, replica: &Replica) -> Result<()> {
    // `volume set-class` removes the roles before it switches the data, so the leader sends none that would end this one.
    if replica.roles().standby.is_none() && context.volumes.is_plain(volume)? {
        forget_role(context, volume, replica);
        return Ok(());
    }
    let missing = || format!("the data of volume {volume} is not on this node");
    let subvolumes = context.volumes.subvolumes(volume)?.with_context(missing)?;
    if replica.promoting && !subvolumes.has_data()? {
        // With its former role, a restarted agent would set the new data aside.
        context.replicas.save()?;
        let copy = replica.copy.as_ref().with_context(missing)?;
        subvolumes.promote(&copy.snapshot)?;
    }
    ensure!(subvolumes.has_data()?, missing());
    // The claim may have been expanded after the last transfer.
    if replica.promoting
        && let Err(error) = context.volumes.expand(volume, replica.assignment.bytes)
    {
        tracing::warn!(%error, volume, "failed to expand promoted volume");
    }
    expire(context, volume, &subvolumes);
    Ok(())
}

/// As the standby, or as a former holder.
fn as_copy_holder(context: &Context, volume: &str, replica: &Replica) -> Result<()> {
    let replicas = &context.replicas;
    let is_released = replica.is_released(&replicas.node);
    let subvolumes = context.volumes.subvolumes(volume)?;
    if let Some(subvolumes) = &subvolumes {
        set_unique_data_aside(context, volume, replica, subvolumes)?;
    }
    let has_copy = match (&replica.copy, &subvolumes) {
        (Some(copy), Some(subvolumes)) => subvolumes.try_find(&copy.snapshot)?.is_some(),
        _ => false,
    };
    replicas.with(volume, |entry| {
        // Another copy may have been superseded meanwhile.
        if entry.replica.superseded == replica.superseded {
            entry.replica.superseded = None;
        }
        if is_released || !has_copy {
            entry.replica.copy = None;
        }
    });
    if let Some(subvolumes) = &subvolumes {
        expire(context, volume, subvolumes);
    }
    if is_released {
        delete_copy(context, volume, replica, subvolumes.as_ref())?;
    }
    Ok(())
}

/// Preserves what the primary may lack: the data of a former primary, or a copy from before a recovery.
fn set_unique_data_aside(
    context: &Context,
    volume: &str,
    replica: &Replica,
    subvolumes: &Subvolumes,
) -> Result<()> {
    if subvolumes.has_data()? {
        let had_processes = fence::kill_users(context, volume)?;
        ensure!(!had_processes, "pods still use the former data");
        // With its former role, a restarted agent would report the data as lost.
        context.replicas.save()?;
        let sent_to_new_primary =
            replica.copy.as_ref().filter(|copy| replica.is_primary(&copy.standby));
        subvolumes.demote(sent_to_new_primary.map(|copy| copy.snapshot.as_str()))?;
    } else if let Some(superseded) = &replica.superseded {
        subvolumes.set_aside(&superseded.snapshot)?;
    }
    Ok(())
}

/// Deletes the snapshots of a former holder, and its whole volume unless that has data which was set aside.
fn delete_copy(
    context: &Context,
    volume: &str,
    replica: &Replica,
    subvolumes: Option<&Subvolumes>,
) -> Result<()> {
    if let Some(subvolumes) = subvolumes {
        // No checkpoint may refer to a deleted snapshot.
        context.replicas.save()?;
        subvolumes.prune(&[])?;
        if !subvolumes.diverged()?.is_empty() {
            return Ok(());
        }
    }
    ensure!(!context.volumes.is_used(volume)?, "a pod still has the former data mounted");
    context.volumes.remove(volume)?;
    forget_role(context, volume, replica);
    Ok(())
}

/// Keeps a role that has been assigned meanwhile.
fn forget_role(context: &Context, volume: &str, replica: &Replica) {
    let mut entries = context.replicas.entries();
    let has_same_roles =
        entries.get(volume).is_some_and(|entry| entry.replica.roles() == replica.roles());
    if has_same_roles {
        entries.remove(volume);
    }
}

/// Deletes obsolete snapshots of backups, and notes which data is set aside. A failure must not stop the volume's pods.
pub fn expire(context: &Context, volume: &str, subvolumes: &Subvolumes) {
    if let Err(error) = subvolumes.sweep(context.replicas.started) {
        tracing::warn!(error = format!("{error:#}"), volume, "failed to delete obsolete snapshots");
    }
    match subvolumes.diverged() {
        Ok(diverged) => _ = context.replicas.with(volume, |entry| entry.diverged = diverged),
        Err(error) => tracing::warn!(%error, volume, "failed to list the data that was set aside"),
    }
}
