//! The facts of a machine that has no rkube, but may have the files of an earlier installation.

use crate::ssh::Ssh;
use rkube_api::shell::quote;
use rkube_cli::error::Result;
use rkube_wire::machine::{Facts, Role, Service, SettingRules};

pub async fn service(ssh: &Ssh) -> Result<Option<Service>> {
    let command = ssh
        .run("sed -n 's/^ExecStart=//p' /etc/systemd/system/rkube.service 2>/dev/null || true")
        .await?;
    let Some((directory, arguments)) = command.split_once("/rkube ") else { return Ok(None) };
    let role = if arguments.starts_with("server") { Role::Server } else { Role::Agent };
    Ok(Some(Service { role, directory: directory.into() }))
}

pub async fn facts(ssh: &Ssh, service: Option<Service>) -> Result<Facts> {
    let output = ssh.run("uname -n; cat /etc/rkube/config.yaml 2>/dev/null || true").await?;
    let Some((host_name, config)) = output.split_once('\n') else {
        return Err(ssh.error("unexpected output of the shell"));
    };
    let settings = rkube_api::yaml::parse_value(config)
        .map_err(|error| ssh.error(&format!("/etc/rkube/config.yaml: {error}")))?;
    let name = settings["node-name"].as_str().map_or_else(|| host_name.to_lowercase(), Into::into);
    let data_dir = settings["data-dir"].as_str().unwrap_or("/var/lib/rkube").to_owned();

    let dir = quote(&data_dir);
    let script = format!(
        "cat {dir}/restore-1.json 2>/dev/null || true; echo; cat {dir}/server/pki/ca.crt {dir}/agent/pki/ca.crt 2>/dev/null || true"
    );
    let output = ssh.run(&script).await?;
    let (record, authority) = output.split_once('\n').unwrap_or_default();
    let mut restore = None;
    if !record.is_empty() {
        let invalid = |error| ssh.error(&format!("{dir}/restore-1.json is invalid: {error}"));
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
