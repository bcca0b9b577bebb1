//! An image archive on the disk, which is read once for each node.

use anyhow::{Result, bail};
use kube::client::Body;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::process::Stdio;
use tokio::process::Command;
use tokio_util::io::ReaderStream;

const BUFFER_BYTES: usize = 256 << 10;

pub struct Archive(File);

impl Archive {
    /// `-` stands for stdin. The content of a pipe is copied to a temporary file.
    pub fn open(path: &Path) -> io::Result<Self> {
        if path == "-" {
            return Self::spool(io::stdin());
        }
        let file = File::open(path)?;
        if file.metadata()?.is_file() { Ok(Archive(file)) } else { Self::spool(file) }
    }

    fn spool(mut content: impl io::Read) -> io::Result<Self> {
        let mut file = temporary_file()?;
        io::copy(&mut content, &mut file)?;
        Ok(Archive(file))
    }

    /// Exports an image from the first container engine that has it.
    pub async fn export(image: &str) -> Result<Self> {
        let mut errors = Vec::new();
        for engine in ["docker", "podman"] {
            let file = temporary_file()?;
            let mut command = Command::new(engine);
            command.args(["save", "--", image]).stdout(file.try_clone()?).stderr(Stdio::piped());
            match async { command.spawn()?.wait_with_output().await }.await {
                Ok(output) if output.status.success() => return Ok(Archive(file)),
                Ok(output) => {
                    errors.push(format!("{engine}: {}", rkube_process::child::failure(&output)))
                }
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    errors.push(format!("{engine} is not installed"))
                }
                Err(error) => errors.push(format!("{engine}: {error}")),
            }
        }
        bail!("failed to export {image}: {}", errors.join("; "))
    }

    /// Each body has its own position, because a request that has failed may still be reading.
    pub async fn body(&self) -> Result<Body> {
        let file = tokio::fs::File::open(format!("/proc/self/fd/{}", self.0.as_raw_fd())).await?;
        let content = ReaderStream::with_capacity(file, BUFFER_BYTES);
        Ok(rkube_client::streamed_body(content).await?)
    }
}

/// `/tmp` is often in memory.
fn temporary_file() -> io::Result<File> {
    tempfile::tempfile_in(std::env::var_os("TMPDIR").unwrap_or_else(|| "/var/tmp".into()))
}
