//! An unrelated cluster with the same backup flags, as after a reinstallation.

use crate::site::{self, CLAIMS, LOCATION, Site};
use k8s_openapi::api::core::v1::Namespace;
use kube::{Api, ResourceExt};
use rkube_admin::args::BackupSchedule;
use rkube_admin::backup::Scheduled;
use rkube_storage::Intent;
use rkube_wire::volumes::Action;
use std::num::NonZeroUsize;
use std::path::Path;
use std::time::Duration;

/// Its only node.
const NODE: &str = "other";

/// Flags for a directory that stands for the location's backups of objects. It has one of `owner`.
async fn flags(owner: &Site, dir: &Path) -> BackupSchedule {
    let namespace = Api::<Namespace>::all(owner.client.clone()).get("kube-system").await.unwrap();
    let cluster = &namespace.uid().unwrap()[..8];
    let backup = format!("rkube-20270101T000000Z-cluster-{cluster}-manual.backup");
    std::fs::write(dir.join(backup), "").unwrap();
    std::fs::write(dir.join("passphrase"), "correct horse battery").unwrap();
    BackupSchedule {
        backup_to: Some(dir.display().to_string()),
        backup_passphrase_file: Some(dir.join("passphrase")),
        backup_schedule: "0 0 29 2 *".into(),
        backup_keep: NonZeroUsize::MIN,
        backup_volumes: Some(true),
        backup_verify_interval: Duration::ZERO,
    }
}

/// Whether a new cluster adds to the repositories in the location of `owner`.
pub async fn writes_beside(owner: &Site) -> bool {
    let state = &owner.nodes.state;
    let repositories = || Vec::from_iter(state.lock().repositories.keys().cloned());
    let before = repositories();
    let dir = tempfile::tempdir().unwrap();
    let schedule = Scheduled::of(&flags(owner, dir.path()).await).unwrap().unwrap();
    let ownership = schedule.ownership();
    assert!(*ownership.follow(&owner.client).await.borrow(), "the owner is rejected");

    let second_cluster = Site::open(tempfile::tempdir().unwrap(), state.clone()).await;
    second_cluster.add_node(NODE, "True").await;
    let may_write = *ownership.follow(&second_cluster.client).await.borrow();
    let intent = Intent::Enabled(site::settings(LOCATION)).at_location(may_write);
    rkube_storage::publish(&second_cluster.cluster, "a", &intent).await;
    let mut call = second_cluster.application(NODE).await.start(CLAIMS[0], Action::Backup).await;
    let has_backed_up = call.result().await.is_ok();
    call.member.abort();
    second_cluster.server.shutdown().await;
    state.lock().disks.remove(NODE);
    has_backed_up || repositories() != before
}
