//! The users of `rkubectl user`. Each is a Secret with the hash of a bearer token, and has role bindings with a label.

use jiff::Timestamp;
use rkube_api::object::{is_terminating, name, text};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

pub const NAMESPACE: &str = "kube-system";
pub const SECRET_TYPE: &str = "rkube.dev/user.v1";
/// On the role bindings of a user: the user's name.
pub const LABEL: &str = "rkube.dev/user";
/// A token is `rkube-user.NAME.SECRET`.
pub const TOKEN_PREFIX: &str = "rkube-user.";
/// On a user's Secret after a restore: the token may have been revoked since the backup, and is not accepted.
pub const SUSPENDED: &str = "rkube.dev/suspended";
const SECRET_PREFIX: &str = "rkube-user-";
const DIGEST: &str = "rkube.dev/token-sha256";
const EXPIRES: &str = "rkube.dev/expires";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub name: String,
    /// The SHA-256 of the token, in hexadecimal.
    pub digest: String,
    pub expires: Timestamp,
}

impl User {
    /// The data is in annotations, which cannot reveal the token.
    pub fn secret(&self) -> Value {
        let annotations = json!({DIGEST: self.digest, EXPIRES: self.expires});
        json!({"apiVersion": "v1", "kind": "Secret", "type": SECRET_TYPE,
            "metadata": {"name": secret_name(&self.name), "annotations": annotations}})
    }

    /// `None` unless the Secret is complete and valid.
    pub fn of(secret: &Value) -> Option<Self> {
        let annotations = &secret["metadata"]["annotations"];
        let user = User {
            name: name(secret).strip_prefix(SECRET_PREFIX)?.into(),
            digest: annotations[DIGEST].as_str()?.into(),
            expires: text(&annotations[EXPIRES]).parse().ok()?,
        };
        let is_valid = secret["type"] == SECRET_TYPE && check_name(&user.name).is_ok();
        (is_valid && !is_terminating(secret)).then_some(user)
    }
}

pub fn is_suspended(secret: &Value) -> bool {
    secret["metadata"]["annotations"][SUSPENDED].is_string()
}

/// Whether a subject of a role binding is this user.
pub fn is_subject(subject: &Value, user: &str) -> bool {
    subject["kind"] == "User" && subject["name"] == user
}

pub fn secret_name(user: &str) -> String {
    format!("{SECRET_PREFIX}{user}")
}

/// The value of [`User::digest`].
pub fn digest(token: &str) -> String {
    rkube_api::hex(&Sha256::digest(token))
}

/// The name that a token claims.
pub fn name_in(token: &str) -> Option<&str> {
    Some(token.strip_prefix(TOKEN_PREFIX)?.rsplit_once('.')?.0)
}

/// A user cannot have the name of a component or of the administrator, because the history would confuse them.
pub fn check_name(name: &str) -> Result<(), &'static str> {
    let is_word = |word: &str| {
        !word.is_empty() && word.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit())
    };
    if name.len() > 63 || !name.split(['-', '.']).all(is_word) {
        Err("a name has up to 63 lowercase letters and digits, with - or . between them")
    } else if name.starts_with("rkube") || name.starts_with("kube") {
        Err("names that start with rkube or kube are reserved")
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_cannot_claim_the_name_of_a_component() {
        let user = |name: &str| User {
            name: name.into(),
            digest: "00".into(),
            expires: Timestamp::UNIX_EPOCH,
        };
        assert_eq!(User::of(&user("ci.shop-1").secret()), Some(user("ci.shop-1")));
        for name in ["", "Ann", "a..b", "system:node:a", "kubernetes-admin", "rkube-apiserver"] {
            assert_eq!(User::of(&user(name).secret()), None, "{name}");
        }
    }
}
