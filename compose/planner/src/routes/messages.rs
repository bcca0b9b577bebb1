//! The diagnostics that the translations of Traefik and Caddy share.

pub const UNTRANSLATED: &str = "the built-in proxy has no equivalent; remove it if no access depends on it, or describe the route in `x-rkube`";
pub const OWN_CONFIGURATION: &str = "the proxy's own configuration is not translated, and may restrict access; use flags and labels, or `x-rkube`";
pub const OWN_ACME: &str =
    "ignored: the ConfigMap kube-system/acme selects the CA and the challenge";
pub const OWN_TLS: &str =
    "ignored: the built-in proxy accepts TLS 1.2 and 1.3, with its own ciphers";
pub const SWARM_LABELS: &str =
    "the labels of a proxy for Swarm publish nothing; move them to the service's `labels`";
pub const NOT_PUBLIC: &str = "the built-in proxy would expose this on ports 80 and 443 of all addresses; use those, or remove it";
