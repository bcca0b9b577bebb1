//! Tests of linked volumes, in a private mount namespace and a temporary directory. They need root.

use super::*;
use crate::config::KubeletConfig;
use crate::host::mounts::with_own_mounts;
use crate::storage::local::Replacement;
use nix::mount::{MsFlags, mount};
use rkube_testing::ErrorText;
use std::os::unix::fs::MetadataExt;

/// Runs a test with the empty volume `v`, and a path in a project's directory that does not exist yet.
fn with_volume(test: impl FnOnce(&Volumes, &Path) + Send) {
    with_own_mounts(|dir| {
        let data_dir = dir.join("agent");
        fs::create_dir(&data_dir).unwrap();
        let config =
            KubeletConfig { data_dir, eviction_disk_enough_mib: 0, ..KubeletConfig::default() };
        let volumes = Volumes::new(&config);
        volumes.put_unlimited("v").unwrap();
        test(&volumes, &dir.join("shop/data"));
    });
}

/// The files of a directory, such as `a=1 b=2`.
fn listing(dir: &Path) -> String {
    let describe = |entry: std::io::Result<fs::DirEntry>| {
        let path = entry.unwrap().path();
        format!("{}={}", path.file_name().unwrap().display(), fs::read_to_string(&path).unwrap())
    };
    let mut files = Vec::from_iter(fs::read_dir(dir).unwrap().map(describe));
    files.sort();
    files.join(" ")
}

fn replacement<'a>(volumes: &'a Volumes, file: &str) -> Replacement<'a> {
    let replacement = volumes.prepare("v", None, false).unwrap();
    fs::write(replacement.open().unwrap().join(file), "saved").unwrap();
    replacement
}

#[test]
fn restore_replaces_the_directory_in_place_and_can_be_undone() {
    with_volume(|volumes, path| {
        volumes.link("v", path).unwrap();
        fs::write(path.join("new"), "written").unwrap();
        let inode = path.metadata().unwrap().ino();
        assert_eq!(listing(&volumes.files("v").unwrap().source), "new=written");
        assert!(volumes.open("v").error_text().contains("neither mounted nor moved"));

        assert!(volumes.activate(&[replacement(volumes, "old")]).unwrap()[0].replaced);
        assert_eq!(listing(path), "old=saved");
        assert_eq!(listing(&volumes.link("v", path).unwrap()), "");

        volumes.activate(&[volumes.recall("v", None, None).unwrap()]).unwrap();
        assert_eq!(listing(path), "new=written");
        assert_eq!(path.metadata().unwrap().ino(), inode);

        volumes.remove("v").unwrap();
        assert_eq!(listing(path), "new=written");
    });
}

#[test]
fn interrupted_restore_is_completed_before_a_pod_starts() {
    with_volume(|volumes, path| {
        volumes.link("v", path).unwrap();
        fs::write(path.join("new"), "written").unwrap();
        let replacements = [replacement(volumes, "old")];
        volumes.save_linked("v").unwrap();
        volumes.commit_activation(&replacements).unwrap();
        assert_eq!(listing(path), "new=written");

        let restarted = Volumes::new(&volumes.config);
        restarted.link("v", path).unwrap();
        assert_eq!(listing(path), "old=saved");
        let previous = restarted.recall("v", None, None).unwrap();
        assert_eq!(listing(&previous.open().unwrap()), "new=written");
    });
}

#[test]
fn path_that_has_disappeared_is_lost_until_it_is_restored() {
    with_volume(|volumes, path| {
        volumes.link("v", path).unwrap();
        fs::remove_dir_all(path.parent().unwrap()).unwrap();
        assert!(!volumes.has_data("v").unwrap());
        assert!(volumes.link("v", path).error_text().contains("no longer exists"));
        assert!(volumes.files("v").is_err());

        assert!(!volumes.activate(&[replacement(volumes, "old")]).unwrap()[0].replaced);
        assert_eq!(listing(path), "old=saved");
        assert!(volumes.has_data("v").unwrap());
    });
}

#[test]
fn data_that_was_restored_on_another_node_replaces_no_files() {
    with_volume(|volumes, path| {
        volumes.activate(&[replacement(volumes, "old")]).unwrap();
        fs::create_dir_all(path).unwrap();
        fs::write(path.join("own"), "mine").unwrap();
        assert!(volumes.link("v", path).error_text().contains("which has other files"));
        assert_eq!(listing(path), "own=mine");
        assert_eq!(listing(&volumes.files("v").unwrap().source), "old=saved");

        fs::remove_file(path.join("own")).unwrap();
        volumes.link("v", path).unwrap();
        assert_eq!(listing(path), "old=saved");
    });
}

#[test]
fn single_file_is_restored_as_a_file() {
    with_volume(|volumes, path| {
        let project = path.parent().unwrap();
        fs::create_dir(project).unwrap();
        fs::write(project.join("compose.yaml"), "mine").unwrap();
        fs::write(path, "written").unwrap();
        volumes.link("v", path).unwrap();
        assert!(!volumes.files("v").unwrap().is_directory());

        volumes.activate(&[replacement(volumes, LINKED_FILE)]).unwrap();
        assert_eq!(listing(project), "compose.yaml=mine data=saved");
        volumes.activate(&[volumes.recall("v", None, None).unwrap()]).unwrap();
        assert_eq!(listing(project), "compose.yaml=mine data=written");
    });
}

#[test]
fn restore_spares_other_file_systems_and_the_data_directory() {
    with_volume(|volumes, path| {
        let share = path.join("share");
        fs::create_dir_all(&share).unwrap();
        mount(Some("tmpfs"), &share, Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
        fs::write(share.join("photo"), "mine").unwrap();
        volumes.link("v", path).unwrap();
        let restore = || volumes.activate(&[replacement(volumes, "old")]).unwrap_err().to_string();
        assert!(restore().contains("is a mount point"));

        volumes.link("v", volumes.config.data_dir.parent().unwrap()).unwrap();
        assert!(restore().contains("overlaps with the node's data directory"));
        assert_eq!(listing(&share), "photo=mine");
    });
}
