//! Serves the cluster's Ingresses and Gateways on this node. The ports open with the first object and close with the
//! last.
//!
//! While there is none, the only cost is their watches. After that, classes and Secrets are watched too. Services and
//! endpoints come from the node's existing watches.

mod certificates;
mod client;
mod failures;
pub mod firewall;
mod process;
mod runner;

pub use client::{ProxyClient, RunningProxy};
pub use process::{LOG_FLAGS, PROXY_COMMAND, kill_proxies};
use rkube_api::extensions::docker::LOCALHOST_PORTS;

use certificates::Secrets;
use clap::Args;
use futures::FutureExt;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kube::{Api, Client, ResourceExt};
use parking_lot::RwLock;
use process::Supervisor;
use rkube_api::extensions::acme;
use rkube_api::extensions::balancer::{SETTINGS, Settings};
use rkube_api::family::Dual;
use rkube_api::gateway::{Kind, Objects};
use rkube_api::ingress::nginx::range;
use rkube_api::ingress::{Classes, name_of};
use rkube_ingress::{Routes, Socket};
use rkube_net::services::{LocalProxy, Name, NodeInfo, Services};
use rkube_process::Tasks;
use rkube_runtime::GatewayWatch;
use rkube_runtime::list_watch::{Event, ListWatch};
use runner::{ClusterView, ProxyRunner, Served};
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior};

/// How long the proxy's start waits for objects that may be permanently unreadable, and must not take all sites down.
const UNREADABLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before binding a port again that another process is using.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The delay before a proxy that has exited is restarted. New connections wait meanwhile.
const RESTART_DELAY: Duration = Duration::from_millis(200);

/// The flags of the node's Ingress proxy.
#[derive(Clone, Debug, Args)]
pub struct IngressArgs {
    /// HTTP port of the Ingress proxy, open only while Ingresses exist; 0 disables HTTP
    #[arg(long, env = "RKUBE_INGRESS_HTTP_PORT", value_name = "PORT", default_value_t = 80)]
    #[arg(help_heading = "Ingress")]
    pub ingress_http_port: u16,
    /// HTTPS port of the Ingress proxy, open only while Ingresses exist; 0 disables HTTPS
    #[arg(long, env = "RKUBE_INGRESS_HTTPS_PORT", value_name = "PORT", default_value_t = 443)]
    #[arg(help_heading = "Ingress")]
    pub ingress_https_port: u16,
    /// Log each request to an Ingress or a Gateway
    #[arg(long, env = "RKUBE_INGRESS_ACCESS_LOG")]
    #[arg(help_heading = "Ingress")]
    pub ingress_access_log: bool,
    /// IP addresses or CIDRs of the proxies in front of this node whose `X-Forwarded-*` headers are
    /// trusted, comma-separated
    #[arg(long, env = "RKUBE_INGRESS_TRUSTED_PROXIES", value_name = "CIDR", value_delimiter = ',', value_parser = range)]
    #[arg(help_heading = "Ingress")]
    pub ingress_trusted_proxies: Vec<IpNet>,
    /// Require a PROXY protocol header (version 1 or 2) on connections from the trusted proxies
    #[arg(long, env = "RKUBE_INGRESS_PROXY_PROTOCOL", requires = "ingress_trusted_proxies")]
    #[arg(help_heading = "Ingress")]
    pub ingress_proxy_protocol: bool,
}

impl IngressArgs {
    fn settings(&self) -> rkube_ingress::Settings {
        rkube_ingress::Settings {
            http_port: self.ingress_http_port,
            https_port: self.ingress_https_port,
            access_log: self.ingress_access_log,
            trusted_proxies: self.ingress_trusted_proxies.clone(),
            proxy_protocol: self.ingress_proxy_protocol,
        }
    }
}

/// The Service state that the node shares with the Ingress proxy.
pub struct Known<'a> {
    /// All Services, with their endpoints.
    pub services: &'a RwLock<Services>,
    /// This node as the cluster sees it.
    pub here: watch::Receiver<NodeInfo>,
    /// Signals a change of `services` or `here`.
    pub updates: watch::Receiver<()>,
    /// Receives the virtual IP of the Ingresses.
    pub address: &'a watch::Sender<Option<Dual<IpAddr>>>,
    /// Receives the proxy while it runs.
    pub proxy: &'a watch::Sender<Option<RunningProxy>>,
    pub agent_dir: &'a Path,
}

/// Serves Ingresses and Gateways for as long as it is polled. `node` is this node's name.
pub async fn follow(
    client: Client,
    node: &str,
    args: &IngressArgs,
    mut known: Known<'_>,
    tasks: &Tasks,
) -> ! {
    let ingresses = ListWatch::new(Api::all(client.clone()));
    let mut watches = Watches { ingresses, gateways: GatewayWatch::new(client.clone()) };
    let mut wanted = Wanted::default();
    let mut supervisor = Supervisor::adopt(known.agent_dir, args.settings()).await;
    // Until the routes are known, these ports must not count as a conflict with a load balancer.
    known.services.write().local_proxy.shared_ports = supervisor.ports();
    let scraped = supervisor.client.clone();
    tasks.add_metrics("ingress", move |registry| {
        if let Some(metrics) = scraped.metrics() {
            registry.register_collector(Box::new(metrics));
        }
    });
    loop {
        // Classes and settings are not watched while there is nothing to serve.
        wanted.classes = None;
        wanted.address = None;
        wanted.acme_hosts = None;
        while wanted.is_empty() {
            if wanted.are_listed && wanted.gateways.is_some() {
                supervisor.stop().await;
                known.services.write().local_proxy = LocalProxy::default();
            }
            watches.next(&mut wanted).await;
        }
        let runner = ProxyRunner::new(args.settings(), client.clone(), node, &mut supervisor);
        serve(&client, &mut watches, &mut wanted, &mut known, runner, tasks).await;
    }
}

/// The watches that run even while there is nothing to serve.
struct Watches {
    ingresses: ListWatch<Ingress>,
    gateways: GatewayWatch,
}

impl Watches {
    async fn next(&mut self, wanted: &mut Wanted) {
        tokio::select! {
            event = self.ingresses.next() => wanted.take(event),
            objects = self.gateways.next() => wanted.take_gateways(objects),
        }
    }
}

/// Serves until there is no Ingress and no Gateway.
async fn serve(
    client: &Client,
    watches: &mut Watches,
    wanted: &mut Wanted,
    known: &mut Known<'_>,
    mut runner: ProxyRunner<'_>,
    tasks: &Tasks,
) {
    let mut classes = ListWatch::new(Api::<IngressClass>::all(client.clone()));
    let [mut settings, mut acme_hosts, mut localhost_ports] =
        [SETTINGS, acme::HOSTS, LOCALHOST_PORTS].map(|(namespace, name)| {
            let maps = Api::<ConfigMap>::namespaced(client.clone(), namespace);
            ListWatch::new(maps).fields(&format!("metadata.name={name}"))
        });
    let mut secrets = Secrets::new(client.clone(), tasks.clone());
    let begun = Instant::now();
    let mut retry_delay = RETRY_DELAY;
    let mut checks = tokio::time::interval(failures::CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !wanted.is_empty() {
        tokio::select! {
            () = runner.supervisor.until_exit() => {}
            _ = checks.tick() => runner.check().await,
            () = watches.next(wanted) => {}
            event = classes.next() => wanted.take_class(event),
            event = settings.next() => wanted.take_settings(event),
            event = acme_hosts.next() => wanted.take_acme_hosts(event),
            event = localhost_ports.next() => wanted.take_localhost_ports(event),
            () = secrets.next() => {}
            // The sender outlives this function.
            _ = known.updates.changed() => {}
            () = tokio::time::sleep(retry_delay) => {}
        }
        if runner.is_open() && !runner.supervisor.is_running() {
            tokio::time::sleep(RESTART_DELAY).await;
        }
        // Batch the events that have arrived meanwhile.
        while watches.next(wanted).now_or_never().is_some() {}
        wanted.take_here(&known.here.borrow_and_update());
        wanted.take_balancers(runner.balancers(&known.services.read(), &known.here.borrow()));
        let Some(served) = wanted.served() else { continue };
        secrets.follow(&served.table);
        let is_read = secrets.are_read()
            && wanted.are_listed
            && wanted.gateways.is_some()
            && wanted.acme_hosts.is_some();
        // A client tries another node if the port is closed, but not if it gets the wrong certificate.
        let waits = !known.services.read().are_complete()
            || !secrets.are_answered()
            || !is_read && begun.elapsed() < UNREADABLE_TIMEOUT;
        if waits && !runner.is_open() {
            continue;
        }
        let (step, local_proxy) = {
            let services = known.services.read();
            let here = known.here.borrow();
            let around =
                ClusterView { ingresses: &wanted.ingresses, services: &services, here: &here };
            (runner.prepare(&served, &secrets, &around), runner.local_proxy(&served.table, &around))
        };
        known.services.write().local_proxy = local_proxy;
        let is_ok = runner.apply(step).await;
        known.proxy.send_replace(runner.running());
        let served_address = if runner.is_open() { wanted.address } else { None };
        publish_address(known.address, served_address);
        retry_delay = if runner.publish().await && is_ok { Duration::MAX } else { RETRY_DELAY };
    }
    known.proxy.send_replace(None);
    publish_address(known.address, None);
}

fn publish_address(at: &watch::Sender<Option<Dual<IpAddr>>>, address: Option<Dual<IpAddr>>) {
    at.send_if_modified(|old| std::mem::replace(old, address) != address);
}

/// The objects to serve.
#[derive(Default)]
struct Wanted {
    ingresses: BTreeMap<Name, Arc<Ingress>>,
    are_listed: bool,
    /// The Gateway API objects; `None` before the initial list.
    gateways: Option<Objects>,
    /// All IngressClasses; `None` before the initial list.
    classes: Option<Classes>,
    /// Whether this node accepts external traffic; `None` until known.
    accepts_external_traffic: Option<bool>,
    /// The virtual IP of all Ingresses, if there is one.
    address: Option<Dual<IpAddr>>,
    /// The hosts with automatic certificates; `None` before the initial list.
    acme_hosts: Option<HashMap<String, acme::Host>>,
    /// The TCP ports of [`LOCALHOST_PORTS`].
    localhost_ports: Vec<(u16, u16)>,
    /// The load balancers that get the hosts which no rule names.
    balancers: BTreeMap<Socket, Name>,
    /// A cache, which is cleared on each change.
    served: Option<Arc<Served>>,
}

impl Wanted {
    fn is_empty(&self) -> bool {
        let mut gateways = self.gateways.iter().flat_map(|objects| objects.of(Kind::Gateway));
        self.ingresses.is_empty() && gateways.next().is_none()
    }

    fn take_gateways(&mut self, objects: Objects) {
        if !self.gateways.as_ref().is_some_and(|known| known.has_same_specs(&objects)) {
            self.served = None;
        }
        self.gateways = Some(objects);
    }

    fn take(&mut self, event: Event<Ingress>) {
        self.served = None;
        match event {
            Event::Listed { items, skipped, .. } => {
                self.ingresses.retain(|(namespace, name), _| skipped.contains(namespace, name));
                self.ingresses.extend(items.into_iter().map(|i| (name_of(&i), Arc::new(i))));
                self.are_listed = true;
            }
            Event::Applied(ingress) => {
                self.ingresses.insert(name_of(&ingress), Arc::new(ingress));
            }
            Event::Deleted(ingress) => {
                self.ingresses.remove(&name_of(&ingress));
            }
            Event::Undecodable(_) => {}
            Event::Failed(error) => tracing::warn!(%error, "failed to watch Ingresses"),
        }
    }

    fn take_class(&mut self, event: Event<IngressClass>) {
        self.served = None;
        match event {
            Event::Listed { items, skipped, .. } => {
                let classes = self.classes.get_or_insert_default();
                classes.0.retain(|name, _| skipped.contains("", name));
                items.iter().for_each(|class| classes.insert(class));
            }
            Event::Applied(class) => self.classes.get_or_insert_default().insert(&class),
            Event::Deleted(class) => {
                self.classes.get_or_insert_default().0.remove(&class.name_any());
            }
            Event::Undecodable(_) => {}
            Event::Failed(error) => tracing::warn!(%error, "failed to watch IngressClasses"),
        }
    }

    fn take_settings(&mut self, event: Event<ConfigMap>) {
        match event.applied() {
            Ok(maps) => self.address = Settings::read(maps.first()).ingress_after(self.address),
            Err(error) => tracing::warn!(%error, "failed to watch the load balancer settings"),
        }
    }

    fn take_acme_hosts(&mut self, event: Event<ConfigMap>) {
        let entries = match event.applied() {
            Ok(maps) => maps.into_iter().flat_map(|map| map.data).flatten(),
            Err(error) => return tracing::warn!(%error, "failed to watch the ACME challenges"),
        };
        let hosts = entries.map(|(key, text)| {
            (acme::host_of_key(&key), serde_json::from_str(&text).unwrap_or_default())
        });
        self.acme_hosts = Some(hosts.collect());
        self.served = None;
    }

    fn take_localhost_ports(&mut self, event: Event<ConfigMap>) {
        let entries = match event.applied() {
            Ok(maps) => maps.into_iter().flat_map(|map| map.data).flatten(),
            Err(error) => return tracing::debug!(%error, "failed to watch the ports on localhost"),
        };
        let parse = |(key, local): (String, String)| {
            Some((key.strip_suffix(".TCP")?.parse().ok()?, local.parse().ok()?))
        };
        self.localhost_ports = entries.filter_map(parse).collect();
        self.served = None;
    }

    fn take_balancers(&mut self, balancers: BTreeMap<Socket, Name>) {
        if self.balancers != balancers {
            self.balancers = balancers;
            self.served = None;
        }
    }

    fn take_here(&mut self, here: &NodeInfo) {
        let is_entrance = (!here.name.is_empty()).then_some(!here.is_excluded);
        if std::mem::replace(&mut self.accepts_external_traffic, is_entrance) != is_entrance {
            self.served = None;
        }
    }

    /// `None` until all inputs are known.
    fn served(&mut self) -> Option<Arc<Served>> {
        let classes = self.classes.as_ref()?;
        let is_entrance = self.accepts_external_traffic?;
        let is_ours = |ingress: &&Arc<Ingress>| is_entrance && classes.serve(ingress);
        let collect = || {
            let mut routes = Routes {
                ingresses: self.ingresses.values().filter(is_ours).cloned().collect(),
                balancers: self.balancers.clone().into_iter().collect(),
                acme_hosts: self.acme_hosts.clone().unwrap_or_default(),
                localhost_ports: self.localhost_ports.clone(),
                ..Routes::default()
            };
            if is_entrance && let Some(objects) = &self.gateways {
                routes.gateways =
                    objects.kinds.values().flat_map(BTreeMap::values).cloned().collect();
                routes.namespaces.clone_from(&objects.namespaces);
            }
            Arc::new(Served { table: routes.table(), routes: Arc::new(routes) })
        };
        Some(self.served.get_or_insert_with(collect).clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn read<K: serde::de::DeserializeOwned>(object: Value) -> K {
        serde_json::from_value(object).unwrap()
    }

    fn ingress(name: &str, class: &str) -> Ingress {
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        read(json!({"metadata": {"namespace": "shop", "name": name},
            "spec": {"ingressClassName": class, "defaultBackend": backend}}))
    }

    fn class(name: &str, controller: &str) -> IngressClass {
        read(json!({"metadata": {"name": name}, "spec": {"controller": controller}}))
    }

    fn served(wanted: &mut Wanted) -> Option<Vec<String>> {
        Some(wanted.served()?.table.ingresses.iter().map(|(_, name)| name.clone()).collect())
    }

    #[test]
    fn only_our_classes_are_served_and_only_on_included_nodes() {
        let here = |is_excluded| NodeInfo { name: "n1".into(), is_excluded, ..NodeInfo::default() };
        let listed =
            |items| Event::Listed { items, skipped: Default::default(), revision: String::new() };
        let mut wanted = Wanted::default();
        wanted.take(Event::Listed {
            skipped: Default::default(),
            items: vec![ingress("a", "rkube"), ingress("b", "nginx"), ingress("c", "mine")],
            revision: String::new(),
        });
        wanted.take_here(&here(false));
        assert_eq!(served(&mut wanted), None, "before the classes are known");
        let ours = "rkube.dev/ingress";
        wanted
            .take_class(listed(vec![class("rkube", ours), class("nginx", "k8s.io/ingress-nginx")]));
        assert_eq!(served(&mut wanted).unwrap(), ["a"]);
        wanted.take_class(Event::Applied(class("mine", ours)));
        assert_eq!(served(&mut wanted).unwrap(), ["a", "c"]);
        wanted.take_class(Event::Deleted(class("rkube", ours)));
        assert_eq!(served(&mut wanted).unwrap(), ["c"]);
        wanted.take_here(&here(true));
        assert_eq!(served(&mut wanted).unwrap(), [""; 0]);
        wanted.take_here(&here(false));
        wanted.take(Event::Deleted(ingress("c", "mine")));
        assert_eq!(served(&mut wanted).unwrap(), [""; 0]);
        wanted.take_class(Event::Deleted(class("nginx", "k8s.io/ingress-nginx")));
        assert_eq!(served(&mut wanted).unwrap(), ["b"], "nginx is served without an IngressClass");
    }
}
