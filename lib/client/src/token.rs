//! Join tokens, which authenticate a joining node or member and pin the cluster's CA.
//!
//! A token is `<id>.<secret>:sha256:<hash>`, where the hash is that of the cluster's CA certificate. The joining side
//! fetches the CA without verifying the server, checks the hash, and from then on trusts only that CA.

use crate::{Protocol, Route};
use anyhow::{Context, Result, ensure};
use kube::config::{AuthInfo, Config};
use rkube_api::authority::ca_hash;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// Short, because there may be another server to try.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A parsed join token.
pub struct Token {
    /// `<id>.<secret>`, the bearer token that is sent to the server.
    pub bearer: String,
    /// Lower-case hex of the SHA-256 of the CA certificate's DER.
    pub ca_hash: String,
}

impl Token {
    /// The public part of the token.
    pub fn id(&self) -> &str {
        self.bearer.split_once('.').map_or("", |(id, _)| id)
    }
}

impl std::str::FromStr for Token {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let form = "a token has the form <id>.<secret>:sha256:<hash>; see `rkube token create`";
        let (bearer, hash) = text.trim().split_once(":sha256:").context(form)?;
        ensure!(bearer.contains('.') && hash.len() == 64, form);
        Ok(Token { bearer: bearer.into(), ca_hash: hash.to_lowercase() })
    }
}

/// A cluster's CA, which identifies the cluster to a node.
pub struct Authority {
    /// The certificate in DER.
    pub der: Vec<u8>,
    /// The SHA-256 of the certificate in lower-case hex, as in tokens.
    pub hash: String,
}

impl Authority {
    /// Parses a PEM certificate.
    pub fn parse(pem: &str) -> Result<Self> {
        let der = CertificateDer::from_pem_slice(pem.as_bytes())
            .map_err(|e| anyhow::anyhow!("failed to parse the CA certificate: {e:?}"))?;
        let hash = ca_hash(&der);
        Ok(Authority { der: der.to_vec(), hash })
    }

    /// Fetches the CA that a server claims to have, without verification.
    pub async fn claimed_by(server: &str) -> Result<Self> {
        let mut config = config(server)?;
        config.accept_invalid_certs = true;
        let request = http::Request::get("/rkube/v1/ca").body(Vec::new())?;
        let pem = crate::connect(config, Route::Internal, Protocol::Http1)?
            .request_text(request)
            .await
            .with_context(|| format!("failed to fetch the certificate authority from {server}"))?;
        Self::parse(&pem).with_context(|| format!("invalid response from {server}"))
    }
}

fn config(server: &str) -> Result<Config> {
    let mut config = Config::new(https_url(server)?);
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    config.default_retry = false;
    Ok(config)
}

/// Parses the URL of an API server. It must be HTTPS, because tokens and keys are sent to it.
pub fn https_url(server: &str) -> Result<http::Uri> {
    let url: http::Uri = server
        .parse()
        .with_context(|| format!("{server:?} is not a valid URL; expected https://HOST:6443"))?;
    ensure!(
        url.scheme_str() == Some("https") && url.host().is_some_and(|host| !host.is_empty()),
        "{server:?}: the URL of an API server has the form https://HOST:6443"
    );
    Ok(url)
}

/// Fetches the CA from an unverified server, and checks it against the token's hash.
pub async fn fetch_ca(server: &str, token: &Token) -> Result<Vec<u8>> {
    let Authority { der, hash } = Authority::claimed_by(server).await?;
    ensure!(
        hash == token.ca_hash,
        "{server} has a different certificate authority ({hash}) than the token pins ({}); check the \
         server's address",
        token.ca_hash
    );
    Ok(der)
}

/// Explains a failed join to the user. `context` describes the failure, and `create_command` is the command that
/// creates a new token.
pub fn join_error(error: anyhow::Error, context: String, create_command: &str) -> anyhow::Error {
    match error.downcast_ref::<kube::Error>() {
        Some(kube::Error::Api(status)) if status.code == 401 => {
            anyhow::anyhow!(
                "{context}: the join token is invalid or has expired; create a new one with `{create_command}`"
            )
        }
        Some(kube::Error::Api(status)) => anyhow::anyhow!("{context}: {}", status.message),
        _ => error.context(context),
    }
}

/// Sends a POST request with the token to a server whose certificate is verified against `ca`.
pub async fn post<T: DeserializeOwned>(
    server: &str,
    token: &Token,
    ca: Vec<u8>,
    path: &str,
    body: &impl Serialize,
) -> Result<T> {
    let mut config = config(server)?;
    config.root_cert = Some(vec![ca]);
    config.auth_info = AuthInfo { token: Some(token.bearer.clone().into()), ..AuthInfo::default() };
    let request = http::Request::post(path)
        .header("content-type", "application/json")
        .body(serde_json::to_vec(body)?)?;
    Ok(crate::connect(config, Route::Internal, Protocol::Http1)?.request(request).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_without_hash_is_rejected() {
        assert!("abcdef.0123".parse::<Token>().is_err());
        assert!("abcdef:sha256:00".parse::<Token>().is_err());
        let hash = "0A".repeat(32);
        let token: Token = format!("abcdef.0123:sha256:{hash}\n").parse().unwrap();
        assert_eq!(token.bearer, "abcdef.0123");
        assert_eq!(token.ca_hash, hash.to_lowercase());
    }

    #[test]
    fn server_url_must_be_https() {
        for bad in ["http://h:6443", "h:6443", "h", "", "https://", "ftp://h", "a b"] {
            let error = config(bad).err().unwrap_or_else(|| panic!("{bad}")).to_string();
            assert!(error.contains("https://HOST:6443"), "{bad}: {error}");
        }
        assert!(config("https://h:6443").is_ok());
    }
}
