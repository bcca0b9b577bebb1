//! Serves container logs: selects the file, filters it and follows it.
//!
//! A request gets the log as it was when the request arrived. With `follow`, reading continues from there, through a
//! rotated file to its end and then the newer ones, and waits for changes in the directory with inotify.

use super::handler::{Body, Query, Shared, streamed, text, with_type};
use crate::host::inotify::DirWatcher;
use crate::host::rooted::if_exists;
use crate::logs::deleted_logs::DeletedLogs;
use crate::logs::log_files::{self, Line, Segment};
use crate::logs::rotation;
use crate::pod::spec::labels::{CONTAINER_NAME, POD_UID};
use anyhow::{Result, anyhow, bail, ensure};
use bytes::Bytes;
use futures::StreamExt;
use http::{Response, StatusCode};
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use rkube_api::extensions::docker::container_options;
use rkube_cri::ContainerState;
use rkube_wire::diagnostics::{LogRecord, RECORDS_STREAM};
use std::collections::VecDeque;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncSeekExt, BufReader, Take};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// The number of chunks buffered for a slow client.
const MAX_BUFFERED_CHUNKS: usize = 16;
/// A chunk is sent when it reaches this size or no more data is available.
const CHUNK_BYTES: usize = 32 << 10;
/// How often a follower checks whether the container still runs. This delays only the end of the stream.
const RUNNING_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The parameter `stream`.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
enum Stream {
    #[default]
    All,
    Stdout,
    Stderr,
    /// See [`RECORDS_STREAM`].
    Records,
}

/// The options of a log request.
#[derive(Debug, Clone, Default, PartialEq)]
struct Options {
    follow: bool,
    previous: bool,
    timestamps: bool,
    stream: Stream,
    since: Option<Timestamp>,
    tail: Option<usize>,
    limit_bytes: Option<usize>,
}

impl Options {
    fn parse(query: &Query, now: Timestamp) -> Result<Self> {
        fn number(query: &Query, name: &str) -> Result<Option<i64>> {
            let parse =
                |text: &str| text.parse().map_err(|_| anyhow!("{name}: invalid number {text:?}"));
            query.get(name).filter(|text| !text.is_empty()).map(parse).transpose()
        }
        let since_time = query.get("sinceTime").filter(|text| !text.is_empty());
        let since = match (number(query, "sinceSeconds")?, since_time) {
            (Some(seconds), _) => now.checked_sub(SignedDuration::from_secs(seconds)).ok(),
            (None, Some(time)) => {
                Some(time.parse().map_err(|_| anyhow!("sinceTime: invalid time {time:?}"))?)
            }
            (None, None) => None,
        };
        let stream = match query.get("stream").unwrap_or_default() {
            "" | "All" => Stream::All,
            "Stdout" => Stream::Stdout,
            "Stderr" => Stream::Stderr,
            RECORDS_STREAM => Stream::Records,
            other => bail!("stream: unsupported value {other:?}; use All, Stdout or Stderr"),
        };
        let tail = number(query, "tailLines")?;
        let is_one_stream = matches!(stream, Stream::Stdout | Stream::Stderr);
        ensure!(tail.is_none() || !is_one_stream, "tailLines cannot be combined with one stream");
        let positive = |value: Option<i64>| value.and_then(|value| usize::try_from(value).ok());
        Ok(Self {
            follow: query.flag("follow"),
            previous: query.flag("previous"),
            timestamps: query.flag("timestamps"),
            stream,
            since,
            tail: positive(tail),
            limit_bytes: positive(number(query, "limitBytes")?),
        })
    }
}

pub async fn serve(
    shared: &Shared,
    namespace: &str,
    pod: &str,
    container: &str,
    query: &Query,
) -> Response<Body> {
    let options = match Options::parse(query, Timestamp::now()) {
        Ok(options) => options,
        Err(error) => return text(StatusCode::BAD_REQUEST, format!("{error:#}")),
    };
    let Some(found) = shared.context.known.find(namespace, pod) else {
        return text(StatusCode::NOT_FOUND, format!("pod \"{pod}\" not found\n"));
    };
    if crate::pod::spec::containers::find_any(&found, container).is_none() {
        let message = format!("container {container} is not valid for pod {pod}");
        return text(StatusCode::BAD_REQUEST, message);
    }
    if container_options(&found.metadata, container).is_ok_and(|options| options.discards_log) {
        let message = format!("container {container} of pod {pod} keeps no log");
        return text(StatusCode::BAD_REQUEST, message);
    }
    let uid = found.uid().unwrap_or_default();
    let dir = shared.context.config.log_dir(namespace, pod, &uid).join(container);
    let Some((attempt, log)) = choose(&dir, options.previous) else {
        let message = if options.previous {
            format!("previous terminated container \"{container}\" in pod \"{pod}\" not found")
        } else {
            format!(
                "container \"{container}\" in pod \"{pod}\" is waiting to start: ContainerCreating"
            )
        };
        return text(StatusCode::BAD_REQUEST, message);
    };
    let (sender, receiver) = mpsc::channel(MAX_BUFFERED_CHUNKS);
    let shared = shared.clone();
    let container = container.to_owned();
    tokio::spawn(async move {
        let still_runs = || runs(&shared, &uid, &container, attempt);
        if let Err(error) = send(&log, &options, sender.clone(), still_runs).await {
            let _ = sender.send(Err(error)).await;
        }
    });
    with_type(StatusCode::OK, "text/plain", streamed(ReceiverStream::new(receiver).boxed()))
}

/// Serves the log of a deleted pod, given as namespace, name, UID and container. `follow` has no effect.
pub async fn serve_deleted(shared: &Shared, names: [&str; 4], query: &Query) -> Response<Body> {
    let options = match Options::parse(query, Timestamp::now()) {
        Ok(options) => Options { follow: false, ..options },
        Err(error) => return text(StatusCode::BAD_REQUEST, format!("{error:#}")),
    };
    if !names.iter().all(|name| is_name(name)) {
        return text(StatusCode::BAD_REQUEST, "the path contains an invalid name");
    }
    let [namespace, pod, uid, container] = names;
    let config = &shared.context.config;
    let live = config.log_dir(namespace, pod, uid);
    let kept = DeletedLogs::new(config).kept(&live);
    // The directory is moved at about the time at which the pod is deleted. Open files are not affected.
    for dir in [live, kept] {
        let Some((_, log)) = choose(&dir.join(container), options.previous) else { continue };
        let segments = match open(&log, options.tail).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return text(
                    StatusCode::INTERNAL_SERVER_ERROR,
                    format!("failed to open the log: {error}"),
                );
            }
            Ok(segments) if !segments.is_empty() => segments,
            _ => continue,
        };
        let (sender, receiver) = mpsc::channel(MAX_BUFFERED_CHUNKS);
        tokio::spawn(async move {
            let sent =
                send_from(segments, None, &log, &options, sender.clone(), || async { false });
            if let Err(error) = sent.await {
                let _ = sender.send(Err(error)).await;
            }
        });
        return with_type(
            StatusCode::OK,
            "text/plain",
            streamed(ReceiverStream::new(receiver).boxed()),
        );
    }
    let which = if options.previous { "previous log" } else { "log" };
    let message = format!(
        "node {} has no {which} of container \"{container}\" in the deleted pod \"{pod}\": the container wrote none, \
         or the node has removed it because of its age, its size or disk pressure",
        config.node_name
    );
    text(StatusCode::BAD_REQUEST, message)
}

/// Whether the text can be an object's name or UID, and so is one path component.
fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '.'))
}

async fn runs(shared: &Shared, uid: &str, container: &str, attempt: u32) -> bool {
    let Ok(containers) = shared.context.runtime.list_containers().await else { return true };
    let found = containers.iter().find(|c| {
        c.attempt == attempt
            && c.labels.get(POD_UID).is_some_and(|label| label == uid)
            && c.labels.get(CONTAINER_NAME).is_some_and(|label| label == container)
    });
    if let Some(exited) = found.filter(|c| c.state == ContainerState::Exited) {
        shared.context.finish_log(&exited.id).await;
    }
    found.is_some_and(|c| c.state == ContainerState::Running)
}

/// The newest log in a container's directory, or the one before it.
fn choose(dir: &Path, previous: bool) -> Option<(u32, PathBuf)> {
    // A symbolic link in its place could point outside the log directory.
    if !fs::symlink_metadata(dir).ok()?.is_dir() {
        return None;
    }
    let attempt = log_files::attempts(dir).into_iter().nth_back(usize::from(previous))?;
    Some((attempt, dir.join(format!("{attempt}.log"))))
}

/// Converts log file lines into the response body.
struct Filter {
    options: Options,
    in_line: bool,
    left: usize,
    out: Vec<u8>,
}

impl Filter {
    fn new(options: &Options) -> Self {
        let left = options.limit_bytes.unwrap_or(usize::MAX);
        Self { options: options.clone(), in_line: false, left, out: Vec::new() }
    }

    fn is_after_since(&self, line: &Line<'_>) -> bool {
        let Some(since) = self.options.since else { return true };
        line.time.parse::<Timestamp>().map_or(true, |time| time >= since)
    }

    fn add(&mut self, raw: &[u8]) {
        let Some(line) = Line::parse(raw) else { return };
        let stream = self.options.stream;
        let other_stream = if line.is_stderr { Stream::Stdout } else { Stream::Stderr };
        if stream == other_stream || !self.is_after_since(&line) {
            return;
        }
        let start = self.out.len();
        if stream == Stream::Records {
            let record = LogRecord { is_stderr: line.is_stderr, is_partial: !line.is_whole };
            self.out.extend(record.label().as_bytes());
        }
        if self.options.timestamps && !self.in_line {
            self.out.extend(line.time.as_bytes());
            self.out.push(b' ');
        }
        self.out.extend(line.text);
        self.in_line = !line.is_whole && stream != Stream::Records;
        if !self.in_line {
            self.out.push(b'\n');
        }
        let added = (self.out.len() - start).min(self.left);
        self.out.truncate(start + added);
        self.left -= added;
    }

    fn is_full(&self) -> bool {
        self.left == 0
    }
}

type Sender = mpsc::Sender<io::Result<Bytes>>;

/// Sends the buffered output. Returns false if the client has disconnected.
async fn flush(filter: &mut Filter, to: &Sender) -> bool {
    if filter.out.is_empty() {
        return !to.is_closed();
    }
    to.send(Ok(std::mem::take(&mut filter.out).into())).await.is_ok()
}

async fn send<F, R>(log: &Path, options: &Options, to: Sender, still_runs: F) -> io::Result<()>
where
    F: Fn() -> R,
    R: Future<Output = bool>,
{
    // Watch before the first read, so that no change between reading and waiting is missed.
    let watcher =
        if options.follow { Some(DirWatcher::new(log.parent().unwrap_or(log))?) } else { None };
    send_from(open(log, options.tail).await?, watcher, log, options, to, still_runs).await
}

async fn send_from<F, R>(
    mut segments: VecDeque<Segment>,
    watcher: Option<DirWatcher>,
    log: &Path,
    options: &Options,
    to: Sender,
    still_runs: F,
) -> io::Result<()>
where
    F: Fn() -> R,
    R: Future<Output = bool>,
{
    let mut filter = Filter::new(options);
    let mut ended = false;
    while let Some(segment) = segments.pop_front() {
        let Segment { file, inode, from, to: end } = segment;
        let mut file = tokio::fs::File::from_std(file);
        file.seek(io::SeekFrom::Start(from)).await?;
        let mut reader =
            BufReader::new(file.take(if options.follow { u64::MAX } else { end - from }));
        let mut partial = Vec::new();
        loop {
            if !copy(&mut reader, &mut partial, &mut filter, &to).await? {
                return Ok(());
            }
            let is_newest_segment = segments.is_empty();
            if !is_newest_segment {
                break;
            }
            let Some(active_watcher) = watcher.as_ref() else { break };
            if fs::symlink_metadata(log).is_ok_and(|newest| newest.ino() != inode) {
                // A slow reader may be several rotations behind, and its file may have been removed.
                segments = open(log, None).await?;
                let read = segments.iter().position(|segment| segment.inode == inode);
                segments.drain(..read.map_or(0, |at| at + 1));
                // Loop once more to read what was written before the rename.
                continue;
            }
            if ended {
                return Ok(());
            }
            tokio::select! {
                () = active_watcher.wait() => {}
                () = to.closed() => return Ok(()),
                () = tokio::time::sleep(RUNNING_CHECK_INTERVAL) => ended = !still_runs().await,
            }
        }
    }
    Ok(())
}

async fn open(log: &Path, tail: Option<usize>) -> io::Result<VecDeque<Segment>> {
    let log = log.to_owned();
    let open_between_rotations = move || {
        // A directory that has been removed has no files to open either.
        let _lock = if_exists(rotation::hold_off(&log))?;
        log_files::open(&log, tail)
    };
    let opened = tokio::task::spawn_blocking(open_between_rotations).await;
    Ok(opened.map_err(io::Error::other)??.into())
}

/// Reads full lines to the end of the file; `partial` keeps the beginning of a line that is still being written.
/// Returns false if the byte limit is reached or the client has disconnected.
async fn copy(
    reader: &mut BufReader<Take<tokio::fs::File>>,
    partial: &mut Vec<u8>,
    filter: &mut Filter,
    to: &Sender,
) -> io::Result<bool> {
    while reader.read_until(b'\n', partial).await? > 0 {
        if !partial.ends_with(b"\n") {
            break;
        }
        filter.add(partial);
        partial.clear();
        if filter.is_full() || (filter.out.len() >= CHUNK_BYTES && !flush(filter, to).await) {
            flush(filter, to).await;
            return Ok(false);
        }
    }
    Ok(flush(filter, to).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &str = "2026-01-01T00:00:01Z stdout F one\n\
                       2026-01-01T00:00:02Z stderr P tw\n\
                       2026-01-01T00:00:02Z stderr F o\n\
                       2026-01-01T00:00:03Z stdout F three\n";

    async fn read(log: &Path, options: Options) -> String {
        let (sender, mut receiver) = mpsc::channel::<io::Result<Bytes>>(MAX_BUFFERED_CHUNKS);
        let collect = async {
            let mut all = Vec::new();
            while let Some(piece) = receiver.recv().await {
                all.extend(piece.unwrap());
            }
            String::from_utf8(all).unwrap()
        };
        let (sent, all) = tokio::join!(send(log, &options, sender, || async { false }), collect);
        sent.unwrap();
        all
    }

    #[tokio::test]
    async fn log_options_filter_lines() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("0.log");
        fs::write(&log, LOG).unwrap();
        let since = "2026-01-01T00:00:02Z".parse().ok();
        let none = Options::default;
        let cases = [
            (none(), "one\ntwo\nthree\n"),
            (Options { tail: Some(2), ..none() }, "two\nthree\n"),
            (Options { tail: Some(0), ..none() }, ""),
            (Options { since, ..none() }, "two\nthree\n"),
            (Options { stream: Stream::Stdout, ..none() }, "one\nthree\n"),
            (Options { stream: Stream::Stderr, ..none() }, "two\n"),
            (
                Options { stream: Stream::Records, since, ..none() },
                "stderr P tw\nstderr F o\nstdout F three\n",
            ),
            (Options { limit_bytes: Some(5), ..none() }, "one\nt"),
            (
                Options { timestamps: true, tail: Some(2), ..none() },
                "2026-01-01T00:00:02Z two\n2026-01-01T00:00:03Z three\n",
            ),
        ];
        for (options, expected) in cases {
            assert_eq!(read(&log, options.clone()).await, expected, "{options:?}");
        }
    }

    #[tokio::test]
    async fn tail_spans_blocks_and_rotated_files() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("0.log");
        let line = |n: usize| format!("t stdout P {n}\nt stdout F {}\n", "x".repeat(n % 700));
        let shown = |n: usize| format!("{n}{}\n", "x".repeat(n % 700));
        let first: String = (0..900).map(line).collect();
        let second: String = (900..1800).map(line).collect();
        assert!(first.len() > 200 << 10, "several blocks");
        fs::write(dir.path().join("0.log.20260101-000000.000"), first).unwrap();
        fs::write(&log, second + "t stdout F begun").unwrap();
        for tail in [0, 1, 2, 100, 899, 900, 901, 1500, 1799, 1800, 5000] {
            let expected: String = (1800 - tail.min(1800)..1800).map(shown).collect();
            let read = read(&log, Options { tail: Some(tail), ..Options::default() }).await;
            assert!(read == expected, "{tail}: {} lines", read.lines().count());
        }
    }

    /// A reader of a log that exceeds the channel's capacity, so that the sender blocks in the middle of the file.
    struct SlowReader {
        receiver: mpsc::Receiver<io::Result<Bytes>>,
        read: Vec<u8>,
    }

    impl SlowReader {
        const LINES: usize = 100_000;

        async fn begin(log: &Path, options: Options) -> Self {
            fs::write(log, "t stdout F tick\n".repeat(Self::LINES)).unwrap();
            let (sender, mut receiver) = mpsc::channel(1);
            let log = log.to_owned();
            tokio::spawn(async move { send(&log, &options, sender, || async { false }).await });
            Self { read: receiver.recv().await.unwrap().unwrap().into(), receiver }
        }

        /// Reads to the end and returns the output after the initial lines.
        async fn rest(mut self) -> String {
            while let Some(piece) = self.receiver.recv().await {
                self.read.extend(piece.unwrap());
            }
            let read = String::from_utf8(self.read).unwrap();
            read.strip_prefix(&"tick\n".repeat(Self::LINES)).expect("all earlier lines").to_owned()
        }
    }

    /// Appends a line, then rotates twice and writes a line after each rotation.
    fn append_and_rotate(log: &Path, keep: usize) {
        let mut file = fs::OpenOptions::new().append(true).open(log).unwrap();
        io::Write::write_all(&mut file, b"t stdout F 0\n").unwrap();
        for second in 1..=2 {
            log_files::rotate(log, Timestamp::from_second(second).unwrap(), keep).unwrap();
            fs::write(log, format!("t stdout F {second}\n")).unwrap();
        }
    }

    #[tokio::test]
    async fn lines_written_after_the_request_are_omitted() {
        for tail in [None, Some(SlowReader::LINES)] {
            let dir = tempfile::tempdir().unwrap();
            let log = dir.path().join("0.log");
            let reader = SlowReader::begin(&log, Options { tail, ..Options::default() }).await;
            append_and_rotate(&log, 2);
            assert_eq!(reader.rest().await, "", "{tail:?}");
        }
    }

    #[tokio::test]
    async fn a_slow_follower_skips_no_file() {
        for keep in [5, 2] {
            let dir = tempfile::tempdir().unwrap();
            let log = dir.path().join("0.log");
            let reader =
                SlowReader::begin(&log, Options { follow: true, ..Options::default() }).await;
            append_and_rotate(&log, keep);
            assert_eq!(reader.rest().await, "0\n1\n2\n", "{keep} files");
        }
    }

    #[tokio::test]
    async fn follower_continues_after_a_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("0.log");
        fs::write(&log, "t stdout F a\n").unwrap();
        let (sender, mut receiver) = mpsc::channel(MAX_BUFFERED_CHUNKS);
        let options = Options { follow: true, ..Options::default() };
        let path = log.clone();
        let follow = options;
        tokio::spawn(async move { send(&path, &follow, sender, || async { true }).await });
        assert_eq!(receiver.recv().await.unwrap().unwrap(), "a\n");
        fs::rename(&log, dir.path().join("0.log.1")).unwrap();
        fs::write(&log, "t stdout F b\n").unwrap();
        assert_eq!(receiver.recv().await.unwrap().unwrap(), "b\n");
    }

    #[tokio::test]
    async fn log_is_readable_during_rotation() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("0.log"), "t stdout F earlier\n").unwrap();
        fs::write(dir.path().join("1.log"), LOG).unwrap();
        log_files::rotate(&dir.path().join("1.log"), Timestamp::UNIX_EPOCH, 5).unwrap();
        let (_, log) = choose(dir.path(), false).unwrap();
        assert_eq!(read(&log, Options { tail: Some(1), ..Options::default() }).await, "three\n");
    }

    #[test]
    fn names_cannot_leave_the_log_directory() {
        assert!(is_name("web-0.a"));
        for name in ["", ".", "..", "a/b", "/a", "a_b"] {
            assert!(!is_name(name), "{name}");
        }
    }

    #[test]
    fn current_and_previous_logs_are_chosen_by_attempt() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["0.log", "9.log", "10.log", "10.log.20260101-000000.000"] {
            fs::write(dir.path().join(name), "").unwrap();
        }
        assert_eq!(choose(dir.path(), false).unwrap().0, 10);
        assert_eq!(choose(dir.path(), true).unwrap().0, 9);
        std::os::unix::fs::symlink(dir.path(), dir.path().join("link")).unwrap();
        assert_eq!(choose(&dir.path().join("link"), false), None);
    }
}
