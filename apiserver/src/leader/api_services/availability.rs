//! Probes the servers behind APIServices and updates their `Available` conditions. Runs on the leader.

use super::local::LOCAL_AVAILABLE_MESSAGE;
use crate::aggregation::fetch;
use crate::aggregation::remote::{RESOURCE, Remote, STORE_RESOURCE, is_available, remotes};
use crate::context::Cx;
use crate::core::Core;
use crate::outbound::dial;
use crate::{object, rest};
use futures::future::select_all;
use http::StatusCode;
use jiff::Timestamp;
use rkube_api::ApiError;
use rkube_api::object::text;
use rkube_store::{Event, Key, Scope, Watch};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// No watch event reports a server's health, so it is probed at this interval, and more often while it is down.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
const UNAVAILABLE_PROBE_INTERVAL: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const SLICES: &str = "endpointslices.discovery.k8s.io";

/// Runs for the leader's term.
pub async fn run(api: &Arc<Core>, term: u64) {
    loop {
        let view = api.storage.view();
        let watch = |resource: &str| api.storage.watch(Scope::all(resource), view.revision()).ok();
        let sources: Option<Vec<Watch>> =
            [STORE_RESOURCE, "services", SLICES].map(watch).into_iter().collect();
        match sources {
            Some(mut watches) => follow(api, term, &mut watches).await,
            None => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

/// Reconciles on every relevant change. Returns if a watch missed events.
async fn follow(api: &Arc<Core>, term: u64, watches: &mut [Watch]) {
    loop {
        let delay = match reconcile(api, term).await {
            Ok(pause) => pause,
            Err(error) => {
                tracing::warn!(%error, "failed to update APIService status");
                Some(RETRY_DELAY)
            }
        };
        let sleep = async {
            match delay {
                Some(pause) => tokio::time::sleep(pause).await,
                None => std::future::pending().await,
            }
        };
        tokio::pin!(sleep);
        loop {
            let next = select_all(watches.iter_mut().map(|watch| Box::pin(watch.next_batch())));
            let batch = tokio::select! {
                () = &mut sleep => break,
                (batch, ..) = next => batch,
            };
            let Ok(events) = batch else { return };
            let known = remotes(&api.storage.view());
            if events.iter().any(|event| concerns(event, &known)) {
                break;
            }
        }
    }
}

fn concerns(event: &Event, known: &[Remote]) -> bool {
    let key = &event.object.key;
    let labels = &event.object.header.labels;
    let service = match &*key.resource {
        STORE_RESOURCE => return true,
        SLICES => labels.iter().find(|(k, _)| &**k == "kubernetes.io/service-name"),
        _ => None,
    };
    let name = service.map_or(&*key.name, |(_, name)| &**name);
    known.iter().any(|r| r.service == name && r.namespace == *key.namespace)
}

/// Updates all conditions and returns the delay until the next probe, if one is needed.
async fn reconcile(api: &Arc<Core>, term: u64) -> Result<Option<Duration>, ApiError> {
    let scope = Scope::all(STORE_RESOURCE);
    let objects: Vec<_> = api.storage.view().range(&scope, None).collect();
    let mut delay = None;
    for object in objects {
        let condition = match Remote::read(&object) {
            None => Condition::available("Local", LOCAL_AVAILABLE_MESSAGE),
            Some(remote) => {
                let condition = probe(api, &remote).await;
                let interval =
                    if condition.status { PROBE_INTERVAL } else { UNAVAILABLE_PROBE_INTERVAL };
                delay = Some(delay.map_or(interval, |other: Duration| other.min(interval)));
                condition
            }
        };
        write(api, term, &object.key, &condition).await?;
    }
    Ok(delay)
}

/// An `Available` condition.
#[derive(Debug, PartialEq)]
struct Condition {
    status: bool,
    reason: &'static str,
    message: String,
}

impl Condition {
    fn available(reason: &'static str, message: &str) -> Self {
        Condition { status: true, reason, message: message.into() }
    }

    fn unavailable(reason: &'static str, message: String) -> Self {
        Condition { status: false, reason, message }
    }
}

async fn probe(api: &Arc<Core>, remote: &Remote) -> Condition {
    let Remote { namespace, service, port, group, version, .. } = remote;
    let view = api.storage.view();
    let object = view.get(&Key::new("services", namespace, service));
    let value: Option<Value> = object.and_then(|o| serde_json::from_slice(&o.json()).ok());
    let Some(value) = value else {
        let why = format!("service/{service} in {namespace:?} is not present");
        return Condition::unavailable("ServiceNotFound", why);
    };
    let ports = value["spec"]["ports"].as_array().into_iter().flatten();
    let external = value["spec"]["type"] == "ExternalName";
    let Some(entry) = ports.into_iter().find(|p| p["port"] == *port) else {
        let why = format!("service/{service} in {namespace:?} is not listening on port {port}");
        return Condition::unavailable("ServicePortError", why);
    };
    if !external && dial::resolve(&view, namespace, service, *port).is_err() {
        let name = text(&entry["name"]);
        let why = format!(
            "endpoints for service/{service} in {namespace:?} have no addresses with port name {name:?}"
        );
        return Condition::unavailable("MissingEndpoints", why);
    }
    let path = format!("/apis/{group}/{version}");
    let url = format!("https://{}:{port}{path}", remote.host());
    let result = tokio::time::timeout(PROBE_TIMEOUT, fetch(api, remote, &path, &[])).await;
    let why = match result {
        Ok(Ok((StatusCode::OK, _))) => return Condition::available("Passed", "all checks passed"),
        Ok(Ok((code, _))) => format!("bad status from {url}: {}", code.as_u16()),
        Ok(Err(why)) => format!("failing or missing response from {url}: Get {url:?}: {why:#}"),
        Err(_) => {
            format!(
                "failing or missing response from {url}: Get {url:?}: context deadline exceeded"
            )
        }
    };
    Condition::unavailable("FailedDiscoveryCheck", why)
}

/// Writes the condition if it has changed.
async fn write(
    api: &Arc<Core>,
    term: u64,
    key: &Key,
    condition: &Condition,
) -> Result<(), ApiError> {
    let kind = api.kind(RESOURCE)?;
    let cx = Cx::own(RESOURCE, "")?.in_term(Some(term));
    loop {
        let Some(object) = api.storage.view().get(key) else { return Ok(()) };
        let mut value = object::packed_of(kind, &object)?;
        if !set(&mut value, condition, cx.now) {
            return Ok(());
        }
        if rest::store_at(api, &cx, kind, key, &value, object.revision).await?.is_some() {
            return Ok(());
        }
    }
}

/// Sets the condition and returns whether it changed.
fn set(service: &mut Value, condition: &Condition, now: Timestamp) -> bool {
    let word = if condition.status { "True" } else { "False" };
    let was = is_available(service);
    if !service["status"]["conditions"].is_array() {
        service["status"] = json!({"conditions": []});
    }
    let Some(list) = service["status"]["conditions"].as_array_mut() else { return false };
    let known = list.iter().position(|c| c["type"] == "Available");
    if let Some(known) = known.map(|i| &list[i]) {
        let same = known["status"] == word
            && known["reason"] == condition.reason
            && known["message"] == condition.message.as_str();
        if same {
            return false;
        }
    }
    let has_same_status = was == condition.status;
    let time = match known.and_then(|i| list[i]["lastTransitionTime"].as_str()) {
        Some(time) if has_same_status => time.to_owned(),
        _ => now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
    };
    let new = json!({
        "type": "Available", "status": word, "reason": condition.reason,
        "message": condition.message,
        "lastTransitionTime": time,
    });
    match known {
        Some(i) => list[i] = new,
        None => list.push(new),
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transition_time_changes_only_with_the_status() {
        let at = |s: &str| s.parse::<Timestamp>().unwrap();
        let mut service = json!({});
        let bad = |why: &str| Condition::unavailable("FailedDiscoveryCheck", why.into());
        assert!(set(&mut service, &bad("a"), at("2026-01-01T00:00:00Z")));
        assert!(!set(&mut service, &bad("a"), at("2026-01-01T00:00:01Z")));
        assert!(set(&mut service, &bad("b"), at("2026-01-01T00:00:02Z")));
        let time = |service: &Value| {
            service["status"]["conditions"][0]["lastTransitionTime"].as_str().unwrap().to_owned()
        };
        assert_eq!(time(&service), "2026-01-01T00:00:00Z");
        assert!(set(
            &mut service,
            &Condition::available("Passed", "x"),
            at("2026-01-01T00:00:03Z")
        ));
        assert_eq!(time(&service), "2026-01-01T00:00:03Z");
        assert_eq!(service["status"]["conditions"].as_array().unwrap().len(), 1);
    }
}
