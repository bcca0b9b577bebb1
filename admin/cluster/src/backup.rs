//! `cluster backup`. Every member gets the settings, so that backups continue when one of them fails or is removed.

use super::access::{Access, PASSPHRASE};
use super::backups;
use super::machine::{Machine, unchanged};
use super::objects::Member;
use super::passphrase::KnownPassphrase;
use super::site::Site;
use super::ssh::Login;
use rkube_api::release::{self, Release};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_why::object::plain;
use serde_json::Value;
use std::path::PathBuf;

pub const VOLUMES_FLAG: &str = "--backup-volumes";

#[derive(clap::Args, Debug)]
pub struct BackupArgs {
    /// https://HOST/BUCKET/PREFIX for S3-compatible storage, with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION
    /// from this shell; or a directory that all machines have mounted
    #[arg(required_unless_present = "now")]
    location: Option<String>,
    /// File on this computer whose first line is the passphrase; created if it does not exist
    #[arg(long, value_name = "FILE", required_unless_present = "now")]
    passphrase_file: Option<PathBuf>,
    /// Schedule in CronJob syntax, in UTC; defaults to twice a day
    #[arg(long, value_name = "CRON")]
    schedule: Option<String>,
    /// Replace the cluster's passphrase; its earlier backups are then no longer listed, and need the earlier passphrase
    #[arg(long)]
    change_passphrase: bool,
    /// Back up everything to the present location, and change no setting
    #[arg(long, conflicts_with_all = ["location", "passphrase_file", "schedule", "change_passphrase"])]
    now: bool,
}

/// What a member needs to create backups.
pub struct Setup {
    pub access: Access,
    /// Further flags of `rkube server`.
    pub flags: Vec<String>,
}

pub async fn run(ctx: &Context, login: &Login, args: &BackupArgs) -> Result<()> {
    let Some((location, passphrase_file)) =
        args.location.as_ref().zip(args.passphrase_file.as_ref())
    else {
        return backups::create_now(ctx, login).await;
    };
    let access = Access::from_environment(location)?;
    let mut site = Site::open(ctx, login, "").await.map_err(unchanged)?;
    let mut flags = vec![VOLUMES_FLAG.to_owned()];
    if let Some(schedule) = &args.schedule {
        flags.push(format!("--backup-schedule={schedule}"));
    }
    let mut setup = Setup { access, flags };
    let check = async {
        // A later recovery would take the copy's backups for the newest.
        if site.entry.rehearsal().is_some() {
            return Err(Error::msg(
                "this cluster is a rehearsal, which creates no backups; select the original with --context",
            ));
        }
        check_releases(&site)?;
        let members = connect(login, &mut site).await?;
        for member in &members {
            member.run(&setup.install_command(&["--dry-run"])).await?;
        }
        for member in members.iter().filter(|member| site.node(member.name()).is_some()) {
            setup.test_restic(member).await?;
        }
        let known = KnownPassphrase::read(&site, &members).await?;
        setup.access.passphrase = known.choose(ctx, passphrase_file, args.change_passphrase)?;
        for member in &members {
            setup.test(member).await?;
        }
        Ok(members)
    };
    let members = check.await.map_err(unchanged)?;
    for member in &members {
        setup.enable(&mut site, member).await?;
    }
    let entry = &site.entry;
    let check_nodes = entry.command(&["rkubectl", "volume", "check-location"]);
    entry.ssh.show(&check_nodes).await.map_err(|error| match error {
        Error::Exit(_) => error,
        _ => Error::Plain(format!(
            "{error}\nThe new location is in effect. Repair those nodes, or repeat the command with another location."
        )),
    })
}

/// It is the members that reject the location of another cluster.
fn check_releases(site: &Site) -> Result<()> {
    let members = site.members.iter().map(|member| release::Machine {
        name: member.name().into(),
        release: Release::of_version(&member.status.version),
    });
    release::require(Release::V0_4, "checking the owner of a backup location", members)
        .map_err(Error::from)
}

/// Whether its settings enable scheduled backups.
pub fn has_backups(machine: &Machine) -> bool {
    machine.facts.settings["backup-to"].is_string()
}

/// The flags for the times and the number of backups in a member's settings.
pub fn schedule_flags(settings: &Value) -> Vec<String> {
    let keys = ["backup-schedule", "backup-keep", "backup-verify-interval"].into_iter();
    let present = keys.filter(|key| !settings[key].is_null());
    present.map(|key| format!("--{key}={}", plain(&settings[key]))).collect()
}

/// Gives the members that were added, by their names, the backup settings of a healthy member that has some.
pub async fn extend_to(login: &Login, site: &mut Site, added: &[String]) -> Result<()> {
    let enabled = site.backup_members().await?;
    let lacking = added.iter().filter(|name| !enabled.contains(*name));
    let lacking = Vec::from_iter(lacking.map(String::as_str));
    if enabled.is_empty() || lacking.is_empty() {
        return Ok(());
    }
    let Some(source) = enabled.iter().find(|name| site.problem(name).is_none()) else {
        return Err(Error::msg("no member that has the settings of backups is healthy"));
    };
    let sources = site.connect(login, &[source]).await?;
    for member in site.connect(login, &lacking).await? {
        hand_over(site, &sources[0], &member).await?;
    }
    Ok(())
}

/// Gives a member the settings of another one.
pub async fn hand_over(site: &mut Site, from: &Machine, to: &Machine) -> Result<()> {
    let access = Access::of(from).await?;
    let mut setup = Setup { access, flags: schedule_flags(&from.facts.settings) };
    match from.facts.settings["backup-volumes"].as_bool() {
        Some(true) => setup.flags.push(VOLUMES_FLAG.into()),
        Some(false) => setup.flags.push(format!("{VOLUMES_FLAG}=false")),
        None => {}
    }
    // A directory that only `from` has would be created again on `to`, without the backups.
    let location = &setup.access.location;
    if location.starts_with('/') {
        to.run(&["rkube", "backup", "list", "--", location]).await?;
    }
    setup.test(to).await?;
    setup.enable(site, to).await
}

impl Setup {
    fn install_command<'a>(&'a self, options: &[&'a str]) -> Vec<&'a str> {
        let mut command = [&["rkube", "install"], options, &["server"]].concat();
        command.extend([
            "--backup-to",
            &self.access.location,
            "--backup-passphrase-file",
            PASSPHRASE,
        ]);
        command.extend(self.flags.iter().map(String::as_str));
        command
    }

    /// restic rejects some locations that rkube accepts, and may have other credentials.
    async fn test_restic(&self, member: &Machine) -> Result<()> {
        let check = ["rkube", "backup", "check-restic", "--", &self.access.location];
        self.access.run(member, &member.command(&check)).await.map(drop)
    }

    /// Creates a backup.
    pub async fn test(&self, member: &Machine) -> Result<()> {
        let create = member.command(&["rkube", "backup", "create", "--", &self.access.location]);
        let created = self.access.run(member, &create).await?;
        member.ssh.progress(&format!("created {}", created.trim()));
        Ok(())
    }

    /// Restarts a member with these settings, and waits until it is healthy.
    pub async fn enable(&self, site: &mut Site, member: &Machine) -> Result<()> {
        self.access.store(member).await?;
        member.run(&self.install_command(&[])).await?;
        site.wait(|site| site.problem(member.name())).await?;
        let has_volumes = self.flags.iter().any(|flag| flag == VOLUMES_FLAG);
        let volumes = if has_volumes { " and volumes" } else { "" };
        member.ssh.progress(&format!("backs up the cluster's objects{volumes} on schedule"));
        Ok(())
    }
}

/// All members, the leader last, so that it changes once.
pub async fn connect(login: &Login, site: &mut Site) -> Result<Vec<Machine>> {
    site.recheck_problems().await?;
    let mut members = Vec::from_iter(&site.members);
    members.sort_by_key(|member| member.is_leader());
    let names = Vec::from_iter(members.into_iter().map(Member::name));
    for name in &names {
        if let Some(problem) = site.problem(name) {
            return Err(Error::msg(format!(
                "{problem}; this command restarts the members, so all must be healthy. If that machine is permanently \
                 gone, first run `rkubectl cluster remove {name} --lost`"
            )));
        }
    }
    site.connect(login, &names).await
}
