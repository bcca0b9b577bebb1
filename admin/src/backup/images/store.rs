//! The encrypted files in `LOCATION/images/KEY-CLUSTER`.
//!
//! | Name | Content |
//! | --- | --- |
//! | `index-BACKUP` | The digests of that backup's images, in JSON |
//! | `image-HASH` | The descriptors of one image's blobs, in JSON |
//! | `part-HASH` | Up to [`PART_BYTES`] of a blob |
//!
//! They are written in this order, so a file is never there before the one that refers to it. The hashes are keyed, so
//! that they do not reveal which public layers a cluster uses. Each file has this format:
//!
//! ```text
//! "rkube-image 1\n"  nonce (12 bytes)  sealed content  tag (16)
//! ```
//!
//! It is sealed with ChaCha20-Poly1305, with the first line and the file's name as associated data.

use crate::backup::location::Location;
use anyhow::{Result, anyhow};
use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use rkube_apiserver::HexId;
use rkube_cri::oci::Descriptor;
use rkube_wire::volumes::settings::Key;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;

/// In a backup location.
pub const DIRECTORY: &str = "images";
/// Existing stores depend on this size.
pub const PART_BYTES: u64 = 8 << 20;
pub const INDEX_PREFIX: &str = "index-";
const IMAGE_PREFIX: &str = "image-";
const PART_PREFIX: &str = "part-";
const MAGIC: &[u8] = b"rkube-image 1\n";

/// The file was read, and is not what was written.
#[derive(Debug, thiserror::Error)]
#[error("{0} is damaged")]
pub struct Damaged(String);

pub struct ImageStore {
    location: Location,
    key: Key,
    cipher: LessSafeKey,
}

fn key_prefix(key: &Key) -> String {
    format!("{}-", &key.password("images: directory")[..8])
}

fn associated_data(name: &str) -> Aad<Vec<u8>> {
    Aad::from([MAGIC, name.as_bytes()].concat())
}

impl ImageStore {
    pub fn new(backups: &Location, key: Key, cluster: HexId) -> Result<Self> {
        let location = backups.child(&format!("{DIRECTORY}/{}{cluster}", key_prefix(&key)));
        Self::at(location, key)
    }

    /// The stores of all clusters that use this key.
    pub async fn all(backups: &Location, key: &Key) -> Result<Vec<Self>> {
        let parent = backups.child(DIRECTORY);
        let mut names = parent.list().await?;
        names.retain(|name| name.starts_with(&key_prefix(key)));
        names.iter().map(|name| Self::at(parent.child(name), key.clone())).collect()
    }

    fn at(location: Location, key: Key) -> Result<Self> {
        let secret = Sha256::digest(key.password("images: encryption"));
        let cipher = UnboundKey::new(&CHACHA20_POLY1305, &secret)
            .map_err(|_| anyhow!("failed to derive the encryption key"))?;
        Ok(ImageStore { location, key, cipher: LessSafeKey::new(cipher) })
    }

    fn hashed_name(&self, prefix: &str, subject: &str) -> String {
        format!("{prefix}{}", &self.key.password(&format!("images: {prefix}{subject}"))[..32])
    }

    pub(super) fn image_name(&self, digest: &str) -> String {
        self.hashed_name(IMAGE_PREFIX, digest)
    }

    /// In the order of the content.
    pub(super) fn part_names(&self, blob: &Descriptor) -> Vec<String> {
        let name = |index| self.hashed_name(PART_PREFIX, &format!("{} {index}", blob.digest));
        (0..blob.size.div_ceil(PART_BYTES)).map(name).collect()
    }

    /// Omits other files, such as the temporary ones of a running upload.
    pub(super) async fn list(&self) -> Result<BTreeSet<String>> {
        let is_own = |name: &String| {
            [INDEX_PREFIX, IMAGE_PREFIX, PART_PREFIX].iter().any(|prefix| name.starts_with(prefix))
        };
        Ok(self.location.list().await?.into_iter().filter(is_own).collect())
    }

    /// Writes a file, and reads it back.
    pub(super) async fn write(&self, name: &str, mut content: Vec<u8>) -> Result<()> {
        let nonce: [u8; NONCE_LEN] = rand::random();
        let unique = Nonce::assume_unique_for_key(nonce);
        self.cipher
            .seal_in_place_append_tag(unique, associated_data(name), &mut content)
            .map_err(|_| anyhow!("failed to encrypt {name}"))?;
        content.splice(..0, [MAGIC, &nonce].concat());
        self.location.put(name, content).await?;
        let Err(error) = self.read(name).await else { return Ok(()) };
        // A file that is listed counts as saved.
        if let Err(error) = self.delete(name).await {
            tracing::warn!("failed to delete an unverified part of an image: {error:#}");
        }
        Err(error)
    }

    /// Fails with [`Damaged`] if the file cannot be decrypted.
    pub(super) async fn read(&self, name: &str) -> Result<Vec<u8>> {
        let file = self.location.get(name).await?;
        Ok(self.open(name, file).ok_or_else(|| Damaged(format!("{}/{name}", self.location)))?)
    }

    /// `None` if another member has deleted the file since it was listed.
    pub(super) async fn read_unless_deleted(&self, name: &str) -> Result<Option<Vec<u8>>> {
        match self.read(name).await {
            Ok(content) => Ok(Some(content)),
            Err(error) if self.list().await?.contains(name) => Err(error),
            Err(_) => Ok(None),
        }
    }

    fn open(&self, name: &str, mut file: Vec<u8>) -> Option<Vec<u8>> {
        let nonce = file.strip_prefix(MAGIC)?.first_chunk::<NONCE_LEN>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let sealed = MAGIC.len() + NONCE_LEN..;
        let length =
            self.cipher.open_within(nonce, associated_data(name), &mut file, sealed).ok()?.len();
        file.truncate(length);
        Some(file)
    }

    pub(super) async fn write_json(&self, name: &str, value: &impl Serialize) -> Result<()> {
        self.write(name, serde_json::to_vec(value)?).await
    }

    pub(super) async fn read_json<T: DeserializeOwned>(&self, name: &str) -> Result<T> {
        Ok(serde_json::from_slice(&self.read(name).await?)?)
    }

    pub(super) async fn delete(&self, name: &str) -> Result<()> {
        self.location.delete(name).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::{Path, PathBuf};

    impl ImageStore {
        pub fn in_dir(dir: &Path) -> Self {
            ImageStore::new(&Location::Dir(dir.into()), Key([7; 32]), HexId(1)).unwrap()
        }

        pub fn path(&self, name: &str) -> PathBuf {
            Path::new(&self.location.to_string()).join(name)
        }
    }

    /// The expected values are from Python's `hmac`.
    #[test]
    fn names_of_existing_files_do_not_change() {
        let store = ImageStore::in_dir(Path::new("/b"));
        let blob = Descriptor::new("", "sha256:1".into(), PART_BYTES + 1);
        assert_eq!(
            store.path(&store.image_name("sha256:1")),
            Path::new("/b/images/453db4b8-0000000000000001/image-6889c245e6a3f1d2efa793fd151c12f1")
        );
        assert_eq!(store.part_names(&blob)[1..], ["part-ff4bf72c4a61cedb6c3024e44383ac23"]);
    }

    #[tokio::test]
    async fn changed_truncated_and_renamed_files_are_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let store = ImageStore::in_dir(dir.path());
        store.write("part-1", b"a secret".into()).await.unwrap();
        assert_eq!(store.read("part-1").await.unwrap(), b"a secret");
        let file = std::fs::read(store.path("part-1")).unwrap();
        assert!(!String::from_utf8_lossy(&file).contains("secret"));
        assert_eq!(store.open("part-2", file.clone()), None);
        for at in 0..file.len() {
            assert_eq!(store.open("part-1", file[..at].into()), None, "cut at {at}");
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert_eq!(store.open("part-1", changed), None, "byte {at}");
        }
        assert!(!store.read("part-2").await.unwrap_err().is::<Damaged>());
    }
}
