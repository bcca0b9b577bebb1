//! The API servers that a node knows: the configured ones, those discovered from the endpoints of the `kubernetes`
//! Service (all control plane members), and those saved by a previous run.

use crate::files::{Membership, NodeFiles};
use crate::join;
use crate::other_cluster::OtherCluster;
use anyhow::{Context, Result};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Api;
use rkube_api::uri;
use rkube_client::Endpoints;
use rkube_client::token;
use rkube_runtime::list_watch::{Event, ListWatch};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Selects the EndpointSlices of the `kubernetes` Service.
const KUBERNETES_SELECTOR: &str = "kubernetes.io/service-name=kubernetes";
/// How long the servers are unreachable before the log has the remedy, and how often it is repeated.
const ADVICE_DELAY: Duration = Duration::from_secs(20);
const ADVICE_INTERVAL: Duration = Duration::from_secs(300);

/// Creates a client that fails over between the control plane members. The servers in `given` are tried first.
pub fn connect(given: &[String], files: &NodeFiles, member: &Membership) -> Result<Endpoints> {
    for server in given {
        token::https_url(server)?;
    }
    let config = join::node_config(files, member)?;
    let endpoints = Endpoints::new(config, given).context("failed to create the API client")?;
    match files.servers() {
        Ok(learned) => endpoints.set_discovered(&learned),
        Err(error) => tracing::warn!("failed to load the saved list of API servers: {error:#}"),
    }
    Ok(endpoints)
}

/// Watches the members and saves them for the next start. `other` checks the servers' CA when they are not trusted.
pub async fn follow(endpoints: &Endpoints, files: &NodeFiles, mut other: OtherCluster<'_>) -> ! {
    let api = Api::<EndpointSlice>::namespaced(endpoints.client(), "default");
    let mut slices = ListWatch::new(api).labels(KUBERNETES_SELECTOR);
    let mut known = Known::default();
    let mut advice_due = None;
    loop {
        let event = slices.next().await;
        if !matches!(event, Event::Failed(_)) {
            advice_due = None;
        } else if *advice_due.get_or_insert(Instant::now() + ADVICE_DELAY) <= Instant::now() {
            advice_due = Some(Instant::now() + ADVICE_INTERVAL);
            tracing::error!(
                "failed to reach any server ({}). If the server's address has changed, restart this agent \
                 with --server https://NEW_ADDRESS:PORT; it needs no token. Until then this node's pods keep running",
                endpoints.urls().join(", ")
            );
        }
        if let Event::Failed(error) = &event {
            tracing::warn!(
                error = rkube_client::chain(error),
                "failed to watch the API server endpoints"
            );
            other.check(error, &endpoints.urls()).await;
        }
        let Some(urls) = known.take(event) else { continue };
        tracing::info!(?urls, "updated the list of API servers");
        endpoints.set_discovered(&urls);
        // The list only helps the next start, so a failure is not fatal.
        if let Err(error) = files.save_servers(&urls) {
            tracing::warn!("failed to save the list of API servers: {error:#}");
        }
    }
}

/// The URLs of each slice, and the list that was last returned.
#[derive(Default)]
struct Known {
    slices: BTreeMap<String, Vec<String>>,
    published: Vec<String>,
}

impl Known {
    /// Applies an event, and returns all URLs if they have changed. An empty list is ignored: some server must have
    /// sent the event.
    fn take(&mut self, event: Event<EndpointSlice>) -> Option<Vec<String>> {
        let name = |slice: &EndpointSlice| slice.metadata.name.clone().unwrap_or_default();
        match event {
            Event::Listed { items, skipped, .. } => {
                self.slices.retain(|name, _| skipped.contains("default", name));
                self.slices.extend(items.iter().map(|slice| (name(slice), urls(slice))));
            }
            Event::Applied(slice) => {
                self.slices.insert(name(&slice), urls(&slice));
            }
            Event::Deleted(slice) => {
                self.slices.remove(&name(&slice));
            }
            Event::Undecodable(_) | Event::Failed(_) => return None,
        }
        let urls: Vec<String> = self.slices.values().flatten().cloned().collect();
        let is_changed = !urls.is_empty() && urls != self.published;
        is_changed.then(|| self.published.clone_from(&urls)).map(|()| urls)
    }
}

/// The API server URLs in an EndpointSlice.
fn urls(slice: &EndpointSlice) -> Vec<String> {
    let ports = slice.ports.iter().flatten();
    let Some(port) = ports.filter(|p| p.name.as_deref() == Some("https")).find_map(|p| p.port)
    else {
        return Vec::new();
    };
    let addresses = slice.endpoints.iter().flatten().flat_map(|e| &e.addresses);
    addresses.map(|address| format!("https://{}", uri::authority(address, port))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::Node;
    use kube::api::ListParams;
    use rkube_apiserver::{ApiServer, ApiServerConfig};
    use serde_json::json;
    use std::net::IpAddr;
    use std::sync::Arc;
    use tokio::net::TcpListener;
    use tokio_util::sync::CancellationToken;

    fn slice(name: &str, family: &str, port: u16, addresses: &[&str]) -> EndpointSlice {
        let endpoints: Vec<_> = addresses.iter().map(|a| json!({"addresses": [a]})).collect();
        serde_json::from_value(json!({
            "metadata": {"name": name}, "addressType": family, "endpoints": endpoints,
            "ports": [{"name": "https", "port": port}],
        }))
        .unwrap()
    }

    #[test]
    fn members_are_learned_from_all_slices() {
        let mut known = Known::default();
        let first = slice("kubernetes", "IPv4", 6443, &["192.0.2.1", "192.0.2.2"]);
        let listed = Event::Listed {
            items: vec![first.clone()],
            skipped: Default::default(),
            revision: String::new(),
        };
        let both = ["https://192.0.2.1:6443", "https://192.0.2.2:6443"].map(String::from).to_vec();
        assert_eq!(known.take(listed), Some(both.clone()));
        assert_eq!(known.take(Event::Applied(first.clone())), None, "unchanged");
        let other = slice("kubernetes-ipv6-1", "IPv6", 1, &["2001:db8::1"]);
        let mut all = both.clone();
        all.push("https://[2001:db8::1]:1".into());
        assert_eq!(known.take(Event::Applied(other.clone())), Some(all));
        assert_eq!(known.take(Event::Deleted(other)), Some(both));
        assert_eq!(known.take(Event::Deleted(first)), None, "an empty list is ignored");
    }

    /// Starts a single-member API server and returns it with its URL.
    async fn serve(dir: &std::path::Path) -> (Arc<ApiServer>, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let mut config = ApiServerConfig::new(dir);
        config.secure_port = port;
        config.advertise_address = IpAddr::from([192, 0, 2, 1]);
        let server = ApiServer::start(config).await.unwrap();
        let serving = server.clone();
        tokio::spawn(async move { serving.serve(listener, CancellationToken::new()).await });
        (server, format!("https://127.0.0.1:{port}"))
    }

    #[tokio::test]
    async fn node_skips_dead_and_silent_servers_and_discovers_members() {
        let cluster = tempfile::tempdir().unwrap();
        let node = tempfile::tempdir().unwrap();
        let (server, live) = serve(cluster.path()).await;
        let closed = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dead = format!("https://{}", closed.local_addr().unwrap());
        drop(closed);
        // Accepts connections but never responds.
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mute = format!("https://{}", silent.local_addr().unwrap());

        let token = server.create_token(Duration::from_secs(60)).await.unwrap();
        let files = NodeFiles::new(node.path());
        let ways = [dead.clone(), live.clone()];
        let at = [IpAddr::from([127, 0, 0, 1])];
        let member = join::ensure_member(&files, &ways, Some(&token), "n1", &at).await.unwrap();

        let endpoints = connect(&[dead, mute, live], &files, &member).unwrap();
        let nodes = Api::<Node>::all(endpoints.client());
        assert!(nodes.list(&ListParams::default()).await.unwrap().items.is_empty());
        let follower = follow(&endpoints, &files, OtherCluster::new(&member, Some(&token)));
        let learned = async {
            while files.servers().unwrap().is_empty() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::select! {
            never = follower => never,
            () = learned => {}
        }
        let port = server.config().secure_port;
        assert_eq!(files.servers().unwrap(), [format!("https://192.0.2.1:{port}")]);
        assert_eq!(endpoints.urls().len(), 4);
        server.shutdown().await;
    }

    #[tokio::test]
    async fn token_of_another_cluster_joins_it_if_reachable() {
        let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let (old, old_url) = serve(dirs[0].path()).await;
        let (new, new_url) = serve(dirs[1].path()).await;
        let files = NodeFiles::new(dirs[2].path());
        let life = Duration::from_secs(60);
        let tokens = [old.create_token(life).await.unwrap(), new.create_token(life).await.unwrap()];
        let joins = async |url: &String, token: Option<&String>| {
            let ways = [url.clone()];
            let at = [IpAddr::from([127, 0, 0, 1])];
            let token = token.map(String::as_str);
            join::ensure_member(&files, &ways, token, "n1", &at).await.unwrap().ca
        };
        assert_eq!(joins(&old_url, Some(&tokens[0])).await, old.ca_pem());

        // The new cluster's certificate is not trusted, whatever its name.
        let member = files.membership().unwrap().unwrap();
        let untrusted = connect(std::slice::from_ref(&new_url), &files, &member).unwrap();
        let rejected = Api::<Node>::all(untrusted.client()).list(&ListParams::default()).await;
        let error = rkube_client::chain(&rejected.unwrap_err());
        assert!(error.contains("invalid peer certificate"), "{error}");

        assert_eq!(joins(&new_url, None).await, old.ca_pem(), "no token was given");
        assert_eq!(
            joins(&old_url, Some(&tokens[1])).await,
            old.ca_pem(),
            "the new one is not there"
        );
        assert_eq!(joins(&new_url, Some(&tokens[1])).await, new.ca_pem());
        // The original token, left in a service unit file, does no harm.
        assert_eq!(joins(&new_url, Some(&tokens[0])).await, new.ca_pem());
        old.shutdown().await;
        new.shutdown().await;
    }
}
