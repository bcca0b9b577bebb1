//! Images that come as archives instead of from a registry. CRI has no call for that, so `ctr` does it.

use async_compression::tokio::bufread::GzipDecoder;
use std::io;
use std::path::Path;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, BufReader};
use tokio::process::Command;

const GZIP: [u8; 2] = [0x1f, 0x8b];
const BUFFER_BYTES: usize = 64 << 10;

/// Imports a tar in Docker's or OCI's form, gzipped or not, into the containerd behind `socket`.
///
/// # Errors
/// What `ctr` says.
pub async fn import(socket: &Path, archive: impl AsyncRead + Unpin) -> io::Result<()> {
    let mut child = Command::new("ctr")
        .arg("--address")
        .arg(socket)
        .args(["--namespace", "k8s.io", "images", "import", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|e| io::Error::new(e.kind(), format!("failed to run ctr: {e}")))?;
    let mut input = child.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let feed = async move { copy_decompressed(archive, &mut input).await };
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

/// Copies an archive, and decompresses it if it is gzipped.
async fn copy_decompressed(
    mut from: impl AsyncRead + Unpin,
    to: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    let mut magic = Vec::new();
    (&mut from).take(GZIP.len() as u64).read_to_end(&mut magic).await?;
    let mut from = BufReader::with_capacity(BUFFER_BYTES, magic.as_slice().chain(from));
    if magic != GZIP {
        return tokio::io::copy_buf(&mut from, to).await.map(drop);
    }
    // A gzip file may have several members, and bsdtar pads it with zeros.
    while from.fill_buf().await?.first() == GZIP.first() {
        let mut member = BufReader::with_capacity(BUFFER_BYTES, GzipDecoder::new(&mut from));
        tokio::io::copy_buf(&mut member, to).await.map_err(|e| {
            io::Error::new(e.kind(), format!("failed to decompress the archive: {e}"))
        })?;
    }
    Ok(())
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

#[cfg(test)]
mod tests {
    use super::*;
    use async_compression::tokio::bufread::GzipEncoder;

    async fn gzip(content: &[u8]) -> Vec<u8> {
        let mut compressed = Vec::new();
        GzipEncoder::new(content).read_to_end(&mut compressed).await.unwrap();
        compressed
    }

    async fn decompressed(archive: &[u8]) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        copy_decompressed(archive, &mut content).await.map(|()| content)
    }

    #[tokio::test]
    async fn plain_joined_and_padded_archives_are_copied_whole() {
        assert_eq!(decompressed(b"one two").await.unwrap(), b"one two");
        let joined = [gzip(b"one ").await, gzip(b"two").await, vec![0; 512]].concat();
        assert_eq!(decompressed(&joined).await.unwrap(), b"one two");
    }

    #[tokio::test]
    async fn a_truncated_or_corrupt_gzip_file_is_an_error() {
        let mut archive = gzip(b"one two").await;
        let checksum = archive.len() - 8;
        decompressed(&archive[..checksum]).await.unwrap_err();
        archive[checksum] ^= 1;
        let error = decompressed(&archive).await.unwrap_err().to_string();
        assert!(error.starts_with("failed to decompress the archive"), "{error}");
    }
}
