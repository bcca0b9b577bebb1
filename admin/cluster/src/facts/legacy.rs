//! FROZEN: the facts of a machine whose rkube lacks `rkube machine-facts`, as commit 4c84ab52 does, or that has no rkube.
//!
//! This module describes the files and flags of that commit, which cannot change. Add no flag here: later versions report
//! their own, from src/cli/setting_rules.rs.

use crate::ssh::Ssh;
use rkube_cli::error::Result;
use rkube_why::remedy::quote;
use rkube_wire::machine::{Facts, Role, Service, SettingRules};
use std::collections::{BTreeMap, BTreeSet};

const SHARED_BY_ALL: &str = "allowed-unsafe-sysctls ingress-access-log ingress-http-port ingress-https-port \
    ingress-proxy-protocol ingress-trusted-proxies pod-mtu pod-network registry-mirror \
    upstream-timings";
const SHARED_BY_MEMBERS: &str = "cluster-cidr default-not-ready-toleration-seconds default-unreachable-toleration-seconds \
    disable-plans history-max-age history-max-size ip-family load-balancer \
    node-monitor-grace-period secure-port service-cidr tls-san";
const SHARED_WITH_FILES: &str = "audit-log-maxage audit-log-maxbackup audit-log-maxsize audit-log-path audit-policy-file \
    audit-webhook-config-file authentication-config authentication-token-webhook-cache-ttl \
    authentication-token-webhook-config-file authentication-token-webhook-version \
    scheduler-config";
const SHARED_ADDRESS: &str = "api-address";
const ASSIGNED: &str = "advertise-address backup-keep backup-passphrase-file backup-schedule backup-to \
    backup-verify-interval backup-volumes join node-ip node-name seccomp-default token";

pub fn setting_rules() -> SettingRules {
    let set_of = |keys: &str| BTreeSet::from_iter(keys.split_whitespace().map(String::from));
    let mut not_restored = BTreeMap::new();
    not_restored
        .insert(SHARED_ADDRESS.to_owned(), "the address belongs to the former network".to_owned());
    for key in set_of(SHARED_WITH_FILES) {
        not_restored.insert(key, "their files are in no backup".into());
    }
    let mut shared_by_members = set_of(SHARED_BY_MEMBERS);
    shared_by_members.extend(not_restored.keys().cloned());
    SettingRules {
        shared_by_all: set_of(SHARED_BY_ALL),
        shared_by_members,
        not_restored,
        assigned: set_of(ASSIGNED),
    }
}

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
        setting_rules: setting_rules(),
    })
}
