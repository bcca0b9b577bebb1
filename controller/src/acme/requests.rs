//! Which certificates the Ingresses and Gateways request, and which of those they may have. Pure.

use super::dns::Provider;
use super::{View, digest};
use crate::common::namespace;
use instant_acme::LetsEncrypt;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use rkube_api::extensions::acme::{
    self, CERT_MANAGER_ISSUERS, Cause, Problem, Settings, TLS_ACME, is_local, is_within,
};
use rkube_api::gateway::{self, Gateway, Kind, Object};
use rkube_api::ingress::{seniority, wildcard_of};
use rkube_api::object::typed::find_annotation;
use rkube_api::object::{list, text};
use rkube_runtime::{ObjectKey, event::reference};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// The [`Request::issuer`] that stands for the local CA.
pub const LOCAL_CA: &str = "localhost";

/// A certificate that a namespace may have.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct Request {
    pub namespace: String,
    pub secret: String,
    pub hosts: BTreeSet<String>,
    /// The URL of an ACME directory, or [`LOCAL_CA`].
    pub issuer: String,
}

impl Request {
    /// The names of the certificate. Let's Encrypt rejects an order with a wildcard and a host that it covers.
    pub fn names(&self) -> Vec<String> {
        let is_covered = |host: &String| {
            wildcard_of(host)
                .is_some_and(|wildcard| wildcard != *host && self.hosts.contains(&wildcard))
        };
        self.hosts.iter().filter(|host| !is_covered(host)).cloned().collect()
    }

    /// The name of the request's record.
    pub fn id(&self) -> String {
        format!("acme-{}", digest(self))
    }
}

/// An Ingress, a Gateway or a route.
pub struct Site<'a> {
    pub metadata: &'a ObjectMeta,
    pub reference: ObjectReference,
    /// The Secrets that are to be filled, with their hosts. Empty if the object requests nothing.
    pub secrets: Vec<(ObjectKey, Vec<String>)>,
    hosts: Vec<&'a str>,
    /// The namespaces for which the object claims its hosts: its own, and those of a route's Gateways.
    namespaces: Vec<String>,
}

fn cert_manager_issuer(metadata: &ObjectMeta) -> Option<&str> {
    CERT_MANAGER_ISSUERS.iter().find_map(|key| find_annotation(metadata, key))
}

/// Whether an object requests certificates from this controller.
pub fn is_requesting(metadata: &ObjectMeta, has_cert_manager: bool) -> bool {
    let is_for_cert_manager = cert_manager_issuer(metadata).is_some()
        || find_annotation(metadata, TLS_ACME) == Some("true");
    match find_annotation(metadata, acme::REQUEST) {
        Some("false") => false,
        _ if is_for_cert_manager => !has_cert_manager,
        request => request.is_some(),
    }
}

impl<'a> Site<'a> {
    /// All sites, oldest first.
    pub fn all(view: &'a View) -> Vec<Self> {
        let served = gateway::gateways(&view.gateways);
        let mut sites = Vec::new();
        for ingress in &view.ingresses {
            sites.push(Site::of_ingress(ingress, view));
        }
        for kind in [Kind::Gateway].into_iter().chain(Kind::ROUTES) {
            for object in view.gateways.of(kind) {
                sites.push(Site::of_gateway(object, &served, view));
            }
        }
        sites.sort_by_key(|site| seniority(site.metadata));
        sites
    }

    fn claims_for(&self, namespace: &str) -> bool {
        self.namespaces.iter().any(|claimant| claimant == namespace)
    }

    fn of_ingress(ingress: &'a Ingress, view: &View) -> Self {
        let metadata = &ingress.metadata;
        let namespace = namespace(metadata);
        let tls_entries = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
        let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
        let rule_hosts = rules.flat_map(|rule| &rule.host);
        let tls_hosts = tls_entries.clone().flat_map(|tls| tls.hosts.iter().flatten());
        let mut secrets = Vec::new();
        if view.classes.serve(ingress) {
            for tls in tls_entries.cloned() {
                let secret = ObjectKey::new(namespace, tls.secret_name.unwrap_or_default());
                secrets.push((secret, tls.hosts.unwrap_or_default()));
            }
        }
        Site {
            metadata,
            reference: reference(ingress),
            secrets: requested(metadata, secrets, view),
            hosts: rule_hosts.chain(tls_hosts).map(String::as_str).collect(),
            namespaces: vec![namespace.into()],
        }
    }

    /// The site of a Gateway or a route.
    fn of_gateway(object: &'a Object, served: &[Gateway], view: &View) -> Self {
        let Object { metadata, spec, .. } = object;
        let namespace = object.namespace();
        let gateway = served.iter().find(|gateway| std::ptr::eq(&*gateway.object, object));
        let mut secrets = Vec::new();
        for listener in gateway.into_iter().flat_map(|gateway| &gateway.listeners) {
            for (secret_namespace, name) in listener.certificates.iter().flatten() {
                // A ReferenceGrant permits reading another namespace's Secret, but not writing it.
                if secret_namespace == namespace {
                    secrets
                        .push((ObjectKey::new(namespace, name), vec![listener.hostname.clone()]));
                }
            }
        }
        let listener_hosts = list(&spec["listeners"]).iter().map(|listener| &listener["hostname"]);
        let route_hosts = list(&spec["hostnames"]);
        let parents = list(&spec["parentRefs"])
            .iter()
            .flat_map(|parent| gateway::parent_gateway(parent, namespace));
        let parent_namespaces = parents.map(|(parent_namespace, _)| parent_namespace);
        Site {
            metadata,
            reference: object.reference(),
            secrets: requested(metadata, secrets, view),
            hosts: listener_hosts.chain(route_hosts).map(text).collect(),
            namespaces: parent_namespaces.chain([namespace.into()]).collect(),
        }
    }
}

/// The Secrets that an object requests, given those that the nodes serve for it. A request without any Secret gets a
/// nameless one, for which the error is reported.
fn requested(
    metadata: &ObjectMeta,
    mut secrets: Vec<(ObjectKey, Vec<String>)>,
    view: &View,
) -> Vec<(ObjectKey, Vec<String>)> {
    if !is_requesting(metadata, view.has_cert_manager) {
        return Vec::new();
    }
    if secrets.is_empty() && find_annotation(metadata, acme::REQUEST).is_some() {
        secrets.push((ObjectKey::new(namespace(metadata), ""), Vec::new()));
    }
    secrets
}

/// Decides which namespace may have the certificates of a host.
pub struct Owners<'a> {
    /// Oldest first.
    sites: &'a [Site<'a>],
    /// The indexes of the sites that name a host or a wildcard.
    claims: HashMap<&'a str, Vec<usize>>,
    /// The owners so far.
    previous: &'a BTreeMap<String, acme::Host>,
}

impl<'a> Owners<'a> {
    pub fn new(sites: &'a [Site<'a>], previous: &'a BTreeMap<String, acme::Host>) -> Self {
        let mut claims = HashMap::<_, Vec<_>>::new();
        for (index, site) in sites.iter().enumerate() {
            for host in &site.hosts {
                claims.entry(*host).or_default().push(index);
            }
        }
        Owners { sites, claims, previous }
    }

    /// Whether a namespace owns a host. The oldest object decides, but an owner keeps its host for as long as it names
    /// it. Otherwise a tenant could take any host by adding it to an old Ingress.
    pub fn owns(&self, namespace: &str, host: &str) -> bool {
        let claimants = self.claimants(host);
        let covering = wildcard_of(host).and_then(|wildcard| self.previous.get(&wildcard));
        for owner in self.previous.get(host).into_iter().chain(covering) {
            let is_still_claimed = claimants.iter().any(|site| site.claims_for(&owner.namespace));
            if is_still_claimed {
                return owner.namespace == namespace;
            }
        }
        claimants.first().is_some_and(|oldest| oldest.claims_for(namespace))
    }

    /// A host of another namespace for which the certificate of a wildcard would be valid.
    fn foreign_host_within(&self, namespace: &str, wildcard: &str) -> Option<&'a str> {
        let covered =
            self.claims.keys().filter(|host| wildcard_of(host).is_some_and(|own| own == wildcard));
        covered.copied().filter(|host| !self.owns(namespace, host)).min()
    }

    /// The sites that name a host or a wildcard above it, oldest first.
    fn claimants(&self, host: &str) -> Vec<&'a Site<'a>> {
        let wildcards = host.match_indices('.').map(|(dot, _)| format!("*{}", &host[dot..]));
        let mut indexes = BTreeSet::<usize>::new();
        for name in wildcards.chain([host.to_owned()]) {
            indexes.extend(self.claims.get(name.as_str()).into_iter().flatten());
        }
        indexes.into_iter().map(|index| &self.sites[index]).collect()
    }
}

/// What all sites request for one Secret.
#[derive(Default)]
pub struct DesiredCertificate<'a> {
    pub hosts: BTreeSet<String>,
    /// Oldest first.
    sites: Vec<&'a ObjectMeta>,
}

impl<'a> DesiredCertificate<'a> {
    pub fn by_secret(sites: &'a [Site]) -> BTreeMap<&'a ObjectKey, Self> {
        let mut by_secret = BTreeMap::<_, DesiredCertificate>::new();
        for site in sites {
            for (secret, hosts) in &site.secrets {
                let desired = by_secret.entry(secret).or_default();
                desired.hosts.extend(hosts.iter().filter(|host| !host.is_empty()).cloned());
                desired.sites.push(site.metadata);
            }
        }
        by_secret
    }

    /// Changes whenever a user changes one of the sites, the settings or the credentials for DNS.
    pub fn version(&self, view: &View) -> String {
        let versions = self.sites.iter().map(|metadata| {
            let annotations =
                metadata.annotations.iter().flatten().filter(|(key, _)| *key != acme::STATUS);
            (&metadata.uid, metadata.generation, Vec::from_iter(annotations))
        });
        let credentials =
            view.dns_credentials.as_ref().map(|secret| &secret.metadata.resource_version);
        digest(&(Vec::from_iter(versions), view.settings.as_ref().ok(), credentials))
    }

    /// Checks that the namespace may have the certificate, and selects its issuer.
    pub fn admit(
        &self,
        secret: &ObjectKey,
        owners: &Owners,
        view: &View,
    ) -> Result<Request, Problem> {
        let hosts = &self.hosts;
        let invalid = |why: &str| Err(Cause::InvalidRequest.with(why));
        let mut annotations =
            self.sites.iter().flat_map(|site| find_annotation(site, acme::REQUEST));
        if annotations.any(|value| value != "true") {
            return invalid("the annotation rkube.dev/acme is neither true nor false");
        }
        if secret.name.is_empty() || hosts.is_empty() {
            return invalid(
                "it needs a class of the built-in proxy, and a TLS entry with a host and a Secret of its namespace",
            );
        }
        if let Some(host) = hosts.iter().find(|host| !owners.owns(&secret.namespace, host)) {
            return Err(Cause::HostTaken.with(format!("{host} belongs to another namespace")));
        }
        for wildcard in hosts.iter().filter(|host| host.starts_with('*')) {
            if let Some(host) = owners.foreign_host_within(&secret.namespace, wildcard) {
                return Err(Cause::HostTaken.with(format!(
                    "{wildcard} covers {host}, which belongs to another namespace"
                )));
            }
        }
        let local_hosts = hosts.iter().filter(|host| is_local(host)).count();
        let issuer = if local_hosts == 0 {
            let settings = view.settings.as_ref().map_err(Problem::clone)?;
            let directory = self.directory(settings)?;
            if hosts.iter().any(|host| settings.uses_dns(host)) {
                Provider::read(view.dns_credentials.as_deref())?;
            }
            directory
        } else if local_hosts == hosts.len() {
            LOCAL_CA
        } else {
            return invalid("names below .localhost need a Secret of their own");
        };
        let ObjectKey { namespace, name: secret } = secret.clone();
        Ok(Request { namespace, secret, hosts: hosts.clone(), issuer: issuer.into() })
    }

    /// The URL of the ACME directory, if the settings permit the hosts and the issuers that the sites name.
    fn directory<'s>(&self, settings: &'s Settings) -> Result<&'s str, Problem> {
        let unlisted = |key: &str, name: &str| {
            Err(Cause::NotPermitted.with(format!(
                "the key {key} of the ConfigMap kube-system/acme does not list {name:.253}"
            )))
        };
        for host in &self.hosts {
            if host.starts_with('*') && !settings.uses_dns(host) {
                return Err(Cause::Wildcard
                    .with(format!("{host} is a wildcard, which needs a DNS-01 challenge")));
            }
            let is_permitted = match &settings.domains {
                Some(domains) => domains.iter().any(|domain| is_within(host, domain)),
                None => true,
            };
            if !is_permitted {
                return unlisted("domains", host);
            }
        }
        // With rkube's annotation, a site consents to the configured CA whatever issuer it names.
        let implicit =
            self.sites.iter().filter(|site| find_annotation(site, acme::REQUEST).is_none());
        let issuers = Vec::from_iter(implicit.flat_map(|site| cert_manager_issuer(site)));
        // Any other name may mean a private CA, whose hosts must not appear in public logs.
        let is_known = |name: &str| {
            name.contains("letsencrypt") || settings.issuers.iter().any(|known| known == name)
        };
        if let Some(name) = issuers.iter().find(|name| !is_known(name)) {
            return unlisted("issuers", name);
        }
        let staging_sites = issuers.iter().filter(|name| name.contains("staging")).count();
        let is_staging = staging_sites == self.sites.len();
        let default = if is_staging { LetsEncrypt::Staging } else { LetsEncrypt::Production };
        Ok(settings.directory.as_deref().unwrap_or(default.url()))
    }
}
