//! The CA for names below `.localhost`. Its name constraints keep it from signing anything else, so a user who trusts it
//! does not trust the cluster for other sites.

use super::digest;
use super::requests::Request;
use super::secrets::{Issued, NAMESPACE, text};
use anyhow::{Context as _, Result};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints,
};
use rkube_runtime::{Client, ObjectKey};
use serde_json::json;
use std::time::{Duration, SystemTime};

const SECRET: &str = "rkube-localhost-ca";
const DAY: Duration = Duration::from_secs(24 * 3600);
const CA_DAYS: u32 = 3650;
const LEAF_DAYS: u32 = 90;

/// Signs a certificate. The first call creates the CA.
pub async fn issue(client: &Client, request: &Request, now: Timestamp) -> Result<Issued> {
    let secret: Secret = match client.get_live(&ObjectKey::new(NAMESPACE, SECRET)).await? {
        Some(secret) => secret,
        None => client.create(&generate(now)?).await?,
    };
    let ca = text(&secret, "ca.crt").zip(text(&secret, "ca.key"));
    let (ca, ca_key) =
        ca.with_context(|| format!("the Secret {NAMESPACE}/{SECRET} is incomplete"))?;
    let issuer = Issuer::from_ca_cert_pem(ca, KeyPair::from_pem(ca_key)?)?;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut params =
        parameters("rkube site", request.hosts.iter().cloned().collect(), now, LEAF_DAYS)?;
    params.use_authority_key_identifier_extension = true;
    Ok(Issued {
        chain: params.signed_by(&key, &issuer)?.pem(),
        key: key.serialize_pem(),
        ca: Some(ca.into()),
    })
}

fn generate(now: Timestamp) -> Result<Secret> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    // Trust stores confuse CAs of the same name.
    let name = format!("rkube localhost CA {:.8}", digest(&key.public_key_pem()));
    let mut params = parameters(&name, Vec::new(), now, CA_DAYS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let addresses = [CidrSubnet::from_v4_prefix([0; 4], 0), CidrSubnet::from_v6_prefix([0; 16], 0)];
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName("localhost".into())],
        excluded_subtrees: addresses.map(GeneralSubtree::IpAddress).into(),
    });
    let data = json!({"ca.crt": params.self_signed(&key)?.pem(), "ca.key": key.serialize_pem()});
    let secret = json!({"metadata": {"namespace": NAMESPACE, "name": SECRET}, "stringData": data});
    Ok(serde_json::from_value(secret)?)
}

fn parameters(
    name: &str,
    hosts: Vec<String>,
    now: Timestamp,
    days: u32,
) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(hosts)?;
    let now = SystemTime::from(now);
    params.distinguished_name.push(DnType::CommonName, name);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.not_before = (now - DAY).into();
    params.not_after = (now + DAY * days).into();
    Ok(params)
}
