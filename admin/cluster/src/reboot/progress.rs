//! The record from which a repeated `cluster reboot` continues. It exists until the last machine is done.

use crate::site::Site;
use rkube_api::kinds::CONFIG_MAP;
use rkube_cli::error::{Error, Result};
use rkube_wire::backups::REBOOT;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const KEY: &str = "progress.v1.json";

#[derive(Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    /// The machines that are not done.
    pub pending: BTreeMap<String, Before>,
    /// The workloads that were not ready at the start, and so are not waited for.
    pub unready: BTreeSet<String>,
    /// Likewise, the volumes whose standby copies gave no protection.
    pub unprotected: BTreeSet<String>,
    /// Whether the user had silenced all findings, so that the command must not end that.
    pub was_silent: bool,
}

/// A machine's state at the start.
#[derive(Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Before {
    pub was_cordoned: bool,
    /// Recorded once the user's command has succeeded, just before the reboot.
    pub boot_id: Option<String>,
    /// The IDs of the containers that ran at that moment.
    #[serde(default)]
    pub containers: BTreeSet<String>,
}

impl Progress {
    pub async fn read(site: &Site) -> Result<Option<Self>> {
        let data = site.data_of(CONFIG_MAP, REBOOT).await?;
        let invalid = |error| {
            Error::msg(format!(
                "the ConfigMap {}/{} is invalid; delete it: {error}",
                REBOOT.0, REBOOT.1
            ))
        };
        data.get(KEY).map(|json| serde_json::from_str(json).map_err(invalid)).transpose()
    }

    pub async fn store(&self, site: &Site) -> Result<()> {
        let json = (!self.pending.is_empty()).then(|| serde_json::json!(self).to_string());
        site.set_data(REBOOT, KEY, json.as_deref()).await
    }
}
