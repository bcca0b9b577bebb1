//! The signers of CertificateSigningRequests, and the contents of ClusterTrustBundles.
//!
//! A certificate is an identity, so the rules are strict: `request` parses the request, `rules` decides
//! whether a signer may sign it, `sign` issues the certificate, and `due` does so for approved requests.

pub mod bundle;
pub mod due;
pub mod request;
pub mod rules;
pub mod sign;
pub mod state;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use request::Request;
use serde_json::Value;

/// The plural name of the resource.
pub const PLURAL: &str = "certificatesigningrequests";
/// The signer of client certificates for users.
pub const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";
/// The signer of kubelet client certificates.
pub const KUBELET_CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client-kubelet";
const KUBELET_SERVING_SIGNER: &str = "kubernetes.io/kubelet-serving";
const LEGACY_SIGNER: &str = "kubernetes.io/legacy-unknown";

/// Parses the PKCS #10 request in a CertificateSigningRequest.
pub fn parse(csr: &Value) -> Result<Request, String> {
    let text = csr["spec"]["request"].as_str().unwrap_or("");
    Request::parse(&STANDARD.decode(text).map_err(|e| e.to_string())?)
}

/// The request's `signerName`.
pub fn signer(csr: &Value) -> &str {
    csr["spec"]["signerName"].as_str().unwrap_or("")
}
