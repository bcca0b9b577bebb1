//! A member's own backups. What is due follows from what lies in their place, so a restart forgets nothing.

use super::archive::Passphrase;
use super::make;
use super::place::Place;
use crate::args::BackupSchedule;
use anyhow::{Context, Result, anyhow, ensure};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use rkube_api::cron::Schedule;
use rkube_apiserver::{ApiServer, HexId};
use std::sync::Arc;
use std::time::Duration;

/// The pause after a failure, and the longest without a look at the clock, which may be set.
const MINUTE: Duration = Duration::from_secs(60);

/// When backups are made and where they go.
pub struct Scheduled {
    place: Place,
    passphrase: Arc<Passphrase>,
    schedule: Schedule,
    keep: usize,
    /// When the newest one was made.
    newest: Gauge,
}

impl Scheduled {
    /// None if there are to be no backups.
    pub fn of(args: &BackupSchedule) -> Result<Option<Self>> {
        let (Some(place), Some(file)) = (&args.backup_to, &args.backup_passphrase_file) else {
            return Ok(None);
        };
        let schedule = Schedule::parse(&args.backup_schedule, TimeZone::UTC)
            .map_err(|why| anyhow!("--backup-schedule: {why}"))?;
        schedule.next(Timestamp::now()).context("--backup-schedule: the schedule never fires")?;
        Ok(Some(Scheduled {
            place: Place::parse(place).context("invalid --backup-to")?,
            passphrase: Arc::new(Passphrase::read(file)?),
            schedule,
            keep: args.backup_keep.get(),
            newest: Gauge::default(),
        }))
    }

    /// Makes them for as long as this is polled.
    pub async fn keep(self, server: Arc<ApiServer>, client: kube::Client) {
        let mut registry = Registry::default();
        let help = "Time of this member's latest backup, in seconds since the Unix epoch";
        registry.register("rkube_backup_timestamp_seconds", help, self.newest.clone());
        server.diagnostics().add_metrics(registry);
        let work = || async {
            loop {
                if let Err(error) = self.next(&server, &client).await {
                    tracing::error!(
                        "scheduled backup failed, will retry: {}",
                        rkube_client::chain(&*error)
                    );
                    tokio::time::sleep(MINUTE).await;
                }
            }
        };
        server.diagnostics().tasks().supervise("backups", work).await;
    }

    /// Waits until one is due, makes it, and then removes the oldest. Only this member's own count: a cluster that
    /// was made anew must not push out those that would restore the lost one.
    async fn next(&self, server: &ApiServer, client: &kube::Client) -> Result<()> {
        let maker = HexId(server.store().identity().member_id).to_string();
        if let Some(&last) = made_by(&self.place.list().await?, &maker, Timestamp::now()).last() {
            self.newest.set(last.as_second());
            let due = self.schedule.next(last).context("the backup schedule has no next run")?;
            while let now = Timestamp::now()
                && (last..due).contains(&now)
            {
                tokio::time::sleep(due.duration_since(now).unsigned_abs().min(MINUTE)).await;
            }
        }
        let now = Timestamp::now();
        let (name, keys) = (make::name(now, &maker), server.pki().shared_keys());
        make::backup(client, keys, Arc::clone(&self.passphrase), &self.place, &name).await?;
        tracing::info!("backed up to {}/{name}", self.place);
        let all = made_by(&self.place.list().await?, &maker, now);
        ensure!(
            all.last().is_some_and(|last| last.as_second() == now.as_second()),
            "the listing of {} does not include the new backup {name}",
            self.place
        );
        for made in all.iter().rev().skip(self.keep) {
            self.place.delete(&make::name(*made, &maker)).await?;
        }
        Ok(())
    }
}

/// When a maker's backups were made. Those of a clock that was ahead hold up no others.
fn made_by(names: &[String], maker: &str, now: Timestamp) -> Vec<Timestamp> {
    let all = names.iter().filter_map(|name| make::parse_name(name));
    all.filter(|(made, by)| *by == maker && *made <= now).map(|(made, _)| made).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_backups_of_the_past_count() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let names = [
            make::name(at(1), "a"),
            make::name(at(2), "b"),
            "notes.txt".into(),
            make::name(at(9), "a"),
        ];
        assert_eq!(made_by(&names, "a", at(5)), [at(1)]);
    }
}
