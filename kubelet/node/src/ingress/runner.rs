//! Runs this node's Ingress proxy while it has something to serve. Port conflicts are reported as events on the
//! affected Ingresses and Gateways.

use super::certificates::Secrets;
use super::client::RunningProxy;
use super::failures::{Change, Failures};
use super::process::Supervisor;
use crate::annotate::Annotation;
use k8s_openapi::api::networking::v1::Ingress;
use kube::Client;
use rkube_api::extensions::acme;
use rkube_api::gateway::Object;
use rkube_api::ingress::{CLOSED_PORTS, name_of};
use rkube_ingress::control::Update;
use rkube_ingress::{Routes, Settings, Socket, Table, Upstream};
use rkube_net::services::node_ports::balancer_of;
use rkube_net::services::{LocalProxy, Name, NodeInfo, Services};
use rkube_runtime::event::reference;
use rkube_runtime::{EventType, Recorder};
use rkube_wire::requests::{FAILING_REASON, RECOVERED_REASON, site_name};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Error;
use std::sync::Arc;
use std::time::Instant;

/// How many objects of each kind get an event about a port that cannot be opened. The limit is low because every node
/// emits them.
const MAX_NOTIFIED: usize = 10;

/// The port of URLs with `https`.
const HTTPS_PORT: u16 = 443;

/// The cluster state that decides who owns a port and which objects get events.
pub struct ClusterView<'a> {
    /// All Ingresses of the cluster.
    pub ingresses: &'a BTreeMap<Name, Arc<Ingress>>,
    pub services: &'a Services,
    pub here: &'a NodeInfo,
}

/// The objects served on a socket, oldest first within each kind.
struct Users<'a> {
    ingresses: Vec<&'a Ingress>,
    gateways: &'a [Arc<Object>],
}

impl ClusterView<'_> {
    /// If a LoadBalancer Service wants the same port as `users` and does not share it, the oldest object gets it on
    /// every node.
    fn may_open(&self, users: &Users, port: u16) -> Result<(), Error> {
        let ingresses = users.ingresses.iter().map(|ingress| &ingress.metadata);
        let all = ingresses.chain(users.gateways.iter().map(|gateway| &gateway.metadata));
        let first = all.filter_map(|metadata| metadata.creation_timestamp.as_ref()).min();
        match balancer_of(self.services, self.here, port) {
            Some(((namespace, name), service)) if service.since.as_ref() < first => {
                Err(Error::other(format!(
                    "the port is in use by the older LoadBalancer Service {namespace}/{name}"
                )))
            }
            _ => Ok(()),
        }
    }
}

/// The objects that the node serves, and their routing table.
pub struct Served {
    pub routes: Arc<Routes>,
    pub table: Table,
}

/// What [`ProxyRunner::prepare`] has decided.
pub enum Step {
    Stop,
    /// Run the proxy, with this change of its configuration.
    Run(Option<Update>),
}

/// Configures the node's Ingress proxy and its ports.
pub struct ProxyRunner<'a> {
    settings: Settings,
    node: String,
    recorder: Recorder,
    pub supervisor: &'a mut Supervisor,
    /// The proxy's current configuration, with the Secrets' change counter.
    applied: Option<(Arc<Served>, Vec<Upstream>, u64)>,
    /// The ports that cannot be opened, with the UIDs of the objects that got an event.
    notified: BTreeSet<(Socket, Option<String>)>,
    /// The ports that cannot be opened, with the reason.
    closed: Vec<(Socket, String)>,
    annotation: Annotation,
    failures: Failures,
}

impl<'a> ProxyRunner<'a> {
    pub fn new(
        settings: Settings,
        client: Client,
        node: &str,
        supervisor: &'a mut Supervisor,
    ) -> Self {
        ProxyRunner {
            settings,
            node: node.to_owned(),
            recorder: Recorder::alone(client.clone(), "ingress", node),
            supervisor,
            applied: None,
            notified: BTreeSet::new(),
            closed: Vec::new(),
            annotation: Annotation::new(client, node, CLOSED_PORTS),
            failures: Failures::default(),
        }
    }

    /// Whether this agent has configured a proxy.
    pub fn is_open(&self) -> bool {
        self.applied.is_some()
    }

    pub fn running(&self) -> Option<RunningProxy> {
        self.is_open().then(|| RunningProxy {
            client: self.supervisor.client.clone(),
            open_ports: self.supervisor.ports().into_iter().collect(),
            sockets: self.settings.sockets(),
            closed_ports: self.closed_for_ingresses().cloned().collect(),
        })
    }

    fn closed_for_ingresses(&self) -> impl Iterator<Item = &(Socket, String)> {
        self.closed.iter().filter(|(socket, _)| self.settings.sockets().contains(socket))
    }

    /// The load balancers that can share the sockets of Ingresses.
    pub fn balancers(&self, services: &Services, here: &NodeInfo) -> BTreeMap<Socket, Name> {
        let sharing = |socket: Socket| {
            let (name, service) = balancer_of(services, here, socket.port)?;
            service.can_share_ports.then(|| (socket, name.clone()))
        };
        self.settings.sockets().into_iter().filter_map(sharing).collect()
    }

    /// What the rest of the node must know about the proxy, after [`ProxyRunner::prepare`].
    pub fn local_proxy(&self, table: &Table, around: &ClusterView) -> LocalProxy {
        if !self.is_open() || !table.has_hosts() {
            return LocalProxy::default();
        }
        let mut sockets = self.settings.sockets();
        sockets.retain(|socket| self.supervisor.is_open(*socket));
        let mut local = LocalProxy {
            shared_ports: sockets.iter().map(|socket| socket.port).collect(),
            ..LocalProxy::default()
        };
        if sockets.contains(&Socket { port: HTTPS_PORT, is_secure: true }) {
            local.addresses =
                around.here.proxy_sources.iter().map(|(_, gateway)| *gateway).collect();
        }
        for (host, (namespace, _)) in &table.certificates {
            // Any other certificate may be one that only a proxy in front of the nodes trusts.
            let is_automatic =
                table.acme_hosts.get(host).is_some_and(|owner| owner.namespace == *namespace);
            if is_automatic || acme::is_local(host) {
                local.sites.entry(namespace.clone()).or_default().insert(host.clone());
            }
        }
        local
    }

    /// Binds the ports for these objects, and decides what the proxy must be sent.
    pub fn prepare(
        &mut self,
        served: &Arc<Served>,
        secrets: &Secrets,
        around: &ClusterView,
    ) -> Step {
        let table = &served.table;
        let has_ingresses = !table.ingresses.is_empty() && !self.settings.sockets().is_empty();
        if !has_ingresses && table.listeners.is_empty() {
            self.applied = None;
            self.notified.clear();
            self.closed.clear();
            return Step::Stop;
        }
        self.bind(table, around);
        let upstreams = Vec::from_iter(table.backends.iter().map(|backend| Upstream {
            sources: around.here.proxy_sources.clone(),
            ..Upstream::new(around.services, backend)
        }));
        let applied = self.applied.replace((served.clone(), upstreams.clone(), secrets.changes));
        // A new process has nothing yet.
        let applied = if self.supervisor.is_running() { applied } else { None };
        let applied = applied.filter(|(old, ..)| Arc::ptr_eq(old, served));
        let has_keys = applied.as_ref().is_some_and(|(.., changes)| *changes == secrets.changes);
        if has_keys && applied.as_ref().is_some_and(|(_, old, _)| *old == upstreams) {
            return Step::Run(None);
        }
        Step::Run(Some(Update {
            routes: applied.is_none().then(|| served.routes.clone()),
            keys: (!has_keys).then(|| secrets.keys(table)),
            upstreams: table.backends.iter().cloned().zip(upstreams).collect(),
        }))
    }

    fn bind(&mut self, table: &Table, around: &ClusterView) {
        // The table may not know a load balancer yet. A port that closed for it would send it the requests for all hosts.
        let balancers = self.balancers(around.services, around.here);
        let wanted = table.sockets(&self.settings.sockets());
        let users =
            BTreeMap::from_iter(wanted.iter().map(|at| (*at, self.users(*at, table, around))));
        let errors = self.supervisor.bind(wanted, |at| {
            if table.has_hosts() && balancers.contains_key(&at) {
                Ok(())
            } else {
                around.may_open(&users[&at], at.port)
            }
        });
        self.notified.retain(|(socket, _)| errors.iter().any(|(closed, _)| closed == socket));
        for (socket, error) in &errors {
            self.report_closed_port(*socket, error, &users[socket]);
        }
        self.closed = errors.iter().map(|(socket, error)| (*socket, error.to_string())).collect();
    }

    /// Executes a step. Returns false if a retry is needed.
    pub async fn apply(&mut self, step: Step) -> bool {
        let Step::Run(update) = step else {
            self.supervisor.stop().await;
            return true;
        };
        if let Err(error) = self.supervisor.apply(update).await {
            let error = format!("{error:#}");
            tracing::error!(error, "failed to configure the Ingress proxy, will retry");
            return false;
        }
        self.closed.is_empty()
    }

    /// Records the closed ports on the Node, so that Ingresses do not list its address. Returns false if that fails.
    pub async fn publish(&mut self) -> bool {
        let scheme =
            |(socket, _): &(Socket, String)| if socket.is_secure { "https" } else { "http" };
        let mut closed = Vec::from_iter(self.closed_for_ingresses().map(scheme));
        if self.settings.sockets().is_empty() {
            closed = vec!["http", "https"];
        }
        self.annotation.set(&closed.join(",")).await
    }

    /// Checks the proxy's health, and emits events about the sites whose requests keep failing.
    pub async fn check(&mut self) {
        let Some(counts) = self.supervisor.check().await else { return };
        let Some((served, ..)) = &self.applied else { return };
        let Routes { ingresses, gateways, .. } = &*served.routes;
        let of_ingresses =
            ingresses.iter().map(|ingress| (name_of(ingress), reference(&**ingress)));
        let of_routes = gateways.iter().filter_map(|route| {
            let (namespace, name) = route.name();
            Some(((namespace, site_name(route.kind.name(), &name)?), route.reference()))
        });
        let mut objects = BTreeMap::from_iter(of_ingresses.chain(of_routes));
        let sites =
            counts.iter().filter_map(|counts| Some((objects.remove(&counts.site)?, counts)));
        for (object, change) in self.failures.observe(sites, Instant::now()) {
            let (kind, reason, state) = match change {
                Change::Failing => (EventType::Warning, FAILING_REASON, "keep failing"),
                Change::Recovered => (EventType::Normal, RECOVERED_REASON, "succeed again"),
            };
            let message = format!("requests through node {} {state}", self.node);
            self.recorder.event_about(object, kind, reason, &message);
        }
    }

    fn users<'t>(&self, socket: Socket, table: &'t Table, around: &ClusterView<'t>) -> Users<'t> {
        let names =
            if self.settings.sockets().contains(&socket) { &table.ingresses[..] } else { &[] };
        Users {
            ingresses: names
                .iter()
                .filter_map(|name| around.ingresses.get(name).map(Arc::as_ref))
                .collect(),
            gateways: table.listeners.get(&socket).map_or(&[], |listeners| &listeners.gateways),
        }
    }

    /// Emits an event about a closed port, once for each object.
    fn report_closed_port(&mut self, socket: Socket, error: &Error, users: &Users) {
        let cause = format!("node {} cannot listen on port {}: {error}", self.node, socket.port);
        if !self.notified.iter().any(|(closed, _)| *closed == socket) {
            tracing::warn!("{cause}");
        }
        let advice = if socket.is_secure {
            "the node another port with --ingress-https-port"
        } else {
            "the node another port with --ingress-http-port"
        };
        let ingresses = users.ingresses.iter().map(|ingress| (reference(*ingress), advice));
        let gateways = users.gateways.iter().map(|g| (g.reference(), "the listener another port"));
        for (user, advice) in ingresses.take(MAX_NOTIFIED).chain(gateways.take(MAX_NOTIFIED)) {
            if self.notified.insert((socket, user.uid.clone())) {
                let message = format!("{cause}; free the port, or give {advice}");
                self.recorder.event_about(user, EventType::Warning, "PortClosed", &message);
            }
        }
    }
}
