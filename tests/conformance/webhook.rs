//! Conformance tests for validating and mutating admission webhooks that run in a pod.

use crate::image;
use crate::pod_hooks::{DISALLOWED, WebhookFixture, client_config, create, pause, rejected};
use crate::world::{Test, TestContext};
use anyhow::{Result, ensure};
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube_runtime::conditions::is_pod_running;
use kube_runtime::wait::await_condition;
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-api-machinery] AdmissionWebhook [Privileged:ClusterAdmin] should be able to deny pod and configmap creation [Conformance]",
        |ctx| Box::pin(denies(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] AdmissionWebhook [Privileged:ClusterAdmin] should be able to deny attaching pod [Conformance]",
        |ctx| Box::pin(denies_attaching(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] AdmissionWebhook [Privileged:ClusterAdmin] should unconditionally reject operations on fail closed webhook [Conformance]",
        |ctx| Box::pin(fails_closed(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] AdmissionWebhook [Privileged:ClusterAdmin] should mutate configmap [Conformance]",
        |ctx| Box::pin(mutates_in_order(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] AdmissionWebhook [Privileged:ClusterAdmin] should mutate pod and apply defaults after mutation [Conformance]",
        |ctx| Box::pin(mutates_pods(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] AdmissionWebhook [Privileged:ClusterAdmin] should honor timeout [Conformance]",
        |ctx| Box::pin(honors_timeouts(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] AdmissionWebhook [Privileged:ClusterAdmin] patching/updating a validating webhook should work [Conformance]",
        |ctx| Box::pin(updates_validating_webhook(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] AdmissionWebhook [Privileged:ClusterAdmin] patching/updating a mutating webhook should work [Conformance]",
        |ctx| Box::pin(updates_mutating_webhook(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] AdmissionWebhook [Privileged:ClusterAdmin] listing validating webhooks should work [Conformance]",
        |ctx| Box::pin(lists_validating_webhooks(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] AdmissionWebhook [Privileged:ClusterAdmin] listing mutating webhooks should work [Conformance]",
        |ctx| Box::pin(lists_mutating_webhooks(ctx)),
    ),
];

const CONFIGMAPS: [&str; 3] = ["", "v1", "configmaps"];
const PODS: [&str; 3] = ["", "v1", "pods"];
const UNWANTED: &str = "the configmap contains unwanted key and value";

fn bad_data() -> Value {
    json!({DISALLOWED.0: DISALLOWED.1})
}

fn pod(name: &str, container: &str, labels: Value) -> Value {
    json!({"metadata": {"name": name, "labels": labels},
        "spec": {"containers": [{"name": container, "image": image::WEB}]}})
}

/// A webhook that cannot be called because it has no CA bundle.
fn failing(hooked: &WebhookFixture<'_>, name: &str, policy: &str) -> Value {
    let mut hook = hooked.hook(name, "/configmaps", (&["CREATE"], CONFIGMAPS));
    hook["clientConfig"] = client_config(crate::pod_hooks::ADMISSION, "/configmaps", None);
    hook["failurePolicy"] = policy.into();
    hook
}

async fn denies(ctx: &TestContext<'_>) -> Result<()> {
    let hooked = WebhookFixture::new(ctx).await?;
    let deny_pods =
        hooked.hook("deny-unwanted-pod-container-name-and-label", "/pods", (&["CREATE"], PODS));
    let hooks = [deny_pods, hooked.deny_configmaps(), failing(&hooked, "fail-open", "Ignore")];
    let name = hooked.label_key().to_owned();
    hooked.validate(&name, &hooks).await?;
    let pods: Api<Pod> = Api::namespaced(ctx.client.clone(), ctx.namespace());
    let bad = pod("disallowed-pod", DISALLOWED.1, bad_data());
    rejected(create(&pods, bad.clone()).await, "the pod contains unwanted container name")?;
    rejected(create(&pods, bad).await, "the pod contains unwanted label")?;
    let hanging = pod("hanging-pod", "wait-forever", json!({DISALLOWED.0: "wait-forever"}));
    let result = create(&pods, hanging).await.map_err(|error| error.to_string());
    let Err(why) = result else { anyhow::bail!("the hanging pod was created") };
    ensure!(why.contains("webhook") && why.contains("deadline"), "{why}");
    ensure!(pods.get_opt("hanging-pod").await?.is_none());
    let maps = hooked.maps();
    let bad = json!({"metadata": {"name": "disallowed-configmap"}, "data": bad_data()});
    rejected(create(&maps, bad.clone()).await, UNWANTED)?;
    let good = json!({"metadata": {"name": "allowed-configmap"}, "data": {"admit": "this"}});
    create(&maps, good).await?;
    let mut changed = maps.get("allowed-configmap").await?;
    changed.data.get_or_insert_default().insert(DISALLOWED.0.into(), DISALLOWED.1.into());
    let put = maps.replace("allowed-configmap", &PostParams::default(), &changed).await;
    rejected(put.map_err(Into::into), UNWANTED)?;
    let patch = Patch::Strategic(json!({"data": bad_data()}));
    let patched = maps.patch("allowed-configmap", &PatchParams::default(), &patch).await;
    rejected(patched.map_err(Into::into), UNWANTED)?;
    let exempt = hooked.namespace("exempted", "skip-webhook-admission").await?;
    create(&Api::<ConfigMap>::namespaced(ctx.client.clone(), &exempt.name), bad).await?;
    hooked.validating().delete(&name, &DeleteParams::default()).await?;
    Ok(())
}

async fn denies_attaching(ctx: &TestContext<'_>) -> Result<()> {
    let hooked = WebhookFixture::new(ctx).await?;
    let rule = (&["CONNECT"][..], ["", "v1", "pods/attach"]);
    let hook = hooked.hook("deny-attaching-pod", "/pods/attach", rule);
    hooked.validate(hooked.label_key(), &[hook]).await?;
    let pods: Api<Pod> = Api::namespaced(ctx.client.clone(), ctx.namespace());
    create(&pods, pod("to-be-attached-pod", "container1", json!({}))).await?;
    await_condition(pods, "to-be-attached-pod", is_pod_running()).await?;
    let attach = ["attach", "-n", ctx.namespace(), "to-be-attached-pod", "-i", "-c=container1"];
    let message = ctx.cluster.rkubectl(&attach).fails();
    ensure!(message.contains("attaching to pod 'to-be-attached-pod' is not allowed"), "{message}");
    hooked.validating().delete(hooked.label_key(), &DeleteParams::default()).await?;
    Ok(())
}

async fn fails_closed(ctx: &TestContext<'_>) -> Result<()> {
    let hooked = WebhookFixture::new(ctx).await?;
    let mut hook = failing(&hooked, "fail-closed", "Fail");
    hook["namespaceSelector"]["matchExpressions"] =
        json!([{"key": "fail-closed-webhook", "operator": "In", "values": ["yes"]}]);
    hooked.validate(hooked.label_key(), &[hook]).await?;
    let closed = hooked.namespace("fail-closed", "fail-closed-webhook").await?;
    let maps: Api<ConfigMap> = Api::namespaced(ctx.client.clone(), &closed.name);
    let map: ConfigMap = serde_json::from_value(json!({"metadata": {"name": "foo"}}))?;
    match maps.create(&PostParams::default(), &map).await {
        Err(kube::Error::Api(status)) => {
            ensure!((status.code, &*status.reason) == (500, "InternalError"), "{status:?}");
        }
        other => anyhow::bail!("{other:?}"),
    }
    hooked.validating().delete(hooked.label_key(), &DeleteParams::default()).await?;
    Ok(())
}

async fn mutates_in_order(ctx: &TestContext<'_>) -> Result<()> {
    let hooked = WebhookFixture::new(ctx).await?;
    let hooks = [hooked.mutate_configmaps(1), hooked.mutate_configmaps(2)];
    hooked.mutate(hooked.label_key(), &hooks).await?;
    let created = hooked.made_of(json!({"mutation-start": "yes"})).await?;
    let wanted =
        json!({"mutation-start": "yes", "mutation-stage-1": "yes", "mutation-stage-2": "yes"});
    ensure!(created == wanted, "{created}");
    hooked.mutating().delete(hooked.label_key(), &DeleteParams::default()).await?;
    Ok(())
}

async fn mutates_pods(ctx: &TestContext<'_>) -> Result<()> {
    let hooked = WebhookFixture::new(ctx).await?;
    let hook = hooked.hook("adding-init-container", "/mutating-pods", (&["CREATE"], PODS));
    hooked.mutate(hooked.label_key(), &[hook]).await?;
    let pods: Api<Pod> = Api::namespaced(ctx.client.clone(), ctx.namespace());
    let created = create(&pods, pod("webhook-to-be-mutated", "example", json!({}))).await?;
    let added = created.spec.and_then(|spec| spec.init_containers).unwrap_or_default();
    ensure!(added.len() == 1, "{added:?}");
    ensure!(added[0].name == "webhook-added-init-container", "{added:?}");
    ensure!(added[0].termination_message_policy.as_deref() == Some("File"), "{added:?}");
    hooked.mutating().delete(hooked.label_key(), &DeleteParams::default()).await?;
    Ok(())
}

async fn honors_timeouts(ctx: &TestContext<'_>) -> Result<()> {
    let hooked = WebhookFixture::new(ctx).await?;
    for (policy, seconds, fails) in [
        ("Fail", Some(1), true),
        ("Ignore", Some(1), false),
        ("Fail", Some(10), false),
        ("Fail", None, false),
    ] {
        let path = "/always-allow-delay-5s";
        let rule = (&["CREATE"][..], CONFIGMAPS);
        let mut hook = hooked.hook("allow-configmap-with-delay-webhook", path, rule);
        hook["failurePolicy"] = policy.into();
        if let Some(seconds) = seconds {
            hook["timeoutSeconds"] = seconds.into();
        }
        hooked.validate(hooked.label_key(), &[hook]).await?;
        let created = hooked.made_of(json!({})).await;
        match fails {
            false => drop(created?),
            true => {
                let why = created.map_err(|error| error.to_string()).err().unwrap_or_default();
                let late = why.contains("context deadline exceeded") || why.contains("timeout");
                ensure!(late && why.contains("/always-allow-delay-5s?timeout=1s"), "{why:?}");
            }
        }
        hooked.validating().delete(hooked.label_key(), &DeleteParams::default()).await?;
    }
    Ok(())
}

/// Waits until disallowed ConfigMaps are denied (`wanted`) or admitted.
async fn until_denied(hooked: &WebhookFixture<'_>, wanted: bool) -> Result<()> {
    loop {
        match hooked.made_of(bad_data()).await {
            Err(error) if !error.to_string().contains("denied") => return Err(error),
            outcome if outcome.is_err() == wanted => return Ok(()),
            _ => pause().await,
        }
    }
}

/// Waits until ConfigMaps are mutated (`wanted`) or left unchanged.
async fn until_marked(hooked: &WebhookFixture<'_>, wanted: bool) -> Result<()> {
    loop {
        let created = hooked.made_of(json!({"mutation-start": "yes"})).await?;
        if created["mutation-stage-1"].is_string() == wanted {
            return Ok(());
        }
        pause().await;
    }
}

/// A patch that restores the `CREATE` operation.
fn create_again() -> Result<Patch<()>> {
    let path = "/webhooks/0/rules/0/operations";
    let patch = json!([{"op": "replace", "path": path, "value": ["CREATE"]}]);
    Ok(Patch::Json(serde_json::from_value(patch)?))
}

async fn updates_validating_webhook(ctx: &TestContext<'_>) -> Result<()> {
    let hooked = WebhookFixture::new(ctx).await?;
    let (api, name) = (hooked.validating(), hooked.label_key());
    hooked.validate(name, &[hooked.deny_configmaps()]).await?;
    until_denied(&hooked, true).await?;
    let mut known = api.get(name).await?;
    let hooks = known.webhooks.get_or_insert_default();
    hooks[0].rules.get_or_insert_default()[0].operations = Some(vec!["UPDATE".into()]);
    api.replace(name, &PostParams::default(), &known).await?;
    until_denied(&hooked, false).await?;
    api.patch(name, &PatchParams::default(), &create_again()?).await?;
    until_denied(&hooked, true).await?;
    api.delete(name, &DeleteParams::default()).await?;
    Ok(())
}

async fn updates_mutating_webhook(ctx: &TestContext<'_>) -> Result<()> {
    let hooked = WebhookFixture::new(ctx).await?;
    let (api, name) = (hooked.mutating(), hooked.label_key());
    hooked.mutate(name, &[hooked.mutate_configmaps(1)]).await?;
    let mut known = api.get(name).await?;
    let hooks = known.webhooks.get_or_insert_default();
    hooks[0].rules.get_or_insert_default()[0].operations = Some(vec!["UPDATE".into()]);
    api.replace(name, &PostParams::default(), &known).await?;
    until_marked(&hooked, false).await?;
    api.patch(name, &PatchParams::default(), &create_again()?).await?;
    until_marked(&hooked, true).await?;
    api.delete(name, &DeleteParams::default()).await?;
    Ok(())
}

async fn lists_validating_webhooks(ctx: &TestContext<'_>) -> Result<()> {
    let hooked = WebhookFixture::new(ctx).await?;
    for number in 0..10 {
        let name = format!("{}-{number}", hooked.label_key());
        hooked.validate(&name, &[hooked.deny_configmaps()]).await?;
    }
    let labels = ListParams::default().labels(&format!("{}=true", hooked.label_key()));
    ensure!(hooked.validating().list(&labels).await?.items.len() == 10);
    until_denied(&hooked, true).await?;
    hooked.validating().delete_collection(&DeleteParams::default(), &labels).await?;
    until_denied(&hooked, false).await
}

async fn lists_mutating_webhooks(ctx: &TestContext<'_>) -> Result<()> {
    let hooked = WebhookFixture::new(ctx).await?;
    for number in 0..10 {
        let name = format!("{}-{number}", hooked.label_key());
        hooked.mutate(&name, &[hooked.mutate_configmaps(1)]).await?;
    }
    let labels = ListParams::default().labels(&format!("{}=true", hooked.label_key()));
    ensure!(hooked.mutating().list(&labels).await?.items.len() == 10);
    until_marked(&hooked, true).await?;
    hooked.mutating().delete_collection(&DeleteParams::default(), &labels).await?;
    until_marked(&hooked, false).await
}
