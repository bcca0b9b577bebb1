//! Custom resources as operators install them, with upstream kubectl, and their garbage collection.

use crate::Test;
use crate::cluster::Cluster;
use crate::kubectls;
use crate::objects::definitions;
use crate::run::eventually;
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    ("large_crd_set_is_installed_served_and_deleted", large_set),
    ("custom_objects_are_collected_with_their_owners_and_namespaces", collected),
];

fn yaml(objects: &[Value]) -> String {
    let each = objects.iter().map(|o| serde_yaml::to_string(o).expect("YAML"));
    each.collect::<Vec<_>>().join("---\n")
}

fn raw(cluster: &Cluster, path: &str) -> Value {
    let text = cluster.rkubectl(&["get", "--raw", path]).ok();
    serde_json::from_str(&text).expect("JSON")
}

fn large_set(cluster: &Cluster) {
    let kubectl = kubectls::newest();
    let namespace = cluster.namespace("deeds");
    let ns = namespace.name.as_str();
    let k = |args: &[&str], input: &str| {
        cluster.kubectl_with(&kubectl, &[&["-n", ns], args].concat(), input)
    };
    let all = definitions::all();
    let (first, second) = all.split_at(3);
    assert!(yaml(&all).len() > 350 * 1024, "{} bytes", yaml(&all).len());
    k(&["apply", "--server-side", "-f", "-"], &yaml(first)).ok();
    k(&["apply", "-f", "-"], &yaml(second)).ok();
    k(&["wait", "--for=condition=Established", "--timeout=30s", "-f", "-"], &yaml(&all)).ok();
    // Once established, the kinds must appear in discovery and in both OpenAPI documents.
    let version = format!("apis/{}/v1", definitions::GROUP);
    let resources = raw(cluster, &format!("/{version}"))["resources"].take();
    let v2 = raw(cluster, "/openapi/v2")["definitions"].take();
    let v3 = raw(cluster, &format!("/openapi/v3/{version}"))["components"]["schemas"].take();
    for (definition, plural) in all.iter().zip(definitions::plurals()) {
        let kind = definition["spec"]["names"]["kind"].as_str().unwrap_or_default();
        assert!(resources.as_array().is_some_and(|r| r.iter().any(|r| r["name"] == plural)));
        let name = format!("com.example.deeds.v1.{kind}");
        assert!(v2[&name].is_object() && v3[&name].is_object(), "{name}");
    }
    let below = "notaries.spec.office.solvers.pod.podTemplate.spec.affinity.nodeAffinity";
    let explained = k(&["explain", below], "").ok();
    assert!(explained.contains("By nodes' labels."), "{explained}");

    let deed = |name: &str, spec: Value| {
        json!({"apiVersion": format!("{}/v1", definitions::GROUP), "kind": "Deed",
            "metadata": {"name": name}, "spec": spec})
        .to_string()
    };
    let good = deed(
        "a",
        json!({"notaryRef": {"name": "n"}, "names": ["x"], "quorum": "50%",
        "extra": {"anything": [1]}}),
    );
    for args in
        [&["apply", "-f", "-"][..], &["apply", "--server-side", "--force-conflicts", "-f", "-"]]
    {
        k(args, &good).ok();
    }
    let kind = k(&["get", "dd", "a", "-o", "jsonpath={.spec.notaryRef.kind}"], "").ok();
    assert_eq!(kind, "Notary");
    for (spec, wanted) in [
        (json!({"notaryRef": {"name": "n"}, "nmes": ["x"]}), r#"unknown field "spec.nmes""#),
        (json!({"notaryRef": {}}), "spec.notaryRef.name: Required value"),
        (json!({"notaryRef": {"name": "n"}, "names": ["x", "x"]}), "Duplicate value"),
        (json!({"notaryRef": {"name": "n"}, "copies": 200}), "too many copies"),
    ] {
        let stderr = k(&["create", "-f", "-"], &deed("b", spec)).fails();
        assert!(stderr.contains(wanted), "{stderr}");
    }
    let listed = k(&["get", "registry", "-o", "name"], "").ok();
    assert_eq!(listed.trim(), "deed.deeds.example.com/a");
    let table = k(&["get", "deeds"], "").ok();
    assert!(table.starts_with("NAME   READY   AGE"), "{table}");

    k(&["delete", "--timeout=60s", "-f", "-"], &yaml(&all)).ok();
    let groups = raw(cluster, "/apis")["groups"].take();
    assert!(
        groups.as_array().is_some_and(|all| all.iter().all(|g| g["name"] != definitions::GROUP))
    );
    eventually("no APIService of the group", 30, || {
        cluster
            .get(&["apiservice", "v1.deeds.example.com"], "{.metadata.name}")
            .is_empty()
            .then_some(())
    });
}

fn collected(cluster: &Cluster) {
    let namespace = cluster.namespace("owners");
    let ns = namespace.name.as_str();
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "owners.late.example.com"},
        "spec": {"group": "late.example.com", "scope": "Namespaced",
            "names": {"plural": "owners", "kind": "Owner", "categories": ["late-things"]},
            "versions": [{"name": "v1", "served": true, "storage": true,
                "schema": {"openAPIV3Schema": {"type": "object"}}}]}});
    cluster.apply(&definition.to_string());
    let wait = ["wait", "--for=condition=Established", "--timeout=30s"];
    cluster.rkubectl(&[&wait[..], &["crd/owners.late.example.com"]].concat()).ok();
    let owner = |name: &str, finalizers: Value| {
        json!({"apiVersion": "late.example.com/v1", "kind": "Owner",
            "metadata": {"name": name, "namespace": ns, "finalizers": finalizers}})
    };
    cluster.apply(&owner("a", json!([])).to_string());
    let uid = cluster.get(&["-n", ns, "owner", "a"], "{.metadata.uid}");
    let by_category = cluster.rkubectl(&["-n", ns, "get", "late-things", "-o", "name"]).ok();
    assert_eq!(by_category, "owner.late.example.com/a\n");
    let reference =
        json!({"apiVersion": "late.example.com/v1", "kind": "Owner", "name": "a", "uid": uid});
    let owned = json!({"apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": "owned", "namespace": ns, "ownerReferences": [reference]}});
    cluster.apply(&owned.to_string());
    cluster.rkubectl(&["-n", ns, "delete", "owner", "a"]).ok();
    eventually("what it owned is gone", 30, || {
        cluster.get(&["-n", ns, "configmap", "owned"], "{.metadata.name}").is_empty().then_some(())
    });

    cluster.apply(&owner("held", json!(["example.com/hold"])).to_string());
    cluster.rkubectl(&["delete", "namespace", ns, "--wait=false"]).ok();
    let condition = "{.status.conditions[?(@.type==\"NamespaceFinalizersRemaining\")].message}";
    eventually("the namespace reports the remaining finalizer", 30, || {
        let message = cluster.get(&["namespace", ns], condition);
        message.contains("example.com/hold in 1 resource instances").then_some(())
    });
    let release = r#"{"metadata":{"finalizers":null}}"#;
    cluster.rkubectl(&["-n", ns, "patch", "owner", "held", "--type=merge", "-p", release]).ok();
    eventually("the namespace is gone", 60, || {
        cluster.get(&["namespace", ns], "{.metadata.name}").is_empty().then_some(())
    });
    cluster.rkubectl(&["delete", "crd", "owners.late.example.com", "--timeout=60s"]).ok();
}
