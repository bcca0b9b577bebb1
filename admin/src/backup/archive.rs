//! The backup file format.
//!
//! ```text
//! "rkube-backup 1\n"  salt (16 bytes)  nonce (12)  sealed content  tag (16)
//! ```
//!
//! The content is the [`Head`] as one line of JSON, followed by a gzipped snapshot. It is sealed as a whole with
//! ChaCha20-Poly1305, with the header as associated data. The key is derived with 600,000 rounds of PBKDF2-HMAC-SHA256.

use crate::config_file;
use anyhow::{Context, Result, anyhow, ensure};
use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use parking_lot::Mutex;
use rkube_apiserver::membership::snapshot_file::{self, Summary};
use rkube_apiserver::pki::shared_keys::SharedKeys;
use rkube_wire::backups::{ONLY_FIRST_LINE, derive_key, has_further_lines, passphrase_in};
use rkube_wire::volumes::settings::Key;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::io::{BufReader, Read, Write};
use std::path::Path;
use std::sync::OnceLock;

const MAGIC: &[u8] = b"rkube-backup ";
const FORMAT: &[u8] = b"1\n";
const MIN_PASSPHRASE_LEN: usize = 12;
const HEADER_LEN: usize = MAGIC.len() + FORMAT.len() + size_of::<Salt>() + NONCE_LEN;

type Salt = [u8; 16];

/// What a backup has besides the objects.
#[derive(Deserialize, Serialize)]
pub struct Head {
    #[serde(flatten)]
    pub keys: SharedKeys,
    /// The configuration of the member that created it. Earlier versions neither write nor read it.
    #[serde(default)]
    pub settings: Value,
}

impl Head {
    /// A configuration file that cannot be read must not prevent a backup. A restore reports that it has no settings.
    pub fn new(keys: SharedKeys, data_dir: &Path) -> Self {
        let settings = config_file::of_service(data_dir).unwrap_or_else(|error| {
            tracing::warn!("failed to include the settings in the backup: {error:#}");
            Value::Null
        });
        Head { keys, settings }
    }
}

/// The passphrase that encrypts backups.
pub struct Passphrase {
    text: String,
    has_further_lines: bool,
    /// Shared by all backups sealed with this instance, so that the slow key derivation runs once.
    salt: Salt,
    derived: Mutex<Option<(Salt, [u8; 32])>>,
    volume_key: OnceLock<Key>,
}

impl Passphrase {
    /// Reads the first line of a file in any supported text encoding.
    pub fn read(file: &Path) -> Result<Self> {
        let read = || Self::new(&rkube_api::text::decode(&rkube_process::input::read(file)?)?);
        read().with_context(|| format!("failed to load the passphrase from {}", file.display()))
    }

    /// Also warns of further lines. They are no error, because existing backups may depend on the first.
    pub fn read_for_new_backups(file: &Path) -> Result<Self> {
        let passphrase = Self::read(file)?;
        if passphrase.has_further_lines {
            tracing::warn!("{}: {ONLY_FIRST_LINE}", file.display());
        }
        Ok(passphrase)
    }

    fn new(content: &str) -> Result<Self> {
        let text = passphrase_in(content).to_owned();
        ensure!(!text.is_empty(), "its first line, which must be the passphrase, is empty");
        ensure!(
            text.chars().count() >= MIN_PASSPHRASE_LEN,
            "the passphrase, which is its first line, must have at least {MIN_PASSPHRASE_LEN} characters"
        );
        let has_further_lines = has_further_lines(content);
        Ok(Passphrase {
            text,
            has_further_lines,
            salt: rand::random(),
            derived: Mutex::default(),
            volume_key: OnceLock::new(),
        })
    }

    /// The key of the backups of volumes and images.
    pub fn volume_key(&self) -> Key {
        self.volume_key.get_or_init(|| Key::of(&self.text)).clone()
    }

    fn key(&self, salt: Salt) -> Result<LessSafeKey> {
        let mut derived = self.derived.lock();
        derived.take_if(|(of, _)| *of != salt);
        let (_, key) = derived.get_or_insert_with(|| (salt, derive_key(&self.text, &salt)));
        UnboundKey::new(&CHACHA20_POLY1305, key)
            .map(LessSafeKey::new)
            .map_err(|_| anyhow!("failed to derive the encryption key"))
    }
}

/// Builds an encrypted backup from its head and a snapshot.
pub fn seal(head: &Head, snapshot: impl Read, passphrase: &Passphrase) -> Result<Vec<u8>> {
    let nonce: [u8; NONCE_LEN] = rand::random();
    let mut file =
        [MAGIC, FORMAT, &passphrase.salt, &nonce, &serde_json::to_vec(head)?, b"\n"].concat();
    GzEncoder::new(snapshot, Compression::default())
        .read_to_end(&mut file)
        .context("failed to receive the snapshot")?;
    let (header, content) = file.split_at_mut(HEADER_LEN);
    let tag = passphrase
        .key(passphrase.salt)?
        .seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), Aad::from(header), content)
        .map_err(|_| anyhow!("the snapshot is too large"))?;
    file.extend(tag.as_ref());
    Ok(file)
}

/// A decrypted backup.
pub struct DecryptedBackup {
    pub head: Head,
    gzipped_snapshot: Vec<u8>,
}

impl DecryptedBackup {
    pub fn new(mut file: Vec<u8>, passphrase: &Passphrase) -> Result<Self> {
        ensure!(
            !file.starts_with(b"rkube-snapshot"),
            "the file is a snapshot, not a backup; use `rkube snapshot restore`"
        );
        ensure!(file.starts_with(MAGIC), "the file is not a backup");
        let (header, content) =
            file.split_at_mut_checked(HEADER_LEN).context("the file is truncated")?;
        let rest = header[MAGIC.len()..]
            .strip_prefix(FORMAT)
            .context("the backup was written by a newer version of rkube")?;
        let (salt, nonce) = rest.split_at(size_of::<Salt>());
        let content = passphrase
            .key(salt.try_into()?)?
            .open_in_place(
                Nonce::assume_unique_for_key(nonce.try_into()?),
                Aad::from(&header),
                content,
            )
            .map_err(|_| anyhow!("the passphrase is wrong, or the file is damaged"))?;
        let line = content
            .iter()
            .position(|byte| *byte == b'\n')
            .context("the backup contains no keys")?;
        let head = serde_json::from_slice(&content[..line])?;
        let length = content.len();
        file.truncate(HEADER_LEN + length);
        file.drain(..=HEADER_LEN + line);
        Ok(DecryptedBackup { head, gzipped_snapshot: file })
    }

    /// Verifies the snapshot while writing its state to `out`.
    pub fn extract(&self, out: &mut dyn Write) -> Result<Summary> {
        let snapshot = BufReader::new(GzDecoder::new(self.gzipped_snapshot.as_slice()));
        Ok(snapshot_file::read(Path::new("the backup's snapshot"), snapshot, out)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_after_the_first_line_is_reported() {
        for (content, expected) in
            [("twelve letters \r\n\r\n \n", false), ("# the passphrase\nsecret", true)]
        {
            assert_eq!(Passphrase::new(content).unwrap().has_further_lines, expected);
        }
        let error = Passphrase::new("\ncorrect horse battery").err().unwrap();
        assert!(error.to_string().ends_with("is empty"), "{error}");
    }

    #[test]
    fn backups_are_encrypted_and_corruption_is_detected() {
        let key = || "a private key".to_owned();
        let keys = SharedKeys {
            ca_certificate: key(),
            ca_key: key(),
            service_account_key: key(),
            ..SharedKeys::default()
        };
        let passphrase = Passphrase::new("twelve letters\r\nmore").unwrap();
        assert_eq!(passphrase.text, "twelve letters");
        let head = Head { keys: keys.clone(), settings: serde_json::json!({"pod-mtu": 1300}) };
        let file = seal(&head, &b"state"[..], &passphrase).unwrap();
        assert!(!String::from_utf8_lossy(&file).contains("private"));
        let opened = DecryptedBackup::new(file.clone(), &passphrase).unwrap().head;
        assert!(opened.keys == keys);
        assert_eq!(opened.settings, head.settings);
        // Skip the salt, because each different salt costs a key derivation.
        let salt = MAGIC.len() + FORMAT.len()..HEADER_LEN - NONCE_LEN;
        for at in 0..file.len() {
            assert!(DecryptedBackup::new(file[..at].to_vec(), &passphrase).is_err(), "cut at {at}");
            let mut damaged = file.clone();
            damaged[at] ^= 1;
            assert!(
                salt.contains(&at) || DecryptedBackup::new(damaged, &passphrase).is_err(),
                "byte {at}"
            );
        }
    }
}
