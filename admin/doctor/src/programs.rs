//! Checks the programs that rkube runs, and runs programs for the other checks.

use crate::finding::Finding;
use crate::setup::{Nodes, Setup};
use rkube_net::cni;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

const SUBJECT: &str = "programs";
const RUN_TIMEOUT: Duration = Duration::from_secs(30);
/// The programs whose versions are checked, with the oldest supported release.
const MIN_VERSIONS: [(&str, Version); 3] =
    [("containerd", (1, 6)), ("runc", (1, 0)), ("nft", (0, 9))];

/// A major and a minor version.
pub type Version = (u32, u32);

/// The required programs, each with its Debian package.
fn required(setup: &Setup) -> Vec<(&'static str, &'static str)> {
    let runtime = [("containerd", "containerd"), ("ctr", "containerd"), ("runc", "runc")];
    let network = [("ip", "iproute2"), ("nft", "nftables")];
    let mut all = Vec::new();
    match setup.nodes {
        Nodes::None => {}
        Nodes::Simulated => all.push(("setpriv", "util-linux")),
        Nodes::Host { has_external_runtime: true } => all.extend(network),
        Nodes::Host { .. } => all.extend(runtime.into_iter().chain(network)),
        Nodes::Namespaces { has_registry } => {
            all.extend(runtime.into_iter().chain(network).chain([("iptables", "iptables")]));
            all.extend(["unshare", "nsenter", "setpriv"].map(|program| (program, "util-linux")));
            if has_registry {
                all.extend([("docker-registry", "docker-registry"), ("skopeo", "skopeo")]);
            }
        }
    }
    if setup.is_rootless() {
        all.extend(["newuidmap", "newgidmap"].map(|program| (program, "uidmap")));
        all.push(("slirp4netns", "slirp4netns"));
    }
    all
}

pub async fn check(setup: &Setup) -> Vec<Finding> {
    let (present, missing): (Vec<_>, Vec<_>) =
        required(setup).into_iter().partition(|(program, _)| find(setup, program).is_some());
    let (mut names, mut packages): (Vec<&str>, Vec<&str>) = missing.into_iter().unzip();
    let mut findings = Vec::new();
    match cni::plugin_dir() {
        _ if !setup.runs_containers() => {}
        Some(dir) => findings.push(match cni::check_plugins(Path::new(dir), false).await {
            Ok(()) => Finding::ok(SUBJECT, format!("CNI plugins in {dir}")),
            Err(error) => Finding::from_node_error(SUBJECT, &error),
        }),
        None => {
            names.push("the CNI plugins");
            packages.push("containernetworking-plugins");
        }
    }
    packages.dedup();
    if !names.is_empty() {
        let remedy = format!("as root, run `apt-get install --no-remove {}`", packages.join(" "));
        findings.push(Finding::error(SUBJECT, format!("missing: {}", names.join(", ")), remedy));
    }
    let versions = MIN_VERSIONS.iter().filter(|(name, _)| present.iter().any(|(p, _)| p == name));
    let versions = versions.map(async |&(program, min)| {
        judge_version(program, min, run(setup, program, &["--version"]).await)
    });
    findings.extend(futures::future::join_all(versions).await);
    findings
}

fn judge_version(program: &str, min: Version, output: Result<String, String>) -> Finding {
    let remedy = format!("install {program} {}.{} or later", min.0, min.1);
    let output = match output {
        Ok(output) => output,
        Err(error) => return Finding::error(SUBJECT, format!("{program} fails: {error}"), remedy),
    };
    match output.split_whitespace().find_map(|word| Some((word, parse_version(word)?))) {
        Some((word, version)) if version >= min => {
            Finding::ok(SUBJECT, format!("{program} {word}"))
        }
        Some((word, _)) => Finding::error(SUBJECT, format!("{program} {word} is too old"), remedy),
        None => Finding::warning(SUBJECT, format!("{program} reports no version"), remedy),
    }
}

/// Parses the start of a word such as `v1.7.24~ds1` or `6.1.0-18-amd64`.
pub fn parse_version(word: &str) -> Option<Version> {
    let (major, rest) = word.trim_start_matches('v').split_once('.')?;
    let minor = rest.split(|c: char| !c.is_ascii_digit()).next()?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

pub fn find(setup: &Setup, program: &str) -> Option<PathBuf> {
    std::env::split_paths(&setup.path).map(|dir| dir.join(program)).find(|file| file.is_file())
}

/// Runs a program, and returns its output or the cause of its failure.
pub async fn run(setup: &Setup, program: &str, args: &[&str]) -> Result<String, String> {
    let mut command = Command::new(program);
    command.args(args).env("PATH", &setup.path).stdin(Stdio::null()).kill_on_drop(true);
    match tokio::time::timeout(RUN_TIMEOUT, command.output()).await {
        Ok(Ok(output)) if output.status.success() => {
            Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        }
        Ok(Ok(output)) => Err(rkube_process::child::failure(&output)),
        Ok(Err(error)) => Err(format!("failed to run {program}: {error}")),
        Err(_) => Err(format!("{program} timed out")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::Severity;

    #[test]
    fn versions_are_compared_by_number() {
        for (output, severity) in [
            ("containerd github.com/containerd/containerd 1.6.20~ds1 1.6.20", Severity::Ok),
            ("containerd github.com/containerd/containerd/v2 v2.1.4 75cb2b", Severity::Ok),
            ("containerd containerd.io 1.10.0", Severity::Ok),
            ("containerd github.com/containerd/containerd v1.5.9", Severity::Error),
            ("containerd unknown", Severity::Warning),
        ] {
            let finding = judge_version("containerd", (1, 6), Ok(output.into()));
            assert_eq!(finding.severity, severity, "{output}");
        }
    }
}
