//! The identity in the certificate at the other end of a TLS connection.

use rustls::CommonState;
use x509_parser::prelude::{AttributeTypeAndValue, FromDer, X509Certificate};

const MASTERS_GROUP: &str = "system:masters";

/// The client's identity; empty if it presented no certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Caller {
    pub user: String,
    pub groups: Vec<String>,
}

impl Caller {
    /// The identity in the peer's certificate.
    pub fn of(connection: &CommonState) -> Self {
        let certificate = connection.peer_certificates().and_then(|list| list.first());
        let parsed = certificate.and_then(|der| X509Certificate::from_der(der).ok());
        let Some((_, parsed)) = parsed else { return Self::default() };
        let text = |name: &AttributeTypeAndValue<'_>| name.as_str().map(str::to_owned).ok();
        let subject = parsed.subject();
        Self {
            user: subject.iter_common_name().find_map(text).unwrap_or_default(),
            groups: subject.iter_organization().filter_map(text).collect(),
        }
    }

    /// Whether the caller is authenticated.
    pub fn is_authenticated(&self) -> bool {
        !self.user.is_empty()
    }

    /// The caller's name, if it is a node.
    pub fn node(&self) -> Option<&str> {
        rkube_api::authority::node_name(&self.user, &self.groups)
    }

    /// Whether the caller is in `system:masters`, which may do everything.
    pub fn is_master(&self) -> bool {
        self.groups.iter().any(|group| group == MASTERS_GROUP)
    }
}
