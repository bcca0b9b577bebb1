//! `rkube server` with its node directly on a machine, killed there and cleaned away: what
//! `rkube cleanup` ends and keeps, and what a node does that finds an earlier one's containers.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::{Ran, eventually, run};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

pub const TESTS: &[Test] = &[
    ("a_machine_is_cleaned_and_used_again", clean_and_use_again),
    ("a_machine_with_ipv6_and_other_folders", other_machine),
];

const POD: &str = r#"{"apiVersion":"v1","kind":"Pod","metadata":{"name":"p"},"spec":{
"terminationGracePeriodSeconds":1,"volumes":[{"name":"v","emptyDir":{"medium":"Memory"}}],
"containers":[{"name":"c","image":"rkube.local/pause:1","imagePullPolicy":"Never",
"volumeMounts":[{"name":"v","mountPath":"/v"}]}]}}"#;

/// Namespaces that stand for a machine; all in them ends with this.
struct Machine {
    dir: tempfile::TempDir,
    outer: Child,
    init: String,
    servers: Mutex<Vec<Child>>,
    /// What others have in its firewall.
    rules: String,
}

impl Machine {
    fn start() -> Self {
        let dir = tempfile::Builder::new().prefix("rkube-machine-").tempdir().unwrap();
        let network = "ip link set lo up && ip link add eth9 type bridge && \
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

    /// A command on the machine.
    fn run(&self, command: &[&str]) -> Ran {
        let enter = ["--target", &self.init, "--net", "--pid", "--mount", "--ipc"];
        run("nsenter", &[&enter[..], command].concat())
    }

    fn rules_now(&self) -> String {
        self.run(&["nft", "--stateless", "list", "ruleset"]).ok()
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// The flags of every rkube here: a cgroup of its own, since the machine's are shared.
    fn flags(&self) -> [String; 2] {
        let own = self.dir.path().file_name().unwrap().to_string_lossy();
        [format!("--data-dir={}", self.data().display()), format!("--cgroup-root=/{own}")]
    }

    /// Starts a server with its node and returns once the pod runs.
    fn serve(&self, flags: &[&str]) {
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
        eventually("the pod is accepted", 60, || {
            let manifest = self.dir.path().join("pod.json");
            std::fs::write(&manifest, POD).unwrap();
            let ran = self.rkubectl(&["apply", "-f", &manifest.display().to_string()]);
            (ran.code == 0).then_some(())
        });
    }

    fn rkubectl(&self, args: &[&str]) -> Ran {
        let config = format!("--kubeconfig={}", self.data().join("admin.kubeconfig").display());
        self.run(&[&[env!("CARGO_BIN_EXE_rkubectl"), config.as_str()], args].concat())
    }

    /// The pod's container once it is another than `before` and runs.
    fn container_after(&self, before: &str) -> String {
        eventually("the pod runs in a new container", 60, || {
            let status = "{.status.containerStatuses[0]";
            let path =
                format!("jsonpath={status}.state.running.startedAt}} {status}.containerID}}");
            let answer = self.rkubectl(&["get", "pod", "p", "-o", &path]).stdout;
            let (started, id) = answer.split_once(' ')?;
            (!started.is_empty() && id != before).then(|| id.to_owned())
        })
    }

    fn cleanup(&self) -> String {
        let [data, cgroup] = self.flags();
        self.run(&[env!("CARGO_BIN_EXE_rkube"), "cleanup", &data, &cgroup]).ok()
    }

    fn assert_nothing_left(&self) {
        let none = |what: &str, found: String| assert!(found.trim().is_empty(), "{what}: {found}");
        let own = self.dir.path().file_name().unwrap().to_string_lossy();
        none(
            "processes",
            self.run(&["pgrep", "-r", "DRSt", "-af", &format!("{own}|/pause")]).stdout,
        );
        assert_eq!(self.rules_now(), self.rules, "the firewall is another");
        let links = self.run(&["ip", "-brief", "link"]).ok();
        let of_pods = |link: &&str| ["cni0", "veth", "rkube"].iter().any(|n| link.starts_with(n));
        none("devices", links.lines().filter(of_pods).collect());
        none("routes", self.run(&["ip", "route", "show", "table", "all", "proto", "142"]).ok());
        let mounts = self.run(&["cat", "/proc/mounts"]).ok();
        none("mounts", mounts.lines().filter(|line| line.contains(&*own)).collect());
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

fn clean_and_use_again(_: &Cluster) {
    let machine = Machine::start();
    machine.serve(&[]);
    let first = machine.container_after("");
    let said = machine.cleanup();
    assert!(said.contains("ended `rkube server`") && said.contains("the data stays"), "{said}");
    machine.assert_nothing_left();
    let again = machine.cleanup();
    assert!(again.starts_with("nothing of rkube runs here"), "{again}");

    machine.serve(&[]);
    let second = machine.container_after(&first);
    // The node's data goes while its containers run; the next node has to end them.
    machine.run(&["pkill", "-KILL", "-x", "rkube"]).ok();
    let agent = machine.data().join("agent").display().to_string();
    machine.run(&["rm", "-rf", &agent]);
    machine.serve(&[]);
    machine.container_after(&second);
    let containerds = machine.run(&["pgrep", "-r", "DRSt", "-xc", "containerd"]).stdout;
    assert_eq!(containerds.trim(), "1");
    machine.cleanup();
    machine.assert_nothing_left();
}

/// IPv6 behind a firewall, no certificate authorities, the plugins where Fedora has them, and then a
/// containerd that is not the node's own.
fn other_machine(_: &Cluster) {
    let mut machine = Machine::start();
    let dir = machine.dir.path().display().to_string();
    let prepare = "ip addr add fd00:9::1/64 dev eth9 nodad; ip6tables -P FORWARD DROP
        mount -t tmpfs own /mnt; mkdir /mnt/upper /mnt/work
        mount -t overlay -o lowerdir=/etc,upperdir=/mnt/upper,workdir=/mnt/work own /etc; rm -rf /etc/cni /etc/ssl
        mount -t tmpfs own /usr/libexec; mkdir /usr/libexec/cni
        mount --bind /usr/lib/cni /usr/libexec/cni; mount -t tmpfs own /usr/lib/cni";
    machine.run(&["sh", "-ec", prepare]).ok();
    machine.rules = machine.rules_now();
    let shell = |script: &str| machine.run(&["sh", "-ec", script]).ok();
    machine.serve(&["--ip-family=dual"]);
    let first = machine.container_after("");
    let ips = machine.rkubectl(&["get", "pod", "p", "-o", "jsonpath={.status.hostIPs[*].ip}"]).ok();
    assert_eq!(ips, "10.9.0.1 fd00:9::1");
    assert_eq!(
        shell("cat /proc/sys/net/ipv6/conf/eth9/accept_ra"),
        "2\n",
        "routers are still heard"
    );
    eventually("pods may pass", 30, || {
        shell("ip6tables-save").contains("-s fd00:10:42::/56").then_some(())
    });
    let unchecked = "--server=https://127.0.0.1:6443 --insecure-skip-tls-verify get --raw /version";
    shell(&format!("env -i {} {unchecked}", env!("CARGO_BIN_EXE_rkubectl")));
    machine.cleanup();
    machine.assert_nothing_left();

    let own = format!("{dir}/data/agent/containerd");
    shell(&format!(
        "sed -i /conf_dir/d {own}/config.toml; setsid -f containerd --config {own}/config.toml >{dir}/stock.log 2>&1"
    ));
    machine.serve(&[
        "--ip-family=dual",
        &format!("--container-runtime-endpoint={own}/containerd.sock"),
    ]);
    machine.container_after(&first);
    machine.cleanup();
    assert_eq!(shell("ls /etc/cni/net.d"), "");
    machine.assert_nothing_left();
}
