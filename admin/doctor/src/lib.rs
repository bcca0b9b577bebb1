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
mod setup;
pub mod subordinate;

pub use finding::{Finding, Report, Severity};
pub use setup::{Nodes, Setup};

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
    // The feature is optional, so its absence is no warning.
    let standby = match rkube_kubelet::storage::local::check_btrfs() {
        Ok(()) => "can store volumes of the class standby".into(),
        Err(error) => format!("cannot store volumes of the class standby: {error}"),
    };
    findings.extend((!setup.is_rootless()).then(|| Finding::ok("btrfs", standby)));
    findings
}

impl Report {
    /// Drops the findings about installed programs.
    pub fn without_programs(mut self) -> Self {
        self.0.retain(|finding| {
            ![programs::SUBJECT, programs::OCI_RUNTIME].contains(&finding.subject)
        });
        self
    }

    /// Whether an error concerns more than the ports and the data directory, which every cluster needs.
    pub fn prevents_containers(&self) -> bool {
        self.of(Severity::Error)
            .any(|error| ![ports::SUBJECT, disk::SUBJECT].contains(&error.subject))
    }
}
