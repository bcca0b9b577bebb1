//! Finds, before any change, the routes and the published ports that would get no request because of other Ingresses or
//! load balancers.
//!
//! A user who may not read those objects learns of a conflict later, from the test of the route or from the load balancer.

use crate::ports::{self, Holder, Holders};
use crate::session::{Session, label, typed};
use crate::state::{OwnedWorkload, Snapshot};
use crate::tracker::Tracker;
use crate::urls::is_secure;
use jiff::Timestamp;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use rkube_api::extensions::balancer::{INGRESS_PORTS, SETTINGS, Settings};
use rkube_api::ingress::{Classes, lost, serves_all_hosts};
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{find_annotation, is_terminating, name, namespace};
use rkube_api::terminal::printable;
use rkube_cli::error::{Error, Result, found};
use rkube_compose_planner::labels;
use rkube_compose_planner::model::Protocol;
use serde::Deserialize;
use serde_json::Value;

const SHARING_ADVICE: &str = "set `x-rkube: {share_ports: true}` without `mode: host`, with which the service sees a \
                              private address for all clients";

/// The ports on which the nodes' proxy serves Ingresses; 0 stands for none.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct ProxyPorts {
    http: u16,
    https: u16,
}

impl ProxyPorts {
    const DEFAULT: ProxyPorts = ProxyPorts { http: 80, https: 443 };

    fn of_node(node: &Value) -> Option<Self> {
        let Some(ports) = find_annotation(node, INGRESS_PORTS) else { return Some(Self::DEFAULT) };
        let (http, https) = ports.split_once(',')?;
        Some(ProxyPorts { http: http.parse().ok()?, https: https.parse().ok()? })
    }

    /// `None` if the nodes differ, so that a conflict on one of them leaves the others.
    fn of_cluster(snapshot: &Snapshot<'_>) -> Option<Self> {
        let mut of_nodes = snapshot.nodes.iter().map(|node| Self::of_node(node));
        let Some(first) = of_nodes.next() else { return Some(Self::DEFAULT) };
        if of_nodes.all(|ports| ports == first) { first } else { None }
    }

    fn contains(self, port: u16) -> bool {
        [self.http, self.https].contains(&port)
    }
}

/// Checks the workloads that a command is about to start, and the Ingresses and Services among their `objects`.
pub async fn check(
    session: &Session<'_>,
    tracker: &Tracker,
    objects: &[Value],
    workloads: &[OwnedWorkload],
    holders: &Holders,
) -> Result<()> {
    let routes =
        &Vec::from_iter(objects.iter().filter(|object| object["kind"] == kinds::INGRESS.name));
    let exclusive = ports::exclusive(objects)?;
    let can_share = |port: u16| !exclusive.contains(&(port, Protocol::Tcp));
    let proxy = tracker.read(ProxyPorts::of_cluster)?;
    // The ports of load balancers that the proxy would also use, each with its service.
    let mut contested = Vec::new();
    for (service, port) in ports::published(workloads) {
        let is_balanced = port.host_ip.is_none() && port.protocol == Protocol::Tcp;
        if is_balanced && proxy.is_some_and(|proxy| proxy.contains(port.published)) {
            contested.push((service, port.published));
        }
    }
    if !contested.is_empty() && !uses_node_addresses(session).await? {
        contested.clear();
    }
    if routes.is_empty() && contested.is_empty() {
        return Ok(());
    }
    let served = served_ingresses(session).await?;
    let mut problems = taken_routes(routes, &served)?;
    if let Some(proxy) = proxy {
        let mut holders = holders.clone();
        for (service, port) in &contested {
            let holder = Holder {
                service: format!("of the service {service:?}"),
                can_share: can_share(*port),
            };
            holders.insert((*port, Protocol::Tcp), holder);
        }
        problems.extend(routes.iter().filter_map(|route| closed_port(route, proxy, &holders)));
    }
    let held = tracker.read(ports::held_by_project)?;
    let was_exclusive = tracker.read(|snapshot| ports::exclusive(snapshot.services()))??;
    contested.retain(|&(_, port)| {
        let stops_sharing = !can_share(port) && !was_exclusive.contains(&(port, Protocol::Tcp));
        stops_sharing || !held.contains(&(port, Protocol::Tcp))
    });
    for (service, port) in contested {
        let obstacle = if can_share(port) {
            served
                .iter()
                .find(|ingress| has_no_host(ingress))
                .map(|ingress| (ingress, "give that a host"))
        } else {
            served.first().map(|ingress| (ingress, SHARING_ADVICE))
        };
        problems.extend(obstacle.map(|(ingress, advice)| {
            format!(
                "failed to publish port {port}/tcp of service {service:?}: the built-in proxy uses it for {}; \
                 to share the port, {advice}",
                shown(ingress)
            )
        }));
    }
    Error::collect(problems.iter().map(|problem| Error::msg(printable(problem))).collect())
}

fn has_no_host(ingress: &Value) -> bool {
    Ingress::deserialize(ingress).is_ok_and(|ingress| serves_all_hosts(&ingress))
}

/// Why a route would get no requests on the port of its scheme.
fn closed_port(route: &Value, proxy: ProxyPorts, holders: &Holders) -> Option<String> {
    let port = if is_secure(route) { proxy.https } else { proxy.http };
    let Holder { service, can_share } = holders.get(&(port, Protocol::Tcp))?;
    let obstacle = match (can_share, has_no_host(route)) {
        (true, false) => return None,
        (true, true) => "only a route with a host can share it".into(),
        (false, _) => format!("to share the port, its owner must {SHARING_ADVICE}"),
    };
    Some(format!(
        "failed to publish {}: port {port}/tcp is already allocated by the Service {service}; {obstacle}",
        url(route)
    ))
}

/// Describes each route whose host and path an older Ingress has. `served` are the cluster's Ingresses.
pub fn taken_routes(routes: &[&Value], served: &[Value]) -> Result<Vec<String>> {
    let key = |ingress: &Value| (namespace(ingress).to_owned(), name(ingress).to_owned());
    let mut after = Vec::<Ingress>::new();
    for ingress in served {
        let is_replaced = routes.iter().any(|route| key(route) == key(ingress));
        if !is_replaced {
            after.push(typed(ingress.clone())?);
        }
    }
    for route in routes {
        let mut route = (*route).clone();
        let existing = served.iter().find(|ingress| key(ingress) == key(&route));
        route["metadata"]["creationTimestamp"] = match existing {
            Some(existing) => existing["metadata"]["creationTimestamp"].clone(),
            // The oldest Ingress wins a conflict, and a new one is younger than all others.
            None => Timestamp::MAX.to_string().into(),
        };
        after.push(typed(route)?);
    }
    let lost = lost(&after);
    let describe = |route: &&Value| {
        let conflict = lost.get(&key(route))?.first()?;
        let owner = served.iter().find(|ingress| key(ingress) == conflict.to)?;
        Some(format!(
            "failed to publish {}: it belongs to {}; choose another domain, or remove it there",
            url(route),
            shown(owner)
        ))
    };
    Ok(routes.iter().filter_map(describe).collect())
}

fn url(route: &Value) -> &str {
    find_annotation(route, labels::URL).unwrap_or_default()
}

/// Names an Ingress, and its project if it has one.
fn shown(ingress: &Value) -> String {
    let object = format!("the Ingress {}/{}", namespace(ingress), name(ingress));
    match label(ingress, labels::PROJECT) {
        Some(project) => format!("{object} of the project {project}"),
        None => object,
    }
}

/// The Ingresses that the nodes serve; none if the user may not list them.
async fn served_ingresses(session: &Session<'_>) -> Result<Vec<Value>> {
    let list = async |kind: Kind| {
        Ok::<_, Error>(kind.items(session.http.get(&kind.collection("")).await?))
    };
    let (ingresses, class_objects) =
        match tokio::try_join!(list(kinds::INGRESS), list(kinds::INGRESS_CLASS)) {
            Err(error) if error.is_forbidden() => return Ok(Vec::new()),
            lists => lists?,
        };
    let mut classes = Classes::default();
    for class in class_objects {
        classes.insert(&typed::<IngressClass>(class)?);
    }
    let mut served = Vec::new();
    for ingress in ingresses {
        if !is_terminating(&ingress) && classes.serve(&typed(ingress.clone())?) {
            served.push(ingress);
        }
    }
    Ok(served)
}

/// Whether load balancers are known to have the nodes' addresses, and not those of a pool.
async fn uses_node_addresses(session: &Session<'_>) -> Result<bool> {
    let (namespace, name) = SETTINGS;
    let settings = match found(session.http.get(&kinds::CONFIG_MAP.path(namespace, name)).await) {
        Err(error) if error.is_forbidden() => return Ok(false),
        settings => settings?.map(typed).transpose()?,
    };
    Ok(Settings::read(settings.as_ref()).pool.is_none())
}
