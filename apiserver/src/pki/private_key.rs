//! New private keys.

use rcgen::{Error, KeyPair, PKCS_ECDSA_P256_SHA256};

/// A new private key for a certificate or for tokens. Its curve is named here, since what rcgen
/// takes by default changes with its version.
///
/// # Errors
/// If the machine has no random numbers.
pub fn generate() -> Result<KeyPair, Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}
