//! The identity of the client that makes a request.
//!
//! In a client certificate, the common name is the user and the organizations are the groups. The chain is verified
//! once per connection (see `tls`), and its expiry is checked on every request. A client without a certificate may
//! present a bearer token: a service account token (see `service_account`), a bootstrap token, or a token of an
//! external authenticator (see `users`).

use jiff::Timestamp;
use rkube_api::authority::{NODE_PREFIX, node_name};
use rkube_api::{ApiError, Reason};
use rustls::pki_types::UnixTime;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use x509_parser::prelude::{FromDer, X509Certificate};

/// A request extension with the client's address.
#[derive(Clone, Copy, Debug)]
pub struct Peer(pub SocketAddr);

/// The group whose members may do everything.
pub const MASTERS: &str = "system:masters";
pub use rkube_api::authority::NODES;

/// The group of all authenticated users.
pub const AUTHENTICATED: &str = "system:authenticated";
/// The group of anonymous requests.
pub const UNAUTHENTICATED: &str = "system:unauthenticated";
/// The user name of anonymous requests.
pub const ANONYMOUS: &str = "system:anonymous";

/// A user and its groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The user name, such as `kubernetes-admin`, `system:node:n1` or `system:anonymous`.
    pub user: String,
    /// The user's groups, such as `system:masters`.
    pub groups: Vec<String>,
    /// The UID, if the user has one (as service accounts do); otherwise empty.
    pub uid: String,
    /// Extra attributes, such as the pod that a token is bound to.
    pub extra: BTreeMap<String, Vec<String>>,
    /// The authenticated user who impersonates this one; otherwise empty.
    pub impersonator: String,
}

/// The user that a service account authenticates as.
pub fn service_account_user(namespace: &str, name: &str) -> String {
    format!("system:serviceaccount:{namespace}:{name}")
}

/// The implicit groups of a service account user; empty for other users.
pub fn service_account_groups(user: &str) -> Vec<String> {
    let parts = user.strip_prefix("system:serviceaccount:").and_then(|p| p.split_once(':'));
    parts.map_or_else(Vec::new, |(namespace, _)| {
        vec!["system:serviceaccounts".into(), format!("system:serviceaccounts:{namespace}")]
    })
}

impl Identity {
    /// The identity of a client without credentials.
    pub fn anonymous() -> Self {
        Identity {
            user: ANONYMOUS.into(),
            groups: vec![UNAUTHENTICATED.into()],
            ..Identity::default()
        }
    }

    /// The identity of a client with invalid credentials. Unlike the anonymous user, it is in no group.
    pub fn rejected() -> Self {
        Identity::default()
    }

    /// An authenticated user in the given groups and in `system:authenticated`.
    pub fn new(user: impl Into<String>, groups: impl IntoIterator<Item = String>) -> Self {
        let mut groups: Vec<String> = groups.into_iter().collect();
        groups.push(AUTHENTICATED.into());
        Identity { user: user.into(), groups, ..Identity::default() }
    }

    /// Returns the identity of a control plane component in this process.
    pub fn component(name: &str) -> Self {
        Identity::new(name, [MASTERS.to_owned()])
    }

    /// Returns the identity of a node.
    pub fn node(name: &str) -> Self {
        Identity::new(format!("{NODE_PREFIX}{name}"), [NODES.to_owned()])
    }

    /// Reads the identity from a verified DER certificate. Returns `None` if it has no common name.
    pub fn from_certificate(der: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let subject = certificate.subject();
        let user = subject.iter_common_name().next()?.as_str().ok()?.to_owned();
        let groups = subject.iter_organization().filter_map(|o| o.as_str().ok()).map(str::to_owned);
        Some(Identity::new(user, groups.collect::<Vec<_>>()))
    }

    /// Converts the identity to the API's `UserInfo`.
    pub fn user_info(&self) -> Value {
        let mut info = json!({"username": self.user, "groups": self.groups});
        if !self.uid.is_empty() {
            info["uid"] = self.uid.as_str().into();
        }
        if !self.extra.is_empty() {
            info["extra"] = json!(self.extra);
        }
        info
    }

    pub fn is_authenticated(&self) -> bool {
        self.is_in(AUTHENTICATED)
    }

    /// Whether all requests of this identity get 401.
    pub fn is_rejected(&self) -> bool {
        self.groups.is_empty()
    }

    /// Whether the user is a member of `group`.
    pub fn is_in(&self, group: &str) -> bool {
        self.groups.iter().any(|g| g == group)
    }

    /// Returns the node name if the user is a node.
    pub fn node_name(&self) -> Option<&str> {
        node_name(&self.user, &self.groups)
    }
}

/// The result of authenticating a connection's client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// The identity in the certificate, or anonymous.
    Known {
        identity: Identity,
        /// The last second of the certificate's validity; None without a certificate.
        until: Option<UnixTime>,
    },
    /// The certificate was rejected for this reason.
    Rejected(String),
}

impl Caller {
    /// A client without a certificate, or with one that has no common name.
    pub fn anonymous() -> Self {
        Caller::Known { identity: Identity::anonymous(), until: None }
    }

    /// Returns the node name if the caller is a node.
    pub fn node(&self) -> Option<&str> {
        match self {
            Caller::Known { identity, .. } => identity.node_name(),
            Caller::Rejected(_) => None,
        }
    }

    /// The identity for a request at `now`.
    ///
    /// # Errors
    ///
    /// If the certificate was rejected or has expired.
    pub fn at(&self, now: UnixTime) -> Result<&Identity, Cow<'_, str>> {
        match self {
            Caller::Known { identity, until: Some(until) } if *until < now => {
                let end = i64::try_from(until.as_secs()).ok();
                let end = end.and_then(|s| Timestamp::from_second(s).ok()).unwrap_or_default();
                let user = &identity.user;
                Err(Cow::Owned(format!("the certificate of {user:?} expired at {end}")))
            }
            Caller::Known { identity, .. } => Ok(identity),
            Caller::Rejected(why) => Err(Cow::Borrowed(why)),
        }
    }
}

/// 401 with upstream's message.
pub fn unauthorized() -> ApiError {
    ApiError::new(Reason::Unauthorized, "Unauthorized")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn caller_is_authenticated_until_its_certificate_expires() {
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let jane = Identity::new("jane", []);
        let known = Caller::Known { identity: jane.clone(), until: Some(at(100)) };
        assert_eq!(known.at(at(100)), Ok(&jane));
        let why = "the certificate of \"jane\" expired at 1970-01-01T00:01:40Z";
        assert_eq!(known.at(at(101)), Err(why.into()));
        assert_eq!(Caller::anonymous().at(at(u64::MAX)), Ok(&Identity::anonymous()));
        assert_eq!(Caller::Rejected("forged".into()).at(at(0)), Err("forged".into()));
    }

    #[test]
    fn only_the_rejected_identity_counts_as_rejected() {
        assert!(Identity::rejected().is_rejected());
        assert!(!Identity::rejected().is_authenticated());
        for identity in [Identity::anonymous(), Identity::new("", []), Identity::node("n")] {
            assert!(!identity.is_rejected(), "{identity:?}");
        }
    }
}
