//! Builds on a node: the resulting files, the cache, secrets, networks, and what an interrupted build leaves behind.

use crate::Test;
use crate::cluster::{Cluster, demo_images};
use crate::network::pod_network::restart_agent;
use crate::run::{CommandOutput, eventually, finish, run};
use crate::storage::claims::InNamespace;
use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

pub const TESTS: &[Test] = &[
    ("image_has_the_expected_files_on_another_node", files),
    ("buildah_gives_the_expected_files (make test-buildah)", buildah),
    ("only_changed_steps_and_files_are_repeated", cache),
    ("edit_of_a_large_context_replaces_one_layer", large_context),
    ("secrets_reach_no_disk_and_no_output", secrets),
    ("steps_use_the_requested_network", networks),
    ("independent_stages_and_builds_run_concurrently", concurrency),
    ("triggers_of_a_base_image_run_and_files_are_exported", triggers_and_output),
    ("failures_name_their_line", failures),
    ("interrupted_builds_leave_nothing_behind", interruptions),
];

const NODE: &str = "node-2";
const BASE: &str = "registry.rkube.local/web:1";
const DOCKERFILE: &str = include_str!("builds/Dockerfile");
/// A script that describes the files of the image, and its expected output.
const LIST: &str = include_str!("builds/list.sh");
const EXPECTED_FILES: &str = include_str!("builds/expected.txt");
const SECRET: &str = "hunter2-secret";

fn expected_config() -> Value {
    json!({
        "User": "app",
        "Env": ["VERSION=1", "PATH=/bin", "MODE=test"],
        "Entrypoint": ["sleep"],
        "Cmd": ["1000"],
        "WorkingDir": "/out/work",
        "ExposedPorts": {"8080": {}, "9000/udp": {}},
        "Volumes": {"/data": {}},
        "Labels": {"purpose": "test"},
        "StopSignal": "SIGQUIT",
        "Healthcheck": {"Test": ["CMD", "true"], "Interval": 5_000_000_000_u64, "Retries": 2},
    })
}

/// A directory with a `context` and, outside of it, the file `secret`.
struct Project(TempDir);

impl Project {
    /// `script` creates the files of the context.
    fn new(dockerfile: &str, script: &str) -> Self {
        let project = Self(tempfile::tempdir().unwrap());
        fs::create_dir(project.path("context")).unwrap();
        fs::write(project.path("secret"), SECRET).unwrap();
        fs::write(
            project.path("context/Dockerfile"),
            dockerfile.replace("FROM web", &format!("FROM {BASE}")),
        )
        .unwrap();
        project.sh(script);
        project
    }

    /// The project of `builds/Dockerfile`.
    fn with_every_feature() -> Self {
        let script = "mkdir -p dir/sub dir/empty
            echo a > a.txt; echo b > b.txt; echo script > script.sh; echo c > dir/sub/c.txt; echo notes > dir/notes.md
            ln -s ../a.txt dir/link
            chmod -R u=rwX,go=rX .; chmod 750 script.sh dir/sub; chmod 600 b.txt
            tar --create --gzip --owner=11 --group=12 --numeric-owner --file archive.tar.gz dir/sub dir/link";
        Self::new(DOCKERFILE, script)
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn sh(&self, script: &str) {
        finish(Command::new("sh").args(["-ec", script]).current_dir(self.path("context")), "sh")
            .ok();
    }

    fn secret_flag(&self) -> String {
        format!("--secret=id=token,src={}", self.path("secret"))
    }

    fn command(&self, cluster: &Cluster, flags: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_rkubectl"));
        command.args(["build", "--progress=plain", "--node", NODE, &self.secret_flag()]);
        command.args(["--iidfile", &self.path("id"), &self.path("context")]).args(flags);
        command
            .env("KUBECONFIG", cluster.kubeconfig())
            .env("HOME", self.0.path())
            .stdin(Stdio::null());
        command
    }

    fn try_build(&self, cluster: &Cluster, flags: &[&str]) -> CommandOutput {
        finish(&mut self.command(cluster, flags), "rkubectl build")
    }

    /// Returns the image's reference and the progress output.
    #[track_caller]
    fn build(&self, cluster: &Cluster, flags: &[&str]) -> (String, String) {
        let output = self.try_build(cluster, flags);
        let progress = output.stderr.clone();
        (output.ok().trim().to_owned(), progress)
    }

    /// The configuration file of the last build.
    fn image(&self, cluster: &Cluster) -> Value {
        let id = fs::read_to_string(self.path("id")).unwrap();
        serde_json::from_slice(&fs::read(blob(cluster, id.trim())).unwrap()).unwrap()
    }
}

fn agent_dir(cluster: &Cluster) -> PathBuf {
    cluster.data_dir().join("nodes").join(NODE).join("agent")
}

fn blob(cluster: &Cluster, digest: &str) -> PathBuf {
    let blobs = "containerd/root/io.containerd.content.v1.content/blobs";
    agent_dir(cluster).join(blobs).join(digest.replace(':', "/"))
}

/// The blobs of the layers that a build added to the base image.
fn layers(cluster: &Cluster, image: &Value) -> Vec<String> {
    let digests = image["rootfs"]["diff_ids"].as_array().unwrap().iter().skip(1);
    digests.map(|digest| blob(cluster, digest.as_str().unwrap()).display().to_string()).collect()
}

/// The keywords of the steps that were executed instead of being found in the cache.
fn executed(progress: &str) -> Vec<&str> {
    let steps = progress
        .lines()
        .filter_map(|line| line.split_once(" ["))
        .filter(|(number, _)| number.starts_with('#'));
    let executed = steps.filter(|(number, _)| !progress.contains(&format!("{number} CACHED")));
    executed.filter_map(|(_, name)| name.split_once("] ")?.1.split(' ').next()).collect()
}

fn cache_usage(cluster: &Cluster) -> Value {
    let path = format!("/api/v1/nodes/{NODE}/proxy/build/cache");
    serde_json::from_str(&cluster.rkubectl(&["get", "--raw", &path]).ok()).unwrap()
}

fn ctr(cluster: &Cluster, args: &[&str]) -> String {
    let socket = agent_dir(cluster).join("containerd/containerd.sock").display().to_string();
    run("ctr", &[&["--address", &socket, "--namespace", "k8s.io"], args].concat()).ok()
}

/// Runs a script in an image on the node that built it, and on one that has only the layers and none of the snapshots.
fn assert_output_on_two_nodes(cluster: &Cluster, reference: &str, script: &str, expected: &str) {
    let namespace = cluster.namespace(&format!("builds-{}", &reference[reference.len() - 8..]));
    let place = InNamespace { cluster, ns: &namespace.name };
    for node in [NODE, "node-3"] {
        let container =
            json!({"name": "c", "image": reference, "securityContext": {"runAsUser": 0}});
        let spec = json!({"nodeName": node, "terminationGracePeriodSeconds": 0, "containers": [container]});
        place.apply(&[
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": node}, "spec": spec}),
        ]);
    }
    for pod in [NODE, "node-3"] {
        place.runs(pod);
        assert_eq!(place.k(&["exec", pod, "--", "sh", "-c", script]), expected, "{pod}");
    }
}

fn files(cluster: &Cluster) {
    let project = Project::with_every_feature();
    let (reference, _) = project.build(cluster, &[]);
    let image = project.image(cluster);
    assert_eq!(image["config"], expected_config());
    for layer in layers(cluster, &image) {
        let names = run("tar", &["--list", "--file", &layer]).ok();
        let is_mount_point = |name: &&str| {
            ["dev", "proc", "sys", "run", "etc/hosts", "etc/hostname", "etc/resolv.conf"]
                .contains(name)
        };
        assert_eq!(names.lines().find(is_mount_point), None, "{names}");
    }

    assert_output_on_two_nodes(cluster, &reference, LIST, EXPECTED_FILES);

    let (again, progress) = project.build(cluster, &[]);
    assert_eq!((again, executed(&progress)), (reference, vec![]), "{progress}");
}

/// Confirms the expectations of [`files`]. `RKUBE_BUILDAH` is the prefix of conda-forge's buildah and netavark.
fn buildah(_: &Cluster) {
    let prefix = PathBuf::from(std::env::var("RKUBE_BUILDAH").expect("RKUBE_BUILDAH"));
    let project = Project::with_every_feature();
    let buildah = |words: &str, args: &[&str]| {
        let mut command = Command::new(prefix.join("bin/buildah"));
        command.env("CONTAINERS_HELPER_BINARY_DIR", prefix.join("lib/podman"));
        command.args([
            "--root",
            &project.path("root"),
            "--runroot",
            &project.path("run"),
            "--storage-driver=vfs",
        ]);
        finish(command.args(words.split(' ')).args(args), "buildah").ok()
    };
    // buildah's default limits need CAP_SYS_RESOURCE.
    let flags = "--isolation=chroot --pull=never --ulimit=nofile=1024 --ulimit=nproc=1024";
    let base =
        buildah("pull --quiet", &[&format!("oci:{}", demo_images().join("web_1").display())]);
    buildah("tag", &[base.trim(), BASE]);
    let build = format!("build {flags} --layers --format=docker --identity-label=false --tag=out");
    buildah(&build, &[&project.secret_flag(), &project.path("context")]);
    let container = buildah(&format!("from {flags} out"), &[]);
    let files = buildah("run --isolation=chroot --user=0", &[container.trim(), "sh", "-c", LIST]);
    assert_eq!(files, EXPECTED_FILES);
    let image: Value = serde_json::from_str(&buildah("inspect --type=image out", &[])).unwrap();
    for (field, expected) in expected_config().as_object().unwrap() {
        assert_eq!(&image["Docker"]["config"][field], expected, "{field}");
    }
}

fn cache(cluster: &Cluster) {
    let dockerfile = "FROM web AS build
        COPY dependencies /
        RUN --mount=type=cache,target=/cache echo >> /cache/runs && echo run $(wc -l < /cache/runs)
        COPY source /source
        FROM web
        COPY --from=build /dependencies /copy";
    let project = Project::new(
        dockerfile,
        "mkdir source; echo one > dependencies; echo a > source/a; echo b > source/b",
    );
    let build = |flags: &[&str], steps: &[&str], expected: &str| {
        let (reference, progress) = project.build(cluster, flags);
        assert!(executed(&progress) == steps && progress.contains(expected), "{progress}");
        (reference, progress)
    };
    let all = ["COPY", "RUN", "COPY", "COPY"];
    let (first, _) = build(&[], &all, " run 1\n");
    project.sh("touch -d 2001-01-01 dependencies source/a; echo unused > other");
    let (unchanged, progress) = build(&[], &[], "");
    assert!(unchanged == first && !progress.contains("upload"), "{progress}");
    // The last stage reads no file that changed.
    project.sh("echo edited > source/a");
    assert_eq!(build(&[], &["COPY"], "upload 1 file ").0, first);
    build(&["--no-cache"], &all, " run 2\n");

    let usage = cache_usage(cluster);
    assert!(
        ["layers", "files", "mounts"].iter().all(|kind| usage[kind]["bytes"].as_u64() > Some(0)),
        "{usage}"
    );
    cluster.rkubectl(&["builder", "prune", "--node", NODE]).ok();
    let usage = cache_usage(cluster);
    assert!(["layers", "files", "mounts"].iter().all(|kind| usage[kind]["count"] == 0), "{usage}");
    eventually("no lease is left", 30, || {
        (!ctr(cluster, &["leases", "list"]).contains("rkube-build-")).then_some(())
    });
    build(&[], &all, " run 1\n");
}

fn large_context(cluster: &Cluster) {
    let script = "mkdir -p source/a source/b; chmod 750 source/a
        for n in $(seq 10 49); do for d in a b; do echo $n >source/$d/$n; truncate -s 1M source/$d/$n; done; done
        echo retracted >source/a/00; touch -d @1000 source/b";
    let project = Project::new("FROM web\nCOPY --chown=7:8 source /new/app", script);
    project.build(cluster, &[]);
    let before = layers(cluster, &project.image(cluster));
    project.sh("echo edited >source/a/00");
    let (reference, _) = project.build(cluster, &[]);
    let after = layers(cluster, &project.image(cluster));
    assert!(
        after.len() == 8 && after[0] != before[0] && after[1..] == before[1..],
        "{before:?} {after:?}"
    );
    assert_eq!(finish(Command::new("grep").arg("retracted").args(&after), "grep").code, 1);
    assert!(executed(&project.build(cluster, &[]).1).is_empty());

    let list = "md5sum */* | md5sum; stat -c %a a; stat -c %Y b";
    let on_host = format!("cd {}; {list}; echo 7:8", project.path("context/source"));
    let in_pod = format!("cd /new/app; {list}; stat -c %u:%g . * */* | uniq");
    assert_output_on_two_nodes(cluster, &reference, &in_pod, &run("sh", &["-c", &on_host]).ok());
}

fn secrets(cluster: &Cluster) {
    let dockerfile = "FROM web
RUN --mount=type=secret,id=token --mount=type=secret,id=token,env=TOKEN <<EOF
#!/bin/sh -e
echo \"file $(cat /run/secrets/token), variable $TOKEN, length ${#TOKEN}\"
touch /done
EOF";
    let project = Project::new(dockerfile, "");
    let (reference, progress) = project.build(cluster, &[]);
    assert!(progress.contains(" file ****, variable ****, length 14\n"), "{progress}");
    let stores = "build logs containerd/root/io.containerd.metadata.v1.bolt containerd/root/io.containerd.grpc.v1.cri";
    let mut grep = Command::new("grep");
    grep.args(["-rl", "--devices=skip", "--exclude-dir=work", SECRET]).args(stores.split(' '));
    grep.args(layers(cluster, &project.image(cluster))).arg(cluster.data_dir().join("logs"));
    assert_eq!(finish(grep.current_dir(agent_dir(cluster)), "grep").stdout, "");
    fs::write(project.path("secret"), "another").unwrap();
    assert_eq!(project.build(cluster, &[]).0, reference, "a secret is not part of a cache key");
}

/// Serves `/file`, to which `/moved` redirects, until the process ends. Returns the port.
fn serve_download() -> u16 {
    let listener = TcpListener::bind("0.0.0.0:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = Vec::from_iter(lines.take_while(|line| !line.is_empty())).concat();
            let response = match head.split(' ').nth(1) {
                Some("/moved") => "302 Found\r\nLocation: /file\r\nContent-Length: 0\r\n\r\n",
                Some("/file") => "200 OK\r\nContent-Length: 8\r\n\r\ndownload",
                _ => "404 Not Found\r\nContent-Length: 0\r\n\r\n",
            };
            let _ = write!(stream, "HTTP/1.1 {response}");
        }
    });
    port
}

fn networks(cluster: &Cluster) {
    let host = cluster.get(&["endpointslice", "kubernetes"], "{.endpoints[0].addresses[0]}");
    let server = format!("http://{host}:{}", serve_download());
    let dockerfile = format!(
        "FROM web
        ADD {server}/moved /
        RUN echo $(cat /moved) $(stat -c %a /moved) $(wget -qO- {server}/file) $(grep extra /etc/hosts)
        RUN nslookup -type=a kubernetes.default.svc.cluster.local && grep -q Seccomp:.2 /proc/self/status
        RUN --network=none echo only $(ls /sys/class/net | grep -e lo -e eth)
        RUN --network=host echo on $(hostname)"
    );
    let (_, progress) =
        Project::new(&dockerfile, "").build(cluster, &["--add-host=extra:192.0.2.7"]);
    for expected in
        [" download 600 download 192.0.2.7 extra\n", " only lo\n", &format!(" on {NODE}\n")]
    {
        assert!(progress.contains(expected), "{expected}: {progress}");
    }
    let checksum = format!("--checksum=sha256:{}", "0".repeat(64));
    for (add, expected) in
        [(format!("{server}/absent"), "404"), (format!("{checksum} {server}/file"), "instead of")]
    {
        let error =
            Project::new(&format!("FROM scratch\nADD {add} /"), "").try_build(cluster, &[]).fails();
        assert!(
            error.contains("Dockerfile:2: failed to download") && error.contains(expected),
            "{error}"
        );
    }
}

fn concurrency(cluster: &Cluster) {
    // Each stage waits until the other one runs.
    let stage = |own: &str, other: &str| {
        format!(
            "FROM web AS {own}
            RUN --mount=type=cache,target=/shared touch /shared/{own} /{own} \
                && timeout 60 sh -c 'until [ -e /shared/{other} ]; do sleep 0.05; done'\n"
        )
    };
    let dockerfile = stage("left", "right") + &stage("right", "left") + "COPY --from=left /left /";
    let build = || Project::new(&dockerfile, "").build(cluster, &[]);
    let (first, second) = std::thread::scope(|scope| {
        let first = scope.spawn(build);
        let second = build();
        (first.join().unwrap(), second)
    });
    assert_eq!(first.0, second.0);
    assert_eq!(executed(&first.1).len() + executed(&second.1).len(), 3, "{first:?} {second:?}");
}

fn triggers_and_output(cluster: &Cluster) {
    let base = Project::new(
        "FROM web\nUSER 0\nONBUILD COPY source /app/\nONBUILD RUN ln -s source /app/link",
        "",
    );
    base.build(cluster, &["-t", "onbuild-base"]);
    let dockerfile = "FROM onbuild-base AS built\nFROM scratch\nCOPY --from=built /app /";
    let project = Project::new(dockerfile, "echo text > source");
    let (reference, _) = project.build(cluster, &["--output", &project.path("out")]);
    assert_eq!(reference, "");
    assert_eq!(fs::read_to_string(project.path("out/link")).unwrap(), "text\n");
    project.build(cluster, &["-o", &format!("type=tar,dest={}", project.path("out.tar"))]);
    project.sh("test \"$(tar -tf ../out.tar | xargs)\" = 'link source'");
}

fn failures(cluster: &Cluster) {
    for (instructions, expected) in [
        (
            "RUN echo why >&2; exit 3",
            &["why\n", "Dockerfile:2: the command failed with exit code 3"][..],
        ),
        ("RUN [\"absent\"]", &["Dockerfile:2: failed to start the command"]),
        ("RUN touch /etc/.wh.passwd", &["Dockerfile:2: an image cannot contain \".wh.passwd\""]),
        (
            "USER absent\nRUN true",
            &["Dockerfile:3: the image's /etc/passwd has no user \"absent\""],
        ),
        ("RUN false\nCOPY link /", &["Dockerfile:3: \"/link\": not found"]),
    ] {
        let project = Project::new(&format!("FROM web\n{instructions}"), "ln -s ../secret link");
        let error = project.try_build(cluster, &[]).fails();
        assert!(expected.iter().all(|text| error.contains(text)), "{error}");
    }
    for route in ["build", "build/files", "build/export"] {
        let error = cluster
            .rkubectl(&["get", "--raw", &format!("/api/v1/nodes/{NODE}/proxy/{route}")])
            .fails();
        assert!(error.contains("not allow"), "{error}");
    }
}

fn interruptions(cluster: &Cluster) {
    let dockerfile = "FROM web\nWORKDIR /kept\nRUN --mount=type=secret,id=token exec sleep 86398";
    let project = Project::new(dockerfile, "");
    let is_running = || run("pgrep", &["-f", "^sleep 86398"]).code == 0;
    let start = || -> Child {
        let client = project.command(cluster, &[]).stderr(Stdio::null()).spawn().unwrap();
        eventually("the command runs", 60, || is_running().then_some(()));
        client
    };
    let has_entry = |directory: &Path, part: &str| {
        fs::read_dir(directory)
            .unwrap()
            .any(|entry| entry.unwrap().file_name().to_string_lossy().contains(part))
    };
    let is_clean = || {
        let entries = [("build/work", ""), ("pods", "builder-"), ("logs", "builder-")];
        let has_files =
            entries.iter().any(|(name, part)| has_entry(&agent_dir(cluster).join(name), part));
        let is_clean = !has_files
            && !is_running()
            && !ctr(cluster, &["snapshots", "list"]).contains("rkube-build-");
        is_clean.then_some(())
    };

    let mut client = start();
    client.kill().unwrap();
    client.wait().unwrap();
    eventually("the client's disconnect cancels the build", 60, is_clean);

    let mut client = start();
    restart_agent(cluster, NODE);
    assert!(!client.wait().unwrap().success());
    eventually("the next agent removes the build", 90, is_clean);
    let (_, progress) = Project::new("FROM web\nWORKDIR /kept", "").build(cluster, &[]);
    assert!(executed(&progress).is_empty(), "the cache survives a restart: {progress}");
}
