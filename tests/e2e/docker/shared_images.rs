//! Built and loaded images reach every node without a registry, survive the loss of a node, and can be pushed.

use crate::Test;
use crate::cluster::{Cluster, Namespace, demo_images};
use crate::docker::private_registry::PrivateRegistry;
use crate::outages::lost_nodes::KilledNode;
use crate::run::{CommandOutput, eventually, finish, run};
use k8s_openapi::api::core::v1::ConfigMap;
use rkube_api::extensions::images::{CONFIG_MAP, Catalog, Entry, copy_path};

use serde_json::{Value, json};
use std::collections::BTreeSet;

use std::process::Command;

pub const TESTS: &[Test] = &[
    ("a_tag_means_the_latest_build_on_every_node_and_old_builds_expire", retagging),
    ("a_node_without_a_loaded_image_gets_it_or_reports_that_no_node_has_it", loaded),
    ("copies_are_restored_after_the_builder_is_lost", lost_builder),
    ("superseded_builds_expire_and_prune_keeps_what_is_used_or_loaded", expiry),
    ("push_uses_docker_credentials_and_the_nodes_certificates", push),
];

/// A namespace and a directory for one test. Its image is removed on drop.
struct Fixture<'a> {
    cluster: &'a Cluster,
    namespace: Namespace<'a>,
    dir: tempfile::TempDir,
    image: String,
    nodes: Vec<String>,
}

impl<'a> Fixture<'a> {
    fn new(cluster: &'a Cluster, namespace: &str, image: &str) -> Self {
        let nodes = cluster.get(&["nodes"], "{.items[*].metadata.name}");
        Self {
            cluster,
            namespace: cluster.namespace(namespace),
            dir: tempfile::tempdir().unwrap(),
            image: image.to_owned(),
            nodes: nodes.split_whitespace().map(str::to_owned).collect(),
        }
    }

    fn rkubectl(&self, args: &[&str]) -> CommandOutput {
        let mut command = Command::new(env!("CARGO_BIN_EXE_rkubectl"));
        command.args(["--kubeconfig", &self.cluster.kubeconfig(), "-n", &self.namespace.name]);
        finish(command.args(args).env("DOCKER_CONFIG", self.dir.path()), "rkubectl")
    }

    fn rkube_image(&self, args: &[&str]) -> CommandOutput {
        let kubeconfig = ["--kubeconfig", &self.cluster.kubeconfig()];
        run(env!("CARGO_BIN_EXE_rkube"), &[&["image"], args, &kubeconfig].concat())
    }

    /// Builds an image with the file `/version` on a node.
    fn build(&self, node: &str, version: &str, flags: &[&str]) -> CommandOutput {
        let context = self.dir.path().join("context");
        std::fs::create_dir_all(&context).unwrap();
        std::fs::write(context.join("version"), version).unwrap();
        let dockerfile = "FROM registry.rkube.local/web:1\nCOPY version /\n";
        std::fs::write(context.join("Dockerfile"), dockerfile).unwrap();
        let args = [
            "build",
            "--cluster-wide",
            "--node",
            node,
            "-t",
            &self.image,
            context.to_str().unwrap(),
        ];
        self.rkubectl(&[&args, flags].concat())
    }

    fn catalog_map(&self) -> ConfigMap {
        let get = ["-n", CONFIG_MAP.0, "get", "configmap", CONFIG_MAP.1, "-o=json"];
        serde_json::from_str(&self.cluster.rkubectl(&get).ok()).unwrap()
    }

    /// The digest and entry of the test's image, if it is shared.
    fn shared(&self) -> Option<(String, Entry)> {
        let catalog = Catalog::read(&self.catalog_map()).unwrap();
        catalog.find(&self.image).map(|(digest, entry)| (digest.clone(), entry.clone()))
    }

    /// The nodes that respond and have a copy.
    fn holders(&self, digest: &str) -> BTreeSet<String> {
        let has =
            |node: &&String| self.rkubectl(&["get", "--raw", &copy_path(node, digest)]).code == 0;
        self.nodes.iter().filter(has).cloned().collect()
    }

    /// Deletes a node's copy behind the catalog's back.
    fn lose_copy(&self, node: &str) {
        let path = format!("/api/v1/nodes/{node}/proxy/images?name={}", self.image);
        eventually("no container uses the image", 60, || {
            (self.rkubectl(&["delete", "--raw", &path]).code == 0).then_some(())
        });
    }

    fn start_pod(&self, name: &str, node: &str, image: &str, file: &str) {
        let container = json!({"name": "c", "image": image, "command": ["cat", file]});
        let spec = json!({
            "nodeName": node, "restartPolicy": "Never", "containers": [container],
            "imagePullSecrets": [{"name": "registry"}],
        });
        let metadata = json!({"name": name, "namespace": self.namespace.name});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec});
        self.cluster.apply(&pod.to_string());
    }

    /// Waits until a pod has succeeded, deletes it, and returns its log.
    #[track_caller]
    fn output(&self, pod: &str) -> String {
        let wait =
            ["wait", "--for=jsonpath={.status.phase}=Succeeded", "pod", pod, "--timeout=90s"];
        assert_eq!(
            self.rkubectl(&wait).code,
            0,
            "{}",
            self.rkubectl(&["describe", "pod", pod]).ok()
        );
        let log = self.rkubectl(&["logs", pod]).ok();
        self.rkubectl(&["delete", "pod", pod]).ok();
        log
    }

    #[track_caller]
    fn version_on(&self, node: &str, image: &str) -> String {
        self.start_pod("version", node, image, "/version");
        self.output("version")
    }
}

impl Drop for Fixture<'_> {
    fn drop(&mut self) {
        self.rkube_image(&["remove", &self.image]);
    }
}

fn retagging(cluster: &Cluster) {
    // Without a tag, the pull policy is Always.
    let test = Fixture::new(cluster, "retagging", "retagged");
    let mut digests = Vec::new();
    for (version, builder) in ["one", "two"].into_iter().zip(&test.nodes) {
        test.build(builder, version, &[]).ok();
        let (digest, entry) = test.shared().unwrap();
        assert_eq!((entry.nodes.len(), &entry.nodes), (2, &test.holders(&digest)));
        test.nodes.iter().for_each(|node| test.start_pod(node, node, "retagged", "/version"));
        test.nodes.iter().for_each(|node| assert_eq!(test.output(node), version, "{node}"));
        digests.push(digest);
    }
    let listed = test.rkube_image(&["list"]).ok();
    let rows = Vec::from_iter(listed.lines().filter(|row| row.contains("/retagged:latest ")));
    assert!(rows.len() == 1 && rows[0].ends_with(&test.nodes.join(",")), "{listed}");
    let old = &digests[0];
    assert_eq!(test.version_on(&test.nodes[2], &format!("rkube.local/retagged@{old}")), "one");

    // The permission to write ConfigMaps is not enough to change the catalog.
    let grant = ["create", "rolebinding", "retagging", "--clusterrole=admin", "--user=ann"];
    cluster.rkubectl(&[&["-n", CONFIG_MAP.0], &grant[..]].concat()).ok();
    let label = ["-n", CONFIG_MAP.0, "--as=ann", "label", "configmap", CONFIG_MAP.1, "a=b"];
    let denied = cluster.rkubectl(&label);
    cluster.rkubectl(&["-n", CONFIG_MAP.0, "delete", "rolebinding", "retagging"]).ok();
    assert!(denied.fails().contains("requires the permission to create nodes/proxy"));

    eventually("the superseded build is collected", 60, || {
        let age = |catalog: &mut Catalog| {
            if let Some(entry) = catalog.images.get_mut(old) {
                entry.unused_since = Some(jiff::Timestamp::UNIX_EPOCH);
            }
        };
        if let Some(map) = Catalog::edit(Some(&test.catalog_map()), age).unwrap() {
            let program = env!("CARGO_BIN_EXE_rkubectl");
            cluster.kubectl_with(program, &["replace", "-f", "-"], &json!(map).to_string());
        }
        // The deleted pod's container may still keep the third copy.
        test.holders(old).iter().all(|node| *node == test.nodes[2]).then_some(())
    });
    assert_eq!(test.holders(&digests[1]).len(), 3);
}

fn expiry(cluster: &Cluster) {
    const BEYOND_THE_BUDGET: u64 = 1 << 50;
    let test = Fixture::new(cluster, "expiry", "expiring:0");
    let builder = &test.nodes[0];
    test.build(builder, "0", &[]).ok();
    let (oldest, _) = test.shared().unwrap();
    let build = |number: u32| {
        let context = test.dir.path().join("context");
        let flags = [format!("--label=n={number}"), format!("--tag=expiring:{number}")];
        test.rkubectl(&[
            "build",
            "--cluster-wide",
            "--node",
            builder,
            &flags[0],
            &flags[1],
            context.to_str().unwrap(),
        ])
        .ok();
    };
    (1..=10).for_each(build);
    let names = || {
        let listed = test.rkube_image(&["list"]).ok();
        let tags =
            listed.lines().filter_map(|row| row.split_once("/expiring:")?.1.split(' ').next());
        BTreeSet::from_iter(tags.map(str::to_owned))
    };
    eventually("the oldest build loses its name on all nodes", 60, || {
        let age = |catalog: &mut Catalog| {
            let entry = catalog.images.get_mut(&oldest).unwrap();
            entry.built = Some(jiff::Timestamp::UNIX_EPOCH);
            entry.layer_bytes = BEYOND_THE_BUDGET;
        };
        if let Some(map) = Catalog::edit(Some(&test.catalog_map()), age).unwrap() {
            let program = env!("CARGO_BIN_EXE_rkubectl");
            cluster.kubectl_with(program, &["replace", "-f", "-"], &json!(map).to_string());
        }
        let names = names();
        (names.len() == 10 && !names.contains("0")).then_some(())
    });
    eventually("the event of the expiry", 20, || {
        let events =
            cluster.rkubectl(&["get", "events", "-A", "--field-selector=reason=BuildExpired"]).ok();
        events.contains("expiring:0").then_some(())
    });

    test.rkubectl(&["create", "deployment", "idle", "--image=expiring:3", "--replicas=0"]).ok();
    let loaded = || {
        let mut images = Catalog::read(&test.catalog_map()).unwrap().images;
        images.retain(|_, entry| entry.built.is_none() && entry.unused_since.is_none());
        Vec::from_iter(images.into_keys())
    };
    let archive = test.dir.path().join("image.tar").display().to_string();
    let source = format!("oci:{}/web_2", demo_images().display());
    run("skopeo", &["copy", &source, &format!("docker-archive:{archive}:expiring:loaded")]).ok();
    test.rkube_image(&["load", &archive]).ok();
    let before = loaded();
    let in_namespace = test.rkubectl(&["builder", "prune", "--images"]).ok();
    assert!(!in_namespace.contains("expiring"), "{in_namespace}");
    let pruned = cluster.rkubectl(&["builder", "prune", "--images"]).ok();
    assert!(pruned.contains("removed docker.io/library/expiring:10\n"), "{pruned}");
    assert_eq!(loaded(), before);
    eventually("the nodes delete the pruned builds", 60, || {
        let is_pruned = names() == ["3", "loaded"].map(String::from).into();
        (is_pruned && test.holders(&oldest).is_empty()).then_some(())
    });
    test.rkube_image(&["remove", "expiring:3", "expiring:loaded"]).ok();
}

fn loaded(cluster: &Cluster) {
    let test = Fixture::new(cluster, "loaded", "loaded:1");
    let [first, second, third] = &test.nodes[..] else { panic!("{:?}", test.nodes) };
    let archive = test.dir.path().join("image.tar").display().to_string();
    let source = format!("oci:{}/web_2", demo_images().display());
    run("skopeo", &["copy", "-q", &source, &format!("docker-archive:{archive}:loaded:1")]).ok();

    // With these layers, containerd generates another manifest for the archive than on a node without them.
    test.start_pod("pull", first, "registry.rkube.local/web:2", "/proc/version");
    test.output("pull");
    test.rkube_image(&["load", "--nodes", second, &archive]).ok();
    assert!(!test.rkube_image(&["list", "--nodes", first]).ok().contains("/loaded:1"));
    test.rkube_image(&["load", &archive]).ok();
    let (digest, entry) = test.shared().unwrap();
    assert_eq!(entry.nodes.len(), 3);
    for node in &test.nodes {
        test.start_pod("loaded", node, "loaded:1", "/proc/version");
        test.output("loaded");
    }
    assert_eq!(test.holders(&digest), entry.nodes);
    eventually("no container uses the image", 60, || {
        (test.rkube_image(&["remove", "--nodes", third, "loaded:1"]).code == 0).then_some(())
    });
    assert_eq!(test.holders(&digest), BTreeSet::from([first.clone(), second.clone()]));
    test.start_pod("late", third, "loaded:1", "/proc/version");
    assert!(test.output("late").starts_with("Linux"));

    // A node reads only the blobs of the shared image that it names.
    let pause = test.rkubectl(&[
        "get",
        "--raw",
        &format!("{}/{}", copy_path(first, &digest), pause_id(&test, first)),
    ]);
    assert!(pause.fails().contains("NotFound"));

    // An agent may restore its copy from another that is deleted later.
    eventually("all copies are lost", 60, || {
        let holders = test.holders(&digest);
        holders.iter().for_each(|node| test.lose_copy(node));
        holders.is_empty().then_some(())
    });
    test.start_pod("lost", third, "loaded:1", "/proc/version");
    eventually("the pod's events explain the failure", 60, || {
        let events = test.rkubectl(&["describe", "pod", "lost"]).ok();
        events.contains("no reachable node has a copy of this shared image").then_some(())
    });
    test.rkube_image(&["remove", "loaded:1"]).ok();
    assert_eq!(test.shared(), None);
}

/// The digest of a blob that a node has, but does not share.
fn pause_id(test: &Fixture<'_>, node: &str) -> String {
    let request = test.dir.path().join("request.json");
    std::fs::write(&request, json!({"name": "rkube.local/pause:1", "policy": "never"}).to_string())
        .unwrap();
    let path = format!("/api/v1/nodes/{node}/proxy/images/resolve");
    let image = test.rkubectl(&["create", "--raw", &path, "-f", request.to_str().unwrap()]).ok();
    serde_json::from_str::<Value>(&image).unwrap()["id"].as_str().unwrap().to_owned()
}

fn lost_builder(cluster: &Cluster) {
    let test = Fixture::new(cluster, "lost-builder", "survivor:1");
    let builder = &test.nodes[2];
    test.build(builder, "survives", &[]).ok();
    let (digest, before) = test.shared().unwrap();
    let spare = test.nodes.iter().find(|node| !before.nodes.contains(*node)).unwrap();
    cluster.node("kill", builder);
    let _killed = KilledNode { cluster, node: builder.clone() };
    eventually("the third node gets a copy", 90, || {
        test.shared()?.1.nodes.contains(spare).then_some(())
    });
    assert_eq!(test.holders(&digest), BTreeSet::from_iter(test.nodes[..2].iter().cloned()));
    assert_eq!(test.version_on(spare, "survivor:1"), "survives");
}

fn push(cluster: &Cluster) {
    let registry = PrivateRegistry::start(cluster);
    let address = &registry.address;
    let test = Fixture::new(cluster, "push", &format!("{address}/team/pushed:1"));
    let dir = test.dir.path();
    let builder = &test.nodes[0];

    let push = || test.build(builder, "pushed", &["--push"]);
    assert!(push().fails().contains("certificate"));

    registry.trust(cluster);
    assert!(push().fails().contains("401 Unauthorized"));

    let config = dir.join("config.json");
    let auths = json!({"auths": {address: {"username": "ann", "password": "secret"}}});
    std::fs::write(&config, auths.to_string()).unwrap();
    let pushed = test.build(builder, "pushed", &["--push", "-v=9"]);
    assert!(!pushed.stderr.contains("YW5uOnNlY3JldA"), "{pushed:?}");
    pushed.ok();
    let image = format!("docker://{}", test.image);
    let inspect = ["inspect", "--raw", "--tls-verify=false", "--creds=ann:secret", &image];
    let manifest: Value = serde_json::from_str(&run("skopeo", &inspect).ok()).unwrap();
    let layers = manifest["layers"].as_array().unwrap();
    assert!(
        layers.iter().all(|layer| layer["mediaType"] == rkube_cri::oci::LAYER_GZIP),
        "{manifest}"
    );

    // Once the name is no longer shared, containerd pulls it from the registry.
    test.rkube_image(&["remove", &test.image]).ok();
    let file = format!("--from-file=.dockerconfigjson={}", config.display());
    test.rkubectl(&["create", "secret", "generic", "registry", &file]).ok();
    assert_eq!(test.version_on(&test.nodes[1], &test.image), "pushed");

    // The builder has this base unpacked, so containerd does not download its compressed layers.
    let digest =
        run("skopeo", &["inspect", "--format={{.Digest}}", inspect[2], inspect[3], &image]).ok();
    let socket =
        cluster.data_dir().join(format!("nodes/{builder}/agent/containerd/containerd.sock"));
    let leases = ["-a", socket.to_str().unwrap(), "-n", "k8s.io", "leases"];
    for collect in [["create", "--id", "collect"], ["delete", "--sync", "collect"]] {
        run("ctr", &[&leases[..], &collect].concat()).ok();
    }
    let context = dir.join("context");
    let dockerfile = format!("FROM {address}/team/pushed@{}\nCOPY version /again\n", digest.trim());
    std::fs::write(context.join("Dockerfile"), dockerfile).unwrap();
    let child = format!("{address}/other/child:1");
    test.rkubectl(&[
        "build",
        "--cluster-wide",
        "--node",
        builder,
        "--push",
        "-t",
        &child,
        context.to_str().unwrap(),
    ])
    .ok();
    test.rkube_image(&["remove", &child]).ok();
}
