//! Decides what a member does with the settings of volume backups in its flags.
//!
//! # Guarantees
//!
//! - By default, scheduled backups start only after every node has shown that it reaches the location.
//! - The default replaces no settings of another member, and resumes no backups that were disabled.
//! - A member that already backed up the objects alone continues so.

use crate::backup::shortened;
use crate::cluster::{Cluster, describe};
use crate::inventory::Inventory;
use crate::{settings, verify};
use anyhow::{Result, ensure};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use rkube_wire::backups;
use rkube_wire::volumes::settings::{Settings, Suspension};
use std::time::Duration;

const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
const UNCHECKED: &str = "the nodes have yet to show that they reach the backup location";

/// What a member's flags and its location mean for the backups of volumes.
#[derive(Clone)]
pub enum Intent {
    /// `--backup-volumes`
    Enabled(Settings),
    /// `--backup-to` alone
    Default(Settings),
    /// The member's location has the backups of another cluster.
    Rejected,
    Disabled,
}

impl Intent {
    /// What remains of the intent once it is known whether the cluster may write to the location.
    pub fn at_location(&self, may_write: bool) -> Intent {
        match self {
            Intent::Enabled(_) | Intent::Default(_) if !may_write => Intent::Rejected,
            _ => self.clone(),
        }
    }
}

/// Stores the intent of the member with this name. Retries until that succeeds, because the first attempts may precede
/// the election of a leader. Returns the settings that still need [`confirm`].
pub async fn publish(cluster: &Cluster, member: &str, intent: &Intent) -> Option<Settings> {
    let mut delay = MIN_RETRY_DELAY;
    loop {
        let result = match intent {
            Intent::Enabled(own) => settings::publish(cluster, own.clone()).await.map(|()| None),
            Intent::Default(own) => publish_default(cluster, own).await,
            Intent::Rejected => {
                let suspension = Some(Suspension::Rejected);
                settings::end_schedule(cluster, member, suspension).await.map(|()| None)
            }
            Intent::Disabled => settings::end_schedule(cluster, member, None).await.map(|()| None),
        };
        match result {
            Ok(unconfirmed) => return unconfirmed,
            Err(_) if matches!(intent, Intent::Disabled) => {}
            Err(error) => {
                tracing::warn!("failed to set up backups of volumes, will retry: {error:#}")
            }
        }
        tokio::time::sleep(delay).await;
        delay = MAX_RETRY_DELAY.min(delay * 2);
    }
}

async fn publish_default(cluster: &Cluster, own: &Settings) -> Result<Option<Settings>> {
    let stored = settings::read(cluster).await?;
    let applies = match &stored {
        Some(stored) if stored.is_inherited_by(&cluster.id()) => stored.is_enabled(),
        Some(stored) => stored.is_enabled() && stored.member == own.member,
        None => !has_backed_up_objects(cluster, &own.member).await?,
    };
    if !applies {
        return Ok(None);
    }
    let is_confirmed =
        stored.is_some_and(|stored| stored.schedule.is_some() && stored.root == own.root);
    if is_confirmed {
        settings::publish(cluster, own.clone()).await?;
        return Ok(None);
    }
    settings::publish(cluster, unconfirmed(own, UNCHECKED.into())).await?;
    Ok(Some(own.clone()))
}

fn unconfirmed(own: &Settings, cause: String) -> Settings {
    Settings { schedule: None, suspension: Some(Suspension::Unconfirmed(cause)), ..own.clone() }
}

async fn has_backed_up_objects(cluster: &Cluster, member: &str) -> Result<bool> {
    let (namespace, name) = backups::CONFIG_MAP;
    let maps: Api<ConfigMap> = Api::namespaced(cluster.client.clone(), namespace);
    let statuses = maps.get_opt(name).await?.and_then(|map| map.data).unwrap_or_default();
    let status = statuses.get(member).map(|json| serde_json::from_str::<backups::Status>(json));
    Ok(matches!(status, Some(Ok(backups::Status { failure: None, .. }))))
}

/// Starts the schedule of these settings once all nodes reach their location. Returns then, or when other settings have
/// replaced them.
pub async fn confirm(cluster: &Cluster, own: &Settings) {
    let mut delay = MIN_RETRY_DELAY;
    while let Err(error) = try_to_confirm(cluster, own).await {
        tracing::info!("volumes are not backed up yet: {error:#}");
        tokio::time::sleep(delay).await;
        delay = MAX_RETRY_DELAY.min(delay * 2);
    }
}

async fn try_to_confirm(cluster: &Cluster, own: &Settings) -> Result<()> {
    let checked = check_nodes(cluster).await;
    let stored = settings::require(cluster).await?;
    let is_pending = stored.member == own.member && stored.suspension.is_some();
    if !is_pending {
        return Ok(());
    }
    let Err(error) = checked else { return settings::publish(cluster, own.clone()).await };
    settings::publish(cluster, unconfirmed(own, shortened(&describe(&error)))).await?;
    Err(error)
}

async fn check_nodes(cluster: &Cluster) -> Result<()> {
    let inventory = Inventory::read(cluster, backups::CONFIG_MAP.0).await?;
    ensure!(!inventory.nodes.is_empty(), UNCHECKED);
    verify::check_location(cluster, &inventory).await.map(drop)
}
