//! Runs cluster DNS on this node, and applies the forwarding settings from the administrator's ConfigMaps.

use crate::files::Membership;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, Client};
use rkube_api::extensions::coredns::{self, Custom};
use rkube_net::dns::embedded::ClusterDns;
use rkube_net::dns::{Forwarding, Resolver, server};
use rkube_runtime::ListWatch;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The delay before the server is restarted after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The namespace and name of the kube-dns settings ConfigMap.
const SETTINGS: (&str, &str) = ("kube-system", "kube-dns");

/// Creates the node's resolver, which knows no Services yet.
pub fn new(membership: &Membership) -> ClusterDns {
    let resolver =
        Resolver::new(membership.cluster_dns, &membership.cluster_domain, Arc::default());
    ClusterDns { resolver: Arc::new(resolver), changes: watch::Sender::new(()) }
}

/// Serves DNS on this address forever.
pub async fn serve(address: IpAddr, resolver: &Arc<Resolver>) -> ! {
    loop {
        if let Err(error) = server::run(address, resolver.clone()).await {
            tracing::error!(%error, "failed to serve cluster DNS on this node, will retry");
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Watches the settings forever. Invalid settings are ignored.
pub async fn follow_settings(client: Client, resolver: &Resolver) -> ! {
    let forwarding = follow(client.clone(), SETTINGS, |data| match Forwarding::read(data) {
        Ok(forwarding) => resolver.forward(forwarding),
        Err(error) => {
            tracing::error!("failed to parse ConfigMap {}/{}: {error}", SETTINGS.0, SETTINGS.1)
        }
    });
    let custom = follow(client, coredns::CONFIG_MAP, |data| {
        let custom = Custom::parse(data);
        for warning in &custom.warnings {
            tracing::warn!(warning, "cannot apply a part of the ConfigMap coredns-custom");
        }
        resolver.customize(custom);
    });
    tokio::select! {
        never = forwarding => never,
        never = custom => never,
    }
}

/// Calls `apply` with each version of a ConfigMap's data, which is empty if the ConfigMap does not exist.
async fn follow(
    client: Client,
    (namespace, name): (&str, &str),
    apply: impl Fn(&BTreeMap<String, String>),
) -> ! {
    let api = Api::<ConfigMap>::namespaced(client, namespace);
    let mut settings = ListWatch::new(api).fields(&format!("metadata.name={name}"));
    loop {
        match settings.next().await.applied() {
            Ok(objects) => {
                apply(&objects.into_iter().next().and_then(|o| o.data).unwrap_or_default())
            }
            Err(error) => {
                tracing::warn!(%error, name, "failed to watch a ConfigMap for cluster DNS")
            }
        }
    }
}
