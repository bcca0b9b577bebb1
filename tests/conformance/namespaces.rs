//! Namespaces: ordered deletion of their contents, labels, status and finalizers.

use crate::wire::{Patch, Rest, code, pod, rejected};
use crate::world::{Test, TestContext};
use anyhow::{Result, ensure};
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-api-machinery] Namespaces [Serial] should ensure that all pods are removed when a namespace is deleted [Conformance]",
        |ctx| Box::pin(pods_are_removed(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] Namespaces [Serial] should ensure that all services are removed when a namespace is deleted [Conformance]",
        |ctx| Box::pin(services_are_removed(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] Namespaces [Serial] should patch a Namespace [Conformance]",
        |ctx| Box::pin(patched(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] Namespaces [Serial] should apply changes to a namespace status [Conformance]",
        |ctx| Box::pin(status(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] Namespaces [Serial] should apply an update to a Namespace [Conformance]",
        |ctx| Box::pin(updated(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] Namespaces [Serial] should apply a finalizer to a Namespace [Conformance]",
        |ctx| Box::pin(finalizer(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] OrderedNamespaceDeletion namespace deletion should delete pod first [Conformance]",
        |ctx| Box::pin(pods_first(ctx)),
    ),
];

/// A second namespace for a test.
struct SecondNamespace {
    rest: Rest,
    name: String,
    path: String,
}

impl SecondNamespace {
    async fn create(ctx: &TestContext<'_>) -> Result<Self> {
        let name = format!("{}-second", ctx.namespace());
        let path = format!("/api/v1/namespaces/{name}");
        let another = Self { rest: ctx.rest(), name, path };
        another.again().await?;
        Ok(another)
    }

    async fn again(&self) -> Result<()> {
        let namespace = json!({"metadata": {"name": self.name}});
        self.rest.create("/api/v1/namespaces", &namespace).await?;
        let account = format!("{}/serviceaccounts/default", self.path);
        let there = crate::wire::until(async || match self.rest.get(&account).await {
            Ok(_) => Ok(true),
            Err(error) if code(&error) == 404 => Ok(false),
            Err(error) => Err(error),
        });
        there.await
    }

    async fn delete(&self) -> Result<()> {
        self.rest.delete(&self.path, &Value::Null).await.map(drop)
    }
}

async fn pods_are_removed(ctx: &TestContext<'_>) -> Result<()> {
    removed(ctx, "pods", pod("test"), |pod| pod["status"]["phase"] == "Running").await
}

async fn services_are_removed(ctx: &TestContext<'_>) -> Result<()> {
    let service = json!({"metadata": {"name": "test"}, "spec": {
        "selector": {"foo": "bar", "baz": "blah"}, "ports": [{"port": 80, "targetPort": 80}],
    }});
    removed(ctx, "services", service, |_| true).await
}

/// A recreated namespace contains nothing from its predecessor.
async fn removed(
    ctx: &TestContext<'_>,
    plural: &str,
    object: Value,
    ready: fn(&Value) -> bool,
) -> Result<()> {
    let another = SecondNamespace::create(ctx).await?;
    let path = format!("{}/{plural}", another.path);
    another.rest.create(&path, &object).await?;
    another.rest.wait(&format!("{path}/test"), ready).await?;
    another.delete().await?;
    another.rest.gone(&another.path).await?;
    another.again().await?;
    rejected(another.rest.get(&format!("{path}/test")).await, 404)?;
    another.delete().await
}

async fn patched(ctx: &TestContext<'_>) -> Result<()> {
    let path = format!("/api/v1/namespaces/{}", ctx.namespace());
    let patch = json!({"metadata": {"labels": {"testLabel": "testValue"}}});
    ctx.rest().patch(&path, Patch::Strategic, &patch).await?;
    let read = ctx.rest().get(&path).await?;
    ensure!(read["metadata"]["labels"]["testLabel"] == "testValue", "{read}");
    Ok(())
}

async fn updated(ctx: &TestContext<'_>) -> Result<()> {
    let path = format!("/api/v1/namespaces/{}", ctx.namespace());
    let label = ctx.namespace();
    let set = |namespace: &mut Value| namespace["metadata"]["labels"][label] = "updated".into();
    let updated = ctx.rest().update(&path, set).await?;
    ensure!(updated["metadata"]["labels"][label] == "updated", "{updated}");
    Ok(())
}

async fn status(ctx: &TestContext<'_>) -> Result<()> {
    let path = format!("/api/v1/namespaces/{}/status", ctx.namespace());
    let read = ctx.rest().get(&path).await?;
    ensure!(read["status"]["phase"] == "Active", "{read}");
    let condition = |kind: &str, message: &str| {
        json!({
            "type": kind, "status": "True", "reason": "E2E", "message": message,
            "lastTransitionTime": null,
        })
    };
    let patch = json!({
        "metadata": {"annotations": {"e2e-patched-ns-status": ctx.namespace()}},
        "status": {"conditions": [condition("StatusPatch", "Patched by an e2e test")]},
    });
    let patched = ctx.rest().patch(&path, Patch::Merge, &patch).await?;
    let annotation = &patched["metadata"]["annotations"]["e2e-patched-ns-status"];
    ensure!(annotation == ctx.namespace(), "{patched}");
    ensure!(patched["status"]["conditions"][0]["reason"] == "E2E", "{patched}");
    let more = condition("StatusUpdate", "Updated by an e2e test");
    let add = |namespace: &mut Value| {
        let conditions = &mut namespace["status"]["conditions"];
        let mut list = conditions.as_array().cloned().unwrap_or_default();
        list.push(more.clone());
        *conditions = list.into();
    };
    let updated = ctx.rest().update(&path, add).await?;
    let last = updated["status"]["conditions"].as_array().and_then(|list| list.last()).cloned();
    let last = last.unwrap_or_default();
    ensure!(last["type"] == "StatusUpdate" && last["message"] == "Updated by an e2e test");
    Ok(())
}

async fn finalizer(ctx: &TestContext<'_>) -> Result<()> {
    const FAKE: &str = "e2e.example.com/fakeFinalizer";
    let another = SecondNamespace::create(ctx).await?;
    let finalize = async |wanted: Value| {
        loop {
            let mut namespace = another.rest.get(&another.path).await?;
            namespace["spec"]["finalizers"] = wanted.clone();
            let path = format!("{}/finalize", another.path);
            match another.rest.replace(&path, &namespace).await {
                Err(error) if code(&error) == 409 => {}
                result => return result,
            }
        }
    };
    let with = finalize(json!(["kubernetes", FAKE])).await?;
    ensure!(with["spec"]["finalizers"] == json!(["kubernetes", FAKE]), "{with}");
    let without = finalize(json!(["kubernetes"])).await?;
    ensure!(without["spec"]["finalizers"] == json!(["kubernetes"]), "{without}");
    another.delete().await
}

/// While a finalizer blocks a pod's deletion, the other objects in its namespace are kept.
async fn pods_first(ctx: &TestContext<'_>) -> Result<()> {
    let another = SecondNamespace::create(ctx).await?;
    let rest = &another.rest;
    let mut held = pod("test-pod");
    held["metadata"]["finalizers"] = json!(["e2e.example.com/finalizer"]);
    let pods = format!("{}/pods", another.path);
    rest.create(&pods, &held).await?;
    let path = format!("{pods}/test-pod");
    rest.wait(&path, |pod| pod["status"]["phase"] == "Running").await?;
    let maps = format!("{}/configmaps", another.path);
    let map = json!({"metadata": {"name": "test-configmap"}, "data": {"key": "value"}});
    rest.create(&maps, &map).await?;
    another.delete().await?;
    let seen = |namespace: &Value| {
        let failure = "NamespaceDeletionContentFailure";
        let conditions = namespace["status"]["conditions"].as_array();
        namespace["status"]["phase"] == "Terminating"
            && conditions.is_some_and(|list| list.iter().any(|c| c["type"] == failure))
    };
    rest.wait(&another.path, seen).await?;
    rest.wait(&path, |pod| pod["metadata"]["deletionTimestamp"].is_string()).await?;
    let map = rest.get(&format!("{maps}/test-configmap")).await?;
    ensure!(map["metadata"]["deletionTimestamp"].is_null(), "the pod is to go first: {map}");
    rest.update(&path, |pod| pod["metadata"]["finalizers"] = json!([])).await?;
    rest.gone(&path).await?;
    rest.gone(&another.path).await
}
