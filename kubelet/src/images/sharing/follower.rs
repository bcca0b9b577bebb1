//! Watches the catalog of shared images.

use super::{Error, Result};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, Client};
use rkube_api::extensions::images::{CONFIG_MAP, Catalogs};
use rkube_runtime::list_watch::{Event, ListWatch};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Upstream's API server does not let nodes read the catalog.
const FORBIDDEN_RETRY_DELAY: Duration = Duration::from_secs(60);
const READ_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Follower {
    api: Api<ConfigMap>,
    /// `None` until the API server has responded; empty if it has no catalog for this node.
    watched: watch::Sender<Option<Arc<Catalogs>>>,
}

impl Follower {
    pub fn new(client: Client) -> Self {
        Self { api: Api::namespaced(client, CONFIG_MAP.0), watched: watch::Sender::new(None) }
    }

    /// The catalog as the watch last reported it.
    pub fn watched(&self) -> Option<Arc<Catalogs>> {
        self.watched.borrow().clone()
    }

    pub fn changes(&self) -> watch::Receiver<Option<Arc<Catalogs>>> {
        self.watched.subscribe()
    }

    /// Reads the latest catalog; `None` if there is none.
    pub async fn read(&self) -> Result<Option<Arc<Catalogs>>> {
        let failed =
            |why: String| Error(format!("failed to read the catalog of shared images: {why}"));
        let response = tokio::time::timeout(READ_TIMEOUT, self.api.get(CONFIG_MAP.1)).await;
        match response.map_err(|_| failed("the request timed out".to_owned()))? {
            Ok(map) => {
                Ok(Some(Arc::new(Catalogs::read(&map).map_err(|error| Error(error.into()))?)))
            }
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
            Err(kube::Error::Api(status)) if status.code == 403 => {
                Ok(self.watched().filter(|known| **known != Catalogs::default()))
            }
            Err(error) => Err(failed(error.to_string())),
        }
    }

    /// Keeps [`Follower::watched`] current.
    pub async fn run(&self) {
        let selector = format!("metadata.name={}", CONFIG_MAP.1);
        let mut events = ListWatch::new(self.api.clone()).fields(&selector);
        loop {
            let map = match events.next().await {
                Event::Listed { mut items, .. } => items.pop().unwrap_or_default(),
                Event::Applied(map) => map,
                Event::Deleted(_) => ConfigMap::default(),
                Event::Failed(kube::Error::Api(status)) if status.code == 403 => {
                    self.keep_last();
                    tokio::time::sleep(FORBIDDEN_RETRY_DELAY).await;
                    continue;
                }
                Event::Failed(_) | Event::Undecodable(_) => continue,
            };
            match Catalogs::read(&map) {
                Ok(catalog) => drop(self.watched.send_replace(Some(Arc::new(catalog)))),
                Err(error) => {
                    tracing::error!(%error, "failed to read the catalog of shared images");
                    self.keep_last();
                }
            }
        }
    }

    /// Continues with the last catalog or with an empty one, so that pods with ordinary images start.
    fn keep_last(&self) {
        self.watched.send_modify(|known| _ = known.get_or_insert_default());
    }
}
