//! `cluster upgrade`.

use super::facts;
use super::machine::{Machine, collect_results, unchanged};
use super::package::{self, Packages, Staged};
use super::site::{Site, show_context};
use super::ssh::Login;
use futures::future::join_all;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};

#[derive(clap::Args, Debug)]
pub struct UpgradeArgs {
    #[command(flatten)]
    packages: Packages,
    /// Also reinstall and restart the machines that run the package's version
    #[arg(long)]
    force: bool,
}

/// The numbers of a version, without its commit, which has no order.
fn release(version: &str) -> Vec<u32> {
    version.split(['.', '+', '-']).take(3).filter_map(|number| number.parse().ok()).collect()
}

pub async fn run(ctx: &Context, login: &Login, args: &UpgradeArgs) -> Result<()> {
    show_context(ctx).await?;
    let mut site = Site::open(ctx, login, "").await.map_err(unchanged)?;
    let machines = connect(login, &mut site).await.map_err(unchanged)?;
    let result = upgrade_all(&mut site, &machines, args).await;
    package::clean(&machines).await;
    result
}

async fn upgrade_all(site: &mut Site, machines: &[Machine], args: &UpgradeArgs) -> Result<()> {
    let checks = machines.iter().map(|machine| check(site, machine, &args.packages));
    let packages = collect_results(join_all(checks).await).map_err(unchanged)?;
    if packages.iter().any(|package| package.version != packages[0].version) {
        return Err(unchanged(Error::msg("the packages have different versions")));
    }
    for (machine, package) in machines.iter().zip(&packages) {
        if args.force || !runs_version_of(site, machine, package) {
            upgrade(site, machine, package).await?;
        }
        machine.ssh.progress(&format!("runs {}", package.version));
    }
    Ok(())
}

fn runs_version_of(site: &Site, machine: &Machine, package: &Staged) -> bool {
    site.version(machine.name()).as_ref() == Some(&package.version)
}

/// Returns once the machine runs the new version, and the whole cluster is healthy again.
async fn upgrade(site: &mut Site, machine: &Machine, package: &Staged) -> Result<()> {
    package.install(machine).await?;
    machine.ssh.progress("restarting");
    machine.ssh.run(&format!("{} upgrade", package.program())).await?;
    let problem = |site: &Site| {
        if let Some(problem) = site.first_problem() {
            return Some(problem);
        }
        let is_upgraded = runs_version_of(site, machine, package);
        (!is_upgraded).then(|| format!("{} runs another version", machine.name()))
    };
    site.wait(problem).await
}

async fn connect(login: &Login, site: &mut Site) -> Result<Vec<Machine>> {
    site.require_health("an upgrade").await?;
    site.connect(login, &site.names_in_order_of_restart()).await
}

/// Lets the new version check the machine and its settings.
async fn check(site: &Site, machine: &Machine, packages: &Packages) -> Result<Staged> {
    let Some(role) = machine.role() else {
        return Err(machine.ssh.error("rkube is not installed as a service"));
    };
    let staged = packages.stage(machine).await?;
    let running = site.version(machine.name()).unwrap_or_default();
    if release(&staged.version) < release(&running) {
        return Err(machine.ssh.error(&format!(
            "it runs the later version {running}; {} describes a rollback",
            rkube_process::manual::page("upgrade.md")
        )));
    }
    facts::check_release(&machine.ssh, &staged.version, &running)?;
    let skip = if staged.has_dependencies() { "--skip-programs" } else { "" };
    let script = format!("{} install --dry-run {skip} {}", staged.unpacked(), role.name());
    machine.ssh.run(&script).await?;
    Ok(staged)
}
