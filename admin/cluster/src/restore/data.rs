//! Restores the images and the volumes of a running cluster. The failure of one does not affect the others.

use super::report::Report;
use crate::access::Access;
use crate::site::{POLL_INTERVAL, Site};
use rkube_api::kinds::CLAIM;
use rkube_api::object::{name, namespace};
use rkube_cli::error::Result;
use rkube_wire::backups::RestoredImage;
use rkube_wire::volumes::{Row, Status, Unclaimed, standby};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long the nodes may take to report what they have of each volume.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns whether the nodes have all images.
pub async fn restore_images(site: &Site, access: &Access, report: &mut Report) -> Result<bool> {
    let entry = &site.entry;
    entry.ssh.progress("restoring the images");
    let command =
        entry.command(&["rkube", "backup", "restore-images", "--json", "--", &access.location]);
    let images: Vec<RestoredImage> = entry.parse(&access.run(entry, &command).await?)?;
    for RestoredImage { name, failure } in &images {
        let what = format!("the image {name}");
        match failure {
            None => report.restored(what),
            Some(failure) => report.failed(what, failure),
        }
    }
    Ok(images.iter().all(|image| image.failure.is_none()))
}

pub async fn restore_volumes(site: &Site, report: &mut Report) -> Result<()> {
    let entry = &site.entry;
    let mut failures = BTreeMap::new();
    let lost_rows = settled_rows(site).await?.into_iter().filter(|row| row.lost);
    for Row { namespace, name, .. } in lost_rows {
        entry.ssh.progress(&format!("restoring the volume {namespace}/{name}"));
        let command =
            ["rkubectl", "volume", "restore", "--lost", "--namespace", &namespace, "--", &name];
        if let Err(error) = entry.ssh.show_progress(&entry.command(&command)).await {
            failures.insert((namespace, name), error.unprefixed());
        }
    }

    // The report states what the nodes have now, which includes the work of an interrupted command.
    let rows = settled_rows(site).await?;
    let claims: Vec<Value> = site.list(CLAIM).await?;
    for row in &rows {
        let claim = claims
            .iter()
            .find(|claim| namespace(claim) == row.namespace && name(claim) == row.name);
        let failure = failures.get(&(row.namespace.clone(), row.name.clone()));
        describe(row, claim, failure, report);
    }
    match site.unclaimed_backups().await {
        Ok(unclaimed) => {
            for backup in &unclaimed {
                describe_unclaimed(backup, report);
            }
        }
        Err(error) => report.failed("any backups without a claim", error.unprefixed()),
    }
    Ok(())
}

/// Whether a row reflects the new nodes. Until the leader has polled them, a claim has the status of the original's standby
/// copy.
fn is_settled(row: &Row) -> bool {
    if row.lost {
        let Some(status) = &row.standby else { return true };
        let has_unconfirmed_copy =
            status.copied_at.is_some() && status.state != standby::State::Stranded;
        return !has_unconfirmed_copy;
    }
    // A row that is named by a path describes data outside the volumes, which no node measures.
    let is_built_in = row.node.is_some() && !row.name.contains('/');
    !is_built_in || row.used_bytes.is_some()
}

/// The rows once all are settled, or as they are after the timeout.
pub async fn settled_rows(site: &Site) -> Result<Vec<Row>> {
    let start = Instant::now();
    loop {
        let rows = site.volume_rows().await?;
        if rows.iter().all(is_settled) || start.elapsed() > REPORT_TIMEOUT {
            return Ok(rows);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn describe(row: &Row, claim: Option<&Value>, failure: Option<&String>, report: &mut Report) {
    let Some(claim) = claim else {
        let what = format!("{}, which pods in {} use", row.name, row.namespace);
        return report.omitted(what, "it is outside the volumes, and in no backup");
    };
    let what = format!("the volume {}/{}", row.namespace, row.name);
    let see_why = format!("see `rkubectl why -n {} pvc/{}`", row.namespace, row.name);
    let Some(node) = &row.node else {
        let is_bound = claim["spec"]["volumeName"].is_string();
        let why = if is_bound {
            "only built-in volumes have backups"
        } else {
            "the claim had no volume yet"
        };
        return report.omitted(what, why);
    };
    if row.lost {
        let why = failure.map_or("it is lost", String::as_str);
        return report.failed(what, format!("{why}; {see_why}"));
    }
    if row.used_bytes.is_none() {
        return report
            .failed(what, format!("node {node} does not confirm that it has the data; {see_why}"));
    }
    // The restore of the objects has dropped the records of the original.
    match Status::of(claim).restored {
        Some(from) => report
            .restored(format!("{what}, from backup {} of {:.0}", from.backup_id, from.backup_time)),
        None => report.restored(format!("{what}, with the data that node {node} has")),
    }
}

fn describe_unclaimed(Unclaimed { namespace, name }: &Unclaimed, report: &mut Report) {
    let why = format!(
        "its claim was deleted, or is newer than the objects; `rkubectl volume restore -n {namespace} {name}` creates and \
         restores it"
    );
    report.omitted(format!("the volume {namespace}/{name}"), why);
}
