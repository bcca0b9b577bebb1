//! What monitors ask: the agent's own counts, the list of pods, and what is used.

use super::{Body, Shared, full, json, text, with_type};
use crate::pod::labels::{POD_NAME, POD_NAMESPACE, POD_UID};
use crate::usage::{self, measure};
use http::{Response, StatusCode};
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use rkube_cri::ContainerState;
use serde_json::{Value, json as value};
use std::sync::atomic::AtomicU64;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PLAIN: &str = "text/plain; version=0.0.4; charset=utf-8";

pub fn pods(shared: &Shared) -> Response<Body> {
    let items: Vec<Value> = shared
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
    let pods: Gauge = Gauge::default();
    pods.set(i64::try_from(shared.known.all().len()).unwrap_or(i64::MAX));
    registry.register("kubelet_desired_pods", "Pods bound to this node", pods);
    let resident: Gauge<f64, AtomicU64> = Gauge::default();
    #[allow(clippy::cast_precision_loss)]
    resident.set(resident_bytes() as f64);
    registry.register("process_resident_memory_bytes", "Resident memory of the agent", resident);
    shared.context.tasks.register(&mut registry);
    rkube_runtime::metrics::register_undecodable(&mut registry);
    let mut body = String::new();
    usage::register(&usage::volumes(&shared.context, &shared.known).await, &mut registry);
    match encode(&mut body, &registry) {
        Ok(()) => with_type(StatusCode::OK, OPEN_METRICS, full(body)),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with("VmRSS"));
    line.and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok()).unwrap_or(0) * 1024
}

pub async fn resource(shared: &Shared) -> Response<Body> {
    let measured = measure(&shared.context, &shared.known).await;
    with_type(StatusCode::OK, PLAIN, full(usage::resource(measured.as_ref().ok())))
}

pub async fn cadvisor(shared: &Shared) -> Response<Body> {
    match measure(&shared.context, &shared.known).await {
        Ok(measured) => {
            let body = usage::cadvisor(&measured, &shared.context.cgroups);
            with_type(StatusCode::OK, PLAIN, full(body))
        }
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, error),
    }
}

pub async fn summary(shared: &Shared) -> Response<Body> {
    let (context, known) = (&shared.context, &shared.known);
    let (measured, volumes) = tokio::join!(measure(context, known), usage::volumes(context, known));
    match measured {
        Ok(measured) => json(&usage::summary(
            &measured,
            &volumes,
            &shared.rates,
            &context.cgroups,
            &context.config,
        )),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, error),
    }
}
