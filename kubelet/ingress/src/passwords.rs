//! Verifies passwords for basic authentication.

use base64::{Engine, engine::general_purpose::STANDARD};
use http::HeaderValue;
use md5::{Digest, Md5};
use parking_lot::Mutex;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use rkube_api::ingress::htpasswd::{Scheme, scheme};
use std::collections::{BTreeMap, HashMap};
use tokio::sync::Semaphore;

/// The maximum length of a password, in bytes. The cost of MD5-crypt grows with it.
const MAX_PASSWORD_LEN: usize = 512;

/// Password hashes are slow by design. Computing one at a time leaves the other cores to requests and pods.
static HASHING: Semaphore = Semaphore::const_new(1);

/// The users of one Secret.
pub struct Users {
    hashes: BTreeMap<String, String>,
    /// A digest of each user's last accepted password, so that only the first request waits for the hash.
    accepted: Mutex<HashMap<String, Vec<u8>>>,
}

impl std::fmt::Debug for Users {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.hashes.keys()).finish()
    }
}

impl Users {
    pub fn new(hashes: BTreeMap<String, String>) -> Self {
        Users { hashes, accepted: Mutex::default() }
    }

    /// Whether an `Authorization` header has a valid user name and password.
    pub async fn accept(&self, authorization: &HeaderValue) -> bool {
        let Some((user, password)) = basic_credentials(authorization) else { return false };
        let Some(hash) = self.hashes.get(&user).cloned() else { return false };
        let fingerprint = digest(&SHA256, &[hash.as_bytes(), &password].concat()).as_ref().to_vec();
        if self.accepted.lock().get(&user) == Some(&fingerprint) {
            return true;
        }
        let permit = HASHING.acquire().await;
        let verification = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            verify(&password, &hash)
        });
        let is_valid = verification.await.unwrap_or(false);
        if is_valid {
            self.accepted.lock().insert(user, fingerprint);
        }
        is_valid
    }
}

fn basic_credentials(authorization: &HeaderValue) -> Option<(String, Vec<u8>)> {
    let (scheme, encoded) = authorization.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = STANDARD.decode(encoded.trim()).ok()?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    let user = &decoded[..colon];
    let password = &decoded[colon + 1..];
    (password.len() <= MAX_PASSWORD_LEN)
        .then(|| (String::from_utf8_lossy(user).into(), password.into()))
}

fn verify(password: &[u8], hash: &str) -> bool {
    // Comparing digests keeps the time of a comparison independent of the common prefix.
    let equal = |a: &[u8], b: &[u8]| digest(&SHA256, a).as_ref() == digest(&SHA256, b).as_ref();
    match scheme(hash) {
        Some((Scheme::Bcrypt, _)) => bcrypt::verify(password, hash).unwrap_or(false),
        Some((Scheme::Md5(prefix), rest)) => {
            rest.split_once('$').is_some_and(|(salt, expected)| {
                equal(&md5_crypt(password, prefix, salt.as_bytes()), expected.as_bytes())
            })
        }
        Some((Scheme::Sha1, rest)) => {
            let decoded = STANDARD.decode(rest).unwrap_or_default();
            decoded.split_at_checked(20).is_some_and(|(expected, salt)| {
                equal(
                    digest(&SHA1_FOR_LEGACY_USE_ONLY, &[password, salt].concat()).as_ref(),
                    expected,
                )
            })
        }
        Some((Scheme::Plain, expected)) => equal(password, expected.as_bytes()),
        None => false,
    }
}

/// The encoded digest of MD5-crypt, as crypt(5) and Apache's `$apr1$` define it.
fn md5_crypt(password: &[u8], prefix: &str, salt: &[u8]) -> Vec<u8> {
    const ALPHABET: &[u8] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    /// The digest's bytes in the order of the encoding, least significant first.
    const ORDER: [usize; 16] = [12, 6, 0, 13, 7, 1, 14, 8, 2, 15, 9, 3, 5, 10, 4, 11];
    let mut input = [password, prefix.as_bytes(), salt].concat();
    input.extend(
        Md5::digest([password, salt, password].concat()).iter().cycle().take(password.len()),
    );
    let bits = (0..usize::BITS).map(|bit| password.len() >> bit).take_while(|rest| *rest > 0);
    input.extend(bits.map(|rest| if rest % 2 == 1 { 0 } else { password[0] }));
    let mut sum = Md5::digest(input).to_vec();
    for round in 0..1000 {
        let (first, last) =
            if round % 2 == 1 { (password, &sum[..]) } else { (&sum[..], password) };
        let unless = |divisor: u32, part| if round % divisor == 0 { &[][..] } else { part };
        sum = Md5::digest([first, unless(3, salt), unless(7, password), last].concat()).to_vec();
    }
    let number = u128::from_le_bytes(ORDER.map(|index| sum[index]));
    (0..22).map(|digit| ALPHABET[(number >> (6 * digit)) as usize % 64]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hashes are from `htpasswd` and `openssl passwd`.
    #[test]
    fn only_the_right_password_matches_a_hash() {
        for hash in [
            "$apr1$I1zCxk.O$kLosln7SByTjeqXoLVQUE1",
            "$2y$05$zFIRmA/1x.3N3LyuYNuxROxaQ6EHqeO0iZWl93hIU.AG3eb3kyOca",
            "{SHA}YrHvjWwLdKNoT3j6mwLpxE8NCmk=",
            "$1$MHQ5Z1IN$HWGXHrXkgPpxqJybguK/E0",
            "{SSHA}oFR8nhjiZnhuF8HiJ5xZJEp+cjRzYWx0",
            "{PLAIN}a long secret: 17",
        ] {
            assert!(verify(b"a long secret: 17", hash), "{hash}");
            assert!(!verify(b"a long secret: 18", hash) && !verify(b"", hash), "{hash}");
        }
        for unsupported in ["", "a long secret: 17", "{SHA}", "$apr1$", "$6$salt$x"] {
            assert!(!verify(b"a long secret: 17", unsupported) && !verify(b"", unsupported));
        }
    }
}
