//! `rkube up` in separate Linux namespaces.

use crate::connection::Credentials;
use crate::ports::free_port;
use crate::process::rkube;
use rkube_testing::namespaces::{ip, unshare};
use rkube_testing::process::{read_log, send_signal, spawn_with_log};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

const INSIDE_ENV: &str = "RKUBE_BENCH_INSIDE";

/// Whether this process runs in the namespaces that [`isolate`] created.
pub fn is_isolated() -> bool {
    std::env::var_os(INSIDE_ENV).is_some()
}

/// Runs one benchmark group in a new process and new namespaces, so that nothing is left behind.
pub fn isolate(group: &str) {
    let status = unshare()
        .arg(std::env::current_exe().expect("a path of this program"))
        .arg(group)
        .env(INSIDE_ENV, "1")
        .status()
        .expect("unshare (it needs root)");
    assert!(status.success(), "{group}: {status}");
}

/// A running `rkube up`.
pub struct Up {
    child: Child,
    dir: tempfile::TempDir,
    /// Seconds from the start of the agent until its node was Ready.
    pub ready_seconds: f64,
}

impl Up {
    /// Starts `rkube up` and waits until its nodes are Ready.
    pub fn start(nodes: usize) -> Self {
        ip("link set lo up");
        let dir = tempfile::Builder::new().prefix("rkube-bench-").tempdir().expect("a directory");
        let log = std::fs::File::create(dir.path().join("up.log")).expect("a log");
        let mut command = Command::new(rkube());
        command
            .args(["up", "--nodes", &nodes.to_string(), "--secure-port", &free_port().to_string()])
            .arg("--data-dir")
            .arg(dir.path().join("data"))
            .arg("--registry-images")
            .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("target/images"));
        let child = spawn_with_log(&mut command, log);
        let mut up = Up { child, dir, ready_seconds: 0.0 };
        up.ready_seconds = up.wait();
        up
    }

    fn wait(&mut self) -> f64 {
        let deadline = Instant::now() + Duration::from_secs(60);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a runtime");
        let mut ready_at = None;
        while ready_at.is_none() || !self.log().contains("\nready:") {
            if let Some(status) = self.child.try_wait().expect("a child") {
                panic!("rkube up ended ({status}):\n{}", self.log());
            }
            assert!(Instant::now() < deadline, "rkube up is not ready:\n{}", self.log());
            if ready_at.is_none() && runtime.block_on(self.node_is_ready()) {
                ready_at = Some(uptime());
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        ready_at.expect("just seen") - started_at(self.agent())
    }

    async fn node_is_ready(&self) -> bool {
        let Ok(credentials) = Credentials::read(&self.kubeconfig()) else { return false };
        let Ok(mut connection) = credentials.try_connect().await else { return false };
        let Ok((200, body)) = connection.get("/api/v1/nodes/node-1").await else { return false };
        let node: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
        let conditions = node["status"]["conditions"].as_array().into_iter().flatten();
        conditions.into_iter().any(|c| c["type"] == "Ready" && c["status"] == "True")
    }

    pub fn kubeconfig(&self) -> PathBuf {
        self.dir.path().join("data/admin.kubeconfig")
    }

    /// The node's data directory.
    fn node_dir(&self) -> PathBuf {
        self.dir.path().join("data/nodes/node-1/agent")
    }

    /// The socket path of the node's containerd.
    pub fn containerd(&self) -> PathBuf {
        self.node_dir().join("containerd/containerd.sock")
    }

    fn log(&self) -> String {
        read_log(&self.dir.path().join("up.log"))
    }

    /// The agent's PID.
    pub fn agent(&self) -> u32 {
        find(&["agent", "--node-name=node-1"])
    }

    /// The PID of the only node's Ingress proxy, once that serves a site.
    pub fn proxy(&self) -> u32 {
        find(&["ingress-proxy"])
    }

    /// The cgroup of the node's pods, which is removed when the cluster stops.
    pub fn cgroup(&self) -> String {
        let arguments = arguments(self.agent());
        let given = arguments.iter().find_map(|word| word.strip_prefix("--cgroup-root="));
        given.expect("the agent's --cgroup-root").to_owned()
    }

    /// The control plane's PID.
    pub fn server(&self) -> u32 {
        find(&["server", "--no-agent"])
    }

    /// Stops the cluster as Ctrl-C does.
    pub fn stop(mut self) {
        send_signal(&self.child, "INT");
        let _ = self.child.wait();
    }
}

/// The PID of the rkube process (not its wrapper) with these arguments.
fn find(wanted: &[&str]) -> u32 {
    let matches = |pid: u32| {
        let program = std::fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
        let words = arguments(pid);
        program.ends_with("rkube") && wanted.iter().all(|w| words.iter().any(|word| word == w))
    };
    let processes = std::fs::read_dir("/proc").expect("/proc").flatten();
    let mut pids = processes.filter_map(|e| e.file_name().to_str()?.parse::<u32>().ok());
    pids.find(|pid| matches(*pid)).unwrap_or_else(|| panic!("no rkube {wanted:?} runs"))
}

/// A process's arguments; empty if it has exited.
fn arguments(pid: u32) -> Vec<String> {
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    line.split(|byte| *byte == 0).map(|word| String::from_utf8_lossy(word).into_owned()).collect()
}

/// Seconds since boot.
fn uptime() -> f64 {
    let text = std::fs::read_to_string("/proc/uptime").expect("/proc/uptime");
    text.split(' ').next().and_then(|n| n.parse().ok()).expect("a number")
}

/// The start time of a process in seconds since boot, with a resolution of 10 ms.
fn started_at(pid: u32) -> f64 {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("a running process");
    let after_name = stat.rsplit_once(") ").expect("a name").1;
    let ticks: f64 = after_name.split(' ').nth(19).and_then(|n| n.parse().ok()).expect("a number");
    ticks / 100.0
}
