//! Published ports: conflicts, their release while a service is stopped, and the addresses at which they answer.

use super::applied::APPLIED_HASH;
use super::args::{PortArgs, ProjectFlags};
use super::project::Deployed;
use super::session::{Session, label, typed};
use super::state::{Container, OwnedWorkload, Snapshot, State};
use super::tracker::Tracker;
use rkube_api::extensions::balancer::{self, PORT_TAKEN};
use rkube_api::extensions::docker::{LOCALHOST_PORTS, localhost_key};
use rkube_api::kinds;
use rkube_api::object::{condition, find_annotation, list, name, text};
use rkube_api::terminal::printable;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::model::Protocol;
use rkube_compose_planner::{PublishedPort, labels};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

/// How long the load balancer may take to accept a port, and `rkube up` to forward it.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(5);

/// An annotation on the Service of a stopped workload: the fields of its spec that made it a load balancer.
const RELEASED_SPEC: &str = "compose.rkube.dev/released-spec";
const BALANCER_FIELDS: [&str; 5] = [
    "type",
    "loadBalancerClass",
    "loadBalancerSourceRanges",
    "allocateLoadBalancerNodePorts",
    "externalTrafficPolicy",
];

/// The Services that hold ports of the nodes.
pub type Holders = BTreeMap<(u16, Protocol), Holder>;

#[derive(Clone)]
pub struct Holder {
    /// `NAMESPACE/NAME`
    pub service: String,
    /// Whether it can share its ports with the built-in proxy.
    pub can_share: bool,
}

pub fn is_balancer(service: &Value) -> bool {
    service["spec"]["type"] == "LoadBalancer"
}

/// Whether a Service publishes ports, or did until its workload was stopped.
pub fn is_publishing(service: &Value) -> bool {
    is_balancer(service) || find_annotation(service, RELEASED_SPEC).is_some()
}

fn ingress(service: &Value) -> &[Value] {
    list(&service["status"]["loadBalancer"]["ingress"])
}

/// The number and the protocol of an entry of a Service's `ports`.
pub fn port_of(entry: &Value) -> Option<(u16, Protocol)> {
    let protocol = Option::deserialize(&entry["protocol"]).ok()?.unwrap_or(Protocol::Tcp);
    Some((u16::deserialize(&entry["port"]).ok()?, protocol))
}

pub fn ports_of(service: &Value) -> impl Iterator<Item = (u16, Protocol)> {
    list(&service["spec"]["ports"]).iter().filter_map(port_of)
}

/// Whether a load balancer has its ports, and gets an address with its first ready pod.
fn awaits_endpoints(service: &Value) -> bool {
    condition(service, balancer::CONDITION)["reason"] == balancer::NO_ENDPOINTS
}

fn holds_node_ports(service: &Value) -> bool {
    let is_at_nodes = ingress(service).iter().any(|entry| entry["ipMode"] == "Proxy");
    is_balancer(service) && (is_at_nodes || awaits_endpoints(service))
}

/// The ports that the project's load balancers hold on the nodes.
pub fn held_by_project(snapshot: &Snapshot<'_>) -> Vec<(u16, Protocol)> {
    snapshot.services().filter(|service| holds_node_ports(service)).flat_map(ports_of).collect()
}

/// The ports that load balancers outside the project hold on the nodes. If the user may not list them, the load
/// balancer reports a conflict later, in [`await_balancers`].
pub async fn holders(session: &Session<'_>) -> Result<Holders> {
    let services = match session.http.get(&kinds::SERVICE.collection("")).await {
        Err(error) if error.is_forbidden() => return Ok(Holders::new()),
        response => kinds::SERVICE.items(response?),
    };
    let mut holders = Holders::new();
    for service in &services {
        let namespace = text(&service["metadata"]["namespace"]);
        let is_of_project = namespace == session.namespace && session.owns(service);
        if !is_of_project && holds_node_ports(service) {
            let holder = Holder {
                service: format!("{namespace}/{}", name(service)),
                can_share: can_share(service)?,
            };
            holders.extend(ports_of(service).map(|port| (port, holder.clone())));
        }
    }
    Ok(holders)
}

fn can_share(balancer: &Value) -> Result<bool> {
    Ok(balancer::can_share_ports(&typed(balancer.clone())?))
}

/// The ports that the load balancers among some objects cannot share with the built-in proxy. One that has released its
/// ports counts too.
pub fn exclusive<'a>(
    objects: impl IntoIterator<Item = &'a Value>,
) -> Result<BTreeSet<(u16, Protocol)>> {
    let mut ports = BTreeSet::new();
    for service in objects.into_iter().filter(|object| object["kind"] == kinds::SERVICE.name) {
        let mut service = service.clone();
        if let Some(spec) = released_spec(&service)? {
            json_patch::merge(&mut service["spec"], &spec);
        }
        if is_balancer(&service) && !can_share(&service)? {
            ports.extend(ports_of(&service));
        }
    }
    Ok(ports)
}

fn released_spec(service: &Value) -> Result<Option<Value>> {
    let spec = find_annotation(service, RELEASED_SPEC).map(serde_json::from_str).transpose();
    spec.map_err(|error| {
        Error::msg(format!("failed to parse the annotation {RELEASED_SPEC}: {error}"))
    })
}

/// Rejects the ports that other applications hold.
pub fn check(workloads: &[OwnedWorkload], holders: &Holders) -> Result<()> {
    let conflicts = published(workloads).filter_map(|(service, port)| {
        let holder = &holders.get(&(port.published, port.protocol))?.service;
        Some(Error::msg(format!(
            "failed to publish port {}/{} of service {service:?}: port is already allocated by the Service {holder}",
            port.published, port.protocol
        )))
    });
    Error::collect(conflicts.collect())
}

/// Rejects the ports of the `starting` workloads that another service of the project uses, unless `is_exempt` holds for
/// its workload. Returns the workloads that have exited, and must [`release`] such a port.
pub fn check_within_project(
    snapshot: &Snapshot<'_>,
    project: &str,
    starting: &[OwnedWorkload],
    is_exempt: impl Fn(&str) -> bool,
) -> Result<BTreeSet<String>> {
    let mut exited = BTreeSet::new();
    for (service, port) in published(starting) {
        for other in &snapshot.workloads {
            let owner = other.owner();
            let has_port = owner.ports.iter().any(|held| held.overlaps(port));
            if !has_port || owner.name == service || is_exempt(other.name()) {
                continue;
            }
            if !snapshot.has_exited(other) || other.is_among(starting) {
                return Err(Error::msg(printable(&format!(
                    "failed to publish port {}/{} of {service}: port is already allocated by the container {}",
                    port.published,
                    port.protocol,
                    other.container_name(project, owner, *other.numbers().start())
                ))));
            }
            exited.insert(other.name().to_owned());
        }
    }
    Ok(exited)
}

/// The published ports of workloads, each with the name of its service.
pub fn published(workloads: &[OwnedWorkload]) -> impl Iterator<Item = (&str, &PublishedPort)> {
    let owners = workloads
        .iter()
        .filter(|workload| workload.numbers().contains(&1))
        .map(OwnedWorkload::owner);
    owners.flat_map(|owner| owner.ports.iter().map(|port| (owner.name.as_str(), port)))
}

/// Waits until the load balancers among `applied` have an address. Fails if their ports are in use.
pub async fn await_balancers(
    session: &Session<'_>,
    tracker: &Tracker,
    applied: &[Value],
) -> Result<()> {
    if session.simulation.is_some() {
        return Ok(());
    }
    for service in applied.iter().filter(|object| is_balancer(object)) {
        let state = |snapshot: &Snapshot<'_>| balancer_state(snapshot, name(service));
        // A conflict may be brief, when two services swap their ports.
        let view = tracker.around(service);
        let accepted = view.wait_for(|snapshot| state(snapshot) == BalancerState::Accepted);
        drop(tokio::time::timeout(PUBLISH_TIMEOUT, accepted).await);
        let shown = format!("service/{} in the namespace {}", name(service), session.namespace);
        match view.read(state)? {
            BalancerState::Accepted => {}
            BalancerState::Rejected(cause) => {
                return Err(Error::msg(format!("failed to publish the ports of {shown}: {cause}")));
            }
            BalancerState::Pending => {
                let warning = format!("no load balancer has assigned an address to {shown} yet");
                session.ctx.io.warn(&warning);
            }
        }
    }
    Ok(())
}

/// What the load balancer has reported about the ports of a Service.
#[derive(Eq, PartialEq)]
enum BalancerState {
    Pending,
    Accepted,
    /// Holds the condition's message.
    Rejected(String),
}

fn balancer_state(snapshot: &Snapshot<'_>, service_name: &str) -> BalancerState {
    let Some(service) = find_balancer(snapshot, service_name) else {
        return BalancerState::Pending;
    };
    if awaits_endpoints(service) {
        return BalancerState::Accepted;
    }
    for condition in list(&service["status"]["conditions"]) {
        if condition["type"] == balancer::CONDITION && condition["status"] == "False" {
            return BalancerState::Rejected(text(&condition["message"]).to_owned());
        }
    }
    if ingress(service).is_empty() { BalancerState::Pending } else { BalancerState::Accepted }
}

fn find_balancer<'a>(snapshot: &Snapshot<'a>, service_name: &str) -> Option<&'a Value> {
    snapshot.services().find(|service| name(service) == service_name && is_balancer(service))
}

fn services_of(tracker: &Tracker, workload: &str) -> Result<Vec<Value>> {
    let is_of_workload = |service: &&Value| label(service, labels::SERVICE) == Some(workload);
    tracker
        .workload(workload)
        .read(|snapshot| snapshot.services().filter(is_of_workload).cloned().collect())
}

/// Frees the published ports of a stopped workload for other projects, as Docker does.
pub async fn release(session: &Session<'_>, tracker: &Tracker, workload: &str) -> Result<()> {
    for service in services_of(tracker, workload)?.iter().filter(|service| is_balancer(service)) {
        let saved =
            Value::from_iter(BALANCER_FIELDS.map(|field| (field, service["spec"][field].clone())));
        let mut spec = Value::from_iter(BALANCER_FIELDS.map(|field| (field, Value::Null)));
        spec["type"] = "ClusterIP".into();
        let annotations = json!({RELEASED_SPEC: saved.to_string(), APPLIED_HASH: null});
        let patch = json!({"metadata": {"annotations": annotations}, "spec": spec});
        session.patch(service, patch).await?;
        let view = tracker.workload(workload);
        view.wait_for(|snapshot| find_balancer(snapshot, name(service)).is_none()).await?;
    }
    Ok(())
}

/// Undoes [`release`].
pub async fn reclaim(session: &Session<'_>, tracker: &Tracker, workload: &str) -> Result<()> {
    for service in services_of(tracker, workload)?.iter().filter(|service| !is_balancer(service)) {
        let Some(spec) = released_spec(service)? else { continue };
        let patch = json!({"metadata": {"annotations": {RELEASED_SPEC: null}}, "spec": spec});
        let patched = session.patch(service, patch).await?;
        await_balancers(session, tracker, patched.as_slice()).await?;
    }
    Ok(())
}

/// The ports that `rkube up` forwards from `localhost`; null in any other cluster.
pub struct Forwarded(Value);

impl Forwarded {
    pub async fn read(session: &Session<'_>) -> Result<Self> {
        let (namespace, name) = LOCALHOST_PORTS;
        match session.http.get(&format!("{}/{name}", kinds::CONFIG_MAP.collection(namespace))).await
        {
            Err(error) if error.is_not_found() || error.is_forbidden() => {
                Ok(Forwarded(Value::Null))
            }
            response => response.map(Forwarded),
        }
    }

    /// Whether the cluster is known to be one of `rkube up`.
    pub fn is_of_trial(&self) -> bool {
        !self.0.is_null()
    }

    /// Like [`Forwarded::read`], but waits briefly for the given ports.
    pub async fn read_with(session: &Session<'_>, ports: &[&PublishedPort]) -> Result<Self> {
        let is_complete =
            |forwarded: &Forwarded| ports.iter().all(|port| forwarded.port(port).is_some());
        let current = Forwarded::read(session).await?;
        if current.0.is_null() || is_complete(&current) {
            return Ok(current);
        }
        let (namespace, name) = LOCALHOST_PORTS;
        let path = format!(
            "{}?fieldSelector=metadata.name%3D{name}",
            kinds::CONFIG_MAP.collection(namespace)
        );
        let complete = async {
            let tracker = Tracker::of(session.http, &[(kinds::CONFIG_MAP, path)]).await?;
            tracker
                .until(|s| s.others.first().map(|&map| Forwarded(map.clone())).filter(is_complete))
                .await
        };
        match tokio::time::timeout(PUBLISH_TIMEOUT, complete).await {
            Ok(Ok(forwarded)) => Ok(forwarded),
            _ => Forwarded::read(session).await,
        }
    }

    pub fn port(&self, port: &PublishedPort) -> Option<u16> {
        text(&self.0["data"][localhost_key(port.published, port.protocol.as_str())]).parse().ok()
    }

    /// The published ports of a container that runs, each with its first address.
    pub fn of_container<'a>(
        &self,
        snapshot: &Snapshot<'_>,
        container: &Container<'a>,
    ) -> Vec<(SocketAddr, &'a PublishedPort)> {
        if container.is_idle() {
            return Vec::new();
        }
        let ports = container.service.ports.iter();
        ports.filter_map(|port| Some((*self.addresses(snapshot, port).first()?, port))).collect()
    }

    /// The column PORTS.
    pub fn describe(&self, snapshot: &Snapshot<'_>, container: &Container<'_>) -> String {
        let published = self.of_container(snapshot, container);
        let mut exposed = if container.is_idle() { Vec::new() } else { container.exposed_ports() };
        exposed.retain(|key| published.iter().all(|(_, port)| target_of(port) != *key));
        let published = published.iter().map(|(at, port)| format!("{at}->{}", target_of(port)));
        Vec::from_iter(exposed.into_iter().chain(published)).join(", ")
    }

    /// The addresses at which a published port answers.
    pub fn addresses(&self, snapshot: &Snapshot<'_>, port: &PublishedPort) -> Vec<SocketAddr> {
        if let Some(number) = self.port(port) {
            return vec![(Ipv4Addr::LOCALHOST, number).into()];
        }
        let has_port = |service: &&Value| {
            is_balancer(service) && ports_of(service).any(|p| p == (port.published, port.protocol))
        };
        let entries = snapshot.services().filter(has_port).flat_map(ingress);
        let addresses = entries.filter_map(|entry| text(&entry["ip"]).parse::<IpAddr>().ok());
        port.host_ip.into_iter().chain(addresses).map(|ip| (ip, port.published).into()).collect()
    }
}

/// The container's side of a port, such as `80/tcp`.
pub fn target_of(port: &PublishedPort) -> String {
    format!("{}/{}", port.target, port.protocol)
}

/// Prints where the ports of workloads are reachable.
pub async fn report(
    session: &Session<'_>,
    tracker: &Tracker,
    workloads: &[OwnedWorkload],
) -> Result<()> {
    let ports = Vec::from_iter(published(workloads).map(|(_, port)| port));
    if ports.is_empty() || session.simulation.is_some() {
        return Ok(());
    }
    // With `mode: host`, a port gets its address when a container has started. It is shown as pending otherwise.
    let has_addresses = tracker.wait_for(|snapshot| {
        let is_shown = |service: &&Value| {
            workloads
                .iter()
                .any(|workload| label(service, labels::SERVICE) == Some(workload.name()))
        };
        !snapshot.services().filter(is_shown).any(awaits_endpoints)
    });
    drop(tokio::time::timeout(PUBLISH_TIMEOUT, has_addresses).await);
    let forwarded = Forwarded::read_with(session, &ports).await?;
    let places = tracker.read(|snapshot| {
        Vec::from_iter(ports.iter().map(|port| forwarded.addresses(snapshot, port)))
    })?;
    for ((service, port), addresses) in published(workloads).zip(places) {
        let addresses = Vec::from_iter(addresses.iter().map(ToString::to_string)).join(", ");
        let place = match forwarded.port(port) {
            Some(number) if number == port.published => format!("localhost:{number}"),
            Some(number) => {
                format!("localhost:{number}, because port {} is unavailable there", port.published)
            }
            None if port.host_ip.is_some() => format!("{addresses} on the container's node"),
            None if addresses.is_empty() => {
                format!("port {} of a pending load balancer", port.published)
            }
            None => addresses,
        };
        session.report(
            "Service",
            service,
            &format!("Published {}/{} at {place}", port.target, port.protocol),
        );
    }
    // The project runs, so a failure of this check must not fail the command.
    if let Err(error) = warn_of_taken_ports(session).await {
        session.ctx.io.warn(&format!(
            "failed to check whether a process of a node uses a published port: {}",
            error.unprefixed()
        ));
    }
    Ok(())
}

/// Warns of the ports that a process of a node keeps, such as sshd. The nodes report those in events.
async fn warn_of_taken_ports(session: &Session<'_>) -> Result<()> {
    let path = format!(
        "{}?fieldSelector=reason%3D{PORT_TAKEN}",
        kinds::EVENT.collection(&session.namespace)
    );
    let events = match session.http.get(&path).await {
        Err(error) if error.is_forbidden() => return Ok(()),
        events => events?,
    };
    let mut services = Vec::new();
    let names = list(&events["items"]).iter().map(|event| text(&event["involvedObject"]["name"]));
    for name in BTreeSet::from_iter(names) {
        services.extend(session.get(kinds::SERVICE, name).await?);
    }
    // `why` knows which conflicts have ended. Its finding has the event's reason as its code.
    let options = rkube_why::Options { now: session.ctx.now(), live: true };
    let report = rkube_why::explain(session.http, &services, &options).await;
    for finding in report.findings.iter().filter(|finding| finding.code == PORT_TAKEN) {
        session.ctx.io.warn(&printable(&format!("{}: {}", finding.object, finding.cause)));
    }
    Ok(())
}

/// `compose port`
pub async fn port(ctx: &Context, flags: &ProjectFlags, args: &PortArgs) -> Result<()> {
    let PortArgs { service, private_port, protocol } = args;
    let deployed = Deployed::find(ctx, flags, std::slice::from_ref(service)).await?;
    let forwarded = Forwarded::read(&deployed.session).await?;
    let address = deployed.tracker.read(|snapshot| {
        let containers = snapshot.all_containers();
        let running =
            containers.iter().find(|c| c.service.name == *service && c.state() == State::Running);
        let running = running.ok_or_else(|| format!("service {service:?} is not running"))?;
        let ports = running.service.ports.iter();
        let ports = ports
            .filter(|port| port.target == *private_port && port.protocol.to_string() == *protocol);
        let address = ports.flat_map(|port| forwarded.addresses(snapshot, port)).next();
        address.ok_or_else(|| {
            format!("service {service:?} does not publish port {private_port}/{protocol}")
        })
    })?;
    ctx.io.line(address.map_err(Error::msg)?.to_string());
    Ok(())
}
