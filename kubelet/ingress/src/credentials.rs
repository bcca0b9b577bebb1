//! Parses the Secrets for basic authentication and client certificate authentication.

use crate::passwords::Users;
use k8s_openapi::api::core::v1::Secret;
use rkube_api::ingress::htpasswd;
use rkube_transport::tls::Verifier;
use std::sync::Arc;

/// The content of a Secret for access control. A part that the Secret lacks is None.
#[derive(Debug)]
pub struct Credentials {
    pub(crate) user_file: Option<Users>,
    pub(crate) user_map: Option<Users>,
    pub(crate) authorities: Option<Arc<Verifier>>,
}

impl Credentials {
    /// Parses a Secret that contains users or `ca.crt`.
    pub fn new(secret: &Secret) -> Self {
        let key = |name: &str| secret.data.as_ref()?.get(name);
        let users = |is_map| htpasswd::users(secret, is_map).ok().map(Users::new);
        // Revocation lists are not supported, and ignoring one would admit revoked certificates.
        let bundle = if key("ca.crl").is_some() { None } else { key("ca.crt") };
        let authorities = bundle.and_then(|bundle| Verifier::from_pem(&bundle.0).ok());
        Credentials { user_file: users(false), user_map: users(true), authorities }
    }
}
