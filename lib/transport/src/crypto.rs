//! The cryptography of all TLS connections. No other module names the provider.

use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, aws_lc_rs};
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::server::ProducesTickets;
use std::sync::{Arc, LazyLock};

static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(aws_lc_rs::default_provider()));

/// The provider for all TLS configurations.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::clone(&PROVIDER)
}

/// Encrypts a server's session tickets with a new key, which it rotates.
pub fn ticketer() -> Result<Arc<dyn ProducesTickets>, rustls::Error> {
    aws_lc_rs::Ticketer::new()
}

pub(crate) fn algorithms() -> &'static WebPkiSupportedAlgorithms {
    &PROVIDER.signature_verification_algorithms
}

/// True if `signature` is valid for the message and the SubjectPublicKeyInfo `key`, with any supported algorithm.
pub fn is_signed_by(key: &[u8], message: &[u8], signature: &[u8]) -> bool {
    let key = SubjectPublicKeyInfoDer::from(key);
    webpki::RawPublicKeyEntity::try_from(&key).is_ok_and(|key| {
        algorithms().all.iter().any(|a| key.verify_signature(*a, message, signature).is_ok())
    })
}
