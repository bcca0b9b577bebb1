//! Reads the endpoint and credentials of an audit or token webhook from a kubeconfig file.

use crate::config::file;
use crate::outbound::webhook_client::{Credentials, Target};
use anyhow::{Context as _, Result, anyhow};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use std::path::Path;

const CLUSTER_FIELDS: [&str; 5] = [
    "server",
    "certificate-authority",
    "certificate-authority-data",
    "disable-compression",
    "extensions",
];
const USER_FIELDS: [&str; 6] = [
    "client-certificate",
    "client-certificate-data",
    "client-key",
    "client-key-data",
    "token",
    "extensions",
];

/// Parses the text of the kubeconfig at `path`.
pub fn parse(text: &str, path: &Path) -> Result<Target> {
    let file = rkube_api::yaml::parse_value(text)?;
    let context = entry(&file, "context", &file["current-context"])?;
    let cluster = entry(&file, "cluster", &context["cluster"])?;
    let user = entry(&file, "user", &context["user"])?;
    only(cluster, &CLUSTER_FIELDS)?;
    only(user, &USER_FIELDS)?;
    let server = cluster["server"]
        .as_str()
        .context("current-context does not select a cluster with a server")?;
    let dir = path.parent().unwrap_or(path);
    let credentials = Credentials {
        certificate: pem(user, "client-certificate", dir)?,
        key: pem(user, "client-key", dir)?,
        token: user["token"].as_str().unwrap_or("").trim().into(),
    };
    Target::at(server, &pem(cluster, "certificate-authority", dir)?, credentials)
}

/// The named context, cluster or user. Without a name, the only one, or null if there is not exactly one.
fn entry<'a>(file: &'a Value, what: &str, name: &Value) -> Result<&'a Value> {
    let entries = file[format!("{what}s")].as_array().map_or(&[][..], Vec::as_slice);
    match (name.as_str().unwrap_or(""), entries) {
        ("", [only]) => Ok(&only[what]),
        ("", _) => Ok(&Value::Null),
        (name, _) => match entries.iter().find(|entry| entry["name"] == name) {
            Some(entry) => Ok(&entry[what]),
            None => Err(anyhow!("{what} {name:?} not found")),
        },
    }
}

/// Rejects fields that are set but not supported.
fn only(entry: &Value, known: &[&str]) -> Result<()> {
    let fields = entry.as_object().into_iter().flatten();
    let mut set = fields.filter(|(_, value)| !matches!(value, Value::Null | Value::Bool(false)));
    match set.find(|(key, _)| !known.contains(&key.as_str())) {
        Some((key, _)) => {
            Err(anyhow!("{key} is not supported; the supported fields are {}", known.join(", ")))
        }
        None => Ok(()),
    }
}

/// The decoded `KEY-data`, or the contents of the file that `KEY` names, or an empty string.
fn pem(entry: &Value, key: &str, dir: &Path) -> Result<String> {
    if let Some(data) = entry[format!("{key}-data")].as_str() {
        let text = STANDARD.decode(data.trim()).ok().and_then(|pem| String::from_utf8(pem).ok());
        return text.with_context(|| format!("{key}-data is not base64-encoded PEM"));
    }
    let Some(name) = entry[key].as_str() else { return Ok(String::new()) };
    file::text(&dir.join(name)).with_context(|| format!("{key} {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;

    #[test]
    fn invalid_kubeconfig_error_names_the_cause() {
        let dir = tempfile::tempdir().unwrap();
        for (cluster, user, why) in [
            ("", "", "current-context does not select"),
            ("server: 'ftp://localhost'", "", "is not an https or http URL"),
            ("server: 'https://localhost', insecure-skip-tls-verify: true", "", "insecure-skip"),
            ("server: 'https://localhost', certificate-authority: ca", "", "authority ca: No such"),
            ("server: 'https://localhost'", "exec: {command: x}", "exec is not supported"),
            ("server: 'https://localhost'", "client-key-data: eA==", "invalid certificate"),
            ("server: 'http://localhost'", "token: t", "require https"),
        ] {
            let text = format!("clusters:\n- cluster: {{{cluster}}}\nusers:\n- user: {{{user}}}");
            let error = parse(&text, &dir.path().join("hook")).error_text();
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
