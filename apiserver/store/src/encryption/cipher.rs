//! Encryption at rest: XChaCha20-Poly1305 with a key from a file.
//!
//! A nonce consists of 16 random bytes, regenerated at each open, and a counter, so no nonce is used twice with a key.
//! A key on another disk protects the data if the data disk is stolen. A key stored with the data only makes the disk
//! quick to wipe, since erasing the key is enough. A second line in the file holds the previous key, see
//! [`crate::encryption::rekey`].

use crate::disk::{self, Disk};
use crate::error::StoreError;
use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use chacha20::{R20, hchacha};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const KEY_BYTES: usize = 32;
const NONCE_BYTES: usize = 24;
const NONCE_PREFIX_BYTES: usize = 16;
const TAG_BYTES: usize = 16;
/// How many bytes encryption adds.
pub(crate) const SEAL_BYTES: usize = NONCE_BYTES + TAG_BYTES;
/// The data that [`Cipher::check`] authenticates.
const KEY_CHECK_DATA: &[u8] = b"rkube store key";

/// Where the key comes from.
#[derive(Clone)]
pub(crate) struct KeySource {
    /// A key file that the user provides. `None` selects `key` in the store's directory, which is created with the
    /// store.
    pub(crate) file: Option<PathBuf>,
    /// Bytes from a secure random source, different at each open: a new key and the nonce prefix.
    pub(crate) random: [u8; KEY_BYTES + NONCE_PREFIX_BYTES],
}

impl KeySource {
    fn path(&self, dir: &Path) -> PathBuf {
        self.file.clone().unwrap_or_else(|| dir.join("key"))
    }

    /// Reads the key. A key that the store manages may not exist yet.
    pub(crate) fn find(&self, disk: &dyn Disk, dir: &Path) -> Result<KeyFile, StoreError> {
        let path = self.path(dir);
        let file = match disk.open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return match self.file {
                    None => Ok(KeyFile { path, cipher: None, former: None }),
                    Some(_) => Err(key_error(&path, "the file is missing")),
                };
            }
            opened => opened.map_err(|source| StoreError::io("open", &path, source))?,
        };
        let text = file.read(0).map_err(|source| StoreError::io("read", &path, source))?;
        let (key, former) = parse(&text).ok_or_else(|| {
            key_error(&path, "the file does not hold 32 bytes as 64 hexadecimal digits")
        })?;
        Ok(KeyFile {
            path,
            cipher: Some(self.cipher(&key)),
            former: former.map(|key| self.cipher(&key)),
        })
    }

    /// Creates the key; on return it is durable.
    pub(crate) fn create(&self, disk: &dyn Disk, dir: &Path) -> Result<Arc<Cipher>, StoreError> {
        let new = self.cipher(&self.random[..KEY_BYTES]);
        self.write(disk, dir, &[&new])?;
        Ok(new)
    }

    /// Puts a new key before the current one, unless the file already has two.
    pub(crate) fn add(&self, disk: &dyn Disk, dir: &Path) -> Result<(), StoreError> {
        match self.find(disk, dir)? {
            KeyFile { former: Some(_), .. } => Ok(()),
            KeyFile { cipher: Some(present), .. } => {
                self.write(disk, dir, &[&self.cipher(&self.random[..KEY_BYTES]), &present])
            }
            KeyFile { path, .. } => Err(key_error(&path, "the file is missing")),
        }
    }

    /// Erases the previous key, which is no longer needed. A user-provided file is not modified.
    pub(crate) fn keep_only(
        &self,
        disk: &dyn Disk,
        dir: &Path,
        cipher: &Cipher,
    ) -> Result<(), StoreError> {
        let Some(file) = &self.file else { return self.write(disk, dir, &[cipher]) };
        tracing::warn!(file = %file.display(), "all data is now encrypted with the first key in the key file; remove the second key");
        Ok(())
    }

    fn write(&self, disk: &dyn Disk, dir: &Path, ciphers: &[&Cipher]) -> Result<(), StoreError> {
        let line = |cipher: &&Cipher| rkube_api::hex(&cipher.key) + "\n";
        let text: String = ciphers.iter().map(line).collect();
        disk::replace(disk, &self.path(dir), text.as_bytes())?;
        disk::sync_dir(disk, dir)
    }

    fn cipher(&self, key: &[u8]) -> Arc<Cipher> {
        let mut prefix = [0; NONCE_PREFIX_BYTES];
        prefix.copy_from_slice(&self.random[KEY_BYTES..]);
        let mut cipher = Cipher { key: [0; KEY_BYTES], prefix, sealed: AtomicU64::new(0) };
        cipher.key.copy_from_slice(key);
        Arc::new(cipher)
    }
}

/// A key file, and its cipher if the file exists.
pub(crate) struct KeyFile {
    pub(crate) path: PathBuf,
    pub(crate) cipher: Option<Arc<Cipher>>,
    /// The cipher of the previous key, from the file's second line.
    pub(crate) former: Option<Arc<Cipher>>,
}

impl KeyFile {
    /// The error for data that this key can't decrypt.
    pub(crate) fn error(&self) -> StoreError {
        key_error(
            &self.path,
            match self.cipher {
                Some(_) => "the data were encrypted with another key",
                None => "the file is missing, and the data are encrypted",
            },
        )
    }
}

fn key_error(file: &Path, reason: &str) -> StoreError {
    StoreError::Key { file: file.to_owned(), reason: reason.to_owned() }
}

/// Parses a key file into the current key and the previous one, if any.
fn parse(text: &[u8]) -> Option<([u8; KEY_BYTES], Option<[u8; KEY_BYTES]>)> {
    let text = rkube_api::text::decode(text).ok()?;
    match text.split_whitespace().map(parse_key).collect::<Option<Vec<_>>>()?[..] {
        [key] => Some((key, None)),
        [key, former] => Some((key, Some(former))),
        _ => None,
    }
}

fn parse_key(text: &str) -> Option<[u8; KEY_BYTES]> {
    let mut key = [0; KEY_BYTES];
    if text.len() != 2 * KEY_BYTES || !text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return None;
    }
    for (place, byte) in key.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&text[2 * place..2 * place + 2], 16).ok()?;
    }
    Some(key)
}

/// Encrypts and decrypts. All writers that use one key must share one `Cipher`, because it holds the nonce counter.
pub(crate) struct Cipher {
    key: [u8; KEY_BYTES],
    prefix: [u8; NONCE_PREFIX_BYTES],
    sealed: AtomicU64,
}

impl Cipher {
    /// Appends the nonce, ciphertext and tag for the plaintext that `fill` writes. `head` receives the preceding bytes
    /// and the length of the appended ones, and returns the associated data.
    pub(crate) fn seal(
        &self,
        out: &mut Vec<u8>,
        fill: impl FnOnce(&mut Vec<u8>),
        head: impl FnOnce(&mut [u8], usize) -> Vec<u8>,
    ) {
        let start = out.len();
        let number = self.sealed.fetch_add(1, Ordering::Relaxed);
        let mut nonce = [0; NONCE_BYTES];
        nonce[..NONCE_PREFIX_BYTES].copy_from_slice(&self.prefix);
        nonce[NONCE_PREFIX_BYTES..].copy_from_slice(&number.to_le_bytes());
        out.extend_from_slice(&nonce);
        fill(out);
        let length = out.len() - start + TAG_BYTES;
        let (before, sealed) = out.split_at_mut(start);
        let head = head(before, length);
        let (key, nonce) = self.derive(&nonce);
        let tag =
            key.seal_in_place_separate_tag(nonce, Aad::from(head), &mut sealed[NONCE_BYTES..]);
        out.extend_from_slice(tag.expect("a record is shorter than 256 GiB").as_ref());
    }

    /// Decrypts what [`Cipher::seal`] appended; None if key, bytes or associated data differ.
    pub(crate) fn open(&self, sealed: &[u8], head: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_first_chunk()?;
        let (text, tag) = rest.split_last_chunk::<TAG_BYTES>()?;
        let (key, nonce) = self.derive(nonce);
        let mut text = text.to_vec();
        key.open_in_place_separate_tag(nonce, Aad::from(head), tag, &mut text).ok()?;
        Some(text)
    }

    /// Reduces XChaCha20-Poly1305 to ChaCha20-Poly1305, as draft-irtf-cfrg-xchacha defines it. aws-lc-rs has only the latter,
    /// but is faster than the crate chacha20poly1305, which has both.
    fn derive(&self, nonce: &[u8; NONCE_BYTES]) -> (LessSafeKey, Nonce) {
        let mut prefix = [0; NONCE_PREFIX_BYTES];
        let mut rest = [0; NONCE_LEN];
        prefix.copy_from_slice(&nonce[..NONCE_PREFIX_BYTES]);
        rest[4..].copy_from_slice(&nonce[NONCE_PREFIX_BYTES..]);
        let subkey = hchacha::<R20>(&self.key.into(), &prefix.into());
        let subkey = UnboundKey::new(&CHACHA20_POLY1305, &subkey).expect("the subkey has 32 bytes");
        (LessSafeKey::new(subkey), Nonce::assume_unique_for_key(rest))
    }

    /// Returns a check value of [`SEAL_BYTES`] bytes by which [`Cipher::is_same_key`] recognizes this key.
    pub(crate) fn check(&self) -> Vec<u8> {
        let mut check = Vec::with_capacity(SEAL_BYTES);
        self.seal(&mut check, |_| (), |_, _| KEY_CHECK_DATA.to_vec());
        check
    }

    /// True if `check` was made with this key.
    pub(crate) fn is_same_key(&self, check: &[u8]) -> bool {
        self.open(check, KEY_CHECK_DATA).is_some()
    }
}

pub(crate) fn random_bytes() -> [u8; 48] {
    let mut bytes = [0; 48];
    rand::fill(&mut bytes);
    bytes
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::disk::sim::SimDisk;
    use std::assert_matches;

    /// Returns a source whose key and nonces are derived from `number`.
    pub(crate) fn source(number: u8) -> KeySource {
        KeySource { file: None, random: [number; KEY_BYTES + NONCE_PREFIX_BYTES] }
    }

    #[test]
    fn decryption_requires_the_same_key_and_associated_data() {
        let cipher = source(1).cipher(&[1; KEY_BYTES]);
        let mut sealed = b"before".to_vec();
        let head = |_: &mut [u8], _| b"head".to_vec();
        cipher.seal(&mut sealed, |out| out.extend_from_slice(b"text"), head);
        let bytes = &sealed[6..];
        assert_eq!(cipher.open(bytes, b"head").as_deref(), Some(&b"text"[..]));
        assert_eq!(bytes.len(), SEAL_BYTES + 4);
        assert!(cipher.open(bytes, b"tail").is_none());
        assert!(source(1).cipher(&[2; KEY_BYTES]).open(bytes, b"head").is_none());
        for cut in 0..bytes.len() {
            assert!(cipher.open(&bytes[..cut], b"head").is_none(), "cut {cut}");
        }
        assert!(cipher.is_same_key(&cipher.check()));
        assert_ne!(cipher.check(), cipher.check(), "no nonce comes twice");
    }

    #[test]
    fn a_created_key_is_durable() {
        let disk = SimDisk::default();
        let dir = Path::new("/store");
        assert!(source(1).find(&disk, dir).unwrap().cipher.is_none());
        let made = source(1).create(&disk, dir).unwrap();
        disk.power_loss(0);
        let found = source(2).find(&disk, dir).unwrap().cipher.unwrap();
        assert!(found.is_same_key(&made.check()));
        assert_ne!(found.prefix, made.prefix);
        assert_eq!(disk.content(&dir.join("key")).len(), 65);
    }

    #[test]
    fn key_file_may_have_a_bom_crlf_or_utf16() {
        let digits = "0f".repeat(KEY_BYTES);
        let text = format!("\u{feff}{digits}\r\n");
        let wide = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for file in [text.into_bytes(), wide] {
            assert_eq!(parse(&file), Some(([0x0f; KEY_BYTES], None)));
        }
    }

    #[test]
    fn a_bad_key_file_is_rejected_with_its_path() {
        let disk = SimDisk::default();
        let dir = Path::new("/store");
        let foreign = KeySource { file: Some("/elsewhere/key".into()), ..source(1) };
        let missing = foreign.find(&disk, dir).err().unwrap().to_string();
        assert!(missing.contains("/elsewhere/key"), "{missing}");
        disk.create(&dir.join("key"), 0).unwrap().write(b"short", 0).unwrap();
        assert_matches!(source(1).find(&disk, dir).err(), Some(StoreError::Key { .. }));
    }
}
