//! A block device for a volume without a file system: a file of the volume's full size behind a loop device.
//!
//! Containers use the device by its number and hold nothing that the kernel would count, so it is
//! attached to stay, and detached once no pod's folder shows it.

use super::tools::run;
use super::{Keeper, Refusal, Volumes, users};
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const LOOPS: &str = "/sys/block";

/// Volumes that are devices.
pub struct Device;

impl Keeper for Device {
    fn make(&self, home: &Path, bytes: u64) -> Result<(), Refusal> {
        let made = File::create_new(file(home)).and_then(|disk| extend(&disk, bytes));
        made.map_err(|error| Refusal::Failed(format!("{}: {error}", file(home).display())))
    }

    fn open(&self, home: &Path) -> Result<(), String> {
        match file(home).is_file() {
            true => Ok(()),
            false => Err(super::lost(&file(home))),
        }
    }

    fn grow(&self, home: &Path, bytes: u64) -> Result<(), String> {
        let disk = File::options().write(true).open(file(home));
        let longer = disk.and_then(|disk| extend(&disk, bytes));
        longer.map_err(|error| format!("{}: {error}", file(home).display()))?;
        match attached(home) {
            Some(device) => run("losetup", ["--set-capacity".as_ref(), device.as_os_str()])
                .map(drop)
                .map_err(|error| error.to_string()),
            None => Ok(()),
        }
    }

    fn used(&self, home: &Path) -> u64 {
        fs::metadata(file(home)).map_or(0, |meta| meta.blocks() * 512)
    }

    fn forget(&self, home: &Path) -> Result<(), String> {
        detach(home)
    }
}

impl Volumes {
    /// Shows a pod the device of a volume, at a place in its folder.
    ///
    /// # Errors
    /// The volume is not here, or the kernel's.
    pub fn lend_device(
        &self,
        name: &str,
        show: impl FnOnce(&Path) -> Result<(), String>,
    ) -> Result<(), String> {
        self.open(name)?;
        // Nobody detaches what is attached and not shown yet.
        let _changing = self.changing.lock();
        let device = attach(&self.dir.join(name));
        show(&device.map_err(|why| format!("failed to attach volume {name}: {why}"))?)
    }

    /// Detaches the devices that no pod has any more.
    ///
    /// # Errors
    /// Names the one that can't be detached.
    pub fn take_back_devices(&self) -> Result<(), String> {
        // Each pod that goes asks for this, and hardly any has had a device: it need not wait for its turn.
        let names = super::names(&self.dir).filter(|name| !name.starts_with('.'));
        let lent: Vec<_> = names.filter(|name| attached(&self.dir.join(name)).is_some()).collect();
        if lent.is_empty() {
            return Ok(());
        }
        let _changing = self.changing.lock();
        let pods = self.config.pods_dir();
        for name in lent {
            let home = self.dir.join(&name);
            if !users::is_used(&home, &pods, &[]) {
                detach(&home).map_err(|why| format!("failed to detach volume {name}: {why}"))?;
            }
        }
        Ok(())
    }
}

/// What the device shows.
pub fn file(home: &Path) -> PathBuf {
    home.join("disk")
}

/// A device has no way to say that the disk below is full, so all of it is taken at once. Where the file
/// system can't do that, the volume's room is at least promised to nobody else.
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

/// The volume's device, attached if need be.
fn attach(home: &Path) -> Result<PathBuf, String> {
    if let Some(device) = attached(home) {
        return Ok(device);
    }
    let options = ["--find", "--show"].map(OsStr::new);
    let image = file(home);
    let device = run("losetup", options.into_iter().chain([image.as_os_str()]))
        .map_err(|error| error.to_string())?;
    // Else everything would be cached twice. Not every file system below can do it.
    if let Err(error) = run("losetup", ["--direct-io=on", &device]) {
        tracing::debug!(%error, image = %image.display(), "cannot enable direct I/O for volume");
    }
    Ok(PathBuf::from(device))
}

/// The volume's device, if it is attached.
pub fn attached(home: &Path) -> Option<PathBuf> {
    let image = file(home).canonicalize().ok()?;
    loops().find(|(_, shown)| *shown == image).map(|(device, _)| device)
}

/// Lets go of the volume's device.
fn detach(home: &Path) -> Result<(), String> {
    let Some(device) = attached(home) else { return Ok(()) };
    let detached = run("losetup", ["--detach".as_ref(), device.as_os_str()]);
    detached.map(drop).map_err(|error| error.to_string())
}

/// Detaches all devices that show files in a folder; says how many there were. It is for folders of nodes that
/// don't run.
///
/// # Errors
/// Names the device that can't be detached.
pub fn detach_below(dir: &Path) -> io::Result<usize> {
    let Ok(dir) = dir.canonicalize() else { return Ok(0) };
    let devices = loops().filter(|(_, shown)| shown.starts_with(&dir) && shown.ends_with("disk"));
    let mut count = 0;
    for (device, _) in devices {
        let detached = run("losetup", ["--detach".as_ref(), device.as_os_str()]);
        detached.map_err(|error| io::Error::other(error.to_string()))?;
        count += 1;
    }
    Ok(count)
}

/// All loop devices, each with the file that it shows.
fn loops() -> impl Iterator<Item = (PathBuf, PathBuf)> {
    super::names(Path::new(LOOPS)).filter(|name| name.starts_with("loop")).filter_map(|name| {
        let shown = fs::read_to_string(Path::new(LOOPS).join(&name).join("loop/backing_file"));
        Some((Path::new("/dev").join(name), PathBuf::from(shown.ok()?.trim_end_matches('\n'))))
    })
}
