//! Obtains the serving certificate with which a simulated node authenticates to the API server. The simulator approves
//! the request itself, because no controller approves serving certificates.

use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{
    CertificateSigningRequest as Request, CertificateSigningRequestSpec as Spec,
};
use kube::api::{Api, ObjectMeta, Patch, PatchParams, PostParams};
use kube::{Client, ResourceExt};
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, PKCS_ECDSA_P256_SHA256};
use rkube_runtime::ListWatch;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::json;
use std::error::Error;
use std::sync::Arc;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// The TLS configuration of a node, with a certificate newly issued by the cluster.
pub async fn obtain(client: &Client, node: &str) -> Result<Arc<ServerConfig>> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::new([node.to_owned()])?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
    params.distinguished_name.push(DnType::CommonName, format!("system:node:{node}"));
    let request = params.serialize_request(&key)?.pem()?;
    let certificate = sign(client, node, request).await?;
    let chain: std::result::Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(&certificate).collect();
    let key = PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes())?;
    let provider = rkube_transport::crypto::provider();
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain?, key)?;
    Ok(Arc::new(config))
}

async fn sign(client: &Client, node: &str, request: String) -> Result<Vec<u8>> {
    let requests: Api<Request> = Api::all(client.clone());
    let spec = Spec {
        request: ByteString(request.into_bytes()),
        signer_name: "kubernetes.io/kubelet-serving".into(),
        usages: Some(vec!["digital signature".into(), "server auth".into()]),
        ..Spec::default()
    };
    let metadata = ObjectMeta { generate_name: Some(format!("{node}-")), ..ObjectMeta::default() };
    let request = Request { metadata, spec, status: None };
    let name = requests.create(&PostParams::default(), &request).await?.name_any();
    let approved = json!({"status": {"conditions": [{
        "type": "Approved", "status": "True", "reason": "Simulated", "message": "a simulated node",
    }]}});
    requests.patch_approval(&name, &PatchParams::default(), &Patch::Merge(approved)).await?;
    let mut changes = ListWatch::new(requests).fields(&format!("metadata.name={name}"));
    loop {
        for request in changes.next().await.applied()? {
            let status = request.status.unwrap_or_default();
            if let Some(certificate) = status.certificate {
                return Ok(certificate.0);
            }
            let mut conditions = status.conditions.into_iter().flatten();
            if let Some(end) = conditions.find(|c| matches!(c.type_.as_str(), "Denied" | "Failed"))
            {
                return Err(format!(
                    "CertificateSigningRequest {name} was denied or failed: {}",
                    end.message.unwrap_or_default()
                )
                .into());
            }
        }
    }
}
