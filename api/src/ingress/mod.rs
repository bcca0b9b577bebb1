//! Interprets Ingresses: which ones the nodes serve, their rules, and which Ingress wins when several claim the same
//! host and path.

pub mod annotations;
pub mod extensions;
pub mod htpasswd;
pub mod identity;
pub mod nginx;
mod path;
mod pattern;
pub mod redirect;

pub use annotations::Annotations;
pub(crate) use path::{below, percent_decoded};
pub use path::{canonical, has_dot_segment, normalized};
pub use pattern::Pattern;

use annotations::controller_name;
use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress, IngressBackend, IngressClass};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use std::collections::{BTreeMap, HashMap};

/// The controller name of the classes whose Ingresses the nodes serve.
pub const CONTROLLER: &str = "rkube.dev/ingress";
/// The IngressClass that every cluster starts with.
pub const CLASS: &str = "rkube";
/// An IngressClass annotation: if `"true"`, the class is the default for Ingresses that specify none.
pub const DEFAULT_CLASS: &str = "ingressclass.kubernetes.io/is-default-class";
/// A Node label: the node receives no external traffic, either for Ingresses or for load balancers.
pub const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// A Node annotation: the comma-separated schemes (`http`, `https`) whose ports the node's proxy cannot open for
/// Ingresses.
pub const CLOSED_PORTS: &str = "rkube.dev/closed-ingress-ports";
/// On an Ingress: the deprecated predecessor of `spec.ingressClassName`.
pub const OLD_CLASS: &str = "kubernetes.io/ingress.class";

/// The class of an Ingress. The annotation takes precedence over the field.
pub fn class_of(ingress: &Ingress) -> Option<&str> {
    let old = ingress.metadata.annotations.as_ref().and_then(|all| all.get(OLD_CLASS));
    let new = ingress.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_ref());
    old.or(new).map(String::as_str)
}

/// The classes that the nodes serve as long as no IngressClass has that name.
pub const IMPLICIT_CLASSES: [&str; 2] = ["nginx", "traefik"];

/// All IngressClasses, by name, with whether the nodes serve them.
#[derive(Clone, Debug, Default)]
pub struct Classes(pub BTreeMap<String, bool>);

impl Classes {
    /// Whether the nodes serve an Ingress.
    pub fn serve(&self, ingress: &Ingress) -> bool {
        class_of(ingress).is_some_and(|class| {
            self.0.get(class).copied().unwrap_or_else(|| IMPLICIT_CLASSES.contains(&class))
        })
    }

    /// Adds or replaces a class.
    pub fn insert(&mut self, class: &IngressClass) {
        let controller = class.spec.as_ref().and_then(|spec| spec.controller.as_deref());
        let name = class.metadata.name.clone().unwrap_or_default();
        self.0.insert(name, controller == Some(CONTROLLER));
    }
}

/// The value of an annotation under the prefix of any ingress controller.
pub fn annotation<'a>(ingress: &'a Ingress, name: &str) -> Option<&'a str> {
    let has_name = |key: &str| controller_name(key).is_some_and(|own| own == name);
    let mut all = ingress.metadata.annotations.iter().flatten();
    all.find_map(|(key, value)| has_name(key).then_some(value.as_str()))
}

/// Whether an annotation configures an ingress controller, be it the built-in proxy or another.
pub fn is_proxy_setting(key: &str) -> bool {
    controller_name(key).is_some() || extensions::is_extension(key)
}

/// The wildcard that matches a host. It stands for one label.
pub fn wildcard_of(host: &str) -> Option<String> {
    host.split_once('.').map(|(_, domain)| format!("*.{domain}"))
}

/// Whether an Ingress has a rule or a default backend for all hosts.
pub fn serves_all_hosts(ingress: &Ingress) -> bool {
    rules(ingress).iter().any(|rule| rule.host.is_empty())
}

/// Whether a Boolean option of ingress-nginx or Traefik is true, in Go's notation.
pub fn is_true(value: &str) -> bool {
    ["true", "t", "1"].iter().any(|word| word.eq_ignore_ascii_case(value))
}

/// Whether the Ingress is a canary: it receives a share of another Ingress's requests, under that Ingress's access
/// control.
pub fn is_canary(ingress: &Ingress) -> bool {
    annotation(ingress, "canary").map(str::trim).is_some_and(is_true)
}

/// The paths that a rule matches, in canonical form.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Path {
    /// Exactly this path.
    Exact(String),
    /// This prefix, without a trailing slash.
    Below(String),
    /// All paths that no other rule matches.
    Rest,
}

impl Path {
    /// The text that a matching path begins with.
    pub fn as_str(&self) -> &str {
        match self {
            Path::Exact(path) | Path::Below(path) => path,
            Path::Rest => "",
        }
    }
}

impl std::fmt::Display for Path {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Path::Exact(path) => write!(f, "{path}"),
            Path::Below(path) => write!(f, "{path}/"),
            Path::Rest => write!(f, "the default backend"),
        }
    }
}

/// A host and path of an Ingress, with its backend.
#[derive(Clone, Debug, PartialEq)]
pub struct Rule<'a> {
    /// The host, optionally with `*` as its first label; empty matches all hosts.
    pub host: &'a str,
    pub path: Path,
    pub backend: &'a IngressBackend,
    /// The path as the Ingress specifies it; None for the default backend.
    pub source: Option<&'a HTTPIngressPath>,
}

/// All rules of an Ingress, including those for its default backend.
pub fn rules(ingress: &Ingress) -> Vec<Rule<'_>> {
    let Some(spec) = &ingress.spec else { return Vec::new() };
    let mut rules = Vec::new();
    for rule in spec.rules.iter().flatten() {
        let host = rule.host.as_deref().unwrap_or("");
        for path in rule.http.iter().flat_map(|http| &http.paths) {
            let wanted = path_of(&path.path_type, path.path.as_deref().unwrap_or("/"));
            rules.push(Rule { host, path: wanted, backend: &path.backend, source: Some(path) });
        }
    }
    if let Some(backend) = &spec.default_backend {
        let hosts = spec.rules.iter().flatten().filter_map(|rule| rule.host.as_deref());
        let mut hosts: Vec<&str> = hosts.chain([""]).collect();
        hosts.sort_unstable();
        hosts.dedup();
        rules.extend(hosts.into_iter().map(|host| Rule {
            host,
            path: Path::Rest,
            backend,
            source: None,
        }));
    }
    rules
}

/// `ImplementationSpecific` is treated as a prefix. A trailing `/*`, which other controllers use, is accepted.
fn path_of(kind: &str, path: &str) -> Path {
    match kind {
        "Exact" => Path::Exact(canonical(path).into_owned()),
        "Prefix" => prefix(path),
        _ => prefix(path.strip_suffix('*').filter(|rest| rest.ends_with('/')).unwrap_or(path)),
    }
}

fn prefix(path: &str) -> Path {
    Path::Below(canonical(path).trim_end_matches('/').to_owned())
}

/// Sorts Ingresses by their precedence in path conflicts: oldest first, and canaries last.
pub fn by_precedence<'a>(ingresses: impl IntoIterator<Item = &'a Ingress>) -> Vec<&'a Ingress> {
    let mut all = Vec::from_iter(ingresses);
    all.sort_by_cached_key(|ingress| (is_canary(ingress), seniority(&ingress.metadata)));
    all
}

/// A sort key: older objects first, and within one second, by namespace and name.
pub fn seniority(meta: &ObjectMeta) -> impl Ord {
    (&meta.creation_timestamp, &meta.namespace, &meta.name)
}

/// A host and path that an Ingress specifies but another Ingress serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PathConflict {
    /// The host; empty matches all hosts.
    pub host: String,
    pub path: Path,
    /// Namespace and name of the Ingress that serves it.
    pub to: (String, String),
}

/// The paths that each Ingress loses to others, keyed by namespace and name. `all` are the served Ingresses, in any
/// order. Canaries are skipped: they share paths by design.
pub fn lost<'a>(
    all: impl IntoIterator<Item = &'a Ingress>,
) -> BTreeMap<(String, String), Vec<PathConflict>> {
    let mut owners: HashMap<(&str, Path), (String, String)> = HashMap::new();
    let mut lost: BTreeMap<_, Vec<PathConflict>> = BTreeMap::new();
    for ingress in by_precedence(all).into_iter().filter(|ingress| !is_canary(ingress)) {
        let own = name_of(ingress);
        for Rule { host, path, .. } in rules(ingress) {
            let owner = owners.entry((host, path.clone())).or_insert_with(|| own.clone());
            if *owner != own {
                let one = PathConflict { host: host.to_owned(), path, to: owner.clone() };
                lost.entry(own.clone()).or_default().push(one);
            }
        }
    }
    lost
}

/// Namespace and name.
pub fn name_of(ingress: &Ingress) -> (String, String) {
    let meta = &ingress.metadata;
    (meta.namespace.clone().unwrap_or_default(), meta.name.clone().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn ingress(name: &str, created: &str, spec: &Value) -> Ingress {
        let metadata = json!({"namespace": "shop", "name": name, "creationTimestamp": created});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
    }

    fn path(kind: &str, path: &str) -> Value {
        json!({"path": path, "pathType": kind,
            "backend": {"service": {"name": "web", "port": {"number": 80}}}})
    }

    #[test]
    fn rules_include_paths_and_default_backend() {
        let spec = json!({
            "defaultBackend": {"service": {"name": "rest", "port": {"number": 80}}},
            "rules": [
                {"host": "a.example", "http": {"paths": [path("Exact", "/x/"),
                    path("Prefix", "/y/"), path("ImplementationSpecific", "/z/*")]}},
                {"http": {"paths": [path("Prefix", "/")]}},
            ],
        });
        let ingress = ingress("i", "2026-01-01T00:00:00Z", &spec);
        let found: Vec<(&str, Path)> =
            rules(&ingress).into_iter().map(|rule| (rule.host, rule.path)).collect();
        let below = |path: &str| Path::Below(path.into());
        let wanted = [
            ("a.example", Path::Exact("/x/".into())),
            ("a.example", below("/y")),
            ("a.example", below("/z")),
            ("", below("")),
            ("", Path::Rest),
            ("a.example", Path::Rest),
        ];
        assert_eq!(found, wanted);
    }

    #[test]
    fn older_ingress_wins_a_path_conflict() {
        let spec = |paths: &[Value]| json!({"rules": [{"host": "a", "http": {"paths": paths}}]});
        let both = spec(&[path("Prefix", "/x"), path("Prefix", "/x/"), path("Exact", "/x")]);
        let old = ingress("z", "2026-01-01T00:00:00Z", &spec(&[path("Prefix", "/x/")]));
        let new = ingress("a", "2026-01-02T00:00:00Z", &both);
        let one = PathConflict {
            host: "a".into(),
            path: Path::Below("/x".into()),
            to: ("shop".into(), "z".into()),
        };
        let wanted = BTreeMap::from([(("shop".into(), "a".into()), vec![one.clone(), one])]);
        assert_eq!(lost([&new, &old]), wanted);
        assert_eq!(lost([&new]), BTreeMap::new(), "an Ingress does not conflict with itself");
    }

    #[test]
    fn class_annotation_takes_precedence_over_field() {
        let mut ingress = ingress("i", "2026-01-01T00:00:00Z", &json!({"ingressClassName": "new"}));
        assert_eq!(class_of(&ingress), Some("new"));
        let old = BTreeMap::from([(OLD_CLASS.to_owned(), "old".to_owned())]);
        ingress.metadata.annotations = Some(old);
        assert_eq!(class_of(&ingress), Some("old"));
    }
}
