//! Classifies the annotations of ingress controllers: implemented, ignored with a warning, or blocking.
//!
//! Ignoring an annotation that restricts access would expose the application. Such an annotation blocks its Ingress
//! if its value is invalid, or if it is not in [`SUPPORTED`] and matches [`ACCESS_CONTROL`]. The proxy, admission,
//! events, `rkubectl why` and docs/reference/ingress-annotations.md all follow these two tables.

use super::nginx::{Options, PREFIX, SUPPORTED};
use super::{Pattern, extensions, rules};
use k8s_openapi::api::networking::v1::Ingress;
use regex::Regex;
use serde::Deserialize;
use serde_json::Value;
use std::sync::LazyLock;

/// The reason of the event about annotations that block an Ingress.
pub const BLOCKED_REASON: &str = "UnsupportedAccessControl";
/// The reason of the event about annotations that are ignored.
pub const IGNORED_REASON: &str = "UnsupportedAnnotation";

/// The API server drops a warning that does not fit into the 4 KiB of a response's warnings.
const MAX_KEYS_PER_WARNING: usize = 10;

/// The annotation prefixes of ingress controllers. Subdomains count too.
const DOMAINS: [&str; 8] = [
    "ingress.kubernetes.io",
    "nginx.org",
    "nginx.com",
    "haproxy.org",
    "haproxy.com",
    "haproxy-ingress.github.io",
    "konghq.com",
    "apisix.apache.org",
];

/// The requests that an access-control annotation applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// Requests for the paths of its Ingress.
    Paths,
    /// All requests for the hosts of its Ingress, including the paths of other Ingresses.
    Hosts,
}

/// The values with which an access-control annotation restricts nothing.
#[derive(Clone, Copy, Debug)]
enum Exempt {
    Never,
    Empty,
    Disabled,
    PublicEntryPoints,
    HarmlessSnippet,
}

/// A group of access-control annotations.
struct AccessControl {
    /// The names without their prefix. `*` at either end stands for any text.
    names: &'static [&'static str],
    scope: Scope,
    exempt: Exempt,
}

/// Unsupported access control. The first entry with a matching name applies. The names are patterns, so that variants between controllers
/// and misspellings also block.
const ACCESS_CONTROL: [AccessControl; 9] = [
    AccessControl {
        names: &["auth-tls-*", "client-ca", "mutual-authentication", "router.tls.options"],
        scope: Scope::Hosts,
        exempt: Exempt::Never,
    },
    AccessControl {
        names: &["server-snippet*"],
        scope: Scope::Hosts,
        exempt: Exempt::HarmlessSnippet,
    },
    AccessControl { names: &["auth-type"], scope: Scope::Paths, exempt: Exempt::Disabled },
    AccessControl {
        names: &["auth-*", "basic-auth*", "jwt-*", "oauth*"],
        scope: Scope::Paths,
        exempt: Exempt::Never,
    },
    AccessControl {
        names: &[
            "allowlist*",
            "whitelist*",
            "denylist*",
            "blacklist*",
            "blocklist*",
            "allow-list",
            "deny-list",
            "inbound-cidrs",
            "security-groups",
            "http-allow-methods",
            "http-block-methods",
        ],
        scope: Scope::Paths,
        exempt: Exempt::Never,
    },
    AccessControl {
        names: &["*middleware", "*middlewares", "plugins", "plugin-config-name", "policies"],
        scope: Scope::Paths,
        exempt: Exempt::Empty,
    },
    AccessControl {
        names: &["router.entrypoints"],
        scope: Scope::Paths,
        exempt: Exempt::PublicEntryPoints,
    },
    AccessControl {
        names: &["enable-modsecurity", "enable-owasp-core-rules", "waf*"],
        scope: Scope::Paths,
        exempt: Exempt::Disabled,
    },
    AccessControl {
        names: &["*snippet", "*snippets", "config-backend"],
        scope: Scope::Paths,
        exempt: Exempt::HarmlessSnippet,
    },
];

/// Supported annotations that show the intent to restrict access, each with the annotation that it requires.
const REQUIREMENTS: [(&str, &str, Scope); 6] = [
    ("auth-type", "auth-secret", Scope::Paths),
    ("auth-secret", "auth-type", Scope::Paths),
    ("auth-signin", "auth-url", Scope::Paths),
    ("auth-response-headers", "auth-url", Scope::Paths),
    ("auth-tls-verify-client", "auth-tls-secret", Scope::Hosts),
    ("auth-tls-match-cn", "auth-tls-secret", Scope::Hosts),
];

/// The nginx directives that cannot deny a request. `*` stands for any text.
const HARMLESS_DIRECTIVES: [&str; 15] = [
    "add_header",
    "more_*",
    "proxy_*",
    "grpc_*",
    "client_*",
    "gzip*",
    "keepalive_*",
    "sub_filter*",
    "*_log",
    "*_timeout",
    "charset",
    "chunked_transfer_encoding",
    "expires",
    "large_client_header_buffers",
    "set",
];

/// Matches a snippet that consists of comments and harmless directives, without any block.
static HARMLESS_SNIPPET: LazyLock<Regex> = LazyLock::new(|| {
    let name = HARMLESS_DIRECTIVES.join("|").replace('*', "[a-z_]*");
    let argument = r#""(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|[^\s;{}"'#][^\s;{}]*"#;
    let snippet = format!(r"^(?:\s|#[^\n]*(?:\n|$)|(?:{name})(?:\s+(?:{argument}))*\s*;)*$");
    Regex::new(&snippet).expect("a valid expression")
});

impl Exempt {
    fn covers(self, value: &str) -> bool {
        let value = value.trim();
        let is_one_of = |text: &str, all: &[&str]| all.iter().any(|a| a.eq_ignore_ascii_case(text));
        match self {
            Exempt::Never => false,
            Exempt::Empty => value.is_empty(),
            Exempt::Disabled => is_one_of(value, &["false", "none"]),
            Exempt::PublicEntryPoints => value
                .split(',')
                .all(|name| is_one_of(name.trim(), &["", "web", "websecure", "http", "https"])),
            Exempt::HarmlessSnippet => HARMLESS_SNIPPET.is_match(value),
        }
    }
}

fn matches(pattern: &str, name: &str) -> bool {
    match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
        (Some(end), _) => name.ends_with(end),
        (_, Some(start)) => name.starts_with(start),
        _ => name == pattern,
    }
}

/// The lower-case name of an ingress controller's annotation, without its prefix.
pub(super) fn controller_name(key: &str) -> Option<String> {
    let key = key.to_ascii_lowercase();
    let (prefix, name) = key.split_once('/')?;
    DOMAINS
        .iter()
        .any(|domain| crate::extensions::acme::is_within(prefix, domain))
        .then(|| name.to_owned())
}

/// The annotations of one Ingress.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Annotations {
    /// The result of the supported annotations.
    pub options: Options,
    /// The requests that get 503, if any.
    pub blocked: Option<Scope>,
    blocking: Vec<String>,
    ignored: Vec<String>,
}

impl Annotations {
    /// Reads the annotations of an Ingress.
    pub fn of(ingress: &Ingress) -> Self {
        let mut found = Annotations::default();
        let Some(all) = &ingress.metadata.annotations else { return found };
        let namespace = ingress.metadata.namespace.as_deref().unwrap_or("");
        let get = |name: &str| all.get(&format!("{PREFIX}{name}"));
        for (key, value) in all {
            if let Err(why) = extensions::apply(&mut found.options, key, value.trim()) {
                found.report(extensions::scope(key), format!("{key} ({why})"));
            }
            let Some(name) = controller_name(key) else { continue };
            let supported = SUPPORTED.iter().find_map(|feature| {
                let (_, apply) = feature.annotations.iter().find(|(known, _)| *known == name)?;
                Some((feature.scope, apply))
            });
            match supported {
                Some((scope, apply)) if key.strip_prefix(PREFIX) == Some(&name) => {
                    // Charts render an unset value as empty text.
                    let is_unset = scope.is_none() && value.trim().is_empty();
                    if !is_unset
                        && let Err(why) = apply(&mut found.options, value.trim(), namespace)
                    {
                        found.report(scope, format!("{key} ({why})"));
                    }
                }
                // Many charts repeat an annotation for several controllers.
                Some(_) if get(&name) == Some(value) => {}
                _ => {
                    let mut groups = ACCESS_CONTROL.iter();
                    let group = groups.find(|g| g.names.iter().any(|n| matches(n, &name)));
                    let group = group.filter(|group| !group.exempt.covers(value));
                    found.report(group.map(|group| group.scope), key.clone());
                }
            }
        }
        for (name, required, scope) in REQUIREMENTS {
            if get(name).is_some_and(|value| value != "off") && get(required).is_none() {
                found.report(Some(scope), format!("{PREFIX}{name} (it requires {required})"));
            }
        }
        let new = "allowlist-source-range";
        let old = "whitelist-source-range";
        if get(new).zip(get(old)).is_some_and(|(new, old)| new != old) {
            found.report(Some(Scope::Paths), format!("{PREFIX}{new} (it differs from {old})"));
        }
        found.check_expressions(ingress);
        found
    }

    /// Whether the annotations can deny a request.
    pub fn restrict_access(&self) -> bool {
        self.blocked.is_some()
            || self.options.access.restricts()
            || self.options.client_auth.is_enabled()
    }

    /// Reads the annotations of an Ingress in JSON. None if the value is not an Ingress.
    pub fn of_json(ingress: &Value) -> Option<Self> {
        Ingress::deserialize(ingress).ok().as_ref().map(Self::of)
    }

    fn check_expressions(&mut self, ingress: &Ingress) {
        let scope = self.options.access.restricts().then_some(Scope::Paths);
        for path in rules(ingress).iter().filter_map(|rule| rule.source?.path.as_deref()) {
            if self.options.is_regex(path) && Pattern::new(path).is_none() {
                let why = "it must be a regular expression without lookaround or backreferences";
                self.report(scope, format!("the path {path:.100} ({why})"));
            }
        }
    }

    fn report(&mut self, scope: Option<Scope>, subject: String) {
        self.blocked = self.blocked.max(scope);
        if scope.is_some() { &mut self.blocking } else { &mut self.ignored }.push(subject);
    }

    /// The warnings for the Ingress's owner, each with its event reason. Those about blocking come first.
    pub fn warnings(&self) -> Vec<(&'static str, String)> {
        let target = match self.blocked {
            Some(Scope::Hosts) => "this Ingress's hosts",
            _ => "this Ingress",
        };
        let blocking = self.blocking.chunks(MAX_KEYS_PER_WARNING).map(|keys| {
            let cause = format!("rkube cannot enforce the access control of {}", keys.join(", "));
            (BLOCKED_REASON, format!("requests to {target} get 503, because {cause}"))
        });
        let ignored = self.ignored.chunks(MAX_KEYS_PER_WARNING).map(|keys| {
            (IGNORED_REASON, format!("rkube does not support and ignores {}", keys.join(", ")))
        });
        blocking.chain(ignored).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const NGINX: &str = "nginx.ingress.kubernetes.io";
    const TRAEFIK: &str = "traefik.ingress.kubernetes.io";

    fn read(annotations: &[(String, &str)], path: &str) -> Annotations {
        let annotations =
            serde_json::Map::from_iter(annotations.iter().map(|(k, v)| (k.clone(), json!(v))));
        let path = json!({"path": path, "pathType": "Prefix", "backend": {}});
        let ingress = json!({"metadata": {"namespace": "shop", "annotations": annotations},
            "spec": {"rules": [{"http": {"paths": [path]}}]}});
        Annotations::of_json(&ingress).unwrap()
    }

    fn nginx(annotations: &[(&str, &str)], path: &str) -> Annotations {
        read(
            &Vec::from_iter(
                annotations.iter().map(|(name, value)| (format!("{PREFIX}{name}"), *value)),
            ),
            path,
        )
    }

    fn blocked(prefix: &str, name: &str, value: &str) -> Option<Scope> {
        let key = format!("{prefix}/{name}");
        let found = read(&[(key.clone(), value)], "/");
        let warnings = found.warnings();
        assert!(matches!(&warnings[..], [(_, text)] if text.contains(&key)), "{key}: {warnings:?}");
        found.blocked
    }

    #[test]
    fn inconsistent_access_control_blocks() {
        let basic = ("auth-type", "basic");
        let range = ("whitelist-source-range", "192.0.2.1");
        for (annotations, path, is_blocked) in [
            (&[basic, ("auth-secret", "shop/users")][..], "/", false),
            (&[basic, ("auth-secret", "kube-system/users")], "/", true),
            (&[("auth-type", "digest"), ("auth-secret", "users")], "/", true),
            (&[range, ("allowlist-source-range", "192.0.2.1")], "/", false),
            (&[range, ("allowlist-source-range", "0.0.0.0/0")], "/", true),
            (&[range, ("use-regex", "true")], "/(?!open)", true),
            (&[("auth-tls-verify-client", "off")], "/", false),
        ] {
            let found = nginx(annotations, path);
            assert_eq!(found.blocked.is_some(), is_blocked, "{annotations:?}");
            assert_eq!(found.warnings().len(), usize::from(is_blocked), "{annotations:?}");
        }
        let found = nginx(&[("use-regex", "true")], "/(?!open)");
        assert!(found.blocked.is_none() && found.warnings()[0].1.contains("the path /(?!open)"));
    }

    #[test]
    fn a_copy_for_another_controller_gets_no_warning() {
        let both = |other| {
            let keys = [NGINX, "ingress.kubernetes.io"].map(|p| format!("{p}/proxy-body-size"));
            read(&Vec::from_iter(keys.into_iter().zip(["8m", other])), "/")
        };
        assert_eq!((both("8m").warnings().len(), both("1m").warnings().len()), (0, 1));
        assert_eq!(both("1m").options.max_body_size, Some(8 << 20));
    }

    #[test]
    fn access_control_blocks_and_other_annotations_only_warn() {
        let paths = Some(Scope::Paths);
        let hosts = Some(Scope::Hosts);
        for (prefix, name, value, expected) in [
            (NGINX, "auth-type", "basic", paths),
            (NGINX, "auth-secret", "users", paths),
            (NGINX, "auth-url", "http://$http_x_auth/verify", paths),
            (NGINX, "auth-signin", "https://auth.example", paths),
            (NGINX, "Auth-URL", "http://auth.example/verify", paths),
            (NGINX, "auth-snippet", "proxy_set_header Group admins;", paths),
            (NGINX, "whitelist-source-range", "192.0.2.0/24, office", paths),
            (NGINX, "whitelist-source-range", "", paths),
            (NGINX, "Whitelist-Source-Ranges", "192.0.2.0/24", paths),
            (NGINX, "denylist-source-range", "192.0.2.0/33", paths),
            (NGINX, "auth-tls-secret", "other/ca", hosts),
            (NGINX, "auth-tls-verify-client", "on", hosts),
            (NGINX, "server-snippet", "deny all;", hosts),
            (NGINX, "enable-modsecurity", "true", paths),
            (NGINX, "modsecurity-snippet", "SecRuleEngine On", paths),
            (TRAEFIK, "router.middlewares", "shop-auth@kubernetescrd", paths),
            (TRAEFIK, "router.tls.options", "shop-mtls@kubernetescrd", hosts),
            (TRAEFIK, "router.entrypoints", "websecure,internal", paths),
            ("ingress.kubernetes.io", "auth-secret", "users", paths),
            ("nginx.org", "basic-auth-secret", "users", paths),
            ("haproxy.org", "allow-list", "192.0.2.0/24", paths),
            ("konghq.com", "plugins", "key-auth", paths),
            ("alb.ingress.kubernetes.io", "auth-type", "none", None),
            (NGINX, "enable-modsecurity", "False", None),
            (NGINX, "limit-rate", "100", None),
            (NGINX, "proxy-body-size", "8Mi", None),
            (NGINX, "backend-protocol", "FCGI", None),
            (NGINX, "no-such-annotation", "x", None),
            (TRAEFIK, "router.middlewares", " ", None),
            (TRAEFIK, "router.entrypoints", "web, websecure", None),
            (TRAEFIK, "router.tls", "true", None),
        ] {
            assert_eq!(blocked(prefix, name, value), expected, "{prefix}/{name}: {value}");
        }
    }

    #[test]
    fn annotations_of_other_software_get_no_warning() {
        let keys =
            ["kubernetes.io/ingress.class", "cert-manager.io/issuer", "mynginx.org/auth-url"];
        assert_eq!(read(&keys.map(|key| (key.to_owned(), "x")), "/"), Annotations::default());
    }

    #[test]
    fn a_snippet_blocks_unless_all_its_directives_are_harmless() {
        for (snippet, is_blocked) in [
            ("", false),
            ("more_set_headers \"Content-Security-Policy: a 'self'; b\";\n", false),
            ("# deny all;\r\nproxy_set_header Upgrade $http_upgrade;\r\ngzip on; # done", false),
            ("deny all;", true),
            ("add_header A b; auth_request /auth;", true),
            ("if ($http_x_key != secret) { return 403; }", true),
            ("location /metrics { internal; }", true),
            ("rewrite ^/admin / redirect;", true),
            ("add_header A b\"c; deny all; add_header D e\"f;", true),
            ("# add_header A \"\ndeny all; # \";", true),
            ("settle x;", true),
        ] {
            let scope = blocked(NGINX, "configuration-snippet", snippet);
            assert_eq!(scope.is_some(), is_blocked, "{snippet}");
        }
    }

    #[test]
    fn the_manual_matches_the_annotation_tables() {
        let manual = include_str!("../../../docs/reference/ingress-annotations.md");
        let code = |names: &[&str]| format!("`{}`", names.join("`, `"));
        let row = |group: &AccessControl| {
            let scope = match group.scope {
                Scope::Paths => "paths",
                Scope::Hosts => "hosts",
            };
            let exempt = match group.exempt {
                Exempt::Never => "",
                Exempt::Empty => "empty",
                Exempt::Disabled => "`false` or `none`",
                Exempt::PublicEntryPoints => "only `web`, `websecure`, `http` or `https`",
                Exempt::HarmlessSnippet => "a harmless snippet",
            };
            format!("| {} | {scope} | {exempt} |\n", code(group.names))
        };
        let table = format!("---|\n{}\n", ACCESS_CONTROL.iter().map(row).collect::<String>());
        assert!(manual.contains(&table), "the manual's table must be:\n{table}");
        let unwrapped = Vec::from_iter(manual.split_whitespace()).join(" ");
        for list in [code(&DOMAINS), code(&HARMLESS_DIRECTIVES)] {
            assert!(unwrapped.contains(&list), "the manual must list {list}");
        }
    }
}
