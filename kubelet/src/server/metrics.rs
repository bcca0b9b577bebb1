//! The monitoring endpoints: the agent's metrics, the pod lists and resource usage.

use super::handler::{Body, Query, Shared, full, json, text, with_type};
use crate::pod::spec::labels::{POD_NAME, POD_NAMESPACE, POD_UID};
use crate::usage::{self, measure};
use http::{Response, StatusCode};
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;
use rkube_api::selector::LabelSelector;
use rkube_cri::ContainerState;
use serde_json::{Value, json as value};
use std::path::Path;

const OPENMETRICS_CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const TEXT_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

pub fn pods(shared: &Shared) -> Response<Body> {
    let items: Vec<Value> = shared
        .context
        .known
        .all()
        .iter()
        .filter_map(|pod| serde_json::to_value(pod.as_ref()).ok())
        .collect();
    json(&value!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items}))
}

/// The pods that have a running container, according to the runtime.
pub async fn running_pods(shared: &Shared) -> Response<Body> {
    let containers = match shared.context.runtime.list_containers().await {
        Ok(containers) => containers,
        Err(error) => return text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    };
    let mut pods = std::collections::BTreeMap::<_, Vec<Value>>::new();
    for container in containers.iter().filter(|c| c.state == ContainerState::Running) {
        let pod = [POD_NAMESPACE, POD_NAME, POD_UID].map(|label| container.labels.get(label));
        pods.entry(pod)
            .or_default()
            .push(value!({"name": container.name, "image": container.image}));
    }
    let items = pods.into_iter().map(|([namespace, name, uid], containers)| {
        let metadata = value!({"namespace": namespace, "name": name, "uid": uid});
        value!({"metadata": metadata, "spec": {"containers": containers}})
    });
    json(
        &value!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": Vec::from_iter(items)}),
    )
}

pub async fn metrics(shared: &Shared) -> Response<Body> {
    let mut registry = Registry::default();
    let running = Family::<Vec<(String, String)>, Gauge>::default();
    let containers = shared.context.runtime.list_containers().await.unwrap_or_default();
    for container in &containers {
        let state = match container.state {
            ContainerState::Created => "created",
            ContainerState::Running => "running",
            ContainerState::Exited => "exited",
            ContainerState::Unknown => "unknown",
        };
        running.get_or_create(&vec![("container_state".to_owned(), state.to_owned())]).inc();
    }
    registry.register("kubelet_running_containers", "Containers by state", running);
    let count = |count: usize| ConstGauge::new(i64::try_from(count).unwrap_or(i64::MAX));
    registry.register(
        "kubelet_desired_pods",
        "Pods bound to this node",
        count(shared.context.known.all().len()),
    );
    if let Ok(sandboxes) = shared.context.runtime.list_sandboxes().await {
        let ready = sandboxes.iter().filter(|sandbox| sandbox.ready).count();
        registry.register("kubelet_running_pods", "Pods with a running sandbox", count(ready));
    }
    let config = &shared.context.config;
    let name = Family::<[(&str, String); 1], Gauge>::default();
    name.get_or_create(&[("node", config.node_name.clone())]).set(1);
    registry.register("kubelet_node_name", "The name of the node", name);
    // The kubelet uses one certificate as both client and server.
    if let Some(seconds) = config.tls_cert_file.as_deref().and_then(seconds_until_expiry) {
        for role in ["client", "server"] {
            let name = format!("kubelet_certificate_manager_{role}_ttl_seconds");
            registry.register(name, "Time until the certificate expires", ConstGauge::new(seconds));
        }
    }
    crate::metrics::register(&mut registry);
    rkube_process::metrics::register(&mut registry, rkube_api::version::API);
    shared.context.tasks.register(&mut registry);
    rkube_runtime::metrics::register_undecodable(&mut registry);
    usage::register(&usage::volumes(&shared.context).await, &mut registry);
    encoded(&registry)
}

pub fn probes(shared: &Shared) -> Response<Body> {
    let mut registry = Registry::default();
    shared.context.probe_results.register(&shared.context.known.all(), &mut registry);
    encoded(&registry)
}

/// Serves the result of `/healthz` as SLI metrics.
pub fn slis(shared: &Shared) -> Response<Body> {
    let mut registry = Registry::default();
    let checks = Family::<[(&str, &str); 2], Gauge>::default();
    let is_healthy = shared.context.tasks.failure().is_none();
    checks.get_or_create(&[("name", "tasks"), ("type", "healthz")]).set(is_healthy.into());
    registry.register("kubernetes_healthcheck", "Whether a health check passes", checks);
    encoded(&registry)
}

fn encoded(registry: &Registry) -> Response<Body> {
    let mut body = String::new();
    match encode(&mut body, registry) {
        Ok(()) => with_type(StatusCode::OK, OPENMETRICS_CONTENT_TYPE, full(body)),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

fn seconds_until_expiry(certificate: &Path) -> Option<i64> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(&std::fs::read(certificate).ok()?).ok()?;
    let expiry = pem.parse_x509().ok()?.validity().not_after.timestamp();
    Some(expiry - jiff::Timestamp::now().as_second())
}

pub async fn resource(shared: &Shared) -> Response<Body> {
    let measured = measure(&shared.context).await;
    with_type(StatusCode::OK, TEXT_CONTENT_TYPE, full(usage::resource(measured.as_ref().ok())))
}

pub async fn cadvisor(shared: &Shared) -> Response<Body> {
    let body = async {
        let measured = measure(&shared.context).await?;
        let cgroups = shared.context.cgroups.clone();
        let read = tokio::task::spawn_blocking(move || usage::cadvisor(&measured, &cgroups));
        anyhow::Ok(read.await?)
    };
    match body.await {
        Ok(body) => with_type(StatusCode::OK, TEXT_CONTENT_TYPE, full(body)),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}")),
    }
}

pub fn day(shared: &Shared, query: &Query) -> Response<Body> {
    match LabelSelector::parse(query.get("labelSelector").unwrap_or_default()) {
        Ok(selector) => {
            json(&shared.day.select(query.get("namespace").unwrap_or_default(), &selector))
        }
        Err(error) => text(StatusCode::BAD_REQUEST, error.0),
    }
}

pub async fn summary(shared: &Shared) -> Response<Body> {
    let context = &shared.context;
    let (measured, volumes) = tokio::join!(measure(context), usage::volumes(context));
    match measured {
        Ok(measured) => json(&usage::summary(
            &measured,
            &volumes,
            &shared.rates,
            &context.cgroups,
            &context.config,
        )),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}")),
    }
}
