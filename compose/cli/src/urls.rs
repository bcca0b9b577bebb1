//! Tests a project's routes, and prints their URLs and the state of their certificates.

use super::args::WaitFlags;
use super::conditions::PORT_TIMEOUT;
use super::ports::Forwarded;
use super::rollout::Planned;
use super::route_tests::{Testers, Verdict};
use super::session::{Session, label};
use super::state::Snapshot;
use super::tracker::Tracker;
use super::wait::{REPORT_DELAY, findings};
use futures::future::{join_all, try_join_all};
use rkube_api::extensions::acme::{self, Status};
use rkube_api::kinds;
use rkube_api::object::{find_annotation, name, number, text};
use rkube_api::terminal::printable;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::model::Protocol;
use rkube_compose_planner::{Plan, PublishedPort, has_exact_path, labels};
use rkube_why::remedy::command;
use rkube_wire::routes::{RouteOutcome, RouteTest};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// How long `up` waits for a route without `--wait`.
const DETACHED_ROUTE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for the test of a route when little of `--wait-timeout` is left.
const MIN_ROUTE_TIMEOUT: Duration = Duration::from_secs(2);
/// The host with which a route for all hosts is tested.
const ANY_HOST: &str = "any-host.invalid";
/// How long `up` waits for new certificates.
const CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(45);

pub fn host(ingress: &Value) -> &str {
    text(&ingress["spec"]["rules"][0]["host"])
}

/// The path of a route's URL, with its leading slash.
pub fn path(ingress: &Value) -> String {
    let url = find_annotation(ingress, labels::URL).unwrap_or_default();
    format!("/{}", url.splitn(4, '/').nth(3).unwrap_or_default())
}

/// The name and the port of a route's Service.
pub fn backend(ingress: &Value) -> (&str, u16) {
    let backend = &ingress["spec"]["rules"][0]["http"]["paths"][0]["backend"]["service"];
    (text(&backend["name"]), u16::try_from(number(&backend["port"]["number"])).unwrap_or_default())
}

pub fn is_secure(ingress: &Value) -> bool {
    find_annotation(ingress, labels::URL).is_some_and(|url| url.starts_with("https:"))
}

/// Tests and prints the routes of a rollout that began at `began`.
///
/// # Errors
/// A route cannot work. With `--wait`, also if it does not work yet.
pub async fn report(
    session: &Session<'_>,
    tracker: &Tracker,
    planned: &Planned,
    wait: WaitFlags,
    began: Instant,
) -> Result<()> {
    if session.simulation.is_some() {
        return Ok(());
    }
    let now = Instant::now();
    let deadline = match wait.timeout() {
        Some(limit) => (began + limit).max(now + MIN_ROUTE_TIMEOUT),
        None if wait.wait => now + PORT_TIMEOUT,
        None => now + DETACHED_ROUTE_TIMEOUT,
    };
    let routes = routes_among(&planned.supporting, planned);
    let results =
        join_all(routes.iter().map(|route| {
            route.publish(session, tracker, route.test(&planned.plan), wait, deadline)
        }));
    Error::collect(results.await.into_iter().filter_map(Result::err).collect())?;
    let mut secured = BTreeMap::new();
    for route in
        routes.iter().filter(|route| find_annotation(route.ingress, acme::REQUEST).is_some())
    {
        secured.entry(host(route.ingress)).or_insert(route.ingress);
    }
    if secured.is_empty() { Ok(()) } else { report_certificates(session, &secured).await }
}

/// Waits until the nodes serve some routes that were just applied. [`report`] names the cause if they do not.
pub async fn await_nodes(
    session: &Session<'_>,
    tracker: &Tracker,
    planned: &Planned,
    applied: &[Value],
) -> Result<()> {
    let deadline = Instant::now() + DETACHED_ROUTE_TIMEOUT;
    let routes = routes_among(applied, planned);
    let tests = routes.iter().map(async |route| {
        let test = route.test(&planned.plan);
        if let Some(testers) =
            tracker.read(|s| Testers::choose(s, route.service, test.is_secure))?
        {
            testers.run(session, &test, deadline).await;
        }
        Ok::<_, Error>(())
    });
    try_join_all(tests).await.map(drop)
}

fn routes_among<'a>(objects: &'a [Value], planned: &'a Planned) -> Vec<Route<'a>> {
    let route = |ingress: &'a Value| {
        let mut workloads = planned.workloads.iter();
        let workload =
            workloads.find(|workload| label(ingress, labels::SERVICE) == Some(workload.name()))?;
        Some(Route { service: &workload.owner().name, ingress })
    };
    objects
        .iter()
        .filter(|object| object["kind"] == kinds::INGRESS.name)
        .filter_map(route)
        .collect()
}

/// A planned Ingress, and the service that owns the pods behind it.
struct Route<'a> {
    service: &'a str,
    ingress: &'a Value,
}

impl Route<'_> {
    /// Reports the route as published once it has served a response, and otherwise says why it has not.
    async fn publish(
        &self,
        session: &Session<'_>,
        tracker: &Tracker,
        test: RouteTest,
        wait: WaitFlags,
        deadline: Instant,
    ) -> Result<()> {
        let url = url(session, self.ingress).await?;
        let warn = |text: String| session.ctx.io.warn(&printable(&text));
        let Some(testers) = tracker.read(|s| Testers::choose(s, self.service, test.is_secure))?
        else {
            warn(format!("{url} is not served, because service {:?} does not run", self.service));
            return Ok(());
        };
        let mut testing = std::pin::pin!(testers.run(session, &test, deadline));
        let verdicts = match tokio::time::timeout(REPORT_DELAY, &mut testing).await {
            Ok(verdicts) => verdicts,
            Err(_) => {
                session.report("Service", self.service, &format!("Waiting until {url} responds"));
                testing.await
            }
        };
        let mut failures = verdicts.iter().filter(|(_, v)| !v.is_served() && !v.is_untestable());
        if verdicts.iter().any(|(_, verdict)| verdict.is_served()) {
            if verdicts
                .iter()
                .any(|(_, verdict)| verdict.is_served() && verdict.firewall().is_none())
            {
                session.report("Service", self.service, &format!("Published at {url}"));
            }
            for (node, verdict) in &verdicts {
                if let Some(problem) = verdict.firewall() {
                    warn(format!("{url} is not published on the node {node}: {problem}"));
                }
            }
            for (node, verdict) in failures {
                warn(format!("the node {node} does not serve {url}: {}", verdict.cause()));
            }
            return Ok(());
        }
        // A node that was reached knows more than one that was not.
        let tested = failures.clone().find(|(_, verdict)| matches!(verdict, Verdict::Tested(_)));
        match tested.or(failures.next()) {
            Some((_, verdict)) => self.explain(session, &url, verdict, wait).await,
            None => {
                warn(format!("cannot test {url}: {}", verdicts[0].1.cause()));
                Ok(())
            }
        }
    }

    /// Fails with the cause. Without `--wait`, a service that may still be starting only gets a warning.
    async fn explain(
        &self,
        session: &Session<'_>,
        url: &str,
        verdict: &Verdict,
        wait: WaitFlags,
    ) -> Result<()> {
        let cause = verdict.cause();
        let is_conflict = matches!(
            verdict,
            Verdict::Tested(RouteOutcome::Taken | RouteOutcome::PortClosed { .. })
        );
        if !wait.wait && !is_conflict {
            let why = command(&session.namespace, "why ingress {}", &[name(self.ingress)]);
            let text =
                format!("{url} does not work yet: {cause}; wait with `up --wait`, or see `{why}`");
            session.ctx.io.warn(&printable(&text));
            return Ok(());
        }
        let mut lines = vec![format!("failed to publish {url}: {cause}")];
        // The findings only add to the cause.
        lines.extend(
            findings(session, kinds::INGRESS, name(self.ingress)).await.unwrap_or_default(),
        );
        Err(Error::msg(Vec::from_iter(lines.iter().map(|line| printable(line))).join("\n")))
    }

    /// A request that this route receives, rather than one for an exact path.
    fn test(&self, plan: &Plan) -> RouteTest {
        let host = host(self.ingress);
        let mut path = path(self.ingress);
        if !has_exact_path(self.ingress) && plan.exact_paths.contains(&(host.into(), path.clone()))
        {
            path += labels::ANY_LABEL;
        }
        let (service, port) = backend(self.ingress);
        RouteTest {
            is_secure: is_secure(self.ingress),
            host: if host.is_empty() { ANY_HOST } else { host }.replacen('*', labels::ANY_LABEL, 1),
            path,
            ingress: name(self.ingress).into(),
            service: service.into(),
            port,
        }
    }
}

/// The URL of an Ingress. `rkube up` uses another port of `localhost` if the usual one is unavailable.
async fn url(session: &Session<'_>, ingress: &Value) -> Result<String> {
    let url = find_annotation(ingress, labels::URL).unwrap_or_default();
    let host = host(ingress);
    let usual = if is_secure(ingress) { 443 } else { 80 };
    let port =
        PublishedPort { target: usual, published: usual, protocol: Protocol::Tcp, host_ip: None };
    if acme::is_local(host)
        && let Some(actual) = Forwarded::read_with(session, &[&port]).await?.port(&port)
        && actual != usual
    {
        return Ok(url.replacen(host, &format!("{host}:{actual}"), 1));
    }
    Ok(url.into())
}

async fn report_certificates(
    session: &Session<'_>,
    by_host: &BTreeMap<&str, &Value>,
) -> Result<()> {
    let outcome = |snapshot: &Snapshot<'_>, ingress: &Value| {
        let live = snapshot.others.iter().find(|live| name(live) == name(ingress))?;
        let mut statuses = acme::statuses(find_annotation(live, acme::STATUS)).into_iter();
        statuses.find(|(_, status)| status.expires.is_some() || status.problem.is_some())
    };
    let tracker =
        Tracker::of(session.http, &[(kinds::INGRESS, session.list_path(kinds::INGRESS))]).await?;
    let settled = tracker
        .wait_for(|snapshot| by_host.values().all(|ingress| outcome(snapshot, ingress).is_some()));
    drop(tokio::time::timeout(CERTIFICATE_TIMEOUT, settled).await);
    let io = &session.ctx.io;
    let mut local_secret = None;
    for (host, ingress) in by_host {
        let (secret, status): (_, Status) =
            tracker.read(|snapshot| outcome(snapshot, ingress))?.unwrap_or_default();
        if let Some(expiry) = status.expires
            && status.failure().is_none()
        {
            session.report("Certificate", host, &format!("Valid until {}", expiry.strftime("%F")));
            let is_from_local_ca = acme::is_local(host) && status.problem.is_none();
            if is_from_local_ca && local_secret.is_none() {
                local_secret = Some(secret);
            }
        } else {
            let cause = status
                .problem
                .map_or("the order is still in progress".into(), |problem| problem.message);
            let why = command(&session.namespace, "why ingress {}", &[name(ingress)]);
            io.warn(&printable(&format!(
                "{host} gets no new certificate yet: {cause}; see `{why}`"
            )));
        }
    }
    if let Some(secret) = local_secret {
        let get = command(
            &session.namespace,
            "get secret {} -o {}",
            &[&secret, r"jsonpath={.data.ca\.crt}"],
        );
        let advice = format!(
            "To trust it, run `{get} | base64 -d >localhost-ca.crt`, and import that file into your browser"
        );
        session.report("CA", "localhost", &advice);
    }
    Ok(())
}
