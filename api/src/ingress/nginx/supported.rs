//! The table of supported annotations. It drives the parser, the warnings and docs/reference/ingress-annotations.md.

use super::super::annotations::Scope;
use super::values::{self as v, AuthUrl, Expression, Parsed};
use super::{BackendProtocol, Options, Template, VerifyClient};

/// The prefix of all supported annotations.
pub const PREFIX: &str = "nginx.ingress.kubernetes.io/";

/// Stores an annotation's value, given with the Ingress's namespace, in the options.
type Apply = fn(&mut Options, &str, &str) -> Parsed<()>;

/// The annotations of one feature.
pub struct Feature {
    /// The feature's name in the manual.
    #[cfg_attr(not(test), expect(dead_code))]
    pub title: &'static str,
    /// The requests that get 503 if a value is invalid. Without a scope, an invalid value is ignored.
    pub scope: Option<Scope>,
    /// The names after [`PREFIX`].
    pub annotations: &'static [(&'static str, Apply)],
}

/// An [`Apply`] that parses the value and assigns it to a field.
macro_rules! set {
    ($($field:ident).+, $parse:expr) => {
        |options, value, _| $parse(value).map(|parsed| options.$($field).+ = parsed.into())
    };
}

/// An [`Apply`] that accepts only values which describe the proxy's fixed behaviour.
macro_rules! only {
    ($($value:literal),+) => {
        |_, value, _| v::one_of(value, &[$(($value, ())),+])
    };
}

const ANY_VALUE: Apply = |_, _, _| Ok(());
const ALLOW: Apply = set!(access.allowed, |value| match v::list(value, v::range)? {
    ranges if ranges.is_empty() => Err("it lists no address".to_owned()),
    ranges => Ok(ranges),
});
const EXEMPT: Apply = set!(limits.exempt, |value| v::list(value, v::range));

const PROTOCOLS: [(&str, Option<BackendProtocol>); 4] = [
    ("HTTP", None),
    ("HTTPS", Some(BackendProtocol::Https)),
    ("GRPC", Some(BackendProtocol::Grpc)),
    ("GRPCS", Some(BackendProtocol::Grpcs)),
];
const VERIFY_MODES: [(&str, VerifyClient); 4] = [
    ("on", VerifyClient::On),
    ("off", VerifyClient::Off),
    ("optional", VerifyClient::Optional),
    ("optional_no_ca", VerifyClient::OptionalNoCa),
];
const SAME_SITE: [(&str, &str); 3] = [("None", "None"), ("Lax", "Lax"), ("Strict", "Strict")];
const SECRET_TYPES: [(&str, bool); 2] = [("auth-file", false), ("auth-map", true)];

/// All supported annotations.
pub const SUPPORTED: [Feature; 12] = [
    Feature {
        title: "Rewrites",
        scope: None,
        annotations: &[
            ("use-regex", set!(use_regex, v::boolean)),
            ("rewrite-target", set!(rewrite_target, Template::parse)),
            ("x-forwarded-prefix", set!(forwarded_prefix, Template::parse)),
            ("upstream-vhost", set!(upstream_host, Template::parse)),
        ],
    },
    Feature {
        title: "Redirects",
        scope: None,
        annotations: &[
            ("ssl-redirect", set!(redirects.to_https, v::boolean)),
            ("force-ssl-redirect", set!(redirects.force_https, v::boolean)),
            ("app-root", set!(redirects.app_root, v::path)),
            ("permanent-redirect", set!(redirects.permanent, Template::parse)),
            ("permanent-redirect-code", set!(redirects.permanent_status, v::redirect_status)),
            ("temporal-redirect", set!(redirects.temporary, Template::parse)),
            ("temporal-redirect-code", set!(redirects.temporary_status, v::redirect_status)),
        ],
    },
    Feature {
        title: "Backends",
        scope: None,
        annotations: &[
            ("backend-protocol", set!(backend_protocol, |value| v::one_of(value, &PROTOCOLS))),
            ("proxy-body-size", set!(max_body_size, v::size)),
            ("proxy-connect-timeout", set!(timeouts.connect, v::timeout)),
            ("proxy-send-timeout", set!(timeouts.send, v::timeout)),
            ("proxy-read-timeout", set!(timeouts.read, v::timeout)),
        ],
    },
    Feature {
        title: "Source ranges",
        scope: Some(Scope::Paths),
        annotations: &[
            ("allowlist-source-range", ALLOW),
            ("whitelist-source-range", ALLOW),
            ("denylist-source-range", set!(access.denied, |value| v::list(value, v::range))),
            (
                "satisfy",
                set!(access.satisfy_any, |s| v::one_of(s, &[("all", false), ("any", true)])),
            ),
        ],
    },
    Feature {
        title: "Basic authentication",
        scope: Some(Scope::Paths),
        annotations: &[
            ("auth-type", set!(access.basic.is_enabled, |s| v::one_of(s, &[("basic", true)]))),
            ("auth-secret", |options, value, namespace| {
                v::secret(value, namespace).map(|name| options.access.basic.secret = Some(name))
            }),
            ("auth-secret-type", set!(access.basic.is_map, |s| v::one_of(s, &SECRET_TYPES))),
            ("auth-realm", set!(access.basic.realm, v::quoted)),
        ],
    },
    Feature {
        title: "External authentication",
        scope: Some(Scope::Paths),
        annotations: &[
            ("auth-url", set!(access.external.url, AuthUrl::parse)),
            ("auth-method", set!(access.external.method, v::http::<http::Method>)),
            ("auth-signin", set!(access.external.signin, Template::parse)),
            ("auth-signin-redirect-param", set!(access.external.signin_parameter, v::word)),
            ("auth-request-redirect", set!(access.external.request_redirect, Template::parse)),
            (
                "auth-response-headers",
                set!(access.external.response_headers, |s| v::list(s, v::http::<http::HeaderName>)),
            ),
            ("auth-always-set-cookie", set!(access.external.always_set_cookie, v::boolean)),
        ],
    },
    Feature {
        title: "Client certificates",
        scope: Some(Scope::Hosts),
        annotations: &[
            ("auth-tls-secret", |options, value, namespace| {
                v::secret(value, namespace).map(|name| options.client_auth.secret = Some(name))
            }),
            ("auth-tls-verify-client", set!(client_auth.verify, |s| v::one_of(s, &VERIFY_MODES))),
            ("auth-tls-verify-depth", set!(client_auth.depth, v::number)),
            ("auth-tls-match-cn", set!(client_auth.subject, Expression::parse)),
            ("auth-tls-error-page", set!(client_auth.error_page, Template::parse)),
            (
                "auth-tls-pass-certificate-to-upstream",
                set!(client_auth.pass_certificate, v::boolean),
            ),
        ],
    },
    Feature {
        title: "Rate limits",
        scope: None,
        annotations: &[
            ("limit-rps", set!(limits.per_second, v::number)),
            ("limit-rpm", set!(limits.per_minute, v::number)),
            ("limit-connections", set!(limits.concurrent, v::number)),
            ("limit-burst-multiplier", set!(limits.burst_multiplier, v::number)),
            ("limit-allowlist", EXEMPT),
            ("limit-whitelist", EXEMPT),
        ],
    },
    Feature {
        title: "CORS",
        scope: None,
        annotations: &[
            ("enable-cors", set!(cors.is_enabled, v::boolean)),
            ("cors-allow-origin", |options, value, _| {
                // An invalid list allows no origin; the default would allow all.
                options.cors.origins = Some(Vec::new());
                v::origins(value).map(|origins| options.cors.origins = origins)
            }),
            ("cors-allow-methods", set!(cors.methods, v::http::<http::HeaderValue>)),
            ("cors-allow-headers", set!(cors.headers, v::http::<http::HeaderValue>)),
            ("cors-expose-headers", set!(cors.exposed, v::http::<http::HeaderValue>)),
            ("cors-allow-credentials", set!(cors.credentials, v::boolean)),
            ("cors-max-age", set!(cors.max_age, v::number)),
        ],
    },
    Feature {
        title: "Session affinity",
        scope: None,
        annotations: &[
            ("affinity", set!(affinity.is_enabled, |s| v::one_of(s, &[("cookie", true)]))),
            ("affinity-mode", only!("persistent", "balanced")),
            ("affinity-canary-behavior", only!("sticky")),
            ("session-cookie-name", set!(affinity.name, v::word)),
            ("session-cookie-path", set!(affinity.path, v::word)),
            ("session-cookie-domain", set!(affinity.domain, v::word)),
            // Both set the lifetime. As in browsers, max-age overrides expires, which sorts before it.
            ("session-cookie-expires", set!(affinity.max_age, v::number)),
            ("session-cookie-max-age", set!(affinity.max_age, v::number)),
            ("session-cookie-samesite", set!(affinity.same_site, |s| v::one_of(s, &SAME_SITE))),
            ("session-cookie-secure", set!(affinity.is_secure, v::boolean)),
            ("session-cookie-change-on-failure", only!("true")),
        ],
    },
    Feature {
        title: "Canaries",
        scope: None,
        annotations: &[
            // `is_canary` reads this annotation.
            ("canary", |_, value, _| v::boolean(value).map(drop)),
            ("canary-by-header", set!(canary.header, v::http::<http::HeaderName>)),
            ("canary-by-header-value", set!(canary.header_value, v::http::<http::HeaderValue>)),
            ("canary-by-header-pattern", set!(canary.header_pattern, Expression::parse)),
            ("canary-by-cookie", set!(canary.cookie, v::word)),
            ("canary-weight", set!(canary.weight, v::number)),
            ("canary-weight-total", set!(canary.total_weight, v::number)),
        ],
    },
    Feature {
        title: "Accepted without effect",
        scope: None,
        annotations: &[
            ("proxy-buffering", only!("off")),
            ("proxy-request-buffering", only!("off")),
            ("proxy-http-version", only!("1.1")),
            ("enable-global-auth", only!("false")),
            ("proxy-buffer-size", ANY_VALUE),
            ("proxy-buffers-number", ANY_VALUE),
            ("proxy-busy-buffers-size", ANY_VALUE),
            ("proxy-max-temp-file-size", ANY_VALUE),
            ("client-body-buffer-size", ANY_VALUE),
            ("auth-cache-key", ANY_VALUE),
            ("auth-cache-duration", ANY_VALUE),
            ("auth-keepalive", ANY_VALUE),
        ],
    },
];

#[cfg(test)]
mod tests {
    use super::super::template::VARIABLES;
    use super::*;

    #[test]
    fn the_manual_lists_the_supported_annotations_and_variables() {
        let manual = include_str!("../../../../docs/reference/ingress-annotations.md");
        let row = |feature: &Feature| {
            let names = Vec::from_iter(feature.annotations.iter().map(|(name, _)| *name));
            format!("| {} | `{}` |\n", feature.title, names.join("`, `"))
        };
        let table = format!("---|\n{}\n", SUPPORTED.iter().map(row).collect::<String>());
        assert!(manual.contains(&table), "the manual's table must be:\n{table}");
        for (name, _) in VARIABLES {
            assert!(manual.contains(&format!("`${name}`")), "the manual must list ${name}");
        }
    }
}
