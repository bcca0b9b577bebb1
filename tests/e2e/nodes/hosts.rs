//! Hosts with old or missing prerequisites, loaded images, and what node-level DaemonSets expect of a node.

use crate::cluster::{Cluster, demo_images};
use crate::run::eventually;
use crate::support::machine::Machine;
use crate::{StandaloneTest, Test};

pub const STANDALONE_TESTS: &[StandaloneTest] = &[
    ("pods_start_with_cni_plugins_before_1_0", old_cni_plugins),
    ("a_node_without_prerequisites_is_not_ready_and_names_the_remedy", missing_prerequisites),
    ("oom_scores_are_lowered_or_the_failure_is_logged", oom_scores),
    ("loaded_images_run_under_the_printed_names_and_survive_disk_pressure", loaded_images),
    ("log_mounts_leave_the_files_of_other_programs_alone", foreign_logs),
    ("a_node_whose_file_system_has_failed_takes_no_pods (make soak NAME=waits)", failed_disk),
];

pub const TESTS: &[Test] = &[
    ("a_collector_reads_logs_through_var_log_containers", log_collector),
    ("a_host_path_receives_later_mounts_of_the_node", mount_propagation),
];

/// Replaces the CNI plugins with scripts that reject every spec version except `version`.
fn restrict_plugins(machine: &Machine, version: &str) {
    let script = format!(
        r#"if [ ! -d real ]; then mkdir real; mount --bind /usr/lib/cni real; mount -t tmpfs own /usr/lib/cni; fi
        cat >plugin <<END
#!/bin/sh
[ \$CNI_COMMAND = VERSION ] && exec echo '{{"supportedVersions": ["0.3.1", "{version}"]}}'
config=\$(cat)
echo "\$config" | grep -Eq '"cniVersion": ?"(0.3.1|{version})"' || exit 1
echo "\$config" | $PWD/real/\${{0##*/}}
END
        for name in ptp host-local loopback; do install plugin /usr/lib/cni/$name; done"#
    );
    machine.shell(&script).ok();
}

fn old_cni_plugins() {
    let machine = Machine::start();
    restrict_plugins(&machine, "0.4.0");
    machine.serve(&[]);
    machine.container_after("");
    machine.cleanup();
}

fn wait_until_not_ready(machine: &Machine, message: &str) {
    let ready = "{.status.conditions[?(@.type=='Ready')]";
    let path = format!("jsonpath={ready}.status}} {ready}.message}}");
    eventually(message, 60, || {
        let condition = machine.rkubectl(&["get", "node", "m", "-o", &path]).stdout;
        (condition.starts_with("False") && condition.contains(message)).then_some(())
    });
}

fn missing_prerequisites() {
    let machine = Machine::start();
    let shell = |script: &str| machine.shell(script).ok();
    // The change affects only the test machine's mount namespace.
    shell(
        "if [ -d /sys/fs/cgroup/memory ]; then umount /sys/fs/cgroup/memory
        else echo cpu pids >controllers; mount --bind controllers /sys/fs/cgroup/cgroup.controllers; fi",
    );
    machine.serve(&[]);
    wait_until_not_ready(&machine, "add \"cgroup_enable=memory cgroup_memory=1\" to the kernel");
    machine.cleanup();

    let machine = Machine::start();
    let shell = |script: &str| machine.shell(script).ok();
    restrict_plugins(&machine, "0.3.0");
    shell(
        "rm /usr/lib/cni/host-local
        printf '#!/bin/sh\\necho Protocol not supported >&2; exit 1' >nft; chmod +x nft
        command -v nft >nft.path; mount --bind nft $(cat nft.path)
        : >runc.paths
        while path=$(command -v runc); do mount --bind /dev/null $path; echo $path >>runc.paths; hash -r; done",
    );
    machine.serve(&[]);
    wait_until_not_ready(&machine, "runc is not in PATH; install the package runc");
    shell("xargs umount --lazy <runc.paths");
    wait_until_not_ready(&machine, "ptp does not support version 0.4.0");
    shell("cp real/ptp /usr/lib/cni/new; mv /usr/lib/cni/new /usr/lib/cni/ptp");
    wait_until_not_ready(&machine, "host-local cannot be run");
    shell("umount --lazy /usr/lib/cni");
    wait_until_not_ready(&machine, "pod network: nft failed: Protocol not supported");
    shell("umount --lazy $(cat nft.path)");
    machine.container_after("");
    machine.cleanup();
}

fn oom_scores() {
    let machine = Machine::start();
    machine.serve(&[]);
    machine.container_after("");
    let scores =
        "for name in rkube containerd; do cat /proc/$(pgrep -ox $name)/oom_score_adj; done";
    if machine.shell("echo -999 >/proc/self/oom_score_adj").code == 0 {
        assert_eq!(machine.shell(scores).ok(), "-999\n-999\n");
    } else {
        machine.shell("grep 'failed to lower oom_score_adj' log").ok();
    }
    machine.cleanup();
}

fn loaded_images() {
    let machine = Machine::start();
    let shell = |script: &str| machine.shell(script).ok();
    machine.serve(&[]);
    machine.container_after("");
    shell(&format!(
        "skopeo copy -q oci:{0}/web_1 docker-archive:podman.tar:localhost/built:1
        skopeo copy -q oci:{0}/web_2 oci-archive:oci.tar:short:2
        skopeo copy -q oci:{0}/web_2 oci-archive:invalid.tar:Upper:2",
        demo_images().display()
    ));
    assert_eq!(
        shell("rkube image load podman.tar oci.tar 2>&1"),
        "m: loaded podman.tar\nm: available as localhost/built:1, docker.io/library/built:1\n\
         m: loaded oci.tar\nm: available as docker.io/library/short:2\n"
    );
    let rejected = machine.shell("rkube image load invalid.tar").fails();
    assert!(rejected.contains("\"Upper:2\" is not a valid image name"), "{rejected}");

    // Under disk pressure, the agent removes unused images, but no loaded ones.
    machine.cleanup();
    machine.serve(&["--eviction-hard=nodefs.available<1Ei", "--eviction-transition-seconds=0"]);
    eventually("the agent has removed what it can", 60, || {
        shell("rkubectl get events").contains("NothingToEvict").then_some(())
    });
    machine.cleanup();
    machine.serve(&[]);
    shell(
        "n=0; for image in built:1 localhost/built:1 short:2; do n=$((n + 1))
            rkubectl run loaded$n -l loaded=yes --image=$image --image-pull-policy=Never
        done
        rkubectl wait --for=condition=Ready pod -l loaded --timeout=60s",
    );
    for image in ["short:2", "rkube.local/pause:1"] {
        let rejected = machine.shell(&format!("rkube image remove {image}")).fails();
        assert!(rejected.contains("is in use"), "{rejected}");
    }
    shell("rkubectl delete pod loaded3 --grace-period=1");
    let removed = eventually("the image is unused", 30, || {
        Some(machine.shell("rkube image remove short:2")).filter(|ran| ran.code == 0)
    });
    assert_eq!(removed.stdout, "m: removed docker.io/library/short:2\n");
    assert_eq!(shell("rkube image remove short:2"), "m: short:2 is not present\n");
    machine.cleanup();
}

fn foreign_logs() {
    let machine = Machine::start();
    let shell = |script: &str| machine.shell(script).ok();
    shell("mkdir -p /var/log/pods/other_pod_uid");
    machine.serve(&[]);
    let first = machine.container_after("");
    shell("grep '/var/log/pods contains files or a mount that rkube did not create' log");
    machine.cleanup();
    shell("rmdir /var/log/pods/other_pod_uid");
    machine.serve(&["--no-log-mounts"]);
    machine.container_after(&first);
    assert_eq!(shell("ls /var/log/pods"), "");
    machine.cleanup();
}

/// Starts a privileged pod on `node-1` that mounts a host path at `/var/log`.
fn host_path_pod(cluster: &Cluster, ns: &str, name: &str, path: &str, propagation: &str) {
    cluster.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}, namespace: {ns}}}\n\
         spec:\n  nodeName: node-1\n  terminationGracePeriodSeconds: 0\n  \
         volumes: [{{name: host, hostPath: {{path: '{path}'}}}}]\n  containers:\n  - name: c\n    \
         image: registry.rkube.local/web:1\n    command: [sh, -c, 'echo I am {name}; exec sleep 1000']\n    \
         securityContext: {{privileged: true}}\n    \
         volumeMounts: [{{name: host, mountPath: /var/log, mountPropagation: {propagation}}}]\n"
    ));
    cluster
        .rkubectl(&["-n", ns, "wait", "--for=condition=Ready", "pod", name, "--timeout=60s"])
        .ok();
}

fn log_collector(cluster: &Cluster) {
    let namespace = cluster.namespace("collector");
    let ns = namespace.name.as_str();
    host_path_pod(cluster, ns, "collector", "/var/log", "None");
    host_path_pod(cluster, ns, "app", "/var/log", "None");
    let exec =
        |script: &str| cluster.rkubectl(&["-n", ns, "exec", "collector", "--", "sh", "-c", script]);
    let uid = cluster.get(&["-n", ns, "pod", "app"], "{.metadata.uid}");
    let id = cluster.get(&["-n", ns, "pod", "app"], "{.status.containerStatuses[0].containerID}");
    let link = format!("/var/log/containers/app_{ns}_c-{}.log", id.replace("containerd://", ""));
    let target = exec(&format!("readlink {link}")).ok();
    assert_eq!(target, format!("/var/log/pods/{ns}_app_{uid}/c/0.log\n"));
    eventually("the line is read", 30, || {
        exec(&format!("cat {link}")).stdout.ends_with(" stdout F I am app\n").then_some(())
    });
    cluster.rkubectl(&["-n", ns, "delete", "pod", "app"]).ok();
    eventually("the link is removed", 60, || {
        (exec(&format!("test ! -L {link}")).code == 0).then_some(())
    });
}

fn mount_propagation(cluster: &Cluster) {
    let namespace = cluster.namespace("propagation");
    let ns = namespace.name.as_str();
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("disk")).unwrap();
    let path = dir.path().display().to_string();
    host_path_pod(cluster, ns, "exporter", "/", "HostToContainer");
    host_path_pod(cluster, ns, "mounter", &path, "Bidirectional");
    let exec = |pod, script: &str| {
        cluster.rkubectl(&["-n", ns, "exec", pod, "--", "sh", "-c", script]).ok()
    };
    exec("mounter", "mount -t tmpfs own /var/log/disk && echo mounted >/var/log/disk/file");
    assert_eq!(exec("exporter", &format!("cat /var/log{path}/disk/file")), "mounted\n");
    assert!(!dir.path().join("disk/file").exists(), "the mount propagated to the host");
    exec("mounter", "umount /var/log/disk");
}

/// The store of the control plane is on another disk.
fn failed_disk() {
    /// `rkube cleanup` cannot write to the failed disk.
    struct RemoveDisk<'a>(&'a Machine);
    impl Drop for RemoveDisk<'_> {
        fn drop(&mut self) {
            self.0.kill_server();
            self.0.shell("pkill -KILL containerd; umount --lazy data/agent");
        }
    }
    let machine = Machine::start();
    let shell = |script: &str| machine.shell(script).ok();
    shell(
        "mkdir -p data/agent; truncate --size 1G disk; mkfs.ext4 -q disk
        mount -o loop,errors=remount-ro disk data/agent",
    );
    machine.serve(&[]);
    machine.container_after("");
    let remove_disk = RemoveDisk(&machine);
    shell("echo 1 >/sys/fs/ext4/$(basename $(findmnt -no SOURCE data/agent))/trigger_fs_error");
    let taints = "rkubectl get node m -o jsonpath='{.spec.taints[*].key}'";
    eventually("the node is tainted", 90, || shell(taints).contains("disk-failed").then_some(()));
    let report = machine.shell("rkubectl why -A").stdout;
    assert!(
        report.contains("error: node/m: it reports DiskFailed: the file system of"),
        "{report}"
    );
    shell("rkubectl run late --image=web:1");
    let reason = "rkubectl get pod late -o jsonpath='{.status.conditions[0].message}'";
    eventually("the pod waits", 30, || shell(reason).contains("taint").then_some(()));
    assert!(machine.shell("rkube doctor server").stdout.contains("look for errors of the disk"));
    drop(remove_disk);
    machine.cleanup();
}
