//! `ReadWriteOncePod` on the node, for pods that bypass the scheduler or replace a force-deleted pod.
//!
//! The pod that uses such a volume has the empty directory `<pod dir>/exclusive/<volume>`, which
//! outlives the agent.

use crate::host::files::remove_dir_if_exists;
use crate::pod::execution::markers;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt;
use parking_lot::Mutex;
use std::fs;
use std::io;
use std::path::Path;

const DIRECTORY: &str = "exclusive";
const IN_USE_MESSAGE: &str =
    "volume uses the ReadWriteOncePod access mode and is already in use by another pod";

/// Makes checking for other pods and creating the marker atomic.
static ACQUIRING: Mutex<()> = Mutex::new(());

/// Reserves a volume for the pod if its access mode is `ReadWriteOncePod`. Fails if another pod uses the volume.
pub fn acquire(pod_dir: &Path, volume: &PersistentVolume) -> io::Result<()> {
    let mut modes = volume.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten());
    if !modes.any(|mode| mode == "ReadWriteOncePod") {
        return Ok(());
    }
    let marker = Path::new(DIRECTORY).join(volume.name_any());
    let _acquiring = ACQUIRING.lock();
    let holders = markers::holders(pod_dir.parent().unwrap_or(pod_dir), &marker)?;
    if holders.iter().any(|uid| !pod_dir.ends_with(uid)) {
        return Err(io::Error::new(io::ErrorKind::ResourceBusy, IN_USE_MESSAGE));
    }
    fs::create_dir_all(pod_dir.join(marker))
}

/// Releases the reservations of a pod whose volumes are unmounted.
pub fn release(pod_dir: &Path) -> io::Result<()> {
    remove_dir_if_exists(&pod_dir.join(DIRECTORY))
}
