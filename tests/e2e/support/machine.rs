//! A simulated host, made of Linux namespaces, on which rkube runs directly.

use crate::run::{CommandOutput, eventually, run};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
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
        let flags = "--net --pid --mount --ipc --fork --kill-child --mount-proc";
        let mut outer = Command::new("unshare")
            .args(flags.split(' '))
            .args(["--propagation", "private", "sh", "-c", network])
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
        let enter = ["--target", &self.init, "--net", "--pid", "--mount", "--ipc"];
        run("nsenter", &[&enter[..], command].concat())
    }

    /// Runs a script on the machine, in its directory, with `PATH`, the data directory and the kubeconfig set.
    pub fn shell(&self, script: &str) -> CommandOutput {
        let programs = Path::new(env!("CARGO_BIN_EXE_rkube")).parent().unwrap().display();
        let prelude = format!(
            "cd {}; export PATH={programs}:$PATH RKUBE_DATA_DIR=$PWD/data RKUBE_CGROUP_ROOT=/${{PWD##*/}} \
             KUBECONFIG=$PWD/data/admin.kubeconfig",
            self.dir.path().display()
        );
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
        let own = self.dir.path().file_name().unwrap().to_string_lossy();
        [format!("--data-dir={}", self.data().display()), format!("--cgroup-root=/{own}")]
    }

    /// Starts a server with its node and creates the pod `p`.
    pub fn serve(&self, flags: &[&str]) {
        let log = std::fs::File::create(self.dir.path().join("log")).unwrap();
        let server = Command::new("nsenter")
            .args(["--target", &self.init, "--net", "--pid", "--mount", "--ipc"])
            .args([env!("CARGO_BIN_EXE_rkube"), "server", "--node-ip=10.9.0.1", "--node-name=m"])
            .args(["--advertise-address=10.9.0.1"])
            .args(self.flags())
            .args(flags)
            .env_remove("SSL_CERT_FILE")
            .env_remove("SSL_CERT_DIR")
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        self.servers.lock().unwrap().push(server);
        self.apply_pod();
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

    pub fn cleanup(&self) -> String {
        let [data, cgroup] = self.flags();
        self.run(&[env!("CARGO_BIN_EXE_rkube"), "cleanup", &data, &cgroup]).ok()
    }

    pub fn assert_nothing_left(&self) {
        let none = |what: &str, found: String| assert!(found.trim().is_empty(), "{what}: {found}");
        let own = self.dir.path().file_name().unwrap().to_string_lossy();
        none(
            "processes",
            self.run(&["pgrep", "-r", "DRSt", "-af", &format!("{own}|/pause")]).stdout,
        );
        assert_eq!(self.rules_now(), self.rules, "the firewall rules changed");
        let links = self.run(&["ip", "-brief", "link"]).ok();
        let of_pods = |link: &&str| ["cni0", "veth", "rkube"].iter().any(|n| link.starts_with(n));
        none("devices", links.lines().filter(of_pods).collect());
        none("routes", self.run(&["ip", "route", "show", "table", "all", "proto", "142"]).ok());
        let mounts = self.run(&["cat", "/proc/mounts"]).ok();
        none("mounts", mounts.lines().filter(|line| line.contains(&*own)).collect());
        none("log mounts", mounts.lines().filter(|line| line.contains(" /var/log/")).collect());
        let path = format!("*/{own}*");
        none("cgroups", run("find", &["/sys/fs/cgroup", "-type", "d", "-path", &path]).stdout);
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
            eprintln!("--- the machine's rkube\n{log}");
            self.cleanup();
        }
        let _ = self.outer.kill();
        let _ = self.outer.wait();
        for server in self.servers.get_mut().into_iter().flatten() {
            let _ = server.wait();
        }
    }
}
