//! The certificates of an Ingress or a Gateway: invalid ones, expiring ones, and failures of automatic ones.

use crate::cluster::{Cluster, Read};
use crate::object::{duration_text, shown};
use crate::remedy::command;
use crate::rules::purpose::is_known_rehearsal;
use crate::{Diagnosis, Finding, Remedy};
use base64::{Engine, engine::general_purpose::STANDARD};
use jiff::{SignedDuration, Timestamp};
use rkube_api::extensions::acme::{self, Cause, Problem, Status};
use rkube_api::kinds;
use rkube_api::object::{list, namespace, text};
use rkube_api::tls_secret::Leaf;
use serde_json::{Value, json};

/// How long before its expiry a certificate is reported, but for at most a fifth of its lifetime. Automatic renewals
/// begin earlier.
const EXPIRY_NOTICE: SignedDuration = SignedDuration::from_hours(30 * 24);
const CREATE: &str = "create secret tls {} --cert=CERT_FILE --key=KEY_FILE";

/// The namespace, the name and the required hosts of each TLS Secret. A listener may spread its hosts over several.
fn secrets(object: &Value) -> impl Iterator<Item = (&str, &str, &[Value])> {
    let own = namespace(object);
    let entries = list(&object["spec"]["tls"]).iter();
    let references = list(&object["spec"]["listeners"])
        .iter()
        .flat_map(|listener| list(&listener["tls"]["certificateRefs"]));
    let of_gateway = references
        .map(move |to| (to["namespace"].as_str().unwrap_or(own), text(&to["name"]), &[][..]));
    entries.map(move |tls| (own, text(&tls["secretName"]), list(&tls["hosts"]))).chain(of_gateway)
}

pub fn examine(cluster: &Cluster<'_>, object: &Value, diagnosis: &mut Diagnosis) {
    let automatic = acme::automatic(object);
    let now = cluster.now();
    for (name, status) in &automatic {
        let is_disabled =
            status.problem.as_ref().is_some_and(|problem| problem.cause == Cause::NotEnabled);
        if is_disabled && is_known_rehearsal(cluster) {
            diagnosis.details.push("a rehearsal orders no certificates".into());
            continue;
        }
        diagnosis.details.extend((!name.is_empty()).then(|| describe(name, status)));
        diagnosis.in_progress |= status.expires.is_none() && status.problem.is_none();
        let finding = status.problem.as_ref().map(|problem| failure(object, status, problem, now));
        diagnosis.findings.extend(finding.map(|finding| finding.part(format!("secret/{name}"))));
    }
    for (index, (within, name, hosts)) in secrets(object).enumerate() {
        let is_explained = |status: &Status| status.expires.is_none() || status.problem.is_some();
        if name.is_empty() || automatic.get(name).is_some_and(is_explained) {
            continue;
        }
        let cause =
            |why: &str| format!("browsers reject its certificate, because secret/{name} {why}");
        let finding = match cluster.secret_with_values(within, name) {
            // A Gateway reports that in a condition.
            Read::Absent if object["spec"]["tls"].is_array() => {
                let change = cluster.nearest(kinds::SECRET, within, name).map(|near| {
                    let path = format!("/spec/tls/{index}/secretName");
                    Remedy::new(format!("use the nearest existing Secret, {near}"))
                        .patch(object, &json!([{"op": "replace", "path": path, "value": near}]))
                });
                Finding::error("TlsSecretNotFound", object, cause("does not exist"))
                    .remedy(change)
                    .remedy(Remedy::new("create the Secret").run(within, CREATE, &[name]))
            }
            Read::Absent | Read::Unknown => continue,
            Read::Found(secret) => {
                let finding = match check(secret, hosts, now) {
                    Err(why) => Finding::error("CertificateInvalid", object, cause(&why)),
                    Ok(leaf) => {
                        let issuer = &leaf.issuer;
                        let expiry = leaf.not_after;
                        let left = leaf.not_after.duration_since(now);
                        if !automatic.contains_key(name) {
                            diagnosis.details.push(format!("secret/{name}: issued by {issuer}, expires at {expiry}, not renewed by rkube"));
                        }
                        if left > EXPIRY_NOTICE.min(leaf.lifetime() / 5) {
                            continue;
                        }
                        let cause = format!("the certificate in secret/{name} expires at {expiry}");
                        Finding::warning("CertificateExpiring", object, cause)
                            .evidence(format!("time left: {}", duration_text(left)))
                    }
                };
                let create = command(within, CREATE, &[name]);
                let apply = command(within, "apply -f -", &[]);
                let replace = format!("{create} --dry-run=client -o json | {apply}");
                let action = "store a valid certificate for the hosts".into();
                finding.remedy(Remedy { action, commands: vec![replace] })
            }
        };
        diagnosis.findings.push(finding.part(format!("secret/{name}")));
    }
}

fn describe(secret: &str, status: &Status) -> String {
    let current = match status.issuer.as_ref().zip(status.expires) {
        Some((issuer, expiry)) => format!("issued by {issuer}, expires at {expiry}"),
        None => "no certificate yet".into(),
    };
    let next = match (status.next_attempt, &status.problem) {
        (Some(at), None) => format!(", renewal at {at:.0}"),
        (Some(at), Some(_)) => format!(", next attempt at {at:.0}"),
        (None, None) => ", an order is in progress".into(),
        (None, Some(_)) => String::new(),
    };
    format!("secret/{secret}: {current}{next}")
}

fn failure(object: &Value, status: &Status, problem: &Problem, now: Timestamp) -> Finding {
    let (system, settings) = acme::SETTINGS;
    let remedy = match problem.cause {
        Cause::NotEnabled => Remedy::new(
            "accept the terms of Let's Encrypt, which publishes the host names",
        )
        .run(system, "create configmap {} --from-literal=accept-terms=true", &[settings]),
        Cause::InvalidSettings | Cause::NotPermitted => Remedy::new(
            "have an administrator change the settings",
        )
        .run(system, "edit configmap {}", &[settings]),
        Cause::InvalidRequest => {
            Remedy::new("correct the request").run(namespace(object), "edit {}", &[&shown(object)])
        }
        Cause::Wildcard => {
            Remedy::new("list each host, or have an administrator add the domain to dns-domains")
                .run(system, "edit configmap {}", &[settings])
        }
        Cause::HostTaken => {
            Remedy::new("use another host, or have it removed from the other namespace")
        }
        Cause::Dns => Remedy::new(
            "point all A and AAAA records at the nodes; if the address is that of their router or cloud VM, open port 80 there",
        ),
        Cause::DnsCredentials => Remedy::new(
            "have an administrator correct the Secret kube-system/acme-dns, or the key's permissions at the DNS provider",
        ),
        Cause::DnsZone => Remedy::new(
            "give the host a CNAME record _acme-challenge that leads into a zone of the DNS provider, and check the NS records of that zone",
        ),
        Cause::PortClosed => {
            Remedy::new("free port 80 on the nodes, and open it to the internet in all firewalls")
        }
        Cause::Caa => {
            Remedy::new("add a CAA record for the CA, such as `0 issue \"letsencrypt.org\"`")
        }
        Cause::RateLimited => Remedy::new("wait for the next attempt"),
        Cause::ForeignSecret | Cause::Other => Remedy::new("correct what the message names"),
    };
    let can_retry_early = problem.cause != Cause::RateLimited;
    let next_attempt = if can_retry_early { status.next_attempt } else { None };
    let retry = next_attempt.map(|at| {
        let values = [shown(object), format!("rkube.dev/retry={}", at.as_second())];
        Remedy::new("then try again without waiting").run(
            namespace(object),
            "annotate {} {} --overwrite",
            &[&values[0], &values[1]],
        )
    });
    let finding = match status.expires.filter(|expiry| *expiry > now) {
        Some(expiry) => Finding::warning(
            "CertificateNotRenewed",
            object,
            format!("its certificate expires at {expiry} and is not renewed, because {problem}"),
        ),
        None => Finding::error(
            "CertificateNotIssued",
            object,
            format!("it has no valid certificate, because {problem}"),
        ),
    };
    finding.remedy(remedy).remedy(retry)
}

fn check(secret: &Value, hosts: &[Value], now: Timestamp) -> Result<Leaf, String> {
    for part in ["tls.crt", "tls.key"] {
        if text(&secret["data"][part]).is_empty() {
            return Err(format!("has no {part}"));
        }
    }
    let pem = STANDARD.decode(text(&secret["data"]["tls.crt"])).unwrap_or_default();
    let leaf = Leaf::parse(&pem).ok_or("has no certificate in tls.crt")?;
    match hosts.iter().map(text).find(|host| !leaf.covers(host)) {
        _ if leaf.not_after < now => Err(format!("expired at {}", leaf.not_after)),
        _ if leaf.not_before > now => Err(format!("is not valid before {}", leaf.not_before)),
        Some(host) if leaf.names.is_empty() => {
            Err(format!("has no subject alternative name for {host}"))
        }
        Some(host) => Err(format!("is for {} and not for {host}", leaf.names.join(", "))),
        None => Ok(leaf),
    }
}
