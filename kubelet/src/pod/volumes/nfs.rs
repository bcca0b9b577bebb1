//! NFS volumes.
//!
//! A process that accesses a file of an unreachable server blocks in the kernel until the server returns. The agent
//! therefore leaves such accesses to processes that it can kill, and unmounts without contacting the server.

use super::mounter::run;
use crate::host::mounts::{is_network, kind_of};
use anyhow::{Context as _, Result};
use k8s_openapi::api::core::v1::NFSVolumeSource;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::net::Ipv6Addr;
use std::path::Path;
use std::time::Duration;

/// A mount that takes longer is retried later. The pod cannot be removed during an attempt.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(30);
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
const PACKAGE: &str = "nfs-common, or nfs-utils";

/// An NFS export with its mount options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Export {
    source: String,
    options: String,
}

impl Export {
    /// The export that a volume specifies. `options` are a PersistentVolume's `mountOptions`.
    pub fn of(volume: &NFSVolumeSource, options: &[String]) -> Self {
        let server = match volume.server.parse::<Ipv6Addr>() {
            Ok(address) => format!("[{address}]"),
            Err(_) => volume.server.clone(),
        };
        let read_only = (volume.read_only == Some(true)).then(|| "ro".to_owned());
        let options: Vec<String> = options.iter().cloned().chain(read_only).collect();
        Self { source: format!("{server}:{}", volume.path), options: options.join(",") }
    }

    fn arguments(&self, target: &Path) -> Vec<OsString> {
        let mut arguments: Vec<OsString> = vec![(&self.source).into(), target.into()];
        if !self.options.is_empty() {
            arguments.extend(["-o".into(), (&self.options).into()]);
        }
        arguments
    }

    /// Mounts the export.
    ///
    /// # Errors
    /// The mount fails, or `mount.nfs` is not installed.
    pub async fn mount(&self, target: &Path) -> Result<()> {
        fs::create_dir_all(target).with_context(|| target.display().to_string())?;
        let mounted =
            run("mount.nfs", PACKAGE, self.arguments(target), Path::new("/"), MOUNT_TIMEOUT);
        mounted.await.with_context(|| format!("failed to mount {}", self.source))
    }
}

/// Checks that a volume can be accessed without hanging.
///
/// # Errors
/// Its NFS server does not respond.
pub async fn check(volume: &Path) -> Result<()> {
    let kind = kind_of(volume)?;
    if !kind.is_some_and(|kind| is_network(&kind)) {
        return Ok(());
    }
    let arguments = [OsStr::new("--file-system"), volume.as_os_str()];
    let stat = run("stat", "coreutils", arguments, Path::new("/"), CHECK_TIMEOUT);
    stat.await.context("the volume's NFS server is not responding")
}

#[cfg(test)]
mod tests {
    use super::super::{files_path, mount_sub_path, remove};
    use super::*;
    use rkube_testing::ErrorText;
    use rkube_testing::run::sh;
    use std::process::Command;
    use std::time::Instant;

    #[test]
    fn an_export_is_mounted_with_the_volumes_options() {
        let volume = |server: &str, read_only| NFSVolumeSource {
            server: server.into(),
            path: "/data".into(),
            read_only,
        };
        let command_line = |export: Export| {
            let arguments = export.arguments(Path::new("/pod/v"));
            arguments.join(OsStr::new(" ")).into_string().unwrap()
        };
        assert_eq!(command_line(Export::of(&volume("s", None), &[])), "s:/data /pod/v");
        let options = ["nfsvers=4.1".to_owned(), "hard".to_owned()];
        assert_eq!(
            command_line(Export::of(&volume("fd00::1", Some(true)), &options)),
            "[fd00::1]:/data /pod/v -o nfsvers=4.1,hard,ro"
        );
    }

    #[tokio::test]
    #[ignore = "needs an NFS server: make vm"]
    async fn unreachable_server_does_not_block_checks_or_pod_removal() {
        let dir = tempfile::tempdir().unwrap();
        let pod = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("files")).unwrap();
        let serve = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/vm/nfs.sh");
        sh(&format!("{serve} {}", dir.path().display()));
        let export = |path: &str, read_only| {
            let server = "127.0.0.1".to_owned();
            let volume = NFSVolumeSource { server, path: path.to_owned(), read_only };
            Export::of(&volume, &["nfsvers=4.2".to_owned()])
        };
        let files = |volume: &str| files_path(pod.path(), volume);
        export("/files", None).mount(&files("data")).await.unwrap();
        export("/", Some(true)).mount(&files("all")).await.unwrap();
        fs::write(files("data").join("new"), "1").unwrap();
        assert_eq!(fs::read_to_string(files("all").join("files/new")).unwrap(), "1");
        let write_error = fs::write(files("all").join("other"), "").unwrap_err();
        assert_eq!(write_error.kind(), std::io::ErrorKind::ReadOnlyFilesystem);
        check(&files("data")).await.unwrap();
        mount_sub_path(&files("data"), "a/b", &pod.path().join("subpaths/c/0")).unwrap();
        let mount_error = export("/none", None).mount(&files("none")).await.error_text();
        assert!(
            mount_error.starts_with("failed to mount 127.0.0.1:/none: mount.nfs: "),
            "{mount_error}"
        );

        sh("rpc.nfsd 0");
        let check_error = check(&files("data")).await.error_text();
        assert_eq!(
            check_error,
            "the volume's NFS server is not responding: stat timed out after 10 s"
        );
        // A write that never reaches the server.
        let late = files("data").join("late");
        let mut writer =
            Command::new("sh").args(["-c", "echo 1 >\"$0\""]).arg(late).spawn().unwrap();
        let began = Instant::now();
        remove(pod.path()).unwrap();
        assert!(!pod.path().exists() && began.elapsed() < Duration::from_secs(30));
        writer.kill().unwrap();
        writer.wait().unwrap();
        // Otherwise the VM's shutdown would wait for the server.
        sh("rpc.nfsd --no-nfs-version 3 1; echo Y >/proc/fs/nfsd/v4_end_grace");
    }
}
