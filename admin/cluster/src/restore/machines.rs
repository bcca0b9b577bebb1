//! Decides whether machines may be used. The original cluster may still run on them, or they may have its last data.

use super::{RestoreArgs, file_name};
use crate::access::ENVIRONMENT;
use crate::backup::has_backups;
use crate::join::Joiner;
use crate::machine::{Machine, collect_results};
use rkube_cli::error::{Error, Result};
use rkube_wire::machine::RestoreRecord;

/// The record of the restore that an earlier command has started on the first machine.
///
/// # Errors
/// If rkube is installed on a machine for anything else.
pub fn begun_restore(joiners: &[Joiner], args: &RestoreArgs) -> Result<Option<RestoreRecord>> {
    let first = &joiners[0].machine;
    // `rkube uninstall` keeps the record, and the next restore then starts again.
    let begun = if first.has_service() { first.facts.restore.as_ref() } else { None };
    let mut errors = Vec::new();
    for Joiner { machine, .. } in joiners {
        let is_part_of_begun = match (&machine.facts.restore, begun) {
            (Some(record), Some(begun)) => record.id == begun.id,
            _ => false,
        };
        if machine.has_service() && !is_part_of_begun {
            let remedy = how_to_free(machine, args);
            errors.push(machine.ssh.error(&format!("rkube is installed here. {remedy}")));
        }
    }
    Error::collect(errors)?;
    let Some(begun) = begun else { return Ok(None) };
    let name = file_name(&begun.backup);
    let is_same_location =
        begun.backup == format!("{}/{name}", args.location.trim_end_matches('/'));
    let is_same_backup = args.from.as_deref().is_none_or(|requested| file_name(requested) == name);
    let is_same_kind = begun.is_rehearsal == args.rehearse && begun.permits == args.permits();
    if is_same_location && is_same_backup && is_same_kind {
        return Ok(Some(begun.clone()));
    }
    let what = if begun.is_rehearsal { "a rehearsal with" } else { "a cluster from" };
    Err(first.ssh.error(&format!("it runs {what} {}. {}", begun.backup, how_to_free(first, args))))
}

fn how_to_free(machine: &Machine, args: &RestoreArgs) -> &'static str {
    if machine.rehearsal().is_some() {
        "To end that rehearsal and delete its data, run `rkube uninstall --delete-data` on its machines"
    } else if args.rehearse {
        "A rehearsal needs spare machines"
    } else {
        "If its cluster is lost, run `rkube uninstall` there, which stops its containers and keeps its volumes"
    }
}

/// The volumes on a machine of the original are adopted, but never by a rehearsal, and never those of a rehearsal.
pub async fn check_data(joiners: &[Joiner], record: &RestoreRecord) -> Result<()> {
    let mut results = Vec::new();
    for Joiner { machine, .. } in joiners {
        let is_same_copy = machine.rehearsal().is_some() == record.is_rehearsal;
        results.push(machine.check_data_owner(&record.description.authority, is_same_copy));
        if record.is_rehearsal {
            results.push(check_has_no_backups(machine).await);
        }
    }
    collect_results(results).map(drop)
}

async fn check_has_no_backups(machine: &Machine) -> Result<()> {
    let variables = machine
        .ssh
        .run(&format!("[ ! -e {ENVIRONMENT} ] || sed -n '/^ *RKUBE_BACKUP_TO=/p' {ENVIRONMENT}"))
        .await?;
    if has_backups(machine) || !variables.is_empty() {
        return Err(machine
            .ssh
            .error("its settings in /etc/rkube enable backups, which a rehearsal must not write"));
    }
    Ok(())
}

/// A machine of the original keeps its settings. With them it would back up an incomplete cluster, perhaps to another location.
pub async fn drop_former_backup_settings(machine: &Machine) -> Result<()> {
    if !machine.has_service() && has_backups(machine) {
        machine.ssh.run("sed -i '/^backup-/d' /etc/rkube/config.yaml").await?;
    }
    Ok(())
}
