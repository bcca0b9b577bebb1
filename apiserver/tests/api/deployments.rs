//! Deployments with the real controller, when the name of the new ReplicaSet is already taken.

use crate::common::{Harness, deployment};
use serde_json::{Value, json};

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const SETS: &str = "/apis/apps/v1/namespaces/default/replicasets";
const MERGE: &str = "application/merge-patch+json";

/// Patches the first ReplicaSet of a new Deployment, and expects a second one to replace it.
async fn is_replaced_after(change: Value) {
    let harness = Harness::with_controllers(&["deployment"]).await;
    let admin = harness.admin();
    admin.post(DEPLOYMENTS, &deployment("web")).await.expect(201);
    let first = admin.until(SETS, |sets| sets.len() == 1).await.remove(0);
    let name = first["metadata"]["name"].as_str().unwrap();
    admin.patch(&format!("{SETS}/{name}"), MERGE, &change).await.expect(200);

    let sets = admin.until(SETS, |sets| sets.len() == 2).await;
    let second = sets.iter().find(|set| set["metadata"]["name"] != name).unwrap();
    assert_eq!(second["spec"]["template"]["spec"], first["spec"]["template"]["spec"]);
    let status = &admin.get(&format!("{DEPLOYMENTS}/web")).await.expect(200)["status"];
    assert_eq!(status["collisionCount"], 1);
}

#[tokio::test]
async fn replica_set_that_no_longer_matches_the_selector_is_replaced() {
    is_replaced_after(json!({"metadata": {"labels": {"app": "other"}}})).await;
}

#[tokio::test]
async fn replica_set_with_an_edited_template_is_replaced() {
    let containers = json!([{"name": "c", "image": "a:2"}]);
    is_replaced_after(json!({"spec": {"template": {"spec": {"containers": containers}}}})).await;
}
