//! The annotations of volumes and claims on which the guards against data loss depend.

use crate::common::{Client, Harness};
use rkube_api::extensions::standby::{Policy, ROLES, Roles};
use rkube_wire::volumes;
use serde_json::{Value, json};

const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
const VOLUMES: &str = "/api/v1/persistentvolumes";
const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings";
const MERGE: &str = "application/merge-patch+json";

fn roles(epoch: u64) -> Value {
    let policy = Policy { interval_seconds: 60, automatic: true, max_data_loss_seconds: 300 };
    Roles { epoch, standby: Some("b".into()), ..Roles::new("a", policy) }.text().into()
}

fn annotate(key: &str, value: &Value) -> Value {
    json!({"metadata": {"annotations": {key: value}}})
}

/// A user with the role `edit` in the namespace `default`.
async fn editor(h: &Harness) -> Client {
    let binding = json!({
        "metadata": {"name": "jane"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "edit"},
        "subjects": [{"kind": "User", "name": "jane"}],
    });
    h.admin().post(BINDINGS, &binding).await.expect(201);
    h.user("jane", None)
}

#[tokio::test]
async fn roles_of_a_volume_stay_readable_and_their_epoch_never_decreases() {
    let h = Harness::start().await;
    let admin = h.admin();
    let volume = |roles: Value| {
        json!({"apiVersion": "v1", "kind": "PersistentVolume",
            "metadata": {"name": "v", "annotations": {ROLES: roles}},
            "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/data"}}})
    };
    admin.post(VOLUMES, &volume(json!("{}"))).await.rejected(422, "Invalid");
    admin.post(VOLUMES, &volume(roles(5))).await.expect(201);
    for path in [format!("{VOLUMES}/v"), format!("{VOLUMES}/v/status")] {
        for (value, expected) in [
            (json!("{}"), "missing field"),
            (roles(4), "the epoch may not decrease from 5 to 4"),
            (Value::Null, "may not be removed"),
        ] {
            let response = admin.patch(&path, MERGE, &annotate(ROLES, &value)).await;
            let message = response.rejected(422, "Invalid");
            assert!(message.contains(&format!("metadata.annotations[{ROLES}]")), "{message}");
            assert!(message.contains(expected), "{message}");
        }
        admin.patch(&path, MERGE, &annotate("team", &json!("a"))).await.expect(200);
    }
    admin.patch(&format!("{VOLUMES}/v"), MERGE, &annotate(ROLES, &roles(6))).await.expect(200);
}

#[tokio::test]
async fn editor_of_a_claim_cannot_write_its_status_annotations() {
    let h = Harness::start().await;
    let admin = h.admin();
    let jane = editor(&h).await;
    for (name, key) in [("backup", volumes::STATUS), ("standby", volumes::standby::STATUS)] {
        let path = format!("{CLAIMS}/{name}");
        let mut claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": name, "annotations": {key: "copied"}},
            "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "", "resources": {"requests": {"storage": "1Gi"}}}});
        let created = jane.post(CLAIMS, &claim).await;
        assert!(created.headers["warning"].to_str().unwrap().contains(key));
        assert_eq!(created.expect(201)["metadata"]["annotations"].get(key), None);

        admin.patch(&path, MERGE, &annotate(key, &json!("stored"))).await.expect(200);
        for value in [json!("edited"), Value::Null] {
            let patched = jane.patch(&path, MERGE, &annotate(key, &value)).await;
            assert!(patched.headers["warning"].to_str().unwrap().contains(key));
            assert_eq!(patched.expect(200)["metadata"]["annotations"][key], "stored");
        }

        let patched = jane.patch(&path, MERGE, &annotate("team", &json!("a"))).await;
        assert_eq!(patched.headers.get("warning"), None);

        claim = patched.expect(200);
        claim["metadata"]["annotations"] = json!({key: "copied", "team": "b"});
        let replaced = jane.put(&path, &claim).await.expect(200);
        assert_eq!(replaced["metadata"]["annotations"], json!({key: "stored", "team": "b"}));
    }
}
