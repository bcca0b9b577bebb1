//! Streams an OCI image layout as a tar archive.

use crate::oci::Descriptor;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use serde_json::{Value, json};
use std::io;

const BLOCK_BYTES: u64 = 512;

/// The path of a blob in a layout.
pub fn blob_path(blob: &Descriptor) -> String {
    format!("blobs/{}", blob.digest.replace(':', "/"))
}

/// An entry of a layout's index, under which containerd and Docker import the image with this name.
pub fn named(manifest: &Descriptor, name: &str) -> Value {
    let mut entry = json!(manifest);
    entry["annotations"] = json!({"io.containerd.image.name": name});
    entry
}

/// `index` has the entries of the index, and `documents` further files. `read` must yield exactly the size of a blob.
pub fn archive<E: Send + 'static>(
    index: Vec<Value>,
    documents: Vec<(&str, Value)>,
    blobs: &[Descriptor],
    read: impl Fn(&Descriptor) -> BoxStream<'static, Result<Bytes, E>>,
) -> io::Result<BoxStream<'static, Result<Bytes, E>>> {
    let required = [
        ("oci-layout", json!({"imageLayoutVersion": "1.0.0"})),
        ("index.json", json!({"schemaVersion": 2, "manifests": index})),
    ];
    let mut files = Vec::new();
    for (path, document) in required.into_iter().chain(documents) {
        let content = document.to_string().into_bytes();
        files.push(file(path, content.len() as u64, literal(content))?);
    }
    for blob in blobs {
        files.push(file(&blob_path(blob), blob.size, read(blob))?);
    }
    Ok(stream::iter(files).flatten().chain(zeros(2 * BLOCK_BYTES)).boxed())
}

fn file<E: Send + 'static>(
    path: &str,
    size: u64,
    content: impl Stream<Item = Result<Bytes, E>> + Send + 'static,
) -> io::Result<BoxStream<'static, Result<Bytes, E>>> {
    let mut header = tar::Header::new_gnu();
    header.set_path(path)?;
    header.set_entry_type(tar::EntryType::Regular);
    header.set_mode(0o644);
    header.set_size(size);
    header.set_cksum();
    let padding = zeros(size.next_multiple_of(BLOCK_BYTES) - size);
    Ok(literal(header.as_bytes().into()).chain(content).chain(padding).boxed())
}

fn zeros<E>(count: u64) -> impl Stream<Item = Result<Bytes, E>> {
    literal(vec![0; count as usize])
}

fn literal<E>(content: Vec<u8>) -> impl Stream<Item = Result<Bytes, E>> {
    stream::iter([Ok(content.into())])
}
