//! Registry logins that a pull Secret holds without showing them to the users of its namespace.
//!
//! The API server encrypts each login with a key that only nodes and the readers of `kube-system` can get.
//!
//! # Guarantees
//!
//! - A login works only in one namespace, and only for one repository.
//! - The same user gets the same text for the same login, so that an unchanged Secret needs no write. Another user gets
//!   another text, and so cannot test a guess.

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rkube_api::extensions::images::{qualified, repository};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// The Secret with the key, under [`KEY_FIELD`].
pub const KEY_SECRET: (&str, &str) = ("kube-system", "rkube-login-key");
pub const KEY_FIELD: &str = "key";
pub const KEY_BYTES: usize = 32;
/// The key of a pull Secret with its sealed [`Logins`] in JSON.
pub const SEALED: &str = "sealed-logins.v1.json";
/// The tenants' route that seals [`Logins`].
pub const ROUTE: &str = "logins";

/// By [`scope`], a `.dockerconfigjson`, or the result of [`seal`] for it.
pub type Logins = BTreeMap<String, String>;

#[derive(Debug, PartialEq, Eq)]
pub struct InvalidSeal;

impl std::fmt::Display for InvalidSeal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(
            "the login belongs to another cluster, namespace or repository, or the key is damaged",
        )
    }
}

impl std::error::Error for InvalidSeal {}

/// The fully qualified repository of an image.
pub fn scope(image: &str) -> String {
    repository(&qualified(image)).to_owned()
}

fn cipher(key: &[u8]) -> Result<LessSafeKey, InvalidSeal> {
    UnboundKey::new(&AES_256_GCM_SIV, key).map(LessSafeKey::new).map_err(|_| InvalidSeal)
}

fn purpose((namespace, scope): (&str, &str)) -> Aad<String> {
    Aad::from(format!("{namespace} {scope}"))
}

/// Encrypts a login for a namespace and a scope. This cipher tolerates the repetition of a user's nonce.
///
/// # Errors
/// The key has the wrong length.
pub fn seal(
    key: &[u8],
    user: &str,
    place: (&str, &str),
    login: &str,
) -> Result<String, InvalidSeal> {
    let digest = Sha256::digest(user);
    let nonce: &[u8; NONCE_LEN] = digest.first_chunk().ok_or(InvalidSeal)?;
    let mut bytes = login.as_bytes().to_vec();
    cipher(key)?
        .seal_in_place_append_tag(Nonce::from(nonce), purpose(place), &mut bytes)
        .map_err(|_| InvalidSeal)?;
    Ok(STANDARD.encode([nonce, &bytes[..]].concat()))
}

/// Undoes [`seal`].
///
/// # Errors
/// The text was not sealed with this key for this place.
pub fn open(key: &[u8], place: (&str, &str), sealed: &str) -> Result<String, InvalidSeal> {
    let mut bytes = STANDARD.decode(sealed).map_err(|_| InvalidSeal)?;
    let (nonce, rest) = bytes.split_first_chunk_mut::<NONCE_LEN>().ok_or(InvalidSeal)?;
    let plain = cipher(key)?
        .open_in_place(Nonce::from(&*nonce), purpose(place), rest)
        .map_err(|_| InvalidSeal)?;
    String::from_utf8(plain.to_vec()).map_err(|_| InvalidSeal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_opens_only_in_its_place_and_other_users_cannot_reproduce_it() {
        let key = [7; KEY_BYTES];
        let place = ("shop", "reg.x/app");
        let sealed = |user| seal(&key, user, place, "password").unwrap();
        assert_eq!(sealed("ann"), sealed("ann"));
        assert_ne!(sealed("ann")[16..], sealed("bob")[16..]);
        assert_eq!(open(&key, place, &sealed("ann")).unwrap(), "password");
        for (key, place) in
            [([8; KEY_BYTES], place), (key, ("blog", "reg.x/app")), (key, ("shop", "reg.x/app2"))]
        {
            assert_eq!(open(&key, place, &sealed("ann")), Err(InvalidSeal));
        }
        assert_eq!(scope("app:1"), "docker.io/library/app");
    }
}
