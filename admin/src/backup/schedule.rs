//! A member's scheduled backups. The next due time is derived from the existing backups, so the schedule survives
//! restarts.

use super::archive::{Head, Passphrase};
use super::create;
use super::images::{self, ImageStore, Saving, Verification};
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
use rkube_wire::backups::Status;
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
    verify_interval: Duration,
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
            verify_interval: args.backup_verify_interval,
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
            let mut verification = Verification::default();
            loop {
                if let Err(error) = self.next(&server, &client, &statuses, &mut verification).await
                {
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

    /// Completes the last backup, waits until the next is due, creates it, and deletes the oldest ones. Only this member's
    /// backups count, so that a recreated cluster does not delete the backups that could restore the lost one.
    async fn next(
        &self,
        server: &ApiServer,
        client: &kube::Client,
        statuses: &Statuses,
        verification: &mut Verification,
    ) -> Result<()> {
        let creator = HexId(server.store().identity().member_id).to_string();
        let names = self.location.list().await?;
        self.check_mounted(&names, statuses).await?;
        let last = creation_times(&names, &creator, Timestamp::now()).pop();
        if let Some(last) = last {
            self.newest.set(last.as_second());
            let due = self.schedule.next(last).context("the backup schedule has no next run")?;
            // The verification is first, so that the files that it deletes are written again.
            let verified = self.verify_images(server, statuses, verification).await;
            let verified = verified.context("failed to verify the images");
            let saved =
                self.save_images(server, client, statuses, &create::name(last, &creator)).await;
            let failure = saved.and(verified).err().map(|error| rkube_client::chain(&*error));
            let mut wake = due;
            if let Some(failure) = &failure {
                tracing::error!("failed to complete the last backup, will retry: {failure}");
                wake = due.min(Timestamp::now() + MINUTE);
            }
            statuses.publish(Some(Status { due, failure, directory: self.directory() })).await;
            while let now = Timestamp::now()
                && (last..wake).contains(&now)
            {
                tokio::time::sleep(wake.duration_since(now).unsigned_abs().min(MINUTE)).await;
            }
            // A retry concerns only the images. A new backup each minute would displace the earlier ones.
            if wake < due {
                return Ok(());
            }
            // The directory may have been unmounted during the wait.
            self.check_mounted(&self.location.list().await?, statuses).await?;
        }
        let now = Timestamp::now();
        let name = create::name(now, &creator);
        let head = Head::new(server.pki().shared_keys(), &server.config().data_dir);
        create::backup(client, head, Arc::clone(&self.passphrase), &self.location, &name).await?;
        tracing::info!("backed up to {}/{name}", self.location);
        verification.add(last.unwrap_or(now)..now);
        let all = creation_times(&self.location.list().await?, &creator, now);
        for made in all.iter().rev().skip(self.keep) {
            self.location.delete(&create::name(*made, &creator)).await?;
        }
        Ok(())
    }

    async fn has_images(&self) -> Result<bool> {
        Ok(self.location.list().await?.iter().any(|name| name == images::DIRECTORY))
    }

    async fn image_store(&self, server: &ApiServer) -> Result<ImageStore> {
        let passphrase = Arc::clone(&self.passphrase);
        let key = tokio::task::spawn_blocking(move || passphrase.volume_key()).await?;
        ImageStore::new(&self.location, key, HexId(server.store().identity().cluster_id))
    }

    /// Saves the images of a backup, and deletes those that no backup needs.
    async fn save_images(
        &self,
        server: &ApiServer,
        client: &kube::Client,
        statuses: &Statuses,
        backup: &str,
    ) -> Result<()> {
        let in_use = images::in_use(client).await?;
        if in_use.is_empty() && !self.has_images().await? {
            return Ok(());
        }
        let store = self.image_store(server).await?;
        let mut saving = Saving::begin(client, &store, backup, in_use).await?;
        // All members are due at the same time, and would upload the same layers.
        while !saving.is_complete().await? && defers_to_leader(server, statuses).await? {
            tokio::time::sleep(MINUTE).await;
            let is_leader_uploading = saving.refresh().await?;
            if !is_leader_uploading {
                break;
            }
        }
        saving.complete().await?;
        images::prune(&store, &self.location).await.context("failed to delete old images")
    }

    async fn verify_images(
        &self,
        server: &ApiServer,
        statuses: &Statuses,
        verification: &mut Verification,
    ) -> Result<()> {
        if verification.is_complete() {
            return Ok(());
        }
        if !self.has_images().await? || defers_to_leader(server, statuses).await? {
            *verification = Verification::default();
            return Ok(());
        }
        verification.run(&self.image_store(server).await?, self.verify_interval).await
    }
}

/// Whether another member leads, and has scheduled backups too.
async fn defers_to_leader(server: &ApiServer, statuses: &Statuses) -> Result<bool> {
    let store = server.store();
    let leader = store.leadership().borrow().leader;
    match store.members().iter().find(|member| member.id == leader) {
        Some(member) if leader != store.identity().member_id => {
            statuses.has_backups(&member.info.name).await
        }
        _ => Ok(false),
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
