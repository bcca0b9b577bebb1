//! The protocol with which `rkubectl compose` copies files to a node, below `nodes/NAME/proxy`.
//!
//! | Request | Response |
//! | --- | --- |
//! | `GET /files/identity?path=PATH` | the [`Identity`] of a directory of the node |
//! | `GET /files/volumes/VOLUME` | the volume's [`Manifest`] |
//! | `POST /files/volumes/VOLUME` with a [`Batch`] | an [`Outcome`] for each change |
//! | `POST /files/containers/NAMESPACE/POD/CONTAINER` with a [`Batch`] | an [`Outcome`] for each change |
//! | `POST /restart/NAMESPACE/POD/CONTAINER` | none; the container restarts and keeps its writable layer |
//!
//! Every batch can be repeated. In a volume, a change never destroys what a container wrote.
//!
//! Two further requests switch to the protocol of `exec`, and have a tar archive on stdin or stdout:
//!
//! | Request | Archive |
//! | --- | --- |
//! | `POST /files/containers/NAMESPACE/POD/CONTAINER/archive?copy=`[`ContainerCopy`] | files of a container, which need not run |
//! | `GET /files/volumes/VOLUME/time` | a `TIME` that precedes all later writes to the upload |
//! | `POST /files/volumes/VOLUME/changes?path=PATH&since=TIME` | what containers have written to an upload, as [`CHANGES`] |

use k8s_openapi::api::core::v1::PodSpec;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The size limit of an encoded [`Batch`].
pub const MAX_BATCH_BYTES: usize = 16 << 20;

/// The name of an upload's source in the archive of its changes.
pub const CHANGES: &str = "changes";

/// A copy from or to an absolute path of a container, in JSON.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum ContainerCopy {
    /// The archive has the entry at `path` under `name`. `follow` resolves a link at `path` itself.
    Read { path: String, name: String, follow: bool },
    /// The archive has one source, which is placed as by `docker cp`.
    Write { path: String },
    /// Any archive is extracted in the directory at `path`.
    Extract { path: String },
}

/// Whether the node sees a pod's files as its containers do. A sandboxed runtime hides them, and a user namespace shifts
/// their owners.
pub fn has_plain_files(spec: &PodSpec) -> bool {
    spec.runtime_class_name.is_none() && spec.host_users != Some(false)
}

/// Identifies a directory among all hosts, so that a client can find out whether a node sees the same files.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Identity {
    pub boot_id: String,
    pub device: u64,
    pub inode: u64,
}

/// A file, directory or symbolic link of the client.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Entry {
    pub kind: Kind,
    pub mode: u32,
    /// The user and group IDs. In a container, new entries belong to the container's user instead.
    pub owner: (u32, u32),
}

/// The type of an [`Entry`], with the attributes that reveal a change of its content.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Kind {
    Directory,
    File {
        size: u64,
        /// Unix time in nanoseconds.
        modified: u64,
    },
    Link {
        target: String,
    },
}

/// An entry as it was last uploaded.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct UploadedEntry {
    pub entry: Entry,
    /// The SHA-256 of a file. A file without one was written only in part.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
}

impl UploadedEntry {
    /// Whether this is a file whose upload did not complete.
    pub fn is_partial(&self) -> bool {
        matches!(self.entry.kind, Kind::File { .. }) && self.digest.is_none()
    }
}

/// Everything that was uploaded to a volume, by path.
pub type Manifest = BTreeMap<String, UploadedEntry>;

/// Creates, updates or removes one entry.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Change {
    /// Relative to the root of the volume or container, with `/` as the separator and without `.` or `..`.
    pub path: String,
    /// `None` removes the entry.
    pub entry: Option<Entry>,
    /// The path's record in the volume's manifest.
    pub previous: Option<UploadedEntry>,
}

impl Change {
    /// The number of content bytes that accompany the change.
    pub fn size(&self) -> u64 {
        match self.entry {
            Some(Entry { kind: Kind::File { size, .. }, .. }) => size,
            _ => 0,
        }
    }
}

/// The result of a [`Change`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Outcome {
    /// The path's record from now on.
    pub record: Option<UploadedEntry>,
    /// Whether the change was skipped because it would have destroyed what a container wrote.
    pub conflict: bool,
}

/// Changes that are applied in order. It is sent as one line of JSON, followed by the contents of its files.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Batch {
    pub changes: Vec<Change>,
    /// Set if the contents are too large for one request. Only the request with the last part has changes.
    pub part: Option<Part>,
}

/// The position of a request's bytes in contents that span several requests.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Part {
    /// A random number that all parts share.
    pub id: u64,
    pub offset: u64,
}

impl Batch {
    /// The body of a request.
    pub fn encode(&self, contents: &[u8]) -> Vec<u8> {
        let line = serde_json::to_vec(self).unwrap_or_default();
        [&line[..], b"\n", contents].concat()
    }

    /// Splits the body of a request into the batch and the contents.
    ///
    /// # Errors
    /// The body is malformed, or a path is not a plain relative path.
    pub fn decode(body: &[u8]) -> Result<(Self, &[u8]), String> {
        let end = body.iter().position(|byte| *byte == b'\n').ok_or("the batch is truncated")?;
        let batch: Self = serde_json::from_slice(&body[..end])
            .map_err(|error| format!("failed to parse the batch: {error}"))?;
        let is_plain = |path: &str| path.split('/').all(|name| !matches!(name, "" | "." | ".."));
        match batch.changes.iter().find(|change| !is_plain(&change.path)) {
            Some(change) => Err(format!("invalid path {:?}", change.path)),
            None => Ok((batch, &body[end + 1..])),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_accepts_only_plain_relative_paths() {
        let removal = |path: &str| Batch {
            changes: vec![Change { path: path.into(), entry: None, previous: None }],
            part: None,
        };
        let batch = removal("a/b\nc");
        assert_eq!(Batch::decode(&batch.encode(b"1\n2")), Ok((batch, &b"1\n2"[..])));
        for path in ["", "/a", "a/", "a//b", "./a", "..", "a/../../b"] {
            assert!(Batch::decode(&removal(path).encode(b"")).is_err(), "{path}");
        }
    }
}
