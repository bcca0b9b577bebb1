//! Validates the Gateways of rkube's classes and their listeners. All Gateways share the nodes' addresses, so listeners
//! must also be distinct across Gateways.

use super::objects::{CONTROLLER, GROUP, Kind, Name, Object, Objects};
use super::read::{ConditionError, only, port};
use super::reference::{INVALID_KIND, resolve};
use crate::object::{list, text};
use crate::selector::LabelSelector;
use serde_json::Value;
use std::sync::Arc;

/// A Gateway whose class rkube implements.
#[derive(Clone, Debug)]
pub struct Gateway {
    /// The API object.
    pub object: Arc<Object>,
    /// Why the whole Gateway is not accepted.
    pub rejection: Option<ConditionError>,
    /// The listeners, in spec order.
    pub listeners: Vec<Listener>,
}

/// The protocol of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP without TLS.
    Http,
    /// HTTPS, terminated at the node.
    Https,
    /// TLS, terminated at the backend.
    Passthrough,
}

impl Protocol {
    /// Whether connections use TLS.
    pub fn is_secure(self) -> bool {
        self != Protocol::Http
    }

    fn kinds(self) -> &'static [Kind] {
        match self {
            Protocol::Http | Protocol::Https => &[Kind::HTTPRoute, Kind::GRPCRoute],
            Protocol::Passthrough => &[Kind::TLSRoute],
        }
    }
}

/// A listener of a Gateway.
#[derive(Clone, Debug)]
pub struct Listener {
    /// The name, unique within the Gateway.
    pub name: String,
    /// The port, which is opened on every node.
    pub port: u16,
    /// The hostname; empty matches all hosts.
    pub hostname: String,
    /// The protocol, or the unsupported setting.
    pub protocol: Result<Protocol, ConditionError>,
    /// A port or hostname conflict with another listener.
    pub conflict: Option<ConditionError>,
    /// The referenced Secrets, if all references are permitted.
    pub certificates: Result<Vec<Name>, ConditionError>,
    /// The kinds of routes that may attach.
    pub kinds: Vec<Kind>,
    /// Set if `allowedRoutes` lists a kind that cannot attach.
    pub invalid_kind: Option<ConditionError>,
    /// The namespaces whose routes may attach; None for the Gateway's own.
    pub(super) namespaces: Option<LabelSelector>,
}

impl Listener {
    /// Why the listener is not accepted.
    pub fn rejection(&self) -> Option<&ConditionError> {
        self.protocol.as_ref().err().or(self.conflict.as_ref())
    }
}

impl Gateway {
    /// The protocol that nodes serve at a listener; None if they do not serve it.
    pub fn serves(&self, listener: &Listener) -> Option<Protocol> {
        let is_valid = self.rejection.is_none()
            && listener.conflict.is_none()
            && listener.certificates.is_ok();
        if !is_valid {
            return None;
        }
        listener.protocol.as_ref().ok().copied()
    }

    /// The certificate Secrets of the listeners that are served.
    pub fn certificates(&self) -> impl Iterator<Item = &Name> {
        let served = self.listeners.iter().filter(|listener| self.serves(listener).is_some());
        served.flat_map(|listener| listener.certificates.iter().flatten())
    }
}

/// rkube's GatewayClasses, each with the reason if it is not accepted.
pub fn classes(objects: &Objects) -> impl Iterator<Item = (&Arc<Object>, Option<ConditionError>)> {
    let ours = objects.of(Kind::GatewayClass).filter(|c| c.spec["controllerName"] == CONTROLLER);
    ours.map(|class| {
        let rejection = only(&class.spec, &["controllerName", "description"]).err();
        (class, rejection.map(|error| error.with_reason("InvalidParameters")))
    })
}

/// The Gateways whose class rkube implements, oldest first.
pub fn gateways(objects: &Objects) -> Vec<Gateway> {
    let mut all = Vec::new();
    for object in objects.oldest_first(&[Kind::Gateway]) {
        let name = object.spec["gatewayClassName"].as_str();
        let class = classes(objects).find(|(class, _)| class.metadata.name.as_deref() == name);
        let Some((_, of_class)) = class else { continue };
        let of_class = of_class
            .map(|f| ConditionError::new(f.reason, format!("invalid GatewayClass: {}", f.message)));
        let rejection = of_class.or(check(&object.spec).err());
        let specs = list(&object.spec["listeners"]).iter();
        let mut listeners: Vec<_> = specs.map(|spec| listener(objects, object, spec)).collect();
        for at in 0..listeners.len() {
            listeners[at].conflict = conflict(&listeners[at], &listeners, &all);
        }
        all.push(Gateway { object: object.clone(), rejection, listeners });
    }
    all
}

fn check(spec: &Value) -> Result<(), ConditionError> {
    let known =
        ["gatewayClassName", "listeners", "addresses", "infrastructure", "allowedListeners"];
    only(spec, &known).map_err(|error| error.with_reason("Invalid"))?;
    // These two fields apply to objects created for a Gateway, and rkube creates none.
    only(&spec["infrastructure"], &["labels", "annotations"])
        .map_err(|err| err.with_reason("InvalidParameters"))?;
    if !matches!(text(&spec["allowedListeners"]["namespaces"]["from"]), "" | "None") {
        return Err(ConditionError::unsupported("ListenerSet").with_reason("Invalid"));
    }
    let is_any = |address: &Value| {
        matches!(text(&address["type"]), "" | "IPAddress") && text(&address["value"]).is_empty()
    };
    if list(&spec["addresses"]).iter().all(is_any) {
        Ok(())
    } else {
        Err(ConditionError::new(
            "UnsupportedAddress",
            "requesting specific addresses in spec.addresses is not supported",
        ))
    }
}

fn listener(objects: &Objects, gateway: &Object, spec: &Value) -> Listener {
    let namespaces = namespaces(&spec["allowedRoutes"]["namespaces"]);
    let port = port(&spec["port"]);
    let protocol = port.clone().and(namespaces.clone()).and(protocol(spec));
    let possible = protocol.as_ref().map_or(&[][..], |protocol| protocol.kinds());
    let (kinds, invalid_kind) = kinds(list(&spec["allowedRoutes"]["kinds"]), possible);
    let certificates = match protocol {
        Ok(Protocol::Https) => certificates(objects, gateway, &spec["tls"]),
        _ => Ok(Vec::new()),
    };
    Listener {
        name: text(&spec["name"]).to_owned(),
        port: port.unwrap_or_default(),
        hostname: text(&spec["hostname"]).to_owned(),
        protocol,
        conflict: None,
        certificates,
        kinds,
        invalid_kind,
        namespaces: namespaces.unwrap_or_default(),
    }
}

fn protocol(spec: &Value) -> Result<Protocol, ConditionError> {
    only(spec, &["name", "port", "hostname", "protocol", "tls", "allowedRoutes"])?;
    only(&spec["tls"], &["mode", "certificateRefs", "options"])?;
    only(&spec["tls"]["options"], &[])?;
    match (text(&spec["protocol"]), spec["tls"]["mode"].as_str().unwrap_or("Terminate")) {
        ("HTTP", _) => Ok(Protocol::Http),
        ("HTTPS", "Terminate") => Ok(Protocol::Https),
        ("TLS", "Passthrough") => Ok(Protocol::Passthrough),
        (known @ ("HTTPS" | "TLS"), mode) => {
            Err(ConditionError::unsupported(format!("{known} in mode {mode}")))
        }
        (other, _) => Err(ConditionError::unsupported(other).with_reason("UnsupportedProtocol")),
    }
}

fn namespaces(spec: &Value) -> Result<Option<LabelSelector>, ConditionError> {
    match text(&spec["from"]) {
        "" | "Same" => Ok(None),
        "All" => Ok(Some(LabelSelector::everything())),
        "Selector" if spec["selector"].is_object() => LabelSelector::from_value(&spec["selector"])
            .map(Some)
            .map_err(|error| ConditionError::new("UnsupportedValue", error.to_string())),
        _ => Err(ConditionError::unsupported(format!("allowedRoutes.namespaces {spec}"))),
    }
}

fn kinds(allowed: &[Value], possible: &[Kind]) -> (Vec<Kind>, Option<ConditionError>) {
    let is = |entry: &Value, kind: &Kind| {
        entry["kind"] == kind.name() && entry["group"].as_str().is_none_or(|group| group == GROUP)
    };
    let is_allowed = |kind: &Kind| allowed.is_empty() || allowed.iter().any(|e| is(e, kind));
    let invalid = allowed.iter().find(|entry| !possible.iter().any(|kind| is(entry, kind)));
    let invalid = invalid.map(|entry| {
        ConditionError::new(
            "InvalidRouteKinds",
            format!("the listener does not support the route kind {}", entry["kind"]),
        )
    });
    (possible.iter().copied().filter(is_allowed).collect(), invalid)
}

fn certificates(
    objects: &Objects,
    gateway: &Object,
    tls: &Value,
) -> Result<Vec<Name>, ConditionError> {
    const INVALID_CERTIFICATE_REF: &str = "InvalidCertificateRef";
    let secret = |reference| match resolve(objects, gateway, reference, "Secret") {
        Err(error) if error.reason == INVALID_KIND => {
            Err(error.with_reason(INVALID_CERTIFICATE_REF))
        }
        other => other,
    };
    match list(&tls["certificateRefs"]) {
        [] => Err(ConditionError::new(INVALID_CERTIFICATE_REF, "tls.certificateRefs is empty")),
        references => references.iter().map(secret).collect(),
    }
}

/// Within a Gateway, both conflicting listeners lose; between Gateways, the older one wins. The message does not name
/// that Gateway, because it may belong to another tenant.
fn conflict(
    listener: &Listener,
    siblings: &[Listener],
    older: &[Gateway],
) -> Option<ConditionError> {
    let mut siblings = siblings.iter().filter(|other| other.name != listener.name);
    let older = older.iter().filter(|gateway| gateway.rejection.is_none());
    let mut older = older.flat_map(|gateway| &gateway.listeners).filter(|l| l.conflict.is_none());
    siblings
        .find_map(|other| clash(listener, other, "another of the Gateway's listeners"))
        .or_else(|| older.find_map(|other| clash(listener, other, "an older Gateway")))
}

fn clash(listener: &Listener, other: &Listener, who: &str) -> Option<ConditionError> {
    let ours = listener.protocol.as_ref().ok()?;
    let theirs = other.protocol.as_ref().ok()?;
    if listener.port != other.port {
        return None;
    }
    let (reason, what) = if ours.is_secure() != theirs.is_secure() {
        ("ProtocolConflict", "another protocol")
    } else if listener.hostname == other.hostname {
        ("HostnameConflict", "the same hostname")
    } else {
        return None;
    };
    Some(ConditionError::new(
        reason,
        format!("{who} already uses port {} with {what}", listener.port),
    ))
}
