//! Checks whether this machine can run rkube. `rkube doctor` prints all findings; `rkube up` and `rkube install` run the
//! same checks and stop at an error.
//!
//! A check tries the operation where it can, in a namespace that disappears afterwards, instead of inferring the result
//! from versions. No check starts a thread, because rootless `rkube up` has to be single-threaded afterwards.

pub mod cgroups;
mod clock;
mod disk;
mod finding;
mod firewall;
mod kernel;
mod ports;
mod privileges;
mod programs;
pub mod subordinate;

pub use finding::{Finding, Report, Severity};

use nix::unistd::geteuid;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// What is going to run on this machine.
pub struct Setup {
    pub nodes: Nodes,
    pub data_dir: PathBuf,
    /// The TCP addresses to listen on, each with the flag that changes its port.
    pub ports: Vec<(SocketAddr, &'static str)>,
    /// Whether a port may be in use by rkube, because this setup may be running already.
    pub may_be_running: bool,
    /// The `PATH` in which rkube will look for programs.
    pub path: OsString,
}

/// The nodes that are going to run on this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nodes {
    /// Only a control plane runs.
    None,
    /// The nodes of `rkube up --simulate`.
    Simulated,
    /// The machine itself is a node.
    Host { has_external_runtime: bool },
    /// The nodes of `rkube up`, each in its own namespaces.
    Namespaces { has_registry: bool },
}

impl Setup {
    /// A setup with this process's `PATH`. For a user other than root, the directories of system programs are added.
    pub fn new(nodes: Nodes, data_dir: &Path, ports: Vec<(SocketAddr, &'static str)>) -> Self {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let path = if geteuid().is_root() { path } else { programs::with_system_dirs(&path) };
        Setup { nodes, data_dir: data_dir.to_owned(), ports, may_be_running: false, path }
    }

    fn runs_containers(&self) -> bool {
        matches!(self.nodes, Nodes::Host { .. } | Nodes::Namespaces { .. })
    }

    /// Whether the nodes will run in a user namespace.
    pub fn is_rootless(&self) -> bool {
        matches!(self.nodes, Nodes::Namespaces { .. }) && !geteuid().is_root()
    }
}

/// Runs all checks that apply to `setup`.
pub async fn examine(setup: &Setup) -> Report {
    let (programs, host, clock) =
        tokio::join!(programs::check(setup), examine_for_containers(setup), clock::check(setup));
    let mut findings = host;
    findings.extend(programs);
    findings
        .extend(setup.ports.iter().map(|&(at, flag)| ports::check(at, flag, setup.may_be_running)));
    findings.push(clock);
    findings.extend(disk::check(setup));
    Report(findings)
}

/// Runs only the checks of the installed programs, which do not depend on the running kernel.
pub async fn examine_programs(setup: &Setup) -> Report {
    Report(programs::check(setup).await)
}

async fn examine_for_containers(setup: &Setup) -> Vec<Finding> {
    if !setup.runs_containers() {
        return Vec::new();
    }
    let mut findings = vec![kernel::version(setup)];
    let privileges = privileges::check(setup).await;
    let is_privileged = privileges.severity != Severity::Error;
    findings.extend([Some(privileges), subordinate::check(setup)].into_iter().flatten());
    // Without the privileges, these checks would fail too, with misleading remedies.
    if is_privileged || setup.is_rootless() {
        findings.push(cgroups::check(setup));
    }
    if is_privileged {
        let (features, firewall) = tokio::join!(kernel::features(setup), firewall::check(setup));
        findings.extend(features.into_iter().chain(firewall));
    }
    findings.extend(kernel::inotify());
    findings
}
