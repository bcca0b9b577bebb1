//! `cluster create` and `cluster add`.

use super::kubeconfig::{ContextArgs, update_members};
use super::machine::{Machine, Role, all, unchanged, words};
use super::network;
use super::package::{self, Packages, Staged};
use super::site::Site;
use super::ssh::Login;
use futures::future::join_all;
use rkube_api::object::{is_node_ready, text};
use rkube_kubectl_core::context::Context;
use rkube_kubectl_core::error::{Error, Result};
use rkube_why::object::plain;
use rkube_wire::backups::FORMER_MEMBER_PREFIX;
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The prefixes of the settings that every new machine takes from a member, and those that only members take.
const NODE_SETTINGS: &str =
    "pod-network pod-mtu upstream-timings registry-mirror ingress- allowed-unsafe-sysctls";
const MEMBER_SETTINGS: &str = "ip-family cluster-cidr service-cidr load-balancer api-address secure-port tls-san \
    scheduler-config disable-plans authentication- audit- history- default- node-monitor-";

#[derive(clap::Args, Debug)]
pub struct CreateArgs {
    #[command(flatten)]
    common: Common,
    /// Number of machines, from the first, that form the control plane; defaults to 3, or to 1 with fewer machines
    #[arg(long, value_name = "N")]
    members: Option<usize>,
    #[command(flatten)]
    pub context: ContextArgs,
}

#[derive(clap::Args, Debug)]
pub struct AddArgs {
    #[command(flatten)]
    common: Common,
    /// Add machines that only run pods, instead of members of the control plane
    #[arg(long)]
    agent: bool,
}

#[derive(clap::Args, Debug)]
struct Common {
    /// SSH destinations such as ann@a, each optionally followed by =IP, the address at which the others reach it
    #[arg(required = true, value_name = "MACHINE", value_parser = wanted)]
    machines: Vec<(String, Option<IpAddr>)>,
    #[command(flatten)]
    packages: Packages,
    /// Flags of `rkube server`, or with --agent of `rkube agent`
    #[arg(last = true, value_name = "FLAGS")]
    flags: Vec<String>,
}

fn wanted(text: &str) -> Result<(String, Option<IpAddr>), std::net::AddrParseError> {
    let Some((destination, address)) = text.split_once('=') else { return Ok((text.into(), None)) };
    Ok((destination.into(), Some(address.parse()?)))
}

/// A machine that has not joined yet.
pub struct Joiner {
    pub machine: Machine,
    pub role: Role,
    pub flags: Vec<String>,
}

impl CreateArgs {
    pub fn flags(&self) -> &[String] {
        &self.common.flags
    }

    pub fn packages(&self) -> &Packages {
        &self.common.packages
    }

    /// The members come first.
    pub async fn connect(&self, login: &Login) -> Result<Vec<Joiner>> {
        let count = self.common.machines.len();
        let members = self.members.unwrap_or(if count < 3 { 1 } else { 3 });
        if !(1..=count).contains(&members) {
            return Err(Error::msg("--members must be from 1 to the number of machines"));
        }
        let role = |index| {
            if index < members { (Role::Server, self.flags()) } else { (Role::Agent, &[][..]) }
        };
        connect(login, &self.common, role).await
    }
}

pub async fn create(ctx: &Context, login: &Login, args: &CreateArgs) -> Result<()> {
    let check = async {
        let mut joiners = args.connect(login).await?;
        let first = &joiners[0].machine;
        let name = args.context.name_for(ctx, first)?;
        check_first_has_the_cluster(&joiners)?;
        all(joiners.iter().map(|one| one.machine.check_identity(&one.machine.name, first)))?;
        let mut site = responding_site(login, first).await?;
        if let Some(site) = &mut site {
            check_names_are_free(site, &joiners)?;
            joiners = remaining(site, joiners).await?;
        }
        Ok((name, site, joiners))
    };
    let (name, site, joiners) = check.await.map_err(unchanged)?;
    let packages = upload(&joiners, args.packages(), site.as_ref()).await?;
    let staged = prepare(joiners, packages, site.as_ref()).await?;
    let site = start_all(ctx, login, site, staged).await?;
    args.context.select(ctx, &site, &name).await
}

/// An interrupted command may have started the cluster on a machine that is not named first now.
fn check_first_has_the_cluster(joiners: &[Joiner]) -> Result<()> {
    let mut machines = joiners.iter().map(|joiner| &joiner.machine);
    let has_cluster =
        |machine: &&Machine| machine.role() == Some(Role::Server) && !machine.authority.is_empty();
    match machines.find(has_cluster) {
        Some(member) if joiners[0].machine.authority.is_empty() => Err(member.ssh.error(
            "it is already a member of a cluster; to add the other machines to that cluster, name it first",
        )),
        _ => Ok(()),
    }
}

/// `None` means that the first machine is to be installed, perhaps again. That also follows any failure to reach its API,
/// and is safe: an installation keeps the data directory.
pub async fn responding_site(login: &Login, first: &Machine) -> Result<Option<Site>> {
    if first.role() != Some(Role::Server) {
        return Ok(None);
    }
    Ok(Site::of(Machine::connect(login, &first.ssh.destination).await?).await.ok())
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
            let mut site =
                Site::of(Machine::connect(login, &first.machine.ssh.destination).await?).await?;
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
        let joiners = connect(login, &args.common, |_| (role, &args.common.flags)).await?;
        check_names_are_free(&site, &joiners)?;
        Ok((remaining(&mut site, joiners).await?, site))
    };
    let (joiners, mut site) = check.await.map_err(unchanged)?;
    let packages = upload(&joiners, &args.common.packages, Some(&site)).await?;
    let staged = prepare(joiners, packages, Some(&site)).await?;
    join(ctx, &mut site, staged).await?;
    update_members(ctx, &site).await
}

/// `role` returns the role and the flags for a position in the list.
async fn connect<'a>(
    login: &Login,
    common: &Common,
    role: impl Fn(usize) -> (Role, &'a [String]),
) -> Result<Vec<Joiner>> {
    let machines =
        Machine::connect_all(login, common.machines.iter().map(|(one, _)| one.as_str())).await?;
    let mut names = BTreeSet::new();
    all(machines.into_iter().zip(&common.machines).enumerate().map(
        |(index, (machine, (_, address)))| {
            if !names.insert(machine.name.clone()) || machine.name == "localhost" {
                let why = format!(
                    "its name, {}, is not unique; change it with `hostnamectl hostname NAME`",
                    machine.name
                );
                return Err(machine.ssh.error(&why));
            }
            let (role, typed) = role(index);
            // The name is saved, because the host name may change.
            let mut flags = vec![format!("--node-name={}", machine.name)];
            if let Some(address) = address {
                flags.extend(network::address_flags(role, *address));
            }
            flags.extend_from_slice(typed);
            Ok(Joiner { machine, role, flags })
        },
    ))
}

/// A machine without data must not take the name of an existing node.
fn check_names_are_free(site: &Site, joiners: &[Joiner]) -> Result<()> {
    let check = |Joiner { machine: Machine { name, authority, ssh, .. }, .. }: &Joiner| {
        if !authority.is_empty() {
            return Ok(());
        }
        let Some(node) = site.node(name) else { return Ok(()) };
        let remedy = if is_node_ready(node) {
            "give this machine another name with `hostnamectl hostname NAME`"
        } else {
            "if this machine replaces it, see `rkubectl cluster remove --lost`"
        };
        Err(ssh.error(&format!("the cluster has another node {name}; {remedy}")))
    };
    all(joiners.iter().map(check)).map(drop)
}

/// Drops the machines that have joined already, and records how they were reached.
pub async fn remaining(site: &mut Site, joiners: Vec<Joiner>) -> Result<Vec<Joiner>> {
    all(joiners.iter().map(|one| one.machine.check_identity(&one.machine.name, &site.entry)))?;
    for Joiner { machine, .. } in
        joiners.iter().filter(|joiner| !joiner.machine.authority.is_empty())
    {
        if let Some(node) = site.node(&machine.name).filter(|node| is_node_ready(node)) {
            network::check_not_clone(machine, node).await?;
        }
    }
    let mut remaining = Vec::new();
    for joiner in joiners {
        let Machine { name, ssh, .. } = &joiner.machine;
        if joiner.machine.role() == Some(joiner.role) && site.trouble(name).is_none() {
            ssh.say("is already in the cluster, and keeps its settings");
            site.record(name, Some(&ssh.destination)).await?;
            // An interrupted command may have left its package.
            package::clean([&joiner.machine]).await;
        } else {
            remaining.push(joiner);
        }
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
    let running = site.and_then(|site| site.version(&site.entry.name));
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
    match all(join_all(joiners.iter().map(upload)).await) {
        Ok(staged) => Ok(staged),
        Err(error) => Err(abandon(joiners, error).await),
    }
}

/// Checks all machines, installs their packages, and checks them again with the programs that the packages added.
pub async fn prepare(
    mut joiners: Vec<Joiner>,
    packages: Vec<Staged>,
    site: Option<&Site>,
) -> Result<Vec<(Joiner, Staged)>> {
    if let Err(error) = network::prepare(&mut joiners, site).await {
        return Err(abandon(&joiners, error).await);
    }
    // Warnings are shown by the second check.
    let check = async |(joiner, staged): (&Joiner, &Staged)| {
        joiner.machine.ssh.run(&joiner.check_script(staged, site, staged.has_dependencies())).await
    };
    if let Err(error) = all(join_all(joiners.iter().zip(&packages).map(check)).await) {
        return Err(abandon(&joiners, error).await);
    }
    let staged = Vec::from_iter(joiners.into_iter().zip(packages));
    let install = async |(joiner, staged): &(Joiner, Staged)| {
        staged.install(&joiner.machine).await?;
        joiner.machine.ssh.show(&joiner.check_script(staged, site, false)).await
    };
    all(join_all(staged.iter().map(install)).await).map(|_| staged)
}

async fn join(
    ctx: &Context,
    site: &mut Site,
    joiners: impl IntoIterator<Item = (Joiner, Staged)>,
) -> Result<()> {
    for (joiner, staged) in joiners {
        let (role, flag) =
            if joiner.role == Role::Server { ("any", "join") } else { ("node", "server") };
        let url =
            site.member(&site.entry.name).map_or("", |member| text(&member["spec"]["apiURL"]));
        let mut flags = inherited(&site.entry.settings, joiner.role, &joiner.flags);
        flags.extend([format!("--{flag}={url}"), "--token=-".into()]);
        let create = [
            "rkube",
            "token",
            "create",
            "--ttl=10m",
            "--description=rkubectl cluster",
            "--role",
            role,
        ];
        if site.member(&joiner.machine.name).is_none() {
            joiner.set_former_member_aside().await?;
        }
        if let Some(record) = &site.entry.restore {
            joiner.machine.write_record(record).await?;
        }
        joiner.start(&staged, &flags, &site.entry.run(&create).await?).await?;
        joiner.settle(site).await?;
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
        site.map_or(Vec::new(), |site| inherited(&site.entry.settings, self.role, &self.flags))
    }

    fn check_script(&self, staged: &Staged, site: Option<&Site>, skips_programs: bool) -> String {
        let mut flags = self.inherited_flags(site);
        let pairs = flags.iter().filter_map(|flag| flag.split_once('='));
        let files = pairs.filter(|(name, _)| name.ends_with("-config") || name.ends_with("-file"));
        let files = String::from_iter(files.map(|(name, file)| {
            let why = words([format!("copy {file} from a member, which has it in {name}")]);
            format!("test -f {} || {{ echo {why} >&2; exit 1; }}; ", words([file]))
        }));
        flags.extend(
            self.flags
                .iter()
                .cloned()
                .chain((self.role == Role::Agent).then(|| "--server=unused".into())),
        );
        let program = staged.unpacked();
        let role = self.role.name();
        let skip = if skips_programs { "--skip-programs" } else { "" };
        format!("{files}{program} install --dry-run {skip} {role} {}", words(flags))
    }

    /// A member that was removed cannot rejoin with its state. The data of its node, with the volumes, stays in use.
    pub async fn set_former_member_aside(&self) -> Result<()> {
        let dir = self.machine.data_dir();
        let state = format!("{dir}/server");
        let aside = format!(
            "{dir}/{FORMER_MEMBER_PREFIX}{}",
            jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ")
        );
        let notice = words([format!("moved its state as a former member to {aside}")]);
        let [state, aside] = [state, aside].map(|path| words([path]));
        let stop = if self.machine.service.is_some() { "systemctl stop rkube;" } else { "" };
        let script = format!(
            "if [ -e {state}/pki/ca.crt ]; then {stop} mv {state} {aside}; echo {notice}; fi"
        );
        self.machine.ssh.show(&script).await
    }

    /// The output is dropped, because that of the first member has join tokens.
    async fn start(&self, staged: &Staged, flags: &[String], token: &str) -> Result<()> {
        let ssh = &self.machine.ssh;
        let role = self.role.name();
        ssh.say(&format!("starting the {role}"));
        let script = format!(
            "{} install {role} {}",
            staged.program(),
            words(flags.iter().chain(&self.flags))
        );
        ssh.feed(&script, token.as_bytes()).await.map(drop)
    }

    pub fn has_node(&self) -> bool {
        !has_flag(&self.flags, "no-agent") && self.machine.settings["no-agent"] != true
    }

    async fn settle(&self, site: &mut Site) -> Result<()> {
        let Machine { name, ssh, .. } = &self.machine;
        let unregistered = |site: &Site| {
            (self.has_node() && site.node(name).is_none()).then(|| format!("{name} has no node"))
        };
        site.wait(|site| site.trouble(name).or_else(|| unregistered(site))).await?;
        site.record(name, Some(&ssh.destination)).await?;
        package::clean([&self.machine]).await;
        ssh.say("ready");
        Ok(())
    }
}

/// Whether all machines with this role should have the same value for a setting.
pub fn is_shared(key: &str, role: Role) -> bool {
    let shared = [NODE_SETTINGS, if role == Role::Server { MEMBER_SETTINGS } else { "" }];
    shared.iter().flat_map(|all| all.split_whitespace()).any(|prefix| key.starts_with(prefix))
}

pub fn has_flag(flags: &[String], key: &str) -> bool {
    flags.iter().any(|flag| flag.split('=').next() == Some(&format!("--{key}")))
}

/// The value of a flag, which is written as one word or as two.
pub fn flag_value<'a>(flags: &'a [String], key: &str) -> Option<&'a str> {
    let position = flags.iter().rposition(|flag| has_flag(std::slice::from_ref(flag), key))?;
    match flags[position].split_once('=') {
        Some((_, value)) => Some(value),
        None => flags.get(position + 1).map(String::as_str),
    }
}

/// The flags for those settings of a member that all machines should share, unless they are among `own`.
pub fn inherited(settings: &Value, role: Role, own: &[String]) -> Vec<String> {
    let settings = settings
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(key, _)| is_shared(key, role) && !has_flag(own, key));
    let flags = settings.flat_map(|(key, value)| {
        let values = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice).iter();
        values.filter_map(move |value| match value {
            Value::Null | Value::Bool(false) => None,
            Value::Bool(true) => Some(format!("--{key}")),
            value => Some(format!("--{key}={}", plain(value))),
        })
    });
    flags.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_machine_inherits_shared_settings_but_not_those_of_one_machine() {
        let settings = serde_json::json!({"cluster-cidr": "10.1.0.0/16", "tls-san": ["x", "y"], "upstream-timings": true,
            "pod-mtu": 1300, "disable-plans": false, "node-ip": "10.0.0.1", "token": "t", "backup-to": "/b"});
        let flags = |role, own: &str| {
            let mut flags = inherited(&settings, role, &[own.into()]);
            flags.sort();
            flags.join(" ")
        };
        assert_eq!(
            flags(Role::Server, "--pod-mtu"),
            "--cluster-cidr=10.1.0.0/16 --tls-san=x --tls-san=y --upstream-timings"
        );
        assert_eq!(flags(Role::Agent, ""), "--pod-mtu=1300 --upstream-timings");
    }
}
