//! The quota backend: uses project quotas, if the node's filesystem is mounted with them. A project is a directory
//! tree.

use super::tools::run;
use super::{Backend, CreateError, create_data_dir, data};
use crate::host::mount_table::MountTable;
use crate::host::rooted::if_exists;
use anyhow::{Context as _, Result};
use sha2::{Digest, Sha256};
use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

/// The backend for volumes with a project quota.
pub struct Quota;

impl Backend for Quota {
    fn create(&self, home: &Path, bytes: u64) -> Result<(), CreateError> {
        let disk = disk(home).map_err(|error| CreateError::Failed(error.to_string()))?;
        let disk = disk.ok_or_else(|| {
            CreateError::Unsupported("the filesystem is not mounted with project quotas".to_owned())
        })?;
        create_data_dir(home)
            .map_err(|error| CreateError::Failed(format!("{}: {error}", home.display())))?;
        let project = project(home);
        let set = run("chattr", chattr_args(project, home))
            .and_then(|_| run("setquota", setquota_args(project, bytes, &disk)));
        set.map(drop).map_err(|error| CreateError::Unsupported(error.to_string()))
    }

    fn open(&self, _home: &Path) -> Result<()> {
        Ok(())
    }

    fn grow(&self, home: &Path, bytes: u64) -> Result<()> {
        set_limit(home, bytes)
    }

    /// For a project's directory, `statvfs` reports the project's limit and usage.
    fn used(&self, home: &Path) -> u64 {
        let stat = nix::sys::statvfs::statvfs(&data(home));
        stat.map_or(0, |stat| {
            stat.blocks().saturating_sub(stat.blocks_free()) * stat.fragment_size()
        })
    }

    fn forget(&self, home: &Path) -> Result<()> {
        // If quotas have been disabled since, or the directory is lost, there is no limit to remove.
        let has_limit = disk(home)?.is_some() && assigned_project(home).is_ok();
        if has_limit { set_limit(home, 0) } else { Ok(()) }
    }
}

fn set_limit(home: &Path, bytes: u64) -> Result<()> {
    let disk = disk(home)?.with_context(|| {
        format!(
            "the filesystem of {} no longer has project quotas; remount it with prjquota",
            home.display()
        )
    })?;
    run("setquota", setquota_args(assigned_project(home)?, bytes, &disk))?;
    Ok(())
}

/// The project of an existing volume, which was created under another name if it is a replacement.
fn assigned_project(home: &Path) -> Result<u32> {
    let line = run("lsattr", ["-dp".as_ref(), data(home).as_os_str()])?;
    let project = line.split(' ').next().and_then(|id| id.parse().ok()).filter(|id| *id != 0);
    project.with_context(|| format!("the directory has no project: {line}"))
}

/// The project ID of a new volume. There is no allocator, so it is a hash of the name.
fn project(home: &Path) -> u32 {
    let name = home.file_name().unwrap_or_default();
    let hash = Sha256::digest(name.as_encoded_bytes());
    let number = hash.iter().take(4).fold(0, |number: u32, byte| number << 8 | u32::from(*byte));
    // Low IDs are left to administrators.
    number >> 1 | 1 << 30
}

/// `chattr` arguments that assign the data directory and its future contents to a project.
fn chattr_args(project: u32, home: &Path) -> Vec<OsString> {
    vec!["+P".into(), "-p".into(), project.to_string().into(), data(home).into()]
}

/// `setquota` arguments for a hard block limit, without inode or soft limits; 0 means unlimited.
fn setquota_args(project: u32, bytes: u64, disk: &str) -> Vec<OsString> {
    let project = project.to_string();
    let kib = bytes.div_ceil(1024).to_string();
    ["-P", &project, "0", &kib, "0", "0", disk].map(OsString::from).into()
}

/// The device that holds a directory, if it is mounted with project quotas.
fn disk(dir: &Path) -> io::Result<Option<String>> {
    let Some(metadata) = if_exists(fs::metadata(dir))? else { return Ok(None) };
    let device = metadata.dev();
    let device = format!("{}:{}", nix::sys::stat::major(device), nix::sys::stat::minor(device));
    Ok(with_quotas(&MountTable::read()?, &device))
}

fn with_quotas(table: &MountTable, device: &str) -> Option<String> {
    let mount = table.mounts().iter().find(|mount| mount.device == device)?;
    let is_supported = matches!(mount.kind.as_str(), "ext4" | "xfs");
    let has_quotas = mount.has_option("prjquota") || mount.has_option("pquota");
    (is_supported && has_quotas).then(|| mount.source.to_string_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_support_is_detected_only_where_enabled() {
        let mounts = "22 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw,errors=remount-ro\n\
            30 22 8:2 / /data rw - ext4 /dev/sda2 rw,prjquota\n\
            31 22 8:3 / /more rw - xfs /dev/sda3 rw,attr2,inode64,prjquota\n\
            32 22 8:4 / /odd rw - f2fs /dev/sda4 rw,prjquota\n";
        let table = MountTable::parse(mounts.as_bytes()).unwrap();
        let found = |device| with_quotas(&table, device);
        assert_eq!(found("8:2").as_deref(), Some("/dev/sda2"));
        assert_eq!(found("8:3").as_deref(), Some("/dev/sda3"));
        assert_eq!([found("8:1"), found("8:4"), found("8:5")], [None, None, None]);
    }

    #[test]
    fn each_volume_gets_a_separate_project_with_a_hard_limit() {
        let home = Path::new("/v/pvc-1");
        let project = project(home);
        assert!((1 << 30..1 << 31).contains(&project));
        assert_ne!(project, super::project(Path::new("/v/pvc-2")));
        assert_eq!(project, super::project(Path::new("/v/.new/pvc-1")), "it is renamed later");
        let joined = |arguments: Vec<OsString>| arguments.join(" ".as_ref()).into_string().unwrap();
        assert_eq!(joined(chattr_args(7, home)), "+P -p 7 /v/pvc-1/mount/data");
        assert_eq!(joined(setquota_args(7, 4097, "/dev/sda2")), "-P 7 0 5 0 0 /dev/sda2");
    }
}
