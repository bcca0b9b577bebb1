//! Opens the volumes, standby copies and restic repositories that `write-volumes.sh` has archived.

use crate::{Stored, Test, restored_from, with_data_of};
use rkube_testing::cluster::{Cluster, demo_images};
use rkube_testing::run::{eventually, run};

pub const TESTS: &[Test] =
    &[ARE_USED, ("its_restored_cluster_creates_no_backups", restored_cluster_creates_no_backups)];
pub const ARE_USED: Test = ("its_volumes_and_backups_are_used", volumes_and_backups_are_used);

/// The content of a claim's file, once its node has opened the volume.
fn text_of(cluster: &Cluster, claim: &str) -> String {
    let script = format!(
        "{} --kubeconfig {}/admin.kubeconfig volume export {claim} | tar -xO ./text",
        env!("CARGO_BIN_EXE_rkubectl"),
        cluster.data_dir().display()
    );
    let export = || Some(run("sh", &["-c", &script])).filter(|ran| ran.code == 0);
    eventually("the claim is exported", 60, export).stdout
}

fn volumes_and_backups_are_used(stored: &Stored) {
    let mut cluster = with_data_of(stored, Cluster::stopped(2, &demo_images()));
    let path = |name| &*stored.path(name).display().to_string().leak();
    cluster.environment.extend([
        ("RKUBE_BACKUP_TO", path("backups")),
        ("RKUBE_BACKUP_PASSPHRASE_FILE", path("passphrase")),
        ("RKUBE_BACKUP_VOLUMES", "true"),
        ("RKUBE_BACKUP_KEEP", "1"),
    ]);
    cluster.up();
    let volume = |arguments: &[&str]| cluster.rkubectl(&[&["volume"], arguments].concat()).ok();

    assert_eq!(text_of(&cluster, "standby"), "current\n");
    volume(&["move", "standby"]);
    for claim in ["local", "standby"] {
        assert_eq!(text_of(&cluster, claim), "current\n");
        let backups = volume(&["backups", claim]);
        let stored_backup = backups.lines().find(|line| line.contains(" manual ")).expect(&backups);
        assert!(stored_backup.ends_with("current"), "{backups}");
        let id = &stored_backup[..8];
        volume(&["restore", claim, "--from", id, "--yes"]);
        assert_eq!(text_of(&cluster, claim), "saved\n");
        volume(&["backup", claim]);
        assert!(
            !volume(&["backups", claim]).contains(id),
            "the cluster prunes its earlier backups"
        );
    }
    cluster.stop_and_check_cleanup();
}

fn restored_cluster_creates_no_backups(stored: &Stored) {
    let cluster = restored_from(stored);
    cluster.up();
    let backup = cluster.rkubectl(&["volume", "backup", "local"]);
    assert!(backup.stderr.contains("since the cluster was restored"), "{}", backup.stderr);
    cluster.stop_and_check_cleanup();
}
