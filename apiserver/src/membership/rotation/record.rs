//! The rotation records in the store: the newest keys, and the generation that each member has. No API serves this
//! resource.
//!
//! The keys are encrypted under their own CA's key, which the previous generation also has. So a snapshot reveals no
//! keys, even to the holder of a replaced CA.

use crate::ids::HexId;
use crate::pki::shared_keys::SharedKeys;
use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rkube_api::ApiError;
use rkube_store::{Header, Key, NewObject, Precondition, Scope, View, Write};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// Has no dot, so no custom resource can have this name.
const RESOURCE: &str = "sharedkeys";
const NEWEST: &str = "newest";

/// The scope of all records. A restored cluster drops them and uses the keys in its data directory.
pub fn records() -> Scope {
    Scope::all(RESOURCE)
}

/// A stored generation of the shared keys: the newest one with its keys, or the number of the one that a member has.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct KeyGeneration {
    pub(super) generation: u64,
    /// The nonce and the encrypted keys. Empty in a per-member record.
    sealed: String,
}

impl KeyGeneration {
    pub(super) fn seal(keys: &SharedKeys) -> Option<Self> {
        let random: [u8; NONCE_LEN] = rand::random();
        let nonce = Nonce::assume_unique_for_key(random);
        let mut text = serde_json::to_vec(keys).ok()?;
        cipher(&keys.ca_key)?.seal_in_place_append_tag(nonce, Aad::empty(), &mut text).ok()?;
        let sealed = STANDARD.encode([&random[..], &text].concat());
        Some(KeyGeneration { generation: keys.rotation.generation, sealed })
    }

    pub(super) fn open(&self, with: &SharedKeys) -> Option<SharedKeys> {
        let other = with.rotation.ca.as_ref().map(|other| &other.key.key);
        [&with.ca_key].into_iter().chain(other).find_map(|ca_key| {
            let mut sealed = STANDARD.decode(&self.sealed).ok()?;
            let (nonce, text) = sealed.split_first_chunk_mut()?;
            let nonce = Nonce::assume_unique_for_key(*nonce);
            serde_json::from_slice(cipher(ca_key)?.open_in_place(nonce, Aad::empty(), text).ok()?)
                .ok()
        })
    }

    fn read(view: &View, name: &str) -> Self {
        let object = view.get(&Key::new(RESOURCE, "", name));
        object.and_then(|object| serde_json::from_slice(&object.json()).ok()).unwrap_or_default()
    }

    fn put(&self, name: &str) -> Result<Write, ApiError> {
        let mut value = json!(self);
        value["metadata"] = json!({"name": name});
        let object = NewObject::encode(&value, Header::default()).map_err(ApiError::internal)?;
        Ok(Write::Put(Key::new(RESOURCE, "", name), object))
    }
}

fn cipher(ca_key: &str) -> Option<LessSafeKey> {
    let secret = Salt::new(HKDF_SHA256, b"rkube shared keys 1").extract(ca_key.as_bytes());
    Some(LessSafeKey::new(secret.expand(&[], &CHACHA20_POLY1305).ok()?.into()))
}

/// The newest record, or one of generation 0 if there is none.
pub(super) fn newest(view: &View) -> KeyGeneration {
    KeyGeneration::read(view, NEWEST)
}

/// The precondition and write that replace the view's newest record with these keys.
pub(super) fn replace_newest(
    view: &View,
    keys: &SharedKeys,
) -> Result<(Precondition, Write), ApiError> {
    let key = Key::new(RESOURCE, "", NEWEST);
    let unchanged = match view.get(&key) {
        Some(object) => Precondition::RevisionIs(key, object.revision),
        None => Precondition::Absent(key),
    };
    let record = KeyGeneration::seal(keys)
        .ok_or_else(|| ApiError::internal("failed to encrypt the rotated keys"))?;
    Ok((unchanged, record.put(NEWEST)?))
}

/// The generation that a member has saved.
pub(super) fn held_by(view: &View, member: u64) -> u64 {
    KeyGeneration::read(view, &HexId(member).to_string()).generation
}

/// The write that acknowledges that a member has saved a generation.
pub(super) fn acknowledge(member: u64, generation: u64) -> Result<Write, ApiError> {
    KeyGeneration { generation, ..KeyGeneration::default() }.put(&HexId(member).to_string())
}
