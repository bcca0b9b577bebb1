//! What the built-in proxy serves for a project.

/// The requests for a host and a path prefix.
#[derive(Clone, Debug, Default)]
pub(crate) struct Route {
    /// Empty for all hosts.
    pub host: String,
    /// Empty for all paths. It is compared as text, so `/api` also matches `/apis`.
    pub prefix: String,
    pub target: Target,
    pub tls: Option<Tls>,
    /// Whether HTTP is redirected to HTTPS.
    pub redirects: bool,
}

/// The source of a certificate.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Tls {
    Automatic,
    Provided,
}

/// Where requests go, and under which conditions.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Target {
    pub service: String,
    /// `None` for the lowest port that the container declares.
    pub port: Option<u16>,
    /// Whether the container serves HTTPS.
    pub is_https: bool,
    /// The beginning of the route's prefix that is removed from paths.
    pub stripped: String,
    /// `NAME:HASH` for basic authentication.
    pub users: Option<Vec<String>>,
    pub realm: Option<String>,
    /// The permitted client addresses.
    pub ranges: Option<Vec<String>>,
}
