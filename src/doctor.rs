//! `rkube doctor`: prints the result of every check.

use crate::cli::{DoctorArgs, Purpose, service_config};
use anyhow::{Result, ensure};
use rkube_doctor::{Nodes, Setup, Severity};
use rkube_install::args::Role;
use std::net::Ipv4Addr;

/// Fails if a check finds an error.
pub async fn run(args: &DoctorArgs) -> Result<()> {
    let (what, setup) = setup(args)?;
    println!("Checking this machine for {what}:\n");
    let report = rkube_doctor::examine(&setup).await;
    report.0.iter().for_each(|finding| println!("{finding}"));
    let [errors, warnings] = [Severity::Error, Severity::Warning].map(|s| report.of(s).count());
    println!("\nErrors: {errors}. Warnings: {warnings}.");
    ensure!(errors == 0, "{what} cannot run on this machine");
    Ok(())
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
    Ok(match args.purpose.unwrap_or(Purpose::Up) {
        Purpose::Up => ("`rkube up`", up(Nodes::Namespaces { has_registry: false })),
        Purpose::Simulate => ("`rkube up --simulate`", up(Nodes::Simulated)),
        Purpose::Server => ("`rkube server`", service(Role::Server, &[])?),
        // The checks do not contact the server.
        Purpose::Agent => ("`rkube agent`", service(Role::Agent, &["--server=unused"])?),
    })
}
