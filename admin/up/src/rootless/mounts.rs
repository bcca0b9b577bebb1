//! Replaces the parts of the file system to which nodes write and the user may not. The host's mounts do not change.

use super::outbound::NAME_SERVER;
use crate::resolver::{self, RESOLV_CONF};
use anyhow::{Context, Result};
use nix::mount::{MsFlags, mount};
use rkube_doctor::cgroups::Membership;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

/// The entries of `/run` that stay visible. The others belong to the host's daemons, such as systemd and containerd.
const KEPT_IN_RUN: [&str; 3] = ["user", "media", "current-system"];
/// The entries of `/var/lib` that nodes create.
const REPLACED_IN_VAR_LIB: [&str; 3] = ["cni", "containers", "kubelet"];
const OWN_RESOLV_CONF: &str = "/run/rkube-resolv.conf";
const NONE: Option<&str> = None;

pub fn set_up(cgroups: &[Membership]) -> Result<()> {
    mount(NONE, "/", NONE, MsFlags::MS_SLAVE | MsFlags::MS_REC, NONE)
        .context("failed to stop the propagation of mounts to the host")?;
    let resolv_conf = fs::canonicalize(RESOLV_CONF).ok();
    let settings = fs::read_to_string(RESOLV_CONF).unwrap_or_default();
    make_writable("/run", |name| KEPT_IN_RUN.contains(&name))?;
    make_writable("/var/lib", |name| !REPLACED_IN_VAR_LIB.contains(&name))?;
    if let Some(file) = resolv_conf {
        replace_resolv_conf(&file, &resolver::with_server(&settings, NAME_SERVER.into()))
            .with_context(|| format!("failed to mount over {}", file.display()))?;
    }
    for Membership { hierarchy, dir } in cgroups.iter().filter(|c| c.dir != c.hierarchy) {
        bind(dir, hierarchy).with_context(|| format!("failed to mount {}", dir.display()))?;
    }
    Ok(())
}

/// Mounts a tmpfs on `dir`, with the original entries that `keep` accepts.
fn make_writable(dir: &str, keep: impl Fn(&str) -> bool) -> Result<()> {
    let replace = || -> io::Result<()> {
        let open = File::open(dir)?;
        let original = PathBuf::from(format!("/proc/self/fd/{}", open.as_raw_fd()));
        mount(Some("tmpfs"), dir, Some("tmpfs"), MsFlags::empty(), Some("mode=0755"))?;
        for entry in fs::read_dir(original)? {
            let entry = entry?;
            if keep(&entry.file_name().to_string_lossy()) {
                show(&entry, &Path::new(dir).join(entry.file_name()))?;
            }
        }
        Ok(())
    };
    replace().with_context(|| format!("failed to mount over {dir}"))
}

/// Makes a directory entry visible at `target`.
fn show(entry: &fs::DirEntry, target: &Path) -> io::Result<()> {
    match entry.file_type()? {
        kind if kind.is_symlink() => {
            return std::os::unix::fs::symlink(fs::read_link(entry.path())?, target);
        }
        kind if kind.is_dir() => fs::create_dir(target)?,
        _ => fs::write(target, "")?,
    }
    bind(&entry.path(), target)
}

/// `file` is the target of `/etc/resolv.conf`, which may have disappeared with the original `/run`.
fn replace_resolv_conf(file: &Path, text: &str) -> io::Result<()> {
    if !file.exists() {
        file.parent().map(fs::create_dir_all).transpose()?;
        return fs::write(file, text);
    }
    fs::write(OWN_RESOLV_CONF, text)?;
    bind(Path::new(OWN_RESOLV_CONF), file)
}

fn bind(source: &Path, target: &Path) -> io::Result<()> {
    Ok(mount(Some(source), target, NONE, MsFlags::MS_BIND | MsFlags::MS_REC, NONE)?)
}
