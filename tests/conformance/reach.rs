//! Connectivity between pods, nodes and Services by protocol, and endpoint latency. The pods run an equivalent of
//! upstream's `netexec`, which dials other pods on request.

use crate::image::SERVER;
use crate::steps::until_endpoints;
use crate::steps::{create, is_ready, wait, web_pod};
use crate::wire::{text, until};
use crate::world::{Test, TestContext, tests};
use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::core::v1::{Pod, Service};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

pub const TESTS: &[Test] = tests! { "[sig-network]", "[Conformance]";
    "Networking Granular Checks: Pods should function for intra-pod communication: http [NodeConformance]" =>
        |s| pods_are_reachable(s, false, "http");
    "Networking Granular Checks: Pods should function for intra-pod communication: udp [NodeConformance]" =>
        |s| pods_are_reachable(s, false, "udp");
    "Networking Granular Checks: Pods should function for node-pod communication: http [LinuxOnly] [NodeConformance]" =>
        |s| pods_are_reachable(s, true, "http");
    "Networking Granular Checks: Pods should function for node-pod communication: udp [LinuxOnly] [NodeConformance]" =>
        |s| pods_are_reachable(s, true, "udp");
    "HostPort validates that there is no conflict between pods with same hostPort but different hostIP and protocol [LinuxOnly]" =>
        host_ports;
    "Services should serve endpoints on same port and different protocols" => one_port_for_both;
    "Service endpoints latency should not be very high" => endpoints_latency;
};

/// The HTTP and UDP ports of a pod.
const PORTS: (u16, u16) = (8080, 8081);

/// Starts a pod that serves its hostname and can dial other pods.
async fn start(ctx: &TestContext<'_>, name: &str, ports: (u16, u16), more: Value) -> Result<Pod> {
    let arguments =
        ["netexec".to_owned(), format!("--port={}", ports.0), format!("--udp-port={}", ports.1)];
    let container = json!({"name": "server", "image": SERVER, "args": arguments,
        "readinessProbe": {"tcpSocket": {"port": ports.0}, "periodSeconds": 1}});
    let mut spec = json!({"terminationGracePeriodSeconds": 0, "containers": [container]});
    for (key, value) in more.as_object().into_iter().flatten() {
        spec[key] = value.clone();
    }
    let labels = json!({"app": "server"});
    let metadata = json!({"name": name, "labels": labels});
    create::<Pod>(ctx, json!({"metadata": metadata, "spec": spec})).await?;
    wait(ctx, name, is_ready).await
}

/// Waits until the pod `client`, which listens on `port`, gets the response `wanted` from `place`.
async fn until_dial_returns(
    ctx: &TestContext<'_>,
    (client, port): (&str, u16),
    (protocol, place): (&str, (&str, u16)),
    wanted: &str,
) -> Result<()> {
    let pods = ctx.path("v1", "pods");
    let (host, of_host) = place;
    let query = format!("protocol={protocol}&host={host}&port={of_host}");
    let path = format!("{pods}/{client}:{port}/proxy/dial?{query}");
    let mut last = Value::Null;
    let result = until(async || {
        last = ctx.rest().get(&path).await?;
        Ok(last["responses"][0] == wanted)
    });
    result.await.with_context(|| format!("{protocol} to {host}:{of_host}: {last}"))
}

/// Checks that a client pod, on the host network if `from_node`, reaches each server pod.
async fn pods_are_reachable(ctx: &TestContext<'_>, from_node: bool, protocol: &str) -> Result<()> {
    // On the host network, concurrent tests need distinct ports.
    let ports = match (from_node, protocol) {
        (false, _) => PORTS,
        (true, "udp") => (18_080, 18_081),
        (true, _) => (18_082, 18_083),
    };
    start(ctx, "asker", ports, json!({"hostNetwork": from_node})).await?;
    for name in ["one", "two"] {
        let pod = start(ctx, name, PORTS, json!({})).await?;
        let ip = pod.status.and_then(|status| status.pod_ip).context("an address")?;
        let port = if protocol == "udp" { PORTS.1 } else { PORTS.0 };
        until_dial_returns(ctx, ("asker", ports.0), (protocol, (&ip, port)), name).await?;
    }
    Ok(())
}

/// Three pods share a host port: TCP on the loopback address, and TCP and UDP on the node's address.
async fn host_ports(ctx: &TestContext<'_>) -> Result<()> {
    const PORT: u16 = 54_323;
    let client = start(ctx, "asker", (18_084, 18_085), json!({"hostNetwork": true})).await?;
    let node = client.status.and_then(|status| status.host_ip).context("the node's address")?;
    let pods = [
        ("one", "127.0.0.1", "TCP", "http", PORTS.0),
        ("two", node.as_str(), "TCP", "http", PORTS.0),
        ("three", node.as_str(), "UDP", "udp", PORTS.1),
    ];
    for (name, ip, protocol, _, port) in pods {
        let port =
            json!({"containerPort": port, "hostPort": PORT, "hostIP": ip, "protocol": protocol});
        let arguments = [format!("--port={}", PORTS.0), format!("--udp-port={}", PORTS.1)];
        let container = json!({"name": "server", "image": SERVER, "ports": [port],
            "args": ["netexec", arguments[0], arguments[1]],
            "readinessProbe": {"tcpSocket": {"port": PORTS.0}, "periodSeconds": 1}});
        let pod = json!({"metadata": {"name": name},
            "spec": {"terminationGracePeriodSeconds": 0, "containers": [container]}});
        create::<Pod>(ctx, pod).await?;
        wait::<Pod>(ctx, name, is_ready).await?;
    }
    for (name, ip, _, protocol, _) in pods {
        until_dial_returns(ctx, ("asker", 18_084), (protocol, (ip, PORT)), name).await?;
    }
    Ok(())
}

async fn one_port_for_both(ctx: &TestContext<'_>) -> Result<()> {
    let ports = json!([
        {"name": "tcp", "protocol": "TCP", "port": 80, "targetPort": PORTS.0},
        {"name": "udp", "protocol": "UDP", "port": 80, "targetPort": PORTS.1},
    ]);
    let spec = json!({"selector": {"app": "server"}, "ports": ports});
    create::<Service>(ctx, json!({"metadata": {"name": "both"}, "spec": spec})).await?;
    start(ctx, "server", PORTS, json!({})).await?;
    for protocol in ["http", "udp"] {
        let to = (protocol, ("both", 80));
        until_dial_returns(ctx, ("server", PORTS.0), to, "server").await?;
    }
    let slices = ctx.path("discovery.k8s.io/v1", "endpointslices");
    let slices = ctx.rest().items(&slices).await?;
    let ports = slices.iter().flat_map(|slice| slice["ports"].as_array().into_iter().flatten());
    let mut protocols = ports.map(|port| text(port, "/protocol")).collect::<Result<Vec<_>>>()?;
    protocols.sort_unstable();
    ensure!(protocols == ["TCP", "UDP"], "{slices:?}");
    Ok(())
}

/// Of 100 Services, 50% must have an endpoint within 20 s and 90% within 50 s.
async fn endpoints_latency(ctx: &TestContext<'_>) -> Result<()> {
    const SERVICES: usize = 100;
    const CONCURRENCY: usize = 15;
    create::<Pod>(ctx, web_pod("server", json!({"app": "server"}))).await?;
    wait::<Pod>(ctx, "server", is_ready).await?;
    let took = async |n: usize| {
        let name = format!("latency-{n}");
        let began = Instant::now();
        let spec = json!({"selector": {"app": "server"}, "ports": [{"port": 80}]});
        create::<Service>(ctx, json!({"metadata": {"name": name}, "spec": spec})).await?;
        until_endpoints(ctx, &name).await?;
        anyhow::Ok(began.elapsed())
    };
    let all = stream::iter(0..SERVICES).map(took).buffer_unordered(CONCURRENCY);
    let mut all: Vec<Duration> = all.try_collect().await?;
    all.sort_unstable();
    let median = all[SERVICES / 2];
    let p90 = all[SERVICES * 9 / 10];
    ensure!(
        median < Duration::from_secs(20) && p90 < Duration::from_secs(50),
        "{median:?} {p90:?}"
    );
    Ok(())
}
