//! The backend for volumes with a standby copy: btrfs in a file, whose space is allocated in advance, because btrfs
//! becomes read-only if a write to its device fails.
//!
//! The file system has these subvolumes:
//!
//! - `data`: what pods mount; only the primary has it
//! - `snapshots/ID`: read-only, with the same content on every node that has the ID
//! - `diverged/TIME`: a former `data` or copy, with writes that the primary may lack
//! - `reading/ID`: what a backup or an export reads

use super::image;
use super::record::{BackendKind, VolumeMetadata};
use super::tools::{run, unmount};
use super::{Backend, CreateError, Volumes, check_name, data};
use crate::host::files::{names, try_names};
use crate::host::rooted::{Handle, if_exists};
use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statfs::{BTRFS_SUPER_MAGIC, statfs};
use rkube_api::extensions::standby::image_size;
use rkube_process::programs;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

const SNAPSHOTS: &str = "snapshots";
const DIVERGED: &str = "diverged";
const READING: &str = "reading";
/// The inode number of every subvolume's root.
const ROOT_INODE: u64 = 256;
/// In a smaller volume, data and metadata share their chunks. Otherwise data can take all chunks, so that no file can be
/// created although most of the space is free.
const MIXED_BELOW_BYTES: u64 = 512 << 20;
/// Reading must not count as a change, and a received stream must not write to the node's devices.
const MOUNT_OPTIONS: &str = "loop,noatime,nodev,nodiscard";

/// Checks that this machine can store volumes with a standby copy.
///
/// # Errors
/// Names what is missing.
pub fn check_btrfs() -> Result<()> {
    let is_root = nix::unistd::geteuid().is_root() && !rkube_process::host::in_user_namespace();
    ensure!(is_root, "the agent does not run as root");
    ensure!(programs::exists("btrfs") && programs::exists("mkfs.btrfs"), "btrfs-progs is missing");
    ensure!(is_in_kernel(), "the kernel has no btrfs");
    ensure!(Path::new("/dev/loop-control").exists(), "there are no loop devices");
    Ok(())
}

/// Remembers only a positive result, because the check itself may have failed.
fn is_in_kernel() -> bool {
    static WAS_FOUND: AtomicBool = AtomicBool::new(false);
    let is_found = WAS_FOUND.load(Ordering::Relaxed)
        || fs::read_to_string("/proc/filesystems").is_ok_and(|all| all.contains("\tbtrfs\n"))
        || run("modprobe", ["--dry-run", "btrfs"]).is_ok();
    WAS_FOUND.fetch_or(is_found, Ordering::Relaxed);
    is_found
}

pub struct Btrfs;

impl Backend for Btrfs {
    fn create(&self, home: &Path, bytes: u64) -> Result<(), CreateError> {
        let create = || {
            check_btrfs()?;
            allocate(home, bytes)?;
            // A second copy of the metadata in the same file would only cost writes.
            let mut options = vec!["--quiet", "--nodiscard", "--metadata=single"];
            if bytes < MIXED_BELOW_BYTES {
                options.push("--mixed");
            }
            run(
                "mkfs.btrfs",
                options.into_iter().map(OsStr::new).chain([image::file(home).as_os_str()]),
            )?;
            self.open(home)?;
            btrfs(&["subvolume", "create"], &[&data(home)])?;
            fs::set_permissions(data(home), fs::Permissions::from_mode(0o777))?;
            anyhow::Ok(unmount(&home.join("mount"))?)
        };
        create().map_err(|error| CreateError::Failed(format!("{error:#}")))
    }

    fn open(&self, home: &Path) -> Result<()> {
        image::open(home, "btrfs", MOUNT_OPTIONS)
    }

    fn grow(&self, home: &Path, bytes: u64) -> Result<()> {
        allocate(home, bytes)?;
        run("losetup", ["--set-capacity", &image::device(&image::file(home))?])?;
        btrfs(&["filesystem", "resize", "max"], &[&home.join("mount")]).map(drop)
    }

    fn size_for(&self, bytes: u64) -> u64 {
        image_size(bytes)
    }

    fn used(&self, home: &Path) -> u64 {
        image::Image.used(home)
    }

    fn forget(&self, _home: &Path) -> Result<()> {
        Ok(())
    }
}

fn allocate(home: &Path, bytes: u64) -> Result<()> {
    let path = image::file(home);
    let size = image_size(bytes);
    let disk = File::options().write(true).create(true).truncate(false).open(&path)?;
    // On btrfs, allocated space is certain only for a file that is written in place. Only an empty file can become one.
    let is_on_btrfs = statfs(&path)?.filesystem_type() == BTRFS_SUPER_MAGIC;
    if is_on_btrfs && disk.metadata()?.len() == 0 {
        run("chattr", [OsStr::new("+C"), path.as_os_str()])?;
    }
    match fallocate(&disk, FallocateFlags::empty(), 0, size.try_into()?) {
        Err(Errno::EOPNOTSUPP) => disk.set_len(size.max(disk.metadata()?.len()))?,
        result => result.with_context(|| format!("failed to allocate {}", path.display()))?,
    }
    Ok(disk.sync_all()?)
}

fn btrfs(command: &[&str], paths: &[&Path]) -> Result<String> {
    let paths = paths.iter().map(|path| path.as_os_str());
    Ok(run("btrfs", command.iter().map(OsStr::new).chain(paths))?)
}

/// A field in the output of `btrfs subvolume show`.
fn property(subvolume: &Path, name: &str) -> Result<String> {
    let text = btrfs(&["subvolume", "show"], &[subvolume])?;
    let value = text.lines().find_map(|line| line.trim().strip_prefix(name)?.strip_prefix(':'));
    Ok(value.with_context(|| format!("btrfs does not show {name:?}"))?.trim().to_owned())
}

fn is_subvolume(path: &Path) -> Result<bool> {
    let found = if_exists(fs::symlink_metadata(path))?;
    Ok(found.is_some_and(|found| found.is_dir() && found.ino() == ROOT_INODE))
}

/// Also removes nested subvolumes, and anything else that another node's stream may have created.
fn delete(path: &Path) -> Result<()> {
    match if_exists(fs::symlink_metadata(path))? {
        None => {}
        Some(_) if is_subvolume(path)? && btrfs(&["subvolume", "delete"], &[path]).is_ok() => {}
        Some(found) if found.is_dir() => fs::remove_dir_all(path)?,
        Some(_) => fs::remove_file(path)?,
    }
    Ok(())
}

/// The mounted file system of a volume.
pub struct Subvolumes(PathBuf);

/// A snapshot that is deleted on drop.
pub struct Reading(pub PathBuf);

impl Volumes {
    /// Mounts a volume. `None` if it does not exist or has another backend.
    pub fn subvolumes(&self, name: &str) -> Result<Option<Subvolumes>> {
        check_name(name)?;
        self.complete_activation()?;
        let _changing = self.changing.lock();
        let home = self.dir.join(name);
        if VolumeMetadata::read(&home)?.is_none_or(|record| record.kept != BackendKind::Btrfs) {
            return Ok(None);
        }
        Btrfs.open(&home).with_context(|| format!("failed to open volume {name}"))?;
        Ok(Some(Subvolumes(home.join("mount"))))
    }

    /// Whether a volume exists, and has another backend.
    pub fn is_plain(&self, name: &str) -> Result<bool> {
        check_name(name)?;
        self.complete_activation()?;
        let record = VolumeMetadata::read(&self.dir.join(name))?;
        Ok(record.is_some_and(|record| record.kept != BackendKind::Btrfs))
    }

    /// Creates a copy that has no data yet, or expands an existing one.
    pub fn put_copy(&self, name: &str, bytes: u64) -> Result<Subvolumes> {
        check_name(name)?;
        let changing = self.changing.lock();
        match VolumeMetadata::read(&self.dir.join(name))? {
            None => {
                self.secure_capacity(name, image_size(bytes))?;
                self.create_with(name, |dir| {
                    let record = self.create_in(dir, bytes, &[BackendKind::Btrfs])?;
                    Btrfs.open(dir)?;
                    delete(&data(dir))?;
                    unmount(&dir.join("mount"))?;
                    Ok(record)
                })?;
            }
            Some(record) => {
                self.grow(name, &record, bytes)?;
            }
        }
        drop(changing);
        self.subvolumes(name)?.with_context(|| format!("volume {name} is not a standby copy"))
    }
}

impl Subvolumes {
    /// An ID for a new snapshot.
    pub fn new_id() -> String {
        Timestamp::now().as_nanosecond().to_string()
    }

    fn dir(&self, name: &str) -> Result<PathBuf> {
        fs::create_dir_all(self.0.join(name))?;
        Ok(self.0.join(name))
    }

    fn data(&self) -> PathBuf {
        self.0.join("data")
    }

    pub fn has_data(&self) -> Result<bool> {
        is_subvolume(&self.data())
    }

    /// Writes all changes to the disk.
    pub fn sync(&self) -> Result<()> {
        Ok(Handle::open(&self.0)?.sync_file_system()?)
    }

    /// The directory in which snapshots are received.
    pub fn snapshots(&self) -> Result<PathBuf> {
        self.dir(SNAPSHOTS)
    }

    /// The path of an existing snapshot. The ID may come from another node.
    pub fn try_find(&self, id: &str) -> Result<Option<PathBuf>> {
        let path = self.0.join(SNAPSHOTS).join(id);
        Ok((id.parse::<u128>().is_ok() && is_subvolume(&path)?).then_some(path))
    }

    /// Like [`Self::try_find`], for a caller that can do without the snapshot.
    pub fn find(&self, id: &str) -> Option<PathBuf> {
        self.try_find(id).ok()?
    }

    /// `btrfs receive` makes a snapshot read-only as its last step.
    pub fn is_complete(&self, id: &str) -> Result<bool> {
        self.find(id).map_or(Ok(false), |path| Ok(property(&path, "Flags")?.contains("readonly")))
    }

    /// The first subvolume inside the data, which snapshots omit.
    pub fn nested(&self) -> Result<Option<String>> {
        let list = btrfs(&["subvolume", "list", "-o"], &[&self.data()])?;
        Ok(list
            .lines()
            .next()
            .map(|line| line.split_once(" path data/").map_or(line, |split| split.1).into()))
    }

    /// False only if the data still equals a snapshot that was taken on this node.
    pub fn has_changed_since(&self, id: &str) -> Result<bool> {
        self.sync()?;
        let Some(snapshot) = self.find(id) else { return Ok(true) };
        let taken: u64 = property(&snapshot, "Gen at creation")?.parse()?;
        Ok(property(&self.data(), "Generation")?.parse::<u64>()? > taken)
    }

    fn take(&self, dir: &str, id: &str) -> Result<PathBuf> {
        let path = self.dir(dir)?.join(id);
        btrfs(&["subvolume", "snapshot", "-r"], &[&self.data(), &path])?;
        Ok(path)
    }

    pub fn snapshot(&self, id: &str) -> Result<PathBuf> {
        self.take(SNAPSHOTS, id)
    }

    pub fn read(&self) -> Result<Reading> {
        self.take(READING, &Self::new_id()).map(Reading)
    }

    /// Deletes all other snapshots.
    pub fn prune(&self, kept: &[&str]) -> Result<()> {
        self.clear(SNAPSHOTS, |name| !kept.contains(&name))
    }

    /// Deletes the snapshots that the backups of an earlier agent left.
    pub fn sweep(&self, agent_start: Timestamp) -> Result<()> {
        self.clear(READING, |name| time_of(name).is_none_or(|time| time < agent_start))
    }

    fn clear(&self, dir: &str, selects: impl Fn(&str) -> bool) -> Result<()> {
        let dir = self.0.join(dir);
        names(&dir).filter(|name| selects(name)).try_for_each(|name| delete(&dir.join(name)))
    }

    /// Creates the data from a snapshot, which stays read-only as the base of the next transfer.
    pub fn promote(&self, id: &str) -> Result<()> {
        let snapshot = self.try_find(id)?.context("the standby copy no longer exists")?;
        btrfs(&["subvolume", "snapshot"], &[&snapshot, &self.data()])?;
        self.sync()
    }

    /// Sets the data aside, or deletes it if it equals the snapshot that the new primary has.
    pub fn demote(&self, copied: Option<&str>) -> Result<()> {
        let has_uncopied_writes = match copied {
            Some(id) => self.has_changed_since(id)?,
            None => true,
        };
        if has_uncopied_writes {
            fs::rename(self.data(), self.dir(DIVERGED)?.join(Self::new_id()))?;
        } else {
            delete(&self.data())?;
        }
        self.sync()
    }

    /// Sets the content of a snapshot aside, if that snapshot exists.
    pub fn set_aside(&self, id: &str) -> Result<()> {
        let Some(snapshot) = self.try_find(id)? else { return Ok(()) };
        btrfs(&["subvolume", "snapshot"], &[&snapshot, &self.dir(DIVERGED)?.join(Self::new_id())])?;
        self.sync()
    }

    /// When data was set aside.
    pub fn diverged(&self) -> std::io::Result<Vec<Timestamp>> {
        Ok(try_names(&self.0.join(DIVERGED))?.iter().filter_map(|name| time_of(name)).collect())
    }

    pub fn diverged_path(&self, time: Timestamp) -> PathBuf {
        self.0.join(DIVERGED).join(time.as_nanosecond().to_string())
    }

    pub fn discard_diverged(&self) -> Result<()> {
        self.clear(DIVERGED, |name| time_of(name).is_some())
    }
}

fn time_of(id: &str) -> Option<Timestamp> {
    Timestamp::from_nanosecond(id.parse().ok()?).ok()
}

impl Drop for Reading {
    fn drop(&mut self) {
        if let Err(error) = delete(&self.0) {
            let error = format!("{error:#}");
            let path = self.0.display();
            tracing::warn!(error, %path, "failed to delete snapshot, will retry at the next start");
        }
    }
}
