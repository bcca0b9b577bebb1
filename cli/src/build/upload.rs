//! Streams the files that a node lacks.

use super::agent::Agent;
use super::digests;
use super::inputs::{blocking, unreadable};
use super::scan::Directory;
use crate::error::{Error, Result};
use bytes::Bytes;
use rkube_dockerfile::protocol::{BuildRequest, Kind, file_header};
use std::collections::HashSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Small files are combined into chunks of about this size.
const CHUNK_BYTES: usize = 256 << 10;
const MAX_QUEUED_CHUNKS: usize = 4;

pub struct File {
    path: PathBuf,
    digest: String,
    pub size: u64,
}

/// Finds a file for each digest. A node can request only what the request lists.
pub fn locate(
    digests: &[String],
    request: &BuildRequest,
    directories: &[Directory],
) -> Result<Vec<File>> {
    let mut requested: HashSet<&String> = digests.iter().collect();
    let mut files = Vec::new();
    for Directory { name, root, .. } in directories {
        let named = name.as_ref().and_then(|name| request.named_contexts.get(name));
        for entry in named.unwrap_or(&request.context) {
            if let Kind::File { size, digest } = &entry.kind
                && requested.remove(digest)
            {
                files.push(File {
                    path: root.join(&entry.path),
                    digest: digest.clone(),
                    size: *size,
                });
            }
        }
    }
    if requested.is_empty() {
        Ok(files)
    } else {
        Err(Error::msg("the node requested a file that is not part of the context"))
    }
}

/// The node verifies the digests, so the files are hashed again only to explain a failure.
pub async fn send(agent: &Agent<'_>, files: Vec<File>) -> Result<()> {
    let files = Arc::new(files);
    let (sender, mut chunks) = mpsc::channel(MAX_QUEUED_CHUNKS);
    let read = files.clone();
    let reading = blocking("read", move || read_all(&read, &sender));
    let sending = async {
        let sent = agent.upload(futures::stream::poll_fn(move |cx| chunks.poll_recv(cx))).await;
        if sent.is_err() {
            blocking("read", move || check_unchanged(&files)).await?;
        }
        sent
    };
    futures::try_join!(reading, sending).map(drop)
}

fn check_unchanged(files: &[File]) -> Result<()> {
    let mut buffer = vec![0; CHUNK_BYTES];
    for File { path, digest, size } in files {
        if digests::hash(path, *size, &mut buffer).map_err(|e| unreadable(path, &e))? != *digest {
            return Err(unreadable(path, &digests::changed()));
        }
    }
    Ok(())
}

/// Stops without an error if the request has ended.
fn read_all(files: &[File], sender: &mpsc::Sender<Bytes>) -> Result<()> {
    let mut chunk = Vec::new();
    let mut append = |bytes: &[u8], is_last: bool| {
        chunk.extend_from_slice(bytes);
        if chunk.len() < CHUNK_BYTES && !is_last {
            return Ok(());
        }
        sender.blocking_send(std::mem::take(&mut chunk).into()).map_err(io::Error::other)
    };
    let mut buffer = vec![0; CHUNK_BYTES];
    for File { path, digest, size } in files {
        let sent = append(file_header(digest, *size).as_bytes(), false)
            .and_then(|()| digests::read(path, *size, &mut buffer, |bytes| append(bytes, false)));
        match sent {
            _ if sender.is_closed() => return Ok(()),
            sent => sent.map_err(|error| unreadable(path, &error))?,
        }
    }
    let _ = append(&[], true);
    Ok(())
}
