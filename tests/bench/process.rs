//! Starts, measures and stops the processes under test.

use crate::ports::free_port;
use rkube_testing::process::{read_log, spawn_with_log, with_parent_death_signal};
use rkube_testing::run::poll_until;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// `rkube server --no-agent` with a temporary data directory.
pub struct Server {
    pub child: Child,
    pub dir: tempfile::TempDir,
    url: String,
}

/// The binary built from this tree, or the one that `BENCH_RKUBE` names, to compare two builds.
pub fn rkube() -> &'static str {
    static OTHER: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("BENCH_RKUBE").ok());
    OTHER.as_deref().unwrap_or(env!("CARGO_BIN_EXE_rkube"))
}

/// The rkubectl beside [`rkube`].
pub fn rkubectl_path() -> PathBuf {
    Path::new(rkube()).with_file_name("rkubectl")
}

impl Server {
    /// Starts a server and waits until it is ready. Also returns the startup time.
    pub fn start() -> (Self, Duration) {
        let dir = tempfile::tempdir().expect("a directory");
        Self::start_in(dir)
    }

    /// Like [`Self::start`], but with a data directory that may contain data.
    pub fn start_in(dir: tempfile::TempDir) -> (Self, Duration) {
        Self::start_with(dir, &[])
    }

    /// Starts a cluster of `count` members.
    pub fn start_members(count: usize) -> Vec<Self> {
        let (first, _) = Self::start();
        let token = Command::new(rkube())
            .args(["token", "create", "--role=any", "--data-dir"])
            .arg(first.dir.path())
            .output()
            .expect("rkube token");
        assert!(token.status.success(), "{}", String::from_utf8_lossy(&token.stderr));
        let token = String::from_utf8(token.stdout).expect("a token");
        let url = first.url.clone();
        let mut members = vec![first];
        for number in 2..=count {
            let name = format!("member-{number}");
            let join = ["--join", &url, "--token", token.trim(), "--node-name", &name];
            let dir = tempfile::tempdir().expect("a directory");
            members.push(Self::start_with(dir, &join).0);
        }
        members
    }

    /// Starts a server with additional flags.
    pub fn start_with(dir: tempfile::TempDir, more: &[&str]) -> (Self, Duration) {
        let port = free_port();
        let peer_port = free_port();
        let log = std::fs::File::create(dir.path().join("log")).expect("a log");
        let began = Instant::now();
        let mut command = with_parent_death_signal("KILL", rkube());
        command
            .args(["server", "--no-agent", "--log", "warn", "--advertise-address", "127.0.0.1"])
            .args(["--bind-address", "127.0.0.1", "--secure-port", &port.to_string()])
            .args(["--peer-port", &peer_port.to_string()])
            // Enough pod CIDRs for every simulated node.
            .args(["--cluster-cidr", "10.128.0.0/9"])
            .args(more)
            .arg("--data-dir")
            .arg(dir.path());
        let child = spawn_with_log(&mut command, log);
        let server = Server { child, dir, url: format!("https://127.0.0.1:{port}") };
        let deadline = began + Duration::from_secs(120);
        let is_ready = poll_until(deadline, Duration::from_millis(1), || server.is_ready());
        assert!(is_ready, "the server is not ready: {}", server.log());
        (server, began.elapsed())
    }

    fn is_ready(&self) -> bool {
        let Ok(credentials) = crate::connection::Credentials::read(&self.kubeconfig()) else {
            return false;
        };
        block_on(async {
            let Ok(mut connection) = credentials.try_connect().await else { return false };
            connection.get("/readyz").await.is_ok_and(|(status, _)| status == 200)
        })
    }

    pub fn kubeconfig(&self) -> PathBuf {
        self.dir.path().join("admin.kubeconfig")
    }

    fn log(&self) -> String {
        read_log(&self.dir.path().join("log"))
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Stops the server and returns its data directory.
    pub fn stop(mut self) -> tempfile::TempDir {
        let _ = Command::new("kill").arg(self.child.id().to_string()).status();
        let _ = self.child.wait();
        self.dir
    }
}

/// The CPU time of a process, including all its threads, in microseconds.
pub fn cpu_us(pid: u32) -> f64 {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).expect("a running process");
    let nanoseconds: u64 = tasks
        .flatten()
        .filter_map(|task| std::fs::read_to_string(task.path().join("schedstat")).ok())
        .filter_map(|text| text.split_whitespace().next()?.parse::<u64>().ok())
        .sum();
    nanoseconds as f64 / 1000.0
}

/// Like [`cpu_us`], but includes exited threads; the resolution is 10 ms.
pub fn cpu_all_us(pid: u32) -> f64 {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("a running process");
    let after_name = stat.rsplit_once(") ").expect("a name").1;
    let ticks = |words: &mut std::str::SplitWhitespace<'_>| -> f64 {
        words.next().and_then(|n| n.parse().ok()).expect("a number")
    };
    let mut words = after_name.split_whitespace();
    // Skip to the `utime` and `stime` fields.
    words.nth(10).expect("more words");
    (ticks(&mut words) + ticks(&mut words)) * 10_000.0
}

/// Resident memory of a process, in MB.
pub fn resident_mb(pid: u32) -> f64 {
    memory_mb(pid, "VmRSS:")
}

/// A field of `/proc/PID/status`, in MB.
pub fn memory_mb(pid: u32, name: &str) -> f64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find(|l| l.starts_with(name)).unwrap_or_default();
    let kilobytes = line.split_whitespace().nth(1).and_then(|n| n.parse::<f64>().ok());
    kilobytes.unwrap_or_default() / 1000.0
}

/// Runs a future to completion on a new runtime.
pub fn block_on<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(work)
}

/// Runs the load generator in a separate process and returns the numbers that it printed.
pub fn load(kubeconfig: &Path, args: &[&str]) -> Vec<f64> {
    let program = std::env::current_exe().expect("a path of this program");
    let output = Command::new(program)
        .arg("load")
        .arg(kubeconfig)
        .args(args)
        .stderr(Stdio::inherit())
        .output()
        .expect("the load generator");
    assert!(output.status.success(), "the load generator failed: {args:?}");
    let text = String::from_utf8_lossy(&output.stdout);
    text.split_whitespace().map(|word| word.parse().expect("a number")).collect()
}

pub fn median(values: Vec<f64>) -> f64 {
    percentile(values, 50)
}

/// The `rank`th percentile.
pub fn percentile(mut values: Vec<f64>, rank: usize) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() * rank / 100]
}
