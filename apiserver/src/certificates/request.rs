//! Parses certificate requests (PKCS #10).

use rkube_transport::crypto::is_signed_by;
use rustls::pki_types::CertificateSigningRequestDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::{FromDer, GeneralName};

/// A certificate request with a verified signature.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// The subject's common name, which is the user name.
    pub common_name: String,
    /// The subject's organizations, which are the user's groups.
    pub organizations: Vec<String>,
    /// The DNS SANs.
    pub dns: Vec<String>,
    /// The IP address SANs, as bytes.
    pub addresses: Vec<Vec<u8>>,
    /// The email SANs.
    pub emails: Vec<String>,
    /// The URI SANs.
    pub uris: Vec<String>,
    /// The DER-encoded subject.
    pub subject: Vec<u8>,
    /// The DER-encoded public key (SubjectPublicKeyInfo).
    pub key: Vec<u8>,
}

impl Request {
    /// Parses a PEM request and verifies its signature.
    pub fn parse(pem: &[u8]) -> Result<Self, String> {
        let broken = "PEM block type must be CERTIFICATE REQUEST";
        let der = CertificateSigningRequestDer::from_pem_slice(pem).map_err(|_| broken)?;
        let (rest, csr) = X509CertificationRequest::from_der(&der).map_err(|e| e.to_string())?;
        if !rest.is_empty() {
            return Err("trailing data".into());
        }
        let info = &csr.certification_request_info;
        // x509-parser does not support P-521.
        if csr.verify_signature().is_err()
            && !is_signed_by(info.subject_pki.raw, info.raw, &csr.signature_value.data)
        {
            return Err("invalid certificate request signature".into());
        }
        let mut names = info.subject.iter_common_name();
        let unreadable = |_| "cannot parse the subject".to_owned();
        let common_name = match (names.next(), names.next()) {
            (Some(name), None) => name.as_str().map_err(unreadable)?.to_owned(),
            (None, _) => String::new(),
            // Consumers of the certificate might disagree about which one counts.
            _ => return Err("more than one common name".into()),
        };
        let organizations = info.subject.iter_organization();
        let organizations: Result<Vec<String>, _> =
            organizations.map(|o| o.as_str().map(str::to_owned)).collect();
        let mut request = Request {
            common_name,
            organizations: organizations.map_err(unreadable)?,
            subject: info.subject.as_raw().to_vec(),
            key: info.subject_pki.raw.to_vec(),
            ..Request::default()
        };
        for extension in csr.requested_extensions().into_iter().flatten() {
            if let ParsedExtension::SubjectAlternativeName(names) = extension {
                names.general_names.iter().try_for_each(|name| request.add_name(name))?;
            }
        }
        Ok(request)
    }

    fn add_name(&mut self, name: &GeneralName<'_>) -> Result<(), String> {
        match name {
            GeneralName::DNSName(name) => self.dns.push((*name).to_owned()),
            GeneralName::RFC822Name(name) => self.emails.push((*name).to_owned()),
            GeneralName::URI(name) => self.uris.push((*name).to_owned()),
            GeneralName::IPAddress(bytes) if matches!(bytes.len(), 4 | 16) => {
                self.addresses.push(bytes.to_vec());
            }
            _ => return Err("unsupported type of subject alternative name".into()),
        }
        Ok(())
    }
}
