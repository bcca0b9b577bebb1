//! Validates the contents of a ClusterTrustBundle: CA certificates only, without duplicates.

use rkube_api::FieldError;
use x509_parser::pem::Pem;

const CERTIFICATE_PEM_LABEL: &str = "CERTIFICATE";

/// The errors in a bundle's PEM text, with upstream's messages. They omit the value, because it is long.
pub fn validate(text: &str) -> Vec<FieldError> {
    let invalid = |detail: String| FieldError::Invalid {
        path: "spec.trustBundle".into(),
        value: "<value omitted>".into(),
        detail,
    };
    let mut errors = Vec::new();
    let mut known: Vec<(Vec<u8>, Vec<usize>)> = Vec::new();
    for (index, block) in Pem::iter_from_buffer(text.as_bytes()).enumerate() {
        match block.map_err(|_| "does not parse as X.509".into()).and_then(authority) {
            Err(why) => errors.push(invalid(format!("entry {index} {why}"))),
            Ok(der) => match known.iter_mut().find(|(other, _)| *other == der) {
                Some((_, places)) => places.push(index),
                None => known.push((der, vec![index])),
            },
        }
    }
    if !errors.is_empty() {
        return errors;
    }
    if known.is_empty() {
        return vec![invalid("at least one trust anchor must be provided".into())];
    }
    let twice = known.into_iter().filter(|(_, places)| places.len() > 1);
    twice
        .map(|(_, places)| invalid(format!("duplicate trust anchor (indices {places:?})")))
        .collect()
}

/// The DER of a PEM block, if it is a CA certificate.
fn authority(block: Pem) -> Result<Vec<u8>, String> {
    if block.label != CERTIFICATE_PEM_LABEL {
        return Err(format!("has bad block type: {}", block.label));
    }
    let is_authority = block.parse_x509().map_err(|_| "does not parse as X.509")?.is_ca();
    if is_authority { Ok(block.contents) } else { Err("does not have the CA bit set".into()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::private_key;
    use rcgen::{BasicConstraints, CertificateParams, IsCa};

    fn certificate(is_ca: bool) -> String {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        if is_ca {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }
        params.self_signed(&private_key::generate().unwrap()).unwrap().pem()
    }

    #[test]
    fn bundle_must_contain_only_distinct_ca_certificates() {
        let one = certificate(true);
        let other = certificate(true);
        let leaf = certificate(false);
        let key = private_key::generate().unwrap().serialize_pem();
        for (text, expected) in [
            (format!("text before\n{one}{other}"), ""),
            (String::new(), "at least one trust anchor must be provided"),
            (format!("{one}{leaf}"), "entry 1 does not have the CA bit set"),
            (format!("{one}{key}"), "entry 1 has bad block type: PRIVATE KEY"),
            (format!("{one}{other}{one}"), "duplicate trust anchor (indices [0, 2])"),
            (one.replace("MII", "MIII"), "entry 0 does not parse as X.509"),
        ] {
            let errors: Vec<String> = validate(&text).iter().map(ToString::to_string).collect();
            let fits = match expected {
                "" => errors.is_empty(),
                suffix => matches!(&errors[..], [error] if error.ends_with(suffix)),
            };
            assert!(fits, "{expected:?} {errors:?}");
        }
    }
}
