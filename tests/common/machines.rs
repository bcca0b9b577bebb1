//! A cluster with default settings on machines that are made of Linux namespaces, and whose power can be cut. Unlike in
//! `rkube up`, the members are nodes too. The caller must have a network namespace of its own.

use crate::cluster::demo_images;
use crate::leftovers::remove_cgroups;
use crate::namespaces::{delete_link, ip, run_inside, script_prelude, unshare};
use crate::run::{CommandOutput, eventually, run};
use crate::traffic::Traffic;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

const BRIDGE: &str = "machines";

/// One replica on each of three nodes, behind a load balancer on port 8000 and an Ingress.
const SITE: &str = r#"{"apiVersion": "v1", "kind": "List", "items": [
{"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": {"replicas": 3,
 "selector": {"matchLabels": {"app": "web"}}, "template": {"metadata": {"labels": {"app": "web"}}, "spec": {
  "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "nodeTaintsPolicy": "Honor",
   "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {"matchLabels": {"app": "web"}}, "matchLabelKeys": ["pod-template-hash"]}],
  "containers": [{"name": "web", "image": "registry.rkube.local/web:1", "readinessProbe": {"tcpSocket": {"port": 8080}}}]}}}},
{"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}, "spec": {"type": "LoadBalancer",
 "selector": {"app": "web"}, "ports": [{"port": 8000, "targetPort": 8080}]}},
{"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "web"},
 "spec": {"defaultBackend": {"service": {"name": "web", "port": {"number": 8000}}}}}]}"#;

/// What clients saw of a power failure.
#[derive(Debug)]
pub struct Outage {
    /// Until when new connections to a surviving load balancer got no response within a second.
    pub service: Duration,
    /// How many requests through a surviving Ingress started after the failure, and failed.
    pub ingress_failures: usize,
    pub slowest_ingress_request: Duration,
    /// When three replicas were ready on the other machines.
    pub replicas: Duration,
}

/// The machines `a`, `b` and `c`. Any further letter can be switched on as a node.
pub struct Machines {
    dir: tempfile::TempDir,
    /// The directory of rkube and rkubectl.
    programs: PathBuf,
    members: usize,
    flags: &'static str,
    /// Runs before every script, including the one that starts rkube.
    profile: String,
    /// For each machine that has power, its `unshare` and the PID of its first process.
    powered: BTreeMap<char, (Child, String)>,
}

impl Machines {
    pub const ALL: [char; 3] = ['a', 'b', 'c'];

    /// Starts the cluster, in which the first `members` machines are members. All get `flags`.
    pub fn start(programs: PathBuf, members: usize, flags: &'static str) -> Self {
        Self::with_profile(programs, members, flags, String::new())
    }

    pub fn with_profile(
        programs: PathBuf,
        members: usize,
        flags: &'static str,
        profile: String,
    ) -> Self {
        let dir =
            tempfile::Builder::new().prefix("rkube-machines-").tempdir().expect("a directory");
        let mut machines =
            Machines { dir, programs, members, flags, profile, powered: BTreeMap::new() };
        let script = format!(
            "ip link add {BRIDGE} address 02:00:00:08:00:01 up type bridge; ip address add 10.8.0.1/24 dev {BRIDGE}
            cd {}; skopeo copy -q oci:{}/web_1 docker-archive:web.tar:registry.rkube.local/web:1
            for name in a b c; do mkdir -pm 700 $name $name/agent $name/agent/images; ln web.tar $name/agent/images; done",
            machines.dir.path().display(),
            demo_images().display()
        );
        run("sh", &["-ec", &script]).ok();
        machines.power_on('a');
        machines.until('a', "rkube token create --role any >token");
        for name in ['b', 'c'] {
            machines.power_on(name);
        }
        machines.await_health();
        machines
    }

    /// The working directory of all scripts.
    pub fn dir(&self) -> &std::path::Path {
        self.dir.path()
    }

    pub fn address(name: char) -> String {
        format!("10.8.0.{}", u32::from(name))
    }

    /// Runs a script on a machine, with `PATH`, the data directory and the kubeconfig set.
    pub fn shell(&self, name: char, script: &str) -> CommandOutput {
        let script = self.with_environment(name, script);
        let (_, init) = &self.powered[&name];
        run_inside(init, &["sh", "-ec", &script])
    }

    /// Runs a script outside all machines, where it can change the files of one that is off.
    pub fn shell_on_host(&self, script: &str) -> CommandOutput {
        run("sh", &["-ec", &self.with_environment('a', script)])
    }

    fn with_environment(&self, name: char, script: &str) -> String {
        let prelude =
            script_prelude(self.dir.path(), &self.programs, &name.to_string(), &format!("-{name}"));
        format!("{prelude} no_proxy='*'\n{}\n{script}", self.profile)
    }

    /// Repeats a script until it succeeds, and returns its output.
    #[track_caller]
    pub fn until(&self, name: char, script: &str) -> String {
        eventually(script, 90, || Some(self.shell(name, script)).filter(|ran| ran.code == 0)).stdout
    }

    pub fn power_on(&mut self, name: char) {
        self.boot(name);
        self.start_rkube(name);
    }

    /// Starts a machine without rkube.
    pub fn boot(&mut self, name: char) {
        let boot = "for dir in /run /var/lib/kubelet /var/lib/cni /var/log; do mount --mkdir -t tmpfs own $dir; done
            ip link set lo up; while :; do sleep 1000; done";
        let child = unshare()
            .args(["sh", "-ec", boot])
            .stdin(Stdio::null())
            // It complains when its child is killed.
            .stderr(Stdio::null())
            .spawn()
            .expect("unshare");
        let child_of = |parent: &str, program| {
            let find = || Some(run("pgrep", &["-xP", parent, program])).filter(|ran| ran.code == 0);
            eventually("the machine boots", 20, find).stdout.trim().to_owned()
        };
        let init = child_of(&child.id().to_string(), "sh");
        child_of(&init, "sleep");
        let address = Self::address(name);
        let mac = format!("02:00:00:08:00:{:x}", u32::from(name));
        let cable = format!(
            "ip link add cable-{name} master {BRIDGE} up type veth peer name eth0 address {mac} netns {init}"
        );
        self.powered.insert(name, (child, init));
        run("sh", &["-c", &cable]).ok();
        self.shell(name, &format!("ip address add {address}/24 dev eth0; ip link set eth0 up"))
            .ok();
    }

    pub fn start_rkube(&self, name: char) {
        let address = Self::address(name);
        let first = format!("https://{}:6443 --token=$(cat token)", Self::address('a'));
        let is_member = Self::ALL[..self.members].contains(&name);
        let role = if name == 'a' {
            return self.start_server(name);
        } else if is_member {
            format!("server --advertise-address={address} --join={first}")
        } else {
            format!("agent --server={first}")
        };
        self.start_as(name, &role);
    }

    /// Starts the first member of a cluster, which need not be that of the other machines.
    pub fn start_server(&self, name: char) {
        self.start_as(name, &format!("server --advertise-address={}", Self::address(name)));
    }

    fn start_as(&self, name: char, role: &str) {
        let address = Self::address(name);
        let script = format!(
            "setsid -f rkube {role} --node-name={name} --node-ip={address} {} >>{name}.log 2>&1",
            self.flags
        );
        self.shell(name, &script).ok();
    }

    /// Connects or disconnects a machine's network cable.
    pub fn set_cable(&self, name: char, state: &str) {
        ip(&format!("link set cable-{name} {state}"));
    }

    /// Removes the cable first, so that no connection is closed in an orderly way.
    pub fn power_off(&mut self, name: char) {
        delete_link(&format!("cable-{name}"));
        if let Some((mut child, init)) = self.powered.remove(&name) {
            run("kill", &["-KILL", &init]);
            while matches!(child.try_wait(), Ok(None)) {
                self.thaw(name);
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    }

    /// Followed by its name, this is a machine's root cgroup.
    fn cgroup_prefix(&self) -> String {
        format!("{}-", self.dir.path().file_name().unwrap_or_default().display())
    }

    /// Thaws the pods that a machine has paused. With cgroup v1, a killed process does not exit while it is frozen.
    fn thaw(&self, name: char) {
        let root = format!("/sys/fs/cgroup/freezer/{}{name}", self.cgroup_prefix());
        for cgroup in std::fs::read_dir(root).into_iter().flatten().flatten() {
            // Not every entry is a cgroup.
            let _ = std::fs::write(cgroup.path().join("freezer.state"), "THAWED");
        }
    }

    /// Waits until all nodes are ready and all members vote.
    pub fn await_health(&self) {
        self.until('a', "rkubectl wait --for=condition=Ready node/a node/b node/c --timeout=1s");
        self.until(
            'a',
            &format!(
                "test $(rkube member list | grep -v Learner | grep -c ' Ok$') = {}",
                self.members
            ),
        );
    }

    pub fn leader(&self) -> char {
        let line = self.until('a', "rkube member list | grep -i leader");
        let is_named = |name: &char| line.contains(&format!("{}:", Self::address(*name)));
        Self::ALL.into_iter().find(is_named).expect(&line)
    }

    /// Runs the Deployment `web` with a new pod on each machine.
    pub fn deploy(&self) {
        self.shell(
            'a',
            &format!("echo '{SITE}' | rkubectl apply -f -; rkubectl rollout restart deploy/web"),
        )
        .ok();
        self.until('a', "rkubectl rollout status deploy/web --timeout=5s");
        self.until('a', "test \"$(rkubectl get pods -l app=web -o jsonpath='{..nodeName}' | xargs -n1 | sort | xargs)\" = 'a b c'");
    }

    /// Cuts a machine's power under requests, and returns once its replica of `web` has been replaced.
    pub fn fail(&mut self, victim: char) -> Outage {
        let survivor = if victim == 'a' { 'b' } else { 'a' };
        let at = |port: u16| format!("{}:{port}", Self::address(survivor));
        let service = Traffic::start(&at(8000), Duration::from_secs(1));
        let ingress = Traffic::start(&at(80), Duration::from_secs(10));
        let start = Instant::now();
        self.power_off(victim);
        let ready = format!(
            "rkubectl get pods -l app=web --field-selector=spec.nodeName!={victim} --request-timeout=2s"
        );
        self.until(survivor, &format!("test $({ready} | grep -c ' 1/1 ') = 3"));
        let replicas = start.elapsed();
        let failed = service.finish().into_iter().filter(|request| request.error.is_some());
        let last = failed.map(|request| request.start).max();
        let later = Vec::from_iter(ingress.finish().into_iter().filter(|r| r.start >= start));
        Outage {
            service: last.map_or(Duration::ZERO, |last| last.saturating_duration_since(start)),
            ingress_failures: later.iter().filter(|request| request.error.is_some()).count(),
            slowest_ingress_request: later.iter().map(|r| r.took).max().expect("requests"),
            replicas,
        }
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        let names = BTreeSet::from_iter(self.powered.keys().copied().chain(Self::ALL));
        for name in names {
            if std::thread::panicking() {
                let log = self.dir.path().join(format!("{name}.log")).display().to_string();
                eprintln!("--- machine {name}\n{}", run("tail", &["-n", "40", &log]).stdout);
            }
            self.power_off(name);
        }
        delete_link(BRIDGE);
        remove_cgroups(&self.cgroup_prefix());
    }
}
