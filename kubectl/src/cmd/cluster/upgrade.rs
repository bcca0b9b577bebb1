//! `cluster upgrade`.

use super::machine::{Machine, Role, all, unchanged};
use super::package::{self, Packages, Staged};
use super::site::Site;
use super::ssh::Login;
use futures::future::join_all;
use rkube_kubectl_core::context::Context;
use rkube_kubectl_core::error::{Error, Result};

#[derive(clap::Args, Debug)]
pub struct UpgradeArgs {
    #[command(flatten)]
    packages: Packages,
    /// Also reinstall and restart the machines that run the package's version
    #[arg(long)]
    force: bool,
}

fn trouble(site: &Site) -> Option<String> {
    site.names().into_iter().find_map(|name| site.trouble(name))
}

fn release(version: &str) -> Vec<u32> {
    version.split(['.', '+', '-']).take(3).filter_map(|number| number.parse().ok()).collect()
}

pub async fn run(ctx: &Context, login: &Login, args: &UpgradeArgs) -> Result<()> {
    super::show_context(ctx).await?;
    let mut site = Site::open(ctx, login, "").await.map_err(unchanged)?;
    let machines = connect(login, &site).await.map_err(unchanged)?;
    let upgrade = async {
        let staged =
            all(join_all(machines.iter().map(|machine| check(&site, machine, &args.packages)))
                .await);
        let staged = staged.map_err(unchanged)?;
        if staged.iter().any(|other| other.version != staged[0].version) {
            return Err(unchanged(Error::msg("the packages have different versions")));
        }
        for (machine, staged) in machines.iter().zip(&staged) {
            let is_current =
                |site: &Site| site.version(&machine.name).as_ref() == Some(&staged.version);
            if args.force || !is_current(&site) {
                staged.install(machine).await?;
                machine.ssh.say("restarting");
                machine.ssh.run(&format!("{} upgrade", staged.program())).await?;
                let old = |site: &Site| {
                    (!is_current(site)).then(|| format!("{} runs another version", machine.name))
                };
                site.wait(|site| trouble(site).or_else(|| old(site))).await?;
            }
            machine.ssh.say(&format!("runs {}", staged.version));
        }
        Ok(())
    };
    let result = upgrade.await;
    package::clean(&machines).await;
    result
}

/// Returns the followers, the leader and then the agents, so that the leader changes once.
async fn connect(login: &Login, site: &Site) -> Result<Vec<Machine>> {
    if let Some(trouble) = trouble(site) {
        return Err(Error::msg(format!("{trouble}; an upgrade needs a healthy cluster")));
    }
    let mut names = Vec::from_iter(site.names());
    names.sort_by_key(|name| {
        site.member(name).map_or(2, |member| u8::from(member["status"]["role"] == "leader"))
    });
    site.connect(login, &names).await
}

/// Lets the new version check the machine and its settings.
async fn check(site: &Site, machine: &Machine, packages: &Packages) -> Result<Staged> {
    let role = machine
        .role()
        .map(Role::name)
        .ok_or_else(|| machine.ssh.error("rkube is not installed as a service"))?;
    let staged = packages.stage(machine).await?;
    let running = site.version(&machine.name).unwrap_or_default();
    if release(&staged.version) < release(&running) {
        return Err(machine.ssh.error(&format!(
            "it runs the later version {running}; docs/upgrade.md describes a rollback"
        )));
    }
    let skip = if staged.has_dependencies() { "--skip-programs" } else { "" };
    machine
        .ssh
        .run(&format!("{} install --dry-run {skip} {role}", staged.unpacked()))
        .await
        .map(|_| staged)
}
