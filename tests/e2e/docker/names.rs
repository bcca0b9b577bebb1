//! The name of a volume, and a path of a node, mean the same data for every command.

use crate::Test;
use crate::cluster::Cluster;
use crate::docker::compose_project::{Project, RKUBECTL, assert_has};
use crate::run::{CommandOutput, finish};
use std::collections::BTreeSet;
use std::process::Command;

pub const TESTS: &[Test] = &[
    ("a volume's name reaches its data, or the command fails", volumes),
    ("services stay on the node of their paths", paths),
];

/// The arguments of `docker run` that precede a script.
const SHELL: &str = "--entrypoint sh registry.rkube.local/web:1 -c";

/// An administrator whose context has a namespace of its own for Docker's commands. It is deleted on drop.
struct User<'a> {
    home: Project<'a>,
}

impl<'a> User<'a> {
    fn new(cluster: &'a Cluster, namespace: &'static str) -> Self {
        let mut home = Project::new(cluster, namespace, "");
        home.binds = "upload";
        std::fs::copy(cluster.kubeconfig(), home.dir.path().join("kubeconfig")).unwrap();
        let user = User { home };
        user.sh(&format!("k config set-context --current --namespace {namespace}")).ok();
        user
    }

    fn sh(&self, script: &str) -> CommandOutput {
        let functions =
            format!("k() {{ timeout 120 {RKUBECTL} \"$@\"; }}; docker() {{ k docker \"$@\"; }}");
        let mut command = self.home.prepare(Command::new("sh"));
        command.env("KUBECONFIG", self.home.dir.path().join("kubeconfig"));
        finish(command.arg("-ec").arg(format!("{functions}; {script}")), script)
    }
}

fn volumes(cluster: &Cluster) {
    let file = |service: &str| {
        format!(
            "volumes: {{data: {{}}, shared: {{name: names_app}}, early: {{external: true, name: names_early}}}}
services: {{{service}: {{<<: *server, stop_grace_period: 0s, volumes: ['data:/data', 'shared:/shared', 'early:/early']}}}}"
        )
    };
    let user = User::new(cluster, "names-home");
    let project = Project::new(cluster, "names", &file("db"));
    user.sh("docker volume create names_early").ok();
    user.sh(&format!("cd {}; k compose up -d", project.dir.path().display())).ok();
    project.sh("db", "echo precious >/data/f");
    let listed =
        user.sh("docker volume create names_data >&2; docker volume ls -qf name=^names_").ok();
    assert_eq!(listed, "names_app\nnames_data\nnames_early\n");

    let copy = format!(
        "docker run --name copy -v names_data:/d:ro --mount src=names_app,dst=/s {SHELL} 'tee /s/g </d/f'"
    );
    assert_eq!(user.sh(&copy).ok(), "precious\n");
    assert_eq!(project.sh("db", "cat /shared/g"), "precious\n");
    assert_eq!(
        user.sh("docker ps -af volume=names_data --format {{.Names}} | sort; docker logs copy")
            .ok(),
        "copy\nnames-db-1\nprecious\n"
    );
    assert_has(
        &user.sh(&format!("docker run --name copy {SHELL} true")).fails(),
        &["already in use"],
    );
    let elsewhere = format!("k -n names-home docker run -v names_data:/d {SHELL} true");
    assert_has(&user.sh(&elsewhere).fails(), &["in the namespace names (project names)"]);

    let other = Project::new(cluster, "names-other", &file("db"));
    for command in ["up -d", "run --rm db true", "volume create names_app"] {
        assert_has(&other.compose(command).fails(), &["volume names_app", "(project names)"]);
    }
    assert_eq!(other.names("pvc"), "");

    // The user may read two namespaces, and has a context for neither of the others.
    let tenant = "k -n names-home user create names-ann --role=edit >ann
        k -n names create rolebinding ann --clusterrole=edit --user=names-ann >&2
        KUBECONFIG=ann docker volume inspect -f {{.Status.Namespace}} names_data";
    assert_eq!(user.sh(tenant).ok(), "names\n");

    project.write(&file("postgres"));
    assert_has(&project.compose("up -d").fails(), &["the orphan \"db\"", "--remove-orphans"]);
    project.progress("up -d --remove-orphans");
    assert_has(
        &user.sh("docker volume rm names_data").fails(),
        &["in use by the container names-postgres-1"],
    );
    assert_has(&project.progress("down -v"), &["names_data Kept"]);
    user.sh("docker rm copy; docker volume rm names_data names_app names_early").ok();
    assert_eq!(cluster.get(&["pvc", "-n", "names"], "{.items[*].metadata.name}"), "");
}

fn paths(cluster: &Cluster) {
    // The nodes share this machine's files, so the test compares where the containers run.
    let outside = tempfile::tempdir().unwrap();
    let path = outside.path().display();
    let service = |mount: &str, keys: &str| {
        format!(
            "{{<<: *server, restart: always, stop_grace_period: 0s, volumes: ['{path}{mount}'], {keys}}}"
        )
    };
    let file = |keys: &str| {
        format!(
            "services: {{writer: {}, reader: {}}}",
            service("/media:/m", keys),
            service(":/m:ro", "")
        )
    };
    let on =
        |node: &str| format!("deploy: {{placement: {{constraints: [node.hostname == {node}]}}}}");
    let nodes = |project: &Project| {
        let listed = project.compose("ps --format {{.Node}}").ok();
        Vec::from_iter(BTreeSet::from_iter(listed.lines())).join(" ")
    };
    let mut project = Project::new(cluster, "paths", &file(&on("node-2")));
    project.binds = "upload";
    project.progress("up -d");
    assert_eq!(nodes(&project), "node-2");

    // Release 0.3.0 wrote no record.
    cluster.rkubectl(&["-n", "paths", "delete", "configmap", "node-paths.paths"]).ok();
    project.progress("down");
    let user = User::new(cluster, "paths-home");
    let run = format!(
        "docker run --name look -v {path}/media:/m:ro {SHELL} true; docker ps -a --format {{{{.Node}}}}"
    );
    assert_eq!(user.sh(&run).ok(), "node-2\n");
    project.write(&file(&on("node-3")));
    assert_has(&project.compose("up -d").fails(), &["was written on node-2", "--yes"]);
    project.write(&file(""));
    project.progress("up -d");
    assert_eq!(nodes(&project), "node-2");

    let options = format!("volume-opt=o=bind,volume-opt=device={path}/media");
    user.sh(&format!("docker run --rm --mount src=paths_bound,dst=/m,ro,{options} {SHELL} true"))
        .ok();
    let by_name = user.sh(&format!("docker run --rm -v paths_bound:/m {SHELL} true"));
    assert_has(&by_name.fails(), &[&format!("stands for {path}/media")]);

    let drain = ["drain", "node-2", "--pod-selector=compose.rkube.dev/project=paths"];
    let rejected = cluster.rkubectl(&drain);
    let drained = cluster.rkubectl(&[&drain[..], &["--delete-emptydir-data"]].concat());
    let waiting = project.compose("ps -a --format {{.Node}}");
    let moved = project.compose("up -d --yes");
    cluster.rkubectl(&["uncordon", "node-2"]).ok();
    assert_has(&rejected.fails(), &["--delete-emptydir-data", "paths/writer-"]);
    assert!(
        drained.code == 0 && drained.stderr.contains("wait until it returns: paths/writer-"),
        "{drained:?}"
    );
    assert_eq!(waiting.ok().trim(), "", "no container has another node");
    moved.ok();
    let node = nodes(&project);
    assert!(node != "node-2" && !node.contains(' '), "{node}");
    assert_has(&project.progress("up -d"), &["writer-1 Running", "reader-1 Running"]);
}
