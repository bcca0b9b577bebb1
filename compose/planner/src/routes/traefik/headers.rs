//! Translates Traefik's middleware `headers`.

use super::middlewares::{Middleware, Problem, items};
use crate::model::route::Target;
use crate::routes::messages::UNTRANSLATED;
use std::collections::BTreeMap;

/// The flags that stand for a response header with a fixed value.
const FLAGS: [(&str, &str, &str); 3] = [
    ("framedeny", "x-frame-options", "DENY"),
    ("contenttypenosniff", "x-content-type-options", "nosniff"),
    ("browserxssfilter", "x-xss-protection", "1; mode=block"),
];

/// The fields whose value is that of a response header. They override the flags.
const VALUES: [(&str, &str); 7] = [
    ("customframeoptionsvalue", "x-frame-options"),
    ("custombrowserxssvalue", "x-xss-protection"),
    ("contentsecuritypolicy", "content-security-policy"),
    ("contentsecuritypolicyreportonly", "content-security-policy-report-only"),
    ("referrerpolicy", "referrer-policy"),
    ("permissionspolicy", "permissions-policy"),
    ("featurepolicy", "feature-policy"),
];

/// Applies the middleware to a route of `host`. Returns whether it redirects HTTP to HTTPS, as in Traefik 2.
pub fn apply(
    middleware: &mut Middleware,
    target: &mut Target,
    host: &str,
    is_secure: bool,
) -> Result<bool, Problem> {
    for (name, value) in middleware.take_below("customrequestheaders.") {
        let is_set_anyway = match name.as_str() {
            "x-forwarded-proto" => is_secure && value == "https",
            // The proxy forwards those of a request for a WebSocket.
            "connection" => value.eq_ignore_ascii_case("upgrade"),
            "upgrade" => value.eq_ignore_ascii_case("websocket"),
            _ => false,
        };
        if !is_set_anyway {
            target.request_headers.insert(name, value);
        }
    }
    // A response passes the first middleware last.
    for (name, value) in response_headers(middleware)? {
        target.response_headers.entry(name).or_insert(value);
    }
    cors(middleware, target)?;
    // It names the host for `allowedHosts` and `sslHost`, which are rejected.
    middleware.take("hostsproxyheaders");
    // The nodes' trusted proxies decide whether a request has used HTTPS.
    middleware.take_below("sslproxyheaders.");
    let redirects =
        middleware.take_flag("sslredirect") | middleware.take_flag("ssltemporaryredirect");
    let is_for_other_host =
        middleware.take("sslhost").is_some_and(|other| !other.eq_ignore_ascii_case(host));
    if redirects && !is_secure && is_for_other_host { Err(UNTRANSLATED) } else { Ok(redirects) }
}

fn response_headers(middleware: &mut Middleware) -> Result<BTreeMap<String, String>, Problem> {
    let mut headers = BTreeMap::from_iter(middleware.take_below("customresponseheaders."));
    for (field, name, value) in FLAGS {
        if middleware.take_flag(field) {
            headers.insert(name.into(), value.into());
        }
    }
    for (field, name) in VALUES {
        if let Some(value) = middleware.take(field).filter(|value| !value.is_empty()) {
            headers.insert(name.into(), value.into());
        }
    }
    let subdomains =
        if middleware.take_flag("stsincludesubdomains") { "; includeSubDomains" } else { "" };
    let preload = if middleware.take_flag("stspreload") { "; preload" } else { "" };
    // It would add the header to responses over HTTP, where browsers ignore it.
    middleware.take("forcestsheader");
    if let Some(seconds) = middleware.take_number("stsseconds")? {
        headers.insert(
            "strict-transport-security".into(),
            format!("max-age={seconds}{subdomains}{preload}"),
        );
    }
    Ok(headers)
}

fn cors(middleware: &mut Middleware, target: &mut Target) -> Result<(), Problem> {
    let Some(origins) = middleware.take("accesscontrolalloworiginlist") else {
        let is_for_cors = |field: &str| {
            field.starts_with("accesscontrol") && !field.contains("origin")
                || field == "addvaryheader"
        };
        middleware
            .ignore(is_for_cors, "without a list of origins, the application decides about CORS");
        return Ok(());
    };
    // For ingress-nginx, an empty list allows all origins, and `*.` any subdomain.
    let is_exact = items(origins).next().is_some()
        && items(origins).all(|origin| origin == "*" || !origin.contains('*'));
    if !is_exact || target.options.contains_key("enable-cors") {
        return Err(UNTRANSLATED);
    }
    // The response varies by origin whenever it depends on it.
    middleware.take("addvaryheader");
    let credentials = middleware.take_flag("accesscontrolallowcredentials");
    if credentials && items(origins).any(|origin| origin == "*") {
        middleware
            .warn("browsers send no credentials where all origins are allowed; list the origins");
    }
    // The defaults of ingress-nginx allow more than browsers do without these headers.
    let mut list = |field, default| {
        middleware.take(field).filter(|value| !value.is_empty()).unwrap_or(default).to_owned()
    };
    target.options.extend([
        ("enable-cors", "true".into()),
        ("cors-allow-origin", origins.into()),
        ("cors-allow-credentials", credentials.to_string()),
        ("cors-allow-methods", list("accesscontrolallowmethods", "GET,HEAD,POST")),
        ("cors-allow-headers", list("accesscontrolallowheaders", "Accept")),
        ("cors-max-age", list("accesscontrolmaxage", "0")),
    ]);
    let exposed = middleware.take("accesscontrolexposeheaders");
    target.options.extend(exposed.map(|names| ("cors-expose-headers", names.into())));
    Ok(())
}
