//! TLS certificates, selected by the server name that the client sends (SNI).

use crate::credentials::Credentials;
use crate::listeners::Socket;
use crate::routing::Shared;
use k8s_openapi::api::core::v1::Secret;
use rkube_api::gateway::{Name, hostname::Specificity};
use rkube_api::tls_secret;
use rkube_transport::crypto;
use rkube_transport::tls::{self, AnyClient, Insecure};
use rustls::client::verify_server_name;
use rustls::pki_types::ServerName;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoClientAuth, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, Error, ServerConfig};
use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

/// The ALPN protocols, in order of preference.
const ALPN_PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// A certificate with its key.
#[derive(Clone, Debug)]
pub struct Certificate(Arc<CertifiedKey>);

impl Certificate {
    /// Loads a Secret of the type `kubernetes.io/tls`. The error describes what is wrong with it.
    pub fn new(secret: &Secret) -> Result<Self, String> {
        tls_secret::read(secret, &crypto::provider()).map(Arc::new).map(Certificate)
    }

    /// An untrusted fallback certificate, for hosts that have none yet.
    ///
    /// # Errors
    ///
    /// Fails if no random key can be generated.
    pub fn self_signed() -> Result<Self, String> {
        let names = vec!["ingress.invalid".to_owned()];
        let made = rcgen::generate_simple_self_signed(names).map_err(|error| error.to_string())?;
        let chain = made.cert.pem();
        let key = made.signing_key.serialize_pem();
        tls_secret::from_pem(chain.as_bytes(), key.as_bytes(), &crypto::provider())
            .map(Arc::new)
            .map(Certificate)
    }

    /// Whether the certificate is valid for the requested name and has a key type that the client supports.
    fn suits(&self, hello: &ClientHello<'_>) -> bool {
        let name = hello.server_name().and_then(|name| ServerName::try_from(name).ok());
        let parsed = self.0.end_entity_cert().and_then(ParsedCertificate::try_from).ok();
        parsed.zip(name).is_some_and(|(parsed, name)| verify_server_name(&parsed, &name).is_ok())
            && self.0.key.choose_scheme(hello.signature_schemes()).is_some()
    }
}

/// The certificates and credentials that the proxy uses.
#[derive(Debug, Default)]
pub struct Certificates {
    /// By Ingress host; the empty host applies to all others.
    pub hosts: HashMap<String, Certificate>,
    /// By Secret, for Gateway listeners.
    pub secrets: HashMap<Name, Certificate>,
    /// The Secrets for access control.
    pub credentials: HashMap<Name, Arc<Credentials>>,
}

impl Certificates {
    pub(crate) fn of_host(&self, host: &str) -> Option<(Specificity, &Certificate)> {
        let get = |name: &str, specificity| Some((specificity, self.hosts.get(name)?));
        let wildcard = || {
            let (_, domain) = host.split_once('.')?;
            get(&format!("*.{domain}"), Specificity::Wildcard(domain.len()))
        };
        let exact = if host.is_empty() { None } else { get(host, Specificity::Exact) };
        exact.or_else(wildcard).or_else(|| get("", Specificity::Any))
    }

    /// The first of a listener's certificates that suits the client, or else its first.
    pub(crate) fn best_of(
        &self,
        secrets: &[Name],
        hello: &ClientHello<'_>,
    ) -> Option<&Certificate> {
        let mut all = secrets.iter().filter_map(|name| self.secrets.get(name));
        all.clone().find(|one| secrets.len() == 1 || one.suits(hello)).or_else(|| all.next())
    }
}

/// Resolves certificates from the current routing. Established connections keep theirs.
struct CertificateResolver(Shared, Socket);

impl fmt::Debug for CertificateResolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Newest")
    }
}

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.read().certificate(self.1, &hello)?.0.clone())
    }
}

/// The TLS configurations of a port. Each has its own session tickets, so a session without a client certificate
/// cannot be resumed for a host that requests one.
pub struct ServerConfigs {
    pub plain: Arc<ServerConfig>,
    pub with_client_auth: Arc<ServerConfig>,
}

impl ServerConfigs {
    pub fn new(routing: &Shared, socket: Socket) -> Result<Self, Error> {
        let build = |verifier: Arc<dyn ClientCertVerifier>| -> Result<_, Error> {
            let mut config = tls::server(verifier)
                .with_cert_resolver(Arc::new(CertificateResolver(routing.clone(), socket)));
            config.alpn_protocols = ALPN_PROTOCOLS.map(<[u8]>::to_vec).to_vec();
            config.ticketer = crypto::ticketer()?;
            Ok(Arc::new(config))
        };
        Ok(ServerConfigs {
            plain: build(Arc::new(NoClientAuth))?,
            with_client_auth: build(Arc::new(AnyClient))?,
        })
    }
}

/// The client configuration for TLS endpoints. Their certificates are not verified: pods have IPs and no names, and the
/// cluster network establishes their identity.
pub fn for_endpoints() -> Arc<ClientConfig> {
    Arc::new(tls::client(Arc::new(Insecure)).with_no_client_auth())
}
