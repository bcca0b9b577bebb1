//! Renews a node's certificate for the key of its previous one.
//!
//! The request authenticates itself by being signed with that key, because a machine that was switched off for a year
//! has no valid certificate to connect with. The Node object must list the key, and only a client with a valid
//! certificate can write that. So the expired certificate of a deleted or replaced machine is useless.

use crate::core::Core;
use crate::http::body::{self, Body, RequestBody};
use crate::http::negotiate::PLAIN;
use crate::http::response;
use crate::identity::{Identity, unauthorized};
use crate::membership::node_claims::{self, Claim};
use crate::pki::certificate_names::names_of;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{Request, Response, StatusCode};
use rcgen::{CertificateSigningRequestParams, PublicKeyData};
use rkube_api::authority::NODE_KEY;
use rkube_api::{ApiError, Reason};
use rkube_store::Key;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::Deserialize;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::time::SystemTime;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The path of the renewal endpoint.
pub const PATH: &str = "/rkube/v1/renew";

#[derive(Deserialize)]
struct Renewal {
    certificate: String,
    csr: String,
    addresses: Vec<IpAddr>,
}

/// The identity in a node's previous certificate.
struct Holder {
    name: String,
    names: Vec<String>,
    key: String,
}

/// Handles `POST /rkube/v1/renew`.
pub async fn handle(api: &Core, request: Request<RequestBody>) -> Response<Body> {
    match renew(api, request).await {
        Ok(body) => response::json(StatusCode::CREATED, &body),
        Err(error) => response::error(&error, PLAIN),
    }
}

async fn renew(api: &Core, request: Request<RequestBody>) -> Result<Value, ApiError> {
    let body = body::read(request.into_body()).await?;
    let mut renewal: Renewal = serde_json::from_slice(&body)
        .map_err(|e| ApiError::bad_request(format!("failed to decode the renewal request: {e}")))?;
    let Holder { name, names, key } =
        holder(&renewal, &api.pki().bundle()).ok_or_else(unauthorized)?;
    let view = api.storage.fresh_view().await?;
    api.settings.check_node(&name)?;
    let node = view.get(&Key::new("nodes", "", &name));
    let node: Value = node.and_then(|o| serde_json::from_slice(&o.json()).ok()).unwrap_or_default();
    if node["metadata"]["annotations"][NODE_KEY] != key {
        let why = format!(
            "node {name:?} is not registered with this key; rejoin it with a token from `rkube token create \
             --node {name}`"
        );
        return Err(ApiError::new(Reason::Forbidden, why));
    }
    // Keep at most one address per IP family, and drop any that may belong to another machine. Members verify a node by
    // its name, so the node still works without them.
    renewal.addresses.truncate(2);
    renewal.addresses.retain(|address| {
        let claim = Claim { name: &name, addresses: &[*address] };
        names.contains(&address.to_string())
            || node_claims::check_services(claim, &api.config)
                .and_then(|()| {
                    node_claims::check_members(claim, &api.config, &api.storage.members())
                })
                .and_then(|()| node_claims::check_addresses(claim, &view))
                .is_ok()
    });
    tracing::info!(node = name, "renewed node certificate");
    let pki = api.pki();
    let certificate = pki.sign_node(&renewal.csr, &name, &renewal.addresses, SystemTime::now());
    Ok(json!({"certificate": certificate.map_err(ApiError::internal)?, "ca": pki.bundle()}))
}

/// The requesting node, if the certificate was issued by a join (even if it has expired) and the request is signed by
/// its key.
fn holder(renewal: &Renewal, bundle: &str) -> Option<Holder> {
    let last = CertificateDer::from_pem_slice(renewal.certificate.as_bytes()).ok()?;
    let name = Identity::from_certificate(&last)?.node_name()?.to_owned();
    let (_, last) = X509Certificate::from_der(&last).ok()?;
    CertificateDer::pem_slice_iter(bundle.as_bytes()).find_map(|ca| {
        let ca = ca.ok()?;
        last.verify_signature(Some(X509Certificate::from_der(&ca).ok()?.1.public_key())).ok()
    })?;
    // Only a join issues certificates with both usages; no CertificateSigningRequest signer does.
    let uses = last.extended_key_usage().ok()??.value;
    let request = CertificateSigningRequestParams::from_pem(&renewal.csr).ok()?;
    let key = last.public_key().subject_public_key.as_ref();
    (uses.client_auth && uses.server_auth && request.public_key.der_bytes() == key)
        .then(|| Holder { name, names: names_of(&last), key: STANDARD.encode(key) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ApiServerConfig;
    use crate::pki::Pki;
    use rcgen::{CertificateParams, KeyPair};

    #[test]
    fn renewal_requires_the_key_of_a_join_certificate() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let now = SystemTime::now();
        let [own, other] =
            [0, 1].map(|i| Pki::open(&ApiServerConfig::new(dirs[i].path()), now).unwrap());
        let request = |key: KeyPair| {
            CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap()
        };
        let [csr, of_another] =
            [(); 2].map(|()| request(crate::pki::private_key::generate().unwrap()));
        let who = |certificate: &str, csr: &str| {
            let renewal =
                Renewal { certificate: certificate.into(), csr: csr.into(), addresses: Vec::new() };
            holder(&renewal, own.ca_pem()).map(|holder| holder.name)
        };
        let joined = own.sign_node(&csr, "n", &[], now).unwrap();
        assert_eq!(who(&joined, &csr).as_deref(), Some("n"));
        assert_eq!(who(&joined, &of_another), None);
        assert_eq!(who(&other.sign_node(&csr, "n", &[], now).unwrap(), &csr), None);
        let client = own.issue_client("system:node:n", Some("system:nodes"), now).unwrap();
        assert_eq!(
            who(&client.certificate, &request(KeyPair::from_pem(&client.key).unwrap())),
            None
        );
    }
}
