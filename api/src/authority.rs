//! What only the holder of the cluster's keys can do, for controllers that don't hold them.

use crate::ApiError;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::pin::Pin;

/// The ConfigMap by which pods of every namespace know the API server.
pub const ROOT_CA: &str = "kube-root-ca.crt";

/// The annotation of the Service `kubernetes` that names the CAs once they were rotated, and of a Node that names
/// those it believes: their hashes as in join tokens, parted by commas, that of the one that signs first.
pub const CA_HASHES: &str = "rkube.dev/ca-hashes";

/// The annotation in which a node names its public key.
pub const NODE_KEY: &str = "rkube.dev/public-key";

/// SHA-256 of a certificate's DER, in hexadecimal: what a join token pins.
pub fn ca_hash(der: &[u8]) -> String {
    Sha256::digest(der).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// What [`CA_HASHES`] says of these certificates in PEM.
pub fn ca_hashes(bundle: &str) -> String {
    let all = CertificateDer::pem_slice_iter(bundle.as_bytes()).map_while(Result::ok);
    all.map(|der| ca_hash(&der)).collect::<Vec<_>>().join(",")
}

/// What [`ROOT_CA`] is made as, with the certificate in PEM.
pub fn root_ca(certificate: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": ROOT_CA, "annotations": {
            "kubernetes.io/description": "Contains a CA bundle that can be used to verify the kube-apiserver when using internal endpoints such as the internal service IP or kubernetes.default.svc."}},
        "data": {"ca.crt": certificate},
    })
}

/// A service account that a token is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its uid.
    pub uid: String,
}

/// What has to be done about a request for a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Due {
    /// Nothing, or nothing by us.
    Nothing,
    /// Approve it if who asks may create this subresource of requests.
    ApproveIf(&'static str),
    /// Sign it.
    Sign,
    /// Say why it can't be signed.
    Fail(String),
}

/// The cluster's keys.
pub trait Authority: Send + Sync {
    /// The certificates by which everybody knows the API server, PEM.
    fn certificate(&self) -> String;

    /// Ends at the first change of the keys after this call.
    fn changed(&self) -> Pin<Box<dyn Future<Output = ()> + Send>>;

    /// Whether this is a token of the key that signs now.
    fn is_current(&self, token: &str) -> bool;

    /// A token without an end, good as long as its account and this Secret of the account's namespace.
    ///
    /// # Errors
    /// If it can't be signed.
    fn token(&self, account: &Account, secret: &str) -> Result<String, ApiError>;

    /// What has to be done about a request.
    fn look(&self, request: &Value) -> Due;

    /// The certificate that a request asks for, PEM.
    ///
    /// # Errors
    /// If it can't be made.
    fn sign(&self, request: &Value) -> Result<String, ApiError>;
}
