//! API clients for administrative commands.

use crate::args::AdminArgs;
use anyhow::{Context, Result, bail};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Client;
use kube::api::{Api, Patch, PatchParams};
use kube::client::Body;
use kube::config::{Config, Kubeconfig};
use rkube_apiserver::settings;
use rkube_client::token;
use rkube_client::{Endpoints, Protocol, Route};
use serde_json::json;
use std::path::{Path, PathBuf};

/// Returns a client for a kubeconfig's server and user.
pub async fn from_kubeconfig(path: &Path) -> Result<Client> {
    let (mut config, _) = read(path).await?;
    config.default_retry = false;
    Ok(rkube_client::connect(config, Route::Internal, Protocol::Http1)?)
}

/// Returns the client selected by the command line: for `--server`, or else for any reachable member in the kubeconfig.
pub async fn admin(args: &AdminArgs) -> Result<Client> {
    let own = args.data.data_dir.join("admin.kubeconfig");
    let path = args.kubeconfig.as_deref().unwrap_or(&own);
    if let Some(server) = &args.server {
        token::https_url(server)?;
    }
    let (config, members) = read(path).await?;
    let urls = args.server.clone().map_or(members, |server| vec![server]);
    Ok(Endpoints::for_command(config, &urls).with_context(|| creation_failure(path))?.client())
}

/// Returns a component's client for any reachable member in a kubeconfig.
pub async fn with_failover(path: &Path) -> Result<Client> {
    let (config, members) = read(path).await?;
    Ok(Endpoints::new(config, &members).with_context(|| creation_failure(path))?.client())
}

fn creation_failure(kubeconfig: &Path) -> String {
    format!("failed to create a client from {}", kubeconfig.display())
}

/// A client that reloads its kubeconfig, which the member rewrites before the certificates expire.
pub struct ReloadingClient {
    path: PathBuf,
    seen: Vec<u8>,
    endpoints: Endpoints,
}

impl ReloadingClient {
    pub async fn new(path: PathBuf) -> Result<Self> {
        let (config, _) = read(&path).await?;
        let url = config.cluster_url.to_string();
        Ok(ReloadingClient { path, seen: Vec::new(), endpoints: Endpoints::new(config, &[url])? })
    }

    pub fn client(&self) -> Client {
        self.endpoints.client()
    }

    /// Reloads the kubeconfig if it has changed and is readable.
    pub async fn refresh(&mut self) {
        if let Ok(text) = std::fs::read(&self.path)
            && text != self.seen
            && let Ok((config, _)) = read(&self.path).await
        {
            self.endpoints.reconnect(config);
            self.seen = text;
        }
    }
}

/// Returns the configuration of a kubeconfig's current context, and the URLs of its server and the other members.
async fn read(path: &Path) -> Result<(Config, Vec<String>)> {
    let kubeconfig = Kubeconfig::read_from(path)
        .with_context(|| format!("failed to read {}", path.display()))?;
    let others = other_members(&kubeconfig)?;
    let config = rkube_client::load(kubeconfig).await;
    let config = config.with_context(|| format!("failed to load {}", path.display()))?;
    let members = [vec![config.cluster_url.to_string()], others].concat();
    Ok((config, members))
}

/// Returns the additional members listed in the current context's cluster.
fn other_members(kubeconfig: &Kubeconfig) -> Result<Vec<String>> {
    let current = kubeconfig.current_context.as_ref();
    let context = kubeconfig.contexts.iter().find(|c| Some(&c.name) == current);
    let name = context.and_then(|c| c.context.as_ref()).map(|c| &c.cluster);
    let cluster = kubeconfig.clusters.iter().find(|c| Some(&c.name) == name);
    let entry = serde_json::to_value(cluster.and_then(|c| c.cluster.as_ref()))?;
    Ok(rkube_client::members(&entry))
}

/// Sets one key in a ConfigMap of cluster-wide settings, leaving other keys unchanged.
pub async fn set(client: &Client, map: &str, key: &str, value: &str) -> kube::Result<()> {
    let maps = Api::<ConfigMap>::namespaced(client.clone(), settings::NAMESPACE);
    let empty = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": map}});
    maps.patch(map, &PatchParams::apply("rkube"), &Patch::Apply(empty)).await?;
    let entry = Patch::Merge(json!({"data": {key: value}}));
    maps.patch(map, &PatchParams::default(), &entry).await.map(drop)
}

/// Returns whether the deleted object existed.
pub fn existed<T>(deleted: kube::Result<T>) -> kube::Result<bool> {
    match deleted {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(false),
        other => other.map(|_| true),
    }
}

/// Sends a request and returns the response body. An error status becomes an error with the server's message.
pub async fn send(client: &Client, request: http::Request<Body>) -> Result<Body> {
    let (head, body) = client.send(request).await?.into_parts();
    if head.status.is_success() {
        return Ok(body);
    }
    let body = body.collect_bytes().await?;
    let status: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
    let text = String::from_utf8_lossy(&body);
    bail!(
        "the server responded with {}: {}",
        head.status,
        status["message"].as_str().unwrap_or(text.trim())
    )
}

/// Returns a client for a kubeconfig if its API server is ready.
pub async fn ready(path: &Path) -> Result<Client> {
    let client = from_kubeconfig(path).await?;
    let request = http::Request::get("/readyz").body(Vec::new())?;
    match client.request_text(request).await?.as_str() {
        "ok" => Ok(client),
        other => bail!("the API server is not ready: {other}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_read_from_the_current_cluster() {
        let cluster = |name: &str, member: &str| {
            format!(
                "- name: {name}\n  cluster:\n    server: https://a:1\n    extensions:\n    \
                 - name: other\n      extension: {{servers: [x]}}\n    \
                 - name: rkube.dev/members\n      extension: {{servers: ['{member}']}}\n"
            )
        };
        let text = format!(
            "clusters:\n{}{}contexts:\n- name: c\n  context: {{cluster: rkube}}\n\
             current-context: c\n",
            cluster("elsewhere", "https://e:1"),
            cluster("rkube", "https://b:1")
        );
        let kubeconfig = Kubeconfig::from_yaml(&text).unwrap();
        assert_eq!(other_members(&kubeconfig).unwrap(), ["https://b:1"]);
        assert!(other_members(&Kubeconfig::default()).unwrap().is_empty());
    }
}
