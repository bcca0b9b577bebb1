//! Tests of a whole kubelet with a dedicated containerd, for behaviour that needs a real kernel. The demo's web image
//! is also the sandbox image.

use crate::phase;
use crate::support::{Api, eventually};
use rkube_cri::{Containerd, Runtime};
use rkube_kubelet::{KubeletConfig, NoPodNetwork, run};
use rkube_process::Tasks;
use rkube_testing::run::sh;
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

const IMAGE: &str = "registry.rkube.local/web:1";
const CGROUPS: &str = "/rkube-vm";

struct Machine {
    dir: tempfile::TempDir,
    containerd: Child,
    api: Api,
    stop: CancellationToken,
    task: Option<JoinHandle<()>>,
}

impl Machine {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let d = dir.path().display();
        let config = format!(
            "version = 2\nroot = '{d}/root'\nstate = '{d}/run'\n[grpc]\naddress = '{d}/sock'\n\
             [plugins.'io.containerd.internal.v1.opt']\npath = '{d}/opt'\n\
             [plugins.'io.containerd.grpc.v1.cri']\nsandbox_image = '{IMAGE}'\n\
             [plugins.'io.containerd.grpc.v1.cri'.cni]\nbin_dir = '/usr/lib/cni'\nconf_dir = '{d}'\n"
        );
        let ipam = json!({"type": "host-local", "subnet": "10.88.0.0/24", "dataDir": dir.path()});
        let network = json!({"cniVersion": "0.4.0", "name": "vm",
            "plugins": [{"type": "bridge", "bridge": "vm0", "ipam": ipam}]});
        fs::write(dir.path().join("vm.conflist"), network.to_string()).unwrap();
        fs::write(dir.path().join("config.toml"), config).unwrap();
        let log = fs::File::create(dir.path().join("log")).unwrap();
        let mut containerd = Command::new("containerd");
        containerd.arg("--config").arg(dir.path().join("config.toml")).stderr(log);
        let containerd = containerd.spawn().unwrap();
        let runtime = Containerd::new(dir.path().join("sock").to_str().unwrap());
        while runtime.version().await.is_err() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let images = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/images/web_1");
        sh(&format!(
            "tar -C '{}' -cf {d}/web.tar . && ctr --address {d}/sock --namespace k8s.io images import \
             --base-name registry.rkube.local/web {d}/web.tar",
            images.display()
        ));
        let api = Api::new();
        let stop = CancellationToken::new();
        let mut machine = Self { dir, containerd, api, stop, task: None };
        machine.run(KubeletConfig::default());
        machine
    }

    fn run(&mut self, config: KubeletConfig) {
        let config = KubeletConfig {
            node_name: "n1".into(),
            data_dir: self.dir.path().join("agent"),
            cgroup_root: CGROUPS.into(),
            cluster_id: "c1".into(),
            ..config
        };
        self.stop = CancellationToken::new();
        let runtime = Arc::new(Containerd::new(self.dir.path().join("sock").to_str().unwrap()));
        let client = self.api.client();
        let ports = Arc::new(NoPodNetwork);
        let stop = self.stop.clone();
        let kubelet = run(config, client, runtime, ports, Tasks::default(), stop);
        self.task = Some(tokio::spawn(async { kubelet.await.unwrap() }));
    }

    async fn stop_kubelet(&mut self) {
        self.stop.cancel();
        self.task.take().unwrap().await.unwrap();
    }

    /// A pod of one container that runs a script.
    fn pod(&self, name: &str, script: &str, container: Value, volumes: Value) -> String {
        let path = format!("/api/v1/namespaces/default/pods/{name}");
        let mut container = container;
        container["name"] = "c".into();
        container["image"] = IMAGE.into();
        container["command"] = json!(["sh", "-c", script]);
        let spec = json!({"nodeName": "n1", "restartPolicy": "Never",
            "terminationGracePeriodSeconds": 0, "containers": [container], "volumes": volumes});
        self.api.put(&path, json!({"spec": spec, "status": {"phase": "Pending"}}));
        path
    }

    async fn running(&self, pod: &str) -> Value {
        self.api.until(pod, "running", |pod| phase(pod) == "Running").await
    }

    /// Waits for the pod's container to exit and returns its terminated state.
    async fn terminated(&self, pod: &str) -> Value {
        let is_over = |pod: Option<&Value>| ["Succeeded", "Failed"].contains(&phase(pod));
        let pod = self.api.until(pod, "over", is_over).await;
        pod["status"]["containerStatuses"][0]["state"]["terminated"].clone()
    }

    async fn remove(&self, pod: &str) {
        self.api.delete(pod, 1);
        self.api.until(pod, "gone", |pod| pod.is_none()).await;
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = self.containerd.kill();
        let _ = self.containerd.wait();
    }
}

#[tokio::test]
#[ignore = "needs cgroup v2 and a dedicated machine: make vm"]
async fn kernel_enforces_limits_devices_and_eviction() {
    let mut machine = Machine::start().await;
    limits(&machine).await;
    devices(&machine).await;
    memory(&machine).await;
    nfs(&machine).await;
    eviction(&mut machine).await;
    machine.stop_kubelet().await;
}

async fn limits(machine: &Machine) {
    let amounts = json!({"requests": {"cpu": "250m", "memory": "32Mi"},
        "limits": {"cpu": "500m", "memory": "64Mi"}});
    let path = machine.pod("limits", "sleep 1000", json!({"resources": amounts}), json!([]));
    let pod = machine.running(&path).await;
    let id = pod["status"]["containerStatuses"][0]["containerID"].as_str().unwrap();
    let id = id.strip_prefix("containerd://").unwrap();
    let of_pod = format!("/sys/fs/cgroup{CGROUPS}/pod{}", pod["metadata"]["uid"].as_str().unwrap());
    for cgroup in [of_pod.clone(), format!("{of_pod}/{id}")] {
        let read = |file: &str| fs::read_to_string(format!("{cgroup}/{file}")).unwrap();
        let found = ["cpu.max", "cpu.weight", "memory.max"].map(read);
        assert_eq!(found, ["50000 100000\n", "10\n", "67108864\n"], "{cgroup}");
    }
    machine.remove(&path).await;
    eventually("its cgroup is removed", || !Path::new(&of_pod).exists()).await;
}

/// Creates a claim that is bound to a block device, and returns the device path.
fn claim_device(machine: &Machine, name: &str) -> PathBuf {
    let file = machine.dir.path().join(name);
    let device = sh(&format!("truncate -s 1M {0}; losetup --find --show {0}", file.display()));
    let claim = format!("/api/v1/namespaces/default/persistentvolumeclaims/{name}");
    machine.api.put(
        &claim,
        json!({"spec": {"volumeName": name, "volumeMode": "Block"}, "status": {"phase": "Bound"}}),
    );
    let reference = json!({"namespace": "default", "name": name});
    let spec = json!({"claimRef": reference, "local": {"path": &device}, "volumeMode": "Block"});
    machine.api.put(&format!("/api/v1/persistentvolumes/{name}"), json!({"spec": spec}));
    device.into()
}

async fn devices(machine: &Machine) {
    let disk = claim_device(machine, "disk");
    let archive = claim_device(machine, "archive");
    fs::write(&archive, "archived").unwrap();
    let own = fs::metadata("/dev/vda").unwrap().rdev();
    let major = nix::sys::stat::major(own);
    let minor = nix::sys::stat::minor(own);
    let script = format!(
        "exec >/dev/termination-log 2>&1; head -c 8 /dev/archive; echo; echo x >/dev/archive
        echo written >/dev/disk; mknod /tmp/vda b {major} {minor}; head -c 1 /tmp/vda"
    );
    let devices = json!({"volumeDevices": [{"name": "disk", "devicePath": "/dev/disk"},
        {"name": "archive", "devicePath": "/dev/archive"}]});
    let claim = |name: &str, read_only: bool| json!({"name": name, "persistentVolumeClaim": {"claimName": name, "readOnly": read_only}});
    let volumes = json!([claim("disk", false), claim("archive", true)]);
    let path = machine.pod("devices", &script, devices, volumes);
    let message =
        machine.terminated(&path).await["message"].as_str().unwrap_or_default().to_owned();
    let lines: Vec<&str> = message.lines().collect();
    assert!(lines.len() == 3 && lines[0] == "archived", "{message}");
    assert!(lines[1..].iter().all(|line| line.ends_with("Operation not permitted")), "{message}");
    sh("sync");
    assert!(fs::read(disk).unwrap().starts_with(b"written\n"));
    machine.remove(&path).await;
}

async fn memory(machine: &Machine) {
    let amounts = json!({"resources": {"limits": {"memory": "32Mi"}}});
    let path = machine.pod("greedy", "tail /dev/zero", amounts, json!([]));
    let end = machine.terminated(&path).await;
    assert_eq!((&end["reason"], &end["exitCode"]), (&json!("OOMKilled"), &json!(137)), "{end}");
    machine.remove(&path).await;
}

/// Drops the packets to the NFS server. The VM cannot shut down during an outage, so a panic must end it too.
struct NfsOutage;

impl NfsOutage {
    fn start() -> Self {
        sh("nft 'add table ip nfs; add chain ip nfs in { type filter hook input priority 0; }; \
            add rule ip nfs in tcp dport 2049 drop'");
        Self
    }
}

impl Drop for NfsOutage {
    fn drop(&mut self) {
        sh("nft delete table ip nfs");
    }
}

/// A pod can be removed while its NFS server is unreachable, unless the server has yet to receive some of its writes.
async fn nfs(machine: &Machine) {
    let export_dir = machine.dir.path().join("export");
    fs::create_dir(&export_dir).unwrap();
    let serve = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/vm/nfs.sh");
    // With a write delegation, closing a file would not wait for the server.
    sh(&format!("echo 0 >/proc/sys/fs/leases-enable; {serve} {}", export_dir.display()));
    let start = async |name: &str, script: &str| {
        let mounts = json!({"volumeMounts": [{"name": "data", "mountPath": "/data"},
            {"name": "data", "mountPath": "/part", "subPath": "part"}]});
        let volumes = json!([{"name": "data", "nfs": {"server": "127.0.0.1", "path": "/"}}]);
        let path = machine.pod(name, script, mounts, volumes);
        let pod = machine.running(&path).await;
        eventually("the script has started", || export_dir.join("part").join(name).exists()).await;
        let uid = pod["metadata"]["uid"].as_str().unwrap();
        (path, machine.dir.path().join("agent/pods").join(uid))
    };

    // `cat` keeps the file open, so its writes stay in the page cache for 30 s.
    let script = "{ head -c 1m /dev/zero; mkdir /part/writer; sleep 1000; } | cat >/data/log";
    let (writer, _) = start("writer", script).await;
    let outage = NfsOutage::start();
    machine.api.delete(&writer, 1);
    let removed = || machine.api.until(&writer, "gone", |pod| pod.is_none());
    let early = tokio::time::timeout(Duration::from_secs(10), removed()).await;
    assert!(early.is_err(), "the pod was removed while its writes were pending");
    drop(outage);
    removed().await;
    assert_eq!(fs::metadata(export_dir.join("log")).unwrap().len(), 1 << 20);

    let script = "mkdir /part/reader; while true; do stat -f /data /part >/dev/null; done";
    let (reader, home) = start("reader", script).await;
    let _outage = NfsOutage::start();
    machine.remove(&reader).await;
    eventually("the pod's directory is removed", || !home.exists()).await;
}

async fn eviction(machine: &mut Machine) {
    // `tail` keeps the unread data in memory.
    let hoard = "head -c 64m /dev/zero | tail | sleep 1000";
    let modest = machine.pod("modest", "sleep 1000", json!({}), json!([]));
    let large = machine.pod("large", hoard, json!({}), json!([]));
    machine.running(&modest).await;
    let pod = machine.running(&large).await;
    let cgroup = format!("/sys/fs/cgroup{CGROUPS}/pod{}", pod["metadata"]["uid"].as_str().unwrap());
    let used = || fs::read_to_string(format!("{cgroup}/memory.current")).unwrap();
    eventually("it has its memory", || used().trim().parse::<u64>().unwrap() > 64 << 20).await;
    machine.stop_kubelet().await;
    let pairs = |value: &str| vec![("memory.available".to_owned(), value.to_owned())];
    machine.run(KubeletConfig {
        eviction_soft: pairs("1Ei"),
        eviction_soft_grace_period: pairs("5s"),
        ..KubeletConfig::default()
    });
    let evicted = machine.api.until(&large, "evicted", |pod| phase(pod) == "Failed").await;
    let message = evicted["status"]["message"].as_str().unwrap();
    let used =
        message.split("Container c was using ").nth(1).and_then(|rest| rest.split(',').next());
    let used = used.unwrap_or_else(|| panic!("{message}"));
    let kib: u64 = used.trim_end_matches("Ki").parse().unwrap_or_else(|_| panic!("{message}"));
    assert!((64 << 10..96 << 10).contains(&kib), "{message}");
    assert_eq!(phase(machine.api.get(&modest).as_ref()), "Running");
}
