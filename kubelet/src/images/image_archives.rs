//! Imports images from archives instead of a registry. CRI has no call for that, so `ctr` is used.

use crate::images::ctr;
use async_compression::tokio::bufread::GzipDecoder;
use rkube_api::extensions::images::{is_valid, qualified};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, BufReader};

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
const BUFFER_BYTES: usize = 64 << 10;

/// Imports a Docker or OCI image archive, optionally gzipped, into the containerd at `socket`. Returns the names by
/// which pods can reference its images. Errors include the output of `ctr`.
pub async fn import(socket: &Path, archive: impl AsyncRead + Unpin) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for stored in imported_names(&unpack(socket, archive).await?) {
        let usable = usable_names(stored);
        if usable.is_empty() {
            ctr::run(socket, "images", &["remove", "--", stored]).await?;
            return Err(io::Error::other(format!("{stored:?} is not a valid image name")));
        }
        for name in usable.iter().filter(|name| *name != stored) {
            ctr::run(socket, "images", &["tag", "--force", "--", stored, name]).await?;
        }
        if !usable.iter().any(|name| name == stored) {
            ctr::run(socket, "images", &["remove", "--", stored]).await?;
        }
        names.extend(usable);
    }
    if names.is_empty() {
        return Err(io::Error::other(
            "no image in the archive has a name such as example.com/app:1",
        ));
    }
    Ok(names)
}

/// The names in the output of `ctr images import`.
fn imported_names(output: &str) -> BTreeSet<&str> {
    output.lines().filter_map(|line| line.strip_prefix("unpacking ")?.split(' ').next()).collect()
}

/// The names to tag an imported image with. CRI looks up only fully qualified names, and Podman prefixes local builds
/// with `localhost/`, which its users omit.
fn usable_names(stored: &str) -> Vec<String> {
    let names = [Some(stored), stored.strip_prefix("localhost/")].into_iter().flatten();
    names.filter(|name| is_valid(name)).map(qualified).collect()
}

/// Runs `ctr images import` and returns its output.
async fn unpack(socket: &Path, archive: impl AsyncRead + Unpin) -> io::Result<String> {
    // Without --local, containerd 2 prints progress bars with truncated names. Version 1.6 lacks the flag.
    let has_local = ctr::run(socket, "images", &["import", "--help"]).await?.contains("--local");
    let mut child = ctr::command(socket, "images", &["import"])
        .args(has_local.then_some("--local"))
        .args(ctr::snapshotter_flag(socket).await)
        .arg("-")
        .stdin(Stdio::piped())
        .spawn()
        .map_err(|e| io::Error::new(e.kind(), format!("failed to run ctr: {e}")))?;
    let mut input = child.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let feed = async move { copy_decompressed(archive, &mut input).await };
    let (fed, output) = tokio::join!(feed, child.wait_with_output());
    let output = output?;
    match fed {
        // `ctr` may close its input before the end of the archive.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
        _ => ctr::stdout(&output),
    }
}

/// Copies an archive, and decompresses it if it is gzipped.
async fn copy_decompressed(
    mut from: impl AsyncRead + Unpin,
    to: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    let mut magic = Vec::new();
    (&mut from).take(GZIP_MAGIC.len() as u64).read_to_end(&mut magic).await?;
    let mut from = BufReader::with_capacity(BUFFER_BYTES, magic.as_slice().chain(from));
    if magic != GZIP_MAGIC {
        return tokio::io::copy_buf(&mut from, to).await.map(drop);
    }
    // A gzip file may have several members, and bsdtar pads it with zeros.
    while from.fill_buf().await?.first() == GZIP_MAGIC.first() {
        let mut member = BufReader::with_capacity(BUFFER_BYTES, GzipDecoder::new(&mut from));
        tokio::io::copy_buf(&mut member, to).await.map_err(|e| {
            io::Error::new(e.kind(), format!("failed to decompress the archive: {e}"))
        })?;
    }
    Ok(())
}

/// Imports all files in a directory, if it exists. A failed import is logged and does not prevent the node from
/// starting.
pub async fn import_dir(socket: &Path, dir: &Path) {
    for path in std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
        let imported = async { import(socket, tokio::fs::File::open(&path).await?).await };
        match imported.await {
            Ok(names) => tracing::info!(file = %path.display(), ?names, "images imported"),
            Err(error) => {
                tracing::error!(file = %path.display(), %error, "failed to import images")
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
    async fn plain_multi_member_and_padded_archives_are_copied_completely() {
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

    #[test]
    fn stored_names_are_qualified_as_cri_looks_them_up() {
        let digest = format!("@sha256:{}", "0".repeat(64));
        for (stored, expected) in [
            ("app:1", "docker.io/library/app:1"),
            ("team/app", "docker.io/team/app:latest"),
            ("docker.io/app:1", "docker.io/library/app:1"),
            ("localhost/app:1", "localhost/app:1 docker.io/library/app:1"),
            ("localhost:5000/app", "localhost:5000/app:latest"),
            (&format!("example.com/app:1{digest}"), &format!("example.com/app{digest}")),
            ("App:1", ""),
        ] {
            assert_eq!(usable_names(stored).join(" "), expected);
        }
    }
}
