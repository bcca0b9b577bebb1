//! The requirements on mounts and files.

use super::Host;
use anyhow::{Result, ensure};
use rkube_kubelet::directory_id;
use rkube_kubelet::logs::var_log;
use rkube_net::cni;
use std::path::Path;

pub fn check_data_dir(host: &Host) -> Result<()> {
    let dir = &host.config.data_dir;
    let shown = dir.display();
    ensure!(
        directory_id(dir) == host.data_dir_id,
        "{shown} is not the directory with which the node started, because it was unmounted, hidden by a mount or \
         deleted; restore it before rkube is restarted"
    );
    Ok(())
}

/// Otherwise a repair would fail, or create its files on the wrong disk.
fn is_data_dir_usable(host: &Host) -> bool {
    check_data_dir(host).is_ok() && !super::disk::is_mounted_read_only(&host.config.data_dir)
}

pub fn check_log_mounts(host: &Host) -> Result<()> {
    let is_expected = host.has_log_mounts && is_data_dir_usable(host);
    ensure!(
        !is_expected || var_log::is_published(&host.config, Path::new(var_log::ROOT)),
        "the logs of containers are no longer mounted below {}; restart rkube",
        var_log::ROOT
    );
    Ok(())
}

pub fn mount_logs(host: &Host) -> Result<()> {
    Ok(var_log::publish(&host.config, Path::new(var_log::ROOT))?)
}

pub fn check_cni_configuration(host: &Host) -> Result<()> {
    let Some(containerd) = &host.containerd else { return Ok(()) };
    let is_expected = host.pod_cidrs.borrow().is_some() && is_data_dir_usable(host);
    let file = containerd.cni_conf_dir().join(cni::CONFLIST_FILE);
    ensure!(!is_expected || file.exists(), "{} has been deleted; restart rkube", file.display());
    Ok(())
}
