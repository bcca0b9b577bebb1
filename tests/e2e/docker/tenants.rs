//! A user with only the role `edit` builds and deploys, and reaches nothing outside the namespace.

use super::compose::{copy_of_guestbook, fetch};
use super::compose_project::assert_has;
use crate::Test;
use crate::cluster::{Cluster, Namespace};
use crate::network::pod_network::restart_agent;
use crate::run::{CommandOutput, eventually, finish};
use rkube_testing::process::KillOnDrop;
use serde_json::{Value, json};
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;

pub const TESTS: &[Test] = &[
    ("editor_deploys_the_guestbook_from_another_machine", guestbook),
    ("images_caches_and_volumes_of_another_namespace_are_out_of_reach", isolation),
    ("pod_security_network_policies_and_quota_apply_to_a_build", confinement),
    ("git_push_deploys_and_prune_removes_the_unused_builds", git_push),
    ("editor_returns_to_an_earlier_release_without_its_files", rollback),
    ("docker_commands_use_the_images_of_the_namespace", docker_commands),
];

const RKUBECTL: &str = env!("CARGO_BIN_EXE_rkubectl");
const BASE: &str = "registry.rkube.local/web:1";

const NO_TOP: &str = r#"
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: no-top}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CONNECT], resources: [pods/exec]}]
  validations: [{expression: "object.command != ['rkube:top']"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: no-top}
spec: {policyName: no-top, validationActions: [Deny]}
"#;

/// A namespace at the level `baseline`, and a user of the same name who may edit it.
struct Tenant<'a> {
    cluster: &'a Cluster,
    name: &'a str,
    dir: tempfile::TempDir,
    _namespace: Namespace<'a>,
}

impl<'a> Tenant<'a> {
    fn new(cluster: &'a Cluster, name: &'a str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let tenant = Self { cluster, name, dir, _namespace: cluster.namespace(name) };
        tenant.enforce("baseline");
        let kubeconfig = tenant.administrator(&["user", "create", name, "--role=edit"]).ok();
        tenant.write("kubeconfig", &kubeconfig);
        cluster.await_field(30, &["-n", name, "sa"], "{.items[*].metadata.name}", "default");
        tenant
    }

    fn enforce(&self, level: &str) {
        let label = format!("pod-security.kubernetes.io/enforce={level}");
        self.administrator(&["label", "--overwrite", "namespace", self.name, &label]).ok();
    }

    fn administrator(&self, args: &[&str]) -> CommandOutput {
        self.cluster.rkubectl(&[&["-n", self.name], args].concat())
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        path
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.dir.path()).env("KUBECONFIG", self.dir.path().join("kubeconfig"));
        command
    }

    fn rkubectl(&self, args: &[&str]) -> CommandOutput {
        finish(self.command(RKUBECTL).args(args), "rkubectl")
    }

    /// Starts rkubectl, and waits until it has printed a line with this ending.
    fn start(&self, args: &[&str], ending: &str) -> KillOnDrop {
        let path = self.write("log", "");
        let log = std::fs::File::create(&path).unwrap();
        let mut command = self.command(RKUBECTL);
        command.args(args).stdout(log.try_clone().unwrap()).stderr(log);
        let child = KillOnDrop(command.spawn().unwrap());
        eventually(&format!("rkubectl prints {ending:?}"), 60, || {
            let text = std::fs::read_to_string(&path).unwrap();
            text.lines().any(|line| line.ends_with(ending)).then_some(())
        });
        child
    }

    fn build(&self, dockerfile: &str, flags: &[&str]) -> CommandOutput {
        let file = tempfile::NamedTempFile::new_in(self.dir.path()).unwrap();
        std::fs::write(&file, dockerfile).unwrap();
        let file = file.path().to_str().unwrap();
        self.rkubectl(&[&["build", "--progress=plain", "-f", file, "."], flags].concat())
    }

    fn apply(&self, object: &Value) {
        self.write("object.json", &object.to_string());
        self.rkubectl(&["apply", "-f", "object.json"]).ok();
    }

    /// The output of `cat /owner` in a pod on `node`, or the reason for which its container cannot start.
    fn owner_of(&self, image: &str, node: &str) -> String {
        let container = json!({"name": "c", "image": image, "imagePullPolicy": "Never", "command": ["cat", "/owner"]});
        self.output_of(
            &json!({"nodeName": node, "restartPolicy": "Never", "containers": [container]}),
        )
    }

    fn output_of(&self, spec: &Value) -> String {
        self.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "owner"}, "spec": spec}));
        let state = "{.status.containerStatuses[0].state.*.reason}";
        let result = eventually("the pod ends or fails to start", 60, || {
            match self.cluster.get(&["-n", self.name, "pod", "owner"], state).as_str() {
                "" | "ContainerCreating" => None,
                "Completed" => Some(self.rkubectl(&["logs", "owner"]).ok().trim().to_owned()),
                reason => Some(reason.to_owned()),
            }
        });
        self.rkubectl(&["delete", "pod", "owner", "--force"]).ok();
        result
    }

    /// Sends a request to a route for tenants.
    fn request(&self, verb: &str, route: &str, body: &Value) -> CommandOutput {
        self.write("body.json", &body.to_string());
        let path = format!("/rkube/v1/namespaces/{}/{route}", self.name);
        let file: &[&str] = if body.is_null() { &[] } else { &["-f", "body.json"] };
        self.rkubectl(&[&[verb, "--raw", &path], file].concat())
    }

    fn catalog(&self) -> Value {
        let map: Value =
            serde_json::from_str(&self.request("get", "catalog", &Value::Null).ok()).unwrap();
        serde_json::from_str(map["data"]["catalog.v1.json"].as_str().unwrap_or("{}")).unwrap()
    }

    fn await_no_build_pod(&self) {
        let pods = ["-n", self.name, "pods", "-l", "rkube.dev/build"];
        self.cluster.await_field(30, &pods, "{.items[*].metadata.name}", "");
    }
}

impl Drop for Tenant<'_> {
    fn drop(&mut self) {
        self.cluster.rkubectl(&["user", "revoke", self.name]);
    }
}

fn guestbook(cluster: &Cluster) {
    let tenant = Tenant::new(cluster, "guests");
    let copy = copy_of_guestbook();
    let dir = copy.path().join("guestbook");
    let file = dir.join("compose.yaml");
    let text = std::fs::read_to_string(&file).unwrap().replace("8080:8080", "8087:8080");
    let watch = "    develop: {watch: [{action: sync+restart, path: ./synced, target: /synced}]}\n    init:";
    std::fs::write(&file, text.replace("    init:", watch)).unwrap();
    std::fs::create_dir(dir.join("synced")).unwrap();
    let project = ["compose", "-p", tenant.name, "-f", file.to_str().unwrap()];
    let compose = |args: &[&str]| tenant.rkubectl(&[&project, args].concat());

    let up = compose(&["up", "--build", "--wait"]);
    assert!(
        up.stderr.contains("Bind mounts are copies") && !up.stderr.contains("Warning"),
        "{up:?}"
    );
    up.ok();
    tenant.await_no_build_pod();
    assert_eq!(fetch("http://localhost:8087/"), "Hello, visitor 1\n");
    let pods = || cluster.get(&["-n", tenant.name, "pods"], "{.items[*].metadata.uid}");
    let before = pods();
    std::fs::write(dir.join("public/about.txt"), "edited").unwrap();
    compose(&["up", "--build", "--wait"]).ok();
    assert_eq!(fetch("http://localhost:8087/public/about.txt"), "edited");
    assert_eq!(pods(), before, "the images have not changed");

    assert!(compose(&["top", "web"]).ok().contains("httpd -f"));
    compose(&["kill", "-s", "WINCH", "web"]).ok();
    compose(&["cp", "web:/www/public/about.txt", "about.txt"]).ok();
    assert_eq!(std::fs::read_to_string(tenant.dir.path().join("about.txt")).unwrap(), "edited");

    let watch = tenant.start(&[&project[..], &["watch", "--no-up"]].concat(), "Watch enabled");
    std::fs::write(dir.join("synced/file"), "synced").unwrap();
    let web = ["-n", tenant.name, "pods", "-l", "compose.rkube.dev/service=web"];
    eventually("the file is synced and the container restarted", 60, || {
        let restarts = cluster.get(&web, "{.items[0].status.containerStatuses[0].restartCount}");
        let content = compose(&["exec", "-T", "web", "cat", "/synced/file"]).stdout;
        (restarts != "0" && content == "synced").then_some(())
    });
    drop(watch);
    compose(&["down", "-v", "--rmi", "local"]).ok();
    assert_eq!(tenant.catalog()["names"], json!({}));

    // An image that the user cannot pull is left to the pods, which may have a pull secret.
    std::fs::write(&file, "services: {web: {image: 'registry.rkube.local/private:1'}}").unwrap();
    let created = compose(&["create"]);
    assert!(created.stderr.contains("HEALTHCHECK and VOLUME are unknown"), "{created:?}");
}

fn isolation(cluster: &Cluster) {
    let [ann, bob] = ["ann-builds", "bob-builds"].map(|name| Tenant::new(cluster, name));
    let node = cluster.get(&["nodes"], "{.items[0].metadata.name}");
    let flags = ["-t", "owned", "--node", &node, "--iidfile", "id"];
    let dockerfile = format!(
        "FROM {BASE}\nCOPY data /\nRUN --mount=type=cache,target=/cache echo found: $(ls /cache). && touch /cache/$(hostname)\n\
         ARG OWNER\nRUN echo $OWNER >/owner\n"
    );
    let build = |tenant: &Tenant, owner: &str| {
        tenant.write("data", "the same in both namespaces");
        tenant
            .build(&dockerfile, &[&flags[..], &["--build-arg", &format!("OWNER={owner}")]].concat())
    };
    let reference = build(&ann, "ann").ok().trim().to_owned();
    let digest = reference.split_once('@').unwrap().1;
    let id = std::fs::read_to_string(ann.dir.path().join("id")).unwrap();
    let is_cold = |output: &CommandOutput| {
        output.stderr.contains("found: .") && output.stderr.contains("upload")
    };
    restart_agent(cluster, &node);
    let livez = format!("nodes/{node}/livez");
    eventually("the agent responds", 30, || {
        (ann.request("get", &livez, &Value::Null).code == 0).then_some(())
    });
    let cached = build(&ann, "ann");
    assert_eq!(cached.stdout.trim(), reference);
    assert!(!cached.stderr.contains("found: .") && !cached.stderr.contains("upload"), "{cached:?}");
    assert_eq!(ann.catalog()["images"][digest]["nodes"].as_array().unwrap().len(), 2);

    let images =
        |tenant: &Tenant| tenant.request("get", &format!("nodes/{node}/images"), &Value::Null).ok();
    assert!(images(&ann).contains("/owned:latest") && !images(&bob).contains("/owned:latest"));

    // Neither a name, a digest nor an ID leads to the image.
    assert_eq!(bob.owner_of("owned", &node), "ErrImageNeverPull");
    assert_eq!(bob.owner_of(&id, &node), "ErrImageNeverPull");
    assert_eq!(bob.owner_of(&id["sha256:".len()..][..12], &node), "ErrImageNeverPull");
    assert_ne!(bob.owner_of(&reference, &node), "ann");
    assert!(bob.build(&format!("FROM {reference}"), &[]).fails().contains("not among"));
    let mut stolen: Value =
        serde_json::from_str(&bob.request("get", "catalog", &Value::Null).ok()).unwrap();
    stolen["data"] = json!({"catalog.v1.json": ann.catalog().to_string()});
    assert!(
        bob.request("replace", "catalog", &stolen).fails().contains("not built in this namespace")
    );
    let export = bob.request("create", &format!("nodes/{node}/build/export"), &json!([id]));
    assert!(export.fails().contains("Forbidden"));

    // The same name and the same steps give another image, from another cache.
    let other = build(&bob, "bob");
    assert!(is_cold(&other), "{other:?}");
    bob.rkubectl(&["builder", "prune"]).ok();
    assert!(!build(&ann, "ann").stderr.contains("found: ."));
    for node in cluster.get(&["nodes"], "{.items[*].metadata.name}").split(' ').step_by(2) {
        assert_eq!([&ann, &bob].map(|tenant| tenant.owner_of("owned", node)), ["ann", "bob"]);
    }
    let container = json!({"name": "c", "image": BASE, "command": ["cat", "/image/owner"],
        "volumeMounts": [{"name": "image", "mountPath": "/image"}]});
    let volume = json!({"name": "image", "image": {"reference": "owned"}});
    assert_eq!(
        bob.output_of(
            &json!({"restartPolicy": "Never", "containers": [container], "volumes": [volume]})
        ),
        "bob"
    );
    ann.build("FROM owned AS base\nFROM scratch\nCOPY --from=base /owner /\n", &["-o", "out"]).ok();
    assert_eq!(std::fs::read_to_string(ann.dir.path().join("out/owner")).unwrap(), "ann\n");

    ann.write(
        "compose.yaml",
        &format!(
            "services: {{web: {{image: {BASE}, volumes: [./out:/out], stop_grace_period: 0s}}}}"
        ),
    );
    ann.rkubectl(&["compose", "-p", ann.name, "up", "--wait"]).ok();
    let claim = "{.items[0].metadata.annotations.volume\\.kubernetes\\.io/selected-node} {.items[0].spec.volumeName}";
    let claim = cluster.get(&["-n", ann.name, "pvc"], claim);
    let (host, volume) = claim.split_once(' ').unwrap();
    let pod = cluster.get(
        &["-n", ann.name, "pods", "-l", "compose.rkube.dev/service"],
        "{.items[0].metadata.name}",
    );
    for route in [format!("files/volumes/{volume}"), format!("processes/{}/{pod}/web", ann.name)] {
        let route = format!("nodes/{host}/{route}");
        ann.request("get", &route, &Value::Null).ok();
        bob.request("get", &route, &Value::Null).fails();
    }
    for path in [
        format!("/rkube/v1/namespaces/{}/catalog", ann.name),
        format!("/api/v1/nodes/{node}/proxy/pods"),
    ] {
        assert!(bob.rkubectl(&["get", "--raw", &path]).fails().contains("Forbidden"));
    }

    // Admission also limits what a tenant does to the own pods.
    let top = || {
        ann.request("get", &format!("nodes/{host}/processes/{}/{pod}/web", ann.name), &Value::Null)
    };
    let policy = ann.write("policy.yaml", NO_TOP);
    ann.administrator(&["apply", "-f", policy.to_str().unwrap()]).ok();
    eventually("the policy denies top", 30, || top().stderr.contains("no-top").then_some(()));
    ann.administrator(&["delete", "-f", policy.to_str().unwrap()]).ok();
    ann.enforce("restricted");
    assert!(top().fails().contains("violates PodSecurity"));

    let catalogs =
        || cluster.get(&["-n", "kube-system", "configmap", "rkube-shared-images"], "{.data}");
    assert!(catalogs().contains(digest));
    drop(ann);
    eventually("the images of the deleted namespace are dropped", 30, || {
        (!catalogs().contains(digest)).then_some(())
    });
}

/// Serves the text `hello` at an address that pods reach, and returns that address.
fn serve_hello(cluster: &Cluster) -> String {
    let host = cluster.get(&["endpointslice", "kubernetes"], "{.endpoints[0].addresses[0]}");
    let listener = std::net::TcpListener::bind((host, 0)).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = std::io::Read::read(&mut stream, &mut [0; 4096]);
            let _ = stream.write_all(
                b"HTTP/1.1 200 OK\r\ncontent-length: 5\r\nconnection: close\r\n\r\nhello",
            );
        }
    });
    address
}

fn confinement(cluster: &Cluster) {
    let tenant = Tenant::new(cluster, "confined");
    let build =
        |steps: &str, flags: &[&str]| tenant.build(&format!("FROM {BASE}\n{steps}\n"), flags);
    let address = serve_hello(cluster);
    let add = format!("ADD http://{address}/file /");
    let connect = format!("RUN nc -w 2 {} -e true", address.replace(':', " "));
    let tag = "registry.rkube.local/confined:1";
    build(
        &format!("{add}\n{connect} && grep 192.0.2.1.db /etc/hosts"),
        &["--add-host=db:192.0.2.1"],
    )
    .ok();
    build("", &["--push", "-t", tag]).ok();

    assert!(build("RUN true", &["--network=host"]).fails().contains("hostNetwork=true"));
    assert!(
        build("RUN --network=host true", &[]).fails().contains("requires the flag --network=host")
    );
    build("RUN --network=none [ $(ls /sys/class/net | grep -c eth) = 0 ]", &[]).ok();

    tenant.apply(&json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": "closed"}, "spec": {"podSelector": {}, "policyTypes": ["Egress"]}}));
    let denied = "a NetworkPolicy of the namespace may deny it";
    // Each of these waits for a timeout.
    std::thread::scope(|scope| {
        scope.spawn(|| assert!(build(&connect, &[]).fails().contains("failed with exit code")));
        scope.spawn(|| assert!(build(&add, &[]).fails().contains(denied)));
        assert!(build("", &["--push", "-t", tag]).fails().contains(denied));
    });

    tenant.enforce("restricted");
    assert!(build("RUN true", &[]).fails().contains("may not run as root"));
    build("USER 1000\nRUN grep 'CapBnd:.0*$' /proc/self/status && grep 'NoNewPrivs:.1' /proc/self/status", &[]).ok();

    tenant.enforce("baseline");
    tenant.administrator(&["create", "quota", "small", "--hard=limits.memory=100Mi"]).ok();
    let quota = ["-n", tenant.name, "quota", "small"];
    cluster.await_field(30, &quota, "{.status.used.limits\\.memory}", "0");
    assert!(build("RUN true", &[]).fails().contains("exceeded quota"));
    cluster.apply(&json!({"apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "small", "namespace": tenant.name},
        "spec": {"limits": [{"type": "Container", "default": {"memory": "40Mi"}}]}}).to_string());
    assert_has(
        &build("RUN dd if=/dev/zero of=/dev/null bs=80M count=1", &[]).fails(),
        &["out of memory"],
    );

    // The agent deletes the pod of a client that is gone.
    tenant.write("Dockerfile", &format!("FROM {BASE}\nRUN echo started && sleep 600\n"));
    drop(tenant.start(&["build", "."], "started"));
    tenant.await_no_build_pod();
}

/// Installs the hook of the manual.
fn git_push(cluster: &Cluster) {
    let tenant = Tenant::new(cluster, "blog");
    let manual = include_str!("../../../docs/deploy.md");
    let hook = manual.split("```").find(|block| block.contains("#!/bin/sh")).unwrap();
    let hook = Vec::from_iter(hook.lines().skip(1).map(str::trim)).join("\n");
    let home = tenant.dir.path();
    tenant.write("hook", &hook);
    std::fs::copy(home.join("kubeconfig"), home.join("blog.yaml")).unwrap();
    tenant.write(
        "work/compose.yaml",
        "services: {web: {build: ., image: 'blog:${RKUBE_COMMIT}', stop_grace_period: 0s}}",
    );
    let programs = std::path::Path::new(RKUBECTL).parent().unwrap();
    let sh = |script: &str| {
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
        let mut command = tenant.command("sh");
        finish(
            command
                .args(["-ec", script])
                .env("HOME", home)
                .env("PATH", path)
                .env_remove("KUBECONFIG"),
            "sh",
        )
    };
    sh("git init -q --bare blog.git; install hook blog.git/hooks/pre-receive; git init -q -b main work").ok();
    let push = |step: &str| {
        tenant.write(
            "work/Dockerfile",
            &format!("FROM {BASE}\nRUN {step}\nENTRYPOINT [\"sleep\", \"600\"]\n"),
        );
        sh(
            "cd work; git add .; git -c user.name=a -c user.email=a@example.com commit -qm a; git push ../blog.git main",
        )
    };
    let version =
        || tenant.rkubectl(&["compose", "-p", "blog", "exec", "-T", "web", "cat", "/version"]).ok();
    push("echo 1 >/version").ok();
    assert!(push("false").fails().contains("exit code 1"));
    assert_eq!(version(), "1\n");
    push("echo 2 >/version").ok();
    assert_eq!(version(), "2\n");

    tenant.build(&format!("FROM {BASE}\nENV DEPLOYED=never\n"), &["-t", "blog:spare"]).ok();
    assert_eq!(tenant.catalog()["images"].as_object().unwrap().len(), 3);
    let pruned = tenant.rkubectl(&["builder", "prune", "--images"]).ok();
    assert_eq!(pruned.matches("removed docker.io/library/blog:").count(), 1, "{pruned}");
    assert_has(&pruned, &["blog:spare"]);
    let commits =
        tenant.rkubectl(&["compose", "-p", "blog", "releases", "--format={{.Commit}}"]).ok();
    assert_eq!(
        commits,
        sh("cd work; git rev-parse --short HEAD~2; git rev-parse --short HEAD").ok()
    );
    tenant.rkubectl(&["compose", "-p", "blog", "restart"]).ok();
    assert_eq!(version(), "2\n");
}

fn docker_commands(cluster: &Cluster) {
    let tenant = Tenant::new(cluster, "tenant-docker");
    let docker = |args: &[&str]| tenant.rkubectl(&[&["docker"], args].concat());
    let names = || docker(&["images", "app", "--format={{.Repository}}:{{.Tag}}"]).ok();
    tenant.write("Dockerfile", &format!("FROM {BASE}\nRUN echo ann > /owner\n"));
    docker(&["build", "-t", "app", "."]).ok();
    docker(&["tag", "app", "app:2"]).ok();
    assert_eq!(names(), "app:2\napp:latest\n");
    let listed = tenant.administrator(&["docker", "images", "app:2", "--format={{.Tag}}"]).ok();
    assert_eq!(listed, "2\n");

    docker(&["run", "--rm", "-v", "data:/data", "--entrypoint=cp", "app:2", "/owner", "/data"])
        .ok();
    let copied =
        docker(&["run", "--rm", "-v", "data:/data", "--entrypoint=cat", BASE, "/data/owner"]).ok();
    assert_eq!(copied, "ann\n");
    docker(&["volume", "rm", "data"]).ok();

    docker(&["image", "inspect", BASE]).ok();
    let refusal = docker(&["rmi", BASE]).fails();
    assert!(refusal.contains("it belongs to the cluster"), "{refusal}");
    docker(&["rmi", "app", "app:2"]).ok();
    assert_eq!(names(), "");
}

fn rollback(cluster: &Cluster) {
    let tenant = Tenant::new(cluster, "way-back");
    let service = r#"{build: ., entrypoint: [sh, -c, 'echo run $$FLAG; exec sleep 600'], env_file: [flags], stop_grace_period: 0s"#;
    tenant.write(
        "compose.yaml",
        &format!(
            "name: way-back
secrets: {{token: {{file: token}}}}
services:
  worker: {service}, restart: always, secrets: [token]}}
  job: {service}}}"
        ),
    );
    let compose = |line: &str| {
        tenant.rkubectl(&Vec::from_iter(
            ["compose", "-p", "way-back"].into_iter().chain(line.split(' ')),
        ))
    };
    for version in 1..=3 {
        tenant.write("Dockerfile", &format!("FROM {BASE}\nENV IMAGE={version}\n"));
        tenant.write("flags", &format!("FLAG={version}\n"));
        tenant.write("token", &format!("hunter{version}\n"));
        compose("up --build --wait").ok();
    }
    std::fs::remove_file(tenant.dir.path().join("compose.yaml")).unwrap();
    tenant.rkubectl(&["builder", "prune", "--images"]).ok();
    let releases = compose("releases --no-trunc").ok();
    assert_has(&releases, &["way-back", "image", "variable FLAG", "token"]);
    assert!(!releases.contains("hunter"), "{releases}");

    assert_has(
        &compose("rollback --dry-run").ok(),
        &["returns to release 2", "Volumes stay as they are"],
    );
    assert_has(&compose("rollback 1").fails(), &["--yes"]);
    assert_has(&compose("rollback 9 --yes").fails(), &["release 9"]);
    compose("rollback 1 --yes").ok();
    for service in ["worker", "job"] {
        assert_has(&compose(&format!("exec {service} env")).ok(), &["IMAGE=1\n", "FLAG=1\n"]);
    }
    assert_eq!(compose("exec worker cat /run/secrets/token").ok(), "hunter1\n");
    assert_has(&compose("logs --replaced worker").ok(), &["run 2", "run 3"]);
    assert_has(&compose("releases").ok(), &["rollback to 1"]);
    compose("down -v").ok();
}
