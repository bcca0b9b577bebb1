//! Verifies JWTs of external issuers (RFC 7515, 7519) against JSON Web Keys (RFC 7517). Pure.

use crate::config::file::require;
use anyhow::{Context as _, Result, bail};
use aws_lc_rs::signature::{
    self, EcdsaVerificationAlgorithm, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey,
};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rkube_api::object::text;
use serde_json::Value;

/// How far an issuer's clock may be ahead, as in upstream.
const CLOCK_SKEW_SECONDS: f64 = 300.0;

/// A parsed token that is not verified yet.
pub struct Jwt<'a> {
    head: Value,
    pub claims: Value,
    signed: &'a str,
    signature: Vec<u8>,
}

/// The supported algorithms. All are asymmetric: with `none` or `HS256`, anyone could sign a token.
#[derive(Clone, Copy)]
pub enum Algorithm {
    Rsa(&'static RsaParameters),
    /// The curve's name and the verification algorithm.
    Ecdsa(&'static str, &'static EcdsaVerificationAlgorithm),
}

impl<'a> Jwt<'a> {
    /// Returns `None` if the token is not a JWT.
    pub fn parse(token: &'a str) -> Option<Self> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (head, claims) = signed.split_once('.')?;
        let json = |part| serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok();
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        Some(Jwt { head: json(head)?, claims: json(claims)?, signed, signature })
    }

    /// The signature algorithm that the header specifies.
    pub fn algorithm(&self) -> Result<Algorithm> {
        require(self.head["crit"].is_null(), "critical headers are not supported")?;
        Ok(match text(&self.head["alg"]) {
            "RS256" => Algorithm::Rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => Algorithm::Rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => Algorithm::Rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => Algorithm::Rsa(&signature::RSA_PSS_2048_8192_SHA256),
            "PS384" => Algorithm::Rsa(&signature::RSA_PSS_2048_8192_SHA384),
            "PS512" => Algorithm::Rsa(&signature::RSA_PSS_2048_8192_SHA512),
            "ES256" => Algorithm::Ecdsa("P-256", &signature::ECDSA_P256_SHA256_FIXED),
            "ES384" => Algorithm::Ecdsa("P-384", &signature::ECDSA_P384_SHA384_FIXED),
            "ES512" => Algorithm::Ecdsa("P-521", &signature::ECDSA_P521_SHA512_FIXED),
            other => bail!("the algorithm {other:?} is not supported"),
        })
    }

    /// Checks the token's audience, and its validity period at `now`.
    pub fn check(&self, audiences: &[String], now: f64) -> Result<()> {
        let named = &self.claims["aud"];
        let named = named.as_array().map_or(std::slice::from_ref(named), Vec::as_slice);
        let is_ours = audiences.iter().any(|ours| named.iter().any(|audience| audience == ours));
        require(is_ours, "the token is for another audience")?;
        let end = self.claims["exp"].as_f64().context("the token has no expiry")?;
        require(now < end, "the token has expired")?;
        let start = self.claims.get("nbf").map_or(Some(now), Value::as_f64);
        require(
            start.is_some_and(|start| start <= now + CLOCK_SKEW_SECONDS),
            "the token is not valid yet",
        )
    }

    /// Whether the signature verifies with one of these JWKs.
    pub fn is_signed(&self, algorithm: Algorithm, keys: &[Value]) -> bool {
        let is_meant = |key: &&Value| {
            self.head.get("kid").is_none_or(|id| *id == key["kid"])
                && key.get("alg").is_none_or(|name| *name == self.head["alg"])
                && key.get("use").is_none_or(|purpose| purpose == "sig")
        };
        keys.iter().filter(is_meant).any(|key| self.verify(algorithm, key).is_some())
    }

    fn verify(&self, algorithm: Algorithm, key: &Value) -> Option<()> {
        // Some issuers pad values with trailing `=` or a leading zero byte.
        let bytes =
            |name: &str| URL_SAFE_NO_PAD.decode(key[name].as_str()?.trim_end_matches('=')).ok();
        let number = |name| Some(bytes(name)?.into_iter().skip_while(|b| *b == 0).collect());
        let signed = self.signed.as_bytes();
        let point = || Some([vec![4], bytes("x")?, bytes("y")?].concat());
        match algorithm {
            Algorithm::Rsa(parameters) if key["kty"] == "RSA" => {
                let key = RsaPublicKeyComponents::<Vec<u8>> { n: number("n")?, e: number("e")? };
                key.verify(parameters, signed, &self.signature).ok()
            }
            Algorithm::Ecdsa(curve, parameters) if key["kty"] == "EC" && key["crv"] == curve => {
                UnparsedPublicKey::new(parameters, point()?).verify(signed, &self.signature).ok()
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tokens were signed with `openssl dgst`, one for each algorithm.
    #[test]
    fn openssl_signatures_are_verified() {
        let samples: Value = serde_json::from_str(include_str!("signed.json")).unwrap();
        let [keys, tokens] = ["keys", "tokens"].map(|list| samples[list].as_array().unwrap());
        assert_eq!(tokens.len(), 9);
        for token in tokens {
            let mut jwt = Jwt::parse(token.as_str().unwrap()).unwrap();
            let algorithm = jwt.algorithm().unwrap();
            assert!(jwt.is_signed(algorithm, keys), "{}", jwt.head);
            jwt.signed = &jwt.signed[1..];
            assert!(!jwt.is_signed(algorithm, keys), "{}", jwt.head);
        }
    }
}
