//! Changing a Service's type, and session affinity.

use crate::services::{ClientPod, ROUNDS};
use crate::steps::update;
use crate::wire::until;
use crate::world::{Test, TestContext, tests};
use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::Service;
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub const TESTS: &[Test] = tests! { "[sig-network] Services should", "[Conformance]";
    "be able to change the type from ClusterIP to ExternalName" => |s| changes_to_external_name(s, "ClusterIP");
    "be able to change the type from NodePort to ExternalName" => |s| changes_to_external_name(s, "NodePort");
    "be able to change the type from ExternalName to ClusterIP" => |s| changes_from_external_name(s, "ClusterIP");
    "be able to change the type from ExternalName to NodePort" => |s| changes_from_external_name(s, "NodePort");
    "be able to switch session affinity for NodePort service [LinuxOnly]" =>
        |s| affinity(s, "NodePort", &["None", "ClientIP", "None"]);
    "be able to switch session affinity for service with type clusterIP [LinuxOnly]" =>
        |s| affinity(s, "ClusterIP", &["None", "ClientIP", "None"]);
    "have session affinity work for NodePort service [LinuxOnly]" =>
        |s| affinity(s, "NodePort", &["ClientIP"]);
    "have session affinity work for service with type clusterIP [LinuxOnly]" =>
        |s| affinity(s, "ClusterIP", &["ClientIP"]);
};

/// The only node's address.
const NODE_IP: &str = "10.99.0.11";

/// The node address and port of a Service, if it has a node port.
fn node_port(service: &Service) -> Option<String> {
    let ports = service.spec.as_ref()?.ports.as_ref()?;
    ports.first()?.node_port.map(|port| format!("{NODE_IP}:{port}"))
}

fn web(kind: &str) -> Value {
    json!({"type": kind, "selector": {"app": "web"}, "ports": [{"port": 80}]})
}

/// Changes a Service with pods to `ExternalName`.
async fn changes_to_external_name(ctx: &TestContext<'_>, from: &str) -> Result<()> {
    let client = ClientPod::new(ctx).await?;
    client.pods(&["server"], json!({"app": "web"}), 80).await?;
    let place = node_port(&client.service("changed", web(from)).await?);
    client.until_page("changed", "server").await?;
    let name = client.name("other");
    let changed = update::<Service>(ctx, "changed", |service| {
        let spec = service.spec.get_or_insert_default();
        spec.type_ = Some("ExternalName".into());
        spec.external_name = Some(name.clone());
    });
    let spec = changed.await?.spec.context("a spec")?;
    ensure!(spec.cluster_ip.is_none_or(|ip| ip.is_empty()), "it keeps its address");
    client.until_resolves("cname", &client.name("changed"), &name).await?;
    match place {
        Some(place) => client.until_page(&place, "").await,
        None => Ok(()),
    }
}

/// Changes an `ExternalName` Service to one with pods.
async fn changes_from_external_name(ctx: &TestContext<'_>, to: &str) -> Result<()> {
    let client = ClientPod::new(ctx).await?;
    client.pods(&["server"], json!({"app": "web"}), 80).await?;
    let name = client.name("other");
    client.service("changed", json!({"type": "ExternalName", "externalName": name})).await?;
    client.until_resolves("cname", &client.name("changed"), &name).await?;
    let spec = serde_json::from_value(web(to))?;
    let changed =
        update::<Service>(ctx, "changed", |service| service.spec = Some(Clone::clone(&spec)));
    let place = node_port(&changed.await?);
    ensure!(place.is_some() == (to == "NodePort"), "{place:?}");
    for place in place.as_deref().into_iter().chain(["changed"]) {
        client.until_page(place, "server").await?;
    }
    Ok(())
}

/// Sets each affinity in turn and checks that a client reaches one pod (`ClientIP`) or all of them.
async fn affinity(ctx: &TestContext<'_>, kind: &str, turns: &[&str]) -> Result<()> {
    let client = ClientPod::new(ctx).await?;
    let pods = ["a", "b", "c"];
    client.pods(&pods, json!({"app": "web"}), 80).await?;
    let place = node_port(&client.service("sticky", web(kind)).await?);
    let place = place.as_deref().unwrap_or("sticky");
    client.until_endpoints("sticky").await?;
    for turn in turns {
        update::<Service>(ctx, "sticky", |service| {
            let spec = service.spec.get_or_insert_default();
            spec.session_affinity = Some((*turn).to_owned());
            spec.session_affinity_config = None;
        })
        .await?;
        let wanted = if *turn == "ClientIP" { 1 } else { pods.len() };
        until(async || {
            let mut seen = BTreeSet::new();
            for _ in 0..ROUNDS {
                seen.insert(client.page(place).await?);
            }
            Ok(seen.len() == wanted && !seen.contains(""))
        })
        .await
        .with_context(|| format!("affinity {turn}"))?;
    }
    Ok(())
}
