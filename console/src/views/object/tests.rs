//! Tests of the whole page of an object.

use super::*;
use crate::testing::{self, MARKUP, settled};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::json;

const PASSWORD: &str = "hunter2-hunter2";

/// A page at `url` whose server has only `object` in `collection`, and `events`.
fn page(url: &str, collection: &'static str, object: Value, events: Value) -> Page {
    testing::page(url, move |target| match target.split('?').next()? {
        path if path == collection => Some(json!({"items": [object]})),
        path if path.ends_with("/events") => Some(json!({"items": events})),
        path if path.starts_with(collection) && path.ends_with("/x") => Some(object.clone()),
        _ => None,
    })
}

fn render(page: &Page) -> Html {
    crate::views::render(page).body
}

fn secret_page(url: &str) -> Page {
    let data = json!({"password": BASE64_STANDARD.encode(PASSWORD), "other": BASE64_STANDARD.encode(MARKUP)});
    let applied = json!({"data": data, "stringData": {"password": PASSWORD}}).to_string();
    let annotations =
        json!({"kubectl.kubernetes.io/last-applied-configuration": applied, "copy": PASSWORD});
    let metadata = json!({"name": "x", "namespace": "a", "uid": "u", "annotations": annotations});
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data});
    page(url, "/api/v1/namespaces/a/secrets", secret, json!([]))
}

#[tokio::test]
async fn no_url_reveals_a_secret() {
    for kind in ["secret", "Secrets", "secrets.v1"] {
        for tab in ["", "yaml", "describe"] {
            let html =
                settled(&secret_page(&format!("/objects/a/{kind}/x?tab={tab}")), render).await;
            assert!(html.contains("password"), "{html}");
            assert!(
                !html.contains(PASSWORD) && !html.contains(&BASE64_STANDARD.encode(PASSWORD)),
                "{html}"
            );
        }
    }
}

#[tokio::test]
async fn message_reveals_one_key_until_it_is_hidden() {
    let page = secret_page("/objects/a/secret/x");
    let render_after = async |message: Value| {
        while !render(&page).into_string().contains("aria-label=\"Data\"") {
            page.sources.changed().await;
        }
        let before = render(&page).into_string().matches("Hide").count();
        page.sources.deliver("secret u", message).unwrap();
        while render(&page).into_string().matches("Hide").count() == before {
            page.sources.changed().await;
        }
        render(&page).into_string()
    };
    let steps = async {
        let html = render_after(json!({"reveal": "data.other"})).await;
        assert!(
            html.contains("&lt;img") && !html.contains("<img") && !html.contains(PASSWORD),
            "{html}"
        );
        assert!(render_after(json!({"reveal": "data.password"})).await.contains(PASSWORD));
        assert!(!render_after(json!({"hide": "data.password"})).await.contains(PASSWORD));
    };
    let steps = tokio::time::timeout(Duration::from_secs(60), steps);
    tokio::task::LocalSet::new().run_until(steps).await.unwrap();
}

#[tokio::test]
async fn markup_in_an_object_stays_text() {
    let pairs = json!({MARKUP: MARKUP});
    let object = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "data": pairs,
        "metadata": {"name": "x", "namespace": "a", "uid": "u", "labels": pairs, "annotations": pairs,
            "finalizers": [MARKUP], "ownerReferences": [{"apiVersion": MARKUP, "kind": MARKUP, "name": MARKUP}]},
        "status": {"conditions": [{"type": MARKUP, "status": MARKUP, "reason": MARKUP, "message": MARKUP}]},
    });
    let events = json!([{"metadata": {"name": MARKUP}, "reason": MARKUP, "message": format!("event {MARKUP}")}]);
    for (tab, expected) in
        [("", "event &quot;'&gt;&lt;img"), ("yaml", "&lt;img"), ("describe", "&lt;img")]
    {
        let url = format!("/objects/a/cm/x?tab={tab}");
        let page = page(&url, "/api/v1/namespaces/a/configmaps", object.clone(), events.clone());
        let html = settled(&page, render).await;
        assert!(html.contains(expected) && !html.contains("<img"), "{html}");
    }
}

#[tokio::test]
async fn description_that_would_read_too_many_pods_is_rejected() {
    let page = testing::page("/objects/-/node/x?tab=describe", |target| {
        match target.split('?').next()? {
            "/api/v1/nodes" => Some(json!({"items": [{"metadata": {"name": "x"}}]})),
            "/api/v1/pods" => Some(json!({"metadata": {"continue": "more"}})),
            _ => None,
        }
    });
    let html = settled(&page, render).await;
    assert!(html.contains("would read more than 300 pods"), "{html}");
}
