//! Automatic certificates: their settings, and what their controller publishes for the nodes and for users.

use crate::tls_secret::Leaf;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The ConfigMap with the [`Settings`].
pub const SETTINGS: (&str, &str) = ("kube-system", "acme");
/// The Secret with the credentials with which the leader changes DNS records.
pub const DNS_CREDENTIALS: (&str, &str) = ("kube-system", "acme-dns");
/// The ConfigMap with a [`Host`] in JSON under the [`host_key`] of each host that has an automatic certificate.
pub const HOSTS: (&str, &str) = ("kube-system", "rkube-acme-hosts");
/// On an Ingress or a Gateway: `"true"` requests certificates, and `"false"` overrides cert-manager's annotations.
pub const REQUEST: &str = "rkube.dev/acme";
/// cert-manager's annotations that name an issuer. They request certificates while cert-manager is not installed.
pub const CERT_MANAGER_ISSUERS: [&str; 2] =
    ["cert-manager.io/cluster-issuer", "cert-manager.io/issuer"];
/// The same, with the value `"true"`, for its default issuer.
pub const TLS_ACME: &str = "kubernetes.io/tls-acme";
/// On an Ingress or a Gateway: its [`Statuses`] in JSON. Users can edit it, so no decision depends on it.
pub const STATUS: &str = "rkube.dev/certificates.v1";
/// The reason of the event about a [`Problem`].
pub const FAILED_REASON: &str = "CertificateFailed";
/// The path below which a CA requests the tokens of HTTP-01 challenges.
pub const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// The port of name servers.
pub const DNS_PORT: u16 = 53;

/// Whether `host` is `domain` or a name below it.
pub fn is_within(host: &str, domain: &str) -> bool {
    host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// Whether an object requests certificates, from rkube or from cert-manager.
pub fn may_request(object: &Value) -> bool {
    let annotations = &object["metadata"]["annotations"];
    let names_issuer = CERT_MANAGER_ISSUERS.iter().any(|key| annotations[key].is_string());
    match annotations[REQUEST].as_str() {
        Some(request) => request != "false",
        None => names_issuer || annotations[TLS_ACME] == "true",
    }
}

/// The key of a host in [`HOSTS`]. No key can have `*`, and no host `_`.
pub fn host_key(host: &str) -> String {
    host.replace('*', "_")
}

/// The host or the wildcard that a key of [`HOSTS`] stands for.
pub fn host_of_key(key: &str) -> String {
    key.replace('_', "*")
}

/// Whether a host gets its certificate from the cluster's local CA.
pub fn is_local(host: &str) -> bool {
    is_within(host, "localhost")
}

/// An administrator's consent to ACME, and its options.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Settings {
    /// `None` for Let's Encrypt.
    pub directory: Option<String>,
    /// The PEM bundle that replaces the system's roots for connections to the directory.
    pub ca: Option<String>,
    pub email: Option<String>,
    pub profile: Option<String>,
    /// The permitted domains; `None` permits all.
    pub domains: Option<Vec<String>>,
    /// The names of cert-manager's issuers that mean this CA.
    pub issuers: Vec<String>,
    /// The domains whose hosts are validated through DNS-01 challenges.
    pub dns_domains: Vec<String>,
    /// The namespaces whose own users may request such certificates, each with a domain.
    #[serde(skip)]
    pub dns_namespaces: Vec<(String, String)>,
    /// The resolver that finds their zones, in place of the leader's own.
    pub dns_resolver: Option<SocketAddr>,
}

/// Parses the address of a name server, whose port is optional.
pub fn name_server(text: &str) -> Option<SocketAddr> {
    text.parse().ok().or_else(|| Some(SocketAddr::new(text.parse().ok()?, DNS_PORT)))
}

impl Settings {
    /// Whether a host is validated through DNS, and not through HTTP.
    pub fn uses_dns(&self, host: &str) -> bool {
        self.dns_domains.iter().any(|domain| is_within(host, domain))
    }

    pub fn admits_to_dns(&self, namespace: &str, host: &str) -> bool {
        self.dns_namespaces
            .iter()
            .any(|(listed, domain)| listed == namespace && is_within(host, domain))
    }

    /// Reads the data of the ConfigMap [`SETTINGS`].
    ///
    /// # Errors
    /// If the terms are not accepted, or a key is invalid or unknown: it may be a misspelled restriction.
    pub fn read(data: &BTreeMap<String, String>) -> Result<Self, Problem> {
        let invalid = |what: &str| {
            let (namespace, name) = SETTINGS;
            Err(Cause::InvalidSettings.with(format!("the ConfigMap {namespace}/{name} {what}")))
        };
        let mut settings = Settings::default();
        let mut accepts_terms = false;
        for (key, value) in data {
            let value = value.trim_start_matches('\u{feff}').trim();
            let non_empty = (!value.is_empty()).then(|| value.to_owned());
            let words = value.split(',').flat_map(str::split_whitespace);
            let words = words.map(|word| word.trim_matches(['*', '.']).to_ascii_lowercase());
            let is_https = || value.starts_with("https://") && value.parse::<http::Uri>().is_ok();
            match key.as_str() {
                "accept-terms" => accepts_terms = value == "true",
                "directory" if is_https() => settings.directory = non_empty,
                "directory" => return invalid("has a directory that is not an HTTPS URL"),
                "ca" if Leaf::parse(value.as_bytes()).is_some() => settings.ca = non_empty,
                "ca" => return invalid("has no PEM certificate in the key ca"),
                "email" => settings.email = non_empty,
                "profile" => settings.profile = non_empty,
                "domains" => settings.domains = Some(words.collect()),
                "issuers" => settings.issuers = words.collect(),
                "dns-domains" => settings.dns_domains = words.collect(),
                "dns-namespaces" => {
                    for word in words {
                        let Some((namespace, domain)) = word.split_once('=') else {
                            return invalid("has dns-namespaces that are not NAMESPACE=DOMAIN");
                        };
                        settings
                            .dns_namespaces
                            .push((namespace.into(), domain.trim_start_matches("*.").into()));
                    }
                }
                "dns-resolver" if name_server(value).is_some() => {
                    settings.dns_resolver = name_server(value)
                }
                "dns-resolver" => return invalid("has a dns-resolver that is not an IP address"),
                _ => return invalid(&format!("has the unknown key {key:?}")),
            }
        }
        if accepts_terms { Ok(settings) } else { invalid("lacks accept-terms=true") }
    }
}

/// What the nodes know about the challenges of a host name.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct Host {
    /// Only this namespace receives the requests for other tokens. Any other could pass a challenge of its own.
    pub namespace: String,
    /// The responses to pending challenges, by token.
    pub responses: BTreeMap<String, String>,
}

/// The certificates of an object, by the name of their Secret.
pub type Statuses = BTreeMap<String, Status>;

/// Parses the annotation [`STATUS`].
pub fn statuses(annotation: Option<&str>) -> Statuses {
    annotation.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// The certificates that rkube obtains for an object.
pub fn automatic(object: &Value) -> Statuses {
    let mut certificates = statuses(object["metadata"]["annotations"][STATUS].as_str());
    certificates.retain(|_, status| {
        let is_provided_by_user = status.problem.is_some() && status.failure().is_none();
        !is_provided_by_user
    });
    certificates
}

/// The state of an automatic certificate.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// The issuer and the expiry, once the Secret has a certificate for all hosts.
    pub issuer: Option<String>,
    pub expires: Option<Timestamp>,
    /// When the certificate is renewed, or a failed order is repeated.
    pub next_attempt: Option<Timestamp>,
    pub problem: Option<Problem>,
}

impl Status {
    /// The problem, unless it is only that the user provides the certificate.
    pub fn failure(&self) -> Option<&Problem> {
        self.problem.as_ref().filter(|problem| problem.cause != Cause::ForeignSecret)
    }
}

/// Why a certificate is not issued or renewed.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, thiserror::Error)]
#[error("{message}")]
pub struct Problem {
    pub cause: Cause,
    pub message: String,
}

/// The kinds of problems that have different remedies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Cause {
    NotEnabled,
    InvalidSettings,
    /// The settings do not list the domain or the issuer.
    NotPermitted,
    InvalidRequest,
    Wildcard,
    HostTaken,
    /// The user has provided the Secret.
    ForeignSecret,
    Dns,
    /// The Secret [`DNS_CREDENTIALS`] is missing or invalid, or the provider rejects it.
    DnsCredentials,
    /// The record of a challenge belongs to a zone that the provider does not have, or does not publish.
    DnsZone,
    PortClosed,
    Caa,
    RateLimited,
    #[serde(other)]
    Other,
}

impl Cause {
    pub fn with(self, message: impl Into<String>) -> Problem {
        Problem { cause: self, message: message.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_never_fail_open() {
        let read = |key: &str, value: &str| {
            let data = [("accept-terms", "\u{feff}true\r\n"), (key, value)];
            Settings::read(&data.map(|(key, value)| (key.into(), value.into())).into())
        };
        let domains = |value| read("domains", value).unwrap().domains.unwrap();
        assert_eq!(
            domains("A.example, *.b.example\r\nc.example."),
            ["a.example", "b.example", "c.example"]
        );
        assert!(domains("").is_empty());
        for (key, value) in [
            ("domain", "a.example"),
            ("accept-terms", "no"),
            ("directory", ""),
            ("directory", "http://ca"),
            ("ca", "ca.pem"),
            ("dns-resolver", "dns.example"),
            ("dns-namespaces", "shop"),
        ] {
            assert!(read(key, value).unwrap_err().message.contains(key));
        }
    }
}
