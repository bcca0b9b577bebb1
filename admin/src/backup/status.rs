//! Publishes the state of a member's backups, for `why` and for notifications.

use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, Patch, PatchParams, PostParams};
use rkube_report::backups::{CONFIG_MAP, Status};
use serde_json::json;
use std::time::Duration;

const RETRY_DELAY: Duration = Duration::from_secs(2);

pub struct Statuses {
    pub client: kube::Client,
    pub member: String,
}

impl Statuses {
    /// `None` means that the member has no scheduled backups.
    pub async fn publish(&self, status: Option<Status>) {
        let (namespace, name) = CONFIG_MAP;
        let maps = Api::<ConfigMap>::namespaced(self.client.clone(), namespace);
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
