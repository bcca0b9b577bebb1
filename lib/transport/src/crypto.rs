//! The algorithms of ring, extended by ECDSA on P-521, which ring lacks.

use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::ecdsa::{Signature, VerifyingKey};
use p521::pkcs8::{DecodePrivateKey, EncodePublicKey};
use ring::digest;
use rustls::crypto::{CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer, alg_id,
};
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};
use std::sync::{Arc, LazyLock};

const P521_SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP521_SHA512;
/// The size of a P-521 scalar.
const P521_BYTES: usize = 66;

static P521_SHA256: P521 = P521(&digest::SHA256, alg_id::ECDSA_SHA256);
static P521_SHA384: P521 = P521(&digest::SHA384, alg_id::ECDSA_SHA384);
static P521_SHA512: P521 = P521(&digest::SHA512, alg_id::ECDSA_SHA512);

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let ring = rustls::crypto::ring::default_provider();
    let WebPkiSupportedAlgorithms { all, mapping } = ring.signature_verification_algorithms;
    let all = [all, &[&P521_SHA256, &P521_SHA384, &P521_SHA512]].concat().leak();
    // TLS 1.2 lets a key use any hash that the peer offers. TLS 1.3 uses only a scheme's first algorithm.
    let mapping = mapping.iter().copied().chain([(P521_SCHEME, &[][..])]);
    let mapping = mapping.map(|(scheme, known)| {
        let added: &[&'static dyn SignatureVerificationAlgorithm] = match scheme {
            SignatureScheme::ECDSA_NISTP256_SHA256 => &[&P521_SHA256],
            SignatureScheme::ECDSA_NISTP384_SHA384 => &[&P521_SHA384],
            P521_SCHEME => &[&P521_SHA512],
            _ => &[],
        };
        (scheme, &*[known, added].concat().leak())
    });
    let mapping = mapping.collect::<Vec<_>>().leak();
    let signature_verification_algorithms = WebPkiSupportedAlgorithms { all, mapping };
    Arc::new(CryptoProvider { signature_verification_algorithms, key_provider: &Keys, ..ring })
});

/// The provider for all TLS configurations.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::clone(&PROVIDER)
}

/// Makes [`provider`] the default of the process, for libraries that build their own configurations.
pub fn install() {
    // This fails only if a provider is installed already.
    let _ = CryptoProvider::clone(&PROVIDER).install_default();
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

/// Verifies an ES512 signature (RFC 7518) with a public key in the encoding of SEC 1.
pub fn verify_es512(key: &[u8], message: &[u8], signature: &[u8]) -> bool {
    Signature::from_slice(signature).is_ok_and(|s| P521_SHA512.verify(key, message, &s).is_ok())
}

/// ECDSA on P-521 with one hash function.
#[derive(Debug)]
struct P521(&'static digest::Algorithm, AlgorithmIdentifier);

impl P521 {
    fn verify(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &Signature,
    ) -> Result<(), p521::ecdsa::Error> {
        let hash = digest::digest(self.0, message);
        // Leading zeros preserve the value and satisfy the crate's minimum hash length.
        let mut padded = [0; P521_BYTES - 1];
        padded[P521_BYTES - 1 - hash.as_ref().len()..].copy_from_slice(hash.as_ref());
        VerifyingKey::from_sec1_bytes(key)?.verify_prehash(&padded, signature)
    }
}

impl SignatureVerificationAlgorithm for P521 {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let signature = Signature::from_der(signature).map_err(|_| InvalidSignature)?;
        self.verify(key, message, &signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.1
    }
}

#[derive(Debug)]
struct Keys;

impl KeyProvider for Keys {
    fn load_private_key(&self, der: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        rustls::crypto::ring::sign::any_supported_type(&der).or_else(|error| {
            let key = match &der {
                PrivateKeyDer::Sec1(_) => p521::SecretKey::from_sec1_der(der.secret_der()).ok(),
                _ => p521::SecretKey::from_pkcs8_der(der.secret_der()).ok(),
            };
            Ok(Arc::new(P521Key(key.ok_or(error)?)) as Arc<dyn SigningKey>)
        })
    }
}

#[derive(Clone, Debug)]
struct P521Key(p521::SecretKey);

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&P521_SCHEME).then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(self.0.public_key().to_public_key_der().ok()?.into_vec().into())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        use p521::ecdsa::signature::Signer;
        let signature: Signature = p521::ecdsa::SigningKey::from(&self.0)
            .try_sign(message)
            .map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        P521_SCHEME
    }
}
