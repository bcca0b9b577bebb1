//! `cluster restore`: creates a cluster from the backups of a lost one.
//!
//! The objects are restored on the first machine, without the former nodes. The other machines join it. A taint keeps new
//! pods waiting until then and until the images are loaded, so that they spread as before. The volumes follow, and last the
//! cluster starts its own backups.
//!
//! A repeated command recognizes its machines by their [`RestoreRecord`]. It never replaces data that is present.

pub mod data;
mod machines;
pub mod report;
mod selection;
mod settings;
mod silence;

use super::access::Access;
use super::backup::{self, Setup, VOLUMES_FLAG};
use super::facts;
use super::join::{self, CreateArgs, Joiner};
use super::machine::{Machine, collect_results, unchanged};
use super::package::Staged;
use super::passphrase;
use super::site::Site;
use super::ssh::Login;
use super::workloads;
use report::Report;
use rkube_api::object::{list, name};
use rkube_api::release::{self, Release};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::values::random_hex;
use rkube_wire::backups::{
    Changes, Description, ListedBackup, RESTORING_TAINT, cluster_with_nodes, passphrase_in,
};
use rkube_wire::machine::{RestoreRecord, SettingRules};
use rkube_wire::rehearsal::Permits;
use rkube_wire::volumes::settings::Key;
use selection::Undecided;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub struct RestoreArgs {
    /// https://HOST/BUCKET/PREFIX for S3-compatible storage, with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION
    /// from this shell; or a directory that all machines have mounted
    location: String,
    /// File on this computer whose first line is the passphrase of the backups
    #[arg(long, value_name = "FILE")]
    passphrase_file: PathBuf,
    /// Name of the backup of the objects, as `rkube backup list` prints it; defaults to the newest, unless the location
    /// has several clusters. Volumes always get their newest backup
    #[arg(long, value_name = "BACKUP")]
    from: Option<String>,
    /// Create a copy beside the original. Its pods reach nothing outside the cluster, and its CronJobs are suspended. It
    /// writes nothing to the location, orders no certificate and sends no notification
    #[arg(long)]
    rehearse: bool,
    /// Let the pods of a rehearsal connect to addresses outside the cluster
    #[arg(long, requires = "rehearse")]
    allow_egress: bool,
    /// Let the CronJobs of a rehearsal run at their next times
    #[arg(long, requires = "rehearse")]
    allow_schedules: bool,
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
    let member = site.entry.ssh.destination.clone();
    let work = async {
        restore.fill_cluster(&mut site, &record, &mut report).await?;
        workloads::report_unready(&site, &mut report).await
    };
    // A rehearsal has no targets of notifications.
    let result =
        if record.is_rehearsal { work.await } else { silence::during(login, &member, work).await };
    result.map_err(incomplete)?;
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
    fn permits(&self) -> Permits {
        Permits { egress: self.allow_egress, schedules: self.allow_schedules }
    }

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
            check_releases(&joiners, &packages)?;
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
        let Description { cluster, nodes, .. } = &record.description;
        let cluster = cluster_with_nodes(cluster, nodes);
        ctx.io.line(format!("{verb} {cluster}, from {}.", record.backup));
        for (joiner, rules) in joiners.iter_mut().zip(&rules) {
            let flags = settings::flags(
                &record.description.settings,
                rules,
                joiner.role,
                args.cluster.flags(),
            );
            joiner.flags.extend(flags);
        }

        let staged = join::prepare(login, joiners, packages, site.as_ref()).await?;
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
    async fn list_backups(
        &self,
        joiners: &[Joiner],
        packages: &[Staged],
    ) -> Result<Vec<ListedBackup>> {
        let list = async |(Joiner { machine, .. }, package): (&Joiner, &Staged)| {
            let command = ["rkube", "backup", "list", "--json", "--", &self.access.location];
            self.access.run(machine, &machine.command_in(&package.unpacked_dir(), &command)).await
        };
        let lists = collect_results(
            futures::future::join_all(joiners.iter().zip(packages).map(list)).await,
        )?;
        // No machine is left if an earlier command has joined them all.
        let Some(first_list) = lists.first() else { return Ok(Vec::new()) };
        joiners[0].machine.parse(first_list)
    }

    /// Selects and verifies the backup. An older one is never taken in place of one that fails to open.
    async fn new_record(
        &self,
        first: &Machine,
        package: &Staged,
        backups: &[ListedBackup],
    ) -> Result<RestoreRecord> {
        let position = match selection::select(backups, self.args.from.as_deref()) {
            Ok(position) => position,
            Err(undecided) => return Err(self.explain(first, package, backups, undecided).await),
        };
        let backup = &backups[position];
        for future in backups.iter().filter(|backup| backup.is_in_future) {
            let effect = if future == backup { "may be older than others" } else { "is skipped" };
            let name = file_name(&future.path);
            self.ctx.io.warn(&format!("{name} is dated in the future, and {effect}"));
        }
        let description = self.describe(first, package, backup).await.map_err(|error| {
            match backups[..position].iter().rfind(|earlier| !earlier.is_in_future) {
                Some(earlier) => Error::Plain(format!(
                    "{error}\nIt may also belong to another cluster. --from {} selects the backup before it.",
                    file_name(&earlier.path)
                )),
                None => error,
            }
        })?;
        Ok(RestoreRecord {
            id: random_hex::<8>(),
            backup: backup.path.clone(),
            is_rehearsal: self.args.rehearse,
            permits: self.args.permits(),
            description,
            changes: Changes::default(),
        })
    }

    async fn describe(
        &self,
        first: &Machine,
        package: &Staged,
        backup: &ListedBackup,
    ) -> Result<Description> {
        let command = ["rkube", "backup", "describe", "--", &backup.path];
        let script = first.command_in(&package.unpacked_dir(), &command);
        first.parse(&self.access.run(first, &script).await?)
    }

    /// The error that lists what the user can choose from.
    async fn explain(
        &self,
        first: &Machine,
        package: &Staged,
        backups: &[ListedBackup],
        undecided: Undecided<'_>,
    ) -> Error {
        let mut choices =
            Vec::from_iter(backups.iter().map(|backup| file_name(&backup.path).to_owned()));
        let problem = match undecided {
            Undecided::Missing => "the location has no such backup, but",
            Undecided::AllInFuture => {
                "all backups are dated in the future; correct the first machine's clock, or select one with --from"
            }
            Undecided::SeveralClusters(newest) => {
                choices.clear();
                for backup in newest {
                    let owner = match self.describe(first, package, backup).await {
                        Ok(Description { cluster, nodes, .. }) => {
                            cluster_with_nodes(&cluster, &nodes)
                        }
                        Err(_) => "failed to open it with this passphrase".into(),
                    };
                    choices.push(format!("--from {} ({owner})", file_name(&backup.path)));
                }
                "the location has the backups of several clusters; select the newest of one"
            }
        };
        Error::msg(format!("{problem}:\n  {}", choices.join("\n  ")))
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
        // The record has the user's choice of the cluster and the date.
        let cluster_flag = format!("--cluster={}", record.description.cluster);
        let mut command =
            vec!["rkube", "backup", "restore", "--json", &machines_flag, &cluster_flag];
        for (flag, is_set) in [
            ("--allow-future-date", self.args.from.is_some()),
            ("--rehearse", record.is_rehearsal),
            ("--allow-egress", record.permits.egress),
            ("--allow-schedules", record.permits.schedules),
        ] {
            if is_set {
                command.push(flag);
            }
        }
        command.extend(["--", &record.backup]);
        let script = machine.command_in(&package.unpacked_dir(), &command);
        let output = self.access.run(machine, &script).await?;
        record.changes = machine.parse(&output)?;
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
        data::restore_volumes(site, report).await?;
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

/// The packages select the backup, hold its Jobs and isolate a rehearsal.
fn check_releases(joiners: &[Joiner], packages: &[Staged]) -> Result<()> {
    let machines = joiners.iter().zip(packages).map(|(joiner, package)| release::Machine {
        name: format!("the package for {}", joiner.machine.name()),
        release: Release::of_version(&package.version),
    });
    release::require(Release::V0_4, "restoring a cluster", machines).map_err(Error::from)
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
