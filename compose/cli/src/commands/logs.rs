//! `compose logs`, and the merged logs of an attached `up`.

mod replaced;

use super::control::services_of;
use crate::args::{LogsArgs, PrefixFlags, ProjectFlags};
use crate::project::Deployed;
use crate::session::Session;
use crate::state::{Container, OwnedWorkload, Snapshot, container_status, is_terminal, last_exit};
use crate::tracker::Tracker;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use rkube_api::extensions::docker::options_of_containers;
use rkube_api::object::{name, number, uid};
use rkube_api::terminal::printable;
use rkube_cli::build::Progress;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::logs::{self, LongLines, Novelty, Position};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Longer lines are printed in parts.
const MAX_LINE_BYTES: usize = 1 << 20;
/// The delay before the log of a running container is requested again.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// The replicas of a workload for which a prefix is reserved.
const MAX_ANNOUNCED_REPLICAS: usize = 100;
/// ANSI colors of the prefixes.
const COLORS: [u8; 5] = [36, 33, 32, 35, 34];

pub async fn logs(ctx: &Context, flags: &ProjectFlags, args: &LogsArgs) -> Result<()> {
    let names = &args.services.names;
    let deployed = Deployed::find(ctx, flags, names).await?;
    if args.index.is_some() && names.len() != 1 {
        return Err(Error::msg("--index requires exactly one service"));
    }
    let workloads = deployed.select(names);
    if let Some(index) = args.index
        && !workloads.iter().any(|workload| workload.numbers().contains(&index))
    {
        return Err(Error::msg(format!("service {:?} has no container #{index}", names[0])));
    }
    // `--follow` includes a service that is deployed later.
    let is_selected = |container: &Container<'_>| {
        !container.workload.is_one_off()
            && deployed.selects(names, &container.service.name)
            && args.index.is_none_or(|index| index == container.number)
    };
    logs_of(&deployed, args, is_selected).await
}

/// Prints the logs of some containers of the services that `args` names.
pub async fn logs_of(
    deployed: &Deployed<'_>,
    args: &LogsArgs,
    is_selected: impl Fn(&Container<'_>) -> bool,
) -> Result<()> {
    let ctx = deployed.session.ctx;
    let names = &args.services.names;
    let start = parse_tail(&args.log.tail)?;
    let time =
        |text: &Option<String>| text.as_deref().map(|text| parse_time(text, ctx.now())).transpose();
    let since = time(&args.log.since)?;
    let until = time(&args.log.until)?;
    let workloads = deployed.select(names);
    let services = services_of(&workloads, names);
    let mut printer = Printer {
        since,
        until,
        ..Printer::new(&deployed.session, args.prefix, args.log.timestamps)
    };
    printer.align(&workloads, &services);
    let tracker = &deployed.tracker;
    let start_of = |container: &Container<'_>| is_selected(container).then_some(start);
    let sources =
        tracker.read(|snapshot| printer.sources(snapshot, &start_of, &BTreeSet::new()))?;
    for source in sources.iter().filter(|source| source.discards_log) {
        let problem = format!("{} keeps no log, because its logging driver is none", source.label);
        if deployed.session.flags.is_docker {
            return Err(Error::msg(problem));
        }
        ctx.io.warn(&problem);
    }
    let follows = args.log.follow && until.is_none_or(|until| until > ctx.now());
    if args.replaced {
        printer.print_merged(tracker, &services, &sources, start).await?;
        if !follows {
            return Ok(());
        }
    } else if !follows {
        let mut errors = Vec::new();
        for mut source in sources {
            errors.extend(printer.print_attempts(&mut source, false).await.err());
        }
        return Error::collect(errors);
    }
    // `--tail` applies to the pods that exist now.
    let is_new = |container: &Container<'_>| {
        let pod_uid = container.pod.map(uid);
        sources.iter().all(|source| pod_uid != Some(source.key.0.as_str()))
    };
    let start_of = |container: &Container<'_>| {
        let start = start_of(container)?;
        Some(if is_new(container) { Start::Beginning } else { start })
    };
    let finished = CancellationToken::new();
    let all_exited = async {
        let is_over = |snapshot: &Snapshot<'_>| {
            let containers = snapshot.containers_and_one_offs();
            containers.iter().filter(|container| is_selected(container)).all(Container::is_idle)
        };
        loop {
            tracker.wait_for(is_over).await?;
            // Another command may be restarting or replacing the services.
            tokio::time::sleep(RECONNECT_DELAY).await;
            if tracker.read(is_over)? {
                finished.cancel();
                return Ok(());
            }
        }
    };
    let following = async {
        tokio::try_join!(all_exited, printer.follow(tracker, start_of, &finished)).map(drop)
    };
    match until.and_then(|until| Duration::try_from(until.duration_since(ctx.now())).ok()) {
        Some(remaining) => tokio::time::timeout(remaining, following).await.unwrap_or(Ok(())),
        None => following.await,
    }
}

/// Where the printing of a log begins.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Start {
    Beginning,
    /// The beginning of the container's current run.
    Run,
    /// This many lines before the end.
    Tail(u64),
}

fn parse_tail(text: &str) -> Result<Start> {
    match text.parse::<i64>() {
        Ok(lines) => Ok(u64::try_from(lines).map_or(Start::Beginning, Start::Tail)),
        Err(_) if text == "all" => Ok(Start::Beginning),
        Err(_) => Err(Error::msg(format!(
            "invalid value {text:?} for --tail: expected a number or `all`; to select a namespace, use --namespace"
        ))),
    }
}

/// Parses an age, an RFC 3339 time, a local date or time, or seconds since 1970.
pub fn parse_time(text: &str, now: Timestamp) -> Result<Timestamp> {
    // "0" is also a valid duration, but stands for the start of 1970.
    if text != "0"
        && let Some(age) = rkube_cli::duration::parse(text)
        && let Ok(time) = now.checked_sub(age)
    {
        return Ok(time);
    }
    let seconds = || Timestamp::from_second(text.parse().ok()?).ok();
    let local = || TimeZone::system().to_timestamp(text.parse().ok()?).ok();
    seconds().or_else(|| text.parse().ok()).or_else(local).ok_or_else(|| {
        Error::msg(format!("invalid time {text:?}: expected an age such as 42m, or a time such as 2026-01-02T13:23:37Z"))
    })
}

/// The log of one container of one pod, and how much of it has been printed.
struct Source {
    /// The pod's UID and the container's name in the pod.
    key: (String, String),
    pod: String,
    workload: String,
    label: String,
    color: u8,
    start: Start,
    restarts: i64,
    position: Option<Position>,
    discards_log: bool,
}

/// Prints logs line by line, each line with the name of its container.
pub struct Printer<'a> {
    session: &'a Session<'a>,
    flags: PrefixFlags,
    timestamps: bool,
    since: Option<Timestamp>,
    until: Option<Timestamp>,
    width: Cell<usize>,
    /// The labels in the order of their first use, which determines their colors.
    labels: RefCell<Vec<String>>,
    /// Where the logs that were merged have ended, by [`Source::key`].
    printed: BTreeMap<(String, String), Position>,
}

impl<'a> Printer<'a> {
    pub fn new(session: &'a Session<'a>, flags: PrefixFlags, timestamps: bool) -> Self {
        let width = Cell::default();
        let labels = RefCell::default();
        let printed = BTreeMap::new();
        Printer { session, flags, timestamps, since: None, until: None, width, labels, printed }
    }

    /// Widens the prefixes to fit the containers of some services.
    pub fn align(&mut self, workloads: &[OwnedWorkload], services: &BTreeSet<String>) {
        for workload in workloads {
            for service in
                workload.record.services.iter().filter(|service| services.contains(&service.name))
            {
                for number in workload.numbers().take(MAX_ANNOUNCED_REPLICAS) {
                    self.label(&workload.container_name(&self.session.project, service, number));
                }
            }
        }
    }

    /// Names the containers whose prefixes it has aligned.
    pub fn announce(&self) {
        let labels = self.labels.borrow();
        if !labels.is_empty() && self.session.flags.progress != Progress::Quiet {
            self.session.ctx.io.line(format!("Attaching to {}", labels.join(", ")));
        }
    }

    /// A container's name without the project's, and its color.
    fn label(&self, container: &str) -> (String, u8) {
        let label = printable(
            container.strip_prefix(&format!("{}-", self.session.project)).unwrap_or(container),
        );
        self.width.set(self.width.get().max(label.len()));
        let mut labels = self.labels.borrow_mut();
        let position = labels.iter().position(|known| *known == label).unwrap_or_else(|| {
            labels.push(label.clone());
            labels.len() - 1
        });
        (label, COLORS[position % COLORS.len()])
    }

    /// The logs of the containers that have started, except `known` ones.
    fn sources(
        &self,
        snapshot: &Snapshot<'_>,
        start: &impl Fn(&Container<'_>) -> Option<Start>,
        known: &BTreeSet<(String, String)>,
    ) -> Vec<Source> {
        let source = |container: &Container<'_>| {
            let pod = container.pod?;
            // A container has no log until the runtime has created it.
            container.id()?;
            let key = (uid(pod).to_owned(), container.service.container.clone());
            let start = start(container)?;
            if known.contains(&key) {
                return None;
            }
            let (label, color) = self.label(&container.name(&self.session.project));
            let options = options_of_containers(pod).ok().and_then(|mut all| all.remove(&key.1));
            let discards_log = options.is_some_and(|options| options.discards_log);
            let pod = name(pod).to_owned();
            let restarts = container.attempt();
            let position = self.printed.get(&key).copied();
            let workload = container.workload.name().to_owned();
            Some(Source {
                key,
                pod,
                workload,
                label,
                color,
                start,
                restarts,
                position,
                discards_log,
            })
        };
        snapshot.containers_and_one_offs().iter().filter_map(source).collect()
    }

    /// Follows the containers for which `start` returns a position, including those of later pods. After `finished` is
    /// cancelled, returns as soon as their logs have ended.
    pub async fn follow(
        &self,
        tracker: &Tracker,
        start: impl Fn(&Container<'_>) -> Option<Start>,
        finished: &CancellationToken,
    ) -> Result<()> {
        let mut known = BTreeSet::<(String, String)>::new();
        let mut streams = FuturesUnordered::new();
        loop {
            let added = tracker.until(|snapshot| {
                let sources = self.sources(snapshot, &start, &known);
                if sources.is_empty() { None } else { Some(sources) }
            });
            let added = tokio::select! {
                biased;
                added = added => added?,
                Some(result) = streams.next() => Result::map(result, |()| Vec::new())?,
                () = finished.cancelled(), if streams.is_empty() => return Ok(()),
            };
            tracker.read(|snapshot| known.retain(|(pod, _)| snapshot.pod(pod).is_some()))?;
            for source in added {
                known.insert(source.key.clone());
                streams.push(self.follow_container(tracker, source, finished));
            }
        }
    }

    /// Follows a container through its restarts, until its pod terminates, or until it has exited and `finished` is cancelled.
    async fn follow_container(
        &self,
        tracker: &Tracker,
        mut source: Source,
        finished: &CancellationToken,
    ) -> Result<()> {
        let (pod, container) = source.key.clone();
        let workload = source.workload.clone();
        let tracker = tracker.workload(&workload);
        let mut reported = None;
        loop {
            match self.print_attempts(&mut source, true).await {
                Err(error) if error.is_forbidden() => return Err(error),
                // The pod may be gone, or its node unreachable. The pod's status decides what happens next.
                _ => {}
            }
            let has_ended = |snapshot: &Snapshot<'_>| {
                snapshot.pod(&pod).is_none_or(|pod| {
                    let status = container_status(pod, &container);
                    status["state"]["running"].is_null()
                        || number(&status["restartCount"]) > source.restarts
                })
            };
            if tokio::time::timeout(RECONNECT_DELAY, tracker.wait_for(has_ended)).await.is_err() {
                continue;
            }
            let exit = tracker.read(|snapshot| {
                snapshot.pod(&pod).map(|pod| last_exit(container_status(pod, &container)).clone())
            })?;
            if let Some(exit) = exit
                && exit.is_object()
                && reported.as_ref() != Some(&exit)
                && !self.session.flags.is_docker
            {
                let text = format!("{} exited with code {}", source.label, exit["exitCode"]);
                self.session.ctx.io.print_raw(self.colored(source.color, printable(&text)) + "\n");
                reported = Some(exit);
            }
            let restarted = tracker.until(|snapshot| {
                let Some(pod) = snapshot.pod(&pod) else { return Some(None) };
                match number(&container_status(pod, &container)["restartCount"]) {
                    restarts if restarts > source.restarts => Some(Some(restarts)),
                    _ => is_terminal(pod).then_some(None),
                }
            });
            let restarted = tokio::select! {
                biased;
                restarted = restarted => restarted?,
                () = finished.cancelled() => None,
            };
            let Some(restarts) = restarted else { return Ok(()) };
            source.restarts = restarts;
            source.start = Start::Run;
        }
    }

    /// Prints the unread lines of a container's previous log, which has all earlier runs, and of its current one.
    async fn print_attempts(&self, source: &mut Source, follow: bool) -> Result<()> {
        if source.discards_log {
            return Ok(());
        }
        let tail = |source: &Source| match (source.start, source.position) {
            (Start::Tail(lines), None) => Some(lines),
            _ => None,
        };
        let earlier = match tail(source) {
            _ if source.restarts == 0 => Some(0),
            None if source.start == Start::Run && source.position.is_none() => Some(0),
            Some(lines @ 1..) => Some(lines.saturating_sub(self.count(source, lines).await?)),
            limit => limit,
        };
        if earlier != Some(0) {
            // The node may have removed that log.
            drop(self.print(source, ("previous", true), earlier).await);
        }
        let tail = tail(source);
        self.print(source, ("follow", follow), tail).await
    }

    fn request<'r>(
        &'r self,
        source: &'r Source,
        instance: (&'r str, bool),
        tail: Option<u64>,
    ) -> logs::Request<'r> {
        logs::Request {
            namespace: &self.session.namespace,
            pod: &source.pod,
            container: &source.key.1,
            instance,
            position: source.position,
            since: self.since,
            tail,
            long_lines: LongLines::Split(MAX_LINE_BYTES),
            has_records: false,
        }
    }

    /// The number of lines in the current log, up to `limit`.
    async fn count(&self, source: &Source, limit: u64) -> Result<u64> {
        let request = self.request(source, ("follow", false), Some(limit));
        let mut response = request.send(self.session.http).await?;
        let mut count = 0;
        while let Some(lines) = response.next().await? {
            count += lines.len() as u64;
        }
        Ok(count)
    }

    async fn print(
        &self,
        source: &mut Source,
        instance: (&str, bool),
        tail: Option<u64>,
    ) -> Result<()> {
        // `docker logs` has no prefixes, and reproduces both streams.
        let has_records = self.session.flags.is_docker;
        let request = logs::Request { has_records, ..self.request(source, instance, tail) };
        let mut response = request.send(self.session.http).await?;
        let mut is_shown = true;
        while let Some(lines) = response.next().await? {
            let mut output = Vec::new();
            for line in lines.into_iter().filter(|line| line.novelty != Novelty::Repeated) {
                if let Some(time) = line.time {
                    source.position = Some(Position::advance(source.position, time));
                    is_shown = self.since.is_none_or(|since| time >= since)
                        && self.until.is_none_or(|until| time <= until);
                }
                if !is_shown {
                    continue;
                }
                let prefix = self.prefix(&source.label, source.color, line.time);
                let end: &[u8] = if line.record.is_partial { b"" } else { b"\n" };
                let text = [prefix.as_bytes(), &line.text, end].concat();
                if line.record.is_stderr {
                    self.session.ctx.io.print_raw(std::mem::take(&mut output));
                    self.session.ctx.io.print_err_raw(text);
                } else {
                    output.extend(text);
                }
            }
            self.session.ctx.io.print_raw(output);
        }
        Ok(())
    }

    fn prefix(&self, label: &str, color: u8, time: Option<Timestamp>) -> String {
        let time = match time {
            Some(time) if self.timestamps => format!("{time:.9} "),
            _ => String::new(),
        };
        if self.flags.no_log_prefix {
            time
        } else {
            self.colored(color, format!("{:1$}  | ", label, self.width.get())) + &time
        }
    }

    fn colored(&self, color: u8, text: String) -> String {
        if self.session.uses_color() && !self.flags.no_color {
            format!("\x1b[{color}m{text}\x1b[0m")
        } else {
            text
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_may_be_ages_timestamps_or_seconds() {
        let now: Timestamp = "2026-01-02T13:00:00Z".parse().unwrap();
        let parse = |text| parse_time(text, now).map(|time| time.to_string()).ok();
        assert_eq!(parse("42m").unwrap(), "2026-01-02T12:18:00Z");
        assert_eq!(parse("2026-01-02T13:23:37+01:00").unwrap(), "2026-01-02T12:23:37Z");
        assert_eq!(parse("60").unwrap(), "1970-01-01T00:01:00Z");
        assert!(parse("2026-01-02").is_some() && parse("yesterday").is_none());
    }
}
