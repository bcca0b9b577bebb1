//! The leader posts the lasting findings of `why -A` to the targets of [`rkube_wire::notifications`].
//!
//! A message is recorded after it was delivered, so only a leader that fails between the two steps causes a duplicate.

mod capacity;
mod client;
mod deliver;
mod message;
mod tracker;

use anyhow::{Result, anyhow};
use client::Client;
use deliver::deliver;
use futures::future::{BoxFuture, join_all};
use http::Method;
use jiff::Timestamp;
use rkube_api::kinds::{CONFIG_MAP, SECRET};
use rkube_api::object::text;
use rkube_process::thread;
use rkube_why::{Options, Report, Severity, survey};
use rkube_wire::notifications::{Format, OBJECTS, Status, Target, key};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tracker::{Changes, Tracker};

/// The time between two rounds is a quarter of the shortest delay, within these limits.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(30);
/// In a large cluster, the leader pauses for this many times the duration of a round.
const PAUSE_FACTOR: u32 = 4;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(55);
const SURVEY_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs until the future is dropped.
pub fn lead(client: kube::Client) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let client = Client(client);
        let changed = Notify::new();
        let mut notifier = Notifier::default();
        let rounds = async {
            loop {
                let started = Instant::now();
                let interval = notifier.round(&client).await.unwrap_or_else(|error| {
                    tracing::warn!(
                        error = error.to_string(),
                        "failed to send notifications, will retry"
                    );
                    Some(MAX_INTERVAL)
                });
                let pause = interval.map(|interval| interval.max(started.elapsed() * PAUSE_FACTOR));
                let _ =
                    tokio::time::timeout(pause.unwrap_or(Duration::MAX), changed.notified()).await;
            }
        };
        tokio::join!(rounds, watch_targets(&client, &changed));
    })
}

async fn watch_targets(client: &Client, changed: &Notify) {
    let path =
        format!("{}?fieldSelector=metadata.name%3D{}", SECRET.collection(OBJECTS.0), OBJECTS.1);
    loop {
        if client.watch(&path, || changed.notify_one()).await.is_err() {
            tokio::time::sleep(MIN_INTERVAL).await;
        }
        changed.notify_one();
    }
}

#[derive(Default)]
struct Notifier {
    /// By target. These are ahead of the ConfigMap after a failed write.
    statuses: Option<BTreeMap<String, Status>>,
    trackers: BTreeMap<String, Tracker>,
    last_heartbeat: Option<Instant>,
}

impl Notifier {
    /// Returns the time until the next round, if there are targets.
    async fn round(&mut self, client: &Client) -> Result<Option<Duration>> {
        let targets = Target::all(&client.get_or_null(&SECRET.path(OBJECTS.0, OBJECTS.1)).await?);
        let stored = client.get_or_null(&CONFIG_MAP.path(OBJECTS.0, OBJECTS.1)).await?;
        let statuses = self.statuses.get_or_insert_with(|| Status::all(&stored));
        statuses.retain(|name, _| targets.contains_key(name));
        self.trackers.retain(|name, _| targets.contains_key(name));
        let mut work = Vec::new();
        for (name, target) in &targets {
            let status = statuses.entry(name.clone()).or_default();
            self.trackers.entry(name.clone()).or_default();
            status.error = target.as_ref().err().map(ToString::to_string).or(status.error.take());
        }
        let all = targets.values().zip(statuses.values_mut()).zip(self.trackers.values_mut());
        work.extend(all.filter_map(|((target, status), tracker)| {
            Some((target.as_ref().ok()?, status, tracker))
        }));

        let mut tests = Vec::new();
        for (target, status, _) in
            work.iter_mut().filter(|(target, status, _)| target.test != status.tested)
        {
            tests.push(test(target, status));
        }
        // The user is waiting for the result of a test.
        let has_tested = !join_all(tests).await.is_empty();
        let (beats, receivers): (Vec<_>, Vec<_>) =
            work.into_iter().partition(|(target, ..)| target.format == Format::Heartbeat);
        let delays = receivers.iter().map(|(target, ..)| delay(target) / 4);
        let interval = delays.fold(MAX_INTERVAL, Duration::min).max(MIN_INTERVAL);
        if !has_tested {
            let mut can_notify = targets.values().all(Result::is_ok);
            if !receivers.is_empty() {
                let report = examine(client).await?;
                let mut sends = Vec::new();
                for (target, status, tracker) in receivers {
                    sends.push(notify(target, status, tracker, &report));
                }
                can_notify &= join_all(sends).await.into_iter().all(|is_sent| is_sent);
            }
            // A cluster that cannot send notifications must not look healthy.
            if can_notify
                && self.last_heartbeat.is_none_or(|last| last.elapsed() >= HEARTBEAT_INTERVAL)
            {
                self.last_heartbeat = Some(Instant::now());
                join_all(Vec::from_iter(
                    beats.into_iter().map(|(target, status, _)| test(target, status)),
                ))
                .await;
            }
        }
        write_statuses(client, stored, statuses).await?;
        Ok((!targets.is_empty()).then_some(if has_tested { MIN_INTERVAL } else { interval }))
    }
}

fn delay(target: &Target) -> Duration {
    Duration::from_secs(target.delay_seconds.into())
}

/// Sends a message without findings.
async fn test(target: &Target, status: &mut Status) {
    status.error = deliver(target, &Changes::default()).await;
    status.tested = target.test.clone();
}

/// Returns whether the target could be notified of every error.
async fn notify(
    target: &Target,
    status: &mut Status,
    tracker: &mut Tracker,
    report: &Report,
) -> bool {
    let findings = report.findings.iter();
    let findings = findings.filter(|one| one.severity == Severity::Error || !target.errors_only);
    let findings = Vec::from_iter(findings.map(|finding| message::disclosed(target, finding)));
    let mut changes =
        tracker.observe(findings.iter(), &status.open, (Instant::now(), delay(target)));
    let withheld = capacity::withhold(&mut changes, &status.open);
    status.withheld = withheld.len();
    // Without changes, the message is a test, which shows when a failed target has recovered.
    if !changes.is_empty() || status.error.is_some() {
        status.error = deliver(target, &changes).await;
        match &status.error {
            None => changes.record(&mut status.open),
            Some(error) => tracing::warn!(error, "failed to deliver a notification, will retry"),
        }
    }
    let withholds_error = withheld.iter().any(|finding| finding.severity == Severity::Error);
    status.error.is_none() && !withholds_error
}

/// Runs `why -A` on a separate thread, because its future is not `Send` and computes for long.
async fn examine(client: &Client) -> Result<Report> {
    let client = client.clone();
    let work = async move || -> Result<Report> {
        let options = Options { now: Timestamp::now(), live: true };
        let resources = client.discover().await?;
        Ok(survey(&client, None, &resources, &options).await)
    };
    let result =
        tokio::time::timeout(SURVEY_TIMEOUT, thread::run(true, work)).await.unwrap_or(Ok(None))?;
    let report = result.ok_or_else(|| anyhow!("the examination did not complete"))??;
    if report.is_conclusive() { Ok(report) } else { Err(anyhow!(report.omissions().join(" "))) }
}

async fn write_statuses(
    client: &Client,
    stored: Value,
    all: &BTreeMap<String, Status>,
) -> Result<()> {
    if Status::all(&stored) == *all {
        return Ok(());
    }
    let data = Value::from_iter(all.iter().map(|(name, one)| (key(name), json!(one).to_string())));
    let version = text(&stored["metadata"]["resourceVersion"]);
    let mut map = json!({"metadata": {"name": OBJECTS.1}, "data": data});
    if stored.is_null() {
        client.write(Method::POST, &CONFIG_MAP.collection(OBJECTS.0), &CONFIG_MAP.typed(map)).await
    } else {
        map["metadata"]["resourceVersion"] = version.into();
        client
            .write(Method::PUT, &CONFIG_MAP.path(OBJECTS.0, OBJECTS.1), &CONFIG_MAP.typed(map))
            .await
    }
}
