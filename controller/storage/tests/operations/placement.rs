//! Which nodes get the volumes of a lost one.

use crate::site::{Application, Site, create};
use kube::api::Patch;
use rkube_api::claims::LOCAL_FREE;
use rkube_wire::volumes::{Action, Source};
use serde_json::{Value, json};

/// The nodes a and b have 1 GiB of memory each, and a has the larger disk.
async fn unequal_site() -> Site {
    let site = Site::start().await;
    let nodes = site.node_objects();
    let memory = Patch::Merge(json!({"status": {"allocatable": {"memory": "1Gi"}}}));
    for name in ["a", "b"] {
        nodes.patch_status(name, &Default::default(), &memory).await.unwrap();
    }
    let larger = json!({"metadata": {"annotations": {LOCAL_FREE: (1_u64 << 41).to_string()}}});
    nodes.patch("a", &Default::default(), &Patch::Merge(larger)).await.unwrap();
    site
}

/// Loses the node of two claims, and restores them. Each has a waiting pod with this `spec`, unless that is null.
async fn restored_nodes(application: &Application<'_>, claims: [&str; 2], spec: Value) -> String {
    application.site.add_node("lost", "True").await;
    for claim in claims {
        application.create_claim(claim, "lost", "1Gi").await;
        application.run(claim, Action::Backup).await;
        if !spec.is_null() {
            let mut spec = spec.clone();
            spec["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]);
            let metadata = json!({"name": claim, "labels": {"app": "kv"}});
            create(application.pods(), json!({"metadata": metadata, "spec": spec})).await;
        }
    }
    application.site.node_objects().delete("lost", &Default::default()).await.unwrap();
    let mut nodes = String::new();
    for claim in claims {
        application.run(claim, Action::Replace(Source::BackupIfLost)).await;
        nodes += &application.node(claim).await;
    }
    nodes
}

#[tokio::test]
async fn volumes_go_where_their_pods_can_run() {
    let with_memory = |memory: &str| {
        let resources = json!({"requests": {"memory": memory}});
        json!({"containers": [{"name": "c", "image": "kv", "resources": resources}]})
    };
    let avoiding = |rules: Value| {
        let containers = json!([{"name": "c", "image": "kv"}]);
        json!({"containers": containers, "affinity": {"podAntiAffinity": rules}})
    };
    let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "kv"}}});
    let required = json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]});
    let preferred = json!({"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "podAffinityTerm": term}]});
    for (claims, spec, expected) in [
        (["one", "two"], with_memory("500Mi"), "aa"),
        (["one", "two"], with_memory("600Mi"), "ab"),
        (["one", "two"], avoiding(required), "ab"),
        (["one", "two"], avoiding(preferred), "ab"),
        (["data-kv-0", "data-kv-1"], Value::Null, "ab"),
    ] {
        let site = unequal_site().await;
        let nodes = restored_nodes(&site.namespace().await, claims, spec.clone()).await;
        assert_eq!(nodes, expected, "{claims:?} {spec}");
    }
}
