//! A simulated host, made of Linux namespaces, on which rkube runs directly.

use crate::run::{CommandOutput, eventually, run};
use rkube_testing::leftovers::{assert_none, find_cgroups};
use rkube_testing::namespaces::{nsenter, run_inside, script_prelude, unshare};
use rkube_testing::process::{kill_and_reap, read_log, spawn_with_log};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Mutex;

const POD: &str = r#"{"apiVersion":"v1","kind":"Pod","metadata":{"name":"p"},"spec":{
"terminationGracePeriodSeconds":1,"volumes":[{"name":"v","emptyDir":{"medium":"Memory"}}],
"containers":[{"name":"c","image":"rkube.local/pause:1","imagePullPolicy":"Never",
"volumeMounts":[{"name":"v","mountPath":"/v"}]}]}}"#;

/// A simulated host. Dropping it kills all its processes.
pub struct Machine {
    pub dir: tempfile::TempDir,
    outer: Child,
    init: String,
    servers: Mutex<Vec<Child>>,
    /// The firewall rules that do not belong to rkube.
    pub rules: String,
}

impl Machine {
    pub fn start() -> Self {
        let dir = tempfile::Builder::new().prefix("rkube-machine-").tempdir().unwrap();
        let network =
            "for dir in lib/kubelet lib/cni log; do mount --mkdir -t tmpfs own /var/$dir || exit; done
            ip link set lo up && ip link add eth9 type bridge && \
            ip addr add 10.9.0.1/24 dev eth9 && ip link set eth9 up && \
            iptables -P FORWARD DROP && iptables -A INPUT -i lo -j ACCEPT && echo ready && cat";
        let mut outer = unshare()
            .args(["sh", "-c", network])
            .stdin(Stdio::piped())
            .stdout(std::fs::File::create(dir.path().join("ready")).unwrap())
            .spawn()
            .unwrap();
        eventually("the machine is up", 10, || {
            assert!(outer.try_wait().unwrap().is_none(), "it ended");
            let ready = std::fs::read_to_string(dir.path().join("ready")).unwrap();
            ready.contains("ready").then_some(())
        });
        let init = run("pgrep", &["-P", &outer.id().to_string()]).ok().trim().to_owned();
        let mut machine =
            Machine { dir, outer, init, servers: Mutex::default(), rules: String::new() };
        machine.rules = machine.rules_now();
        machine
    }

    /// Runs a command on the machine.
    pub fn run(&self, command: &[&str]) -> CommandOutput {
        run_inside(&self.init, command)
    }

    /// Runs a script on the machine, in its directory, with `PATH`, the data directory and the kubeconfig set.
    pub fn shell(&self, script: &str) -> CommandOutput {
        let programs = Path::new(env!("CARGO_BIN_EXE_rkube")).parent().unwrap();
        let prelude = script_prelude(self.dir.path(), programs, "data", "");
        self.run(&["sh", "-ec", &format!("{prelude}\n{script}")])
    }

    pub fn rules_now(&self) -> String {
        self.run(&["nft", "--stateless", "list", "ruleset"]).ok()
    }

    pub fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// The flags for every rkube here. The cgroup root is unique, since cgroups are shared with the real host.
    pub fn flags(&self) -> [String; 2] {
        let dir_name = self.dir.path().file_name().unwrap().to_string_lossy();
        [format!("--data-dir={}", self.data().display()), format!("--cgroup-root=/{dir_name}")]
    }

    /// Starts a server with its node and creates the pod `p`.
    pub fn serve(&self, flags: &[&str]) {
        let log = std::fs::File::create(self.dir.path().join("log")).unwrap();
        let mut command = nsenter(&self.init);
        command
            .args([env!("CARGO_BIN_EXE_rkube"), "server", "--node-ip=10.9.0.1", "--node-name=m"])
            .args(["--advertise-address=10.9.0.1"])
            .args(self.flags())
            .args(flags)
            .env_remove("SSL_CERT_FILE")
            .env_remove("SSL_CERT_DIR");
        let server = spawn_with_log(&mut command, log);
        self.servers.lock().unwrap().push(server);
        self.apply_pod();
    }

    /// Kills the server, and waits until it has released its data directory. Its containers keep running.
    pub fn kill_server(&self) {
        self.run(&["pkill", "-KILL", "-x", "rkube"]).ok();
        for mut server in self.servers.lock().unwrap().drain(..) {
            server.wait().expect("a child");
        }
    }

    /// Creates the pod `p`, retrying until the server is up.
    pub fn apply_pod(&self) {
        eventually("the pod is accepted", 60, || {
            let manifest = self.dir.path().join("pod.json");
            std::fs::write(&manifest, POD).unwrap();
            let ran = self.rkubectl(&["apply", "-f", &manifest.display().to_string()]);
            (ran.code == 0).then_some(())
        });
    }

    pub fn rkubectl(&self, args: &[&str]) -> CommandOutput {
        let config = format!("--kubeconfig={}", self.data().join("admin.kubeconfig").display());
        self.run(&[&[env!("CARGO_BIN_EXE_rkubectl"), config.as_str()], args].concat())
    }

    /// Waits until the pod runs a container other than `before`, and returns its ID.
    pub fn container_after(&self, before: &str) -> String {
        eventually("the pod runs in a new container", 60, || {
            let status = "{.status.containerStatuses[0]";
            let path =
                format!("jsonpath={status}.state.running.startedAt}} {status}.containerID}}");
            let stdout = self.rkubectl(&["get", "pod", "p", "-o", &path]).stdout;
            let (started, id) = stdout.split_once(' ')?;
            (!started.is_empty() && id != before).then(|| id.to_owned())
        })
    }

    /// Runs `rkube cleanup` without waiting for the containers.
    pub fn cleanup(&self) -> String {
        self.cleanup_with(&["--force"])
    }

    pub fn cleanup_with(&self, flags: &[&str]) -> String {
        let [data, cgroup] = self.flags();
        self.run(&[&[env!("CARGO_BIN_EXE_rkube"), "cleanup", &data, &cgroup], flags].concat()).ok()
    }

    pub fn assert_nothing_left(&self) {
        let dir_name = self.dir.path().file_name().unwrap().to_string_lossy();
        assert_none(
            "processes",
            self.run(&["pgrep", "-r", "DRSt", "-af", &format!("{dir_name}|/pause")]).stdout,
        );
        assert_eq!(self.rules_now(), self.rules, "the firewall rules changed");
        let links = self.run(&["ip", "-brief", "link"]).ok();
        let of_pods = |link: &&str| ["veth", "rkube"].iter().any(|n| link.starts_with(n));
        assert_none("devices", links.lines().filter(of_pods).collect());
        assert_none(
            "routes",
            self.run(&["ip", "route", "show", "table", "all", "proto", "142"]).ok(),
        );
        let mounts = self.run(&["cat", "/proc/mounts"]).ok();
        assert_none("mounts", mounts.lines().filter(|line| line.contains(&*dir_name)).collect());
        assert_none(
            "log mounts",
            mounts.lines().filter(|line| line.contains(" /var/log/")).collect(),
        );
        assert_none("cgroups", find_cgroups(&dir_name));
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = read_log(&self.dir.path().join("log"));
            eprintln!("--- the machine's rkube\n{log}");
            self.cleanup();
        }
        kill_and_reap(&mut self.outer);
        for server in self.servers.get_mut().into_iter().flatten() {
            let _ = server.wait();
        }
    }
}
