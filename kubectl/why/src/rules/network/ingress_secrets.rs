//! The Secrets of an Ingress: its certificates, and the credentials for access control.

use crate::cluster::{Cluster, Read};
use crate::remedy::command;
use crate::{Finding, Remedy};
use base64::{Engine, engine::general_purpose::STANDARD};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::Ingress;
use rkube_api::ingress::{Annotations, htpasswd};
use rkube_api::kinds;
use rkube_api::object::{list, namespace, text};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use x509_parser::pem::Pem;
use x509_parser::prelude::{GeneralName, X509Certificate};

pub fn certificates(cluster: &Cluster<'_>, ingress: &Value) -> Vec<Finding> {
    let (within, mut findings) = (namespace(ingress), Vec::new());
    for (index, tls) in list(&ingress["spec"]["tls"]).iter().enumerate() {
        let Some(name) = tls["secretName"].as_str().filter(|name| !name.is_empty()) else {
            continue;
        };
        let create = "create secret tls {} --cert=CERT_FILE --key=KEY_FILE";
        let cause =
            |why: &str| format!("browsers reject its certificate, because secret/{name} {why}");
        let finding = match cluster.get(kinds::SECRET, within, name) {
            Read::Unknown => continue,
            Read::Absent => {
                let change = cluster.nearest(kinds::SECRET, within, name).map(|near| {
                    let path = format!("/spec/tls/{index}/secretName");
                    Remedy::new(format!("use the nearest existing Secret, {near}"))
                        .patch(ingress, &json!([{"op": "replace", "path": path, "value": near}]))
                });
                Finding::error("TlsSecretNotFound", ingress, cause("does not exist"))
                    .remedy(change)
                    .remedy(Remedy::new("create the Secret").run(within, create, &[name]))
            }
            Read::Found(secret) => {
                let Err(why) = check(secret, list(&tls["hosts"]), cluster.now()) else { continue };
                let (create, apply) =
                    (command(within, create, &[name]), command(within, "apply -f -", &[]));
                let replace = format!("{create} --dry-run=client -o json | {apply}");
                let action = "store a valid certificate for the hosts".into();
                Finding::error("CertificateInvalid", ingress, cause(&why))
                    .remedy(Remedy { action, commands: vec![replace] })
            }
        };
        findings.push(finding.part(format!("secret/{name}")));
    }
    findings
}

fn check(secret: &Value, hosts: &[Value], now: Timestamp) -> Result<(), String> {
    for part in ["tls.crt", "tls.key"] {
        if text(&secret["data"][part]).is_empty() {
            return Err(format!("has no {part}"));
        }
    }
    let pem = STANDARD.decode(text(&secret["data"]["tls.crt"])).unwrap_or_default();
    let Some(Ok(pem)) = Pem::iter_from_buffer(&pem).next() else {
        return Err("has no certificate in tls.crt".into());
    };
    let certificate = pem.parse_x509().map_err(|_| "has a certificate that cannot be parsed")?;
    let validity = certificate.validity();
    let time =
        |seconds: i64| Timestamp::from_second(seconds).map_or(String::new(), |t| t.to_string());
    if validity.not_after.timestamp() < now.as_second() {
        return Err(format!("expired at {}", time(validity.not_after.timestamp())));
    }
    if validity.not_before.timestamp() > now.as_second() {
        return Err(format!("is not valid before {}", time(validity.not_before.timestamp())));
    }
    let names = names(&certificate);
    let covers = |host: &str| {
        let wildcard = host.split_once('.').map(|(_, domain)| format!("*.{domain}"));
        names.iter().any(|name| name == host || Some(name) == wildcard.as_ref())
    };
    match hosts.iter().map(text).find(|host| !covers(host)) {
        Some(host) if names.is_empty() => {
            Err(format!("has no subject alternative name for {host}"))
        }
        Some(host) => Err(format!("is for {} and not for {host}", names.join(", "))),
        None => Ok(()),
    }
}

fn names(certificate: &X509Certificate<'_>) -> Vec<String> {
    let names = certificate.subject_alternative_name().ok().flatten();
    let names = names.into_iter().flat_map(|names| &names.value.general_names);
    let names = names.filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        _ => None,
    });
    names.collect()
}

/// Examines the Secrets that the annotations for access control name.
pub fn credentials(cluster: &Cluster<'_>, object: &Value, ingress: &Ingress) -> Vec<Finding> {
    let (options, mut findings) = (Annotations::of(ingress).options, Vec::new());
    let (basic, within) = (&options.access.basic, namespace(object));
    for name in BTreeSet::from_iter(options.secrets()) {
        let mut report = |effect: &str, why: &str, action: &str| {
            let cause = format!("{effect}, because secret/{name} {why}");
            let finding = Finding::error("IngressCredentialsInvalid", object, cause);
            findings.push(finding.part(format!("secret/{name} {why}")).remedy(Remedy::new(action)));
        };
        const UNAVAILABLE: &str = "requests get 503";
        let secret = match cluster.get(kinds::SECRET, within, name) {
            Read::Found(secret) => Secret::deserialize(secret).unwrap_or_default(),
            Read::Unknown => continue,
            Read::Absent => {
                let action = match cluster.nearest(kinds::SECRET, within, name) {
                    Some(near) => {
                        format!("name the nearest existing Secret, {near}, in the annotation")
                    }
                    None => "create the Secret".into(),
                };
                report(UNAVAILABLE, "does not exist", &action);
                continue;
            }
        };
        if basic.secret.as_deref() == Some(name) {
            let users = htpasswd::users(&secret, basic.is_map).inspect_err(|why| {
                report(UNAVAILABLE, why, "store the output of `htpasswd -nB USER` in the key auth");
            });
            for (user, _) in
                users.iter().flatten().filter(|(_, hash)| htpasswd::scheme(hash).is_none())
            {
                let why = format!("has an unsupported hash for the user {user:?}");
                report("a user cannot log in", &why, "create the hash with `htpasswd -B`");
            }
        }
        if options.client_auth.secret.as_deref() == Some(name) {
            let data = secret.data.unwrap_or_default();
            let has_certificate =
                |pem: &[u8]| matches!(Pem::iter_from_buffer(pem).next(), Some(Ok(_)));
            if !data.get("ca.crt").is_some_and(|bundle| has_certificate(&bundle.0)) {
                report(
                    UNAVAILABLE,
                    "has no certificate in ca.crt",
                    "store the clients' CA in ca.crt",
                );
            } else if data.contains_key("ca.crl") {
                let why = "has a revocation list, which rkube does not support";
                report(
                    UNAVAILABLE,
                    why,
                    "remove ca.crl, and replace the CA to revoke certificates",
                );
            }
        }
    }
    findings
}
