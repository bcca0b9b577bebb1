//! A member's scheduled backups. The next due time is derived from the existing backups, so the schedule survives
//! restarts.

use super::archive::Passphrase;
use super::create;
use super::location::Location;
use super::status::Statuses;
use crate::args::BackupSchedule;
use anyhow::{Context, Result, anyhow, ensure};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use rkube_api::cron::Schedule;
use rkube_apiserver::{ApiServer, HexId};
use rkube_report::backups::Status;
use std::sync::Arc;
use std::time::Duration;

/// The retry delay after a failure, and the longest sleep between checks of the wall clock, which may jump.
pub const MINUTE: Duration = Duration::from_secs(60);

/// The backup schedule and location.
pub struct Scheduled {
    location: Location,
    passphrase: Arc<Passphrase>,
    schedule: Schedule,
    keep: usize,
    /// The creation time of the newest backup.
    newest: Gauge,
}

impl Scheduled {
    /// Returns `None` if scheduled backups are not configured.
    pub fn of(args: &BackupSchedule) -> Result<Option<Self>> {
        let Some((place, file)) = args.location_and_passphrase_file() else {
            return Ok(None);
        };
        let schedule = Self::schedule(args)?;
        Ok(Some(Scheduled {
            location: Location::parse(place).context("invalid --backup-to")?,
            passphrase: Arc::new(Passphrase::read_for_new_backups(file)?),
            schedule,
            keep: args.backup_keep.get(),
            newest: Gauge::default(),
        }))
    }

    /// Parses `--backup-schedule`.
    pub fn schedule(args: &BackupSchedule) -> Result<Schedule> {
        let schedule = Schedule::parse(&args.backup_schedule, TimeZone::UTC)
            .map_err(|why| anyhow!("--backup-schedule: {why}"))?;
        schedule.next(Timestamp::now()).context("--backup-schedule: the schedule never fires")?;
        Ok(schedule)
    }

    /// Creates backups on schedule until the future is dropped.
    pub async fn run(self, server: Arc<ApiServer>, client: kube::Client, statuses: Statuses) {
        let mut registry = Registry::default();
        let help = "Time of this member's latest backup, in seconds since the Unix epoch";
        registry.register("rkube_backup_timestamp_seconds", help, self.newest.clone());
        server.diagnostics().add_metrics(registry);
        let work = || async {
            loop {
                if let Err(error) = self.next(&server, &client, &statuses).await {
                    let failure = rkube_client::chain(&*error);
                    tracing::error!("scheduled backup failed, will retry: {failure}");
                    statuses.publish_failure(Timestamp::now() + MINUTE, failure).await;
                    tokio::time::sleep(MINUTE).await;
                }
            }
        };
        server.diagnostics().tasks().supervise("backups", work).await;
    }

    fn directory(&self) -> Option<String> {
        let Location::Dir(dir) = &self.location else { return None };
        Some(dir.display().to_string())
    }

    /// A directory that had backups and is now without any is not mounted. A backup would go to this machine's disk.
    async fn check_mounted(&self, names: &[String], statuses: &Statuses) -> Result<()> {
        let Some(directory) = self.directory() else { return Ok(()) };
        if names.iter().any(|name| create::parse_name(name).is_some()) {
            return Ok(());
        }
        let last_directory = statuses.read().await?.and_then(|status| status.directory);
        ensure!(
            last_directory.as_ref() != Some(&directory),
            "{directory} has none of the earlier backups; mount it. If it has lost its content, start again with `rkube \
             backup create {directory}`"
        );
        Ok(())
    }

    /// Waits until a backup is due, creates it, and deletes the oldest ones. Only this member's backups count, so that
    /// a recreated cluster does not delete the backups that could restore the lost one.
    async fn next(
        &self,
        server: &ApiServer,
        client: &kube::Client,
        statuses: &Statuses,
    ) -> Result<()> {
        let creator = HexId(server.store().identity().member_id).to_string();
        let names = self.location.list().await?;
        self.check_mounted(&names, statuses).await?;
        if let Some(&last) = creation_times(&names, &creator, Timestamp::now()).last() {
            self.newest.set(last.as_second());
            let due = self.schedule.next(last).context("the backup schedule has no next run")?;
            statuses
                .publish(Some(Status { due, failure: None, directory: self.directory() }))
                .await;
            while let now = Timestamp::now()
                && (last..due).contains(&now)
            {
                tokio::time::sleep(due.duration_since(now).unsigned_abs().min(MINUTE)).await;
            }
            // The directory may have been unmounted during the wait.
            self.check_mounted(&self.location.list().await?, statuses).await?;
        }
        let now = Timestamp::now();
        let (name, keys) = (create::name(now, &creator), server.pki().shared_keys());
        create::backup(client, keys, Arc::clone(&self.passphrase), &self.location, &name).await?;
        tracing::info!("backed up to {}/{name}", self.location);
        let all = creation_times(&self.location.list().await?, &creator, now);
        for made in all.iter().rev().skip(self.keep) {
            self.location.delete(&create::name(*made, &creator)).await?;
        }
        Ok(())
    }
}

/// Returns the creation times of one creator's backups. Times in the future are ignored, so that a clock that was ahead
/// does not delay further backups.
fn creation_times(names: &[String], creator: &str, now: Timestamp) -> Vec<Timestamp> {
    let all = names.iter().filter_map(|name| create::parse_name(name));
    all.filter(|(made, by)| *by == creator && *made <= now).map(|(made, _)| made).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn creation_times_ignores_foreign_and_future_backups() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let names = [
            create::name(at(1), "a"),
            create::name(at(2), "b"),
            "notes.txt".into(),
            create::name(at(9), "a"),
        ];
        assert_eq!(creation_times(&names, "a", at(5)), [at(1)]);
    }
}
