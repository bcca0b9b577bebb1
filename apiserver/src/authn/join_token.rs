//! Validates the join tokens of nodes and members against their Secrets.
//!
//! A token has the form `<id>.<secret>` and is stored as a Secret of type `bootstrap.kubernetes.io/token` in
//! kube-system, usually with an expiration. A token with the role `any` also allows joining the control plane. A token
//! without a role is for nodes only.

use crate::identity::{AUTHENTICATED, Identity, unauthorized};
use crate::storage::Storage;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, header};
use jiff::Timestamp;
use rkube_api::ApiError;
use rkube_store::{Key, View};
use serde::Deserialize;
use serde_json::Value;

/// Length of a token's id.
pub const ID_LENGTH: usize = 6;
/// Length of a token's secret: 165 bits.
pub const SECRET_LENGTH: usize = 32;
/// The namespace of the token Secrets.
pub const NAMESPACE: &str = "kube-system";
/// The key in a token's Secret that restricts it to one node name.
pub const NODE_NAME_KEY: &str = "node-name";
/// The type of the Secrets that hold tokens.
pub const TOKEN_TYPE: &str = "bootstrap.kubernetes.io/token";

/// What may join with a token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum TokenRole {
    /// The token can join nodes and control plane members.
    #[default]
    Any,
    /// The token can join only nodes.
    Node,
}

impl TokenRole {
    /// The value stored in the Secret.
    pub fn name(self) -> &'static str {
        match self {
            TokenRole::Any => "any",
            TokenRole::Node => "node",
        }
    }
}

/// Returns the name of the Secret that stores the token with this ID.
pub fn secret_name(id: &str) -> String {
    format!("bootstrap-token-{id}")
}

/// Returns the ID part of a token, or an empty string if it has none.
pub fn token_id(token: &str) -> &str {
    token.split('.').next().filter(|id| id.len() == ID_LENGTH).unwrap_or("")
}

/// Whether a string has the form `<id>.<secret>`.
pub fn looks_like_token(token: &str) -> bool {
    let fits = |part: &str| part.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
    let parts = token.split_once('.');
    parts.is_some_and(|(id, secret)| {
        id.len() == ID_LENGTH
            && (16..=SECRET_LENGTH).contains(&secret.len())
            && fits(id)
            && fits(secret)
    })
}

/// The Secret that a token's ID refers to, and the secret part of the token.
fn secret_of<'a>(view: &View, token: &'a str) -> Option<(Value, &'a str)> {
    // The part after a colon is the CA hash, which the node has already checked.
    let token = token.split(':').next().unwrap_or("");
    if !looks_like_token(token) {
        return None;
    }
    let (id, secret) = token.split_once('.')?;
    let object = view.get(&Key::new("secrets", NAMESPACE, &secret_name(id)))?;
    let value: Value = serde_json::from_slice(&object.json()).ok()?;
    let same_id = data(&value, "token-id").is_some_and(|known| known == id);
    (same_id && !object.header.terminating).then_some((value, secret))
}

/// The permissions that a join token grants.
pub struct Grant {
    pub role: TokenRole,
    pub node: String,
}

/// What a token allows, if it exists, may be used for joining and has not expired.
pub fn grant_of(view: &View, token: &str, now: Timestamp) -> Option<Grant> {
    let (object, secret) = secret_of(view, token)?;
    let role = role_in(&object, secret, now)?;
    Some(Grant { role, node: data(&object, NODE_NAME_KEY).unwrap_or_default() })
}

/// The role of the request's token. Does a linearizable read, because the token may have just been created through
/// another member.
///
/// # Errors
///
/// 401 if the token is invalid, 503 without a leader.
pub async fn check_token(storage: &Storage, headers: &HeaderMap) -> Result<TokenRole, ApiError> {
    Ok(check_grant(storage, headers).await?.role)
}

/// Like [`check_token`], but returns the whole grant.
pub async fn check_grant(storage: &Storage, headers: &HeaderMap) -> Result<Grant, ApiError> {
    let authorization = headers.get(header::AUTHORIZATION).and_then(|v| v.to_str().ok());
    let token = authorization.and_then(|v| v.strip_prefix("Bearer ")).unwrap_or("");
    let view = storage.fresh_view().await?;
    grant_of(&view, token, Timestamp::now()).ok_or_else(|| {
        tracing::warn!(
            token_id = token_id(token),
            "rejected join request: the token is invalid or has expired"
        );
        unauthorized()
    })
}

/// The identity of a bootstrap token, if it is valid for authentication.
pub fn bearer_of(view: &View, token: &str, now: Timestamp) -> Option<Identity> {
    let (object, secret) = secret_of(view, token)?;
    role_in(&object, secret, now)?;
    let groups = data(&object, "auth-extra-groups").unwrap_or_default();
    let groups: Vec<String> =
        groups.split(',').filter(|g| !g.is_empty()).map(str::to_owned).collect();
    if !groups.iter().all(|g| is_bootstrap_group(g)) {
        return None;
    }
    Some(bootstrap_identity(token_id(token), groups))
}

/// The identity of the bootstrap token with this ID and these extra groups.
fn bootstrap_identity(id: &str, groups: Vec<String>) -> Identity {
    let base_groups = ["system:bootstrappers".to_owned()].into_iter();
    let groups = base_groups.chain(groups).chain([AUTHENTICATED.to_owned()]).collect();
    let user = format!("system:bootstrap:{id}");
    Identity { user, groups, ..Identity::default() }
}

/// A token's extra groups must have the `system:bootstrappers:` prefix, so that it cannot claim a privileged group.
fn is_bootstrap_group(group: &str) -> bool {
    group.strip_prefix("system:bootstrappers:").is_some_and(|rest| {
        let known =
            |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b':' | b'-');
        rest.len() <= 256
            && rest.bytes().all(known)
            && rest.bytes().last().is_some_and(|b| b.is_ascii_lowercase() || b.is_ascii_digit())
    })
}

/// The token's role, if `secret` matches the Secret and the token is valid at `now`.
fn role_in(object: &Value, secret: &str, now: Timestamp) -> Option<TokenRole> {
    let data = |key: &str| data(object, key);
    let alive = data("expiration")
        .is_none_or(|until| until.parse::<Timestamp>().is_ok_and(|until| now < until));
    let good = object["type"] == TOKEN_TYPE
        && data("usage-bootstrap-authentication").as_deref() == Some("true")
        && data("token-secret")
            .is_some_and(|known| constant_time_eq(known.as_bytes(), secret.as_bytes()))
        && alive;
    good.then(|| match data("role").as_deref() {
        Some("any") => TokenRole::Any,
        _ => TokenRole::Node,
    })
}

/// The decoded value of a key in a Secret.
fn data(secret: &Value, key: &str) -> Option<String> {
    let bytes = STANDARD.decode(secret["data"][key].as_str()?).ok()?;
    String::from_utf8(bytes).ok()
}

/// When a token expires, in Unix seconds. `None` if it never expires or the expiration is invalid.
pub fn token_expiry(secret: &Value) -> Option<i64> {
    let until: Timestamp = data(secret, "expiration")?.parse().ok()?;
    Some(until.as_second())
}

/// Compares in constant time for inputs of a given length.
fn constant_time_eq(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0u8, |d, (x, y)| d | (x ^ y)) == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn valid_token_has_its_role_and_defaults_to_node() {
        let secret = |extra: Value| {
            let b64 = |text: &str| STANDARD.encode(text);
            let mut object = json!({"type": TOKEN_TYPE, "data": {
                "token-secret": b64("s"), "usage-bootstrap-authentication": b64("true"),
                "expiration": b64("2030-01-01T00:00:00Z")}});
            for (key, value) in extra.as_object().into_iter().flatten() {
                object["data"][key] = b64(value.as_str().unwrap_or("")).into();
            }
            object
        };
        let now: Timestamp = "2029-01-01T00:00:00Z".parse().unwrap();
        let role = |extra: Value| role_in(&secret(extra), "s", now);
        assert_eq!(role(json!({"role": "any"})), Some(TokenRole::Any));
        assert_eq!(role(json!({"role": "node"})), Some(TokenRole::Node));
        assert_eq!(role(json!({})), Some(TokenRole::Node));
        assert_eq!(role(json!({"role": "everything"})), Some(TokenRole::Node));
        assert_eq!(role(json!({"expiration": "2028-01-01T00:00:00Z"})), None);
        assert_eq!(role(json!({"usage-bootstrap-authentication": "false"})), None);
        assert_eq!(role_in(&secret(json!({"role": "any"})), "t", now), None);
    }

    #[test]
    fn malformed_tokens_and_groups_are_rejected() {
        assert!(looks_like_token("abcdef.0123456789abcdef"));
        let long = "a".repeat(33);
        for bad in [
            "",
            "abcdef",
            "abcdef.0123",
            "ABCDEF.0123456789abcdef",
            "abcdef.0123456789abcde.",
            &format!("abcdef.{long}"),
        ] {
            assert!(!looks_like_token(bad), "{bad}");
        }
        assert!(is_bootstrap_group("system:bootstrappers:kubeadm:default-node-token"));
        for bad in [
            "system:masters",
            "system:bootstrappers",
            "system:bootstrappers:",
            "system:bootstrappers:A",
            "system:bootstrappers:a-",
        ] {
            assert!(!is_bootstrap_group(bad), "{bad}");
        }
    }

    #[test]
    fn constant_time_eq_compares_content_and_length() {
        assert!(constant_time_eq(b"abc", b"abc"));
        assert!(!constant_time_eq(b"abc", b"abd"));
        assert!(!constant_time_eq(b"abc", b"ab"));
    }
}
