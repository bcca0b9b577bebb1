//! `cluster create` and `cluster add`.

use super::backup;
use super::encryption;
use super::flags::{flag_value, has_flag, inherited};
use super::kubeconfig::{ContextArgs, update_members};
use super::machine::{Machine, collect_results, unchanged, words};
use super::network;
use super::package::{self, Packages, Staged};
use super::site::Site;
use super::ssh::Login;
use futures::future::join_all;
use rkube_api::object::is_node_ready;
use rkube_api::shell::quote;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_wire::backups::FORMER_MEMBER_PREFIX;
use rkube_wire::machine::Role;
use std::collections::BTreeSet;
use std::net::IpAddr;

#[derive(clap::Args, Debug)]
pub struct CreateArgs {
    #[command(flatten)]
    machines: MachineArgs,
    /// Number of machines, from the first, that form the control plane; defaults to 3, or to 1 with fewer machines
    #[arg(long, value_name = "N")]
    members: Option<usize>,
    #[command(flatten)]
    pub context: ContextArgs,
}

#[derive(clap::Args, Debug)]
pub struct AddArgs {
    #[command(flatten)]
    machines: MachineArgs,
    /// Add machines that only run pods, instead of members of the control plane
    #[arg(long)]
    agent: bool,
}

#[derive(clap::Args, Debug)]
struct MachineArgs {
    /// SSH destinations such as ann@a, each optionally followed by =IP, the address at which the others reach it
    #[arg(required = true, value_name = "MACHINE", value_parser = parse_target)]
    targets: Vec<Target>,
    #[command(flatten)]
    packages: Packages,
    /// Flags of `rkube server`, or with --agent of `rkube agent`
    #[arg(last = true, value_name = "FLAGS")]
    flags: Vec<String>,
}

/// A machine as the user names it.
#[derive(Clone, Debug)]
struct Target {
    destination: String,
    /// The address at which the other machines reach it.
    address: Option<IpAddr>,
}

fn parse_target(text: &str) -> Result<Target, std::net::AddrParseError> {
    let Some((destination, address)) = text.split_once('=') else {
        return Ok(Target { destination: text.into(), address: None });
    };
    Ok(Target { destination: destination.into(), address: Some(address.parse()?) })
}

/// A machine that has not joined yet.
pub struct Joiner {
    pub machine: Machine,
    pub role: Role,
    pub flags: Vec<String>,
}

impl CreateArgs {
    pub fn flags(&self) -> &[String] {
        &self.machines.flags
    }

    pub fn packages(&self) -> &Packages {
        &self.machines.packages
    }

    /// The members come first.
    pub async fn connect(&self, login: &Login) -> Result<Vec<Joiner>> {
        let count = self.machines.targets.len();
        let members = self.members.unwrap_or(if count < 3 { 1 } else { 3 });
        if !(1..=count).contains(&members) {
            return Err(Error::msg("--members must be from 1 to the number of machines"));
        }
        let role = |index| {
            if index < members { (Role::Server, self.flags()) } else { (Role::Agent, &[][..]) }
        };
        connect(login, &self.machines, role).await
    }
}

pub async fn create(ctx: &Context, login: &Login, args: &CreateArgs) -> Result<()> {
    let check = async {
        let mut joiners = args.connect(login).await?;
        let first = &joiners[0].machine;
        let name = args.context.name_for(ctx, first)?;
        check_first_has_the_cluster(&joiners)?;
        check_belong_to(first, &joiners)?;
        let mut site = responding_site(login, first).await?;
        if let Some(site) = &mut site {
            check_names_are_free(site, &joiners)?;
            joiners = remaining(site, joiners).await?;
        }
        Ok((name, site, joiners))
    };
    let (name, site, joiners) = check.await.map_err(unchanged)?;
    let packages = upload(&joiners, args.packages(), site.as_ref()).await?;
    let staged = prepare(login, joiners, packages, site.as_ref()).await?;
    let site = start_all(ctx, login, site, staged).await?;
    args.context.select(ctx, &site, &name).await
}

/// An interrupted command may have started the cluster on a machine that is not named first now.
fn check_first_has_the_cluster(joiners: &[Joiner]) -> Result<()> {
    if joiners[0].machine.has_cluster_data() {
        return Ok(());
    }
    for Joiner { machine, .. } in joiners {
        if machine.role() == Some(Role::Server) && machine.has_cluster_data() {
            return Err(machine.ssh.error(
                "it is already a member of a cluster; to add the other machines to that cluster, name it first",
            ));
        }
    }
    Ok(())
}

/// Fails if a machine has the data of another cluster than this member's.
fn check_belong_to(member: &Machine, joiners: &[Joiner]) -> Result<()> {
    let machines = joiners.iter().map(|joiner| &joiner.machine);
    collect_results(machines.map(|machine| machine.check_identity(machine.name(), member)))?;
    Ok(())
}

/// `None` means that the first machine is to be installed, perhaps again. That also follows any failure to reach its API,
/// and is safe: an installation keeps the data directory.
pub async fn responding_site(login: &Login, first: &Machine) -> Result<Option<Site>> {
    if first.role() != Some(Role::Server) {
        return Ok(None);
    }
    let entry = Machine::connect(login, &first.ssh.destination).await?;
    Ok(Site::of(entry).await.ok())
}

/// Without a `site`, the first machine starts one.
pub async fn start_all(
    ctx: &Context,
    login: &Login,
    site: Option<Site>,
    staged: Vec<(Joiner, Staged)>,
) -> Result<Site> {
    let mut staged = staged.into_iter();
    let mut site = match site {
        Some(site) => site,
        None => {
            let (first, package) =
                staged.next().ok_or_else(|| Error::msg("no machine is named"))?;
            first.start(&package, &[], "").await?;
            // The installation has changed the machine's facts.
            let entry = Machine::connect(login, &first.machine.ssh.destination).await?;
            let mut site = Site::of(entry).await?;
            first.settle(&mut site).await?;
            site
        }
    };
    join(ctx, &mut site, staged).await?;
    Ok(site)
}

pub async fn add(ctx: &Context, login: &Login, args: &AddArgs) -> Result<()> {
    let role = if args.agent { Role::Agent } else { Role::Server };
    let check = async {
        let mut site = Site::open(ctx, login, "").await?;
        let joiners = connect(login, &args.machines, |_| (role, &args.machines.flags)).await?;
        check_names_are_free(&site, &joiners)?;
        let names = Vec::from_iter(joiners.iter().map(|joiner| joiner.machine.name().to_owned()));
        let joiners = remaining(&mut site, joiners).await?;
        Ok((names, joiners, site))
    };
    let (names, joiners, mut site) = check.await.map_err(unchanged)?;
    let packages = upload(&joiners, &args.machines.packages, Some(&site)).await?;
    let staged = prepare(login, joiners, packages, Some(&site)).await?;
    join(ctx, &mut site, staged).await?;
    update_members(ctx, &site).await?;
    if role == Role::Agent {
        return Ok(());
    }
    backup::extend_to(login, &mut site, &names).await.map_err(|error| {
        Error::Plain(format!(
            "{error}\nThe machines have joined, but not all of them create backups. The same command tries that again."
        ))
    })
}

/// `role_at` returns the role and the flags for a position in the list.
async fn connect<'a>(
    login: &Login,
    args: &MachineArgs,
    role_at: impl Fn(usize) -> (Role, &'a [String]),
) -> Result<Vec<Joiner>> {
    let destinations = args.targets.iter().map(|target| target.destination.as_str());
    let machines = Machine::connect_all(login, destinations).await?;
    let mut names = BTreeSet::new();
    let mut results = Vec::new();
    for (index, machine) in machines.into_iter().enumerate() {
        let name = machine.name();
        let is_repeated = !names.insert(name.to_owned());
        if is_repeated || name == "localhost" {
            let message = format!(
                "its name, {name}, is not unique; change it with `hostnamectl hostname NAME`"
            );
            results.push(Err(machine.ssh.error(&message)));
            continue;
        }
        let (role, typed) = role_at(index);
        // The name is saved, because the host name may change.
        let mut flags = vec![format!("--node-name={name}")];
        if let Some(address) = args.targets[index].address {
            flags.extend(network::address_flags(role, address));
        }
        flags.extend_from_slice(typed);
        results.push(Ok(Joiner { machine, role, flags }));
    }
    collect_results(results)
}

/// A machine without data must not take the name of an existing node.
fn check_names_are_free(site: &Site, joiners: &[Joiner]) -> Result<()> {
    let mut errors = Vec::new();
    for Joiner { machine, .. } in joiners {
        if machine.has_cluster_data() {
            continue;
        }
        let name = machine.name();
        let Some(node) = site.node(name) else { continue };
        let remedy = if is_node_ready(node) {
            "give this machine another name with `hostnamectl hostname NAME`"
        } else {
            "if this machine replaces it, see `rkubectl cluster remove --lost`"
        };
        errors.push(machine.ssh.error(&format!("the cluster has another node {name}; {remedy}")));
    }
    Error::collect(errors)
}

/// Drops the machines that have joined already, and records how they were reached.
pub async fn remaining(site: &mut Site, joiners: Vec<Joiner>) -> Result<Vec<Joiner>> {
    check_belong_to(&site.entry, &joiners)?;
    for Joiner { machine, .. } in &joiners {
        if machine.has_cluster_data()
            && let Some(node) = site.node(machine.name())
            && is_node_ready(node)
        {
            network::check_not_clone(machine, node).await?;
        }
    }
    let mut remaining = Vec::new();
    for joiner in joiners {
        let machine = &joiner.machine;
        let has_joined =
            machine.role() == Some(joiner.role) && site.problem(machine.name()).is_none();
        if !has_joined {
            remaining.push(joiner);
            continue;
        }
        machine.ssh.progress("is already in the cluster, and keeps its settings");
        site.record_destination(machine.name(), Some(&machine.ssh.destination)).await?;
        // An interrupted command may have left its package.
        package::clean([machine]).await;
    }
    Ok(remaining)
}

/// Reports the failure of a check, and removes the uploaded packages.
pub async fn abandon(joiners: &[Joiner], error: Error) -> Error {
    package::clean(joiners.iter().map(|joiner| &joiner.machine)).await;
    unchanged(error)
}

/// Uploads each machine's package, which must have the version of the `site`.
pub async fn upload(
    joiners: &[Joiner],
    packages: &Packages,
    site: Option<&Site>,
) -> Result<Vec<Staged>> {
    let running = site.and_then(|site| site.version(site.entry.name()));
    let upload = async |Joiner { machine, .. }: &Joiner| {
        let staged = packages.stage(machine).await?;
        if let Some(running) = &running
            && *running != staged.version
        {
            let why = format!(
                "the package is {}, and the cluster runs {running}; use the package of that version, or first run \
                 `rkubectl cluster upgrade` if this one is newer",
                staged.version
            );
            return Err(machine.ssh.error(&why));
        }
        Ok(staged)
    };
    match collect_results(join_all(joiners.iter().map(upload)).await) {
        Ok(staged) => Ok(staged),
        Err(error) => Err(abandon(joiners, error).await),
    }
}

/// Checks all machines, installs their packages, and checks them again with the programs that the packages added.
pub async fn prepare(
    login: &Login,
    mut joiners: Vec<Joiner>,
    packages: Vec<Staged>,
    site: Option<&Site>,
) -> Result<Vec<(Joiner, Staged)>> {
    let has_public_node = match network::prepare(&mut joiners, site).await {
        Ok(has_public_node) => has_public_node,
        Err(error) => return Err(abandon(&joiners, error).await),
    };
    // Warnings are shown by the second check.
    let check = async |(joiner, staged): (&Joiner, &Staged)| {
        joiner.machine.ssh.run(&joiner.check_script(staged, site, staged.has_dependencies())).await
    };
    if let Err(error) = collect_results(join_all(joiners.iter().zip(&packages).map(check)).await) {
        return Err(abandon(&joiners, error).await);
    }
    let staged = Vec::from_iter(joiners.into_iter().zip(packages));
    let install = async |(joiner, staged): &(Joiner, Staged)| {
        staged.install(&joiner.machine).await?;
        joiner.machine.ssh.show(&joiner.check_script(staged, site, false)).await
    };
    collect_results(join_all(staged.iter().map(install)).await)?;
    let chooses =
        |(joiner, _): &(Joiner, Staged)| match flag_value(&joiner.all_flags(site), "pod-network") {
            None | Some("auto") => has_public_node,
            Some(mode) => mode == "wireguard",
        };
    let is_alone = site.is_none() && staged.len() == 1;
    let is_requested = site.map(encryption::is_requested).transpose()?.unwrap_or(false);
    if !is_alone && (is_requested || staged.iter().any(chooses)) {
        let existing = match site {
            Some(site) => site.connect(login, &site.ready_nodes()).await?,
            None => Vec::new(),
        };
        let joining = staged.iter().map(|(joiner, _)| &joiner.machine);
        encryption::install_tools(joining.chain(&existing)).await?;
    }
    Ok(staged)
}

async fn join(
    ctx: &Context,
    site: &mut Site,
    joiners: impl IntoIterator<Item = (Joiner, Staged)>,
) -> Result<()> {
    for (joiner, staged) in joiners {
        let token_role = if joiner.role == Role::Server { "any" } else { "node" };
        let url_flag = if joiner.role == Role::Server { "join" } else { "server" };
        let url = site.member(site.entry.name()).map_or("", |member| &member.spec.api_url);
        let mut flags = joiner.inherited_flags(Some(site));
        flags.extend([format!("--{url_flag}={url}"), "--token=-".into()]);
        let create_token = [
            "rkube",
            "token",
            "create",
            "--ttl=10m",
            "--description=rkubectl cluster",
            "--role",
            token_role,
        ];
        if site.member(joiner.machine.name()).is_none() {
            joiner.set_former_member_aside().await?;
        }
        if let Some(record) = &site.entry.facts.restore {
            joiner.machine.write_restore_record(record).await?;
        }
        let token = site.entry.run(&create_token).await?;
        joiner.start(&staged, &flags, &token).await?;
        joiner.settle(site).await?;
        encryption::test(site, std::slice::from_ref(&joiner.machine)).await?;
    }
    if site.members.len().is_multiple_of(2) {
        ctx.io.warn("an even number of members tolerates no more failures than one fewer; add another member");
    }
    Ok(())
}

impl Joiner {
    /// Its own flags, and those that it takes from the site.
    pub fn all_flags(&self, site: Option<&Site>) -> Vec<String> {
        [self.inherited_flags(site), self.flags.clone()].concat()
    }

    fn inherited_flags(&self, site: Option<&Site>) -> Vec<String> {
        let Some(site) = site else { return Vec::new() };
        let member = &site.entry.facts;
        inherited(&member.settings, &member.setting_rules, self.role, &self.flags)
    }

    /// The script that checks the machine and its flags, and changes nothing.
    fn check_script(&self, staged: &Staged, site: Option<&Site>, skips_programs: bool) -> String {
        let mut flags = self.inherited_flags(site);
        let file_checks = file_checks(&flags);
        flags.extend_from_slice(&self.flags);
        if self.role == Role::Agent {
            // An agent requires this flag, but the check does not connect.
            flags.push("--server=unused".into());
        }
        let program = staged.unpacked();
        let role = self.role.name();
        let skip = if skips_programs { "--skip-programs" } else { "" };
        format!("{file_checks}{program} install --dry-run {skip} {role} {}", words(flags))
    }

    /// A member that was removed cannot rejoin with its state. The data of its node, with the volumes, stays in use.
    pub async fn set_former_member_aside(&self) -> Result<()> {
        let dir = &self.machine.facts.data_dir;
        let state = quote(&format!("{dir}/server"));
        let aside = format!(
            "{dir}/{FORMER_MEMBER_PREFIX}{}",
            jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ")
        );
        let notice = quote(&format!("moved its state as a former member to {aside}"));
        let aside = quote(&aside);
        let stop = if self.machine.has_service() { "systemctl stop rkube;" } else { "" };
        let script = format!(
            "if [ -e {state}/pki/ca.crt ]; then {stop} mv {state} {aside}; echo {notice}; fi"
        );
        self.machine.ssh.show(&script).await
    }

    /// The output is dropped, because that of the first member has join tokens.
    async fn start(&self, staged: &Staged, flags: &[String], token: &str) -> Result<()> {
        let ssh = &self.machine.ssh;
        let role = self.role.name();
        ssh.progress(&format!("starting the {role}"));
        let script = format!(
            "{} install {role} {}",
            staged.program(),
            words(flags.iter().chain(&self.flags))
        );
        ssh.feed(&script, token.as_bytes()).await.map(drop)
    }

    pub fn has_node(&self) -> bool {
        !has_flag(&self.flags, "no-agent") && self.machine.facts.settings["no-agent"] != true
    }

    /// Waits until the machine is healthy, and records how it was reached.
    async fn settle(&self, site: &mut Site) -> Result<()> {
        let name = self.machine.name();
        let ssh = &self.machine.ssh;
        let problem = |site: &Site| {
            if let Some(problem) = site.problem(name) {
                return Some(problem);
            }
            let lacks_node = self.has_node() && site.node(name).is_none();
            lacks_node.then(|| format!("{name} has no node"))
        };
        site.wait(problem).await?;
        site.record_destination(name, Some(&ssh.destination)).await?;
        package::clean([&self.machine]).await;
        ssh.progress("ready");
        Ok(())
    }
}

/// The commands that fail if a file that an inherited flag names is missing.
fn file_checks(flags: &[String]) -> String {
    let mut script = String::new();
    for flag in flags {
        let Some((name, file)) = flag.split_once('=') else { continue };
        if name.ends_with("-config") || name.ends_with("-file") {
            let message = quote(&format!("copy {file} from a member, which has it in {name}"));
            script += &format!("test -f {} || {{ echo {message} >&2; exit 1; }}; ", quote(file));
        }
    }
    script
}
