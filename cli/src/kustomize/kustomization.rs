//! The kustomization file and access to the files that it references.

use crate::kustomize::Restrictor;
use crate::kustomize::resource::{Result, objects, plain};
use serde_json::Value;
use std::path::PathBuf;

/// The supported fields of a kustomization.
pub const SUPPORTED_FIELDS: [&str; 27] = [
    "apiVersion",
    "kind",
    "metadata",
    "resources",
    "bases",
    "components",
    "namePrefix",
    "nameSuffix",
    "namespace",
    "labels",
    "commonLabels",
    "commonAnnotations",
    "configMapGenerator",
    "secretGenerator",
    "generatorOptions",
    "images",
    "replicas",
    "patches",
    "patchesStrategicMerge",
    "patchesJson6902",
    "replacements",
    "sortOptions",
    "commonlabels",
    "imageTags",
    "vars",
    "buildMetadata",
    "openapi",
];

/// A parsed kustomization and its directory.
pub struct Kustomization {
    pub value: Value,
    pub dir: PathBuf,
    pub restrictor: Restrictor,
}

impl Kustomization {
    /// The items of a list field; empty if the field is missing.
    pub fn list(&self, field: &str) -> &[Value] {
        self.value[field].as_array().map(Vec::as_slice).unwrap_or(&[])
    }

    /// A string field; empty if the field is missing.
    pub fn text(&self, field: &str) -> &str {
        self.value[field].as_str().unwrap_or("")
    }

    /// Reads a referenced file, subject to the load restrictor.
    pub fn read(&self, name: &str) -> Result<Vec<u8>> {
        let path = self.dir.join(name);
        let real = path
            .canonicalize()
            .map_err(|e| format!("evalsymlink failure on '{}' : {}", path.display(), plain(&e)))?;
        if self.restrictor == Restrictor::RootOnly && !real.starts_with(&self.dir) {
            return Err(format!(
                "security; file '{}' is not in or below '{}'",
                real.display(),
                self.dir.display()
            ));
        }
        rkube_process::input::read(&real)
            .map_err(|e| format!("'{}': {}", real.display(), plain(&e)))
    }

    /// Reads a referenced file as text.
    pub fn read_text(&self, name: &str) -> Result<String> {
        rkube_api::text::decode(&self.read(name)?).map_err(|e| format!("{name}: {e}"))
    }

    /// Parses the objects in a referenced file.
    pub fn objects(&self, name: &str) -> Result<Vec<Value>> {
        objects(name, &self.read_text(name)?)
    }
}
