//! Reads configuration files in upstream's formats, once at startup.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::path::{Path, PathBuf};

/// A configuration file cannot be read or is invalid.
#[derive(Debug, thiserror::Error)]
#[error("failed to load {what} {path}: {why}")]
pub struct SettingsError {
    /// The purpose of the file, for the error message.
    pub what: &'static str,
    pub path: PathBuf,
    pub why: String,
}

/// Reads a file and parses its text.
pub fn read<T>(
    what: &'static str,
    path: &Path,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<T, SettingsError> {
    let parsed = text(path).and_then(|text| parse(&text));
    parsed.map_err(|why| SettingsError { what, path: path.into(), why })
}

/// Reads a text file, decoding byte order marks and UTF-16.
pub fn text(path: &Path) -> Result<String, String> {
    let bytes = std::fs::read(path).map_err(|e| e.to_string())?;
    rkube_api::text::decode(bytes).map_err(|e| e.to_string())
}

/// Parses YAML or JSON of the given kind. The kind is checked first, because for a wrong file that error is clearer
/// than an unknown field.
pub fn of_kind<T: DeserializeOwned>(
    text: &str,
    kind: &str,
    versions: &[&str],
) -> Result<T, String> {
    #[derive(Default, Deserialize)]
    #[serde(default, rename_all = "camelCase", expecting = "a map with apiVersion and kind")]
    struct Head {
        api_version: String,
        kind: String,
    }
    let head: Head = serde_yaml::from_str(text).map_err(|e| e.to_string())?;
    if head.kind != kind || !versions.contains(&head.api_version.as_str()) {
        let versions = versions.join(" or ");
        return Err(format!(
            "expected kind {kind} in apiVersion {versions}, got {:?} in {:?}",
            head.kind, head.api_version
        ));
    }
    serde_yaml::from_str(text).map_err(|e| e.to_string())
}

/// Returns `why` as an error unless the condition is true.
pub fn require(holds: bool, why: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(why.into()) }
}

/// Converts each item of a list. An error must begin with a field name, and is prefixed with the item's path.
pub fn each<T, U>(
    path: &str,
    items: impl IntoIterator<Item = T>,
    mut make: impl FnMut(T) -> Result<U, String>,
) -> Result<Vec<U>, String> {
    let items = items.into_iter().enumerate();
    items.map(|(i, item)| make(item).map_err(|why| format!("{path}[{i}].{why}"))).collect()
}
