//! The request that a stopping agent halts its pods, although the host keeps running.
//!
//! The request is a lock on a file in the node's directory, so it ends with the requesting process. A request that
//! remained would make the next restart of the agent stop all containers.

use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::Path;

const FILE: &str = "halt.lock";

/// While this exists, an agent that receives SIGTERM halts its pods.
pub struct HaltRequest {
    _lock: File,
}

impl HaltRequest {
    /// Waits until no other process has a request for the node in `node_dir`.
    pub fn create(node_dir: &Path) -> io::Result<Self> {
        let file = File::create(node_dir.join(FILE))?;
        file.lock()?;
        Ok(HaltRequest { _lock: file })
    }

    pub(super) fn exists(node_dir: &Path) -> io::Result<bool> {
        let file = match File::open(node_dir.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
            opened => opened?,
        };
        // A shared lock, so that one check does not take another for a request.
        match file.try_lock_shared() {
            Ok(()) => Ok(false),
            Err(TryLockError::WouldBlock) => Ok(true),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}
