//! Reads configuration files in upstream's formats, once at startup.

use anyhow::{Result, anyhow, bail};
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
    parse: impl FnOnce(&str) -> Result<T>,
) -> Result<T, SettingsError> {
    let parsed = text(path).and_then(|text| parse(&text));
    parsed.map_err(|why| SettingsError { what, path: path.into(), why: format!("{why:#}") })
}

/// Reads a text file, decoding byte order marks and UTF-16.
pub fn text(path: &Path) -> Result<String> {
    let bytes = rkube_process::input::read(path)?;
    Ok(rkube_api::text::decode(&bytes)?)
}

/// Parses YAML or JSON of the given kind. The kind is checked first, because for a wrong file that error is clearer
/// than an unknown field.
pub fn of_kind<T: DeserializeOwned>(text: &str, kind: &str, versions: &[&str]) -> Result<T> {
    #[derive(Default, Deserialize)]
    #[serde(default, rename_all = "camelCase", expecting = "a map with apiVersion and kind")]
    struct Head {
        api_version: String,
        kind: String,
    }
    // This parser names the likely cause of a syntax error, and rejects deep nesting at once.
    rkube_api::yaml::parse_value(text)?;
    let head: Head = serde_yaml::from_str(text)?;
    if head.kind != kind || !versions.contains(&head.api_version.as_str()) {
        let versions = versions.join(" or ");
        bail!(
            "expected kind {kind} in apiVersion {versions}, got {:?} in {:?}",
            head.kind,
            head.api_version
        );
    }
    Ok(serde_yaml::from_str(text)?)
}

/// Returns `why` as an error unless the condition is true.
pub fn require(holds: bool, why: &str) -> Result<()> {
    if holds { Ok(()) } else { Err(anyhow!("{why}")) }
}

/// Converts each item of a list. An error must begin with a field name, and is prefixed with the item's path.
pub fn each<T, U>(
    path: &str,
    items: impl IntoIterator<Item = T>,
    mut make: impl FnMut(T) -> Result<U>,
) -> Result<Vec<U>> {
    let items = items.into_iter().enumerate();
    items.map(|(i, item)| make(item).map_err(|why| anyhow!("{path}[{i}].{why:#}"))).collect()
}
