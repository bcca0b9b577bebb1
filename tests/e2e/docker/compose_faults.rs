//! Compose commands while a node is dead, and after an interrupt.

use crate::Test;
use crate::cluster::{Cluster, demo_images};
use crate::docker::compose_project::{Project, assert_has};
use crate::outages::lost_nodes::KilledNode;
use crate::run::{eventually, run};
use rkube_api::claims::SELECTED_NODE;
use serde_json::Value;

pub const TESTS: &[Test] = &[
    ("commands leave a dead node's pods behind, unless they have data", dead_node),
    ("the failure of the node that pulls images does not change a service's version", moved_tag),
    ("an interrupted up creates the containers that it has removed", interrupt),
    ("a running container stays if its successor could not start", unstartable),
];

fn file(web: &str, cache: &str) -> String {
    format!(
        "services:
  web: {{<<: *server, restart: always, scale: 3, environment: {{GREETING: {web}}}}}
  cache: {{<<: *server, restart: always, volumes: [/data], environment: {{GREETING: {cache}}}}}
  job: {{<<: *server, scale: 3}}"
    )
}

fn dead_node(cluster: &Cluster) {
    let project = Project::new(cluster, "dead-node", &file("one", "one"));
    project.progress("up --wait");
    let of_service = |service: &str| {
        Vec::from_iter(project.containers().into_iter().filter(|c| c["Service"] == service))
    };
    let node = of_service("cache")[0]["Node"].as_str().unwrap().to_owned();
    let is_there = |container: &Value| container["Node"] == node;
    assert!(of_service("web").iter().any(is_there) && of_service("job").iter().any(is_there));
    cluster.node("kill", &node);
    let _killed = KilledNode { cluster, node: node.clone() };

    // The control plane has not noticed the failure yet, so the scheduler might still choose the node for a volume.
    cluster.apply(&format!(
        "{{apiVersion: v1, kind: PersistentVolumeClaim, spec: {{accessModes: [ReadWriteOnce], resources: {{requests: \
         {{storage: 1Mi}}}}}}, metadata: {{name: late, namespace: dead-node, annotations: {{{SELECTED_NODE}: {node}}}}}}}"
    ));
    project.write(&file("two", "one"));
    assert_has(&project.progress("up -d web"), &["Left behind", "Recreated"]);
    assert_eq!(project.sh("web", "echo $GREETING"), "two\n");
    let jobs = of_service("job");
    let stranded = jobs.iter().find(|container| is_there(container)).unwrap();
    assert_ne!(stranded["State"], "running");

    let running = project.compose("ps -q web").ok();
    project.write(&file("three", "two"));
    let cause = format!("its node {node} is unreachable, and it may still write to /data");
    for command in ["up -d web cache", "up -d --dry-run web cache"] {
        assert_has(&project.compose(command).fails(), &[&cause, "`up -V`"]);
    }
    assert_eq!(project.compose("ps -q web").ok(), running, "nothing has changed");
    let why = || cluster.rkubectl(&["-n", "dead-node", "why", "deploy/cache"]).stdout;
    eventually("the volume's name", 60, || why().contains("volume cache:/data").then_some(()));
    project.progress("up -d -V cache");
    assert_eq!(project.sh("cache", "echo $GREETING"), "two\n");
    eventually("the claim's release from the node", 90, || {
        let path = format!("{{.metadata.annotations.{}}}", SELECTED_NODE.replace('.', "\\."));
        (cluster.get(&["-n", "dead-node", "pvc/late"], &path) != node).then_some(())
    });
    cluster.rkubectl(&["-n", "dead-node", "delete", "pvc/late"]).ok();
    project.progress("down -v");
    assert_eq!(project.names("pod,deployment,job,persistentvolumeclaim"), "");
}

fn moved_tag(cluster: &Cluster) {
    let gateway = cluster.get(&["endpointslice", "kubernetes"], "{.endpoints[0].addresses[0]}");
    let push = |version: u8| {
        let source = format!("oci:{}/web_{version}", demo_images().display());
        let target = format!("docker://{gateway}:5000/moving:1");
        run("skopeo", &["copy", "-q", "--dest-tls-verify=false", &source, &target]).ok();
    };
    let by_age = r#"{range .items[*]}{.metadata.creationTimestamp} {.metadata.name}{"\n"}{end}"#;
    let nodes = cluster.get(&["nodes"], by_age);
    let (_, oldest) = nodes.lines().min().unwrap().split_once(' ').unwrap();
    let file = format!(
        "services: {{web: {{image: 'registry.rkube.local/moving:1', stop_grace_period: 0s, \
         deploy: {{placement: {{constraints: ['node.hostname != {oldest}']}}}}}}}}"
    );
    let project = Project::new(cluster, "moved-tag", &file);
    let image =
        || cluster.get(&["-n", "moved-tag", "pods"], "{.items[*].spec.containers[0].image}");
    push(1);
    project.progress("up -d");
    let first = image();
    push(2);

    cluster.node("kill", oldest);
    let _killed = KilledNode { cluster, node: oldest.into() };
    assert_has(&project.progress("up -d"), &["web-1 Running"]);
    assert_eq!(image(), first);
    assert_has(&project.progress("up -d --pull always"), &["Recreated"]);
    assert_ne!(image(), first);
    project.progress("down");
}

fn interrupt(cluster: &Cluster) {
    let file = |greeting: &str| {
        let command = "trap \"touch /stopping\" TERM; until [ -e /end ]; do sleep 0.1; done";
        format!(
            "services: {{web: {{<<: *once, command: ['{command}'], stop_grace_period: 90s, \
             environment: {{GREETING: {greeting}}}}}}}"
        )
    };
    let project = Project::new(cluster, "interrupt", &file("one"));
    project.progress("up --wait");
    let pod = project.compose("ps --format {{.Pod}}").ok();
    let in_old = |script| {
        cluster.rkubectl(&["-n", "interrupt", "exec", pod.trim(), "--", "sh", "-c", script])
    };
    project.write(&file("two"));
    let log = project.dir.path().join("log");
    let mut up = project.command(&["up", "-d"]);
    let mut up = up.stderr(std::fs::File::create(&log).unwrap()).spawn().unwrap();
    eventually("the stop signal", 60, || (in_old("test -e /stopping").code == 0).then_some(()));
    run("kill", &["-INT", &up.id().to_string()]).ok();
    eventually("the interrupt", 60, || {
        std::fs::read_to_string(&log).unwrap().contains("Ctrl+C again").then_some(())
    });
    in_old("touch /end");
    assert_eq!(up.wait().unwrap().code(), Some(130));
    eventually("the new container", 60, || {
        project.compose("ps").ok().contains("Up ").then_some(())
    });
    assert_eq!(project.sh("web", "echo $GREETING"), "two\n");
    project.progress("down -t 0");
}

fn unstartable(cluster: &Cluster) {
    let file = |keys: &str| {
        format!(
            "volumes: {{data: {{}}}}\nservices: {{db: {{<<: *server, volumes: ['data:/data'], {keys}}}}}"
        )
    };
    let project = Project::new(cluster, "unstartable", &file(""));
    project.progress("up --wait");
    let running = || project.compose("ps --format {{.ID}},{{.State}}").ok();
    let before = running();
    let assert_rejected = |keys: &str, cause: &str| {
        project.write(&file(keys));
        for command in ["up -d --dry-run", "up -d"] {
            assert_has(&project.compose(command).fails(), &["nothing was changed", cause]);
        }
        assert_eq!(running(), before);
    };
    assert_rejected("mem_reservation: 4000g", "Insufficient memory");
    let level = "pod-security.kubernetes.io/enforce=baseline";
    cluster.rkubectl(&["label", "namespace", "unstartable", level]).ok();
    assert_rejected("privileged: true", "violates PodSecurity");
    let node = project.compose("ps --format {{.Node}}").ok();
    cluster.rkubectl(&["cordon", node.trim()]).ok();
    assert_rejected("environment: {GREETING: new}", "unschedulable");
    cluster.rkubectl(&["uncordon", node.trim()]).ok();
    project.write(&file("mem_reservation: 8m"));
    assert_has(&project.progress("up -d"), &["Recreated"]);
    project.progress("down -v");
}
