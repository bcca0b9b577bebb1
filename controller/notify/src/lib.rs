//! The leader posts the lasting findings of `why -A` to the targets of [`rkube_wire::notifications`].
//!
//! Each round reads the targets, examines the cluster, sends each target one message with its changes, and stores what
//! was sent in a ConfigMap. `tracker` decides which findings have lasted or ended, and `capacity` limits their number.
//!
//! # Guarantees
//!
//! - A change is recorded only after the target has accepted its message. After a failed delivery, the next round sends
//!   the changes that still apply.
//! - An inconclusive examination causes no message, so a failed read does not resolve a finding.
//! - The regular heartbeat is sent only if all targets are valid, and each target of findings has accepted its last
//!   message and has capacity for all errors.
//! - A silenced finding is not sent, but still counts as present. An error that stays open is repeated daily.
//! - Logs, evidence, quotations, changed fields and patches are sent only to a target with `includeLogs`.
//!
//! # Assumptions
//!
//! - The caller runs [`lead`] on one member at a time. The statuses are read once, and later only written.
//! - A target tolerates a duplicate. One occurs if the response to a message is lost, or if the leader changes between
//!   a delivery and the write of the ConfigMap.

mod capacity;
mod client;
mod deliver;
mod message;
mod repetition;
mod tracker;

use anyhow::{Result, bail};
use client::Client;
use deliver::deliver;
use futures::future::{BoxFuture, join_all};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::api::{Api, ObjectMeta, PostParams};
use rkube_process::thread;
use rkube_runtime::ListWatch;
use rkube_why::{Finding, Options, Report, Severity, survey};
use rkube_wire::notifications::{Format, InvalidTarget, OBJECTS, Status, Target, key};
use rkube_wire::silences::{self, Silence};
use serde_json::json;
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
        let targets_changed = Notify::new();
        tokio::join!(
            run_rounds(&client, &targets_changed),
            watch_targets(&client, &targets_changed)
        );
    })
}

async fn run_rounds(client: &kube::Client, targets_changed: &Notify) {
    let mut notifier = Notifier::default();
    loop {
        let started = Instant::now();
        let interval = match notifier.round(client).await {
            Ok(interval) => interval,
            Err(error) => {
                tracing::warn!(
                    error = error.to_string(),
                    "failed to send notifications, will retry"
                );
                Some(MAX_INTERVAL)
            }
        };
        let Some(interval) = interval else {
            targets_changed.notified().await;
            continue;
        };
        let pause = interval.max(started.elapsed() * PAUSE_FACTOR);
        let _ = tokio::time::timeout(pause, targets_changed.notified()).await;
    }
}

/// Starts a round whenever the Secret with the targets may have changed.
async fn watch_targets(client: &kube::Client, targets_changed: &Notify) {
    let (namespace, name) = OBJECTS;
    let secrets = Api::<Secret>::namespaced(client.clone(), namespace);
    let mut watch = ListWatch::new(secrets).fields(&format!("metadata.name={name}"));
    loop {
        // A round reads the Secret itself, so the content of the event does not matter. A failure is an event too, so
        // changes are also noticed while the watch does not work.
        watch.next().await;
        targets_changed.notify_one();
    }
}

#[derive(Default)]
struct Notifier {
    /// By target; `None` until the ConfigMap was read. These are ahead of the ConfigMap after a failed write.
    statuses: Option<BTreeMap<String, Status>>,
    trackers: BTreeMap<String, Tracker>,
    last_heartbeat: Option<Instant>,
}

/// A valid target with its state.
struct Recipient<'a> {
    target: &'a Target,
    status: &'a mut Status,
    tracker: &'a mut Tracker,
}

impl Notifier {
    /// Returns the time until the next round, if there are targets.
    async fn round(&mut self, client: &kube::Client) -> Result<Option<Duration>> {
        let (namespace, name) = OBJECTS;
        let secrets = Api::<Secret>::namespaced(client.clone(), namespace);
        let config_maps = Api::<ConfigMap>::namespaced(client.clone(), namespace);
        let secret = secrets.get_opt(name).await?;
        let config_map = config_maps.get_opt(name).await?;
        let targets = Target::all(&json!(secret));
        let stored_statuses = Status::all(&json!(config_map));

        let statuses = self.statuses.get_or_insert_with(|| stored_statuses.clone());
        let mut recipients = recipients(&targets, statuses, &mut self.trackers);
        let has_tested = send_requested_tests(&mut recipients).await;
        // The user is waiting for the result of a test, so it is stored without the delay of an examination.
        let mut interval = MIN_INTERVAL;
        if !has_tested {
            let (heartbeats, subscribers): (Vec<_>, Vec<_>) = recipients
                .into_iter()
                .partition(|recipient| recipient.target.format == Format::Heartbeat);
            interval = round_interval(&subscribers);
            let are_notified = send_findings(client, subscribers).await?;
            let are_valid = targets.values().all(Result::is_ok);
            let is_heartbeat_due =
                self.last_heartbeat.is_none_or(|last| last.elapsed() >= HEARTBEAT_INTERVAL);
            // A cluster that cannot send notifications must not look healthy.
            if are_notified && are_valid && is_heartbeat_due {
                self.last_heartbeat = Some(Instant::now());
                send_heartbeats(heartbeats).await;
            }
        }
        if *statuses != stored_statuses {
            write_statuses(&config_maps, config_map, statuses).await?;
        }
        Ok((!targets.is_empty()).then_some(interval))
    }
}

/// Gives each target a status and a tracker, drops those of removed targets, and returns the valid targets.
fn recipients<'a>(
    targets: &'a BTreeMap<String, Result<Target, InvalidTarget>>,
    statuses: &'a mut BTreeMap<String, Status>,
    trackers: &'a mut BTreeMap<String, Tracker>,
) -> Vec<Recipient<'a>> {
    statuses.retain(|name, _| targets.contains_key(name));
    trackers.retain(|name, _| targets.contains_key(name));
    for name in targets.keys() {
        statuses.entry(name.clone()).or_default();
        trackers.entry(name.clone()).or_default();
    }
    // The three maps now have the same keys, so their values are in the same order.
    let states = statuses.values_mut().zip(trackers.values_mut());
    let mut recipients = Vec::new();
    for (target, (status, tracker)) in targets.values().zip(states) {
        match target {
            Ok(target) => recipients.push(Recipient { target, status, tracker }),
            Err(error) => status.error = Some(error.to_string()),
        }
    }
    recipients
}

fn round_interval(subscribers: &[Recipient]) -> Duration {
    let intervals = subscribers.iter().map(|subscriber| delay(subscriber.target) / 4);
    intervals.fold(MAX_INTERVAL, Duration::min).max(MIN_INTERVAL)
}

fn delay(target: &Target) -> Duration {
    Duration::from_secs(target.delay_seconds.into())
}

/// Returns whether a user has requested a test of any target.
async fn send_requested_tests(recipients: &mut [Recipient<'_>]) -> bool {
    let mut tests = Vec::new();
    for Recipient { target, status, .. } in recipients {
        if target.test != status.tested {
            tests.push(send_empty_message(target, status));
        }
    }
    let has_tests = !tests.is_empty();
    join_all(tests).await;
    has_tests
}

async fn send_heartbeats(recipients: Vec<Recipient<'_>>) {
    let mut heartbeats = Vec::new();
    for Recipient { target, status, .. } in recipients {
        heartbeats.push(send_empty_message(target, status));
    }
    join_all(heartbeats).await;
}

/// Sends a test or a heartbeat.
async fn send_empty_message(target: &Target, status: &mut Status) {
    status.error = deliver(target, &Changes::default()).await;
    status.tested = target.test.clone();
}

/// Returns whether all subscribers could be notified of every error. Without subscribers, the cluster is not examined.
async fn send_findings(client: &kube::Client, subscribers: Vec<Recipient<'_>>) -> Result<bool> {
    if subscribers.is_empty() {
        return Ok(true);
    }
    let report = examine(client).await?;
    let (namespace, name) = silences::CONFIG_MAP;
    let config_maps = Api::<ConfigMap>::namespaced(client.clone(), namespace);
    let silences = Silence::all(&json!(config_maps.get_opt(name).await?));
    let mut deliveries = Vec::new();
    for subscriber in subscribers {
        deliveries.push(notify(subscriber, &report, &silences));
    }
    let results = join_all(deliveries).await;
    Ok(results.into_iter().all(|is_notified| is_notified))
}

/// Returns whether the target could be notified of every error.
async fn notify(subscriber: Recipient<'_>, report: &Report, silences: &[Silence]) -> bool {
    let Recipient { target, status, tracker } = subscriber;
    let mut findings = Vec::new();
    for finding in &report.findings {
        if finding.severity == Severity::Error || !target.errors_only {
            findings.push(message::disclosed(target, finding));
        }
    }
    let mut changes = tracker.observe(findings.iter(), &status.open, Instant::now(), delay(target));
    let now = Timestamp::now();
    let is_audible = |finding: &&Finding| !repetition::is_silenced(finding, silences, now);
    changes.begun.retain(is_audible);
    let withheld = capacity::withhold(&mut changes, &status.open);
    let reminders =
        findings.iter().filter(|finding| repetition::needs_reminder(finding, status, now));
    changes.begun.extend(reminders.filter(is_audible));
    status.withheld = withheld.len();
    // Without changes, the message is a test, which shows when a failed target has recovered.
    if !changes.is_empty() || status.error.is_some() {
        status.error = deliver(target, &changes).await;
        match &status.error {
            None => changes.record(&mut status.open),
            Some(error) => tracing::warn!(error, "failed to deliver a notification, will retry"),
        }
    }
    if status.error.is_none() {
        repetition::record(&changes, status, now);
    }
    let withholds_error = withheld.iter().any(|finding| finding.severity == Severity::Error);
    status.error.is_none() && !withholds_error
}

/// Runs `why -A` on a separate thread, because its future is not `Send` and computes for long.
async fn examine(client: &kube::Client) -> Result<Report> {
    let source = Client(client.clone());
    let work = async move || -> Result<Report> {
        let options = Options { now: Timestamp::now(), live: true };
        let resources = source.discover().await?;
        Ok(survey(&source, None, &resources, &options).await)
    };
    let outcome = tokio::time::timeout(SURVEY_TIMEOUT, thread::run(true, work)).await;
    let Some(report) = outcome.unwrap_or(Ok(None))? else {
        bail!("the examination did not complete");
    };
    let report = report?;
    if !report.is_conclusive() {
        bail!(report.omissions().join(" "));
    }
    Ok(report)
}

/// Creates the ConfigMap, or replaces the version that the round has read.
async fn write_statuses(
    config_maps: &Api<ConfigMap>,
    stored: Option<ConfigMap>,
    statuses: &BTreeMap<String, Status>,
) -> Result<()> {
    let (_, name) = OBJECTS;
    let mut data = BTreeMap::new();
    for (target, status) in statuses {
        data.insert(key(target), json!(status).to_string());
    }
    let metadata = ObjectMeta { name: Some(name.into()), ..ObjectMeta::default() };
    let mut config_map = ConfigMap { metadata, data: Some(data), ..ConfigMap::default() };
    let params = PostParams::default();
    if let Some(stored) = stored {
        config_map.metadata.resource_version = stored.metadata.resource_version;
        config_maps.replace(name, &params, &config_map).await?;
    } else {
        config_maps.create(&params, &config_map).await?;
    }
    Ok(())
}
