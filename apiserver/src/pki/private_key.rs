//! Generates private keys.

use rcgen::{Error, KeyPair, PKCS_ECDSA_P256_SHA256};

/// Generates a private key for a certificate or for tokens. The curve is explicit, because rcgen's default changes
/// between versions.
pub fn generate() -> Result<KeyPair, Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}
