//! The file that `rkube snapshot save` writes: a two-line header, followed by the state in the store's format.
//!
//! ```text
//! rkube-snapshot 1 <SHA-256 of "rkube-snapshot 1", a newline and the second line>
//! {"clusterID":…,"revision":…,"objects":…,"bytes":…,"sha256":…,"version":…,"created":…}
//! <bytes of state>
//! ```
//!
//! The hashes let the whole file be verified before it is used. It is not encrypted and contains Secrets in plain text,
//! so only its owner may read it. It contains none of the cluster's keys.

use crate::ids::HexId;
use rkube_api::hex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::io::{BufRead, BufReader, Read as _, Write};
use std::path::{Path, PathBuf};

const MAGIC: &str = "rkube-snapshot";
const FORMAT_VERSION: u32 = 1;
/// The maximum length of a header line. A file with a longer line is not a snapshot.
const MAX_LINE_BYTES: u64 = 4096;

/// Why a file is not a valid snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("{action} {path}")]
    File {
        /// The failed operation, such as `failed to read`.
        action: &'static str,
        path: PathBuf,
        source: std::io::Error,
    },
    /// The file is not a snapshot.
    #[error("{path} is not a snapshot: {why}")]
    Other { path: PathBuf, why: String },
    /// The file is a corrupt snapshot.
    #[error("{path} is damaged: {why}")]
    Damaged { path: PathBuf, why: String },
    /// A newer version of rkube wrote the file.
    #[error(
        "{path} has format {found}; this version of rkube supports formats up to {FORMAT_VERSION}"
    )]
    Newer { path: PathBuf, found: u32 },
}

/// The metadata in a snapshot's header.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Summary {
    #[serde(rename = "clusterID")]
    pub cluster_id: HexId,
    /// The revision of the last change in the snapshot.
    pub revision: u64,
    /// The number of objects in the snapshot.
    pub objects: u64,
    /// The size of the state in bytes.
    pub bytes: u64,
    /// SHA-256 of the state, in hexadecimal.
    pub sha256: String,
    /// The rkube version that wrote the snapshot.
    pub version: String,
    /// The creation time, in RFC 3339 format.
    pub created: String,
}

impl Summary {
    /// The two header lines.
    pub fn head(&self) -> Result<String, serde_json::Error> {
        let line = serde_json::to_string(self)?;
        Ok(format!("{MAGIC} {FORMAT_VERSION} {}\n{line}\n", hash_of_head(FORMAT_VERSION, &line)))
    }
}

fn hash_of_head(format: u32, line: &str) -> String {
    hex(&Sha256::digest(format!("{MAGIC} {format}\n{line}")))
}

/// A writer that tracks the length and SHA-256 of what passes through it.
pub struct Hashed<W> {
    out: W,
    hash: Sha256,
    length: u64,
}

impl<W: Write> Hashed<W> {
    pub fn new(out: W) -> Self {
        Hashed { out, hash: Sha256::new(), length: 0 }
    }

    /// Returns the length and the SHA-256 of the written data.
    pub fn finish(self) -> (u64, String) {
        (self.length, hex(&self.hash.finalize()))
    }
}

impl<W: Write> Write for Hashed<W> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let count = self.out.write(bytes)?;
        self.hash.update(&bytes[..count]);
        self.length += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.out.flush()
    }
}

/// Reads a whole snapshot and verifies it.
///
/// # Errors
///
/// If the file is corrupt, truncated, of a newer format, or not a snapshot.
pub fn check(path: &Path) -> Result<Summary, SnapshotError> {
    extract(path, &mut std::io::sink())
}

/// Like [`check`], but also writes the state to `out`. The output is valid only if this succeeds.
pub fn extract(path: &Path, out: &mut dyn Write) -> Result<Summary, SnapshotError> {
    let io = |source| SnapshotError::File { action: "failed to read", path: path.into(), source };
    read(path, BufReader::new(std::fs::File::open(path).map_err(io)?), out)
}

/// Like [`extract`], but reads from `file`. `path` names the source in errors.
pub fn read(
    path: &Path,
    mut file: impl BufRead,
    out: &mut dyn Write,
) -> Result<Summary, SnapshotError> {
    let io = |source| SnapshotError::File { action: "failed to read", path: path.into(), source };
    let damaged = |why: String| SnapshotError::Damaged { path: path.into(), why };
    let summary = read_head(path, &mut file)?;
    let mut out = Hashed::new(out);
    std::io::copy(&mut file, &mut out).map_err(io)?;
    let (bytes, sha256) = out.finish();
    match bytes.cmp(&summary.bytes) {
        std::cmp::Ordering::Less => {
            Err(damaged(format!("truncated to {bytes} of {} bytes", summary.bytes)))
        }
        std::cmp::Ordering::Greater => {
            Err(damaged(format!("{} unexpected trailing bytes", bytes - summary.bytes)))
        }
        std::cmp::Ordering::Equal if sha256 != summary.sha256 => {
            Err(damaged("the content does not match its checksum".into()))
        }
        std::cmp::Ordering::Equal => Ok(summary),
    }
}

fn read_head(path: &Path, file: &mut impl BufRead) -> Result<Summary, SnapshotError> {
    let first = read_line(path, file)?;
    let other = |why: &str| SnapshotError::Other { path: path.into(), why: why.into() };
    let mut words = first.split(' ');
    if words.next() != Some(MAGIC) {
        return Err(other("the snapshot header is missing"));
    }
    let format = match words.next().and_then(|w| w.parse::<u32>().ok()) {
        None => return Err(other("cannot parse the format version")),
        Some(found) if found > FORMAT_VERSION => {
            return Err(SnapshotError::Newer { path: path.into(), found });
        }
        Some(format) => format,
    };
    let second = read_line(path, file)?;
    if words.next() != Some(&*hash_of_head(format, &second)) {
        let why = "the header does not match its checksum".into();
        return Err(SnapshotError::Damaged { path: path.into(), why });
    }
    serde_json::from_str(&second).map_err(|e| other(&format!("cannot parse the header: {e}")))
}

fn read_line(path: &Path, file: &mut impl BufRead) -> Result<String, SnapshotError> {
    let mut line = Vec::new();
    file.take(MAX_LINE_BYTES).read_until(b'\n', &mut line).map_err(|source| {
        SnapshotError::File { action: "failed to read", path: path.into(), source }
    })?;
    let text = line.strip_suffix(b"\n").and_then(|line| std::str::from_utf8(line).ok());
    text.map(str::to_owned).ok_or_else(|| SnapshotError::Other {
        path: path.into(),
        why: "the snapshot header is missing or truncated".into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file() -> (tempfile::TempDir, PathBuf, Vec<u8>) {
        let state = b"some state\nof two lines".to_vec();
        let summary = Summary {
            cluster_id: HexId(7),
            revision: 42,
            objects: 3,
            bytes: state.len() as u64,
            sha256: hex(&Sha256::digest(&state)),
            version: "0.1.0".into(),
            created: "2026-01-01T00:00:00Z".into(),
        };
        let mut bytes = summary.head().unwrap().into_bytes();
        bytes.extend_from_slice(&state);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        std::fs::write(&path, &bytes).unwrap();
        (dir, path, bytes)
    }

    #[test]
    fn valid_snapshot_file_round_trips_the_state() {
        let (_dir, path, _) = file();
        let mut state = Vec::new();
        let summary = extract(&path, &mut state).unwrap();
        assert_eq!((summary.revision, summary.objects), (42, 3));
        assert_eq!(state, b"some state\nof two lines");
        assert_eq!(check(&path).unwrap(), summary);
    }

    #[test]
    fn every_bit_flip_and_truncation_is_detected() {
        let (_dir, path, valid) = file();
        for at in 0..valid.len() {
            let mut bad = valid.clone();
            bad[at] ^= 1;
            std::fs::write(&path, &bad).unwrap();
            assert!(check(&path).is_err(), "a flip at {at}");
            std::fs::write(&path, &valid[..at]).unwrap();
            assert!(check(&path).is_err(), "a cut at {at}");
        }
        let longer = [&valid[..], b"x"].concat();
        std::fs::write(&path, longer).unwrap();
        assert!(check(&path).unwrap_err().to_string().contains("1 unexpected trailing bytes"));
    }

    #[test]
    fn errors_describe_the_invalid_file() {
        let (dir, path, valid) = file();
        let error_for = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            check(&path).unwrap_err().to_string()
        };
        assert!(error_for(b"").contains("not a snapshot"));
        assert!(error_for(&[0; 10_000]).contains("not a snapshot"));
        assert!(error_for(&valid[..valid.len() - 1]).contains("truncated to 22 of 23 bytes"));
        let newer = String::from_utf8(valid).unwrap().replacen("snapshot 1", "snapshot 2", 1);
        assert!(error_for(newer.as_bytes()).contains("format 2"));
        assert!(
            check(&dir.path().join("none")).unwrap_err().to_string().contains("failed to read")
        );
    }
}
