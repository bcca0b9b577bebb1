//! Classifies the error of a connection, however deeply hyper and its clients have wrapped it.

use crate::proxy::{ProxyError, ResolveError};
use rustls::{AlertDescription, CertificateError};
use std::error::Error;
use std::io::{self, ErrorKind};

/// The alerts with which a server rejects a client's certificate.
const REJECTIONS: [AlertDescription; 5] = [
    AlertDescription::CertificateExpired,
    AlertDescription::CertificateRequired,
    AlertDescription::CertificateUnknown,
    AlertDescription::DecryptError,
    AlertDescription::UnknownCA,
];

/// Why a connection failed.
#[derive(Debug)]
pub enum Cause<'a> {
    /// The proxy is unreachable, or rejects the tunnel.
    Proxy(&'a ProxyError),
    UnknownHost,
    Refused,
    TimedOut,
    /// An established HTTP/2 connection stopped acknowledging pings.
    PingTimeout,
    /// The peer does not speak TLS.
    PlainPeer,
    /// The server's certificate is not acceptable.
    Certificate(&'a CertificateError),
    /// The server rejects the client's certificate.
    Rejected(AlertDescription),
}

impl<'a> Cause<'a> {
    /// The outermost known cause of an error.
    pub fn of(error: &'a (dyn Error + 'static)) -> Option<Self> {
        // The source of an I/O error skips the error that it wraps.
        let inner = |error: &&'a (dyn Error + 'static)| match error.downcast_ref::<io::Error>() {
            Some(error) => error.get_ref().map(|inner| inner as &(dyn Error + 'static)),
            None => Error::source(*error),
        };
        std::iter::successors(Some(error), inner).find_map(Self::of_link)
    }

    fn of_link(error: &'a (dyn Error + 'static)) -> Option<Self> {
        if let Some(error) = error.downcast_ref::<io::Error>() {
            return match error.kind() {
                ErrorKind::ConnectionRefused => Some(Cause::Refused),
                ErrorKind::TimedOut => Some(Cause::TimedOut),
                _ => None,
            };
        }
        if let Some(error) = error.downcast_ref() {
            return Some(Cause::Proxy(error));
        }
        match error.downcast_ref::<rustls::Error>() {
            Some(rustls::Error::InvalidCertificate(error)) => Some(Cause::Certificate(error)),
            Some(rustls::Error::InvalidMessage(_)) => Some(Cause::PlainPeer),
            _ if error.is::<ResolveError>() => Some(Cause::UnknownHost),
            _ if error.downcast_ref().is_some_and(hyper::Error::is_timeout) => {
                Some(Cause::PingTimeout)
            }
            // In TLS 1.3 an alert arrives after the handshake, and h2 keeps only the text of such an error.
            _ if error.source().is_none() => {
                let text = error.to_string();
                let is_meant = |alert: &_| text == rustls::Error::AlertReceived(*alert).to_string();
                REJECTIONS.into_iter().find(is_meant).map(Cause::Rejected)
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy;
    use std::assert_matches;

    #[test]
    fn causes_are_found_inside_io_errors() {
        let expired = rustls::Error::InvalidCertificate(CertificateError::Expired);
        let wrapped = io::Error::other(io::Error::new(ErrorKind::InvalidData, expired));
        assert_matches!(Cause::of(&wrapped), Some(Cause::Certificate(CertificateError::Expired)));
        let alert = rustls::Error::AlertReceived(AlertDescription::UnknownCA);
        for error in [io::Error::other(alert.to_string()), io::Error::other(alert)] {
            assert_matches!(Cause::of(&error), Some(Cause::Rejected(AlertDescription::UnknownCA)));
        }
        assert!(Cause::of(&io::Error::other("connection refused")).is_none());
    }

    #[tokio::test]
    async fn closed_port_of_a_proxy_is_blamed_on_the_proxy() {
        // A bound socket that does not listen refuses connections.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let url = format!("http://{}", socket.local_addr().unwrap());
        let direct = proxy::connect(&url.parse().unwrap(), None).await.err().unwrap();
        assert_matches!(Cause::of(&*direct), Some(Cause::Refused));
        let proxy = url.parse().unwrap();
        let proxied = proxy::connect(&url.parse().unwrap(), Some(&proxy)).await.err().unwrap();
        assert_matches!(Cause::of(&*proxied), Some(Cause::Proxy(_)));
    }
}
