//! `rkube machine-facts`: describes this machine's installation to `rkubectl cluster`.
//!
//! The configuration is not parsed as flags, because a machine must remain manageable while its service rejects them.
//! Only a missing file counts as an absence: a machine without CAs is taken for one whose data may be replaced.

use crate::cli::setting_rules;
use anyhow::{Context, Result};
use rkube_admin::args::DATA_DIR;
use rkube_admin::config_file::SERVICE_FILE;
use rkube_install::args;
use rkube_wire::backups::RESTORE_RECORD;
use rkube_wire::machine::{Facts, RestoreRecord, Role, Service};
use serde_json::Value;
use std::io::ErrorKind;
use std::path::Path;

/// The CAs of a member and of a node, in the data directory.
const AUTHORITY_FILES: [&str; 2] = ["server/pki/ca.crt", "agent/pki/ca.crt"];

pub fn run() -> Result<()> {
    let facts = facts(Path::new(SERVICE_FILE), service()?)?;
    println!("{}", serde_json::to_string(&facts)?);
    Ok(())
}

fn service() -> Result<Option<Service>> {
    let Some((directory, role)) = rkube_install::service_directory_and_role()? else {
        return Ok(None);
    };
    let role = match role {
        args::Role::Server => Role::Server,
        args::Role::Agent => Role::Agent,
    };
    Ok(Some(Service { role, directory }))
}

fn facts(config_file: &Path, service: Option<Service>) -> Result<Facts> {
    let settings = settings(config_file)?;
    let data_dir = settings["data-dir"].as_str().unwrap_or(DATA_DIR);
    let mut authority = String::new();
    for file in AUTHORITY_FILES {
        authority += &read_or_empty(&Path::new(data_dir).join(file))?;
    }
    Ok(Facts {
        name: rkube_process::host::name(settings["node-name"].as_str().unwrap_or_default()),
        service,
        data_dir: data_dir.into(),
        authority,
        restore: restore_record(&Path::new(data_dir).join(RESTORE_RECORD))?,
        setting_rules: setting_rules::current(),
        settings,
    })
}

/// The content of the configuration file, without the join token.
fn settings(file: &Path) -> Result<Value> {
    let text = read_or_empty(file)?;
    let mut settings =
        rkube_api::yaml::parse_value(&text).with_context(|| file.display().to_string())?;
    if let Some(settings) = settings.as_object_mut() {
        settings.remove("token");
    }
    Ok(settings)
}

fn restore_record(file: &Path) -> Result<Option<RestoreRecord>> {
    let text = read_or_empty(file)?;
    if text.trim().is_empty() {
        return Ok(None);
    }
    let record = serde_json::from_str(&text);
    record.map(Some).with_context(|| format!("{} is invalid", file.display()))
}

/// A missing file is empty.
fn read_or_empty(file: &Path) -> Result<String> {
    let bytes = match std::fs::read(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(String::new()),
        result => result.with_context(|| format!("failed to read {}", file.display()))?,
    };
    rkube_api::text::decode(&bytes).with_context(|| format!("failed to read {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn rejected_settings_are_reported_but_unreadable_files_are_errors() {
        let dir = tempfile::tempdir().unwrap();
        let config_file = dir.path().join("config.yaml");
        let data_dir = dir.path().display().to_string();
        let text = format!("node-name: a\ndata-dir: {data_dir}\nno-such-flag: 1\ntoken: secret\n");
        std::fs::write(&config_file, text).unwrap();
        let blank = facts(&config_file, None).unwrap();
        assert_eq!(blank.name, "a");
        assert_eq!(blank.authority, "");
        assert_eq!(blank.restore, None);
        assert_eq!(
            blank.settings,
            json!({"node-name": "a", "data-dir": data_dir, "no-such-flag": 1})
        );

        std::fs::create_dir_all(dir.path().join("agent/pki")).unwrap();
        std::fs::write(dir.path().join("agent/pki/ca.crt"), "CA\n").unwrap();
        assert_eq!(facts(&config_file, None).unwrap().authority, "CA\n");

        std::fs::create_dir(dir.path().join(RESTORE_RECORD)).unwrap();
        assert!(facts(&config_file, None).is_err());
    }
}
