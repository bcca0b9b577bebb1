//! Cluster DNS on this node: it answers, and asks those that the cluster's administrator names.

use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, Client};
use rkube_net::dns::{Forwarding, Resolver, server};
use rkube_runtime::ListWatch;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// How long after a failure the address is tried again.
const RETRY: Duration = Duration::from_secs(5);
/// The ConfigMap with the settings, known from kube-dns.
const SETTINGS: (&str, &str) = ("kube-system", "kube-dns");

/// Answers at this address for ever.
pub async fn answer(address: IpAddr, resolver: &Arc<Resolver>) -> Infallible {
    loop {
        if let Err(error) = server::run(address, resolver.clone()).await {
            tracing::error!(%error, "cluster DNS on this node");
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Follows the settings for ever. Those that can't be read change nothing.
pub async fn follow_settings(client: Client, resolver: &Resolver) -> Infallible {
    let (namespace, name) = SETTINGS;
    let api = Api::<ConfigMap>::namespaced(client, namespace);
    let mut settings = ListWatch::new(api).fields(&format!("metadata.name={name}"));
    loop {
        let objects = match settings.next().await.applied() {
            Ok(objects) => objects,
            Err(error) => {
                tracing::warn!(%error, "watching the settings of cluster DNS");
                continue;
            }
        };
        let object = objects.into_iter().next();
        let read = Forwarding::read(&object.and_then(|o| o.data).unwrap_or_default());
        match read {
            Ok(forwarding) => resolver.forward(forwarding),
            Err(error) => tracing::error!("ConfigMap {namespace}/{name}: {error}"),
        }
    }
}
