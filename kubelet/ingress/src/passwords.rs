//! Verifies passwords for basic authentication.

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use base64::{Engine, engine::general_purpose::STANDARD};
use http::HeaderValue;
use md5::{Digest, Md5};
use parking_lot::Mutex;
use rkube_api::ingress::htpasswd::{Scheme, scheme};
use std::collections::{BTreeMap, HashMap};
use tokio::sync::Semaphore;

/// The maximum length of a password, in bytes. The cost of MD5-crypt grows with it.
const MAX_PASSWORD_LEN: usize = 512;

/// How many requests may wait for the hashes of one Secret. A browser may begin with 250 at once.
const MAX_WAITING: usize = 256;

/// Password hashes are slow by design. Computing one at a time leaves the other cores to requests and pods.
static HASHING: Semaphore = Semaphore::const_new(1);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Verdict {
    Accepted,
    Rejected,
    /// Too many passwords wait for their check.
    Overloaded,
}

/// The users of one Secret.
pub struct Users {
    hashes: BTreeMap<String, String>,
    /// By user and by whether it was accepted, a digest of the last such password. Only its first request waits for the hash.
    checked: Mutex<HashMap<(String, bool), Vec<u8>>>,
    waiting: Semaphore,
    /// Only its holder waits for [`HASHING`], so that the Secrets take turns.
    turn: tokio::sync::Mutex<()>,
}

impl std::fmt::Debug for Users {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.hashes.keys()).finish()
    }
}

impl Users {
    pub fn new(hashes: BTreeMap<String, String>) -> Self {
        let waiting = Semaphore::new(MAX_WAITING);
        Users { hashes, checked: Mutex::default(), waiting, turn: Default::default() }
    }

    /// Checks the user name and the password in an `Authorization` header.
    pub async fn check(&self, authorization: &HeaderValue) -> Verdict {
        let Some((user, password)) = basic_credentials(authorization) else {
            return Verdict::Rejected;
        };
        let Some(hash) = self.hashes.get(&user).cloned() else { return Verdict::Rejected };
        let fingerprint = digest(&SHA256, &[hash.as_bytes(), &password].concat()).as_ref().to_vec();
        if let Some(verdict) = self.recall(&user, &fingerprint) {
            return verdict;
        }
        let Ok(_place) = self.waiting.try_acquire() else { return Verdict::Overloaded };
        let _turn = self.turn.lock().await;
        if let Some(verdict) = self.recall(&user, &fingerprint) {
            return verdict;
        }
        let permit = HASHING.acquire().await;
        let verification = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            verify(&password, &hash)
        });
        let Ok(is_valid) = verification.await else { return Verdict::Rejected };
        self.checked.lock().insert((user, is_valid), fingerprint);
        if is_valid { Verdict::Accepted } else { Verdict::Rejected }
    }

    fn recall(&self, user: &str, fingerprint: &[u8]) -> Option<Verdict> {
        let checked = self.checked.lock();
        let was = |is_valid| {
            checked.get(&(user.to_owned(), is_valid)).is_some_and(|last| last == fingerprint)
        };
        was(true).then_some(Verdict::Accepted).or_else(|| was(false).then_some(Verdict::Rejected))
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
    use futures::future::{join_all, select};
    use futures::poll;
    use std::pin::pin;
    use tokio::task::unconstrained;

    #[tokio::test]
    async fn wrong_passwords_delay_only_their_own_secret() {
        let users = || Users::new([("ann".to_owned(), "{PLAIN}right".to_owned())].into());
        let flooded = users();
        let other = users();
        let verdicts = Mutex::new(Vec::new());
        let check = async |users: &Users, password: String| {
            let header = format!("Basic {}", STANDARD.encode(format!("ann:{password}")));
            let verdict = users.check(&header.parse().unwrap()).await;
            verdicts.lock().push(verdict);
        };
        let busy = HASHING.acquire().await;
        let flood = (0..=MAX_WAITING).map(|number| check(&flooded, number.to_string()));
        let mut flood = pin!(unconstrained(join_all(flood)));
        while verdicts.lock().is_empty() {
            assert!(poll!(&mut flood).is_pending());
        }
        let mut bystander = pin!(check(&other, "right".into()));
        assert!(poll!(&mut bystander).is_pending());
        // This place in the queue stops all hashing after the bystander's.
        let mut stop = Box::pin(HASHING.acquire());
        assert!(poll!(&mut stop).is_pending());
        drop(busy);
        select(bystander, &mut flood).await;
        let so_far = verdicts.lock().clone();
        assert_eq!(so_far[0], Verdict::Overloaded);
        assert!(so_far.len() <= 3 && so_far.contains(&Verdict::Accepted), "{so_far:?}");
        drop(stop);
        flood.await;
        let rejected =
            verdicts.lock().iter().filter(|verdict| **verdict == Verdict::Rejected).count();
        assert_eq!(rejected, MAX_WAITING);
    }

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
        let slow = "$2y$31$zFIRmA/1x.3N3LyuYNuxROxaQ6EHqeO0iZWl93hIU.AG3eb3kyOca";
        for unsupported in [slow, "", "a long secret: 17", "{SHA}", "$apr1$", "$6$salt$x"] {
            assert!(!verify(b"a long secret: 17", unsupported) && !verify(b"", unsupported));
        }
    }
}
