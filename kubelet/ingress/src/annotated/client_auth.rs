//! Client certificate authentication. The TLS handshake only proves that the client has the certificate's key. The
//! chain is verified per request, because one connection can carry requests for hosts with different CAs.

use super::{Edits, Exchange, Step, redirect, reject};
use http::{HeaderName, StatusCode};
use rkube_api::ingress::nginx::{ClientAuth, VerifyClient};
use rkube_api::{tls_secret::to_pem, uri::escape};
use rustls::pki_types::UnixTime;
use rustls::server::danger::ClientCertVerifier;
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::prelude::{AttributeTypeAndValue, X509Name, parse_x509_certificate};

const HEADERS: [HeaderName; 4] = [
    HeaderName::from_static("ssl-client-verify"),
    HeaderName::from_static("ssl-client-subject-dn"),
    HeaderName::from_static("ssl-client-issuer-dn"),
    HeaderName::from_static("ssl-client-cert"),
];

impl Exchange<'_> {
    /// Enforces the client certificate requirements of all Ingresses for the host.
    pub(super) fn check_certificate(&self, edits: &mut Edits) -> Step {
        for &ingress in &self.rule.client_auth {
            let auth = &self.routing.table.options[ingress].client_auth;
            let values = self.verify(ingress, auth)?;
            let values = values.map(|value| value.and_then(|text| text.parse().ok()));
            edits.certificate = HEADERS.into_iter().zip(values).collect();
        }
        Ok(())
    }

    /// Verifies the client certificate and returns the values for [`HEADERS`].
    fn verify(&self, ingress: usize, auth: &ClientAuth) -> Step<[Option<String>; 4]> {
        let authorities =
            self.credentials(ingress, auth.secret.as_ref(), |c| c.authorities.as_ref())?;
        let is_required = auth.verify == VerifyClient::On || auth.subject.is_some();
        let failed = |why| match &auth.error_page {
            Some(page) => redirect(StatusCode::FOUND, &page.expand(&self.variables, &[])),
            None => reject(StatusCode::BAD_REQUEST, why),
        };
        let chain = match &self.connection.client_chain {
            Some(chain) => &chain[..],
            None if self.connection.socket.is_secure => {
                return Err(reject(
                    StatusCode::MISDIRECTED_REQUEST,
                    "this host needs a separate connection",
                ));
            }
            None if !is_required || self.is_acme_challenge() => &[],
            None if !self.client.is_secure => return Err(self.redirect_to_https()),
            None => {
                return Err(failed("a client certificate is required, but a proxy terminated TLS"));
            }
        };
        let Some((leaf, intermediates)) = chain.split_first() else {
            return if is_required && !self.is_acme_challenge() {
                Err(failed("a client certificate is required"))
            } else {
                Ok([Some("NONE".into()), None, None, None])
            };
        };
        let intermediates =
            &intermediates[..intermediates.len().min(auth.depth.unwrap_or(1) as usize)];
        let is_valid = authorities.verify_client_cert(leaf, intermediates, UnixTime::now()).is_ok();
        let is_accepted = is_valid || auth.verify == VerifyClient::OptionalNoCa;
        let parsed = if is_accepted { parse_x509_certificate(leaf).ok() } else { None };
        let (_, parsed) = parsed.ok_or_else(|| failed("the client certificate is not valid"))?;
        let subject = distinguished_name(parsed.subject());
        if auth
            .subject
            .as_ref()
            .is_some_and(|expression| !is_valid || !expression.0.is_match(&subject))
        {
            return Err(reject(
                StatusCode::FORBIDDEN,
                "the client certificate's subject is not allowed",
            ));
        }
        Ok([
            Some(if is_valid { "SUCCESS" } else { "FAILED:certificate verify failed" }.into()),
            Some(subject),
            Some(distinguished_name(parsed.issuer())),
            auth.pass_certificate.then(|| escape(&to_pem(leaf))),
        ])
    }
}

/// Formats a distinguished name per RFC 4514, in ASCII. Escaping prevents one attribute from spoofing another.
fn distinguished_name(name: &X509Name<'_>) -> String {
    let attribute = |attribute: &AttributeTypeAndValue<'_>| {
        let oid = attribute.attr_type();
        let mut text =
            oid2abbrev(oid, oid_registry()).map_or_else(|_| oid.to_id_string(), Into::into);
        text = if text == "Email" { "emailAddress=".into() } else { text + "=" };
        for &byte in attribute.as_slice() {
            match byte {
                b',' | b'+' | b'"' | b'\\' | b'<' | b'>' | b';' => text.extend(['\\', byte.into()]),
                b' '..=b'~' => text.push(byte.into()),
                _ => text += &format!("\\{byte:02X}"),
            }
        }
        text
    };
    let mut parts = Vec::from_iter(
        name.iter().map(|part| Vec::from_iter(part.iter().map(attribute)).join("+")),
    );
    parts.reverse();
    parts.join(",")
}
