//! The keys that all members share, and the steps of their rotation.
//!
//! A new key is first trusted, then used for signing, and finally the old key is retired. Each step creates a
//! generation. Before the first step, only `ca.crt`, `ca.key` and `sa.key` exist. After it they are copies of the keys
//! in `keys.json`, which is replaced atomically.

use crate::pki::key_files::{self, Pair, PkiError};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::path::Path;

const FILE: &str = "keys.json";

/// The keys that all members share.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SharedKeys {
    /// The PEM-encoded certificate of the signing CA.
    pub ca_certificate: String,
    /// The PEM-encoded key of the signing CA.
    pub ca_key: String,
    /// The PEM-encoded service account signing key.
    pub service_account_key: String,
    /// The state of key rotation.
    #[serde(default, skip_serializing_if = "Rotation::is_none")]
    pub rotation: Rotation,
}

/// The state of a cluster's key rotations.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rotation {
    version: Version,
    /// The number of rotation steps taken so far.
    pub generation: u64,
    pub(crate) ca: Option<Overlap<Pair>>,
    pub(crate) token_key: Option<Overlap<String>>,
    /// The current CA cross-signed by the previous one, as PEM, so that clients that know only the previous CA still
    /// trust members.
    pub(crate) cross_certificate: String,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Version {
    #[default]
    #[serde(rename = "1")]
    First,
}

impl Rotation {
    fn is_none(&self) -> bool {
        self.generation == 0
    }
}

/// A key that is trusted but does not sign.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Overlap<T> {
    pub(crate) key: T,
    pub(crate) stage: Stage,
}

/// The stage of a key's rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Stage {
    /// The new key is trusted, and the old one signs.
    Announced,
    /// The new key has been signing since this time, and the old one is still trusted.
    Switched(Timestamp),
}

/// Advances a rotation by one step, given the signing key and the overlapping key.
pub(crate) fn step<T>(
    signing: &mut T,
    overlap: &mut Option<Overlap<T>>,
    make: impl FnOnce() -> Result<T, PkiError>,
    now: Timestamp,
) -> Result<(), PkiError> {
    *overlap = match overlap.take() {
        None => Some(Overlap { key: make()?, stage: Stage::Announced }),
        Some(Overlap { key, stage: Stage::Announced }) => {
            Some(Overlap { key: std::mem::replace(signing, key), stage: Stage::Switched(now) })
        }
        Some(Overlap { stage: Stage::Switched(_), .. }) => None,
    };
    Ok(())
}

impl SharedKeys {
    /// Loads the keys from a member's PKI directory.
    pub fn load(dir: &Path) -> Result<Self, PkiError> {
        if let Some(rotated) = Self::rotated(dir)? {
            return Ok(rotated);
        }
        let read = |name: &str| {
            let path = dir.join(name);
            std::fs::read_to_string(&path).map_err(|source| PkiError::File {
                action: "failed to read",
                path,
                source,
            })
        };
        Ok(SharedKeys {
            ca_certificate: read("ca.crt")?,
            ca_key: read("ca.key")?,
            service_account_key: read("sa.key")?,
            rotation: Rotation::default(),
        })
    }

    /// Loads the keys from `keys.json`. Returns `None` if there has never been a rotation.
    pub fn rotated(dir: &Path) -> Result<Option<Self>, PkiError> {
        key_files::read_json(dir.join(FILE))
    }

    /// Saves the keys. The CA certificate is written last, because its presence marks the CA as complete.
    pub fn save(&self, dir: &Path) -> Result<(), PkiError> {
        key_files::create_dir(dir)?;
        if !self.rotation.is_none() {
            key_files::write_json(&dir.join(FILE), self)?;
        }
        key_files::write_file(&dir.join("sa.key"), self.service_account_key.as_bytes(), true)?;
        key_files::write_file(&dir.join("ca.key"), self.ca_key.as_bytes(), true)?;
        key_files::write_file(&dir.join("ca.crt"), self.ca_certificate.as_bytes(), false)
    }

    /// Returns the certificate and key of the signing CA.
    pub fn ca(&self) -> Pair {
        Pair { certificate: self.ca_certificate.clone(), key: self.ca_key.clone() }
    }

    /// The PEM certificates of all trusted CAs, with the signing CA first.
    pub fn bundle(&self) -> String {
        match &self.rotation.ca {
            Some(other) => format!("{}\n{}", self.ca_certificate.trim_end(), other.key.certificate),
            None => self.ca_certificate.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_round_trip_and_a_newer_version_is_rejected() {
        let plain = r#"{"caCertificate":"c","caKey":"k","serviceAccountKey":"s"}"#;
        let rotated = plain.replace('}', concat!(
            r#","rotation":{"version":"1","generation":3,"#,
            r#""ca":{"key":{"certificate":"d","key":"l"},"stage":{"switched":"2026-12-25T09:00:00Z"}},"#,
            r#""tokenKey":{"key":"t","stage":"announced"},"crossCertificate":"x"}}"#,
        ));
        for (text, bundle) in [(plain, "c"), (&rotated, "c\nd")] {
            let keys: SharedKeys = serde_json::from_str(text).unwrap();
            assert_eq!(keys.bundle(), bundle);
            assert_eq!(serde_json::to_string(&keys).unwrap(), text);
        }
        assert!(serde_json::from_str::<SharedKeys>(&rotated.replace(r#""1""#, r#""2""#)).is_err());
    }
}
