//! An extension API server in a pod behind a Service.
//!
//! Upstream's sample server queries the API server, through the `kubernetes` Service, for the front proxy's CA and
//! about users. Ours reads the CA from a mounted ConfigMap and trusts the front proxy.

use crate::image;
use crate::steps;
use crate::wire::{self, Patch, Rest, code};
use crate::world::{Test, TestContext};
use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Service};
use kube::api::{Api, DynamicObject, ListParams};
use kube::{Discovery, ResourceExt};
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[Test::new(
    "[sig-api-machinery] Aggregator Should be able to support the 1.17 Sample API Server using the current Aggregator [LinuxOnly] [Conformance]",
    |ctx| Box::pin(a_sample_server(ctx)),
)];

const GROUP: &str = "wardle.example.com";
const API_SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const API_SERVICE: &str = "v1alpha1.wardle.example.com";
const FLUNDERS: &str = "/apis/wardle.example.com/v1alpha1/namespaces/default/flunders";
const SERVICE: &str = "sample-api";
const DEPLOYMENT: &str = "sample-apiserver-deployment";
const SERVICE_PORT: u16 = 7443;
const PORT: u16 = 8443;

async fn a_sample_server(ctx: &TestContext<'_>) -> Result<()> {
    let rest = Rest(ctx.client.clone());
    let ca = serve(ctx).await?;
    let service = json!({
        "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
        "metadata": {"name": API_SERVICE},
        "spec": {
            "service": {"namespace": ctx.namespace(), "name": SERVICE, "port": SERVICE_PORT},
            "group": GROUP, "version": "v1alpha1", "caBundle": ca,
            "groupPriorityMinimum": 2000, "versionPriority": 200}});
    rest.create(API_SERVICES, &service).await?;
    until_available(&rest).await?;
    by_plain_requests(&rest).await?;
    let flunders = flunders(ctx).await?;
    let flunder: DynamicObject = serde_json::from_value(flunder("dynamic-flunder"))?;
    flunders.create(&Default::default(), &flunder).await?;
    ensure!(flunders.list(&ListParams::default()).await?.items.len() == 1);
    the_api_service_changes(&rest).await?;
    flunders.delete(&flunder.name_any(), &Default::default()).await?;
    ensure!(flunders.list(&ListParams::default()).await?.items.is_empty());
    flunders.create(&Default::default(), &flunder).await?;
    ensure!(flunders.list(&ListParams::default()).await?.items.len() == 1);
    conditions_are_added(&rest, "StatusPatched", async |path, conditions| {
        let patch = json!({"status": {"conditions": conditions}});
        rest.patch(path, Patch::Merge, &patch).await
    })
    .await?;
    let selected = format!("{API_SERVICES}?labelSelector={API_SERVICE}%3Dupdated");
    ensure!(rest.items(&selected).await?.len() == 1);
    rest.delete(&selected, &Value::Null).await?;
    rest.gone(&format!("{API_SERVICES}/{API_SERVICE}")).await?;
    ensure!(rest.items(&selected).await?.is_empty());
    let gone = rest.get(FLUNDERS).await.err().context("flunders are served still")?;
    ensure!(code(&gone) == 404, "{gone:?}");
    Ok(())
}

/// Starts the server and returns its CA as base64-encoded PEM.
async fn serve(ctx: &TestContext<'_>) -> Result<String> {
    let client = &ctx.client;
    let ca = serving_secret(ctx, "sample-apiserver-secret", SERVICE).await?;
    let published: Api<ConfigMap> = Api::namespaced(client.clone(), "kube-system");
    let published = published.get("extension-apiserver-authentication").await?;
    let map = json!({"metadata": {"name": "authentication"}, "data": published.data});
    steps::create::<ConfigMap>(ctx, map).await?;
    steps::create::<Deployment>(ctx, deployment()).await?;
    steps::wait::<Deployment>(ctx, DEPLOYMENT, |deployment| {
        deployment.status.as_ref().and_then(|s| s.available_replicas) == Some(1)
    })
    .await?;
    let service = json!({
        "metadata": {"name": SERVICE, "labels": {"test": "aggregator"}},
        "spec": {"selector": {"apiserver": "true"},
            "ports": [{"protocol": "TCP", "port": SERVICE_PORT, "targetPort": PORT}]}});
    steps::create::<Service>(ctx, service).await?;
    steps::until_endpoints(ctx, SERVICE).await?;
    Ok(ca)
}

fn deployment() -> Value {
    let labels = json!({"app": "sample-apiserver", "apiserver": "true"});
    let container = json!({
        "name": "sample-apiserver", "image": image::SERVER,
        "args": ["flunders", "--tls-cert-file=/certificates/tls.crt",
            "--tls-private-key-file=/certificates/tls.key",
            "--requestheader-client-ca-file=/authentication/requestheader-client-ca-file",
            format!("--port={PORT}")],
        "readinessProbe": {"periodSeconds": 1,
            "httpGet": {"scheme": "HTTPS", "port": PORT, "path": "/readyz"}},
        "volumeMounts": [
            {"name": "certificates", "readOnly": true, "mountPath": "/certificates"},
            {"name": "authentication", "readOnly": true, "mountPath": "/authentication"}]});
    let volumes = json!([
        {"name": "certificates", "secret": {"secretName": "sample-apiserver-secret"}},
        {"name": "authentication", "configMap": {"name": "authentication"}}]);
    json!({"metadata": {"name": DEPLOYMENT}, "spec": {
        "replicas": 1, "selector": {"matchLabels": labels}, "template": {
            "metadata": {"labels": labels},
            "spec": {"terminationGracePeriodSeconds": 0, "containers": [container],
                "volumes": volumes}}}})
}

fn flunder(name: &str) -> Value {
    json!({"apiVersion": format!("{GROUP}/v1alpha1"), "kind": "Flunder",
        "metadata": {"name": name, "labels": {"sample-label": "true"}}, "spec": {}})
}

async fn until_available(rest: &Rest) -> Result<()> {
    wire::until(async || match rest.get(FLUNDERS).await {
        Ok(_) => Ok(true),
        Err(error) if [403, 404, 503].contains(&code(&error)) => Ok(false),
        Err(error) => Err(error),
    })
    .await
}

async fn by_plain_requests(rest: &Rest) -> Result<()> {
    let created = rest.create(FLUNDERS, &flunder("rest-flunder")).await?;
    ensure!(created["apiVersion"] == format!("{GROUP}/v1alpha1"), "{created}");
    ensure!(
        created["kind"] == "Flunder" && created["metadata"]["name"] == "rest-flunder",
        "{created}"
    );
    ensure!(rest.items(FLUNDERS).await?.len() == 1);
    rest.delete(&format!("{FLUNDERS}/rest-flunder"), &Value::Null).await?;
    ensure!(rest.items(FLUNDERS).await?.is_empty());
    Ok(())
}

/// Returns a client for flunders, found through discovery.
async fn flunders(ctx: &TestContext<'_>) -> Result<Api<DynamicObject>> {
    let discovery = Discovery::new(ctx.client.clone()).filter(&[GROUP]).run().await?;
    let group = discovery.get(GROUP).context("the group is not in discovery")?;
    let found = group.recommended_kind("Flunder").context("the kind is not in discovery")?;
    Ok(Api::namespaced_with(ctx.client.clone(), ctx.namespace(), &found.0))
}

async fn the_api_service_changes(rest: &Rest) -> Result<()> {
    let path = format!("{API_SERVICES}/{API_SERVICE}");
    let status = rest.get(&format!("{path}/status")).await?;
    ensure!(status["status"]["conditions"][0]["message"] == "all checks passed", "{status}");
    let patch = json!({"spec": {"versionPriority": 400}});
    let patched = rest.patch(&path, Patch::Merge, &patch).await?;
    ensure!(patched["spec"]["versionPriority"] == 400, "{patched}");
    let all = rest.items(API_SERVICES).await?;
    ensure!(all.iter().any(|service| service["metadata"]["name"] == API_SERVICE));
    let patch = json!({"metadata": {"labels": {"e2e-apiservice": "patched"}}});
    rest.patch(&path, Patch::Strategic, &patch).await?;
    conditions_are_added(rest, "StatusUpdated", async |path, conditions| {
        rest.update(path, |service| service["status"]["conditions"] = conditions.clone()).await
    })
    .await?;
    let replaced = rest.update(&path, |service| {
        service["metadata"]["labels"] = json!({API_SERVICE: "updated"});
    });
    let replaced = replaced.await?;
    ensure!(replaced["metadata"]["labels"][API_SERVICE] == "updated", "{replaced}");
    Ok(())
}

/// Appends a condition through the status subresource and reads it back.
async fn conditions_are_added(
    rest: &Rest,
    kind: &str,
    write: impl AsyncFn(&str, Value) -> Result<Value>,
) -> Result<()> {
    let path = format!("{API_SERVICES}/{API_SERVICE}/status");
    let mut conditions = rest.get(&path).await?["status"]["conditions"].take();
    let more =
        json!({"type": kind, "status": "True", "reason": "E2E", "message": "Set by e2e test"});
    conditions.as_array_mut().context("no conditions")?.push(more);
    write(&path, conditions).await?;
    let read = rest.get(&path).await?;
    let conditions = read["status"]["conditions"].as_array().context("no conditions")?;
    let found = conditions.iter().any(|c| c["type"] == kind && c["reason"] == "E2E");
    ensure!(found, "{read}");
    Ok(())
}

/// Creates a Secret with a serving certificate for the Service, and returns the certificate as base64-encoded PEM.
async fn serving_secret(ctx: &TestContext<'_>, name: &str, service: &str) -> Result<String> {
    let made = rcgen::generate_simple_self_signed([format!("{service}.{}.svc", ctx.namespace())])?;
    let certificate = STANDARD.encode(made.cert.pem());
    let data = json!({"tls.crt": certificate, "tls.key": STANDARD.encode(made.signing_key.serialize_pem())});
    let secret = json!({"metadata": {"name": name}, "data": data});
    ctx.rest().create(&ctx.path("v1", "secrets"), &secret).await?;
    Ok(certificate)
}
