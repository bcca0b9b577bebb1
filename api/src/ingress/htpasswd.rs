//! The users in a Secret for basic authentication.

use k8s_openapi::api::core::v1::Secret;
use std::collections::BTreeMap;

/// The format of a password hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    /// `htpasswd -B`.
    Bcrypt,
    /// MD5-crypt with this prefix: `htpasswd -m`, which is its default, and `openssl passwd -1`.
    Md5(&'static str),
    /// SHA-1 with an optional salt: `htpasswd -s` and LDAP's `{SSHA}`.
    Sha1,
    /// nginx's `{PLAIN}`.
    Plain,
}

/// That of `htpasswd`. Each step doubles the time for which a check delays the logins of all sites.
const MAX_BCRYPT_COST: u32 = 17;

const PREFIXES: [(&str, Scheme); 8] = [
    ("$2a$", Scheme::Bcrypt),
    ("$2b$", Scheme::Bcrypt),
    ("$2y$", Scheme::Bcrypt),
    ("$apr1$", Scheme::Md5("$apr1$")),
    ("$1$", Scheme::Md5("$1$")),
    ("{SHA}", Scheme::Sha1),
    ("{SSHA}", Scheme::Sha1),
    ("{PLAIN}", Scheme::Plain),
];

/// A hash's scheme and the text after the scheme's prefix; None if the scheme is not supported.
pub fn scheme(hash: &str) -> Option<(Scheme, &str)> {
    let (scheme, rest) =
        PREFIXES.iter().find_map(|(prefix, scheme)| Some((*scheme, hash.strip_prefix(prefix)?)))?;
    let cost = rest.split('$').next().and_then(|cost| cost.parse::<u32>().ok());
    let is_too_slow = scheme == Scheme::Bcrypt && cost > Some(MAX_BCRYPT_COST);
    (!is_too_slow).then_some((scheme, rest))
}

/// The password hashes by user: from each key if `is_map`, or else from the htpasswd file in the key `auth`.
///
/// # Errors
/// If the Secret has no user. The text completes a sentence that begins with the Secret's name.
pub fn users(secret: &Secret, is_map: bool) -> Result<BTreeMap<String, String>, &'static str> {
    let mut users = BTreeMap::new();
    for (key, value) in secret.data.iter().flatten() {
        let text = String::from_utf8_lossy(&value.0);
        let text = text.trim_start_matches('\u{feff}');
        if is_map {
            users.insert(key.clone(), text.trim().to_owned());
        } else if key == "auth" {
            for mut fields in text.lines().filter(|l| !l.starts_with('#')).map(|l| l.split(':')) {
                if let (Some(user), Some(hash)) = (fields.next(), fields.next()) {
                    users.entry(user.to_owned()).or_insert_with(|| hash.trim().to_owned());
                }
            }
        }
    }
    match (users.is_empty(), is_map) {
        (false, _) => Ok(users),
        (true, true) => Err("has no keys"),
        (true, false) => Err("has no line USER:HASH in the key auth"),
    }
}
