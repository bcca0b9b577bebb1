//! A certificate authority for tests.

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, DistinguishedName, DnType,
    IsCa, KeyPair,
};

/// A self-signed CA.
pub struct TestCa(CertifiedIssuer<'static, KeyPair>);

impl Default for TestCa {
    fn default() -> Self {
        let mut params = params("test", "ca", &[]);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(params, key()).expect("a certificate"))
    }
}

impl TestCa {
    pub fn certificate(&self) -> &Certificate {
        self.0.as_ref()
    }

    /// Issues a certificate for a server or a client. `hosts` are DNS names and IP addresses.
    pub fn issue(
        &self,
        organization: &str,
        name: &str,
        hosts: &[String],
    ) -> (Certificate, KeyPair) {
        let mut params = params(organization, name, hosts);
        let key = key();
        params.extended_key_usages = vec![ServerAuth, ClientAuth];
        (params.signed_by(&key, &self.0).expect("a certificate"), key)
    }
}

fn params(organization: &str, name: &str, hosts: &[String]) -> CertificateParams {
    let mut params = CertificateParams::new(hosts).expect("valid hosts");
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, organization);
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn key() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key")
}
