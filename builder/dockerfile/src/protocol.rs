//! The protocol between `rkubectl build` and the builder in a node's agent.
//!
//! The routes are below `/api/v1/nodes/NAME/proxy`, so a build needs the permission to `create` `nodes/proxy`.
//!
//! | Route | Request body | Response body |
//! | --- | --- | --- |
//! | `POST /build` | [`BuildRequest`] | one [`Event`] per line, until [`Event::Built`] or [`Event::Failed`] |
//! | `POST /build/files` | for each file, its [`file_header`] and then its content | empty |
//! | `POST /build/export` | the `rootfs.diff_ids` of a [`Built`] image, as JSON | a tar archive of its files |
//! | `GET /build/cache` | none | [`CacheUsage`] |
//! | `DELETE /build/cache?keep=BYTES` | none | [`CacheUsage`] of what was removed; `keep` defaults to 0 |
//!
//! A request lists the files of its contexts by digest. If the build reads files that the node lacks, the node sends
//! [`Event::Upload`] and waits. The client keeps the response open and sends those files in a second request, so an
//! unchanged context costs one round trip. Closing the response cancels the build.
//!
//! A status other than 200 has a plain-text body with the reason.

use crate::Options;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The version of this protocol. A node rejects any other.
pub const VERSION: u32 = 1;

/// The size limit of an encoded [`BuildRequest`], which is enough for about 700,000 files.
pub const MAX_REQUEST_BYTES: usize = 128 << 20;

/// The size limit of a secret, as in Docker.
pub const MAX_SECRET_BYTES: usize = 500 << 10;

/// The length of a [`file_header`].
pub const FILE_HEADER_BYTES: usize = 80;

/// The header of an uploaded file: its [`Kind::File`] digest, then its size as 16 hexadecimal digits.
pub fn file_header(digest: &str, size: u64) -> String {
    format!("{digest}{size:016x}")
}

/// The digest and the size in a [`file_header`]; `None` if it is malformed.
pub fn parse_file_header(header: &[u8; FILE_HEADER_BYTES]) -> Option<(&str, u64)> {
    let (digest, size) = str::from_utf8(header).ok()?.split_at_checked(64)?;
    is_file_digest(digest).then_some((digest, u64::from_str_radix(size, 16).ok()?))
}

/// Whether the text is a SHA-256 digest as 64 lowercase hexadecimal digits.
pub fn is_file_digest(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// The inputs of one build.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct BuildRequest {
    /// [`VERSION`].
    pub version: u32,
    /// The text of the Dockerfile.
    pub dockerfile: String,
    /// The name of the Dockerfile in messages.
    pub dockerfile_name: String,
    /// The files that `.dockerignore` does not exclude, in any order.
    pub context: Vec<Entry>,
    /// The files of each [`crate::NamedContext::Directory`], by name.
    pub named_contexts: BTreeMap<String, Vec<Entry>>,
    /// Whether the lists also have the files that the Dockerfile does not name. See [`Event::Incomplete`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub whole_contexts: bool,
    pub options: Options,
    /// The contents of [`Options::secrets`] in standard Base64, by ID.
    pub secrets: BTreeMap<String, Sensitive>,
    /// Whether every step is executed even if it is cached.
    pub no_cache: bool,
    /// The names of the stages whose steps are executed even if they are cached.
    pub no_cache_stages: Vec<String>,
    /// Whether base images are pulled even if the node has them.
    pub pull: bool,
    /// Additional lines of `/etc/hosts`.
    pub extra_hosts: Vec<ExtraHost>,
    /// The credentials for base images, by registry host (`docker.io` for Docker Hub).
    pub credentials: BTreeMap<String, Credentials>,
}

/// A file, directory or symbolic link of a context. Its owner is root.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Entry {
    /// Relative to the context and separated by `/`, without empty, `.` or `..` components. A parent directory that is
    /// not listed has mode 0755.
    pub path: String,
    /// The permission bits, at most 0o7777.
    pub mode: u32,
    /// The modification time in Unix seconds. It is copied into the image, but is not part of any cache key.
    pub mtime: u64,
    pub kind: Kind,
}

/// The type and content of an [`Entry`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Kind {
    Directory,
    /// `digest` satisfies [`is_file_digest`].
    File {
        size: u64,
        digest: String,
    },
    Symlink {
        target: String,
    },
}

/// `--add-host`.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ExtraHost {
    pub name: String,
    /// An IP address, or `host-gateway` for the node's.
    pub address: String,
}

/// The credentials for one registry. Unused fields are empty.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Credentials {
    pub username: String,
    pub password: Sensitive,
    pub identity_token: Sensitive,
}

/// Text that `Debug` does not print.
#[derive(Clone, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(transparent)]
pub struct Sensitive(pub String);

impl fmt::Debug for Sensitive {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("[redacted]")
    }
}

/// The progress of a build. Steps of independent stages interleave. Text may contain control characters.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Event {
    /// The build waits for the files with these digests. Sent at most once.
    Upload {
        digests: Vec<String>,
    },
    /// A step has begun. Steps are numbered from 1, and a name looks like `[build 2/5] RUN make`.
    Started {
        step: u32,
        name: String,
    },
    /// One line of a step's output, without the line ending.
    Output {
        step: u32,
        line: String,
    },
    /// A step has succeeded.
    Finished {
        step: u32,
        cached: bool,
    },
    Warning {
        message: String,
    },
    /// Sent periodically, so that proxies keep the connection open.
    Heartbeat,
    /// The build is about to fail, and must be repeated with [`BuildRequest::whole_contexts`].
    Incomplete,
    /// The last event of a successful build.
    Built(Built),
    /// The last event of a failed build. The message begins with `FILE:LINE: ` if an instruction caused the failure.
    Failed {
        step: Option<u32>,
        message: String,
    },
}

/// A built image. The node names it only by digest; the client publishes its tags.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Built {
    /// The digest of the manifest, as `sha256:HEX`.
    pub digest: String,
    /// The digest of the configuration, which Docker calls the image ID.
    pub id: String,
    /// The total size of the layers in bytes.
    pub size: u64,
    /// The image's configuration document.
    pub config: serde_json::Value,
}

/// The contents of a node's build cache.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct CacheUsage {
    /// The results of steps.
    pub layers: Usage,
    /// Uploaded and downloaded files.
    pub files: Usage,
    /// The directories of `RUN --mount=type=cache`.
    pub mounts: Usage,
    /// The size in bytes above which the least recently used entries are evicted.
    pub limit: u64,
}

impl CacheUsage {
    /// The total size in bytes.
    pub fn bytes(&self) -> u64 {
        self.layers.bytes + self.files.bytes + self.mounts.bytes
    }
}

/// The number and total size of cache entries.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Usage {
    pub count: u64,
    pub bytes: u64,
}
