//! Translates Traefik's HTTP services.

use super::definitions::Fields;
use super::options::{OWN_TRANSPORT, is_enabled};
use crate::Model;
use crate::model::route::{Protocol, Target};
use crate::routes::messages::UNTRANSLATED;
use crate::routes::proxy::Label;
use crate::routes::router::set_server;
use rkube_api::ingress::is_true;

pub const INVALID_PORT: &str = "expected a port between 1 and 65535";

/// The target of a router. Without a service, it is the container that has the rule. `None` if its server is rejected.
pub fn target(model: &Model, rule: &Label, service: Option<&Fields>) -> Option<Target> {
    let fields = service.into_iter().flatten();
    let owner = fields.clone().next().map_or(rule, |(_, label)| label);
    let mut target = Target { service: owner.service.clone(), ..Target::default() };
    for (field, Label { key, value, .. }) in fields {
        let field = field.strip_prefix("loadbalancer.").unwrap_or_default();
        match (field, value.as_str(), value.parse()) {
            ("server.port", _, Ok(port @ 1..)) => target.port = Some(port),
            ("server.port", ..) => key.reject(INVALID_PORT),
            ("server.scheme", "http", _) => target.protocol = Protocol::Http,
            ("server.scheme", "https", _) => target.protocol = Protocol::Https,
            ("server.scheme", "h2c", _) => target.protocol = Protocol::H2c,
            ("server.url" | "servers[0].url", ..) => {
                if set_server(model, &mut target, value).is_none() {
                    key.reject(
                        "expected the URL of a service of this project, such as http://web:8000",
                    );
                    return None;
                }
            }
            ("passhostheader", ..) if is_true(value) => {}
            ("serverstransport" | "responseforwarding.flushinterval", ..) => {
                key.warn(OWN_TRANSPORT)
            }
            _ if field.starts_with("healthcheck.") => {
                key.warn("ignored: the service's `healthcheck` applies")
            }
            _ => {
                let sticky = field.strip_prefix("sticky");
                if !sticky.is_some_and(|rest| set_cookie(&mut target, rest, value)) {
                    key.reject(UNTRANSLATED);
                }
            }
        }
    }
    Some(target)
}

/// Applies a field below `loadbalancer.sticky`. Returns false if it has no translation.
fn set_cookie(target: &mut Target, field: &str, value: &str) -> bool {
    let option = match field {
        "" | ".cookie" => {
            target.is_sticky |= is_enabled(value);
            return true;
        }
        // The cookie always has this attribute.
        ".cookie.httponly" => None,
        ".cookie.name" => Some("session-cookie-name"),
        ".cookie.path" => Some("session-cookie-path"),
        ".cookie.domain" => Some("session-cookie-domain"),
        ".cookie.secure" => Some("session-cookie-secure"),
        ".cookie.samesite" => Some("session-cookie-samesite"),
        // For Traefik, zero is a cookie of the session.
        ".cookie.maxage" => (value != "0").then_some("session-cookie-max-age"),
        _ => return false,
    };
    target.is_sticky = true;
    target.options.extend(option.map(|option| (option, value.into())));
    true
}
