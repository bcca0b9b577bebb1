//! The builder for `kustomize` and `-k`: turns a directory with a kustomization into objects.
//!
//! Supports resources, bases, components, generators, patches, prefixes, suffixes, namespaces, labels, annotations,
//! images, replicas and replacements. Any other field is rejected with an error that names it. Remote resources are not
//! fetched, and files outside a kustomization's directory are read only if the [`Restrictor`] allows it.

mod fields;
mod generate;
pub mod hash;
mod images;
mod kustomization;
mod names;
mod patch;
mod replace;
mod resource;
mod select;
mod transform;

use crate::kustomize::kustomization::{Kustomization, SUPPORTED_FIELDS};
use crate::kustomize::resource::{Res, Result, plain};
pub use fields::cluster_scoped as lives_outside_of_namespaces;
use serde_json::Value;
use std::collections::HashMap;
use std::path::{Path, PathBuf};

const KUSTOMIZATION_FILE_NAMES: [&str; 3] =
    ["kustomization.yaml", "kustomization.yml", "Kustomization"];
/// The maximum nesting depth of kustomizations.
const MAX_DEPTH: usize = 50;
/// How many kustomizations one build may read. One that is included twice counts twice.
const MAX_LOADS: usize = 5000;

/// Which files a kustomization may read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restrictor {
    /// Only files in or below the kustomization's directory.
    RootOnly,
    /// Any file.
    None,
}

/// Builds the kustomization in `dir` and returns its objects in creation order.
///
/// # Errors
///
/// Fails if the kustomization is invalid. The message names the file.
pub fn build(dir: &Path) -> Result<Vec<Value>> {
    build_with(dir, Restrictor::RootOnly, &mut Vec::new())
}

/// Like [`build`], with a custom restrictor. Adds a warning to `warnings` for each deprecated field.
pub fn build_with(
    dir: &Path,
    restrictor: Restrictor,
    warnings: &mut Vec<String>,
) -> Result<Vec<Value>> {
    let shown = dir.display().to_string();
    if shown.contains("://") || shown.starts_with("github.com/") || shown.starts_with("git@") {
        return Err(format!(
            "{shown}: remote kustomizations are not fetched: clone the repository and specify the local \
             directory"
        ));
    }
    let mut builder = Builder { restrictor, warnings, ancestors: Vec::new(), loads: 0 };
    let layer = builder.layer(dir, Vec::new())?;
    let mut resources = layer.resources;
    hash::add(&mut resources)?;
    names::fix(&mut resources);
    if layer.sort == Sort::Legacy {
        fields::sort(&mut resources);
    }
    Ok(resources.into_iter().map(|r| r.object).collect())
}

#[derive(PartialEq)]
enum Sort {
    Legacy,
    Fifo,
}

struct Layer {
    resources: Vec<Res>,
    sort: Sort,
}

struct Builder<'a> {
    restrictor: Restrictor,
    warnings: &'a mut Vec<String>,
    /// The directories that are being built, outermost first.
    ancestors: Vec<PathBuf>,
    loads: usize,
}

impl Builder<'_> {
    fn load(&mut self, dir: &Path) -> Result<Kustomization> {
        let real = dir
            .canonicalize()
            .map_err(|_| format!("must build at directory: not a valid directory: evalsymlink failure on '{}' : lstat {}: no such file or directory", dir.display(), dir.display()))?;
        if !real.is_dir() {
            return Err(format!(
                "must build at directory: '{}': file is not directory",
                dir.display()
            ));
        }
        if self.ancestors.len() >= MAX_DEPTH || self.ancestors.contains(&real) {
            return Err(format!(
                "cycle detected: candidate root '{}' contains visited root",
                real.display()
            ));
        }
        self.loads += 1;
        if self.loads > MAX_LOADS {
            return Err(format!(
                "{}: the build includes more than {MAX_LOADS} kustomizations",
                real.display()
            ));
        }
        let found: Vec<PathBuf> =
            KUSTOMIZATION_FILE_NAMES.iter().map(|f| real.join(f)).filter(|f| f.is_file()).collect();
        let file = match found.as_slice() {
            [] => {
                return Err(format!(
                    "unable to find one of 'kustomization.yaml', 'kustomization.yml' or 'Kustomization' in directory '{}'",
                    real.display()
                ));
            }
            [one] => one,
            _ => {
                return Err(format!(
                    "Found multiple kustomization files under: {}",
                    real.display()
                ));
            }
        };
        let text =
            crate::io::read_text(file).map_err(|e| format!("{}: {}", file.display(), plain(&e)))?;
        let value = rkube_api::yaml::parse_value(&text)
            .map_err(|e| format!("{}:{}:{}: {}", file.display(), e.line, e.column, e.message))?;
        let value = if value.is_null() { serde_json::json!({}) } else { value };
        self.check(file, &value)?;
        Ok(Kustomization { value, dir: real, restrictor: self.restrictor })
    }

    fn check(&mut self, file: &Path, value: &Value) -> Result<()> {
        let Some(map) = value.as_object() else {
            return Err(format!("{}: a kustomization is a map of fields", file.display()));
        };
        for key in map.keys() {
            if !SUPPORTED_FIELDS.contains(&key.as_str()) {
                return Err(format!(
                    "{}: invalid Kustomization: unknown field {key:?}: not supported by this builder",
                    file.display()
                ));
            }
            if ["vars", "buildMetadata", "openapi", "imageTags", "commonlabels"]
                .contains(&key.as_str())
            {
                return Err(format!(
                    "{}: {key} is not supported by this builder{}",
                    file.display(),
                    if key == "vars" { ": use replacements" } else { "" }
                ));
            }
        }
        for (key, value) in map {
            let (fits, wanted) = match key.as_str() {
                "namePrefix" | "nameSuffix" | "namespace" | "kind" | "apiVersion" => {
                    (value.is_string(), "a string")
                }
                "metadata" | "commonLabels" | "commonAnnotations" | "generatorOptions"
                | "sortOptions" => (value.is_object(), "a map"),
                _ => (value.is_array(), "a list"),
            };
            if !fits && !value.is_null() {
                return Err(format!(
                    "invalid Kustomization: {key}: {wanted} is expected in {}",
                    file.display()
                ));
            }
        }
        for (old, new) in [
            ("bases", "resources"),
            ("commonLabels", "labels"),
            ("patchesJson6902", "patches"),
            ("patchesStrategicMerge", "patches"),
        ] {
            if map.contains_key(old) {
                self.warnings.push(format!("# Warning: '{old}' is deprecated. Please use '{new}' instead. Run 'kustomize edit fix' to update your Kustomization automatically."));
            }
        }
        Ok(())
    }

    /// Builds the kustomization in `dir` from its own resources and the `given` ones.
    fn layer(&mut self, dir: &Path, given: Vec<Res>) -> Result<Layer> {
        let k = self.load(dir)?;
        let component = k.text("kind") == "Component";
        self.ancestors.push(k.dir.clone());
        let mut all = given;
        let mut positions = all.iter().map(identity).zip(0..).collect();
        for field in ["resources", "bases"] {
            for entry in k.list(field) {
                let name = entry.as_str().ok_or_else(|| format!("{field}: a path is expected"))?;
                self.accumulate(&k, name, &mut all, &mut positions)?;
            }
        }
        for entry in k.list("components") {
            let name = entry.as_str().unwrap_or("");
            all = self.layer(&k.dir.join(name), all)?.resources;
        }
        let at = |e: String| format!("{}: {e}", k.dir.display());
        generate::run(&k, &mut all).map_err(at)?;
        patch::run(&k, &mut all).map_err(at)?;
        transform::run(&k, &mut all).map_err(at)?;
        images::run(&k, &mut all);
        transform::replicas(&k, &mut all).map_err(at)?;
        replace::run(&k, &mut all).map_err(at)?;
        self.ancestors.pop();
        if all.is_empty() && !component && self.ancestors.is_empty() {
            return Err("kustomization.yaml is empty".into());
        }
        let sort = match k.value["sortOptions"]["order"].as_str() {
            Some("fifo") => Sort::Fifo,
            _ => Sort::Legacy,
        };
        Ok(Layer { resources: all, sort })
    }

    fn accumulate(
        &mut self,
        k: &Kustomization,
        name: &str,
        all: &mut Vec<Res>,
        positions: &mut HashMap<[String; 4], usize>,
    ) -> Result<()> {
        if name.contains("://") || name.starts_with("github.com/") || name.starts_with("git@") {
            return Err(format!(
                "accumulating resources: {name}: remote resources are not fetched: download them and \
                 specify the local file"
            ));
        }
        let path = k.dir.join(name);
        let new = if path.is_dir() {
            self.layer(&path, Vec::new())?.resources
        } else {
            let from = |e: String| {
                format!(
                    "accumulating resources: accumulation err='accumulating resources from '{name}': {e}'"
                )
            };
            k.objects(name).map_err(from)?.into_iter().map(Res::new).collect()
        };
        for res in new {
            if res.kind().is_empty() {
                return Err(format!(
                    "accumulating resources from '{name}': missing metadata: an object without a kind"
                ));
            }
            if res.name().is_empty() && res.object["metadata"]["generateName"].is_null() {
                return Err(format!(
                    "accumulating resources from '{name}': missing metadata.name in object {{{}}}",
                    res.kind()
                ));
            }
            if let Some(index) = positions.insert(identity(&res), all.len()) {
                let twin = &all[index];
                let id = format!(
                    "{}.{}.{}/{}.{}",
                    twin.kind(),
                    twin.version(),
                    if twin.group().is_empty() { "[noGrp]" } else { twin.group() },
                    twin.name(),
                    if twin.namespace().is_empty() { "[noNs]" } else { twin.namespace() }
                );
                return Err(format!(
                    "accumulating resources: accumulation err='merging resources from '{name}': may not add resource with an already registered id: {id}'"
                ));
            }
            all.push(res);
        }
        Ok(())
    }
}

fn identity(res: &Res) -> [String; 4] {
    [res.kind(), res.group(), res.name(), res.namespace()].map(String::from)
}
