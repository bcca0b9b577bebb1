//! A certificate that is reissued on use when it is due for renewal.
//!
//! No timer is involved, so it is correct immediately after a suspend or a clock change. The new certificate is kept in
//! memory, and the files are renewed at the next start.

use crate::pki::key_files::{Pair, PkiError};
use parking_lot::Mutex;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::CertificateDer;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use x509_parser::prelude::{FromDer, X509Certificate};

/// A certificate is due for renewal this long before it expires.
const RENEW_BEFORE: Duration = Duration::from_secs(60 * 24 * 3600);

type IssueFn = Box<dyn Fn(SystemTime) -> Result<Pair, PkiError> + Send + Sync>;

/// A certificate and its key, renewed on demand.
pub struct Renewing {
    issue: IssueFn,
    current: Mutex<Arc<Issued>>,
}

struct Issued {
    pair: Pair,
    key: Arc<CertifiedKey>,
    fresh: Range<SystemTime>,
}

/// The period in which a certificate is valid and not due for renewal.
pub(crate) fn fresh(certificate: &CertificateDer<'_>) -> Option<Range<SystemTime>> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let validity = parsed.validity();
    let end = SystemTime::from(validity.not_after.to_datetime());
    Some(validity.not_before.to_datetime().into()..end - RENEW_BEFORE)
}

impl Issued {
    fn new(pair: Pair) -> Result<Arc<Self>, PkiError> {
        let bad =
            |why: String| PkiError::Crypto { what: "failed to load a certificate".into(), why };
        let (chain, key) = pair.der()?;
        let fresh = chain
            .first()
            .and_then(fresh)
            .ok_or_else(|| bad("cannot parse its validity period".into()))?;
        let key = CertifiedKey::from_der(chain, key, &rkube_transport::crypto::provider());
        Ok(Arc::new(Issued { pair, key: Arc::new(key.map_err(|e| bad(e.to_string()))?), fresh }))
    }
}

impl Renewing {
    /// Starts with `first`, and calls `issue` for each renewal.
    pub(crate) fn new(
        first: Pair,
        issue: impl Fn(SystemTime) -> Result<Pair, PkiError> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, PkiError> {
        Ok(Arc::new(Renewing { issue: Box::new(issue), current: Mutex::new(Issued::new(first)?) }))
    }

    /// The current certificate and its key.
    pub fn pair(&self) -> Pair {
        self.pair_at(SystemTime::now())
    }

    pub(crate) fn pair_at(&self, now: SystemTime) -> Pair {
        self.at(now).pair.clone()
    }

    fn at(&self, now: SystemTime) -> Arc<Issued> {
        let mut current = self.current.lock();
        if !current.fresh.contains(&now) {
            match (self.issue)(now).and_then(Issued::new) {
                Ok(next) => *current = next,
                Err(error) => tracing::error!(%error, "failed to renew certificate"),
            }
        }
        Arc::clone(&current)
    }
}

impl std::fmt::Debug for Renewing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Renewing").finish_non_exhaustive()
    }
}

impl ResolvesServerCert for Renewing {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.at(SystemTime::now()).key))
    }
}

impl ResolvesClientCert for Renewing {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.at(SystemTime::now()).key))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
