//! The device nodes of loop devices.
//!
//! The kernel adds a loop device when none is free, but its node appears only in the host's `/dev`. A container has a
//! copy of that directory from its start, so the agent creates the missing nodes.

use super::tools::ToolError;
use crate::host::files::try_names;
use anyhow::{Context as _, Result};
use nix::errno::Errno;
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

const SYS_BLOCK_DIR: &str = "/sys/block";

/// A loop device that the kernel has.
pub struct LoopDevice {
    name: String,
}

impl LoopDevice {
    pub fn all() -> io::Result<Vec<LoopDevice>> {
        let names = try_names(Path::new(SYS_BLOCK_DIR))?.into_iter();
        Ok(names.filter(|name| name.starts_with("loop")).map(|name| LoopDevice { name }).collect())
    }

    pub fn node(&self) -> PathBuf {
        Path::new("/dev").join(&self.name)
    }

    /// The file that the device is attached to, if any.
    pub fn backing_file(&self) -> io::Result<Option<PathBuf>> {
        let error = match fs::read(self.attribute("loop/backing_file")) {
            Ok(line) => {
                let path = line.strip_suffix(b"\n").unwrap_or(&line);
                return Ok(Some(OsStr::from_bytes(path).into()));
            }
            Err(error) => error,
        };
        match error.raw_os_error().map(Errno::from_raw) {
            // The device is detached, or is being detached.
            Some(Errno::ENOENT | Errno::ENODEV | Errno::ENXIO) => Ok(None),
            _ => Err(error),
        }
    }

    fn attribute(&self, name: &str) -> PathBuf {
        Path::new(SYS_BLOCK_DIR).join(&self.name).join(name)
    }

    fn create_node(&self) -> Result<()> {
        let number = fs::read_to_string(self.attribute("dev"))?;
        let (major, minor) = number.trim_end().split_once(':').context("invalid device number")?;
        let device = makedev(major.parse()?, minor.parse()?);
        Ok(mknod(&self.node(), SFlag::S_IFBLK, Mode::S_IRUSR | Mode::S_IWUSR, device)?)
    }
}

/// Runs a tool that attaches a free loop device, and repeats it if that device had no node.
pub fn attach(tool: impl Fn() -> Result<String, ToolError>) -> Result<String, ToolError> {
    loop {
        let nodes_before = count_nodes();
        let result = tool();
        if result.is_ok() {
            return result;
        }
        create_missing_nodes();
        // Another thread may have created the node, so this compares the counts.
        if count_nodes() <= nodes_before {
            return result;
        }
    }
}

fn count_nodes() -> usize {
    LoopDevice::all().into_iter().flatten().filter(|device| device.node().exists()).count()
}

fn create_missing_nodes() {
    for device in LoopDevice::all().into_iter().flatten().filter(|device| !device.node().exists()) {
        if let Err(error) = device.create_node() {
            tracing::debug!(
                error = format!("{error:#}"),
                device.name,
                "failed to create device node"
            );
        }
    }
}
