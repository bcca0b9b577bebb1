//! A `rkube server --no-agent` on a free port, with a temporary directory.

use crate::ports::free_port;
use crate::run::poll_until;
use rkube_testing::process::{kill_and_reap, spawn_with_log};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

const RKUBE: &str = env!("CARGO_BIN_EXE_rkube");
const RKUBECTL: &str = env!("CARGO_BIN_EXE_rkubectl");

/// A running server, killed on drop.
pub struct Server {
    dir: tempfile::TempDir,
    child: Child,
    pub port: u16,
}

/// Builds the `rkube server` command for this data directory and port.
pub fn command(data: &Path, port: u16) -> Command {
    let mut command = Command::new(RKUBE);
    command
        .args(["server", "--no-agent", "--bind-address", "127.0.0.1"])
        .args(["--advertise-address", "127.0.0.1", "--secure-port", &port.to_string()])
        .args(["--node-name", "m1", "--peer-port", &free_port().to_string()])
        .arg("--data-dir")
        .arg(data);
    command
}

/// Runs a command to completion; kills it and panics after `timeout`.
pub fn within(timeout: Duration, command: &mut Command) -> Output {
    let log = tempfile::NamedTempFile::new().expect("a file");
    let errors = tempfile::NamedTempFile::new().expect("a file");
    let mut child = command
        .stdin(Stdio::null())
        .stdout(log.reopen().expect("a file"))
        .stderr(errors.reopen().expect("a file"))
        .spawn()
        .unwrap_or_else(|e| panic!("{command:?}: {e}"));
    let read = |file: &tempfile::NamedTempFile| std::fs::read(file.path()).expect("a log");
    let started = Instant::now();
    loop {
        if let Some(status) = child.try_wait().expect("a child") {
            return Output { status, stdout: read(&log), stderr: read(&errors) };
        }
        if started.elapsed() > timeout {
            let _ = child.kill();
            let output = [read(&log), read(&errors)].concat();
            panic!("{command:?}: not within {timeout:?}: {}", String::from_utf8_lossy(&output));
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

impl Server {
    /// Starts a server and waits until it is ready and its bootstrap objects exist.
    pub fn start() -> Self {
        Self::start_with(command)
    }

    /// Starts a server with a custom command; `make` receives the data directory and the port.
    pub fn start_with(make: impl FnOnce(&Path, u16) -> Command) -> Self {
        let dir =
            tempfile::Builder::new().prefix("rkube-scenario-").tempdir().expect("a directory");
        for name in ["work", "bin", "data"] {
            std::fs::create_dir(dir.path().join(name)).expect("a directory");
        }
        let kubectl = std::env::var_os("SCENARIO_KUBECTL").unwrap_or_else(|| RKUBECTL.into());
        symlink(kubectl, dir.path().join("bin/rkubectl")).expect("a link");
        symlink(RKUBE, dir.path().join("bin/rkube")).expect("a link");
        let port = free_port();
        let log = std::fs::File::create(dir.path().join("log")).expect("a log");
        let child = spawn_with_log(&mut make(&dir.path().join("data"), port), log);
        let mut server = Self { dir, child, port };
        server.wait_until_ready();
        server
    }

    /// Waits until the API serves the initial objects.
    pub fn wait_until_ready(&mut self) {
        let first =
            ["get", "serviceaccount/default", "configmap/kube-root-ca.crt", "service/kubernetes"];
        let deadline = Instant::now() + Duration::from_secs(30);
        let is_ready = poll_until(deadline, Duration::from_millis(20), || {
            if self.kubeconfig().exists() && self.rkubectl(&first).status.success() {
                return true;
            }
            let ended = self.child.try_wait().expect("a child");
            assert!(ended.is_none(), "rkube server ended: {}", self.log());
            false
        });
        assert!(is_ready, "not ready: {}", self.log());
    }

    /// The PID of the spawned process.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The data directory as this process sees it.
    pub fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// The data directory in the server's mount namespace.
    pub fn data_inside(&self) -> PathBuf {
        let inside = format!("/proc/{}/root{}", self.pid(), self.data().display());
        PathBuf::from(inside)
    }

    pub fn kubeconfig(&self) -> PathBuf {
        self.data_inside().join("admin.kubeconfig")
    }

    /// `https://127.0.0.1:PORT`
    pub fn address(&self) -> String {
        format!("https://127.0.0.1:{}", self.port)
    }

    /// The working directory of commands.
    pub fn work_dir(&self) -> String {
        self.dir.path().join("work").display().to_string()
    }

    /// Sets a command's directory and environment so that it finds rkubectl, rkube and the server.
    pub fn configure_env(&self, command: &mut Command) {
        let path = std::env::var("PATH").unwrap_or_default();
        command
            .current_dir(self.dir.path().join("work"))
            .env_clear()
            .env("PATH", format!("{}:{path}", self.dir.path().join("bin").display()))
            .env("HOME", self.dir.path().join("work"))
            .env("LC_ALL", "C.UTF-8")
            .env("TZ", "UTC")
            .env("KUBECONFIG", self.kubeconfig());
    }

    /// Runs rkubectl to completion.
    pub fn rkubectl(&self, args: &[&str]) -> Output {
        let mut command = Command::new(RKUBECTL);
        command.args(args);
        self.configure_env(&mut command);
        within(Duration::from_secs(60), &mut command)
    }

    /// The server's log.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).expect("the server's log")
    }

    /// Panics if the spawned process has exited.
    #[track_caller]
    pub fn assert_alive(&mut self) {
        let ended = self.child.try_wait().expect("a child");
        assert!(ended.is_none(), "the server ended ({ended:?}): {}", self.log());
    }

    /// Kills the process, as a power cut would, and restarts it normally.
    pub fn kill_and_start(&mut self) {
        self.kill_and_start_with(command);
    }

    /// `make` is like that of [`Self::start_with`], and runs while the server is down.
    pub fn kill_and_start_with(&mut self, make: impl FnOnce(&Path, u16) -> Command) {
        kill_and_reap(&mut self.child);
        self.child = make(&self.data(), self.port)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("rkube server");
        self.wait_until_ready();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        kill_and_reap(&mut self.child);
    }
}
