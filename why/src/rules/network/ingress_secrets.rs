//! The Secrets with the credentials for the access control of an Ingress.

use crate::cluster::{Cluster, Read};
use crate::{Finding, Remedy};
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::Ingress;
use rkube_api::ingress::{Annotations, htpasswd};
use rkube_api::kinds;
use rkube_api::object::namespace;
use rkube_api::tls_secret::Leaf;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeSet;

/// Examines the Secrets that the annotations for access control name.
pub fn credentials(cluster: &Cluster<'_>, object: &Value, ingress: &Ingress) -> Vec<Finding> {
    let options = Annotations::of(ingress).options;
    let mut findings = Vec::new();
    let basic = &options.access.basic;
    let within = namespace(object);
    for name in BTreeSet::from_iter(options.secrets()) {
        let finding = |effect: &str, why: &str, action: &str| {
            let cause = format!("{effect}, because secret/{name} {why}");
            let finding = Finding::error("IngressCredentialsInvalid", object, cause);
            finding.part(format!("secret/{name} {why}")).remedy(Remedy::new(action))
        };
        const UNAVAILABLE: &str = "requests get 503";
        let secret = match cluster.secret_with_values(within, name) {
            Read::Found(secret) => Secret::deserialize(secret).unwrap_or_default(),
            Read::Unknown => continue,
            Read::Absent => {
                let action = match cluster.nearest(kinds::SECRET, within, name) {
                    Some(near) => {
                        format!("name the nearest existing Secret, {near}, in the annotation")
                    }
                    None => "create the Secret".into(),
                };
                findings.push(finding(UNAVAILABLE, "does not exist", &action));
                continue;
            }
        };
        if basic.secret.as_deref() == Some(name) {
            let users = htpasswd::users(&secret, basic.is_map).inspect_err(|why| {
                let action = "store the output of `htpasswd -nB USER` in the key auth";
                findings.push(finding(UNAVAILABLE, why, action));
            });
            for (user, _) in
                users.iter().flatten().filter(|(_, hash)| htpasswd::scheme(hash).is_none())
            {
                let why = format!("has an unsupported hash for the user {user:?}");
                let found =
                    finding("a user cannot log in", &why, "create the hash with `htpasswd -B`");
                let part = found.part.clone();
                findings.push(found.secret_part(object, &part).quoting(format!("{user:?}")));
            }
        }
        if options.client_auth.secret.as_deref() == Some(name) {
            let data = secret.data.unwrap_or_default();
            if data.get("ca.crt").and_then(|bundle| Leaf::parse(&bundle.0)).is_none() {
                findings.push(finding(
                    UNAVAILABLE,
                    "has no certificate in ca.crt",
                    "store the clients' CA in ca.crt",
                ));
            } else if data.contains_key("ca.crl") {
                let why = "has a revocation list, which rkube does not support";
                findings.push(finding(
                    UNAVAILABLE,
                    why,
                    "remove ca.crl, and replace the CA to revoke certificates",
                ));
            }
        }
    }
    findings
}
