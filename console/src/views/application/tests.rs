//! Tests of the whole page against a fake API server.

use super::view;
use crate::testing::{self, MARKUP};
use serde_json::{Value, json};

/// The objects of a resource. Each string that a user controls contains markup.
fn items(resource: &str) -> Vec<Value> {
    let m = MARKUP;
    let container = json!({"name": m, "image": m, "envFrom": [{"secretRef": {"name": m}}],
        "resources": {"limits": {"memory": "4Mi"}}});
    let spec = json!({"containers": [container], "nodeName": m,
        "volumes": [{"name": m, "persistentVolumeClaim": {"claimName": m}}]});
    let template = json!({"metadata": {"labels": {"app": m}}, "spec": spec});
    let owner = |kind| json!([{"apiVersion": "apps/v1", "kind": kind, "name": m, "uid": m, "controller": true}]);
    let address = json!({"loadBalancer": {"ingress": [{"hostname": m}]}});
    let path = json!({"path": m, "backend": {"service": {"name": m}}});
    let mut object = match resource {
        "deployments" => {
            json!({"metadata": {"name": "web"}, "spec": {"template": template, "strategy": {"type": m}}})
        }
        "replicasets" => {
            json!({"spec": {"template": template}, "metadata": {"ownerReferences": owner("Deployment"),
            "annotations": {"deployment.kubernetes.io/revision": "1", "kubernetes.io/change-cause": m}}})
        }
        "pods" => json!({"metadata": {"ownerReferences": owner("ReplicaSet")}, "spec": spec,
            "status": {"containerStatuses": [{"name": m, "state": {"waiting": {"reason": m}}}]},
            "containers": [{"usage": {"memory": "1Mi"}}]}),
        "services" => {
            json!({"spec": {"type": m, "selector": {"app": m}, "ports": [{"port": 80}]}, "status": address})
        }
        "ingresses" => {
            json!({"spec": {"rules": [{"host": m, "http": {"paths": [path]}}]}, "status": address})
        }
        "persistentvolumeclaims" => {
            let copy = json!({"uid": m, "node": m, "copiedAt": "2026-01-02T03:04:05Z", "state": "unprotected"});
            json!({"status": {"phase": "Bound", "capacity": {"storage": m}},
                "metadata": {"annotations": {"rkube.dev/standby-status.v1": copy.to_string()}}})
        }
        "events" => {
            json!({"involvedObject": {"kind": "Pod", "name": m}, "reason": m, "message": format!("Pulled {m}")})
        }
        _ => return Vec::new(),
    };
    let metadata = &mut object["metadata"];
    metadata["name"] = metadata["name"].as_str().unwrap_or(m).into();
    metadata["namespace"] = "shop".into();
    metadata["uid"] = m.into();
    vec![object]
}

async fn render(name: &'static str, tab: &'static str, forbidden: &'static [&str]) -> String {
    let page = testing::page("/", move |target| {
        let path = target.split('?').next()?;
        let resource = path.split("/namespaces/shop/").nth(1)?;
        match resource.split_once('/') {
            _ if forbidden.contains(&resource) => Some(
                json!({"kind": "Status", "code": 403, "reason": "Forbidden", "message": resource}),
            ),
            Some((resource, name)) => {
                items(resource).pop().filter(|o| o["metadata"]["name"] == name)
            }
            None if target.contains("missing") => Some(json!({"items": []})),
            None => Some(json!({"items": items(resource)})),
        }
    });
    testing::settled(&page, |page| view(page, "shop", "deployment", name, tab).body).await
}

#[tokio::test]
async fn markup_in_objects_stays_text() {
    let overview = render("web", "", &[]).await;
    let revisions = render("web", "revisions", &[]).await;
    for part in ["Ingress", "Service", "Secret", "Claim", "Pulled", "Limit 4 MiB"] {
        assert!(overview.contains(part), "{part} is missing in {overview}");
    }
    assert!(overview.contains("Unprotected") && overview.contains("2026-01-02T03:04:05Z"));
    assert!(revisions.contains("Revision 1"), "{revisions}");
    for html in [overview, revisions] {
        assert!(html.contains("&lt;img") && !html.contains("<img"), "{html}");
        assert!(!html.contains("href=\"http"), "{html}");
    }
}

#[tokio::test]
async fn forbidden_parts_fail_alone() {
    let html = render("web", "", &["ingresses", "secrets", "events"]).await;
    assert!(html.matches("Access denied").count() >= 3, "{html}");
    assert!(html.contains("aria-label=\"Services\"") && html.contains("aria-label=\"Pods\""));
    let html = render("web", "", &["pods"]).await;
    assert!(html.contains("Pods not shown") && html.contains("aria-label=\"Routes\""), "{html}");
}

#[tokio::test]
async fn missing_application_and_unknown_tab_are_reported() {
    assert!(render("missing", "", &[]).await.contains("This Deployment does not exist"));
    assert!(render("web", "runs", &[]).await.contains("Page not found"));
}
