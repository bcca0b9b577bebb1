//! The annotations of ingress-nginx that the built-in proxy implements, as typed options.

mod supported;
mod template;
mod values;

pub use supported::PREFIX;
pub(super) use supported::SUPPORTED;
pub use template::{Template, Variables};
pub use values::{AuthUrl, Expression, range};
pub(super) use values::{Parsed, boolean};

use super::extensions::Extensions;
use http::{HeaderName, HeaderValue, Method, StatusCode};
use ipnet::IpNet;
use std::time::Duration;

/// How the proxy treats the requests of one Ingress. The default changes nothing.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Options {
    /// The paths are regular expressions.
    pub use_regex: bool,
    /// The path that the backend receives.
    pub rewrite_target: Option<Template>,
    /// The `X-Forwarded-Prefix` that the backend receives.
    pub forwarded_prefix: Option<Template>,
    /// The `Host` that the backend receives.
    pub upstream_host: Option<Template>,
    /// The protocol of the backends, which overrides `appProtocol`.
    pub backend_protocol: Option<BackendProtocol>,
    /// The maximum size of a request body, in bytes.
    pub max_body_size: Option<u64>,
    /// Timeouts for the backends.
    pub timeouts: Timeouts,
    pub redirects: Redirects,
    /// Access control for the Ingress's paths.
    pub access: Access,
    /// Access control for the Ingress's hosts.
    pub client_auth: ClientAuth,
    /// Limits for each client address.
    pub limits: Limits,
    /// Cross-origin requests.
    pub cors: Cors,
    pub affinity: Affinity,
    /// The Ingress's share of another Ingress's requests.
    pub canary: Canary,
    /// The result of rkube's own annotations.
    pub extensions: Extensions,
}

impl Options {
    /// Whether a rule's path is a regular expression.
    pub fn is_regex(&self, path: &str) -> bool {
        self.use_regex || self.rewrite_of(path).is_some()
    }

    /// The rewrite for a rule. A target that equals the rule's path rewrites nothing.
    pub fn rewrite_of(&self, path: &str) -> Option<&Template> {
        self.rewrite_target.as_ref().filter(|target| target.as_str() != path)
    }

    /// The Secrets, in the Ingress's namespace, that access control needs.
    pub fn secrets(&self) -> impl Iterator<Item = &str> {
        [&self.access.basic.secret, &self.client_auth.secret].into_iter().flatten().map(|s| &**s)
    }
}

/// The value of `backend-protocol`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackendProtocol {
    /// HTTP/1.1 over TLS.
    Https,
    /// HTTP/2 without TLS.
    Grpc,
    /// HTTP/2 over TLS.
    Grpcs,
}

/// Timeouts for a backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timeouts {
    /// For establishing a connection.
    pub connect: Option<Duration>,
    /// Between two writes of the request.
    pub send: Option<Duration>,
    /// Between two reads of the response.
    pub read: Option<Duration>,
}

/// Responses that the proxy sends instead of forwarding a request.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Redirects {
    /// HTTP is redirected to HTTPS for hosts that are listed in `spec.tls`.
    pub to_https: bool,
    /// HTTP is redirected to HTTPS for all hosts.
    pub force_https: bool,
    /// The path that `/` is redirected to.
    pub app_root: Option<Template>,
    /// The target for all requests, with status 301 by default.
    pub permanent: Option<Template>,
    /// The status of `permanent`.
    pub permanent_status: Option<StatusCode>,
    /// The target for all requests, with status 302 by default. It overrides `permanent`.
    pub temporary: Option<Template>,
    /// The status of `temporary`.
    pub temporary_status: Option<StatusCode>,
}

impl Redirects {
    /// The target and the status, if every request is redirected.
    pub fn of_all_requests(&self) -> Option<(&Template, StatusCode)> {
        match (&self.temporary, &self.permanent) {
            (Some(target), _) => Some((target, self.temporary_status.unwrap_or(StatusCode::FOUND))),
            (_, Some(target)) => {
                Some((target, self.permanent_status.unwrap_or(StatusCode::MOVED_PERMANENTLY)))
            }
            (None, None) => None,
        }
    }
}

/// The checks that a request must pass.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Access {
    /// The only client addresses that are allowed.
    pub allowed: Option<Vec<IpNet>>,
    /// Client addresses that are denied, even if they are in `allowed`.
    pub denied: Vec<IpNet>,
    /// Whether passing any one check is sufficient.
    pub satisfy_any: bool,
    pub basic: BasicAuth,
    pub external: ExternalAuth,
}

impl Access {
    /// Whether any request can be denied.
    pub fn restricts(&self) -> bool {
        let has_ranges = self.allowed.is_some() || !self.denied.is_empty();
        has_ranges || self.basic.is_enabled || self.external.url.is_some()
    }
}

/// Basic authentication (RFC 7617).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BasicAuth {
    /// `auth-type` is `basic`.
    pub is_enabled: bool,
    /// The Secret with the users.
    pub secret: Option<String>,
    /// The Secret has a key for each user, instead of an htpasswd file in the key `auth`.
    pub is_map: bool,
    /// The realm in the challenge.
    pub realm: String,
}

/// Authentication by a subrequest to another service.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ExternalAuth {
    /// The target of the subrequest.
    pub url: Option<AuthUrl>,
    /// The method of the subrequest.
    pub method: Method,
    /// The page that a client is redirected to after a 401.
    pub signin: Option<Template>,
    /// The query parameter of `signin` for the original URL; `rd` by default.
    pub signin_parameter: Option<String>,
    /// The subrequest's `X-Auth-Request-Redirect`; the original path and query by default.
    pub request_redirect: Option<Template>,
    /// The headers of the service's response that the backend receives.
    pub response_headers: Vec<HeaderName>,
    /// The client receives the service's cookies even with an error from the backend.
    pub always_set_cookie: bool,
}

/// The value of `auth-tls-verify-client`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum VerifyClient {
    /// A valid certificate is required.
    #[default]
    On,
    /// No certificate is requested.
    Off,
    /// A certificate is not required, but must be valid if there is one.
    Optional,
    /// Any certificate is accepted, and the backend receives the result of the verification.
    OptionalNoCa,
}

/// Client certificate authentication.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClientAuth {
    /// The Secret with the trusted certificates in `ca.crt`.
    pub secret: Option<String>,
    /// Whether a certificate is required.
    pub verify: VerifyClient,
    /// The maximum number of intermediate certificates; 1 by default.
    pub depth: Option<u32>,
    /// An expression that the subject must match.
    pub subject: Option<Expression>,
    /// The page that a client without a valid certificate is redirected to.
    pub error_page: Option<Template>,
    /// The backend receives the certificate.
    pub pass_certificate: bool,
}

impl ClientAuth {
    /// Whether the proxy requests a client certificate.
    pub fn is_enabled(&self) -> bool {
        self.secret.is_some() && self.verify != VerifyClient::Off
    }
}

/// Limits for each client address on each node. Zero is no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Requests per second.
    pub per_second: u32,
    /// Requests per minute.
    pub per_minute: u32,
    /// Concurrent requests.
    pub concurrent: u32,
    /// The burst as a multiple of a rate; 5 by default.
    pub burst_multiplier: Option<u32>,
    /// Client addresses without limits.
    pub exempt: Vec<IpNet>,
}

/// Cross-origin resource sharing. The proxy has ingress-nginx's default for each missing value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cors {
    /// `enable-cors` is true.
    pub is_enabled: bool,
    /// The allowed origins in lower case, where `*.` stands for one label. None allows all.
    pub origins: Option<Vec<String>>,
    /// `Access-Control-Allow-Methods`.
    pub methods: Option<HeaderValue>,
    /// `Access-Control-Allow-Headers`.
    pub headers: Option<HeaderValue>,
    /// `Access-Control-Expose-Headers`.
    pub exposed: Option<HeaderValue>,
    /// `Access-Control-Allow-Credentials`.
    pub credentials: Option<bool>,
    /// `Access-Control-Max-Age`.
    pub max_age: Option<u32>,
}

/// Session affinity by a cookie.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Affinity {
    /// `affinity` is `cookie`.
    pub is_enabled: bool,
    /// The cookie's name; `INGRESSCOOKIE` by default.
    pub name: Option<String>,
    /// The cookie's path; the rule's by default.
    pub path: Option<String>,
    /// The cookie's domain.
    pub domain: Option<String>,
    /// The cookie's lifetime in seconds.
    pub max_age: Option<u32>,
    /// The cookie's `SameSite`.
    pub same_site: Option<&'static str>,
    /// The cookie is `Secure` even in a response over HTTP.
    pub is_secure: bool,
}

/// The requests that a canary receives. The header decides first, then the cookie, then the weight.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Canary {
    /// A header with the value `always` or `never`.
    pub header: Option<HeaderName>,
    /// The value of `header` that selects the canary instead.
    pub header_value: Option<HeaderValue>,
    /// An expression for the values of `header` that select the canary instead.
    pub header_pattern: Option<Expression>,
    /// A cookie with the value `always` or `never`.
    pub cookie: Option<String>,
    /// The share of all other requests.
    pub weight: u32,
    /// The total that `weight` is relative to; 100 by default.
    pub total_weight: Option<u32>,
}
