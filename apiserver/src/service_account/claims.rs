//! The claims of service account tokens, and their validation against the store.

use crate::identity::{AUTHENTICATED, Identity, service_account_groups, service_account_user};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use rkube_store::{Key, Object, View};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The issuer of legacy tokens, which are stored in Secrets and never expire.
pub const LEGACY_ISSUER: &str = "kubernetes/serviceaccount";
/// The seconds for which a token outlives the deletion of its bound object, and the allowed clock skew between members,
/// as in upstream.
const CLOCK_SKEW_SECONDS: i64 = 60;

/// A reference to an object that a token is bound to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectRef {
    pub name: String,
    pub uid: String,
}

/// The claims of a token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claims {
    pub issuer: String,
    /// The user name of the service account.
    pub subject: String,
    pub audiences: Vec<String>,
    /// In Unix seconds; `None` for a token that never expires.
    pub expires: Option<i64>,
    /// In Unix seconds.
    pub not_before: i64,
    /// The token's unique ID (`jti`).
    pub id: String,
    pub namespace: String,
    pub account: String,
    pub account_uid: String,
    /// The pod that the token is bound to.
    pub pod: Option<ObjectRef>,
    /// The Secret that the token is bound to.
    pub secret: Option<ObjectRef>,
    /// The node that the token is bound to, or that its pod runs on.
    pub node: Option<ObjectRef>,
}

impl Claims {
    /// Parses a token's claims. Returns `None` if they are not in the format that this cluster issues.
    pub fn parse(claims: &Value) -> Option<Self> {
        let text = |value: &Value| value.as_str().unwrap_or("").to_owned();
        let private_claims = &claims["kubernetes.io"];
        let named = |key: &str| {
            let value = &private_claims[key];
            value
                .is_object()
                .then(|| ObjectRef { name: text(&value["name"]), uid: text(&value["uid"]) })
        };
        let mut parsed = Claims {
            issuer: text(&claims["iss"]),
            subject: text(&claims["sub"]),
            audiences: match &claims["aud"] {
                Value::Array(list) => list.iter().map(text).collect(),
                Value::String(audience) => vec![audience.clone()],
                _ => Vec::new(),
            },
            expires: claims["exp"].as_i64(),
            not_before: claims["nbf"].as_i64().unwrap_or(0),
            id: text(&claims["jti"]),
            ..Claims::default()
        };
        if parsed.issuer == LEGACY_ISSUER {
            let legacy = |key: &str| text(&claims[format!("{LEGACY_ISSUER}/{key}")]);
            parsed.namespace = legacy("namespace");
            parsed.account = legacy("service-account.name");
            parsed.account_uid = legacy("service-account.uid");
            parsed.secret = Some(ObjectRef { name: legacy("secret.name"), uid: String::new() });
        } else {
            let account = named("serviceaccount")?;
            parsed.namespace = text(&private_claims["namespace"]);
            parsed.account = account.name;
            parsed.account_uid = account.uid;
            parsed.pod = named("pod");
            parsed.secret = named("secret");
            parsed.node = named("node");
            // Only a legacy token may lack an expiry.
            parsed.expires?;
        }
        (parsed.subject == service_account_user(&parsed.namespace, &parsed.account))
            .then_some(parsed)
    }

    fn to_legacy_value(&self) -> Value {
        let mut claims = json!({"iss": LEGACY_ISSUER, "sub": self.subject});
        let parts = [
            ("namespace", &self.namespace),
            ("service-account.name", &self.account),
            ("service-account.uid", &self.account_uid),
        ];
        let secret = self.secret.as_ref().map(|s| ("secret.name", &s.name));
        for (key, text) in parts.into_iter().chain(secret) {
            claims[format!("{LEGACY_ISSUER}/{key}")] = text.as_str().into();
        }
        claims
    }

    /// The claims as JSON, with `issued` as `iat`.
    pub fn to_value(&self, issued: i64) -> Value {
        if self.issuer == LEGACY_ISSUER {
            return self.to_legacy_value();
        }
        let named = |n: &ObjectRef| match n.uid.as_str() {
            "" => json!({"name": n.name}),
            uid => json!({"name": n.name, "uid": uid}),
        };
        let mut private_claims = json!({
            "namespace": self.namespace,
            "serviceaccount": {"name": self.account, "uid": self.account_uid},
        });
        for (key, bound) in [("pod", &self.pod), ("secret", &self.secret), ("node", &self.node)] {
            if let Some(bound) = bound {
                private_claims[key] = named(bound);
            }
        }
        json!({
            "aud": self.audiences, "exp": self.expires, "iat": issued, "iss": self.issuer,
            "jti": self.id, "kubernetes.io": private_claims, "nbf": self.not_before, "sub": self.subject,
        })
    }
}

/// The identity of a token at `now`, and those of the requested audiences for which it is valid.
pub fn identify(
    token: &str,
    claims: &Claims,
    issuer: &str,
    audiences: &[String],
    view: &View,
    now: i64,
) -> Result<(Identity, Vec<String>), String> {
    let legacy = claims.issuer == LEGACY_ISSUER;
    if !legacy && claims.issuer != issuer {
        return Err(format!("unexpected token issuer {:?}", claims.issuer));
    }
    if claims.expires.is_some_and(|end| end <= now) {
        return Err("service account token has expired".into());
    }
    if claims.not_before > now + CLOCK_SKEW_SECONDS {
        return Err("service account token is not valid yet".into());
    }
    let valid_for: Vec<String> = if legacy {
        // Legacy tokens predate audiences and are valid only for this cluster's API.
        audiences.iter().filter(|a| *a == issuer).cloned().collect()
    } else {
        audiences.iter().filter(|a| claims.audiences.contains(a)).cloned().collect()
    };
    if valid_for.is_empty() {
        return Err(format!(
            "token audiences {:?} is invalid for the target audiences {audiences:?}",
            claims.audiences
        ));
    }
    check_bound_objects(claims, view, now)?;
    if legacy && !is_in_secret(token, claims, view) {
        return Err("token does not match server's copy".into());
    }
    Ok((identity(claims), valid_for))
}

/// Checks that all objects that the token is bound to exist with the UIDs in the token.
fn check_bound_objects(claims: &Claims, view: &View, now: i64) -> Result<(), String> {
    let namespace = claims.namespace.as_str();
    let account = ObjectRef { name: claims.account.clone(), uid: claims.account_uid.clone() };
    // For a pod-bound token only the pod is checked, because its node may be recreated with a new UID.
    let node = if claims.pod.is_some() { None } else { claims.node.as_ref() };
    let bound = [
        ("serviceaccounts", namespace, Some(&account)),
        ("pods", namespace, claims.pod.as_ref()),
        ("secrets", namespace, claims.secret.as_ref()),
        ("nodes", "", node),
    ];
    for (resource, namespace, named) in bound {
        let Some(named) = named else { continue };
        let object = view.get(&Key::new(resource, namespace, &named.name));
        let good = object.is_some_and(|object| {
            let same =
                named.uid.is_empty() && resource == "secrets" || *named.uid == *object.header.uid;
            same && !is_long_gone(&object, now)
        });
        if !good {
            return Err(format!("the token's {resource} {:?} no longer exists", named.name));
        }
    }
    Ok(())
}

/// Whether a legacy token is still the one stored in its Secret.
fn is_in_secret(token: &str, claims: &Claims, view: &View) -> bool {
    let name = claims.secret.as_ref().map_or("", |s| s.name.as_str());
    let Some(secret) = view.get(&Key::new("secrets", &claims.namespace, name)) else {
        return false;
    };
    let secret: Value = serde_json::from_slice(&secret.json()).unwrap_or_default();
    let kept = STANDARD.decode(secret["data"]["token"].as_str().unwrap_or(""));
    kept.is_ok_and(|kept| kept == token.as_bytes())
}

/// Whether the object's deletion time passed more than `CLOCK_SKEW_SECONDS` ago, so that only finalizers keep it.
fn is_long_gone(object: &Object, now: i64) -> bool {
    if !object.header.terminating {
        return false;
    }
    let value: Value = serde_json::from_slice(&object.json()).unwrap_or_default();
    let end = value["metadata"]["deletionTimestamp"].as_str().and_then(|t| t.parse().ok());
    end.is_none_or(|end: Timestamp| end.as_second() + CLOCK_SKEW_SECONDS < now)
}

fn identity(claims: &Claims) -> Identity {
    let mut extra = BTreeMap::new();
    let mut add = |key: &str, value: String| {
        if !value.is_empty() {
            extra.insert(format!("authentication.kubernetes.io/{key}"), vec![value]);
        }
    };
    if !claims.id.is_empty() {
        add("credential-id", format!("JTI={}", claims.id));
    }
    for (word, named) in [("pod", &claims.pod), ("node", &claims.node)] {
        if let Some(named) = named {
            add(&format!("{word}-name"), named.name.clone());
            add(&format!("{word}-uid"), named.uid.clone());
        }
    }
    let mut groups = service_account_groups(&claims.subject);
    groups.push(AUTHENTICATED.into());
    Identity {
        user: claims.subject.clone(),
        groups,
        uid: claims.account_uid.clone(),
        extra,
        ..Identity::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_round_trip_through_json() {
        let named = |name: &str| Some(ObjectRef { name: name.into(), uid: format!("{name}-uid") });
        let claims = Claims {
            issuer: "i".into(),
            subject: "system:serviceaccount:a:b".into(),
            audiences: vec!["x".into()],
            expires: Some(7),
            not_before: 3,
            id: "j".into(),
            namespace: "a".into(),
            account: "b".into(),
            account_uid: "u".into(),
            pod: named("p"),
            secret: None,
            node: named("n"),
        };
        assert_eq!(Claims::parse(&claims.to_value(3)), Some(claims.clone()));
        let extra = identity(&claims).extra;
        assert_eq!(extra["authentication.kubernetes.io/credential-id"], ["JTI=j"]);
        assert_eq!(extra["authentication.kubernetes.io/pod-uid"], ["p-uid"]);
        assert_eq!(extra["authentication.kubernetes.io/node-name"], ["n"]);
        let legacy = Claims {
            issuer: LEGACY_ISSUER.into(),
            subject: claims.subject.clone(),
            namespace: "a".into(),
            account: "b".into(),
            account_uid: "u".into(),
            secret: Some(ObjectRef { name: "s".into(), uid: String::new() }),
            ..Claims::default()
        };
        assert_eq!(Claims::parse(&legacy.to_value(0)), Some(legacy));
        let mut other = claims.to_value(3);
        other["sub"] = "system:serviceaccount:kube-system:b".into();
        assert_eq!(Claims::parse(&other), None, "the subject must be the account");
        let mut endless = claims.to_value(3);
        endless["exp"] = Value::Null;
        assert_eq!(Claims::parse(&endless), None);
    }
}
