//! TLS configuration of the kubelet's server.

use crate::KubeletError;
use crate::config::KubeletConfig;
use crate::host::inotify::DirWatcher;
use parking_lot::Mutex;
use rkube_transport::tls::{self, Verifier};
use rustls::pki_types::CertificateDer;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

/// Rereads the certificate files at each handshake, so that neither a renewal nor a new CA needs a restart.
pub struct ReloadingTls {
    /// The certificate, the key and the client CA bundle.
    paths: [PathBuf; 3],
    /// The files' last contents, and the configuration built from them.
    last: Mutex<(Contents, Trust)>,
}

/// One version of the server's TLS configuration and trusted CAs.
#[derive(Clone)]
pub struct Trust {
    /// Performs the handshake.
    pub acceptor: TlsAcceptor,
    /// Cancelled once one of the CAs is no longer trusted.
    pub distrusted: CancellationToken,
    cas: Vec<CertificateDer<'static>>,
}

type Contents = [Option<Vec<u8>>; 3];

impl ReloadingTls {
    /// Returns `None` if no certificate is configured.
    pub fn new(config: &KubeletConfig) -> Result<Option<Arc<Self>>, KubeletError> {
        let (Some(cert), Some(key), Some(ca)) =
            (&config.tls_cert_file, &config.tls_private_key_file, &config.client_ca_file)
        else {
            return Ok(None);
        };
        let paths = [cert, key, ca].map(PathBuf::clone);
        let last = Mutex::new((contents(&paths), trust(&paths)?));
        Ok(Some(Arc::new(ReloadingTls { paths, last })))
    }

    /// The configuration for the next client; the last valid one if the files are invalid.
    pub fn current(&self) -> Trust {
        let now = contents(&self.paths);
        let mut last = self.last.lock();
        if last.0 != now {
            match trust(&self.paths) {
                Ok(next) => *last = (now, last.1.replace_with(next)),
                Err(error) => tracing::warn!("failed to reload TLS certificates: {error}"),
            }
        }
        last.1.clone()
    }

    /// Watches the CA file, so that a removed CA is noticed even when no client connects.
    pub async fn follow(&self) {
        let [.., ca] = &self.paths;
        match DirWatcher::new(ca.parent().unwrap_or(ca)) {
            Ok(watcher) => loop {
                self.current();
                watcher.wait().await;
            },
            Err(error) => tracing::warn!(%error, "cannot watch {}", ca.display()),
        }
    }
}

impl Trust {
    /// Replaces this configuration with `next`. Existing connections are kept only if `next` trusts all of the current
    /// CAs.
    fn replace_with(&self, next: Trust) -> Trust {
        if self.cas.iter().all(|ca| next.cas.contains(ca)) {
            return Trust { distrusted: self.distrusted.clone(), ..next };
        }
        self.distrusted.cancel();
        next
    }
}

fn contents(paths: &[PathBuf; 3]) -> Contents {
    paths.each_ref().map(|path| std::fs::read(path).ok())
}

fn trust([cert, key, ca]: &[PathBuf; 3]) -> Result<Trust, KubeletError> {
    let read = |path: &Path| std::fs::read(path).map_err(|error| failed(path, error.to_string()));
    let identity = tls::identity(&read(cert)?, &read(key)?)
        .map_err(|error| failed(cert, format!("{error:#}")))?;
    // Client certificates are optional, because metrics scrapers send a token instead.
    let verifier =
        Verifier::from_pem(&read(ca)?).map_err(|error| failed(ca, format!("{error:#}")))?;
    let cas = verifier.trusted().to_vec();
    let mut server = tls::server(verifier).with_cert_resolver(identity);
    // Upgraded streams need HTTP/1.1; nothing here gains from HTTP/2.
    server.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Trust { acceptor: Arc::new(server).into(), distrusted: CancellationToken::new(), cas })
}

fn failed(what: &Path, error: String) -> KubeletError {
    KubeletError::Tls(format!("{}: {error}", what.display()))
}
