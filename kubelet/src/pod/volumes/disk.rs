//! Mounts the filesystem of a host block device as a volume. A blank device is formatted first.

use super::mounter::{output, run};
use anyhow::{Context as _, Result, anyhow, bail};
use k8s_openapi::api::core::v1::{LocalVolumeSource, PersistentVolumeSpec};
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;
use tokio::sync::Mutex;

/// Formatting a large disk is slow.
const FORMAT_TIMEOUT: Duration = Duration::from_secs(600);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// Ensures that only one of two pods that find the same disk blank formats it.
static FORMAT_LOCK: Mutex<()> = Mutex::const_new(());

/// A device with its filesystem type and mount options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disk {
    device: PathBuf,
    kind: String,
    options: String,
}

impl Disk {
    /// The disk that a `local` volume specifies.
    pub fn of(local: &LocalVolumeSource, spec: &PersistentVolumeSpec) -> Self {
        Self {
            device: PathBuf::from(&local.path),
            kind: local.fs_type.clone().filter(|kind| !kind.is_empty()).unwrap_or("ext4".into()),
            options: spec.mount_options.as_deref().unwrap_or_default().join(","),
        }
    }

    /// Mounts the disk, formatting it first if it is blank.
    ///
    /// # Errors
    /// The disk holds another filesystem, or a tool is missing or fails.
    pub async fn mount(&self, target: &Path) -> Result<()> {
        fs::create_dir_all(target).with_context(|| target.display().to_string())?;
        let _making = FORMAT_LOCK.lock().await;
        if self.is_blank().await? {
            self.create_filesystem().await?;
        }
        let mut arguments: Vec<OsString> = vec!["-t".into(), (&self.kind).into()];
        if !self.options.is_empty() {
            arguments.extend(["-o".into(), (&self.options).into()]);
        }
        arguments.extend([(&self.device).into(), target.into()]);
        run("mount", "mount", arguments, Path::new("/"), COMMAND_TIMEOUT)
            .await
            .with_context(|| self.shown())
    }

    /// Whether the disk has no known signature: no filesystem, partition table, or RAID or LVM membership.
    async fn is_blank(&self) -> Result<bool> {
        let arguments = [OsString::from("--probe"), (&self.device).into()];
        let probed =
            output("blkid", "util-linux", arguments, Path::new("/"), COMMAND_TIMEOUT).await;
        probed.and_then(|probed| found_nothing(&probed)).with_context(|| self.shown())
    }

    async fn create_filesystem(&self) -> Result<()> {
        let (tool, package) = match self.kind.as_str() {
            "xfs" => ("mkfs.xfs", "xfsprogs"),
            "btrfs" => ("mkfs.btrfs", "btrfs-progs"),
            "ext2" => ("mkfs.ext2", "e2fsprogs"),
            "ext3" => ("mkfs.ext3", "e2fsprogs"),
            "ext4" => ("mkfs.ext4", "e2fsprogs"),
            kind => {
                bail!(
                    "{}: it is unformatted, and formatting as {kind} is not supported",
                    self.shown()
                );
            }
        };
        tracing::info!(device = %self.device.display(), kind = self.kind, "formatting device");
        // No blocks are reserved for root.
        let options: &[&str] = if self.kind.starts_with("ext") { &["-q", "-m0"] } else { &["-q"] };
        let arguments = options.iter().map(OsString::from).chain([(&self.device).into()]);
        let made = run(tool, package, arguments, Path::new("/"), FORMAT_TIMEOUT).await;
        made.with_context(|| format!("{}: {tool}", self.shown()))
    }

    fn shown(&self) -> String {
        format!("device {}", self.device.display())
    }
}

/// Whether `blkid --probe` found no signature. Any doubt is an error, because a blank disk is formatted.
fn found_nothing(blkid: &Output) -> Result<bool> {
    match blkid.status.code() {
        Some(0) => Ok(false),
        // The status is also 2 for a device that cannot be opened, but then there is a message.
        Some(2) if blkid.stderr.is_empty() => Ok(true),
        _ => Err(anyhow!("blkid: {}", rkube_process::child::failure(blkid))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;
    use std::process::Command;

    /// A loop device backed by a 64 MiB file, detached on drop.
    struct Loop(String);

    impl Loop {
        fn new(image: &Path) -> Self {
            fs::File::create(image).unwrap().set_len(64 << 20).unwrap();
            let made =
                Command::new("losetup").args(["--find", "--show"]).arg(image).output().unwrap();
            assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
            Self(String::from_utf8(made.stdout).unwrap().trim().to_owned())
        }

        fn disk(&self, kind: &str) -> Disk {
            Disk { device: (&self.0).into(), kind: kind.into(), options: "noatime".into() }
        }
    }

    impl Drop for Loop {
        fn drop(&mut self) {
            let _ = Command::new("losetup").args(["--detach", &self.0]).status();
        }
    }

    #[test]
    fn blkid_failure_is_not_treated_as_a_blank_disk() {
        let after = |script: &str| {
            found_nothing(&Command::new("sh").args(["-c", script]).output().unwrap()).ok()
        };
        assert_eq!(["exit 0", "exit 2"].map(after), [Some(false), Some(true)]);
        assert_eq!(["kill -KILL $$", "exit 8", "echo denied >&2; exit 2"].map(after), [None; 3]);
    }

    #[tokio::test]
    async fn blank_disk_is_formatted_only_once() {
        let dir = tempfile::tempdir().unwrap();
        let place = |name: &str| dir.path().join(name);
        let disk = Loop::new(&place("image"));
        let both = [place("one"), place("other")];
        let first = disk.disk("ext4");
        let second = disk.disk("ext4");
        let mounted = tokio::join!(first.mount(&both[0]), second.mount(&both[1]));
        mounted.0.and(mounted.1).unwrap();
        fs::write(both[0].join("kept"), "1").unwrap();
        assert_eq!(fs::read_to_string(both[1].join("kept")).unwrap(), "1");
        for target in &both {
            crate::host::mounts::unmount_below(target).unwrap();
        }

        let error = disk.disk("xfs").mount(&both[0]).await.error_text();
        assert!(error.starts_with(&format!("device {}: ", disk.0)), "{error}");
        disk.disk("ext4").mount(&both[0]).await.unwrap();
        assert!(both[0].join("kept").exists(), "existing data is preserved");
        crate::host::mounts::unmount_below(&both[0]).unwrap();
    }
}
