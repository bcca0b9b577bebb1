//! Raw block volumes: a file of the volume's full size behind a loop device.
//!
//! Containers use the device by its number and hold no reference that the kernel counts. The device is therefore
//! attached without autoclear, and detached once no pod directory has it mounted.

use super::loop_devices::{self, LoopDevice};
use super::tools::{BUSY_RETRY_DELAY, BUSY_TIMEOUT, run};
use super::{Backend, CreateError, Volumes};
use crate::host::rooted::if_exists;
use anyhow::{Context as _, Result};
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// The backend for raw block volumes.
pub struct Device;

impl Backend for Device {
    fn create(&self, home: &Path, bytes: u64) -> Result<(), CreateError> {
        let made = File::create_new(file(home)).and_then(|disk| extend(&disk, bytes));
        made.map_err(|error| CreateError::Failed(format!("{}: {error}", file(home).display())))
    }

    fn open(&self, home: &Path) -> Result<()> {
        if file(home).is_file() { Ok(()) } else { Err(super::lost(&file(home))) }
    }

    fn grow(&self, home: &Path, bytes: u64) -> Result<()> {
        let disk = File::options().write(true).open(file(home));
        let longer = disk.and_then(|disk| extend(&disk, bytes));
        longer.with_context(|| file(home).display().to_string())?;
        match attached(home)? {
            Some(device) => run("losetup", ["--set-capacity".as_ref(), device.as_os_str()])
                .map(drop)
                .map_err(anyhow::Error::from),
            None => Ok(()),
        }
    }

    fn used(&self, home: &Path) -> u64 {
        fs::metadata(file(home)).map_or(0, |meta| meta.blocks() * 512)
    }

    fn forget(&self, home: &Path) -> Result<()> {
        detach(home)
    }
}

impl Volumes {
    /// Attaches a volume's loop device and passes its path to `expose`, which mounts it in a pod's directory.
    ///
    /// # Errors
    /// The volume is not on this node, or attaching or mounting fails.
    pub fn attach_device(
        &self,
        name: &str,
        expose: impl FnOnce(&Path) -> Result<()>,
    ) -> Result<()> {
        self.open(name)?;
        // The lock prevents a device from being detached between attaching and mounting.
        let _changing = self.changing.lock();
        let device = attach(&self.dir.join(name));
        expose(&device.with_context(|| format!("failed to attach volume {name}"))?)
    }

    /// Detaches the devices that no pod uses any more.
    ///
    /// # Errors
    /// Names the volume that cannot be detached.
    pub fn detach_unused_devices(&self) -> Result<()> {
        // Every pod cleanup calls this and few pods have a device, so check before taking the lock.
        let names = super::names(&self.dir).filter(|name| !name.starts_with('.'));
        let mut attached_names = Vec::new();
        for name in names {
            if attached(&self.dir.join(&name))?.is_some() {
                attached_names.push(name);
            }
        }
        if attached_names.is_empty() {
            return Ok(());
        }
        let _changing = self.changing.lock();
        for name in attached_names {
            let home = self.dir.join(&name);
            if !self.is_used(&name)? {
                detach(&home).with_context(|| format!("failed to detach volume {name}"))?;
            }
        }
        Ok(())
    }
}

/// The device's backing file.
pub fn file(home: &Path) -> PathBuf {
    home.join("disk")
}

/// A block device cannot report that the underlying disk is full, so all space is preallocated. If the filesystem
/// cannot do that, the space is at least not allocated to other volumes.
fn extend(disk: &File, bytes: u64) -> io::Result<()> {
    let length = i64::try_from(bytes).map_err(|_| io::ErrorKind::FileTooLarge)?;
    match fallocate(disk, FallocateFlags::empty(), 0, length) {
        Err(Errno::EOPNOTSUPP | Errno::ENOSYS) if disk.metadata()?.len() < bytes => {
            disk.set_len(bytes)?;
        }
        Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => {}
        taken => taken?,
    }
    disk.sync_all()
}

/// Returns the volume's loop device, attaching it if necessary.
fn attach(home: &Path) -> Result<PathBuf> {
    if let Some(device) = attached(home)? {
        return Ok(device);
    }
    let options = ["--find", "--show"].map(OsStr::new);
    let image = file(home);
    let device =
        loop_devices::attach(|| run("losetup", options.into_iter().chain([image.as_os_str()])))?;
    // Avoids double caching. Not every underlying filesystem supports it.
    if let Err(error) = run("losetup", ["--direct-io=on", &device]) {
        tracing::debug!(%error, image = %image.display(), "cannot enable direct I/O for volume");
    }
    Ok(PathBuf::from(device))
}

/// Returns the volume's loop device, if it is attached.
pub fn attached(home: &Path) -> io::Result<Option<PathBuf>> {
    let image = match if_exists(file(home).canonicalize()) {
        Ok(Some(image)) => image,
        Err(error) if error.kind() != io::ErrorKind::NotADirectory => return Err(error),
        _ => return Ok(None),
    };
    Ok(loops()?.into_iter().find(|(_, shown)| *shown == image).map(|(device, _)| device))
}

/// Detaches the volume's device.
fn detach(home: &Path) -> Result<()> {
    let Some(device) = attached(home)? else { return Ok(()) };
    run("losetup", ["--detach".as_ref(), device.as_os_str()])?;
    // The kernel defers this while another program probes the device, which `attach` must then not reuse.
    let deadline = Instant::now() + BUSY_TIMEOUT;
    while attached(home)?.is_some() && Instant::now() < deadline {
        std::thread::sleep(BUSY_RETRY_DELAY);
    }
    Ok(())
}

/// Detaches all devices whose backing files are in a directory, and returns their number. Only for the directories of
/// stopped nodes.
pub fn detach_below(dir: &Path) -> io::Result<usize> {
    let Some(dir) = if_exists(dir.canonicalize())? else { return Ok(0) };
    let devices = loops()?
        .into_iter()
        .filter(|(_, shown)| shown.starts_with(&dir) && shown.ends_with("disk"));
    let mut count = 0;
    for (device, _) in devices {
        let detached = run("losetup", ["--detach".as_ref(), device.as_os_str()]);
        detached.map_err(|error| io::Error::other(error.to_string()))?;
        count += 1;
    }
    Ok(count)
}

/// All loop devices, each with its backing file.
fn loops() -> io::Result<Vec<(PathBuf, PathBuf)>> {
    let mut attached = Vec::new();
    for device in LoopDevice::all()? {
        attached.extend(device.backing_file()?.map(|file| (device.node(), file)));
    }
    Ok(attached)
}
