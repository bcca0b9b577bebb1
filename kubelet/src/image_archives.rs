//! Images that come as archives instead of from a registry. CRI has no call for that, so `ctr` does it.

use std::io;
use std::path::Path;
use std::process::Stdio;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::Command;

const GZIP: [u8; 2] = [0x1f, 0x8b];

/// Imports a tar in Docker's or OCI's form, gzipped or not, into the containerd behind `socket`.
///
/// # Errors
/// What `ctr` says.
pub async fn import(socket: &Path, mut archive: impl AsyncRead + Unpin) -> io::Result<()> {
    let mut magic = Vec::new();
    (&mut archive).take(GZIP.len() as u64).read_to_end(&mut magic).await?;
    let unpack = if magic == GZIP { "gzip -d |" } else { "exec" };
    let script = format!(r#"{unpack} ctr --address "$0" --namespace k8s.io images import -"#);
    let mut child = Command::new("sh")
        .args(["-c", &script])
        .arg(socket)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut input = child.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let feed =
        async move { tokio::io::copy(&mut magic.as_slice().chain(archive), &mut input).await };
    let (fed, output) = tokio::join!(feed, child.wait_with_output());
    let output = output?;
    match fed {
        // It reads no further than it needs.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
        _ if !output.status.success() => {
            Err(io::Error::other(rkube_process::child::failure(&output)))
        }
        _ if output.stdout.is_empty() => {
            Err(io::Error::other("no image in it has a name such as example.com/app:1"))
        }
        _ => Ok(()),
    }
}

/// Imports all files of a folder, if there is one. A bad one is logged and keeps no node from starting.
pub async fn import_folder(socket: &Path, folder: &Path) {
    for path in std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
    {
        let imported = async { import(socket, tokio::fs::File::open(&path).await?).await };
        match imported.await {
            Ok(()) => tracing::info!(file = %path.display(), "images imported"),
            Err(error) => {
                tracing::error!(file = %path.display(), %error, "importing images failed")
            }
        }
    }
}
