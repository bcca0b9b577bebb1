//! Joins a node to a cluster: the node presents a token and a certificate signing request, and receives its
//! certificate. The private key never leaves the node.

use crate::certificate::Certificate;
use crate::files::{Membership, NodeFiles};
use anyhow::{Result, bail, ensure};
use kube::config::{AuthInfo, Config};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use rkube_client::token::{Token, fetch_ca, join_error, post};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::net::IpAddr;
use std::time::SystemTime;

/// Joins the cluster and saves the response, unless this node has already joined. If the token belongs to a different
/// cluster and a server of that cluster responds, the node joins it: the old cluster may have been restored or
/// recreated.
pub async fn ensure_member(
    files: &NodeFiles,
    servers: &[String],
    token: Option<&str>,
    node_name: &str,
    addresses: &[IpAddr],
) -> Result<Membership> {
    let joined = files.membership()?;
    if let Some(membership) = joined {
        let certificate = Certificate::parse(&membership.certificate)?;
        let Some(token) = token.and_then(|token| token.parse::<Token>().ok()) else {
            ensure!(
                certificate.node == node_name,
                "this node has joined as {:?}; pass --token to join as {node_name:?}",
                certificate.node
            );
            return Ok(membership);
        };
        if certificate.node != node_name {
            return join(files, servers, &token, node_name, addresses).await;
        }
        if certificate.is_expired(SystemTime::now()) {
            // The token may have expired too. In that case keep the certificate, which can still be renewed.
            let again = join(files, servers, &token, node_name, addresses).await;
            return Ok(again.unwrap_or(membership));
        }
        if membership.is_of(&token.ca_hash) || !is_served(servers, &token).await {
            return Ok(membership);
        }
        tracing::warn!(
            "the token belongs to a different cluster than the one this node joined; joining the \
             token's cluster"
        );
        return join(files, servers, &token, node_name, addresses).await;
    }
    let Some(token) = token else {
        bail!(
            "this node has not joined a cluster yet: pass --token (create one on a server with `rkube token \
             create --role node`)"
        );
    };
    join(files, servers, &token.parse()?, node_name, addresses).await
}

/// Records the ID of a token that belongs to the node's cluster, for [`is_outdated`].
pub fn record_token(files: &NodeFiles, membership: &Membership, token: &str) -> Result<()> {
    match token.parse::<Token>() {
        Ok(token) if membership.is_of(&token.ca_hash) && !is_recorded(files, &token)? => {
            files.save_token_id(token.id())
        }
        _ => Ok(()),
    }
}

/// Whether a token pins a CA that the node's cluster has retired. Such a token would make the node trust anyone who has
/// that CA's key, for example a stolen member that is still in the node's server list.
pub fn is_outdated(files: &NodeFiles, token: &str) -> Result<bool> {
    let (Ok(token), Some(membership)) = (token.parse::<Token>(), files.membership()?) else {
        return Ok(false);
    };
    Ok(!membership.is_of(&token.ca_hash) && is_recorded(files, &token)?)
}

fn is_recorded(files: &NodeFiles, token: &Token) -> Result<bool> {
    Ok(files.token_id()?.as_deref() == Some(token.id()))
}

/// Whether one of the servers belongs to the token's cluster.
async fn is_served(servers: &[String], token: &Token) -> bool {
    for server in servers {
        match fetch_ca(server, token).await {
            Ok(_) => return true,
            Err(error) => {
                tracing::info!("cannot verify the token against the server's CA: {error:#}")
            }
        }
    }
    false
}

/// Joins the token's cluster through the first server that accepts this node.
pub async fn join(
    files: &NodeFiles,
    servers: &[String],
    token: &Token,
    node_name: &str,
    addresses: &[IpAddr],
) -> Result<Membership> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let csr = signing_request(&key)?;
    let mut result = Err(anyhow::anyhow!("no API server is configured"));
    for server in servers {
        let attempt = async {
            let ca = fetch_ca(server, token).await?;
            request(server, token, ca, node_name, addresses, &csr).await
        };
        result = attempt.await;
        match &result {
            Ok(_) => break,
            Err(error) => tracing::info!("{error:#}"),
        }
    }
    let membership = result?;
    files.save(&key.serialize_pem(), &membership)?;
    Ok(membership)
}

/// Creates a CSR that only proves possession of the key. The server decides the certificate's content.
pub fn signing_request(key: &KeyPair) -> Result<String> {
    Ok(rcgen::CertificateParams::default().serialize_request(key)?.pem()?)
}

async fn request(
    server: &str,
    token: &Token,
    ca: Vec<u8>,
    node_name: &str,
    addresses: &[IpAddr],
    csr: &str,
) -> Result<Membership> {
    let body = serde_json::json!({"nodeName": node_name, "addresses": addresses, "csr": csr});
    let response = post(server, token, ca, "/rkube/v1/join", &body).await;
    let context = format!("failed to join the cluster at {server} as {node_name}");
    response.map_err(|error| join_error(error, context, "rkube token create"))
}

/// The node's client configuration, with a placeholder for the server URL.
pub fn node_config(files: &NodeFiles, membership: &Membership) -> Result<Config> {
    use base64::Engine as _;
    let encode = |text: &str| base64::engine::general_purpose::STANDARD.encode(text);
    let mut config = Config::new(http::Uri::from_static("https://kubernetes"));
    let cas = CertificateDer::pem_slice_iter(membership.ca.as_bytes())
        .map(|ca| ca.map(|der| der.to_vec()))
        .collect::<Result<_, _>>()
        .map_err(|e| anyhow::anyhow!("failed to parse the cluster's CA certificate: {e:?}"))?;
    config.root_cert = Some(cas);
    config.auth_info = AuthInfo {
        client_certificate_data: Some(encode(&membership.certificate)),
        client_key_data: Some(encode(&files.read_key()?).into()),
        ..AuthInfo::default()
    };
    Ok(config)
}
