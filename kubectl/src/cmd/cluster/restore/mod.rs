//! `cluster restore`: creates a cluster from the backups of a lost one.
//!
//! The objects are restored on the first machine, without the former nodes. The other machines join it. A taint keeps new
//! pods waiting until then and until the images are loaded, so that they spread as before. The volumes follow, and last the
//! cluster starts its own backups.
//!
//! A repeated command recognizes its machines by their [`RestoreRecord`]. It never replaces data that is present.

mod data;
mod machines;
mod report;
mod settings;

use super::access::Access;
use super::backup::{self, Setup, VOLUMES_FLAG};
use super::facts;
use super::join::{self, CreateArgs, Joiner};
use super::machine::{Machine, collect_results, unchanged};
use super::package::Staged;
use super::passphrase;
use super::site::Site;
use super::ssh::Login;
use crate::cmd::user::random;
use report::Report;
use rkube_api::object::{list, name};
use rkube_kubectl_core::context::Context;
use rkube_kubectl_core::error::{Error, Result};
use rkube_wire::backups::{Description, RESTORING_TAINT, passphrase_in};
use rkube_wire::machine::{RestoreRecord, SettingRules};
use rkube_wire::volumes::settings::Key;
use std::path::PathBuf;

const REHEARSAL_NOTICE: &str = "The applications and CronJobs of a rehearsal run as in the original. They can send mail, and \
    reach the same external databases and NFS servers, unless a firewall prevents that.";

#[derive(clap::Args, Debug)]
pub struct RestoreArgs {
    /// https://HOST/BUCKET/PREFIX for S3-compatible storage, with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION
    /// from this shell; or a directory that all machines have mounted
    location: String,
    /// File on this computer whose first line is the passphrase of the backups
    #[arg(long, value_name = "FILE")]
    passphrase_file: PathBuf,
    /// Name of the backup of the objects, as `rkube backup list` prints it; defaults to the newest. Volumes always get their
    /// newest backup
    #[arg(long, value_name = "BACKUP")]
    from: Option<String>,
    /// Create a copy beside the original, which writes nothing to the location, orders no certificate and sends no
    /// notification
    #[arg(long)]
    rehearse: bool,
    #[command(flatten)]
    cluster: CreateArgs,
}

struct Restore<'a> {
    ctx: &'a Context,
    login: &'a Login,
    args: &'a RestoreArgs,
    access: Access,
}

pub async fn run(ctx: &Context, login: &Login, args: &RestoreArgs) -> Result<()> {
    let restore = Restore { ctx, login, args, access: args.access()? };
    let (mut site, record) = restore.start_cluster().await?;
    let mut report = Report::new(&record, &site.entry.facts.setting_rules, args.cluster.flags());
    restore.fill_cluster(&mut site, &record, &mut report).await.map_err(incomplete)?;
    report.finish(ctx)
}

fn incomplete(error: Error) -> Error {
    Error::Plain(format!(
        "{error}\nThe restore is incomplete. The same command continues it, or starts it again once `rkube uninstall` has \
         run on all machines."
    ))
}

/// The last part of a path or URL.
fn file_name(backup: &str) -> &str {
    backup.rsplit('/').next().unwrap_or(backup)
}

impl RestoreArgs {
    fn access(&self) -> Result<Access> {
        if self.cluster.flags().iter().any(|flag| flag.starts_with("--backup-")) {
            return Err(Error::msg(
                "this command sets the flags for backups itself; change them afterwards with `rkubectl cluster backup`",
            ));
        }
        let mut access = Access::from_environment(&self.location)?;
        let text = passphrase::read_file(&self.passphrase_file)?;
        access.passphrase = passphrase_in(&text).into();
        Ok(access)
    }
}

impl Restore<'_> {
    /// Returns once all machines have joined.
    async fn start_cluster(&self) -> Result<(Site, RestoreRecord)> {
        let Restore { ctx, login, args, .. } = *self;
        let check = async {
            let mut joiners = args.cluster.connect(login).await?;
            let begun = machines::begun_restore(&joiners, args)?;
            let mut site = join::responding_site(login, &joiners[0].machine).await?;
            if let Some(site) = &mut site {
                joiners = join::remaining(site, joiners).await?;
            }
            Ok((joiners, begun, site))
        };
        let (mut joiners, begun, site) = check.await.map_err(unchanged)?;
        let packages = join::upload(&joiners, args.cluster.packages(), site.as_ref()).await?;

        let is_new = begun.is_none();
        let check = async {
            let backups = self.list_backups(&joiners, &packages).await?;
            let record = match begun {
                Some(record) => record,
                None => self.new_record(&joiners[0].machine, &packages[0], &backups).await?,
            };
            machines::check_data(&joiners, &record).await?;
            let first = match &site {
                Some(site) => &site.entry,
                None => &joiners[0].machine,
            };
            // A name that is taken must fail now, before anything is changed.
            self.context_name(first, &record)?;
            let rules = setting_rules(&joiners, &packages).await?;
            Ok((record, rules))
        };
        let (mut record, rules) = match check.await {
            Ok(checked) => checked,
            Err(error) => return Err(join::abandon(&joiners, error).await),
        };
        let verb = if is_new { "Restoring" } else { "Continuing to restore" };
        ctx.io.line(format!("{verb} {}.", record.backup));
        if record.is_rehearsal {
            ctx.io.line(REHEARSAL_NOTICE);
        }
        for (joiner, rules) in joiners.iter_mut().zip(&rules) {
            let flags = settings::flags(
                &record.description.settings,
                rules,
                joiner.role,
                args.cluster.flags(),
            );
            joiner.flags.extend(flags);
        }

        let staged = join::prepare(joiners, packages, site.as_ref()).await?;
        for (joiner, _) in &staged {
            machines::drop_former_backup_settings(&joiner.machine).await?;
        }
        if is_new {
            self.restore_objects(&staged, &mut record).await?;
        }
        let site = join::start_all(ctx, login, site, staged).await.map_err(incomplete)?;
        Ok((site, record))
    }

    /// The first machine's list, the newest last. The others must be able to read the location too.
    async fn list_backups(&self, joiners: &[Joiner], packages: &[Staged]) -> Result<Vec<String>> {
        let list = async |(Joiner { machine, .. }, package): (&Joiner, &Staged)| {
            let command = ["rkube", "backup", "list", "--", &self.access.location];
            self.access.run(machine, &machine.command_in(&package.unpacked_dir(), &command)).await
        };
        let lists = collect_results(
            futures::future::join_all(joiners.iter().zip(packages).map(list)).await,
        )?;
        // No machine is left if an earlier command has joined them all.
        let Some(first_list) = lists.first() else { return Ok(Vec::new()) };
        Ok(first_list.lines().map(String::from).collect())
    }

    /// Selects and verifies the backup. An older one is never taken in place of one that fails to open.
    async fn new_record(
        &self,
        first: &Machine,
        package: &Staged,
        backups: &[String],
    ) -> Result<RestoreRecord> {
        let requested = self.args.from.as_deref().map(file_name);
        let position = backups
            .iter()
            .rposition(|backup| requested.is_none_or(|requested| file_name(backup) == requested));
        let Some(position) = position else {
            let names = Vec::from_iter(backups.iter().map(|backup| file_name(backup)));
            return Err(Error::msg(format!(
                "the location has no such backup, but:\n  {}",
                names.join("\n  ")
            )));
        };
        let backup = &backups[position];
        let describe = first
            .command_in(&package.unpacked_dir(), &["rkube", "backup", "describe", "--", backup]);
        let output = self.access.run(first, &describe).await.map_err(|error| {
            match backups[..position].last() {
                Some(earlier) => Error::Plain(format!(
                    "{error}\n--from {} selects the backup before it.",
                    file_name(earlier)
                )),
                None => error,
            }
        })?;
        let description: Description = first.parse(&output)?;
        Ok(RestoreRecord {
            id: random::<8>()?,
            backup: backup.clone(),
            is_rehearsal: self.args.rehearse,
            description,
            omissions: Vec::new(),
        })
    }

    fn context_name(&self, first: &Machine, record: &RestoreRecord) -> Result<String> {
        let context = &self.args.cluster.context;
        context.name_for_cluster(
            self.ctx,
            first,
            &record.description.authority,
            record.is_rehearsal,
        )
    }

    async fn restore_objects(
        &self,
        staged: &[(Joiner, Staged)],
        record: &mut RestoreRecord,
    ) -> Result<()> {
        let (first, package) = &staged[0];
        let machine = &first.machine;
        // The record comes first: after an interruption, it shows that the data directory belongs to this restore.
        machine.write_restore_record(record).await?;
        first.set_former_member_aside().await?;
        machine.ssh.progress("restoring the objects");
        let mut nodes = Vec::new();
        for (joiner, _) in staged {
            if joiner.has_node() {
                nodes.push(joiner.machine.name());
            }
        }
        let machines_flag = format!("--machines={}", nodes.join(","));
        let mut command = vec!["rkube", "backup", "restore", "--json", &machines_flag];
        if record.is_rehearsal {
            command.push("--rehearse");
        }
        command.extend(["--", &record.backup]);
        let script = machine.command_in(&package.unpacked_dir(), &command);
        let output = self.access.run(machine, &script).await?;
        record.omissions = machine.parse(&output)?;
        machine.write_restore_record(record).await
    }

    async fn fill_cluster(
        &self,
        site: &mut Site,
        record: &RestoreRecord,
        report: &mut Report,
    ) -> Result<()> {
        let name = self.context_name(&site.entry, record)?;
        self.args.cluster.context.select(self.ctx, site, &name).await?;
        let has_all_images = data::restore_images(site, &self.access, report).await?;
        admit_pods(site).await?;
        data::restore_volumes(site, record, report).await?;
        if record.is_rehearsal {
            return Ok(());
        }
        if let Err(error) = self.enable_backups(site, record, has_all_images, report).await {
            report.failed("the schedule of backups", error.unprefixed());
        }
        Ok(())
    }

    async fn enable_backups(
        &self,
        site: &mut Site,
        record: &RestoreRecord,
        has_all_images: bool,
        report: &mut Report,
    ) -> Result<()> {
        let flags = backup::schedule_flags(&record.description.settings);
        let mut setup = Setup { access: self.access.clone(), flags };
        match site.volume_backups().await? {
            Some(volumes) if volumes.key == Key::of(&self.access.passphrase) => {
                setup.flags.push(VOLUMES_FLAG.into())
            }
            Some(_) => report.failed(
                "the schedule of volume backups",
                "they have another passphrase; name it to `rkubectl cluster backup`",
            ),
            None => {}
        }
        let members_with_backups = site.backup_members().await?;
        for member in backup::connect(self.login, site).await? {
            // The test would fail for a missing image, which must not prevent the backups of everything else.
            if has_all_images {
                setup.test(&member).await?;
            }
            let is_enabled =
                backup::has_backups(&member) && members_with_backups.contains(member.name());
            if !is_enabled {
                setup.enable(site, &member).await?;
            }
        }
        let what = format!("the schedule of backups to {}", self.access.location);
        if has_all_images {
            report.restored(what);
        } else {
            report.failed(what, "it is enabled, but cannot be tested while an image is missing");
        }
        Ok(())
    }
}

/// The rules of the version that each machine is about to run. It may have no rkube yet, or another version.
async fn setting_rules(joiners: &[Joiner], packages: &[Staged]) -> Result<Vec<SettingRules>> {
    let mut rules = Vec::new();
    for (joiner, package) in joiners.iter().zip(packages) {
        rules.push(facts::setting_rules(&joiner.machine.ssh, &package.unpacked_dir()).await?);
    }
    Ok(rules)
}

/// Removes the taint from all nodes.
async fn admit_pods(site: &mut Site) -> Result<()> {
    site.refresh().await?;
    let has_taint = |node: &&serde_json::Value| {
        list(&node["spec"]["taints"]).iter().any(|taint| taint["key"] == RESTORING_TAINT)
    };
    let tainted = Vec::from_iter(site.nodes.iter().filter(has_taint).map(name));
    if tainted.is_empty() {
        return Ok(());
    }
    let removal = format!("{RESTORING_TAINT}-");
    let mut command = vec!["rkubectl", "taint", "nodes"];
    command.extend(tainted);
    command.push(&removal);
    site.entry.run(&command).await.map(drop)
}
