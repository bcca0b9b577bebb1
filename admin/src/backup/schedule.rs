//! A member's scheduled backups. The next due time is derived from the existing backups, so the schedule survives
//! restarts.

use super::access;
use super::archive::{Head, Passphrase};
use super::create;
use super::images::{self, ImageStore, Saving, Verification};
use super::location::Location;
use super::name::Name;
use super::ownership::Ownership;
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
use tokio::sync::Notify;

/// The retry delay after a failure, and the longest sleep between checks of the wall clock, which may jump.
pub const MINUTE: Duration = Duration::from_secs(60);

/// The backup schedule and location.
pub struct Scheduled {
    ownership: Arc<Ownership>,
    passphrase: Arc<Passphrase>,
    schedule: Schedule,
    keep: usize,
    verify_interval: Duration,
    /// The creation time of the newest backup.
    newest: Gauge,
    backed_up: Notify,
}

impl Scheduled {
    /// Returns `None` if scheduled backups are not configured.
    pub fn of(args: &BackupSchedule) -> Result<Option<Self>> {
        let Some((place, file)) = args.location_and_passphrase_file() else {
            return Ok(None);
        };
        let schedule = Self::schedule(args)?;
        let location = Location::parse(place).context("invalid --backup-to")?;
        let passphrase = Arc::new(Passphrase::read_for_new_backups(file)?);
        Ok(Some(Scheduled {
            ownership: Arc::new(Ownership::new(location, Arc::clone(&passphrase))),
            passphrase,
            schedule,
            keep: args.backup_keep.get(),
            verify_interval: args.backup_verify_interval,
            newest: Gauge::default(),
            backed_up: Notify::new(),
        }))
    }

    pub fn ownership(&self) -> Arc<Ownership> {
        Arc::clone(&self.ownership)
    }

    fn location(&self) -> &Location {
        &self.ownership.location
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
        let publish_access = || access::publish(&client, &self.ownership, &self.backed_up);
        let tasks = server.diagnostics().tasks();
        tokio::join!(
            tasks.supervise("backups", work),
            tasks.supervise("backup-access", publish_access)
        );
    }

    fn directory(&self) -> Option<String> {
        let Location::Dir(dir) = self.location() else { return None };
        Some(dir.display().to_string())
    }

    /// A directory that had backups and is now without any is not mounted. A backup would go to this machine's disk.
    async fn check_mounted(&self, names: &[Name], statuses: &Statuses) -> Result<()> {
        let Some(directory) = self.directory() else { return Ok(()) };
        if !names.is_empty() {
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
        let (cluster, names) = self.ownership.check(client).await?;
        self.check_mounted(&names, statuses).await?;
        let newest = newest(&names, &creator, Timestamp::now());
        if let Some(newest) = newest {
            let last = newest.created;
            self.newest.set(last.as_second());
            let due = self.schedule.next(last).context("the backup schedule has no next run")?;
            // The verification is first, so that the files that it deletes are written again.
            let verified = self.verify_images(server, statuses, verification).await;
            let verified = verified.context("failed to verify the images");
            let saved = self.save_images(server, client, statuses, &newest.to_string()).await;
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
            // During the wait, the location may have been unmounted, or emptied and taken by another cluster.
            let (_, names) = self.ownership.check(client).await?;
            self.check_mounted(&names, statuses).await?;
        }
        let now = Timestamp::now();
        let name = Name::new(now, &cluster, &creator).to_string();
        let head = Head::new(server.pki().shared_keys(), &server.config().data_dir);
        create::backup(client, head, Arc::clone(&self.passphrase), self.location(), &name).await?;
        self.backed_up.notify_one();
        tracing::info!("backed up to {}/{name}", self.location());
        verification.add(newest.map_or(now, |newest| newest.created)..now);
        for name in surplus(self.location().backups().await?, &creator, now, self.keep) {
            self.location().delete(&name.to_string()).await?;
        }
        Ok(())
    }

    async fn has_images(&self) -> Result<bool> {
        Ok(self.location().list().await?.iter().any(|name| name == images::DIRECTORY))
    }

    async fn image_store(&self, server: &ApiServer) -> Result<ImageStore> {
        let passphrase = Arc::clone(&self.passphrase);
        let key = tokio::task::spawn_blocking(move || passphrase.volume_key()).await?;
        ImageStore::new(self.location(), key, HexId(server.store().identity().cluster_id))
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
        images::prune(&store, self.location()).await.context("failed to delete old images")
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

/// The newest backup of a creator. Dates in the future are ignored, so that a clock that was ahead does not delay further
/// backups.
fn newest<'a>(names: &'a [Name], creator: &str, now: Timestamp) -> Option<&'a Name> {
    names.iter().filter(|name| name.creator == creator && name.created <= now).max()
}

/// The backups of a creator beyond the `keep` newest, once it has created one at `now`.
///
/// Those with a later date were written earlier, so they count as the oldest. They are not all deleted at once, because it
/// may be the present time that is wrong.
fn surplus(mut names: Vec<Name>, creator: &str, now: Timestamp, keep: usize) -> Vec<Name> {
    names.retain(|name| name.creator == creator);
    names.sort_by_key(|name| (name.created <= now, name.created));
    names.truncate(names.len().saturating_sub(keep));
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn names() -> Vec<Name> {
        let without_cluster = Name { created: at(1), cluster: None, creator: "a".into() };
        let others = [(2, "a"), (3, "b"), (8, "a"), (9, "a")];
        let others = others.map(|(second, creator)| Name::new(at(second), "c", creator));
        [&[without_cluster], &others[..]].concat()
    }

    #[test]
    fn newest_ignores_foreign_and_future_backups() {
        assert_eq!(newest(&names(), "a", at(5)).unwrap().created, at(2));
    }

    #[test]
    fn future_backups_are_deleted_first_and_only_beyond_the_limit() {
        for (keep, expected) in [(4, &[][..]), (3, &[8]), (1, &[8, 9, 1])] {
            let deleted = surplus(names(), "a", at(2), keep);
            let seconds = Vec::from_iter(deleted.iter().map(|name| name.created.as_second()));
            assert_eq!(seconds, expected);
        }
    }
}
