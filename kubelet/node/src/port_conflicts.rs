//! Detects load balancer ports on which a process of this node listens, and reports them as events of the Service and
//! in an annotation of the Node.

use crate::annotate::Annotation;
use crate::service_events::ServiceEvents;
use kube::Client;
use rkube_api::extensions::balancer::{PORT_SERVED, PORT_TAKEN, PORTS_IN_USE};
use rkube_net::listeners;
use rkube_net::nft::Protocol;
use rkube_net::services::Name;
use rkube_runtime::EventType;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// The interval between checks. The kernel sends no notification when a process starts to listen.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long a conflict lasts before the Node lists it. The Ingress proxy releases its port to an older load balancer
/// as soon as that lists this node, and must not appear as a conflict meanwhile.
const PUBLISH_DELAY: Duration = Duration::from_secs(2);

type Port = (Protocol, u16);

/// The arguments of a check.
#[derive(PartialEq)]
pub struct Needs {
    /// The ports that load balancers have at the node's addresses.
    pub ports: BTreeMap<Port, Name>,
    /// The ports on which a listener of the Ingress proxy is no conflict.
    pub shared: BTreeSet<(Name, Port)>,
    pub addresses: Vec<IpAddr>,
}

/// The ports of load balancers that processes of this node use.
pub struct PortConflicts {
    node: String,
    events: ServiceEvents,
    /// The Service that needs each port, and the start of the conflict.
    conflicts: BTreeMap<Port, (Name, Instant)>,
    annotation: Annotation,
    last_check: Option<(Needs, Instant)>,
}

impl PortConflicts {
    pub fn new(client: Client, node: &str) -> Self {
        let events = ServiceEvents::new(client.clone(), node);
        let annotation = Annotation::new(client, node, PORTS_IN_USE);
        Self { node: node.into(), events, conflicts: BTreeMap::new(), annotation, last_check: None }
    }

    /// Returns the delay until the next check. To list its TCP sockets, the kernel walks its whole table of connections,
    /// which takes milliseconds even if it is empty. So a change of endpoints alone causes no check.
    pub async fn check_if_due(&mut self, needs: Needs) -> Duration {
        if let Some((checked, at)) = &self.last_check
            && *checked == needs
            && self.conflicts.is_empty()
            && let Some(remaining) = CHECK_INTERVAL.checked_sub(at.elapsed())
        {
            return remaining;
        }
        let started = Instant::now();
        let delay = self.check(&needs).await;
        self.last_check = Some((needs, started));
        delay
    }

    async fn check(&mut self, Needs { ports, shared, addresses }: &Needs) -> Duration {
        // A conflict removes the node from its load balancer, and so the port from `ports`.
        let watched = ports.keys().chain(self.conflicts.keys()).copied().collect();
        let in_use = listeners::taken(&watched, addresses);
        for port in watched {
            let service = ports.get(&port).or_else(|| Some(&self.conflicts.get(&port)?.0));
            let is_shared =
                service.is_some_and(|service| shared.contains(&(service.clone(), port)));
            if !in_use.contains(&port) || is_shared {
                if let Some((service, _)) = self.conflicts.remove(&port) {
                    self.record(&service, port, false).await;
                }
            } else if let Some(service) = ports.get(&port)
                && !self.conflicts.contains_key(&port)
            {
                self.conflicts.insert(port, (service.clone(), Instant::now()));
                self.record(service, port, true).await;
            }
        }
        let confirmed = self.conflicts.iter().filter(|(_, (_, at))| at.elapsed() >= PUBLISH_DELAY);
        let confirmed =
            Vec::from_iter(confirmed.map(|((protocol, port), _)| format!("{port}/{protocol}")));
        if !self.annotation.set(&confirmed.join(",")).await {
            CHECK_INTERVAL
        } else if confirmed.len() < self.conflicts.len() {
            PUBLISH_DELAY
        } else if ports.is_empty() && self.conflicts.is_empty() {
            Duration::MAX
        } else {
            CHECK_INTERVAL
        }
    }

    async fn record(&mut self, service: &Name, (protocol, port): Port, is_in_use: bool) {
        // `rkubectl why` matches the two events by this prefix.
        let subject = format!("port {port}/{protocol} of {}", self.node);
        if is_in_use {
            let message = format!(
                "{subject} is in use by a process on the node, which receives its traffic; run \
                 `ss -lnp sport = :{port}` there to identify it (rkube for Ingresses and Gateways), \
                 then stop it or choose another port"
            );
            self.events.record(service, EventType::Warning, PORT_TAKEN, &message).await;
        } else {
            let message = format!("{subject} is available to the Service again");
            self.events.record(service, EventType::Normal, PORT_SERVED, &message).await;
        }
    }
}
