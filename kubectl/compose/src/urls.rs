//! Prints the URLs of a project's routes, and the state of their certificates.

use super::ports::Forwarded;
use super::session::{Session, annotation, printable};
use super::state::Snapshot;
use super::tracker::Tracker;
use rkube_api::acme::{self, Status};
use rkube_api::kinds;
use rkube_api::object::{name, text};
use rkube_compose_planner::model::Protocol;
use rkube_compose_planner::{Plan, PublishedPort, labels};
use rkube_kubectl_core::error::Result;
use rkube_why::remedy::command;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long `up` waits for new certificates.
const CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(45);

fn host(ingress: &Value) -> &str {
    text(&ingress["spec"]["rules"][0]["host"])
}

pub async fn report(session: &Session<'_>, plan: &Plan) -> Result<()> {
    let mut secured = BTreeMap::new();
    for service in plan.services.iter().filter(|_| session.simulation.is_none()) {
        for ingress in service.objects.iter().filter(|object| object["kind"] == kinds::INGRESS.name)
        {
            session.report(
                "Service",
                &service.record.name,
                &format!("Published at {}", url(session, ingress).await?),
            );
            if annotation(ingress, acme::REQUEST).is_some() {
                secured.entry(host(ingress)).or_insert(ingress);
            }
        }
    }
    if secured.is_empty() { Ok(()) } else { report_certificates(session, &secured).await }
}

/// The URL of an Ingress. `rkube up` uses another port of `localhost` if the usual one is unavailable.
async fn url(session: &Session<'_>, ingress: &Value) -> Result<String> {
    let (url, host) = (annotation(ingress, labels::URL).unwrap_or_default(), host(ingress));
    let usual = if url.starts_with("https:") { 443 } else { 80 };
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
        let mut all = acme::statuses(annotation(live, acme::STATUS)).into_iter();
        all.find(|(_, status)| status.expires.is_some() || status.problem.is_some())
    };
    let tracker =
        Tracker::of(session.http, &[(kinds::INGRESS, session.list_path(kinds::INGRESS))]).await?;
    let settled = tracker
        .wait_for(|snapshot| by_host.values().all(|ingress| outcome(snapshot, ingress).is_some()));
    drop(tokio::time::timeout(CERTIFICATE_TIMEOUT, settled).await);
    let (io, mut local_secret) = (&session.ctx.io, None);
    for (host, ingress) in by_host {
        let (secret, status): (_, Status) =
            tracker.read(|snapshot| outcome(snapshot, ingress))?.unwrap_or_default();
        if let (Some(expiry), None) = (status.expires, status.failure()) {
            session.report("Certificate", host, &format!("Valid until {}", expiry.strftime("%F")));
            local_secret = local_secret
                .or((acme::is_local(host) && status.problem.is_none()).then_some(secret));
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
