//! The representation of an object during a kustomize build.

use rkube_api::yaml::YamlError;
use serde_json::Value;

pub type Result<T, E = String> = std::result::Result<T, E>;

/// An object and its previous names, which are needed to resolve references to it.
#[derive(Clone, Debug)]
pub struct Res {
    /// The object in its current state.
    pub object: Value,
    /// Its previous names and namespaces, oldest first.
    pub previous_names: Vec<(String, String)>,
    /// Whether a content hash is appended to its name.
    pub hashed: bool,
}

impl Res {
    /// Wraps an object that was just read.
    pub fn new(object: Value) -> Self {
        Res { object, previous_names: Vec::new(), hashed: false }
    }

    pub fn kind(&self) -> &str {
        self.object["kind"].as_str().unwrap_or("")
    }

    /// `apps`, or empty for the core group.
    pub fn group(&self) -> &str {
        self.object["apiVersion"].as_str().and_then(|v| v.split_once('/')).map_or("", |(g, _)| g)
    }

    /// The version part of `apiVersion`, such as `v1`.
    pub fn version(&self) -> &str {
        let api_version = self.object["apiVersion"].as_str().unwrap_or("");
        api_version.rsplit('/').next().unwrap_or(api_version)
    }

    /// The current name.
    pub fn name(&self) -> &str {
        self.object["metadata"]["name"].as_str().unwrap_or("")
    }

    /// The current namespace, which may be empty.
    pub fn namespace(&self) -> &str {
        self.object["metadata"]["namespace"].as_str().unwrap_or("")
    }

    /// Whether this is the current name or a previous one.
    pub fn has_name(&self, name: &str) -> bool {
        self.name() == name || self.previous_names.iter().any(|(n, _)| n == name)
    }

    /// Whether this is the current namespace or a previous one. An empty namespace matches `default`.
    pub fn has_namespace(&self, namespace: &str) -> bool {
        let same = |own: &str| own == namespace || (own.is_empty() && namespace == "default");
        same(self.namespace()) || self.previous_names.iter().any(|(_, n)| same(n))
    }

    /// Records the current name and namespace as previous ones.
    pub fn record_name(&mut self) {
        let now = (self.name().to_owned(), self.namespace().to_owned());
        if !self.previous_names.contains(&now) {
            self.previous_names.push(now);
        }
    }
}

/// Parses the objects in `text`, flattening lists.
pub fn objects(source: &str, text: &str) -> Result<Vec<Value>> {
    let wrong = |e: &YamlError| format!("{source}:{}:{}: {}", e.line, e.column, e.message);
    let documents = rkube_api::yaml::parse_documents(text).map_err(|e| wrong(&e))?;
    if let Some(again) = documents.iter().find_map(|document| document.duplicate_keys.first()) {
        return Err(wrong(again));
    }
    let mut all = Vec::new();
    for document in documents {
        let kind = document.value["kind"].as_str().unwrap_or("");
        match document.value["items"].as_array() {
            Some(items) if kind.ends_with("List") => all.extend(items.iter().cloned()),
            _ => all.push(document.value),
        }
    }
    Ok(all)
}

pub fn plain(e: &std::io::Error) -> String {
    match e.kind() {
        std::io::ErrorKind::NotFound => "no such file or directory".into(),
        _ => e.to_string(),
    }
}
