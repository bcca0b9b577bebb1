//! `GET /rkube/v1/snapshot`: the whole state as one file, for administrators.
//!
//! The snapshot is written next to the store's files, hashed, and then sent. The file is unlinked as soon as it is
//! open, so an interrupted download leaves nothing behind.

use crate::config::ApiServerConfig;
use crate::core::Core;
use crate::http::body::{Body, BoxError};
use crate::http::negotiate::PLAIN;
use crate::http::response;
use crate::ids::{self, HexId};
use crate::membership::snapshot_file::{Hashed, Summary};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use http::{HeaderValue, Response, StatusCode, header};
use jiff::Timestamp;
use rkube_api::ApiError;
use rkube_store::SnapshotStream;
use std::fs::{File, OpenOptions};
use std::io::{Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use tokio_util::io::ReaderStream;

/// The path of the snapshot endpoint.
pub const PATH: &str = "/rkube/v1/snapshot";

/// The directory in which snapshots are written before they are sent.
fn staging_dir(config: &ApiServerConfig) -> PathBuf {
    config.store_dir().join("outgoing")
}

/// Removes files left by a crash.
pub fn remove_leftovers(config: &ApiServerConfig) {
    // Ignore errors: the directory may not exist, and the next start tries again.
    let _ = std::fs::remove_dir_all(staging_dir(config));
}

/// Handles the request. The caller is already authorized.
pub async fn download(api: &Core) -> Response<Body> {
    match save(api).await {
        Ok(response) => response,
        Err(error) => {
            tracing::warn!(%error, "failed to save snapshot");
            response::error(&error, PLAIN)
        }
    }
}

async fn save(api: &Core) -> Result<Response<Body>, ApiError> {
    // This member may be behind, and the snapshot must include every acknowledged write.
    api.storage.fresh_view().await?;
    let snapshot = api.storage.store().snapshot().await.map_err(ApiError::internal)?;
    let info = snapshot.info;
    let dir = staging_dir(&api.config);
    let written = tokio::task::spawn_blocking(move || {
        write(snapshot, &dir).map_err(|error| failed(&dir, &error))
    });
    let (file, bytes, sha256) = written.await.map_err(ApiError::internal)??;
    let summary = Summary {
        cluster_id: HexId(info.cluster_id),
        revision: info.revision,
        objects: info.objects,
        bytes,
        sha256,
        version: rkube_process::version::of_member(),
        created: Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
    };
    let head = summary.head().map_err(ApiError::internal)?;
    let length = head.len() as u64 + bytes;
    let head = futures::stream::iter([Ok::<_, BoxError>(Bytes::from(head))]);
    let state = ReaderStream::with_capacity(tokio::fs::File::from_std(file), 1 << 16);
    let mut response = Response::new(Body::stream(head.chain(state.map_err(BoxError::from))));
    *response.status_mut() = StatusCode::OK;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(length));
    Ok(response)
}

fn failed(path: &Path, error: &std::io::Error) -> ApiError {
    ApiError::internal(format!("failed to write snapshot to {}: {error}", path.display()))
}

/// Writes the chunks to an unlinked file. Returns the file, rewound to its start, with its length and hash.
fn write(snapshot: SnapshotStream, dir: &Path) -> std::io::Result<(File, u64, String)> {
    std::fs::create_dir_all(dir)?;
    let path = dir.join(ids::uuid());
    let mut options = OpenOptions::new();
    let mut file = options.read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    // The unlinked file stays readable as long as it is open.
    std::fs::remove_file(&path)?;
    let mut out = Hashed::new(&mut file);
    for chunk in snapshot {
        out.write_all(&chunk)?;
    }
    let (bytes, sha256) = out.finish();
    file.seek(SeekFrom::Start(0))?;
    Ok((file, bytes, sha256))
}
