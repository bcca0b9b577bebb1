//! The device nodes of loop devices.
//!
//! The kernel adds a loop device when none is free, but its node appears only in the host's `/dev`. A container has a
//! copy of that directory from its start, so the agent creates the missing nodes.

use super::tools::ToolError;
use crate::host::files::names;
use anyhow::{Context as _, Result};
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use std::path::{Path, PathBuf};

const SYS_BLOCK_DIR: &str = "/sys/block";

/// A loop device that the kernel has.
pub struct LoopDevice {
    name: String,
}

impl LoopDevice {
    pub fn all() -> impl Iterator<Item = LoopDevice> {
        let names = names(Path::new(SYS_BLOCK_DIR)).filter(|name| name.starts_with("loop"));
        names.map(|name| LoopDevice { name })
    }

    pub fn node(&self) -> PathBuf {
        Path::new("/dev").join(&self.name)
    }

    /// The file that the device is attached to, if any.
    pub fn backing_file(&self) -> Option<PathBuf> {
        self.attribute("loop/backing_file").ok().map(PathBuf::from)
    }

    fn attribute(&self, name: &str) -> std::io::Result<String> {
        let text = std::fs::read_to_string(Path::new(SYS_BLOCK_DIR).join(&self.name).join(name))?;
        Ok(text.trim_end_matches('\n').to_owned())
    }

    fn create_node(&self) -> Result<()> {
        let number = self.attribute("dev")?;
        let (major, minor) = number.split_once(':').context("invalid device number")?;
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
    LoopDevice::all().filter(|device| device.node().exists()).count()
}

fn create_missing_nodes() {
    for device in LoopDevice::all().filter(|device| !device.node().exists()) {
        if let Err(error) = device.create_node() {
            tracing::debug!(
                error = format!("{error:#}"),
                device.name,
                "failed to create device node"
            );
        }
    }
}
