//! Which certificates the Ingresses and Gateways request, and which of those they may have. Pure.

use super::{View, digest};
use crate::common::{annotation, namespace};
use instant_acme::LetsEncrypt;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use rkube_api::extensions::acme::{self, Cause, Problem, Settings, is_local, is_within};
use rkube_api::gateway::{self, Gateway, Kind, Object};
use rkube_api::ingress::seniority;
use rkube_api::object::{list, text};
use rkube_runtime::{ObjectKey, event::reference};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap};

const CERT_MANAGER_ISSUERS: [&str; 2] =
    ["cert-manager.io/cluster-issuer", "cert-manager.io/issuer"];
const TLS_ACME: &str = "kubernetes.io/tls-acme";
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
    CERT_MANAGER_ISSUERS.iter().find_map(|key| annotation(metadata, key))
}

/// Whether an object requests certificates from this controller.
pub fn is_requesting(metadata: &ObjectMeta, has_cert_manager: bool) -> bool {
    let is_for_cert_manager =
        cert_manager_issuer(metadata).is_some() || annotation(metadata, TLS_ACME) == Some("true");
    match annotation(metadata, acme::REQUEST) {
        Some("false") => false,
        _ if is_for_cert_manager => !has_cert_manager,
        own => own.is_some(),
    }
}

impl<'a> Site<'a> {
    /// All sites, oldest first.
    pub fn all(view: &'a View) -> Vec<Self> {
        let served = gateway::gateways(&view.gateways);
        let objects =
            [Kind::Gateway].into_iter().chain(Kind::ROUTES).flat_map(|kind| view.gateways.of(kind));
        let ingresses = view.ingresses.iter().map(|ingress| Site::of_ingress(ingress, view));
        let mut all = Vec::from_iter(
            ingresses.chain(objects.map(|object| Site::of_gateway(object, &served, view))),
        );
        all.sort_by_key(|site| seniority(site.metadata));
        all
    }

    fn of_ingress(ingress: &'a Ingress, view: &View) -> Self {
        let metadata = &ingress.metadata;
        let within = namespace(&ingress.metadata);
        let tls = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
        let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
        let hosts = rules
            .flat_map(|rule| &rule.host)
            .chain(tls.clone().flat_map(|tls| tls.hosts.iter().flatten()));
        let secrets = tls.cloned().map(|tls| {
            (
                ObjectKey::new(within, tls.secret_name.unwrap_or_default()),
                tls.hosts.unwrap_or_default(),
            )
        });
        Site {
            metadata,
            reference: reference(ingress),
            secrets: requested(metadata, view.classes.serve(ingress).then_some(secrets), view),
            hosts: hosts.map(String::as_str).collect(),
            namespaces: vec![within.into()],
        }
    }

    fn of_gateway(object: &'a Object, served: &[Gateway], view: &View) -> Self {
        let Object { metadata, spec, .. } = object;
        let within = object.namespace();
        let gateway = served.iter().find(|gateway| std::ptr::eq(&*gateway.object, object));
        let secrets = gateway.map(|gateway| {
            gateway.listeners.iter().flat_map(|listener| {
                // A ReferenceGrant permits reading another namespace's Secret, but not writing it.
                let own = listener.certificates.iter().flatten().filter(|(at, _)| at == within);
                own.map(|(at, name)| (ObjectKey::new(at, name), vec![listener.hostname.clone()]))
            })
        });
        let listened = list(&spec["listeners"]).iter().map(|listener| &listener["hostname"]);
        let parents = list(&spec["parentRefs"])
            .iter()
            .flat_map(|parent| gateway::parent_gateway(parent, within));
        Site {
            metadata,
            reference: object.reference(),
            secrets: requested(metadata, secrets, view),
            hosts: listened.chain(list(&spec["hostnames"])).map(text).collect(),
            namespaces: parents.map(|(at, _)| at).chain([within.into()]).collect(),
        }
    }
}

/// `secrets` is `None` if the nodes do not serve the object. A request without any Secret gets a nameless one, for
/// which the error is reported.
fn requested(
    metadata: &ObjectMeta,
    secrets: Option<impl Iterator<Item = (ObjectKey, Vec<String>)>>,
    view: &View,
) -> Vec<(ObjectKey, Vec<String>)> {
    if !is_requesting(metadata, view.has_cert_manager) {
        return Vec::new();
    }
    let mut secrets = Vec::from_iter(secrets.into_iter().flatten());
    if secrets.is_empty() && annotation(metadata, acme::REQUEST).is_some() {
        secrets.push((ObjectKey::new(namespace(metadata), ""), Vec::new()));
    }
    secrets
}

/// Decides which namespace may have the certificates of a host.
pub struct Owners<'a> {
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
            site.hosts.iter().for_each(|host| claims.entry(*host).or_default().push(index));
        }
        Owners { sites, claims, previous }
    }

    /// Whether a namespace owns a host. The oldest object decides, but an owner keeps its host for as long as it names
    /// it. Otherwise a tenant could take any host by adding it to an old Ingress.
    pub fn owns(&self, namespace: &str, host: &str) -> bool {
        let wildcards = host.match_indices('.').map(|(at, _)| format!("*{}", &host[at..]));
        let claims =
            wildcards.chain([host.to_owned()]).flat_map(|name| self.claims.get(name.as_str()));
        let claims = BTreeSet::from_iter(claims.flatten());
        let mut claimants = claims.iter().map(|index| &self.sites[**index].namespaces);
        match self.previous.get(host) {
            Some(owner) if claimants.clone().any(|all| all.contains(&owner.namespace)) => {
                owner.namespace == namespace
            }
            _ => claimants.next().is_some_and(|oldest| oldest.iter().any(|one| one == namespace)),
        }
    }
}

/// What all sites request for one Secret.
#[derive(Default)]
pub struct Wish<'a> {
    pub hosts: BTreeSet<String>,
    /// Oldest first.
    sites: Vec<&'a ObjectMeta>,
}

impl<'a> Wish<'a> {
    pub fn by_secret(sites: &'a [Site]) -> BTreeMap<&'a ObjectKey, Self> {
        let mut all = BTreeMap::<_, Wish>::new();
        for site in sites {
            for (secret, hosts) in &site.secrets {
                let wish = all.entry(secret).or_default();
                wish.hosts.extend(hosts.iter().filter(|host| !host.is_empty()).cloned());
                wish.sites.push(site.metadata);
            }
        }
        all
    }

    /// Changes whenever a user changes one of the sites, or the settings.
    pub fn version(&self, settings: Option<&Settings>) -> String {
        let versions = self.sites.iter().map(|metadata| {
            let annotations =
                metadata.annotations.iter().flatten().filter(|(key, _)| *key != acme::STATUS);
            (&metadata.uid, metadata.generation, Vec::from_iter(annotations))
        });
        digest(&(Vec::from_iter(versions), settings))
    }

    pub fn admit(
        &self,
        secret: &ObjectKey,
        owners: &Owners,
        view: &View,
    ) -> Result<Request, Problem> {
        let hosts = &self.hosts;
        let invalid = |why: &str| Err(Cause::InvalidRequest.with(why));
        if self
            .sites
            .iter()
            .flat_map(|site| annotation(site, acme::REQUEST))
            .any(|value| value != "true")
        {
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
        let issuer = match hosts.iter().filter(|host| is_local(host)).count() {
            0 => self.directory(view.settings.as_ref().map_err(Problem::clone)?)?,
            all if all == hosts.len() => LOCAL_CA,
            _ => return invalid("names below .localhost need a Secret of their own"),
        };
        let ObjectKey { namespace, name: secret } = secret.clone();
        Ok(Request { namespace, secret, hosts: hosts.clone(), issuer: issuer.into() })
    }

    fn directory<'s>(&self, settings: &'s Settings) -> Result<&'s str, Problem> {
        let unlisted = |key: &str, name: &str| {
            Err(Cause::NotPermitted.with(format!(
                "the key {key} of the ConfigMap kube-system/acme does not list {name:.253}"
            )))
        };
        for host in &self.hosts {
            if host.starts_with('*') {
                return Err(Cause::Wildcard
                    .with(format!("{host} is a wildcard, which needs a DNS-01 challenge")));
            }
            if settings
                .domains
                .as_ref()
                .is_some_and(|all| !all.iter().any(|domain| is_within(host, domain)))
            {
                return unlisted("domains", host);
            }
        }
        let implicit = self.sites.iter().filter(|site| annotation(site, acme::REQUEST).is_none());
        let issuers = Vec::from_iter(implicit.flat_map(|site| cert_manager_issuer(site)));
        // Any other name may mean a private CA, whose hosts must not appear in public logs.
        let is_known = |name: &str| {
            name.contains("letsencrypt") || settings.issuers.iter().any(|known| known == name)
        };
        if let Some(name) = issuers.iter().find(|name| !is_known(name)) {
            return unlisted("issuers", name);
        }
        let is_staging =
            issuers.iter().filter(|name| name.contains("staging")).count() == self.sites.len();
        let default = if is_staging { LetsEncrypt::Staging } else { LetsEncrypt::Production };
        Ok(settings.directory.as_deref().unwrap_or(default.url()))
    }
}
