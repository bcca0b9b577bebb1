//! Runs this node's Ingress proxy while it has something to serve. Port conflicts are reported as events on the
//! affected Ingresses and Gateways.

use super::IngressArgs;
use super::certificates::Secrets;
use crate::annotate::Annotation;
use k8s_openapi::api::networking::v1::Ingress;
use kube::Client;
use rkube_api::extensions::acme;
use rkube_api::gateway::Object;
use rkube_api::ingress::CLOSED_PORTS;

use rkube_ingress::{Handover, Metrics, Proxy, RouteTester, Settings, Socket, Table, Upstream};
use rkube_net::services::node_ports::balancer_of;
use rkube_net::services::{LocalProxy, Name, NodeInfo, Services};
use rkube_process::Tasks;
use rkube_runtime::event::reference;
use rkube_runtime::{EventType, Recorder};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Error;
use std::sync::Arc;

/// How many objects of each kind get an event about a port that cannot be opened. The limit is low because every node
/// emits them.
const MAX_NOTIFIED: usize = 10;

/// The port of URLs with `https`.
const HTTPS_PORT: u16 = 443;

/// The cluster state that decides who owns a port and which objects get events.
pub struct ClusterView<'a> {
    /// All Ingresses of the cluster.
    pub ingresses: &'a BTreeMap<Name, Ingress>,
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

/// Owns the node's Ingress proxy and its ports.
pub struct ProxyRunner {
    settings: Settings,
    node: String,
    metrics: Metrics,
    tasks: Tasks,
    handover: Handover,
    recorder: Recorder,
    proxy: Option<Proxy>,
    /// The proxy's current configuration, with the Secrets' change counter.
    applied: Option<(Arc<Table>, Vec<Upstream>, u64)>,
    /// The ports that cannot be opened, with the UIDs of the objects that got an event.
    notified: BTreeSet<(Socket, Option<String>)>,
    /// The value of [`CLOSED_PORTS`].
    closed: String,
    annotation: Annotation,
}

impl ProxyRunner {
    pub fn new(
        args: &IngressArgs,
        client: Client,
        node: &str,
        metrics: Metrics,
        tasks: &Tasks,
        handover: Handover,
    ) -> Self {
        let settings = Settings {
            http_port: args.ingress_http_port,
            https_port: args.ingress_https_port,
            access_log: args.ingress_access_log,
            trusted_proxies: args.ingress_trusted_proxies.clone(),
            proxy_protocol: args.ingress_proxy_protocol,
        };
        let closed = String::new();
        let annotation = Annotation::new(client.clone(), node, CLOSED_PORTS);
        let recorder = Recorder::alone(client, "ingress", node);
        let node = node.to_owned();
        let tasks = tasks.clone();
        let proxy = None;
        let applied = None;
        let notified = BTreeSet::new();
        ProxyRunner {
            settings,
            node,
            metrics,
            tasks,
            handover,
            recorder,
            proxy,
            applied,
            notified,
            closed,
            annotation,
        }
    }

    /// Whether the proxy is running.
    pub fn is_open(&self) -> bool {
        self.proxy.is_some()
    }

    /// A tester for the proxy, if it is running.
    pub fn tester(&self) -> Option<RouteTester> {
        self.proxy.as_ref().map(Proxy::tester)
    }

    /// The load balancers that can share the sockets of Ingresses.
    pub fn balancers(&self, services: &Services, here: &NodeInfo) -> BTreeMap<Socket, Name> {
        let sharing = |socket: Socket| {
            let (name, service) = balancer_of(services, here, socket.port)?;
            service.can_share_ports.then(|| (socket, name.clone()))
        };
        self.settings.sockets().into_iter().filter_map(sharing).collect()
    }

    /// What the rest of the node must know about the proxy, after [`ProxyRunner::serve`].
    pub fn local_proxy(&self, table: &Table, around: &ClusterView) -> LocalProxy {
        let Some(proxy) = &self.proxy else { return LocalProxy::default() };
        if !table.has_hosts() {
            return LocalProxy::default();
        }
        let mut sockets = self.settings.sockets();
        sockets.retain(|socket| proxy.is_open(*socket));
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

    /// Serves this table, or stops the proxy if the table is empty. Returns false if a retry is needed.
    pub fn serve(&mut self, table: &Arc<Table>, secrets: &Secrets, around: &ClusterView) -> bool {
        let has_ingresses = !table.ingresses.is_empty() && !self.settings.sockets().is_empty();
        self.closed = if self.settings.sockets().is_empty() { "http,https" } else { "" }.into();
        if !has_ingresses && table.listeners.is_empty() {
            self.proxy = None;
            self.applied = None;
            self.notified.clear();
            return true;
        }
        let mut proxy = match self.proxy.take().map_or_else(|| self.start(), Ok) {
            Ok(proxy) => proxy,
            Err(error) => {
                tracing::error!(%error, "failed to start the Ingress proxy, will retry");
                return false;
            }
        };
        let upstreams = table.backends.iter().map(|backend| Upstream {
            sources: around.here.proxy_sources.clone(),
            ..Upstream::new(around.services, backend)
        });
        let next = (table.clone(), upstreams.collect::<Vec<_>>(), secrets.changes);
        let is_shown = self.applied.as_ref().is_some_and(|(old, upstreams, changes)| {
            Arc::ptr_eq(old, table) && (upstreams, *changes) == (&next.1, next.2)
        });
        if !is_shown {
            proxy.update(table.clone(), next.1.clone(), secrets.of(table));
            self.applied = Some(next);
        }
        // The table may not know a load balancer yet. A port that closed for it would send it the requests for all hosts.
        let balancers = self.balancers(around.services, around.here);
        let errors = proxy.open(|at| {
            if table.has_hosts() && balancers.contains_key(&at) {
                Ok(())
            } else {
                around.may_open(&self.users(at, table, around), at.port)
            }
        });
        self.proxy = Some(proxy);
        self.notified.retain(|(socket, _)| errors.iter().any(|(closed, _)| closed == socket));
        for (socket, error) in &errors {
            self.report_closed_port(*socket, error, &self.users(*socket, table, around));
        }
        let closed = errors.iter().filter(|(socket, _)| self.settings.sockets().contains(socket));
        let closed = closed.map(|(socket, _)| if socket.is_secure { "https" } else { "http" });
        self.closed += &Vec::from_iter(closed).join(",");
        errors.is_empty()
    }

    /// Records the closed ports on the Node, so that Ingresses do not list its address. Returns false if that fails.
    pub async fn publish(&mut self) -> bool {
        self.annotation.set(&self.closed).await
    }

    fn start(&self) -> std::io::Result<Proxy> {
        Proxy::new(&self.settings, self.metrics.clone(), self.tasks.clone(), self.handover.clone())
    }

    fn users<'a>(&self, socket: Socket, table: &'a Table, around: &ClusterView<'a>) -> Users<'a> {
        let names =
            if self.settings.sockets().contains(&socket) { &table.ingresses[..] } else { &[] };
        Users {
            ingresses: names.iter().filter_map(|name| around.ingresses.get(name)).collect(),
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
