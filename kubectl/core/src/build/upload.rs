//! Streams the files that a node lacks.

use super::agent::Agent;
use super::digests;
use super::inputs::unreadable;
use super::scan::Directory;
use crate::error::{Error, Result};
use bytes::Bytes;
use rkube_dockerfile::protocol::{BuildRequest, Kind, file_header};
use std::collections::HashSet;
use std::io;
use std::path::PathBuf;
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
    let mut wanted: HashSet<&String> = digests.iter().collect();
    let mut files = Vec::new();
    for Directory { name, root, .. } in directories {
        let named = name.as_ref().and_then(|name| request.named_contexts.get(name));
        for entry in named.unwrap_or(&request.context) {
            if let Kind::File { size, digest } = &entry.kind
                && wanted.remove(digest)
            {
                files.push(File {
                    path: root.join(&entry.path),
                    digest: digest.clone(),
                    size: *size,
                });
            }
        }
    }
    match wanted.is_empty() {
        true => Ok(files),
        false => Err(Error::msg("the node requested a file that is not part of the context")),
    }
}

pub async fn send(agent: &Agent<'_>, files: Vec<File>) -> Result<()> {
    let (sender, mut chunks) = mpsc::channel(MAX_QUEUED_CHUNKS);
    let reading = tokio::task::spawn_blocking(move || read_all(&files, &sender));
    let sending = agent.upload(futures::stream::poll_fn(move |context| chunks.poll_recv(context)));
    let reading = async {
        reading.await.map_err(|e| Error::msg(format!("failed to read the context: {e}")))?
    };
    futures::try_join!(reading, sending).map(drop)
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
            Ok(actual) if actual == *digest => {}
            Ok(_) => return Err(unreadable(path, &digests::changed())),
            Err(error) => return Err(unreadable(path, &error)),
        }
    }
    let _ = append(&[], true);
    Ok(())
}
