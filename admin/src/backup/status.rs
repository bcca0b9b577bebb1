//! Publishes the state of a member's backups, for `why` and for notifications.

use anyhow::Result;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, Patch, PatchParams, PostParams};
use rkube_wire::backups::{CONFIG_MAP, Status};
use serde_json::json;
use std::time::Duration;

const RETRY_DELAY: Duration = Duration::from_secs(2);

pub struct Statuses {
    pub client: kube::Client,
    pub member: String,
}

impl Statuses {
    fn maps(&self) -> Api<ConfigMap> {
        Api::namespaced(self.client.clone(), CONFIG_MAP.0)
    }

    /// The status that this member has published last.
    pub async fn read(&self) -> Result<Option<Status>> {
        let map = self.maps().get_opt(CONFIG_MAP.1).await?;
        let json = map.and_then(|map| map.data?.remove(&self.member));
        // An invalid status must not prevent backups, the next of which replaces it.
        Ok(json.and_then(|json| serde_json::from_str(&json).ok()))
    }

    /// Whether another member has scheduled backups.
    pub async fn has_backups(&self, member: &str) -> Result<bool> {
        let statuses = self.maps().get_opt(CONFIG_MAP.1).await?.and_then(|map| map.data);
        Ok(statuses.is_some_and(|statuses| statuses.contains_key(member)))
    }

    /// Keeps the directory of the last backup, and a due time that has passed, from which `why` learns how long the
    /// attempts have failed.
    pub async fn publish_failure(&self, retry: Timestamp, failure: String) {
        let last = loop {
            match self.read().await {
                Ok(last) => break last,
                Err(error) => {
                    tracing::debug!(%error, "failed to read the status of backups, will retry")
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        };
        let due = last.as_ref().map_or(retry, |last| last.due.min(retry));
        let directory = last.and_then(|status| status.directory);
        self.publish(Some(Status { due, failure: Some(failure), directory })).await;
    }

    /// `None` means that the member has no scheduled backups.
    pub async fn publish(&self, status: Option<Status>) {
        let (_, name) = CONFIG_MAP;
        let maps = self.maps();
        let data = json!({&self.member: status.as_ref().map(|status| json!(status).to_string())});
        let patch = Patch::Merge(json!({"data": data}));
        loop {
            let error = match maps.patch(name, &PatchParams::default(), &patch).await {
                Err(kube::Error::Api(absent)) if absent.code == 404 && status.is_some() => {
                    let mut map = ConfigMap::default();
                    map.metadata.name = Some(name.into());
                    let Err(error) = maps.create(&PostParams::default(), &map).await else {
                        continue;
                    };
                    error
                }
                Err(kube::Error::Api(absent)) if absent.code == 404 => return,
                Err(error) => error,
                Ok(_) => return,
            };
            tracing::debug!(%error, "failed to publish the status of backups, will retry");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}
