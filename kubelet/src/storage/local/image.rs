//! The image backend: a dedicated filesystem in a sparse file.
//!
//! `mount` attaches a loop device that the kernel detaches with the last unmount, so no crash leaks one.

use super::tools::{BUSY_RETRY_DELAY, ToolError, run, unmount};
use super::{Backend, CreateError, create_data_dir, loop_devices};
use crate::host::mounts::is_mount;
use crate::host::rooted::if_exists;
use anyhow::{Context as _, Result, anyhow, ensure};
use rkube_wire::volumes::tasks::SMALL_BLOCKS_BELOW_BYTES;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const MIB: u64 = 1 << 20;
const BLOCK_BYTES: u64 = 4096;
pub const SMALL_BLOCK_BYTES: u64 = 1024;
/// Space for the metadata that does not depend on the size of the file system.
const FIXED_OVERHEAD: u64 = 2 * MIB;
const DETACH_TIMEOUT: Duration = Duration::from_secs(5);

/// The size of an image whose file system holds `bytes` of data. The additional eighth covers the inode
/// tables (one sixteenth of the image), bitmaps and the blocks that ext4 reserves.
pub fn size_for(bytes: u64) -> u64 {
    bytes.saturating_add(bytes / 8).saturating_add(journal_size(bytes) + FIXED_OVERHEAD)
}

/// The largest claim whose image is certain to fit into `size` bytes.
pub fn capacity_of(size: u64) -> u64 {
    size.saturating_sub(journal_size(size) + FIXED_OVERHEAD) / 9 * 8
}

fn journal_size(bytes: u64) -> u64 {
    (bytes / MIB / 32).clamp(4, 128) * MIB
}

/// The backend for volumes with a filesystem in a file.
pub struct Image;

impl Backend for Image {
    fn create(&self, home: &Path, bytes: u64) -> Result<(), CreateError> {
        let image = file(home);
        let failed =
            |error: io::Error| CreateError::Failed(format!("{}: {error}", image.display()));
        let disk = File::create(&image).map_err(failed)?;
        disk.set_len(size_for(bytes)).map_err(failed)?;
        // Small blocks give a small image full block groups, so that it keeps its inode ratio when it grows.
        let block_bytes =
            if bytes < SMALL_BLOCKS_BELOW_BYTES { SMALL_BLOCK_BYTES } else { BLOCK_BYTES };
        let block = format!("-b{block_bytes}");
        let journal = format!("-Jsize={}", journal_size(bytes) / MIB);
        let layout = [&block, &journal, "-i4096", "-I256"];
        // No blocks are reserved for root, and unnecessary writes are skipped.
        let options = ["-q", "-F", "-m0", "-E", "lazy_itable_init=1,nodiscard"];
        let arguments = options.iter().chain(&layout).map(OsStr::new).chain([image.as_os_str()]);
        run("mkfs.ext4", arguments).map_err(|error| match error {
            ToolError::Start { .. } => CreateError::Unsupported(error.to_string()),
            ToolError::Failed { .. } => CreateError::Failed(error.to_string()),
        })?;
        mount(home).map_err(|error| CreateError::Unsupported(format!("{error:#}")))?;
        create_data_dir(home).map_err(failed)?;
        unmount(&home.join("mount")).map_err(failed)?;
        disk.sync_all().map_err(failed)
    }

    fn open(&self, home: &Path) -> Result<()> {
        mount(home)
    }

    fn grow(&self, home: &Path, bytes: u64) -> Result<()> {
        let image = file(home);
        let bytes = size_for(bytes);
        let longer = File::options().write(true).open(&image).and_then(|disk| {
            if disk.metadata()?.len() < bytes {
                disk.set_len(bytes)?;
            }
            disk.sync_all()
        });
        longer.with_context(|| image.display().to_string())?;
        match device(&image).and_then(|device| {
            run("losetup", ["--set-capacity", &device])?;
            run("resize2fs", [&device])
        }) {
            Ok(_) => Ok(()),
            // Online resizing needs `CAP_SYS_RESOURCE`.
            Err(online_error) => {
                grow_offline(home).map_err(|why| anyhow!("{online_error}; {why:#}"))
            }
        }
    }

    fn size_for(&self, bytes: u64) -> u64 {
        size_for(bytes)
    }

    fn used(&self, home: &Path) -> u64 {
        fs::metadata(file(home)).map_or(0, |meta| meta.blocks() * 512)
    }

    fn forget(&self, _home: &Path) -> Result<()> {
        Ok(())
    }
}

pub fn file(home: &Path) -> PathBuf {
    home.join("image")
}

/// Unmounts the volume, resizes it and mounts it again, provided that it is not in use.
pub(super) fn grow_offline(home: &Path) -> Result<()> {
    let image = file(home);
    unmount(&home.join("mount")).map_err(|error| {
        anyhow!("the volume can be expanded only when it is not in use ({error})")
    })?;
    let resized = await_detached(&image).and_then(|()| {
        run("e2fsck", ["-f".as_ref(), "-p".as_ref(), image.as_os_str()])?;
        run("resize2fs", [&image])?;
        Ok(())
    });
    mount(home).and(resized)
}

/// The kernel detaches an unmounted device only when other programs, such as udev or `losetup`, have closed it.
fn await_detached(image: &Path) -> Result<()> {
    let deadline = Instant::now() + DETACH_TIMEOUT;
    while let Some(device) = find_device(image)? {
        // A process that has it mounted elsewhere would keep writing during the resize.
        let is_mounted = Path::new(&device.replacen("/dev", "/sys/fs/ext4", 1)).exists();
        // The device may have been detached since the query, and given to another image.
        let is_in_use = is_mounted && find_device(image)?.as_ref() == Some(&device);
        ensure!(
            !is_in_use && Instant::now() < deadline,
            "the volume can be expanded only when no pod uses it"
        );
        std::thread::sleep(BUSY_RETRY_DELAY);
    }
    Ok(())
}

fn mount(home: &Path) -> Result<()> {
    // `discard` returns deleted data's space to the node. Inode tables in a sparse file are zero already.
    open(home, "ext4", "loop,discard,noinit_itable")
}

/// Mounts a volume's image, unless it is mounted.
pub fn open(home: &Path, file_system: &str, options: &str) -> Result<()> {
    let image = file(home);
    let target = home.join("mount");
    if if_exists(is_mount(&target))? == Some(true) {
        return Ok(());
    }
    if !image.is_file() {
        return Err(super::lost(&image));
    }
    fs::create_dir_all(&target).with_context(|| target.display().to_string())?;
    let options = ["-t", file_system, "-o", options].map(OsStr::new);
    let arguments = options.into_iter().chain([image.as_os_str(), target.as_os_str()]);
    loop_devices::attach(|| run("mount", arguments.clone()))?;
    // Avoids double caching. Not every underlying filesystem supports it.
    let direct = device(&image).and_then(|device| run("losetup", ["--direct-io=on", &device]));
    if let Err(error) = direct {
        tracing::debug!(%error, image = %image.display(), "cannot enable direct I/O for volume");
    }
    Ok(())
}

/// The loop device that is attached to a file.
pub fn device(image: &Path) -> Result<String, ToolError> {
    find_device(image)?.ok_or_else(|| ToolError::Failed {
        tool: "losetup",
        message: format!("no loop device is attached to {}", image.display()),
    })
}

fn find_device(image: &Path) -> Result<Option<String>, ToolError> {
    let options = ["--noheadings", "--output", "NAME", "--associated"].map(OsStr::new);
    let found = run("losetup", options.into_iter().chain([image.as_os_str()]))?;
    Ok(found.lines().next().map(|device| device.trim().to_owned()))
}
