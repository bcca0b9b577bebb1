//! The node's builder, and the resources that belong to its running builds.

use crate::config::KubeletConfig;
use crate::eviction::preemption::RunningBuilds;
use crate::host::cgroup::names::BUILD_UID_PREFIX;
use crate::tenants::Tenants;
use parking_lot::Mutex;
use rkube_builder::{Builder, Settings};
use std::collections::BTreeSet;

pub struct Builds {
    pub builder: Builder,
    pub running: RunningBuilds,
    pub tenants: Tenants,
    /// The memory limit of the cgroup that contains the sandboxes, once it is set. Locked while that cgroup changes.
    pub shared_limit: tokio::sync::Mutex<Option<u64>>,
    /// The pod UIDs of the sandboxes.
    uids: Mutex<BTreeSet<String>>,
}

impl Builds {
    pub fn new(config: &KubeletConfig) -> Self {
        let settings = Settings {
            directory: config.data_dir.join("build"),
            endpoint: config.container_runtime_endpoint.clone(),
            cache_bytes: config.build_cache_mib.saturating_mul(1 << 20),
        };
        Self {
            builder: Builder::new(settings),
            running: RunningBuilds::default(),
            tenants: Tenants::default(),
            shared_limit: tokio::sync::Mutex::default(),
            uids: Mutex::default(),
        }
    }

    /// The UIDs whose sandboxes, directories and cgroups are not orphans.
    pub fn uids(&self) -> BTreeSet<String> {
        self.uids.lock().clone()
    }

    /// The cgroup that contains the sandboxes is not removed while a UID is reserved.
    pub async fn reserve_uid(&self) -> String {
        let _no_removal = self.shared_limit.lock().await;
        let uid = format!("{BUILD_UID_PREFIX}{}", rkube_builder::unique_name());
        self.uids.lock().insert(uid.clone());
        uid
    }

    pub fn release_uid(&self, uid: &str) {
        self.uids.lock().remove(uid);
    }

    /// Removes the mounts, secrets and snapshots of the builds that the previous agent did not finish.
    pub async fn recover(&self) {
        if let Err(error) = self.builder.recover().await {
            tracing::warn!(error = format!("{error:#}"), "failed to clean up after earlier builds");
        }
    }
}
