//! kubectl's messages for connection errors, each with what to check.

use super::Http;
use crate::error::Error;
use rkube_client::chain;
use rkube_transport::{AlertDescription, Cause, CertificateError};

impl Http {
    /// A connection error that names the address that was tried and what to check.
    pub(super) fn unreachable(&self, error: &(dyn std::error::Error + 'static)) -> Error {
        let host = self.server.split("://").last().unwrap_or(&self.server);
        let tried = match self.servers.urls().len() {
            1 => self.server.clone(),
            several => format!("{} and {} other members", self.server, several - 1),
        };
        let tls =
            |problem: &str| format!("tls: failed to verify certificate: {problem}\nTried {tried}.");
        let text = match Cause::of(error) {
            Some(Cause::Refused) => {
                return Error::Unreachable(format!(
                    "The connection to the server {host} was refused - did you specify the right host or port?\nTried {tried}. {}",
                    self.advice
                ));
            }
            Some(Cause::Proxy(error)) => format!(
                "{error}\nTried {tried}. To connect without the proxy, add the host to NO_PROXY or remove proxy-url from the kubeconfig."
            ),
            Some(Cause::Certificate(error)) => tls(server_certificate_problem(error)),
            Some(Cause::Rejected(alert)) => tls(client_certificate_problem(alert)),
            Some(Cause::UnknownHost) => {
                let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
                format!("dial tcp: lookup {name}: no such host\nTried {tried}: is the name right?")
            }
            Some(Cause::PlainPeer) => {
                format!("{tried} does not speak TLS: is it http://, or the wrong port?")
            }
            Some(Cause::PingTimeout) => {
                format!(
                    "http2: client connection lost\nTried {tried}. The request was sent, and may have been executed."
                )
            }
            Some(Cause::TimedOut) => format!(
                "dial tcp {host}: i/o timeout\nTried {tried}: is the address right and the machine reachable?"
            ),
            None => {
                format!("{}\nTried {tried}: is the machine running and reachable?", chain(error))
            }
        };
        Error::Unreachable(format!("Unable to connect to the server: {text}"))
    }
}

/// Go's message for the error, and a hint.
fn server_certificate_problem(error: &CertificateError) -> &'static str {
    match error {
        CertificateError::UnknownIssuer => {
            "x509: certificate signed by unknown authority (the kubeconfig belongs to another cluster, or \
             the cluster was recreated)"
        }
        CertificateError::BadSignature => {
            "x509: certificate signed by unknown authority (the kubeconfig belongs to another cluster of the same name)"
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "x509: certificate has expired (check both clocks, renew the certificates)"
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "x509: certificate is not yet valid (check both clocks)"
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "x509: certificate is not valid for this name or address (see --tls-server-name)"
        }
        _ => "x509: the server's certificate is not acceptable",
    }
}

fn client_certificate_problem(alert: AlertDescription) -> &'static str {
    match alert {
        AlertDescription::CertificateRequired => {
            "the server requires a client certificate and the kubeconfig has none"
        }
        AlertDescription::UnknownCA => "the server does not trust the CA of the client certificate",
        AlertDescription::CertificateExpired => "the client certificate has expired",
        _ => "the server does not accept the client certificate",
    }
}
