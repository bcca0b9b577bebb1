//! The signing operations that need the cluster's keys, as an interface for controllers that do not hold the keys.

use crate::ApiError;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::pin::Pin;

/// The ConfigMap in every namespace with the CA bundle that pods use to verify the API server.
pub const ROOT_CA: &str = "kube-root-ca.crt";

/// The annotation that lists CA hashes, in the format of join tokens: comma-separated, the signing CA first. On the
/// Service `kubernetes` it lists the cluster's CAs after a rotation; on a Node, the CAs that the node trusts.
pub const CA_HASHES: &str = "rkube.dev/ca-hashes";

/// The Node annotation that holds the node's public key.
pub const NODE_KEY: &str = "rkube.dev/public-key";

/// The group of all nodes.
pub const NODES: &str = "system:nodes";
/// Precedes a node's name in its user name.
pub const NODE_PREFIX: &str = "system:node:";

/// The name of the node that a user is, if it is one.
pub fn node_name<'a>(user: &'a str, groups: &[String]) -> Option<&'a str> {
    let name = user.strip_prefix(NODE_PREFIX)?;
    let is_in_nodes_group = groups.iter().any(|group| group == NODES);
    is_in_nodes_group.then_some(name)
}

/// The hex SHA-256 of a certificate's DER encoding. Join tokens pin this hash.
pub fn ca_hash(der: &[u8]) -> String {
    crate::hex(&Sha256::digest(der))
}

/// The value of [`CA_HASHES`] for a PEM bundle.
pub fn ca_hashes(bundle: &str) -> String {
    let all = CertificateDer::pem_slice_iter(bundle.as_bytes()).map_while(Result::ok);
    all.map(|der| ca_hash(&der)).collect::<Vec<_>>().join(",")
}

/// Builds the [`ROOT_CA`] ConfigMap for a PEM certificate.
pub fn root_ca(certificate: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": ROOT_CA, "annotations": {
            "kubernetes.io/description": "Contains a CA bundle that can be used to verify the kube-apiserver when using internal endpoints such as the internal service IP or kubernetes.default.svc."}},
        "data": {"ca.crt": certificate},
    })
}

/// The service account that a token is issued for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

/// The next action for a CertificateSigningRequest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CsrAction {
    /// No action, or the request is for another signer or approver.
    Nothing,
    /// Approve the request if the requester may create this subresource of `certificatesigningrequests`.
    ApproveIf(&'static str),
    /// Issue the certificate.
    Sign,
    /// Mark the request as failed, with this message.
    Fail(String),
}

/// Operations that need the cluster's keys.
pub trait Authority: Send + Sync {
    /// The PEM bundle that clients use to verify the API server.
    fn certificate(&self) -> String;

    /// Resolves at the first key change after this call.
    fn changed(&self) -> Pin<Box<dyn Future<Output = ()> + Send>>;

    /// Whether the token was signed with the current signing key.
    fn is_current(&self, token: &str) -> bool;

    /// Issues a non-expiring token that is valid while the account and this Secret in its namespace exist.
    ///
    /// # Errors
    /// If signing fails.
    fn token(&self, account: &Account, secret: &str) -> Result<String, ApiError>;

    /// Decides the next action for a CertificateSigningRequest.
    fn next_action(&self, request: &Value) -> CsrAction;

    /// Issues the requested certificate, as PEM.
    ///
    /// # Errors
    /// If the certificate cannot be issued.
    fn sign(&self, request: &Value) -> Result<String, ApiError>;
}
