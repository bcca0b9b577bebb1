//! Volumes that behave like Docker's: filled from the image, uploaded bind mounts, and `compose watch`.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::eventually;
use crate::storage::claims::{InNamespace, claim};
use rkube_api::extensions::docker::{CONTAINER_OPTIONS, DIRECTORY_CLASS, directory_class};
use rkube_testing::process::KillOnDrop;
use serde_json::{Value, json};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::PathBuf;
use std::process::{Command, Stdio};

pub const TESTS: &[Test] = &[
    ("empty_volume_is_filled_once_from_the_image", population),
    ("bind_mount_is_live_on_a_node_that_has_the_files", live_bind),
    ("upload_sends_changes_and_keeps_what_containers_wrote", uploaded_bind),
    ("watch_syncs_restarts_and_uploads", watch),
];

const IMAGE: &str = "registry.rkube.local/web:1";

fn population(cluster: &Cluster) {
    let namespace = cluster.namespace("populate");
    let place = InNamespace { cluster, ns: &namespace.name };
    let host = tempfile::tempdir().unwrap();
    let pod = |name: &str| {
        let options = json!({"c": {"populate": ["/bin", "/tmp", "/etc"]}}).to_string();
        json!({"apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": name, "annotations": {CONTAINER_OPTIONS: options}},
            "spec": {"terminationGracePeriodSeconds": 0,
                "containers": [{"name": "c", "image": IMAGE, "command": ["sleep", "1000"], "volumeMounts": [
                    {"name": "data", "mountPath": "/bin", "subPath": "programs", "readOnly": true},
                    {"name": "data", "mountPath": "/data"},
                    {"name": "scratch", "mountPath": "/tmp"},
                    {"name": "host", "mountPath": "/etc"}]}],
                "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "c"}},
                    {"name": "scratch", "emptyDir": {}},
                    {"name": "host", "hostPath": {"path": host.path()}}]}})
    };
    let mut claim = claim("c", "1Mi", "ReadWriteOnce");
    claim["spec"]["storageClassName"] = DIRECTORY_CLASS.into();
    place.apply(&[directory_class(), claim, pod("a"), pod("b")]);
    // The containers' own programs come from the volume.
    place.runs("a");
    place.runs("b");
    assert_eq!(
        place.sh("a", "stat -c '%u %a' /data /tmp; readlink /bin/sh"),
        "0 755\n0 1777\nbusybox\n"
    );
    assert!(!host.path().join("passwd").exists(), "a hostPath is never filled");
    let larger =
        "dd if=/dev/zero of=/data/large bs=1M count=16 2>/dev/null && rm /data/programs/web";
    assert_eq!(place.sh("b", larger), "");

    place.apply(&[pod("c")]);
    place.runs("c");
    assert!(place.sh("c", "ls /bin/web").contains("No such file"));
    place.k(&["delete", "pod", "a", "b", "c"]);
    cluster.rkubectl(&["delete", "storageclass", DIRECTORY_CLASS]).ok();
}

/// A project with the one service `app`, which is removed on drop.
struct Project<'a> {
    cluster: &'a Cluster,
    name: &'a str,
    dir: tempfile::TempDir,
    /// The value of `RKUBE_COMPOSE_BINDS`.
    binds: &'a str,
}

impl<'a> Project<'a> {
    fn new(cluster: &'a Cluster, name: &'a str, binds: &'a str, mut service: Value) -> Self {
        let project = Self { cluster, name, binds, dir: tempfile::tempdir().unwrap() };
        service["image"] = IMAGE.into();
        let script = "cat /etc/app.conf >>/tmp/starts; ! grep -q bad /etc/app.conf && sleep 1000";
        service["entrypoint"] = json!(["sh", "-c", script]);
        service["stop_grace_period"] = "0s".into();
        project.write(
            "compose.yaml",
            &json!({"name": name, "services": {"app": service}}).to_string(),
        );
        project
    }

    fn path(&self, path: &str) -> PathBuf {
        self.dir.path().join(path)
    }

    fn write(&self, path: &str, text: &str) {
        fs::create_dir_all(self.path(path).parent().unwrap()).unwrap();
        fs::write(self.path(path), text).unwrap();
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_rkubectl"));
        command.arg("compose").args(args).current_dir(self.dir.path()).stdin(Stdio::null());
        command.env("KUBECONFIG", self.cluster.kubeconfig()).env("RKUBE_COMPOSE_BINDS", self.binds);
        command
    }

    /// Returns the messages.
    #[track_caller]
    fn up(&self) -> String {
        let output = self.command(&["up", "--wait"]).output().unwrap();
        let messages = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{messages}");
        messages
    }

    fn sh(&self, script: &str) -> String {
        let output = self.command(&["exec", "-T", "app", "sh", "-c", script]).output().unwrap();
        String::from_utf8_lossy(&output.stdout).into_owned()
    }
}

impl Drop for Project<'_> {
    fn drop(&mut self) {
        self.cluster.rkubectl(&["delete", "namespace", self.name, "--wait=false"]);
        self.cluster.rkubectl(&["delete", "storageclass", DIRECTORY_CLASS, "--ignore-not-found"]);
    }
}

fn live_bind(cluster: &Cluster) {
    let project = Project::new(cluster, "live-bind", "", json!({"volumes": ["./new/data:/data"]}));
    assert!(!project.up().contains("Uploaded"));
    project.write("new/data/in", "from the client");
    assert_eq!(project.sh("cat /data/in; echo back >/data/out"), "from the client");
    assert_eq!(fs::read_to_string(project.path("new/data/out")).unwrap(), "back\n");
}

fn uploaded_bind(cluster: &Cluster) {
    let volumes = ["./site:/site", "./app.conf:/etc/app.conf:ro", "./missing:/missing"];
    let project = Project::new(cluster, "uploaded-bind", "upload", json!({"volumes": volumes}));
    for name in ["edited", "both", "removed", "sub/tool"] {
        project.write(&format!("site/{name}"), "1");
    }
    project.write("site/large", &"0123456789".repeat(1_000_000));
    project.write("app.conf", "one");
    chown(project.path("site/sub/tool"), Some(1000), Some(1000)).unwrap();
    fs::set_permissions(project.path("site/sub/tool"), Permissions::from_mode(0o750)).unwrap();
    let messages = project.up();
    assert!(messages.contains("are copies on this cluster"), "{messages}");
    let script =
        "cat /tmp/starts; stat -c ' %u %a' /site/sub/tool /missing; tail -c +9999996 /site/large";
    assert_eq!(project.sh(script), "one 1000 750\n 0 755\n56789");
    assert!(!project.up().contains("Uploaded"));

    project.sh("printf own >/site/both; printf own >/site/created");
    for name in ["site/edited", "site/both", "app.conf"] {
        project.write(name, "22");
    }
    fs::remove_file(project.path("site/removed")).unwrap();
    let messages = project.up();
    assert!(messages.contains("site\" (2 changes)"), "{messages}");
    assert!(messages.contains("keeping a container's version of"), "{messages}");
    let script = "cd /site; echo *; cat edited both created /etc/app.conf";
    assert_eq!(project.sh(script), "both created edited large sub\n22ownown22");
    assert!(!project.path("site/created").exists());
}

fn watch(cluster: &Cluster) {
    let rules = json!([
        {"action": "sync", "path": "src", "target": "/app", "ignore": ["*.log"], "initial_sync": true},
        {"action": "sync+restart", "path": "app.conf", "target": "/etc/app.conf"},
        {"action": "sync+exec", "path": "list", "target": "/list", "exec": {"command": "cp /list /copied"}},
    ]);
    let service = json!({"volumes": ["./site:/site"], "develop": {"watch": rules}});
    let project = Project::new(cluster, "watch", "upload", service);
    for name in ["src/first", "src/old/file", "app.conf", "list", "site/page"] {
        project.write(name, "1");
    }
    let log = File::create(project.path("log")).unwrap();
    let _watch =
        KillOnDrop(project.command(&["watch"]).stdout(Stdio::null()).stderr(log).spawn().unwrap());
    let messages = || fs::read_to_string(project.path("log")).unwrap();
    let expect = |script: &str, expected: &str| {
        eventually(&format!("`{script}` prints {expected:?}"), 60, || {
            assert!(!messages().contains("error"), "{}", messages());
            (messages().contains("Watch enabled") && project.sh(script) == expected).then_some(())
        });
    };
    expect("cat /app/first /site/page; rm /bin/tar", "11");

    for name in ["src/debug.log", "src/new/file", "list", "site/page"] {
        project.write(name, "2");
    }
    fs::remove_dir_all(project.path("src/old")).unwrap();
    expect("echo /app/*; cat /app/new/file /copied /site/page", "/app/first /app/new\n222");

    // The service has no restart policy. Its next start must see the file, and keep the earlier changes.
    project.write("app.conf", "3");
    expect("cat /tmp/starts /app/new/file /copied", "322");

    // A container that has exited is replaced, and gets all files again.
    let pod = |path: &str| cluster.get(&["-n", project.name, "pods"], path);
    project.write("app.conf", "bad");
    eventually("the container has failed", 60, || {
        pod("{.items[*].status.conditions[*].reason}")
            .split(' ')
            .any(|reason| reason == "Failed")
            .then_some(())
    });
    project.write("app.conf", "5");
    expect("cat /tmp/starts /app/new/file", "52");
}
