//! Path validation for leaf certificates that webpki rejects because of their form.
//!
//! Go accepts a leaf of X.509 version 1 and a leaf with `CA:TRUE`. Instead of validating such paths with custom code,
//! we give webpki an equivalent leaf of version 3 without `CA:TRUE`. webpki then checks validity, key usage, the
//! issuers and their constraints as usual. The issuer's signature is checked against the original bytes. The equivalent
//! leaf is never a CA, so it cannot serve as an issuer.

use crate::{crypto, der};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
    TrustAnchor, UnixTime,
};
use rustls::{CertificateError, ExtendedKeyPurpose, OtherError};
use std::sync::Arc;
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, KeyUsage};
use x509_parser::asn1_rs::{Any, FromDer};
use x509_parser::certificate::X509Certificate;
use x509_parser::oid_registry::OID_X509_EXT_BASIC_CONSTRAINTS;

/// `[0] EXPLICIT INTEGER 2`, the first field of a version 3 certificate.
const VERSION_3: &[u8] = &[0xa0, 0x03, 0x02, 0x01, 0x02];
/// `anyExtendedKeyUsage`
const ANY_PURPOSE: &[usize] = &[2, 5, 29, 37, 0];

/// The extended key usage that a certificate must allow, if it has that extension.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    Server,
    Client,
}

impl ExtendedKeyUsageValidator for Purpose {
    fn validate(&self, listed: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        let required = match self {
            Purpose::Server => KeyUsage::server_auth(),
            Purpose::Client => KeyUsage::client_auth(),
        };
        match required.validate(listed) {
            Err(webpki::Error::RequiredEkuNotFoundContext(context))
                if context.present.iter().any(|oid| oid == ANY_PURPOSE) =>
            {
                Ok(())
            }
            result => result,
        }
    }
}

/// The first certificate of a chain.
pub struct Leaf<'a> {
    original: X509Certificate<'a>,
    /// The same certificate as version 3 and without `CA:TRUE`.
    pub equivalent: CertificateDer<'static>,
    /// The signed part of `equivalent`.
    equivalent_tbs: Vec<u8>,
}

impl<'a> Leaf<'a> {
    pub fn parse(der: &'a [u8]) -> Result<Self, CertificateError> {
        Self::convert(der).ok_or(CertificateError::BadEncoding)
    }

    fn convert(der: &'a [u8]) -> Option<Self> {
        let ([], original) = X509Certificate::from_der(der).ok()? else { return None };
        let (signature, tbs) = Any::from_der(Any::from_der(der).ok()?.1.data).ok()?;
        let mut fields = tbs.data.to_vec();
        if let Some(extension) =
            original.get_extension_unique(&OID_X509_EXT_BASIC_CONSTRAINTS).ok()?
            && let [der::SEQUENCE, _, 0x01, 0x01, is_ca, ..] = extension.value
        {
            *fields.get_mut(tbs.data.element_offset(is_ca)?)? = 0;
        }
        let has_version = fields.first() == VERSION_3.first();
        let equivalent_tbs = der::sequence(&[if has_version { &[] } else { VERSION_3 }, &fields]);
        let equivalent = der::sequence(&[&equivalent_tbs, signature]).into();
        Some(Leaf { original, equivalent, equivalent_tbs })
    }

    /// The SubjectPublicKeyInfo.
    pub fn key(&self) -> &'a [u8] {
        self.original.tbs_certificate.subject_pki.raw
    }

    /// Verifies that a valid path leads from the leaf to a trust anchor.
    pub fn verify_path(
        &self,
        intermediates: &[CertificateDer<'_>],
        anchors: &[TrustAnchor<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let equivalent = &*self.equivalent_tbs;
        let original = self.original.tbs_certificate.as_ref();
        let all = crypto::algorithms().all.iter();
        let all: Vec<_> = all.map(|&inner| OverOriginal { inner, equivalent, original }).collect();
        let all: Vec<_> = all.iter().map(|a| a as &dyn SignatureVerificationAlgorithm).collect();
        let leaf = EndEntityCert::try_from(&self.equivalent).map_err(translate)?;
        let path = leaf.verify_for_usage(&all, anchors, intermediates, now, purpose, None, None);
        path.map(drop).map_err(translate)
    }

    /// Verifies a leaf that is itself trusted, and so needs no issuer.
    pub fn verify_pinned(&self, purpose: Purpose, now: UnixTime) -> Result<(), CertificateError> {
        // webpki checks the validity and the key usage before it looks for an issuer.
        match self.verify_path(&[], &[], purpose, now) {
            Err(CertificateError::UnknownIssuer) => Ok(()),
            result => result,
        }
    }
}

/// An algorithm that verifies the signature of the equivalent leaf against the bytes that were signed.
#[derive(Debug)]
struct OverOriginal<'a> {
    inner: &'static dyn SignatureVerificationAlgorithm,
    equivalent: &'a [u8],
    original: &'a [u8],
}

impl SignatureVerificationAlgorithm for OverOriginal<'_> {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let message = if message == self.equivalent { self.original } else { message };
        self.inner.verify_signature(key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.signature_alg_id()
    }
}

fn translate(error: webpki::Error) -> CertificateError {
    use webpki::Error;
    match error {
        Error::CertExpired { time, not_after } => {
            CertificateError::ExpiredContext { time, not_after }
        }
        Error::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        Error::UnknownIssuer => CertificateError::UnknownIssuer,
        Error::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        Error::RequiredEkuNotFoundContext(context) => CertificateError::InvalidPurposeContext {
            required: named(context.required.oid_values().collect()),
            presented: context.present.into_iter().map(named).collect(),
        },
        other => CertificateError::Other(OtherError(Arc::new(other))),
    }
}

fn named(oid: Vec<usize>) -> ExtendedKeyPurpose {
    match &*oid {
        KeyUsage::SERVER_AUTH_REPR => ExtendedKeyPurpose::ServerAuth,
        KeyUsage::CLIENT_AUTH_REPR => ExtendedKeyPurpose::ClientAuth,
        _ => ExtendedKeyPurpose::Other(oid),
    }
}
