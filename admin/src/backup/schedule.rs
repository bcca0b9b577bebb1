//! A member's scheduled backups. The next due time is derived from the existing backups, so the schedule survives
//! restarts.
//!
//! Between two scheduled backups, the leader renews one interim backup after [changes](super::changes) of the objects.

use super::access;
use super::archive::{Head, Passphrase};
use super::changes::Fingerprint;
use super::create;
use super::images::{self, ImageStore, Saving, Verification};
use super::location::Location;
use super::name::{Name, interim_creator, is_in_future};
use super::ownership::Ownership;
use super::retention::{self, Verifier, newest};
use super::status::Statuses;
use crate::args::BackupSchedule;
use anyhow::{Context, Result, anyhow, ensure};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use rkube_api::cron::Schedule;
use rkube_apiserver::{ApiServer, HexId};
use rkube_wire::backups::Status;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;

/// The retry delay after a failure, and the longest sleep between checks of the wall clock, which may jump.
pub const MINUTE: Duration = Duration::from_secs(60);
/// The time from any backup to an interim one.
const INTERIM_DELAY: SignedDuration = SignedDuration::from_mins(10);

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
            let mut runner = Runner::new(&self, &server, &client, &statuses);
            loop {
                if let Err(error) = runner.next().await {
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

    async fn has_images(&self) -> Result<bool> {
        Ok(self.location().list().await?.iter().any(|name| name == images::DIRECTORY))
    }

    async fn image_store(&self, server: &ApiServer) -> Result<ImageStore> {
        let passphrase = Arc::clone(&self.passphrase);
        let key = spawn_blocking(move || passphrase.volume_key()).await?;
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

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Scheduled,
    Interim,
}

/// The backup that this process has written last.
struct Written {
    name: Name,
    /// From just before the backup, so that no change is missed.
    fingerprint: Arc<Fingerprint>,
}

/// Executes the schedule. Only this member's backups count, so that a recreated cluster does not delete the backups that
/// could restore the lost one.
struct Runner<'a> {
    scheduled: &'a Scheduled,
    server: &'a ApiServer,
    client: &'a kube::Client,
    statuses: &'a Statuses,
    /// The member's ID.
    member: String,
    verifier: Verifier<'a>,
    image_verification: Verification,
    written: Option<Written>,
}

impl<'a> Runner<'a> {
    fn new(
        scheduled: &'a Scheduled,
        server: &'a ApiServer,
        client: &'a kube::Client,
        statuses: &'a Statuses,
    ) -> Self {
        Runner {
            scheduled,
            server,
            client,
            statuses,
            member: HexId(server.store().identity().member_id).to_string(),
            verifier: Verifier::new(scheduled.location(), &scheduled.passphrase),
            image_verification: Verification::default(),
            written: None,
        }
    }

    /// Completes the last backup, waits until the next is due, and creates it.
    async fn next(&mut self) -> Result<()> {
        let (cluster, names) = self.check_location().await?;
        self.verifier.retain(&names);
        let now = Timestamp::now();
        let Some(last_scheduled) = newest(&names, &self.member, now) else {
            return self.create(Kind::Scheduled, &cluster, None).await;
        };
        let last_interim = newest(&names, &interim_creator(&self.member), now);
        let last = last_interim.map_or(last_scheduled, |interim| interim.max(last_scheduled));
        let since = last_scheduled.created;
        self.scheduled.newest.set(last.created.as_second());
        let due = self.scheduled.schedule.next(since);
        let due = due.context("the backup schedule has no next run")?;

        let completed = match self.verifier.is_valid(last).await {
            Ok(true) => self.complete(last, &names).await,
            Ok(false) => return self.create(Kind::Scheduled, &cluster, Some(since)).await,
            Err(error) => Err(error.context("failed to read back the last backup")),
        };
        let failure = completed.err().map(|error| rkube_client::chain(&*error));
        let directory = self.scheduled.directory();
        self.statuses.publish(Some(Status { due, failure: failure.clone(), directory })).await;
        let kind = match failure {
            None => self.wait(since..due).await?,
            Some(failure) => {
                tracing::error!("failed to complete the last backup, will retry: {failure}");
                let retry = Timestamp::now() + MINUTE;
                while sleep_within(&(since..due.min(retry))).await {}
                // A retry concerns only the last backup. A new one each minute would displace the earlier ones.
                if retry < due {
                    return Ok(());
                }
                Kind::Scheduled
            }
        };
        // During the wait, the location may have been unmounted, or emptied and taken by another cluster.
        self.check_location().await?;
        self.create(kind, &cluster, Some(since)).await
    }

    /// Returns the cluster's name, and the backups in the location.
    async fn check_location(&self) -> Result<(String, Vec<Name>)> {
        let (cluster, names) = self.scheduled.ownership.check(self.client).await?;
        self.scheduled.check_mounted(&names, self.statuses).await?;
        Ok((cluster, names))
    }

    /// Saves the images of the member's last backup, which is valid, and deletes the backups that it displaces.
    async fn complete(&mut self, last: &Name, names: &[Name]) -> Result<()> {
        let Runner { scheduled, server, client, statuses, .. } = *self;
        scheduled.backed_up.notify_one();
        let deleted = self.delete_surplus(names).await;
        // The verification is first, so that the files that it deletes are written again.
        let verified =
            scheduled.verify_images(server, statuses, &mut self.image_verification).await;
        scheduled.save_images(server, client, statuses, &last.to_string()).await?;
        let is_written_last = self.written.as_ref().is_some_and(|written| written.name == *last);
        for name in retention::superseded(names, &self.member, last, is_written_last) {
            scheduled.location().delete(&name.to_string()).await?;
        }
        verified.context("failed to verify the images").and(deleted)
    }

    async fn delete_surplus(&mut self, names: &[Name]) -> Result<()> {
        let keep = self.scheduled.keep;
        let now = Timestamp::now();
        for name in retention::surplus(names, &self.member, now, keep, &mut self.verifier).await {
            self.scheduled.location().delete(&name.to_string()).await?;
        }
        Ok(())
    }

    /// Waits until a backup is due. `period` is the time between two scheduled ones.
    async fn wait(&self, period: Range<Timestamp>) -> Result<Kind> {
        while period.contains(&Timestamp::now()) {
            if self.is_interim_due().await? {
                return Ok(Kind::Interim);
            }
            sleep_within(&period).await;
        }
        Ok(Kind::Scheduled)
    }

    async fn is_interim_due(&self) -> Result<bool> {
        match defers_to_leader(self.server, self.statuses).await {
            Ok(false) => {}
            Ok(true) => return Ok(false),
            // An election is no failure of backups, and the next check follows within a minute.
            Err(error) => {
                tracing::debug!("failed to read whether the leader has backups: {error:#}");
                return Ok(false);
            }
        }
        if !self.may_have_changes().await? {
            return Ok(false);
        }
        let names = self.scheduled.location().backups().await?;
        Ok(!has_recent_backup(&names, Timestamp::now()))
    }

    /// The changes before this process's first backup are unknown.
    async fn may_have_changes(&self) -> Result<bool> {
        let Some(written) = &self.written else { return Ok(true) };
        let fingerprint = Arc::clone(&written.fingerprint);
        let view = self.server.store().view();
        Ok(spawn_blocking(move || !fingerprint.matches(&view)).await?)
    }

    /// `since` is the time of the last scheduled backup.
    async fn create(&mut self, kind: Kind, cluster: &str, since: Option<Timestamp>) -> Result<()> {
        let Runner { scheduled, server, client, .. } = *self;
        let view = server.store().view();
        let fingerprint = Arc::new(spawn_blocking(move || Fingerprint::of(&view)).await?);
        let creator = match kind {
            Kind::Scheduled => self.member.clone(),
            Kind::Interim => interim_creator(&self.member),
        };
        let name = Name::new(Timestamp::now(), cluster, &creator);
        let location = scheduled.location();
        let head = Head::new(server.pki().shared_keys(), &server.config().data_dir);
        create::backup(client, head, &scheduled.passphrase, location, &name.to_string()).await?;
        tracing::info!("backed up to {location}/{name}");
        if kind == Kind::Scheduled {
            self.image_verification.add(since.unwrap_or(name.created)..name.created);
        }
        self.verifier.record_valid(name.clone());
        self.written = Some(Written { name, fingerprint });
        Ok(())
    }
}

/// Sleeps towards the end of a period, for at most a minute. Returns false if the time is outside it.
async fn sleep_within(period: &Range<Timestamp>) -> bool {
    let now = Timestamp::now();
    if !period.contains(&now) {
        return false;
    }
    tokio::time::sleep(period.end.duration_since(now).unsigned_abs().min(MINUTE)).await;
    true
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

/// Whether any creator has a backup within the [`INTERIM_DELAY`], so that a new leader keeps the delay too.
fn has_recent_backup(names: &[Name], now: Timestamp) -> bool {
    let is_recent = |time| !is_in_future(time, now) && now.duration_since(time) < INTERIM_DELAY;
    names.iter().any(|name| is_recent(name.created))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn interim_backup_waits_ten_minutes_after_any_other() {
        let names = [Name::new(at(1000), "c", "manual"), Name::new(at(9000), "c", "a")];
        for (now, expected) in [(990, true), (1599, true), (1600, false)] {
            assert_eq!(has_recent_backup(&names, at(now)), expected, "{now}");
        }
    }
}
