//! Asks the nodes whether their proxies get a response through a route.

use super::conditions::PROTOCOL_ADVICE;
use super::session::{Session, label};
use super::state::{Snapshot, State};
use futures::future::join_all;
use rkube_api::extensions::compose::OTHER_PROTOCOL;
use rkube_api::ingress::{CLOSED_PORTS, EXCLUDED};
use rkube_api::object::{find_annotation, is_node_unreachable, name, text};
use rkube_wire::routes::{RouteOutcome, RouteTest};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// The number of nodes that test a route.
const MAX_NODES: usize = 8;
/// How long the other nodes may take once one has served a route.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(3);
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(25);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The latest result of one node.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Verdict {
    /// The first test has not ended.
    Pending,
    Tested(RouteOutcome),
    /// The request to the node has failed.
    Failed(String),
    /// The user may not run such a test.
    Forbidden(String),
    /// The node is simulated.
    Unsupported,
}

impl Verdict {
    pub fn is_served(&self) -> bool {
        matches!(self, Verdict::Tested(RouteOutcome::Served { .. }))
    }

    /// Why visitors cannot reach a route that is served.
    pub fn firewall(&self) -> Option<&str> {
        match self {
            Verdict::Tested(RouteOutcome::Served { firewall, .. }) => firewall.as_deref(),
            _ => None,
        }
    }

    pub fn is_untestable(&self) -> bool {
        matches!(self, Verdict::Forbidden(_) | Verdict::Unsupported)
    }

    fn is_final(&self) -> bool {
        self.is_served() || self.is_untestable()
    }

    /// What keeps the route from working.
    pub fn cause(&self) -> String {
        match self {
            Verdict::Pending => "the service has not responded".into(),
            Verdict::Failed(cause) | Verdict::Forbidden(cause) => cause.clone(),
            Verdict::Unsupported => "the node is simulated".into(),
            Verdict::Tested(RouteOutcome::Served { status, .. }) => format!("it returns {status}"),
            Verdict::Tested(RouteOutcome::PortClosed { cause }) => {
                format!("the proxy cannot listen ({cause})")
            }
            Verdict::Tested(RouteOutcome::NotRouted) => "the proxy does not have the route".into(),
            Verdict::Tested(RouteOutcome::Taken) => {
                "it belongs to an Ingress of another namespace, or to a Gateway".into()
            }
            Verdict::Tested(RouteOutcome::NoEndpoints) => "no container is ready".into(),
            Verdict::Tested(RouteOutcome::Unanswered { cause })
                if cause.contains(OTHER_PROTOCOL) =>
            {
                format!("the service responds, but not in HTTP/1; {PROTOCOL_ADVICE}")
            }
            Verdict::Tested(RouteOutcome::Unanswered { cause }) => {
                format!("the service does not respond ({cause})")
            }
        }
    }
}

/// The nodes that test a route, and the pod through which they are asked.
pub struct Testers {
    pod: String,
    nodes: Vec<String>,
}

impl Testers {
    /// `None` if the service has no container that could respond.
    pub fn choose(snapshot: &Snapshot<'_>, service: &str, is_secure: bool) -> Option<Self> {
        let mut containers = snapshot.all_containers();
        containers.retain(|container| container.service.name == service);
        containers.retain(|c| matches!(c.state(), State::Running | State::Restarting(_)));
        let pod = containers.first()?.pod?;
        let scheme = if is_secure { "https" } else { "http" };
        let entrances = snapshot.nodes.iter().filter(|node| {
            let is_closed = find_annotation(node, CLOSED_PORTS)
                .is_some_and(|closed| closed.split(',').any(|entry| entry == scheme));
            !is_closed && !is_node_unreachable(node) && label(node, EXCLUDED).is_none()
        });
        let mut nodes = Vec::from_iter(entrances.take(MAX_NODES).map(|node| name(node).to_owned()));
        if nodes.is_empty() {
            nodes.push(text(&pod["spec"]["nodeName"]).to_owned());
        }
        Some(Testers { pod: name(pod).to_owned(), nodes })
    }

    /// Repeats a test until the nodes serve the route, or until the deadline. Returns each node's latest result.
    pub async fn run(
        &self,
        session: &Session<'_>,
        test: &RouteTest,
        deadline: Instant,
    ) -> Vec<(&str, Verdict)> {
        let verdicts = watch::Sender::new(vec![Verdict::Pending; self.nodes.len()]);
        let repeat = async |(index, node): (usize, &String)| {
            let path = test.api_path(&session.namespace, &self.pod, node);
            let mut delay = FIRST_RETRY_DELAY;
            loop {
                let verdict = ask(session, &path).await;
                let is_final = verdict.is_final();
                verdicts.send_modify(|verdicts| verdicts[index] = verdict);
                if is_final {
                    return;
                }
                sleep(delay).await;
                delay = MAX_RETRY_DELAY.min(delay * 2);
            }
        };
        let mut all_nodes = std::pin::pin!(join_all(self.nodes.iter().enumerate().map(repeat)));
        let mut progress = verdicts.subscribe();
        let any_node = async {
            progress.wait_for(|verdicts| verdicts.iter().any(Verdict::is_served)).await.is_ok()
        };
        let is_spreading = tokio::select! {
            _ = timeout_at(deadline, &mut all_nodes) => false,
            is_served = any_node => is_served,
        };
        if is_spreading {
            // The verdicts show which nodes are late.
            drop(timeout(PROPAGATION_TIMEOUT, all_nodes).await);
        }
        let verdicts = verdicts.borrow().clone();
        self.nodes.iter().map(String::as_str).zip(verdicts).collect()
    }
}

async fn ask(session: &Session<'_>, path: &str) -> Verdict {
    let error = match session.http.get_typed(path).await {
        Ok(outcome) => return Verdict::Tested(outcome),
        Err(error) => error,
    };
    if error.is_forbidden() {
        return Verdict::Forbidden(error.unprefixed());
    }
    let is_unknown = error.is_unknown_path() || error.status().is_some_and(|s| s.code == 400);
    if is_unknown {
        return Verdict::Unsupported;
    }
    Verdict::Failed(error.unprefixed())
}
