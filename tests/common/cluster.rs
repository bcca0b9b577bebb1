//! Test fixture that runs `rkube up`, with helpers to use the cluster.

use crate::leftovers::{assert_none, find_cgroups};
use crate::process::{
    print_log_tail, read_log, send_signal, spawn_with_log, with_parent_death_signal,
};
use crate::run::{CommandOutput, eventually, finish, poll_until, run};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// The scheduler's profiles: the default one, and `packed`.
const SCHEDULER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../manifests/scheduler.yaml");

/// The path of a binary that Cargo built for this test.
pub fn program(name: &str) -> String {
    std::env::var(format!("CARGO_BIN_EXE_{name}")).expect("the test runs under Cargo")
}

/// Builds a command that runs a shell line in a new pseudo-terminal.
pub fn at_a_terminal(line: &str) -> Command {
    let mut script = Command::new("script");
    // Without SHELL, `script` would use the caller's shell.
    script.args(["-qec", line, "/dev/null"]).env("SHELL", "/bin/sh");
    script
}

/// Runs a shell line in a new pseudo-terminal that receives no input.
pub fn run_at_a_terminal(line: &str) -> CommandOutput {
    let (input, _held_open) = std::io::pipe().expect("a pipe");
    finish(at_a_terminal(line).stdin(input), line)
}

/// The directory of the demo images.
pub fn demo_images() -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the repository");
    root.join("target/images")
}

/// The cluster that all tests share.
pub struct Cluster {
    dir: tempfile::TempDir,
    nodes: usize,
    images: PathBuf,
    /// Environment variables for `rkube up`, which its agents inherit.
    pub environment: Vec<(&'static str, &'static str)>,
    /// Further flags of `rkube up`.
    pub flags: Vec<String>,
    up: Mutex<Option<Child>>,
}

impl Cluster {
    /// Starts `nodes` nodes and a registry with the demo images.
    pub fn start(nodes: usize) -> Self {
        Self::with_images(nodes, &demo_images())
    }

    /// Starts `nodes` nodes and a registry with the images in the directory `images`.
    pub fn with_images(nodes: usize, images: &Path) -> Self {
        let cluster = Self::stopped(nodes, images);
        cluster.up();
        cluster
    }

    /// Creates a cluster without starting it, so that a test can populate its data directory first.
    pub fn stopped(nodes: usize, images: &Path) -> Self {
        let dir = tempfile::Builder::new().prefix("rkube-test-").tempdir().expect("a directory");
        Cluster {
            dir,
            nodes,
            images: images.to_owned(),
            environment: Vec::new(),
            flags: Vec::new(),
            up: Mutex::new(None),
        }
    }

    /// Starts `rkube up` and waits for its `ready:` line.
    pub fn up(&self) {
        let log = std::fs::File::create(self.dir.path().join("up.log")).expect("a log");
        let mut command = with_parent_death_signal("TERM", &program("rkube"));
        command
            .arg("up")
            .args(["--nodes", &self.nodes.to_string()])
            .arg("--data-dir")
            .arg(self.data_dir())
            .arg("--registry-images")
            .arg(&self.images)
            .args(["--node-monitor-grace-period", "15", "--default-toleration-seconds", "5"])
            .args(["--scheduler-config", SCHEDULER])
            .args(&self.flags)
            .envs(self.environment.iter().copied());
        let mut child = spawn_with_log(&mut command, log);
        let deadline = Instant::now() + Duration::from_secs(90);
        let is_ready = poll_until(deadline, Duration::from_millis(20), || {
            if self.up_log().contains("\nready:") {
                return true;
            }
            if let Some(status) = child.try_wait().expect("a child") {
                self.show_logs();
                panic!("rkube up ended ({status}):\n{}", self.up_log());
            }
            false
        });
        if !is_ready {
            self.show_logs();
            let _ = child.kill();
            panic!("rkube up is not ready:\n{}", self.up_log());
        }
        *self.up.lock().unwrap() = Some(child);
        // Fail once here, not in every test, if the machine is too full to run pods.
        assert!(!self.up_log().contains("warning:"), "{}", self.up_log());
    }

    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    pub fn up_log(&self) -> String {
        read_log(&self.dir.path().join("up.log"))
    }

    /// The suffix of the cluster's bridge and cgroup names.
    pub fn id(&self) -> String {
        let log = self.up_log();
        let id = log.split(" on rk-").nth(1).and_then(|rest| rest.split_whitespace().next());
        id.expect("the bridge's name").to_owned()
    }

    pub fn kubeconfig(&self) -> String {
        self.data_dir().join("admin.kubeconfig").display().to_string()
    }

    /// Runs rkubectl.
    pub fn rkubectl(&self, args: &[&str]) -> CommandOutput {
        self.kubectl(&program("rkubectl"), args)
    }

    /// Runs the given kubectl binary.
    pub fn kubectl(&self, program: &str, args: &[&str]) -> CommandOutput {
        self.kubectl_with(program, args, "")
    }

    /// Runs a kubectl binary with `input` on stdin.
    pub fn kubectl_with(&self, program: &str, args: &[&str], input: &str) -> CommandOutput {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), input).expect("a file");
        let mut command = Command::new(program);
        command
            .args(args)
            .env("KUBECONFIG", self.kubeconfig())
            .env("HOME", self.dir.path())
            .stdin(std::fs::File::open(file.path()).expect("a file"));
        finish(&mut command, program)
    }

    /// Applies a manifest.
    #[track_caller]
    pub fn apply(&self, manifest: &str) -> String {
        self.kubectl_with(&program("rkubectl"), &["apply", "-f", "-"], manifest).ok()
    }

    /// Evaluates a JSONPath on an object. Returns an empty string if the object does not exist.
    pub fn get(&self, what: &[&str], jsonpath: &str) -> String {
        let output = format!("jsonpath={jsonpath}");
        let mut args = vec!["get"];
        args.extend(what);
        args.extend(["--ignore-not-found", "-o", &output]);
        self.rkubectl(&args).stdout
    }

    /// Waits until [`Cluster::get`] returns the `expected` value.
    #[track_caller]
    pub fn await_field(&self, seconds: u64, what: &[&str], jsonpath: &str, expected: &str) {
        let description = format!("{jsonpath} of `{}` is {expected:?}", what.join(" "));
        eventually(&description, seconds, || (self.get(what, jsonpath) == expected).then_some(()));
    }

    /// Runs `rkube node VERB NAME`.
    #[track_caller]
    pub fn node(&self, verb: &str, name: &str) -> String {
        let dir = self.data_dir().display().to_string();
        run(&program("rkube"), &["node", verb, "--data-dir", &dir, name]).ok()
    }

    /// Creates a namespace that is deleted on drop.
    pub fn namespace(&self, name: &str) -> Namespace<'_> {
        self.rkubectl(&["create", "namespace", name]).ok();
        Namespace { cluster: self, name: name.into() }
    }

    /// Sends SIGINT and asserts that everything is cleaned up.
    pub fn stop_and_check_cleanup(&self) {
        let Some(mut child) = self.up.lock().unwrap().take() else { return };
        self.interrupt(&mut child);
        let status = eventually("rkube up ends", 60, || child.try_wait().expect("a child"));
        assert!(status.success(), "{status}: {}", self.up_log());
        self.assert_nothing_left();
    }

    /// Presses Ctrl-C, and again if `rkube up` waits for containers that ignore SIGTERM.
    fn interrupt(&self, up: &mut Child) {
        send_signal(up, "INT");
        let deadline = Instant::now() + Duration::from_secs(60);
        let is_stopping = poll_until(deadline, Duration::from_millis(20), || {
            if self.up_log().contains("Ctrl-C kills them") {
                send_signal(up, "INT");
                return true;
            }
            !matches!(up.try_wait(), Ok(None))
        });
        if !is_stopping {
            let _ = up.kill();
        }
    }

    /// Kills all of `rkube up` with SIGKILL.
    pub fn kill_up(&self) {
        let mut child = self.up.lock().unwrap().take().expect("a running cluster");
        child.kill().expect("kill");
        child.wait().expect("wait");
    }

    /// Asserts that the cluster left no process, mount, namespace, bridge, rule or cgroup behind.
    pub fn assert_nothing_left(&self) {
        let dir = self.data_dir().display().to_string();
        // Ignore zombies that wait for this process, PID 1 of their namespace, to reap them.
        let alive = ["-r", "DRSt", "-af", &format!("containerd|{dir}")];
        assert_none("processes", run("pgrep", &alive).stdout);
        assert_none("links", run("ip", &["-o", "link", "show", "type", "bridge"]).stdout);
        assert_none("veth pairs", run("ip", &["-o", "link", "show", "type", "veth"]).stdout);
        assert_none("rules", run("nft", &["list", "ruleset"]).stdout);
        let mounts = std::fs::read_to_string("/proc/mounts").expect("mounts");
        assert_none("mounts", mounts.lines().filter(|l| l.contains(&dir)).collect());
        // Match only this cluster's cgroups, because another cluster may be running.
        assert_none("cgroups", find_cgroups(&format!("rkube-{}", self.id())));
    }

    /// Prints the tail of every log, for debugging a failure.
    pub fn show_logs(&self) {
        eprintln!("--- rkube up\n{}", self.up_log());
        let logs = std::fs::read_dir(self.data_dir().join("logs")).into_iter().flatten().flatten();
        for entry in logs {
            print_log_tail(&entry.path(), 40);
        }
    }
}

/// Stops the cluster, so that a failed test does not interfere with the next one.
impl Drop for Cluster {
    fn drop(&mut self) {
        if let Some(mut child) = self.up.lock().ok().and_then(|mut up| up.take()) {
            self.interrupt(&mut child);
            let _ = child.wait();
        }
    }
}

/// A namespace that is deleted on drop. If its test has failed, the state of its pods is printed first.
pub struct Namespace<'a> {
    cluster: &'a Cluster,
    pub name: String,
}

impl Drop for Namespace<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for command in [&["get", "events"][..], &["get", "pods", "--output=wide"], &["why"]] {
                let output =
                    self.cluster.rkubectl(&[command, &["--namespace", &self.name]].concat());
                eprint!("{}{}", output.stdout, output.stderr);
            }
        }
        self.cluster.rkubectl(&["delete", "namespace", &self.name, "--wait=false"]);
    }
}
