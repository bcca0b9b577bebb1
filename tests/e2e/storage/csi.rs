//! Volumes of a CSI driver that is installed like any other and runs in containers.

use crate::Test;
use crate::cluster::{Cluster, Namespace};
use crate::outages::lost_nodes::KilledNode;
use crate::run::eventually;
use crate::storage::claims::{InNamespace, claim, pod};
use rkube_csi_driver::{Injection, Pool};
use serde_json::{Value, json};
use std::process::ExitCode;

pub const TESTS: &[Test] = &[
    ("a_volume_follows_its_pod_to_another_node_and_grows", moves),
    ("volumes_are_restored_from_snapshots_and_cloned", snapshot),
    ("inline_volume_is_removed_with_its_pod", inline),
    ("volume_is_provisioned_in_its_pods_zone_and_pins_later_pods", zones),
    ("claim_can_request_a_csi_block_device", block_device),
    ("volume_is_force_detached_from_an_out_of_service_node", force_detach),
    ("call_is_retried_after_the_driver_is_killed", killed),
];

const DRIVER: &str = "dirs.test.rkube.io";

/// Runs the driver instead of the tests if `RKUBE_TEST_DRIVER` is set, as it is in the driver's containers.
pub fn as_driver() -> Option<ExitCode> {
    std::env::var_os("RKUBE_TEST_DRIVER")?;
    let Err(error) = rkube_csi_driver::run(std::env::args_os()) else {
        return Some(ExitCode::SUCCESS);
    };
    eprintln!("{error}");
    Some(ExitCode::FAILURE)
}

/// A cluster with the test CSI driver installed.
struct Fixture<'a> {
    cluster: &'a Cluster,
    namespace: Namespace<'a>,
    /// The driver's namespace. It is deleted after the pods and claims, which need the driver.
    system: Namespace<'a>,
    pool: Pool,
    _dir: tempfile::TempDir,
}

impl<'a> Fixture<'a> {
    fn start(cluster: &'a Cluster, name: &str) -> Self {
        Self::start_as(cluster, name, str::to_owned)
    }

    /// Installs the driver with a modified manifest.
    fn start_as(cluster: &'a Cluster, name: &str, change: impl FnOnce(&str) -> String) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let pool = Pool::open(dir.path()).expect("a pool");
        let system = cluster.namespace(&format!("{name}-driver"));
        let namespace = cluster.namespace(name);
        let program = std::env::current_exe().expect("a path of this program");
        let manifest = change(include_str!("../../csi/deploy.yaml"))
            .replace("NAMESPACE", &system.name)
            .replace("PROGRAM", &program.display().to_string())
            .replace("POOL", &dir.path().display().to_string());
        cluster.apply(&manifest);
        let fixture = Fixture { cluster, namespace, system, pool, _dir: dir };
        fixture.runs();
        eventually("all nodes have the driver", 60, || {
            let drivers = cluster.get(&["csinodes"], "{.items[*].spec.drivers[*].name}");
            (drivers.matches(DRIVER).count() == 3).then_some(())
        });
        fixture
    }

    fn runs(&self) {
        for what in ["daemonset/dirs-node", "deployment/dirs-controller"] {
            let args = ["-n", &self.system.name, "rollout", "status", what, "--timeout=60s"];
            self.cluster.rkubectl(&args).ok();
        }
    }

    fn place(&self) -> InNamespace<'_> {
        InNamespace { cluster: self.cluster, ns: &self.namespace.name }
    }

    /// The name of the driver's pod on a node.
    fn driver_on(&self, node: &str) -> String {
        let selector = format!("spec.nodeName={node}");
        let args = ["-n", &self.system.name, "pods", "-l", "app=dirs-node"];
        let args = [&args[..], &["--field-selector", &selector]].concat();
        self.cluster.get(&args, "{.items[0].metadata.name}")
    }

    /// Prints objects, logs and the journal, for debugging a failure.
    fn dump_state(&self) {
        let driver = ["-n", &self.system.name];
        let user = ["-n", &self.namespace.name];
        let dump = |place: &[&str], args: &[&str]| {
            let output = self.cluster.rkubectl(&[place, args].concat());
            eprintln!("--- {args:?}\n{}{}", output.stdout, output.stderr);
        };
        dump(&user, &["get", "events,pods,pvc,pv,volumeattachments", "-o", "wide"]);
        dump(&driver, &["get", "events,pods", "-o", "wide"]);
        let volumes = "jsonpath={.items[*].status['volumesInUse','volumesAttached']}";
        dump(&[], &["get", "nodes", "-o", volumes]);
        dump(&driver, &["logs", "--prefix", "-l", "app in (dirs-controller,dirs-node)"]);
        eprintln!("{:#?}", self.pool.journal().entries());
    }

    /// Asserts that no volume remains in the API, in the driver or on the nodes.
    fn assert_nothing_left(&self) {
        self.place().k(&["delete", "pods,pvc", "--all", "--timeout=60s"]);
        eventually("all volumes are gone", 60, || {
            let objects =
                self.cluster.rkubectl(&["get", "pv,volumeattachments", "-o", "name"]).ok();
            let volumes = self.pool.volumes().expect("volumes");
            (objects.is_empty() && volumes.is_empty()).then_some(())
        });
        for node in self.cluster.get(&["nodes"], "{.items[*].metadata.name}").split(' ') {
            eventually("the node has nothing mounted or attached", 30, || {
                let args = ["-n", &self.system.name, "exec", &self.driver_on(node), "--"];
                let mounts = self.cluster.rkubectl(&[&args[..], &["cat", "/proc/mounts"]].concat());
                let status = self.cluster.get(&["node", node], "{.status}");
                let is_mounted = mounts.ok().contains("kubernetes.io~csi");
                let is_reported = status.contains(&format!("kubernetes.io/csi/{DRIVER}"));
                (!is_mounted && !is_reported).then_some(())
            });
        }
    }
}

impl Drop for Fixture<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.dump_state();
        }
        // A failed test may have left pods and claims.
        let args = ["-n", &self.namespace.name, "delete", "pods,pvc", "--all", "--timeout=30s"];
        self.cluster.rkubectl(&args);
        let names = ["csidriver/dirs.test.rkube.io", "storageclass/dirs"];
        let roles = ["clusterrole/dirs", "clusterrolebinding/dirs"];
        self.cluster
            .rkubectl(&[&["delete", "--ignore-not-found"], &names[..], &roles[..]].concat());
    }
}

fn of_driver(name: &str, size: &str) -> Value {
    let mut claim = claim(name, size, "ReadWriteOnce");
    claim["spec"]["storageClassName"] = "dirs".into();
    claim
}

fn on(node: &str, mut pod: Value) -> Value {
    pod["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": node});
    pod
}

fn user(name: &str, claim: &str) -> Value {
    pod(name, json!({"persistentVolumeClaim": {"claimName": claim}}))
}

fn moves(cluster: &Cluster) {
    let fixture = Fixture::start(cluster, "csi-moves");
    let place = fixture.place();
    let nodes = cluster.get(&["nodes"], "{.items[*].metadata.name}");
    let nodes: Vec<&str> = nodes.split(' ').collect();
    place.apply(&[of_driver("c", "10Mi"), on(nodes[1], user("writer", "c"))]);
    place.runs("writer");
    assert_eq!(place.sh("writer", "echo kept > /data/f && stat -c %g /data/f"), "2000\n");

    // The volume attaches to one node at a time; an event explains why the second pod waits.
    place.apply(&[on(nodes[2], user("reader", "c"))]);
    eventually("the reader has a multi-attach event", 30, || {
        let about = "involvedObject.name=reader,reason=FailedAttachVolume";
        let events_text = place.k(&["get", "events", "--field-selector", about, "-o", "wide"]);
        events_text.contains("Volume is already used by pod(s) writer").then_some(())
    });
    place.k(&["delete", "pod", "writer"]);
    place.runs("reader");
    assert_eq!(place.sh("reader", "cat /data/f"), "kept\n");

    let patch = r#"{"spec": {"resources": {"requests": {"storage": "20Mi"}}}}"#;
    place.k(&["patch", "pvc", "c", "-p", patch]);
    eventually("the claim has grown", 30, || {
        (place.get("pvc/c", "{.status.capacity.storage}") == "20Mi").then_some(())
    });
    let volumes = fixture.pool.volumes().expect("volumes");
    assert_eq!((volumes.len(), volumes[0].usable), (1, 20 << 20));
    let events = place.k(&["get", "events", "-o", "custom-columns=R:.reason"]);
    for reason in ["ExternalProvisioning", "SuccessfulAttachVolume", "ExternalExpanding"] {
        assert!(events.contains(reason), "{reason}: {events}");
    }
    fixture.assert_nothing_left();
    let mut calls = fixture.pool.journal().done(&volumes[0].id).expect("calls");
    // A call is repeated if its response is lost.
    calls.dedup();
    let on_one_node = ["ControllerPublishVolume", "NodeStageVolume", "NodePublishVolume"];
    assert_eq!(calls[..4], [&["CreateVolume"], &on_one_node[..]].concat()[..]);
    let end = ["NodeUnstageVolume", "ControllerUnpublishVolume", "DeleteVolume"];
    assert_eq!(calls[calls.len() - 3..], end);
}

fn snapshot(cluster: &Cluster) {
    let fixture = Fixture::start(cluster, "csi-snapshot");
    let place = fixture.place();
    cluster.apply(include_str!("../../csi/snapshots.yaml"));
    for kind in ["volumesnapshots", "volumesnapshotclasses", "volumesnapshotcontents"] {
        let definition = format!("crd/{kind}.snapshot.storage.k8s.io");
        cluster.rkubectl(&["wait", "--for=condition=Established", &definition]).ok();
    }
    place.apply(&[of_driver("c", "10Mi"), user("writer", "c")]);
    place.runs("writer");
    place.sh("writer", "echo old > /data/f");
    let group = "snapshot.storage.k8s.io/v1";
    let class = json!({"apiVersion": group, "kind": "VolumeSnapshotClass",
        "metadata": {"name": "dirs"}, "driver": DRIVER, "deletionPolicy": "Delete"});
    let source = json!({"persistentVolumeClaimName": "c"});
    let snapshot = json!({"apiVersion": group, "kind": "VolumeSnapshot", "metadata": {"name": "s"},
        "spec": {"volumeSnapshotClassName": "dirs", "source": source}});
    place.apply(&[class, snapshot]);
    place.k(&["wait", "--for=jsonpath={.status.readyToUse}=true", "volumesnapshot/s"]);
    place.sh("writer", "echo new > /data/f");

    let copy = |name: &str, group: &str, kind: &str, source: &str| {
        let mut claim = of_driver(name, "10Mi");
        claim["spec"]["dataSource"] = json!({"apiGroup": group, "kind": kind, "name": source});
        claim
    };
    let group = "snapshot.storage.k8s.io";
    place.apply(&[
        copy("restored", group, "VolumeSnapshot", "s"),
        copy("cloned", "", "PersistentVolumeClaim", "c"),
        user("of-snapshot", "restored"),
        user("of-claim", "cloned"),
    ]);
    place.runs("of-snapshot");
    place.runs("of-claim");
    assert_eq!(place.sh("of-snapshot", "cat /data/f"), "old\n");
    assert_eq!(place.sh("of-claim", "cat /data/f"), "new\n");
    place.k(&["delete", "volumesnapshot", "s", "--timeout=30s"]);
    assert_eq!(fixture.pool.snapshots().expect("snapshots"), []);
    fixture.assert_nothing_left();
    cluster
        .rkubectl(&[
            "delete",
            "-f",
            concat!(env!("CARGO_MANIFEST_DIR"), "/tests/csi/snapshots.yaml"),
        ])
        .ok();
}

fn inline(cluster: &Cluster) {
    let fixture = Fixture::start(cluster, "csi-inline");
    let place = fixture.place();
    let attributes = json!({"purpose": "scratch"});
    place.apply(&[pod("p", json!({"csi": {"driver": DRIVER, "volumeAttributes": attributes}}))]);
    place.runs("p");
    assert_eq!(place.sh("p", "echo x > /data/f; cat /data/f"), "x\n");
    let entries = fixture.pool.journal().entries().expect("calls");
    let published = entries.iter().find(|e| e.call == "NodePublishVolume").expect("a call");
    let context = |key: &str| published.context.get(key).map(String::as_str);
    assert_eq!(context("purpose"), Some("scratch"));
    assert_eq!(context("csi.storage.k8s.io/pod.name"), Some("p"));
    fixture.assert_nothing_left();
    let calls = fixture.pool.journal().done(&published.volume).expect("calls");
    assert_eq!(calls, ["NodePublishVolume", "NodeUnpublishVolume"]);
}

fn zones(cluster: &Cluster) {
    // Each node is a separate zone.
    let fixture = Fixture::start_as(cluster, "csi-zones", |manifest| {
        let manifest = manifest.replace("Immediate", "WaitForFirstConsumer");
        let manifest = manifest.replace("--attach,", "--attach, --zone=any,");
        manifest.replace("- --attach\n", "- --attach\n            - --zone=$(NODE_NAME)\n")
    });
    let place = fixture.place();
    place.apply(&[of_driver("c", "10Mi"), user("first", "c")]);
    place.runs("first");
    place.sh("first", "echo kept > /data/f");
    let node = place.get("pod/first", "{.spec.nodeName}");
    let volumes = fixture.pool.volumes().expect("volumes");
    assert_eq!(volumes[0].zone.as_ref(), Some(&node));
    place.k(&["delete", "pod", "first"]);

    cluster.rkubectl(&["cordon", &node]).ok();
    place.apply(&[user("second", "c")]);
    let waits = eventually("the scheduler reports a reason", 30, || {
        let path = "{.status.conditions[?(@.type=='PodScheduled')].message}";
        Some(place.get("pod/second", path)).filter(|message| !message.is_empty())
    });
    cluster.rkubectl(&["uncordon", &node]).ok();
    assert!(waits.contains("match PersistentVolume's node affinity"), "{waits}");
    place.runs("second");
    assert_eq!(place.get("pod/second", "{.spec.nodeName}"), node);
    assert_eq!(place.sh("second", "cat /data/f"), "kept\n");
    fixture.assert_nothing_left();
}

fn block_device(cluster: &Cluster) {
    let fixture = Fixture::start(cluster, "csi-block");
    let place = fixture.place();
    let mut disk = of_driver("c", "16Mi");
    disk["spec"]["volumeMode"] = "Block".into();
    let user = |name: &str| {
        let mut pod = user(name, "c");
        pod["spec"]["securityContext"] = json!({});
        let container = &mut pod["spec"]["containers"][0];
        container["volumeDevices"] = json!([{"name": "data", "devicePath": "/dev/xvda"}]);
        container["volumeMounts"] = json!([]);
        pod
    };
    place.apply(&[disk, user("writer")]);
    place.runs("writer");
    let size = place.sh("writer", "dd if=/dev/xvda bs=1M 2>/dev/null | wc -c");
    assert_eq!(size, "16777216\n");
    place.sh("writer", "echo kept | dd of=/dev/xvda conv=sync bs=512 && sync");
    place.k(&["delete", "pod", "writer"]);
    place.apply(&[user("reader")]);
    place.runs("reader");
    assert_eq!(place.sh("reader", "head -c 4 /dev/xvda"), "kept");
    fixture.assert_nothing_left();
}

fn force_detach(cluster: &Cluster) {
    let fixture = Fixture::start(cluster, "csi-seized");
    let place = fixture.place();
    place.apply(&[of_driver("c", "10Mi")]);
    // Avoid the node that runs the driver's controller, which would have to be rescheduled first.
    let args = ["-n", &fixture.system.name, "pods", "-l", "app=dirs-controller"];
    let busy = cluster.get(&args, "{.items[0].spec.nodeName}");
    let nodes = cluster.get(&["nodes"], "{.items[*].metadata.name}");
    let mut free = nodes.split(' ').filter(|node| *node != busy);
    let lost = free.next().expect("a node");
    let other = free.next().expect("another");
    place.apply(&[on(lost, user("writer", "c"))]);
    place.runs("writer");
    place.sh("writer", "echo kept > /data/f");
    place.apply(&[on(other, user("reader", "c"))]);

    cluster.node("kill", lost);
    let away = KilledNode { cluster, node: lost.to_owned() };
    cluster
        .rkubectl(&["wait", "--for=condition=Ready=Unknown", "node", lost, "--timeout=60s"])
        .ok();
    assert_eq!(place.get("pod/reader", "{.status.phase}"), "Pending");
    away.taint(":NoExecute");
    // Taint-based eviction may have deleted the pod already.
    place.k(&["delete", "pod", "writer", "--ignore-not-found", "--timeout=60s"]);
    place.runs("reader");
    assert_eq!(place.sh("reader", "cat /data/f"), "kept\n");
    drop(away);
    fixture.runs();
    fixture.assert_nothing_left();
}

fn killed(cluster: &Cluster) {
    let fixture = Fixture::start(cluster, "csi-killed");
    let place = fixture.place();
    let injector = fixture.pool.injector();
    let nodes = cluster.get(&["nodes"], "{.items[*].metadata.name}");
    let node = nodes.split(' ').nth(1).expect("a node");
    let held = ["NodeStageVolume", "NodePublishVolume", "NodeUnpublishVolume", "NodeUnstageVolume"];
    let die_in = |call: &str| {
        eventually("the call is in flight", 60, || injector.is_held(call).then_some(()));
        let driver = fixture.driver_on(node);
        cluster.rkubectl(&["-n", &fixture.system.name, "delete", "pod", &driver]).ok();
        // The old driver outlives its pod's object, and would complete the call if it were released.
        eventually("the new driver has completed the call", 60, || {
            let calls = fixture.pool.journal().entries().expect("a journal");
            calls.iter().any(|entry| entry.call == call && entry.answer == "Ok").then_some(())
        });
    };
    for call in held {
        injector.inject(call, &Injection::HoldAfter).expect("an injection");
    }
    place.apply(&[of_driver("c", "10Mi"), on(node, user("p", "c"))]);
    die_in("NodeStageVolume");
    die_in("NodePublishVolume");
    place.runs("p");
    assert_eq!(place.sh("p", "echo kept > /data/f; cat /data/f"), "kept\n");
    place.k(&["delete", "pod", "p", "--wait=false"]);
    die_in("NodeUnpublishVolume");
    die_in("NodeUnstageVolume");
    fixture.assert_nothing_left();
}
