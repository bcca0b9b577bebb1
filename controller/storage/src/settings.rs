//! Reads and writes the Secret with the settings of volume backups.
//!
//! A restored cluster inherits the Secret. It can read the repositories, but writes to them only once one of its members
//! has published the settings again, and then under a host name of its own.

use crate::cluster::{Cluster, parse_revision};
use anyhow::{Context, Result, ensure};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use kube::api::{Api, ListParams, Patch, PatchParams};
use rkube_api::generation::REVISIONS_SKIPPED;
use rkube_process::file;
use rkube_wire::volumes::SECRET;
use rkube_wire::volumes::settings::{FIELD, Settings, Suspension, first_lineage};
use serde_json::json;
use std::path::Path;

/// No namespace has such a name.
const MARKER_PREFIX: &str = "location_";
/// Stands for an ancestor that did not record its ID.
const UNKNOWN_CLUSTER: &str = "0000000000000000";

/// The Secret, as a cluster has it at a revision.
struct Stored {
    cluster: String,
    revision: u64,
    secret: Option<Secret>,
}

fn secrets(cluster: &Cluster) -> Api<Secret> {
    Api::namespaced(cluster.client.clone(), SECRET.0)
}

impl Stored {
    async fn read(cluster: &Cluster) -> Result<Self> {
        let by_name = ListParams::default().fields(&format!("metadata.name={}", SECRET.1));
        let mut list = secrets(cluster).list(&by_name).await?;
        let revision = parse_revision(list.metadata.resource_version)?;
        Ok(Stored { cluster: cluster.id(), revision, secret: list.items.pop() })
    }

    /// A restore raises the revision by a large step.
    fn was_restored_since(&self, revision: u64) -> bool {
        self.revision.saturating_sub(revision) >= REVISIONS_SKIPPED
    }

    fn settings(&self) -> Result<Option<Settings>> {
        let Some(secret) = &self.secret else { return Ok(None) };
        let mut settings = parse(secret)?;
        if settings.cluster.is_none() {
            let is_inherited = self.was_restored_since(parse_revision(secret.resource_version())?);
            let publisher = if is_inherited { UNKNOWN_CLUSTER } else { &self.cluster };
            settings.cluster = Some(publisher.into());
        }
        Ok(Some(settings))
    }

    /// The lineage of the settings that a member of this cluster publishes.
    fn next_lineage(&self) -> Vec<String> {
        let (mut lineage, is_new_generation) = match self.settings() {
            Ok(Some(old)) => (old.lineage.clone(), old.is_inherited_by(&self.cluster)),
            Ok(None) | Err(_) => (first_lineage(), self.was_restored_since(0)),
        };
        if is_new_generation {
            lineage.insert(0, format!("rkube-{}", self.cluster));
        }
        lineage
    }
}

pub fn parse(secret: &Secret) -> Result<Settings> {
    let json = secret.data.as_ref().and_then(|data| data.get(FIELD));
    json.and_then(|json| Settings::parse(&json.0)).with_context(|| {
        format!("the Secret {} is invalid; restart a member with --backup-volumes", SECRET.1)
    })
}

/// `None` if backups of volumes were never enabled.
pub async fn read(cluster: &Cluster) -> Result<Option<Settings>> {
    Stored::read(cluster).await?.settings()
}

/// Fails if backups of volumes were never enabled.
pub async fn require(cluster: &Cluster) -> Result<Settings> {
    read(cluster).await?.context(
        "backups of volumes are not enabled; run `rkubectl cluster backup`, or start `rkube up` or a member with \
         --backup-to, --backup-passphrase-file and --backup-volumes",
    )
}

/// The names below a path in the parent of all repositories: namespaces, then claims, then their UIDs.
pub async fn list(cluster: &Cluster, settings: &Settings, path: &[&str]) -> Result<Vec<String>> {
    if let Some(marker) = &settings.marker {
        let is_mounted = tokio::fs::try_exists(marker).await?;
        ensure!(is_mounted, "{marker} does not exist on this member; mount the backup directory");
    }
    let location = [&[&*settings.root], path].concat().join("/");
    cluster.member.list(&location, &settings.credentials).await
}

/// Publishes the settings of a member of this cluster.
pub async fn publish(cluster: &Cluster, mut settings: Settings) -> Result<()> {
    let stored = Stored::read(cluster).await?;
    // Publishing is the remedy for an invalid Secret.
    let old = stored.settings().unwrap_or_default();
    settings.former_root = old.as_ref().and_then(|old| old.former_root.clone());
    if let Some(old) = &old
        && old.root != settings.root
    {
        settings.former_root = Some(old.root.clone());
        tracing::warn!(
            old = old.root,
            new = settings.root,
            "the location or passphrase of volume backups has changed; rkube no longer lists or deletes the old ones"
        );
    }
    settings.cluster = Some(cluster.id());
    settings.lineage = stored.next_lineage();
    // If the known marker is missing, the directory is not mounted. A new one would direct backups to this machine's disk.
    let known_marker = match old {
        Some(old) if old.root == settings.root => old.marker,
        _ => None,
    };
    if known_marker.is_some() {
        settings.marker = known_marker;
    } else if settings.is_directory() {
        settings.marker = Some(find_or_create_marker(cluster, &settings).await?);
    }
    write(cluster, &settings).await
}

async fn find_or_create_marker(cluster: &Cluster, settings: &Settings) -> Result<String> {
    let root = settings.root.clone();
    let names = cluster.member.list(&root, &settings.credentials).await?;
    if let Some(name) = names.iter().find(|name| name.starts_with(MARKER_PREFIX)) {
        return Ok(format!("{root}/{name}"));
    }
    let marker = format!("{root}/{MARKER_PREFIX}{:016x}", rand::random::<u64>());
    let create = move || {
        let content = b"Nodes recognize the backup directory by this file.\n";
        std::fs::create_dir_all(&root)
            .and_then(|()| file::write(Path::new(&marker), content, file::PUBLIC))
            .with_context(|| format!("failed to write {marker}"))?;
        Ok(marker)
    };
    tokio::task::spawn_blocking(create).await?
}

/// Ends the schedule that this member has published, if any. Without a suspension, only `--backup-volumes` resumes it.
pub async fn end_schedule(
    cluster: &Cluster,
    member: &str,
    suspension: Option<Suspension>,
) -> Result<()> {
    let Some(old) = read(cluster).await? else { return Ok(()) };
    let has_published_schedule = old.member == member && old.is_enabled();
    if !has_published_schedule {
        return Ok(());
    }
    tracing::warn!(?suspension, "volumes are no longer backed up");
    write(cluster, &Settings { schedule: None, suspension, ..old }).await
}

async fn write(cluster: &Cluster, settings: &Settings) -> Result<()> {
    let data = ByteString(serde_json::to_vec(settings)?);
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": SECRET.1}, "data": {FIELD: data}});
    let params = PatchParams::apply("rkube").force();
    secrets(cluster).patch(SECRET.1, &params, &Patch::Apply(secret)).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const THIS: &str = "000000000000000a";

    /// Settings as 4c84ab52 wrote them, with further fields, at revision 100.
    fn secret(more: serde_json::Value) -> Secret {
        let key = [0; 32];
        let mut settings = json!({"member": "a", "root": "/b/volumes/1", "key": key, "credentials": {},
            "marker": null, "schedule": "0 * * * *", "keep": 2});
        settings.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let data = ByteString(settings.to_string().into_bytes());
        let secret = json!({"metadata": {"resourceVersion": "100"}, "data": {FIELD: data}});
        serde_json::from_value(secret).unwrap()
    }

    #[test]
    fn only_a_restored_cluster_gets_a_new_host_name() {
        let restored = 200 + REVISIONS_SKIPPED;
        let of_this = secret(json!({"cluster": THIS, "lineage": ["this", "parent"]}));
        let of_parent = secret(json!({"cluster": "000000000000000b", "lineage": ["parent"]}));
        for (secret, revision, is_inherited, lineage) in [
            (None, 200, None, "rkube-agent"),
            (None, restored, None, "rkube-000000000000000a rkube-agent"),
            (Some(secret(json!({}))), 200, Some(false), "rkube-agent"),
            (Some(secret(json!({}))), restored, Some(true), "rkube-000000000000000a rkube-agent"),
            (Some(of_this), restored, Some(false), "this parent"),
            (Some(of_parent), restored, Some(true), "rkube-000000000000000a parent"),
        ] {
            let stored = Stored { cluster: THIS.into(), revision, secret };
            let settings = stored.settings().unwrap();
            assert_eq!(settings.map(|settings| settings.is_inherited_by(THIS)), is_inherited);
            assert_eq!(stored.next_lineage().join(" "), lineage);
        }
    }
}
