//! Waits until a workload is ready for the requests that it takes over, and moves them.

use super::{Handover, owner};
use crate::applied::{APPLIED_HASH, stamped};
use crate::conditions::PORT_TIMEOUT;
use crate::ports::{self, is_balancer, port_of, ports_of};
use crate::rollout::{Planned, update};
use crate::session::{Session, label};
use crate::state::{OwnedWorkload, Snapshot, State};
use crate::tracker::Tracker;
use crate::{objects, urls};
use rkube_api::kinds;
use rkube_api::object::{list, name, text};
use rkube_cli::client::query;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::labels;
use rkube_compose_planner::model::Protocol;
use rkube_wire::diagnostics::{self, PodDiagnostics};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// No event reports that a process has begun to listen.
const SOCKET_INTERVAL: Duration = Duration::from_millis(200);
/// How long the endpoints of a Service may take to follow a ready pod.
const ENDPOINT_TIMEOUT: Duration = Duration::from_secs(10);
const SERVICE_NAME: &str = "kubernetes.io/service-name";

impl Handover {
    /// Whether an object is one of its dropped routes.
    pub fn drops(&self, object: &Value) -> bool {
        object["kind"] == kinds::INGRESS.name && self.dropped_routes.contains(name(object))
    }

    /// `workload` has started. `is_covered` selects the workloads that the rollout plans or removes.
    pub async fn execute(
        &self,
        session: &Session<'_>,
        tracker: &Tracker,
        planned: &Planned,
        workload: &OwnedWorkload,
        is_covered: impl Fn(&str) -> bool,
    ) -> Result<()> {
        let is_real = session.simulation.is_none();
        let must_wait = !self.route_ports.is_empty() || !self.published_targets.is_empty();
        if is_real && must_wait {
            self.await_listeners(session, tracker, workload).await?;
            let backends = self
                .routes
                .iter()
                .map(urls::backend)
                .filter(|(_, port)| self.route_ports.contains(port));
            for service in BTreeSet::from_iter(backends.map(|(service, _)| service)) {
                await_endpoints(session, tracker, service, workload).await?;
            }
        }
        let objects = Vec::from_iter(self.routes.iter().chain(&self.balancer).map(stamped));
        free_ports(session, tracker, &objects, is_covered).await?;
        objects::apply(session, &objects, &[]).await?;
        if !is_real {
            return Ok(());
        }
        ports::await_balancers(session, tracker, &objects).await?;
        if let Some(balancer) = &self.balancer
            && !self.published_targets.is_empty()
        {
            await_endpoints(session, tracker, name(balancer), workload).await?;
        }
        urls::await_nodes(session, tracker, planned, &self.routes).await
    }

    /// Waits until the containers are ready, and listen on the routes' ports. A published port may be one that nothing uses, so
    /// one of them suffices, and they move after the timeout in any case.
    async fn await_listeners(
        &self,
        session: &Session<'_>,
        tracker: &Tracker,
        workload: &OwnedWorkload,
    ) -> Result<()> {
        let service = &workload.owner().name;
        session.report("Service", service, "Waiting until it is ready for requests");
        update::settle(session, tracker, workload).await?;
        let deadline = Instant::now() + PORT_TIMEOUT;
        loop {
            let listeners = listeners(session, tracker, workload).await;
            let is_open = |port: (u16, Protocol)| {
                listeners.as_ref().is_ok_and(|pods| pods.iter().all(|open| open.contains(&port)))
            };
            let closed = self.route_ports.iter().find(|port| !is_open((**port, Protocol::Tcp)));
            let has_published = self.published_targets.is_empty()
                || self.published_targets.iter().copied().any(is_open);
            let is_late = Instant::now() >= deadline;
            match closed {
                None if has_published || is_late => return Ok(()),
                Some(port) if is_late => {
                    let cause = listeners
                        .err()
                        .map_or("it does not listen there".into(), |error| error.unprefixed());
                    return Err(Error::msg(format!(
                        "the routes stay as they are, because port {port} of service {service:?} is not ready: {cause}"
                    )));
                }
                _ => sleep(SOCKET_INTERVAL).await,
            }
            update::settle(session, tracker, workload).await?;
        }
    }
}

/// The ports on which each running pod of a workload accepts connections from outside. It omits a pod whose sockets no node
/// can see.
async fn listeners(
    session: &Session<'_>,
    tracker: &Tracker,
    workload: &OwnedWorkload,
) -> Result<Vec<BTreeSet<(u16, Protocol)>>> {
    let pods = tracker.read(|snapshot| {
        let mut containers = snapshot.all_containers();
        containers.retain(|container| container.workload.name() == workload.name());
        if containers.iter().any(|container| container.state() != State::Running) {
            return None;
        }
        containers.retain(|container| !container.is_simulated());
        Some(BTreeSet::from_iter(
            containers.iter().filter_map(|container| Some(name(container.pod?).to_owned())),
        ))
    })?;
    let mut listeners = Vec::new();
    for pod in pods.ok_or_else(|| Error::msg("a container does not run"))? {
        let report: PodDiagnostics =
            session.http.get_typed(&PodDiagnostics::path(&session.namespace, &pod)).await?;
        let Some(sockets) = report.sockets else { continue };
        let reachable = sockets.iter().filter(|socket| !socket.address.is_loopback());
        listeners.push(BTreeSet::from_iter(reachable.map(|socket| match socket.protocol {
            diagnostics::Protocol::Tcp => (socket.port, Protocol::Tcp),
            diagnostics::Protocol::Udp => (socket.port, Protocol::Udp),
        })));
    }
    Ok(listeners)
}

/// Waits until a Service has ready endpoints, and all of them are pods of a workload.
async fn await_endpoints(
    session: &Session<'_>,
    tracker: &Tracker,
    service: &str,
    workload: &OwnedWorkload,
) -> Result<()> {
    let selector = query(&[("labelSelector", format!("{SERVICE_NAME}={service}"))]);
    let path = kinds::ENDPOINT_SLICE.collection(&session.namespace) + &selector;
    let slices = Tracker::of(session.http, &[(kinds::ENDPOINT_SLICE, path)]).await?;
    let is_own = |endpoint: &Value| {
        let pod = text(&endpoint["targetRef"]["uid"]);
        let is_own = tracker
            .read(|snapshot| snapshot.pod(pod).is_some_and(|pod| owner(pod) == workload.name()));
        is_own.unwrap_or(false)
    };
    let has_moved = slices.wait_for(|snapshot: &Snapshot<'_>| {
        let endpoints = snapshot.others.iter().flat_map(|slice| list(&slice["endpoints"]));
        let ready =
            Vec::from_iter(endpoints.filter(|endpoint| endpoint["conditions"]["ready"] == true));
        !ready.is_empty() && ready.into_iter().all(is_own)
    });
    let late = |_| {
        Error::msg(format!(
            "the Service {service} has no endpoints of service {:?}",
            workload.owner().name
        ))
    };
    timeout(ENDPOINT_TIMEOUT, has_moved).await.map_err(late)?
}

/// Takes the ports of the load balancers among `objects` from those of the workloads that `is_covered` selects.
pub async fn free_ports(
    session: &Session<'_>,
    tracker: &Tracker,
    objects: &[Value],
    is_covered: impl Fn(&str) -> bool,
) -> Result<()> {
    let balancers = Vec::from_iter(objects.iter().filter(|object| is_balancer(object)));
    let wanted = BTreeSet::from_iter(balancers.iter().copied().flat_map(ports_of));
    let is_holder = |service: &&Value| {
        let is_other = balancers.iter().all(|balancer| name(balancer) != name(service));
        let is_available = is_covered(owner(service)) && label(service, labels::ONE_OFF).is_none();
        is_balancer(service)
            && is_other
            && is_available
            && ports_of(service).any(|port| wanted.contains(&port))
    };
    for holder in
        tracker.read(|snapshot| Vec::from_iter(snapshot.services().filter(is_holder).cloned()))?
    {
        let mut entries = list(&holder["spec"]["ports"]).to_vec();
        entries.retain(|entry| port_of(entry).is_none_or(|port| !wanted.contains(&port)));
        if entries.is_empty() {
            session.delete_all([&holder]).await?;
        } else {
            let patch = json!({"metadata": {"annotations": {APPLIED_HASH: null}}, "spec": {"ports": entries}});
            session.patch(&holder, patch).await?;
        }
    }
    Ok(())
}
