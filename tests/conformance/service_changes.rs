//! Changing a Service's type, and session affinity.

use crate::services::{Asker, ROUNDS};
use crate::steps::update;
use crate::wire::until;
use crate::world::{Scene, Test, tests};
use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::Service;
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub const TESTS: &[Test] = tests! { "[sig-network] Services should", "[Conformance]";
    "be able to change the type from ClusterIP to ExternalName" => |s| leads_away(s, "ClusterIP");
    "be able to change the type from NodePort to ExternalName" => |s| leads_away(s, "NodePort");
    "be able to change the type from ExternalName to ClusterIP" => |s| leads_to_pods(s, "ClusterIP");
    "be able to change the type from ExternalName to NodePort" => |s| leads_to_pods(s, "NodePort");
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
const NODE: &str = "10.99.0.11";

/// The node address and port of a Service, if it has a node port.
fn node_port(service: &Service) -> Option<String> {
    let ports = service.spec.as_ref()?.ports.as_ref()?;
    ports.first()?.node_port.map(|port| format!("{NODE}:{port}"))
}

fn web(kind: &str) -> Value {
    json!({"type": kind, "selector": {"app": "web"}, "ports": [{"port": 80}]})
}

/// Changes a Service with pods to `ExternalName`.
async fn leads_away(scene: &Scene<'_>, from: &str) -> Result<()> {
    let asker = Asker::new(scene).await?;
    asker.pods(&["server"], json!({"app": "web"}), 80).await?;
    let place = node_port(&asker.service("changed", web(from)).await?);
    asker.until_page("changed", "server").await?;
    let name = asker.name("other");
    let changed = update::<Service>(scene, "changed", |service| {
        let spec = service.spec.get_or_insert_default();
        spec.type_ = Some("ExternalName".into());
        spec.external_name = Some(name.clone());
    });
    let spec = changed.await?.spec.context("a spec")?;
    ensure!(spec.cluster_ip.is_none_or(|ip| ip.is_empty()), "it keeps its address");
    asker.until_known("cname", &asker.name("changed"), &name).await?;
    match place {
        Some(place) => asker.until_page(&place, "").await,
        None => Ok(()),
    }
}

/// Changes an `ExternalName` Service to one with pods.
async fn leads_to_pods(scene: &Scene<'_>, to: &str) -> Result<()> {
    let asker = Asker::new(scene).await?;
    asker.pods(&["server"], json!({"app": "web"}), 80).await?;
    let name = asker.name("other");
    asker.service("changed", json!({"type": "ExternalName", "externalName": name})).await?;
    asker.until_known("cname", &asker.name("changed"), &name).await?;
    let spec = serde_json::from_value(web(to))?;
    let changed =
        update::<Service>(scene, "changed", |service| service.spec = Some(Clone::clone(&spec)));
    let place = node_port(&changed.await?);
    ensure!(place.is_some() == (to == "NodePort"), "{place:?}");
    for place in place.as_deref().into_iter().chain(["changed"]) {
        asker.until_page(place, "server").await?;
    }
    Ok(())
}

/// Sets each affinity in turn and checks that a client reaches one pod (`ClientIP`) or all of them.
async fn affinity(scene: &Scene<'_>, kind: &str, turns: &[&str]) -> Result<()> {
    let (asker, pods) = (Asker::new(scene).await?, ["a", "b", "c"]);
    asker.pods(&pods, json!({"app": "web"}), 80).await?;
    let place = node_port(&asker.service("sticky", web(kind)).await?);
    let place = place.as_deref().unwrap_or("sticky");
    asker.until_endpoints("sticky").await?;
    for turn in turns {
        update::<Service>(scene, "sticky", |service| {
            let spec = service.spec.get_or_insert_default();
            spec.session_affinity = Some((*turn).to_owned());
            spec.session_affinity_config = None;
        })
        .await?;
        let wanted = if *turn == "ClientIP" { 1 } else { pods.len() };
        until(async || {
            let mut seen = BTreeSet::new();
            for _ in 0..ROUNDS {
                seen.insert(asker.page(place).await?);
            }
            Ok(seen.len() == wanted && !seen.contains(""))
        })
        .await
        .with_context(|| format!("affinity {turn}"))?;
    }
    Ok(())
}
