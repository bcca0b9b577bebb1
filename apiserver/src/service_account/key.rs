//! The service account signing key, which signs and verifies tokens.

use super::claims::Claims;
use crate::pki::PkiError;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED,
    ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, EcdsaSigningAlgorithm,
    EcdsaVerificationAlgorithm, KeyPair, UnparsedPublicKey,
};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use rkube_api::ApiError;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::sync::Arc;

/// A supported curve and its JWS algorithm.
struct Curve {
    name: &'static str,
    algorithm: &'static str,
    signs: &'static EcdsaSigningAlgorithm,
    verifies: &'static EcdsaVerificationAlgorithm,
    /// The DER that precedes the point in a SubjectPublicKeyInfo.
    prefix: &'static [u8],
}

/// The supported curves. Generated keys use the first.
static CURVES: [Curve; 2] = [
    Curve {
        name: "P-256",
        algorithm: "ES256",
        signs: &ECDSA_P256_SHA256_FIXED_SIGNING,
        verifies: &ECDSA_P256_SHA256_FIXED,
        prefix: &[
            0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06,
            0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
        ],
    },
    Curve {
        name: "P-384",
        algorithm: "ES384",
        signs: &ECDSA_P384_SHA384_FIXED_SIGNING,
        verifies: &ECDSA_P384_SHA384_FIXED,
        prefix: &[
            0x30, 0x76, 0x30, 0x10, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06,
            0x05, 0x2b, 0x81, 0x04, 0x00, 0x22, 0x03, 0x62, 0x00,
        ],
    },
];
/// The maximum length of a token.
const MAX_TOKEN_BYTES: usize = 16 * 1024;
/// The maximum number of verified tokens in the cache.
const MAX_CACHED: usize = 4096;

/// A signing key, with the key ID and issuer that go into tokens.
pub struct TokenKey {
    curve: &'static Curve,
    pair: EcdsaKeyPair,
    point: Vec<u8>,
    /// The digest of the public key.
    id: String,
    issuer: String,
    /// The claims of verified tokens, by digest. A valid signature never becomes invalid.
    verified: Mutex<HashMap<[u8; 32], Arc<Claims>>>,
}

fn b64(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

impl TokenKey {
    /// Loads a P-256 or P-384 private key from PEM.
    pub fn new(pem: &str, cluster_domain: &str) -> Result<Self, PkiError> {
        let bad = |why: String| PkiError::Crypto { what: "failed to load sa.key".into(), why };
        let der = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|e| bad(e.to_string()))?;
        let on = |curve: &'static Curve| {
            let pair = EcdsaKeyPair::from_pkcs8(curve.signs, der.secret_der());
            Some((curve, pair.ok()?))
        };
        let (curve, pair) = CURVES.iter().find_map(on).ok_or_else(|| {
            bad("the file contains no P-256 or P-384 private key in PKCS#8 format; restore the correct key"
                .into())
        })?;
        let point = pair.public_key().as_ref().to_vec();
        let id = b64(Sha256::new().chain_update(curve.prefix).chain_update(&point).finalize());
        let issuer = format!("https://kubernetes.default.svc.{cluster_domain}");
        Ok(TokenKey { curve, pair, point, id, issuer, verified: Mutex::default() })
    }

    /// The issuer of tokens, which is also their default audience.
    pub fn issuer(&self) -> &str {
        &self.issuer
    }

    /// The JWS algorithm name.
    pub fn algorithm(&self) -> &'static str {
        self.curve.algorithm
    }

    /// The public key as a JWK.
    pub fn public(&self) -> Value {
        let (x, y) = self.point[1..].split_at(self.point.len() / 2);
        json!({"use": "sig", "kty": "EC", "kid": self.id, "crv": self.curve.name,
            "alg": self.curve.algorithm, "x": b64(x), "y": b64(y)})
    }

    /// Signs a token with these claims.
    pub fn sign(&self, claims: &Value) -> Result<String, ApiError> {
        let head = json!({"alg": self.curve.algorithm, "kid": self.id});
        let text = format!("{}.{}", b64(head.to_string()), b64(claims.to_string()));
        let signature = self.pair.sign(&SystemRandom::new(), text.as_bytes());
        let signature = signature.map_err(|_| ApiError::internal("failed to sign the token"))?;
        Ok(format!("{text}.{}", b64(signature)))
    }

    /// The claims of a token, if this key has signed it.
    pub fn verify(&self, token: &str) -> Option<Arc<Claims>> {
        if token.len() > MAX_TOKEN_BYTES {
            return None;
        }
        let digest: [u8; 32] = Sha256::digest(token).into();
        if let Some(known) = self.verified.lock().get(&digest) {
            return Some(Arc::clone(known));
        }
        let claims = Arc::new(self.verify_signature(token)?);
        let mut verified = self.verified.lock();
        if verified.len() >= MAX_CACHED {
            verified.clear();
        }
        verified.insert(digest, Arc::clone(&claims));
        Some(claims)
    }

    fn verify_signature(&self, token: &str) -> Option<Claims> {
        let (text, signature) = token.rsplit_once('.')?;
        let (head, claims) = text.split_once('.')?;
        let json = |part: &str| -> Option<Value> {
            serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
        };
        let head = json(head)?;
        // Never let the token's header choose how it is verified.
        if head["alg"] != self.curve.algorithm || head["kid"] != self.id.as_str() {
            return None;
        }
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        let key = UnparsedPublicKey::new(self.curve.verifies, &self.point);
        key.verify(text.as_bytes(), &signature).ok()?;
        Claims::parse(&json(claims)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::PublicKeyData;

    fn key() -> TokenKey {
        let pem = crate::pki::private_key::generate().unwrap().serialize_pem();
        TokenKey::new(&pem, "cluster.local").unwrap()
    }

    #[test]
    fn forged_and_foreign_tokens_are_rejected() {
        let key = key();
        let claims = json!({"iss": key.issuer(), "sub": "system:serviceaccount:a:b", "aud": ["x"],
            "exp": 5, "kubernetes.io": {"namespace": "a", "serviceaccount": {"name": "b", "uid": "u"}}});
        let token = key.sign(&claims).unwrap();
        for _ in 0..2 {
            assert_eq!(key.verify(&token).unwrap().account, "b");
        }
        let parts: Vec<&str> = token.split('.').collect();
        let none = b64(json!({"alg": "none", "kid": key.id}).to_string());
        let other = b64(json!({"alg": "ES256", "kid": "../../key"}).to_string());
        let mut flipped = token.clone().into_bytes();
        let middle = parts[0].len() + 5;
        flipped[middle] = if flipped[middle] == b'A' { b'B' } else { b'A' };
        let forged = [
            String::from_utf8(flipped).unwrap(),
            format!("{none}.{}.", parts[1]),
            format!("{none}.{}.{}", parts[1], parts[2]),
            format!("{other}.{}.{}", parts[1], parts[2]),
            format!("{}.{}", parts[0], parts[1]),
            format!("{}.{}.{}", parts[0], parts[1], b64([0; 64])),
            token[..token.len() - 2].to_owned(),
            "a".repeat(MAX_TOKEN_BYTES + 1),
            "..".into(),
            String::new(),
        ];
        for text in forged {
            assert!(key.verify(&text).is_none(), "{text}");
        }
        assert!(self::key().verify(&token).is_none(), "another cluster's");
    }

    #[test]
    fn public_key_is_exported_as_a_jwk() {
        for (rcgen_name, curve, algorithm, length) in [
            (&rcgen::PKCS_ECDSA_P256_SHA256, "P-256", "ES256", 32),
            (&rcgen::PKCS_ECDSA_P384_SHA384, "P-384", "ES384", 48),
        ] {
            let pair = rcgen::KeyPair::generate_for(rcgen_name).unwrap();
            let key = TokenKey::new(&pair.serialize_pem(), "cluster.local").unwrap();
            let jwk = key.public();
            assert_eq!((&jwk["crv"], &jwk["alg"]), (&json!(curve), &json!(algorithm)));
            let number = |name: &str| URL_SAFE_NO_PAD.decode(jwk[name].as_str().unwrap()).unwrap();
            assert_eq!(number("x").len(), length);
            assert_eq!([&[4][..], &number("x"), &number("y")].concat(), key.point);
            // As in upstream, the key ID is the digest of the whole SubjectPublicKeyInfo.
            assert_eq!(key.id, b64(Sha256::digest(pair.subject_public_key_info())));

            let claims = json!({"iss": key.issuer(), "sub": "system:serviceaccount:a:b",
                "aud": ["x"], "exp": 5, "kubernetes.io": {"namespace": "a",
                "serviceaccount": {"name": "b", "uid": "u"}}});
            assert_eq!(key.verify(&key.sign(&claims).unwrap()).unwrap().account, "b");
        }
    }

    #[test]
    fn unsupported_key_type_gets_a_clear_error() {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        let error = TokenKey::new(&pair.serialize_pem(), "cluster.local").err().unwrap();
        assert!(error.to_string().contains("no P-256 or P-384 private key"), "{error}");
    }
}
