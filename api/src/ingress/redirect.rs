//! Which Ingresses redirect HTTP to HTTPS unless they opt out.

use super::{OLD_CLASS, annotations::controller_name};
use crate::extensions::{acme, compose};
use crate::object::{fields, list};
use serde_json::Value;

/// With `"true"`, the hosts that have a certificate redirect to HTTPS.
pub const ANNOTATION: &str = "nginx.ingress.kubernetes.io/ssl-redirect";
const NGINX_PREFIX: &str = "nginx.ingress.kubernetes.io/";

/// Whether an Ingress expects a redirect, and has no annotation for it. Compose's routes state all that they need.
pub fn is_implied(ingress: &Value) -> bool {
    let annotations = &ingress["metadata"]["annotations"];
    let keys = || fields(annotations).map(|(key, _)| key);
    let is_stated = keys().filter_map(|key| controller_name(key)).any(|name| {
        let is_forced =
            name == "force-ssl-redirect" && annotations[format!("{NGINX_PREFIX}{name}")] == "true";
        name == "ssl-redirect" || is_forced
    });
    let class = annotations[OLD_CLASS].as_str().or(ingress["spec"]["ingressClassName"].as_str());
    let is_for_nginx = class == Some("nginx") || keys().any(|key| key.starts_with(NGINX_PREFIX));
    !is_stated
        && annotations[compose::URL].is_null()
        && (is_for_nginx || acme::may_request(ingress))
}

/// Whether an Ingress has a certificate, and serves plain HTTP although it expects a redirect.
pub fn is_missing(ingress: &Value) -> bool {
    !list(&ingress["spec"]["tls"]).is_empty() && is_implied(ingress)
}
