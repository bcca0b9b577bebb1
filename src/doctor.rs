//! `rkube doctor`: prints the result of every check.

use crate::cli::{DoctorArgs, Purpose, service_config};
use anyhow::{Result, ensure};
use rkube_doctor::{Finding, Nodes, Setup, Severity};
use rkube_install::args::Role;
use rkube_node::host::Unmet;
use std::net::Ipv4Addr;
use std::path::Path;

/// Fails if a check finds an error.
pub async fn run(args: &DoctorArgs) -> Result<()> {
    let (what, setup) = setup(args)?;
    println!("Checking this machine for {what}:\n");
    let mut report = rkube_doctor::examine(&setup).await;
    if matches!(setup.nodes, Nodes::Host { .. }) {
        report.0.extend(examine_node(&setup.data_dir).await?);
    }
    report.0.iter().for_each(|finding| println!("{finding}"));
    let [errors, warnings] = [Severity::Error, Severity::Warning].map(|s| report.of(s).count());
    println!("\nErrors: {errors}. Warnings: {warnings}.");
    ensure!(errors == 0, "{what} cannot run on this machine");
    Ok(())
}

/// The requirements of a node that has run on this machine.
async fn examine_node(data_dir: &Path) -> Result<Vec<Finding>> {
    let Some(unmet) = rkube_node::host::examine(data_dir).await? else { return Ok(Vec::new()) };
    if unmet.is_empty() {
        return Ok(vec![Finding::ok(
            "node",
            "the host meets the requirements that the node keeps checking",
        )]);
    }
    let finding = |unmet: &Unmet| {
        let finding = Finding::from_node_error(unmet.subject, &unmet.error);
        if !unmet.is_repairable {
            return finding;
        }
        let remedy =
            format!("a running node repairs this within seconds; otherwise {}", finding.remedy);
        Finding { severity: Severity::Warning, remedy, ..finding }
    };
    Ok(unmet.iter().map(finding).collect())
}

fn setup(args: &DoctorArgs) -> Result<(&'static str, Setup)> {
    let dir = &args.data.data_dir;
    let up = |nodes| {
        let ports = vec![((Ipv4Addr::UNSPECIFIED, 6443).into(), "--secure-port")];
        Setup { may_be_running: true, ..Setup::new(nodes, dir, ports) }
    };
    let service = |role, flags: &[&str]| -> Result<Setup> {
        let flags = Vec::from_iter(flags.iter().map(ToString::to_string));
        let service = service_config::parse(role, "", &flags)?;
        Ok(Setup { data_dir: dir.clone(), ..service.setup(true) })
    };
    if args.purpose.is_none()
        && let Some(setup) = rkube_install::installed_setup(service_config::parse)?
    {
        return Ok(("the installed service", setup));
    }
    // The nodes of `rkube up` have directories of their own.
    let of_directory = match ["agent", "server"].map(|name| dir.join(name).exists()) {
        [true, true] => Purpose::Server,
        [true, false] => Purpose::Agent,
        [false, _] => Purpose::Up,
    };
    Ok(match args.purpose.unwrap_or(of_directory) {
        Purpose::Up => ("`rkube up`", up(Nodes::Namespaces { has_registry: false })),
        Purpose::Simulate => ("`rkube up --simulate`", up(Nodes::Simulated)),
        Purpose::Server => ("`rkube server`", service(Role::Server, &[])?),
        // The checks do not contact the server.
        Purpose::Agent => ("`rkube agent`", service(Role::Agent, &["--server=unused"])?),
    })
}
