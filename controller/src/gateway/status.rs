//! Computes the status of GatewayClasses, Gateways and routes.

use super::conditions::Conditions;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Secret, Service, ServicePort};
use rkube_api::gateway::{
    CONTROLLER, ConditionError, GROUP, Gateway, Listener, Name, Object, Objects, Parent, Protocol,
    Route, Rule, hostname,
};
use rkube_api::object::list;
use rkube_api::tls_secret;
use rkube_runtime::Store;
use rkube_transport::crypto;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The supported features, named as in upstream's conformance suite and sorted as it requires.
const SUPPORTED_FEATURES: &[&str] = &[
    "GRPCRoute",
    "Gateway",
    "GatewayAddressEmpty",
    "GatewayHTTPListenerIsolation",
    "GatewayHTTPSListenerDetectMisdirectedRequests",
    "GatewayPort8080",
    "HTTPRoute",
    "HTTPRoute303RedirectStatusCode",
    "HTTPRoute307RedirectStatusCode",
    "HTTPRoute308RedirectStatusCode",
    "HTTPRouteBackendProtocolH2C",
    "HTTPRouteBackendProtocolWebSocket",
    "HTTPRouteBackendRequestHeaderModification",
    "HTTPRouteBackendTimeout",
    "HTTPRouteCORS",
    "HTTPRouteHostRewrite",
    "HTTPRouteMethodMatching",
    "HTTPRouteNamedRouteRule",
    "HTTPRouteParentRefPort",
    "HTTPRoutePathRedirect",
    "HTTPRoutePathRewrite",
    "HTTPRoutePortRedirect",
    "HTTPRouteQueryParamMatching",
    "HTTPRouteRequestMirror",
    "HTTPRouteRequestMultipleMirrors",
    "HTTPRouteRequestPercentageMirror",
    "HTTPRouteRequestTimeout",
    "HTTPRouteResponseHeaderModification",
    "HTTPRouteSchemeRedirect",
    "ReferenceGrant",
    "TLSRoute",
];
/// The limit of the CRD's schema.
const MAX_ADDRESSES: usize = 16;

/// All Gateway API objects and the objects that they reference.
#[derive(Clone, Default)]
pub struct View {
    /// The objects of all classes.
    pub objects: Objects,
    pub services: Store<Service>,
    /// The TLS Secrets.
    pub secrets: Store<Secret>,
    /// The addresses of all Gateways.
    pub addresses: BTreeSet<String>,
}

pub(super) fn class(class: &Object, rejection: Option<ConditionError>, now: Timestamp) -> Value {
    let conditions =
        Conditions::of(class, &class.status, now).unless("Accepted", rejection.as_ref());
    let features: Vec<Value> =
        SUPPORTED_FEATURES.iter().map(|name| json!({"name": name})).collect();
    json!({"conditions": conditions.done(), "supportedFeatures": features})
}

/// How many routes are attached to each listener of a Gateway, by listener index.
pub(super) fn attached(routes: &[Route], gateway: usize) -> BTreeMap<usize, u32> {
    let mut counts = BTreeMap::new();
    for route in routes {
        let parents = route.parents.iter().filter(|parent| parent.gateway == gateway);
        let attachments = parents.flat_map(|parent| parent.attachments.iter().flatten());
        for listener in attachments.map(|at| at.listener).collect::<BTreeSet<_>>() {
            *counts.entry(listener).or_default() += 1;
        }
    }
    counts
}

pub(super) fn gateway(
    view: &View,
    gateway: &Gateway,
    attached: &BTreeMap<usize, u32>,
    now: Timestamp,
) -> Value {
    let mut listeners = Vec::new();
    let mut has_valid = false;
    for (at, listener) in gateway.listeners.iter().enumerate() {
        let certificate = check_certificates(view, listener).err();
        has_valid |= gateway.serves(listener).is_some() && certificate.is_none();
        let kinds = listener.kinds.iter().map(|kind| json!({"group": GROUP, "kind": kind.name()}));
        listeners.push(json!({
            "name": listener.name,
            "supportedKinds": kinds.collect::<Value>(),
            "attachedRoutes": attached.get(&at).unwrap_or(&0),
            "conditions": of_listener(gateway, listener, certificate.as_ref(), now),
        }));
    }
    let idle = match (has_valid, view.addresses.is_empty()) {
        (false, _) => Some(ConditionError::new("Invalid", "the Gateway has no valid listeners")),
        (true, true) => {
            Some(ConditionError::new("AddressNotAssigned", "no node accepts external traffic"))
        }
        (true, false) => None,
    };
    let conditions = accepted(gateway, now).unless("Programmed", idle.as_ref()).done();
    let addresses: Value = if gateway.rejection.is_none() {
        view.addresses.iter().take(MAX_ADDRESSES).map(|at| address(at)).collect()
    } else {
        json!([])
    };
    json!({"addresses": addresses, "conditions": conditions, "listeners": listeners})
}

fn address(value: &str) -> Value {
    let kind = if value.parse::<IpAddr>().is_ok() { "IPAddress" } else { "Hostname" };
    json!({"type": kind, "value": value})
}

/// A Gateway is accepted if at least one of its listeners is.
fn accepted(gateway: &Gateway, now: Timestamp) -> Conditions {
    let conditions = Conditions::of(&gateway.object, &gateway.object.status, now);
    let rejected = gateway.listeners.iter().filter(|listener| listener.rejection().is_some());
    let rejected: Vec<&str> = rejected.map(|listener| listener.name.as_str()).collect();
    if gateway.rejection.is_some() || rejected.is_empty() {
        return conditions.unless("Accepted", gateway.rejection.as_ref());
    }
    let message = format!("these listeners are not accepted: {}", rejected.join(", "));
    let has_others = rejected.len() < gateway.listeners.len();
    conditions.set("Accepted", has_others, "ListenersNotValid", &message)
}

fn of_listener(
    gateway: &Gateway,
    listener: &Listener,
    certificate: Option<&ConditionError>,
    now: Timestamp,
) -> Vec<Value> {
    let old = list(&gateway.object.status["listeners"]).iter().find(|l| l["name"] == listener.name);
    let idle = gateway.rejection.as_ref().or(listener.rejection()).or(certificate);
    let idle = idle.map(|error| ConditionError::new("Invalid", &error.message));
    Conditions::of(&gateway.object, old.unwrap_or(&Value::Null), now)
        .unless("Accepted", listener.rejection())
        .unless("ResolvedRefs", certificate.or(listener.invalid_kind.as_ref()))
        .unless("Programmed", idle.as_ref())
        .only_if("Conflicted", listener.conflict.as_ref())
        .only_if("OverlappingTLSConfig", overlap(gateway, listener).as_ref())
        .done()
}

fn check_certificates(view: &View, listener: &Listener) -> Result<(), ConditionError> {
    for (namespace, name) in listener.certificates.clone()? {
        let secret = view.secrets.named(&namespace, &name);
        let secret =
            secret.ok_or_else(|| format!("not found, or not of type {}", tls_secret::TYPE));
        secret.and_then(|secret| tls_secret::read(&secret, &crypto::provider())).map_err(
            |why| {
                ConditionError::new(
                    "InvalidCertificateRef",
                    format!("Secret {namespace}/{name}: {why}"),
                )
            },
        )?;
    }
    Ok(())
}

/// Detects overlapping listeners. A browser may reuse a connection to one for the other, and then has to reconnect.
fn overlap(gateway: &Gateway, listener: &Listener) -> Option<ConditionError> {
    let terminates_tls = |listener| gateway.serves(listener) == Some(Protocol::Https);
    let other = gateway.listeners.iter().filter(|other| terminates_tls(other)).find(|other| {
        other.name != listener.name
            && other.port == listener.port
            && hostname::intersect(&other.hostname, &listener.hostname)
    })?;
    let message = format!("the hostname overlaps with that of listener {}", other.name);
    terminates_tls(listener).then(|| ConditionError::new("OverlappingHostnames", message))
}

/// Other controllers' entries are kept and the order is preserved; otherwise two controllers would reorder them
/// forever.
pub(super) fn route(view: &View, route: &Route, now: Timestamp) -> Value {
    let mut left: Vec<&Parent> = route.parents.iter().collect();
    let mut entries = Vec::new();
    for old in list(&route.object.status["parents"]) {
        if old["controllerName"] != CONTROLLER {
            entries.push(old.clone());
        } else if let Some(at) = left.iter().position(|new| new.reference == old["parentRef"]) {
            entries.push(of_parent(view, route, left.remove(at), old, now));
        }
    }
    entries.extend(left.into_iter().map(|new| of_parent(view, route, new, &Value::Null, now)));
    json!({"parents": entries})
}

fn of_parent(view: &View, route: &Route, parent: &Parent, old: &Value, now: Timestamp) -> Value {
    let mut references = route.rules.iter().flat_map(Rule::references);
    let resolved =
        references.try_for_each(|to| check_service(view, to.map_err(ConditionError::clone)?));
    let dropped_rules = if parent.attachments.is_ok() { dropped(route) } else { None };
    let conditions = Conditions::of(&route.object, old, now)
        .unless("Accepted", parent.attachments.as_ref().err())
        .unless("ResolvedRefs", resolved.as_ref().err())
        .only_if("PartiallyInvalid", dropped_rules.as_ref());
    json!({"parentRef": parent.reference, "controllerName": CONTROLLER, "conditions": conditions.done()})
}

/// Reports the route's dropped rules. The Gateway API prescribes the message prefix.
fn dropped(route: &Route) -> Option<ConditionError> {
    let describe = |(at, rule): (usize, &Rule)| {
        Some(format!("Dropped Rule spec.rules[{at}]: {}", rule.rejection()?.message))
    };
    let all: Vec<String> = route.rules.iter().enumerate().filter_map(describe).collect();
    (!all.is_empty()).then(|| ConditionError::new("UnsupportedValue", all.join("; ")))
}

fn check_service(
    view: &View,
    ((namespace, name), port): &(Name, u16),
) -> Result<(), ConditionError> {
    let is_wanted = |p: &ServicePort| {
        p.port == i32::from(*port) && p.protocol.as_deref().is_none_or(|p| p == "TCP")
    };
    let service = view.services.named(namespace, name);
    let why = match service.as_ref().and_then(|service| service.spec.as_ref()) {
        None => "does not exist".into(),
        Some(spec) if spec.type_.as_deref() == Some("ExternalName") => "is an ExternalName".into(),
        Some(spec) if spec.ports.iter().flatten().any(is_wanted) => return Ok(()),
        Some(_) => format!("has no TCP port {port}"),
    };
    Err(ConditionError::new("BackendNotFound", format!("Service {namespace}/{name} {why}")))
}
