//! The facts of a machine that has no rkube, but may have the files of an earlier installation.
//!
//! Only a missing file counts as an absence: a machine without CAs is taken for one whose data may be replaced.

use crate::ssh::Ssh;
use rkube_api::shell::quote;
use rkube_cli::error::Result;
use rkube_wire::backups::RESTORE_RECORD;
use rkube_wire::machine::{Facts, Role, Service, SettingRules};

/// A command that prints a file if it exists, and fails if it is unreadable.
fn print_if_present(path: &str) -> String {
    let file = quote(path);
    format!("if [ -e {file} ]; then cat {file}; fi")
}

pub async fn service(ssh: &Ssh) -> Result<Option<Service>> {
    let unit = ssh.run(&print_if_present("/etc/systemd/system/rkube.service")).await?;
    let command = unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap_or_default();
    let Some((directory, arguments)) = command.split_once("/rkube ") else { return Ok(None) };
    let role = if arguments.starts_with("server") { Role::Server } else { Role::Agent };
    Ok(Some(Service { role, directory: directory.into() }))
}

pub async fn facts(ssh: &Ssh, service: Option<Service>) -> Result<Facts> {
    let output =
        ssh.run(&format!("uname -n; {}", print_if_present("/etc/rkube/config.yaml"))).await?;
    let Some((host_name, config)) = output.split_once('\n') else {
        return Err(ssh.error("unexpected output of the shell"));
    };
    let settings = rkube_api::yaml::parse_value(config)
        .map_err(|error| ssh.error(&format!("/etc/rkube/config.yaml: {error}")))?;
    let name = settings["node-name"].as_str().map_or_else(|| host_name.to_lowercase(), Into::into);
    let data_dir = settings["data-dir"].as_str().unwrap_or("/var/lib/rkube").to_owned();

    let [record, member_ca, node_ca] = [RESTORE_RECORD, "server/pki/ca.crt", "agent/pki/ca.crt"]
        .map(|file| print_if_present(&format!("{data_dir}/{file}")));
    let output = ssh.run(&format!("{record}; echo; {member_ca}; {node_ca}")).await?;
    let (record, authority) = output.split_once('\n').unwrap_or_default();
    let mut restore = None;
    if !record.is_empty() {
        let invalid =
            |error| ssh.error(&format!("{data_dir}/{RESTORE_RECORD} is invalid: {error}"));
        restore = Some(serde_json::from_str(record).map_err(invalid)?);
    }
    Ok(Facts {
        name,
        service,
        data_dir,
        authority: authority.into(),
        restore,
        settings,
        setting_rules: SettingRules::default(),
    })
}
