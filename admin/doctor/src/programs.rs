//! Checks the programs that rkube runs, and runs programs for the other checks.

use crate::finding::Finding;
use crate::setup::{Nodes, Setup};
use anyhow::{Result, anyhow};
use rkube_kubelet::Cgroups;
use rkube_kubelet::host::oci_runtime::{self, Choice};
use rkube_net::cni;
use rkube_process::programs::{self, Version, parse_version};
use std::path::{Path, PathBuf};

pub const SUBJECT: &str = "programs";
pub const OCI_RUNTIME: &str = "OCI runtime";
/// The programs whose versions are checked, with the oldest supported release.
const MIN_VERSIONS: [(&str, Version); 3] =
    [("containerd", (1, 6)), ("runc", (1, 0)), ("nft", (1, 0))];
/// A rule of the kind that Services and host ports need, which nft 0.9 rejects.
const NFT_TRIAL: &str = "table ip rkube-trial { \
    map m { type ipv4_addr . inet_service : ipv4_addr . inet_service; }; \
    chain c { dnat ip to ip daddr . tcp dport map @m; }; }";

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
    if present.iter().any(|(program, _)| *program == "nft") {
        findings.extend(judge_nft(run(setup, "nft", &["--check", NFT_TRIAL]).await));
    }
    if present.iter().any(|(program, _)| *program == "containerd") {
        findings.push(oci_runtime(setup).await);
    }
    findings
}

fn judge_version(program: &str, min: Version, output: Result<String>) -> Finding {
    let remedy = match program {
        "nft" => rkube_net::command::NFT_REMEDY.into(),
        _ => format!("install {program} {}.{} or later", min.0, min.1),
    };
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

/// Reports an nft that does not understand the trial. Errors of the kernel are left to the kernel's checks.
fn judge_nft(trial: Result<String>) -> Option<Finding> {
    let error = trial
        .err()
        .map(|error| error.to_string())
        .filter(|error| rkube_net::command::is_nft_too_old(error))?;
    let detail = format!("nft rejects rkube's rules: {}", error.lines().next().unwrap_or_default());
    Some(Finding::error(SUBJECT, detail, rkube_net::command::NFT_REMEDY))
}

/// Predicts the default OCI runtime. Only the agent can try a container, because that changes the host's cgroups.
async fn oci_runtime(setup: &Setup) -> Finding {
    let crun = async {
        let file = oci_runtime::find_crun(&setup.path).await?;
        // Rootless nodes see only the controllers that are delegated to them.
        if !setup.is_rootless() && Cgroups::detect()?.is_hybrid_with_v2_controllers() {
            Err(anyhow!("crun rejects hybrid cgroups with a controller in cgroup v2"))
        } else {
            Ok(file)
        }
    };
    let detail = match setup.oci_runtime.choose(crun).await {
        Ok(Choice::Crun(_)) => "crun, if it creates the agent's trial container".into(),
        Ok(Choice::Runc(reason)) => format!("runc, because {reason}"),
        Err(error) => return Finding::from_node_error(OCI_RUNTIME, &error),
    };
    Finding::ok(OCI_RUNTIME, detail)
}

pub fn find(setup: &Setup, program: &str) -> Option<PathBuf> {
    programs::find(&setup.path, program)
}

/// Runs a program, and returns its output or the cause of its failure.
pub async fn run(setup: &Setup, program: &str, args: &[&str]) -> Result<String> {
    programs::run(&setup.path, program, args).await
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

    #[tokio::test]
    async fn nft_must_understand_the_trial() {
        let path = std::env::var_os("PATH").unwrap();
        let check =
            async |rules: &str| judge_nft(programs::run(&path, "nft", &["--check", rules]).await);
        assert!(check(NFT_TRIAL).await.is_none());
        assert!(
            judge_nft(Err(anyhow!("Error: datatype mismatch: expected IPv4 address"))).is_some()
        );
        assert!(judge_nft(Err(anyhow!("Error: Operation not permitted"))).is_none());
    }
}
