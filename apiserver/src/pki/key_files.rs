//! Reads and atomically writes the files of keys and certificates.

use rkube_process::file;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// An error with keys, certificates or their files.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    /// A file could not be read or written.
    #[error("{action} {path}")]
    File {
        /// The failed operation, such as `failed to read`.
        action: &'static str,
        path: PathBuf,
        source: std::io::Error,
    },
    /// A key or certificate could not be generated or parsed.
    #[error("{what}: {why}")]
    Crypto {
        /// The failed operation.
        what: String,
        why: String,
    },
}

/// Maps an rcgen error to a [`PkiError`] with the given description.
pub fn crypto(what: impl Into<String>) -> impl FnOnce(rcgen::Error) -> PkiError {
    let what = what.into();
    move |e| PkiError::Crypto { what, why: e.to_string() }
}

/// A certificate and its key, as PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pair {
    pub certificate: String,
    pub key: String,
}

impl Pair {
    /// The certificate chain and the key, in the form that rustls takes.
    pub fn der(&self) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), PkiError> {
        let bad = |e: rustls::pki_types::pem::Error| PkiError::Crypto {
            what: "failed to decode a certificate and its key".into(),
            why: e.to_string(),
        };
        let chain = CertificateDer::pem_slice_iter(self.certificate.as_bytes())
            .collect::<Result<Vec<_>, _>>()
            .map_err(bad)?;
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes()).map_err(bad)?;
        Ok((chain, key))
    }
}

/// Creates a directory and its parents.
pub fn create_dir(dir: &Path) -> Result<(), PkiError> {
    std::fs::create_dir_all(dir).map_err(|source| PkiError::File {
        action: "failed to create",
        path: dir.into(),
        source,
    })
}

/// Reads a file. Returns `None` if it does not exist.
pub fn read_file(path: &Path) -> Result<Option<String>, PkiError> {
    match std::fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(PkiError::File { action: "failed to read", path: path.into(), source }),
    }
}

/// Writes a file atomically, unless it is up to date. A secret is readable only by its owner.
pub fn write_file(path: &Path, bytes: &[u8], secret: bool) -> Result<(), PkiError> {
    file::update(path, bytes, if secret { file::PRIVATE } else { file::PUBLIC })
        .map_err(|source| PkiError::File { action: "failed to write", path: path.into(), source })
}

/// Parses a JSON file. Returns `None` if it does not exist.
pub fn read_json<T: DeserializeOwned>(path: PathBuf) -> Result<Option<T>, PkiError> {
    let Some(text) = read_file(&path)? else { return Ok(None) };
    let file =
        |e: serde_json::Error| PkiError::File { action: "failed to read", path, source: e.into() };
    serde_json::from_str(&text).map(Some).map_err(file)
}

/// Writes a private JSON file atomically.
pub fn write_json(path: &Path, content: &impl Serialize) -> Result<(), PkiError> {
    let file = |e: serde_json::Error| PkiError::File {
        action: "failed to write",
        path: path.to_owned(),
        source: e.into(),
    };
    let text = serde_json::to_vec_pretty(content).map_err(file)?;
    write_file(path, &text, true)
}
