//! What the agent sends to the proxy: the objects from which both build the [`Table`], and the Secrets that it references.

use crate::certificates::{Certificate, Certificates};
use crate::credentials::Credentials;
use crate::listeners::Socket;
use crate::table::Table;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::Ingress;
use rkube_api::extensions::acme;
use rkube_api::gateway::{Name, Object, Objects};
use rkube_api::tls_secret;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The objects that a node serves.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Routes {
    pub ingresses: Vec<Arc<Ingress>>,
    /// The load balancers that get the hosts which no rule names.
    pub balancers: Vec<(Socket, Name)>,
    pub acme_hosts: HashMap<String, acme::Host>,
    /// Under `rkube up`, the port on the user's machine for each port of the node.
    #[serde(default)]
    pub localhost_ports: Vec<(u16, u16)>,
    /// The objects of the Gateway API.
    pub gateways: Vec<Arc<Object>>,
    /// The labels of namespaces, by which listeners select routes.
    pub namespaces: BTreeMap<String, BTreeMap<String, String>>,
}

impl Routes {
    pub fn table(&self) -> Table {
        let mut table = Table::new(self.ingresses.iter().map(Arc::as_ref));
        // Without a rule for a certain host, the proxy would pass everything on.
        if table.has_hosts() {
            for (socket, service) in &self.balancers {
                table.add_fallback(*socket, service.clone());
            }
        }
        table.acme_hosts.clone_from(&self.acme_hosts);
        table.localhost_ports.extend(self.localhost_ports.iter().copied());
        let mut objects = Objects { namespaces: self.namespaces.clone(), ..Objects::default() };
        for object in &self.gateways {
            objects.kinds.entry(object.kind).or_default().insert(object.name(), object.clone());
        }
        table.with_gateways(&objects)
    }
}

/// The only credentials that the proxy has.
#[derive(Default, Serialize, Deserialize)]
pub struct Keys {
    /// The valid Secrets for TLS.
    pub certificates: Vec<(Name, Arc<Secret>)>,
    /// The Secrets for access control.
    pub credentials: Vec<(Name, Arc<Secret>)>,
}

/// A Secret, and what was parsed from it.
type Parsed<T> = HashMap<Name, (Arc<Secret>, T)>;

/// The parsed [`Keys`]. An unchanged Secret keeps its state, such as the passwords that were verified.
#[derive(Default)]
pub(crate) struct Keyring {
    certificates: Parsed<Certificate>,
    credentials: Parsed<Arc<Credentials>>,
}

fn renew<T>(
    parsed: &mut Parsed<T>,
    secrets: Vec<(Name, Arc<Secret>)>,
    parse: impl Fn(&Secret) -> Option<T>,
) {
    let mut previous = std::mem::take(parsed);
    for (name, secret) in secrets {
        let unchanged = previous.remove(&name).filter(|(old, _)| *old == secret);
        if let Some(value) = unchanged.map(|(_, value)| value).or_else(|| parse(&secret)) {
            parsed.insert(name, (secret, value));
        }
    }
}

impl Keyring {
    pub fn update(&mut self, keys: Keys) {
        renew(&mut self.certificates, keys.certificates, |secret| Certificate::new(secret).ok());
        let credentials = |secret: &Secret| Some(Arc::new(Credentials::new(secret)));
        renew(&mut self.credentials, keys.credentials, credentials);
    }

    /// The available certificates of a table's hosts and listeners.
    pub fn certificates(&self, table: &Table) -> Certificates {
        let of_host = |(host, name): (&String, &Name)| {
            Some((host.clone(), self.certificates.get(name)?.1.clone()))
        };
        // Gateways require the type, whereas Ingresses accept any.
        let of_listener = |name: &Name| {
            let (secret, certificate) = self.certificates.get(name)?;
            let is_typed = secret.type_.as_deref() == Some(tls_secret::TYPE);
            is_typed.then(|| (name.clone(), certificate.clone()))
        };
        let for_access = |name: &Name| Some((name.clone(), self.credentials.get(name)?.1.clone()));
        Certificates {
            credentials: table.auth_secrets.iter().filter_map(for_access).collect(),
            hosts: table.certificates.iter().filter_map(of_host).collect(),
            secrets: table.listener_certificates.iter().filter_map(of_listener).collect(),
        }
    }
}
