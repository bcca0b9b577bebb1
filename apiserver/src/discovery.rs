//! API discovery: the documents under `/api` and `/apis`, built once per registry.

use crate::http::body::Body;
use crate::http::negotiate::{Clause, Encoding, PLAIN, clauses, not_acceptable};
use crate::http::response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use rkube_api::json_text;
use rkube_api::meta::api_version;
use rkube_api::registry::{Kind, Registry, version_rank};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// Filters the verbs that a kind declares for a subresource down to those that are served.
pub fn served_verbs<'a>(kind: &Kind, subresource: &str, verbs: &'a [String]) -> Vec<&'a str> {
    let unserved = subresource == "token" && kind.plural != "serviceaccounts";
    if unserved {
        return Vec::new();
    }
    verbs.iter().map(String::as_str).collect()
}

/// A resource without stored objects: a POST gets a response, but nothing is persisted.
pub struct VirtualResource {
    pub group: &'static str,
    pub plural: &'static str,
    pub singular: &'static str,
    pub kind: &'static str,
    pub namespaced: bool,
}

/// The virtual resources, all of version v1.
pub const VIRTUAL_RESOURCES: [VirtualResource; 7] = [
    VirtualResource {
        group: "",
        plural: "bindings",
        singular: "binding",
        kind: "Binding",
        namespaced: true,
    },
    VirtualResource {
        group: "authentication.k8s.io",
        plural: "selfsubjectreviews",
        singular: "selfsubjectreview",
        kind: "SelfSubjectReview",
        namespaced: false,
    },
    VirtualResource {
        group: "authentication.k8s.io",
        plural: "tokenreviews",
        singular: "tokenreview",
        kind: "TokenReview",
        namespaced: false,
    },
    VirtualResource {
        group: "authorization.k8s.io",
        plural: "selfsubjectrulesreviews",
        singular: "selfsubjectrulesreview",
        kind: "SelfSubjectRulesReview",
        namespaced: false,
    },
    VirtualResource {
        group: "authorization.k8s.io",
        plural: "selfsubjectaccessreviews",
        singular: "selfsubjectaccessreview",
        kind: "SelfSubjectAccessReview",
        namespaced: false,
    },
    VirtualResource {
        group: "authorization.k8s.io",
        plural: "subjectaccessreviews",
        singular: "subjectaccessreview",
        kind: "SubjectAccessReview",
        namespaced: false,
    },
    VirtualResource {
        group: "authorization.k8s.io",
        plural: "localsubjectaccessreviews",
        singular: "localsubjectaccessreview",
        kind: "LocalSubjectAccessReview",
        namespaced: true,
    },
];

/// A document and its ETag.
struct Document {
    body: Bytes,
    etag: HeaderValue,
}

impl Document {
    fn new(value: &Value) -> Self {
        let text = json_text::to_string(value);
        let digest = rkube_api::hex(&Sha256::digest(&text)[..16]).to_uppercase();
        let etag = HeaderValue::from_str(&format!("\"{digest}\""))
            .unwrap_or(HeaderValue::from_static("\"0\""));
        Document { body: text.into(), etag }
    }
}

/// All discovery documents.
pub struct Discovery {
    plain: BTreeMap<String, Document>,
    /// The aggregated discovery documents, by path and `apidiscovery.k8s.io` version.
    aggregated: BTreeMap<(String, &'static str), Document>,
}

const AGGREGATED: [(&str, &str); 2] = [
    ("v2", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"),
    ("v2beta1", "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList"),
];

impl Discovery {
    /// Builds the discovery documents for the kinds in `registry`.
    pub fn new(registry: &Registry, server_address: &str) -> Self {
        let groups = groups(registry);
        let mut plain = BTreeMap::new();
        plain.insert("/api".to_owned(), Document::new(&core_versions(server_address)));
        let named: Vec<_> = groups.iter().filter(|g| !g.name.is_empty()).collect();
        let list: Vec<Value> = named.iter().map(|g| g.summary(false)).collect();
        plain.insert(
            "/apis".to_owned(),
            Document::new(&json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": list})),
        );
        for group in &groups {
            if !group.name.is_empty() {
                plain.insert(format!("/apis/{}", group.name), Document::new(&group.summary(true)));
            }
            for version in &group.versions {
                let root = if group.name.is_empty() {
                    "/api".into()
                } else {
                    format!("/apis/{}", group.name)
                };
                let list = json!({
                    "kind": "APIResourceList", "apiVersion": "v1",
                    "groupVersion": api_version(&group.name, &version.name),
                    "resources": version.resources.iter().flat_map(Resource::plain).collect::<Vec<_>>(),
                });
                plain.insert(format!("{root}/{}", version.name), Document::new(&list));
            }
        }
        let mut aggregated = BTreeMap::new();
        for (version, _) in AGGREGATED {
            for (path, core) in [("/api", true), ("/apis", false)] {
                let items: Vec<Value> = groups
                    .iter()
                    .filter(|g| g.name.is_empty() == core)
                    .map(Group::aggregated)
                    .collect();
                let document = json!({
                    "kind": "APIGroupDiscoveryList",
                    "apiVersion": format!("apidiscovery.k8s.io/{version}"),
                    "metadata": {}, "items": items,
                });
                aggregated.insert((path.to_owned(), version), Document::new(&document));
            }
        }
        Discovery { plain, aggregated }
    }

    /// The sorted paths of all documents, together with `others`.
    pub fn paths(&self, others: &[String]) -> Vec<String> {
        let mut paths: Vec<String> = self.plain.keys().chain(others).cloned().collect();
        paths.sort();
        paths
    }

    /// Serves the document at `path` in the format that the client prefers. Returns `None` if there is no such
    /// document.
    pub fn response(&self, path: &str, headers: &HeaderMap) -> Option<Response<Body>> {
        let accept = headers.get(header::ACCEPT).and_then(|v| v.to_str().ok()).unwrap_or("");
        let plain = self.plain.get(path)?;
        let accepted = clauses(accept);
        let Some((document, content_type)) =
            accepted.iter().find_map(|clause| self.form(path, clause))
        else {
            return Some(plain_form(plain, accept, &accepted));
        };
        let unchanged = headers.get(header::IF_NONE_MATCH).is_some_and(|tags| {
            tags.as_bytes().windows(document.etag.len()).any(|w| w == document.etag.as_bytes())
        });
        let mut response = if unchanged {
            let mut response = Response::new(Body::Empty);
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            response
        } else {
            response::bytes(StatusCode::OK, content_type, document.body.clone())
        };
        let headers = response.headers_mut();
        headers.insert(header::ETAG, document.etag.clone());
        headers.insert(header::VARY, HeaderValue::from_static("Accept"));
        Some(response)
    }

    fn form(&self, path: &str, clause: &Clause<'_>) -> Option<(&Document, &'static str)> {
        if !matches!(clause.media_type, "application/json" | "*/*" | "application/*") {
            return None;
        }
        if clause.param("as").is_empty() {
            return self.plain.get(path).map(|d| (d, Encoding::Json.media_type()));
        }
        let fits = clause.param("as") == "APIGroupDiscoveryList"
            && clause.param("g") == "apidiscovery.k8s.io"
            // An unknown profile must not get the aggregated document without a profile.
            && matches!(clause.param("profile"), "" | "nopeer");
        let (version, content_type) = AGGREGATED.iter().find(|(v, _)| *v == clause.param("v"))?;
        let document = self.aggregated.get(&(path.to_owned(), *version))?;
        fits.then_some((document, *content_type))
    }
}

/// Serves the legacy document when no JSON form matched, in the requested encoding if it is supported.
fn plain_form(document: &Document, accept: &str, accepted: &[Clause<'_>]) -> Response<Body> {
    // As in upstream, a request for an unknown aggregated form gets the legacy document.
    let served = accepted.iter().find_map(|c| Encoding::of(c.media_type));
    let encoding = match served {
        Some(encoding) => encoding,
        None if accept.trim().is_empty() => Encoding::Json,
        None => return response::error(&not_acceptable(), PLAIN),
    };
    let mut response = match encoding {
        Encoding::Json => {
            response::bytes(StatusCode::OK, encoding.media_type(), document.body.clone())
        }
        encoding => {
            let value: Value = serde_json::from_slice(&document.body).unwrap_or_default();
            response::encoded(StatusCode::OK, &value, encoding)
        }
    };
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept"));
    response
}

fn core_versions(server_address: &str) -> Value {
    json!({
        "kind": "APIVersions", "versions": ["v1"],
        "serverAddressByClientCIDRs": [{"clientCIDR": "0.0.0.0/0", "serverAddress": server_address}],
    })
}

struct Group {
    name: String,
    versions: Vec<Version>,
}

struct Version {
    name: String,
    resources: Vec<Resource>,
}

struct Resource {
    group: String,
    version: String,
    plural: String,
    singular: String,
    kind: String,
    namespaced: bool,
    verbs: Vec<String>,
    short_names: Vec<String>,
    categories: Vec<String>,
    subresources: Vec<SubresourceEntry>,
}

struct SubresourceEntry {
    name: String,
    verbs: Vec<String>,
    kind: (String, String, String),
}

fn groups(registry: &Registry) -> Vec<Group> {
    let mut map: BTreeMap<(String, String), Vec<Resource>> = BTreeMap::new();
    let mut add =
        |r: Resource| map.entry((r.group.clone(), r.version.clone())).or_default().push(r);
    registry.kinds.iter().map(|k| Resource::of(k)).for_each(&mut add);
    VIRTUAL_RESOURCES.iter().map(Resource::of_virtual).for_each(&mut add);
    let mut groups: Vec<Group> = Vec::new();
    for ((group, version), mut resources) in map {
        resources.sort_by(|a, b| a.plural.cmp(&b.plural));
        let version = Version { name: version, resources };
        match groups.last_mut() {
            Some(last) if last.name == group => last.versions.push(version),
            _ => groups.push(Group { name: group, versions: vec![version] }),
        }
    }
    for group in &mut groups {
        group.versions.sort_by_cached_key(|v| version_rank(&v.name));
    }
    groups
}

impl Group {
    fn summary(&self, alone: bool) -> Value {
        let versions: Vec<Value> = self
            .versions
            .iter()
            .map(|v| json!({"groupVersion": api_version(&self.name, &v.name), "version": v.name}))
            .collect();
        let mut group =
            json!({"name": self.name, "preferredVersion": versions[0], "versions": versions});
        if alone {
            group["kind"] = "APIGroup".into();
            group["apiVersion"] = "v1".into();
        }
        group
    }

    fn aggregated(&self) -> Value {
        let versions: Vec<Value> = self
            .versions
            .iter()
            .map(|v| {
                let resources: Vec<Value> = v.resources.iter().map(Resource::aggregated).collect();
                json!({"version": v.name, "freshness": "Current", "resources": resources})
            })
            .collect();
        let metadata = if self.name.is_empty() { json!({}) } else { json!({"name": self.name}) };
        json!({"metadata": metadata, "versions": versions})
    }
}

impl Resource {
    fn of(kind: &Kind) -> Self {
        let group_version_kind = (kind.group.clone(), kind.version.clone(), kind.kind.clone());
        Resource {
            group: kind.group.clone(),
            version: kind.version.clone(),
            plural: kind.plural.clone(),
            singular: kind.singular.clone(),
            kind: kind.kind.clone(),
            namespaced: kind.namespaced,
            verbs: kind.verbs.clone(),
            short_names: kind.short_names.clone(),
            categories: kind.categories.clone(),
            subresources: kind
                .subresources
                .iter()
                .map(|s| SubresourceEntry {
                    name: s.name.clone(),
                    verbs: served_verbs(kind, &s.name, &s.verbs)
                        .into_iter()
                        .map(str::to_owned)
                        .collect(),
                    kind: s.kind.clone().unwrap_or_else(|| group_version_kind.clone()),
                })
                .filter(|s| !s.verbs.is_empty())
                .collect(),
        }
    }

    fn of_virtual(entry: &VirtualResource) -> Self {
        Resource {
            group: entry.group.into(),
            version: "v1".into(),
            plural: entry.plural.into(),
            singular: entry.singular.into(),
            kind: entry.kind.into(),
            namespaced: entry.namespaced,
            verbs: vec!["create".into()],
            short_names: Vec::new(),
            categories: Vec::new(),
            subresources: Vec::new(),
        }
    }

    /// Upstream's `storageVersionHash`, computed here from the served version.
    fn storage_version_hash(&self) -> String {
        let digest = Sha256::digest(format!("{}/{}/{}", self.group, self.version, self.kind));
        STANDARD.encode(&digest[..8])
    }

    /// The entries of an `APIResourceList`: the resource, then its subresources.
    fn plain(&self) -> Vec<Value> {
        let mut main = json!({
            "name": self.plural, "singularName": self.singular, "namespaced": self.namespaced,
            "kind": self.kind, "verbs": self.verbs,
        });
        if !self.short_names.is_empty() {
            main["shortNames"] = json!(self.short_names);
        }
        if !self.categories.is_empty() {
            main["categories"] = json!(self.categories);
        }
        if self.verbs.iter().any(|verb| verb == "get") {
            main["storageVersionHash"] = self.storage_version_hash().into();
        }
        let mut list = vec![main];
        for sub in &self.subresources {
            let mut entry = json!({
                "name": format!("{}/{}", self.plural, sub.name), "singularName": "",
                "namespaced": self.namespaced, "kind": sub.kind.2, "verbs": sub.verbs,
            });
            if (&sub.kind.0, &sub.kind.1) != (&self.group, &self.version) {
                entry["group"] = sub.kind.0.clone().into();
                entry["version"] = sub.kind.1.clone().into();
            }
            list.push(entry);
        }
        list
    }

    fn aggregated(&self) -> Value {
        let kind = |(group, version, kind): (&str, &str, &str)| json!({"group": group, "version": version, "kind": kind});
        let mut entry = json!({
            "resource": self.plural,
            "responseKind": kind((&self.group, &self.version, &self.kind)),
            "scope": if self.namespaced { "Namespaced" } else { "Cluster" },
            "singularResource": self.singular, "verbs": self.verbs,
        });
        if !self.short_names.is_empty() {
            entry["shortNames"] = json!(self.short_names);
        }
        if !self.categories.is_empty() {
            entry["categories"] = json!(self.categories);
        }
        if !self.subresources.is_empty() {
            let list = self.subresources.iter().map(|s| {
                json!({
                    "subresource": s.name,
                    "responseKind": kind((&s.kind.0, &s.kind.1, &s.kind.2)),
                    "verbs": s.verbs,
                })
            });
            entry["subresources"] = list.collect();
        }
        entry
    }
}
