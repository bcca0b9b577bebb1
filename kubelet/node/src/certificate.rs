//! Parses the node's client certificate.

use anyhow::{Context, Result};
use std::time::{Duration, SystemTime};
use x509_parser::pem::parse_x509_pem;

/// A node's certificate.
pub struct Certificate {
    /// The node name.
    pub node: String,
    /// The public key.
    pub key: Vec<u8>,
    not_before: SystemTime,
    life: Duration,
}

impl Certificate {
    /// Parses a PEM certificate.
    pub fn parse(pem: &str) -> Result<Self> {
        let read = || {
            let (_, pem) = parse_x509_pem(pem.as_bytes()).ok()?;
            let parsed = pem.parse_x509().ok()?;
            let user = parsed.subject().iter_common_name().next()?.as_str().ok()?;
            let validity = parsed.validity();
            Some(Certificate {
                node: user.strip_prefix("system:node:")?.to_owned(),
                key: parsed.public_key().subject_public_key.data.to_vec(),
                not_before: validity.not_before.to_datetime().into(),
                life: (validity.not_after - validity.not_before)?.try_into().ok()?,
            })
        };
        read().context("failed to parse this node's certificate")
    }

    pub fn is_expired(&self, now: SystemTime) -> bool {
        now > self.not_before + self.life
    }

    /// Whether renewal is due: two thirds of the lifetime have passed, or the certificate is not valid yet because the
    /// issuer's clock was ahead.
    pub fn is_due(&self, now: SystemTime) -> bool {
        !(self.not_before..self.not_before + self.life * 2 / 3).contains(&now)
    }
}
