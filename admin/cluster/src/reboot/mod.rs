//! `cluster reboot`: reboots one machine at a time, and continues only when the cluster is whole again.

mod fates;
mod progress;

use super::machine::{Machine, unchanged, words};
use super::site::{POLL_INTERVAL, Site, show_context};
use super::ssh::Login;
use super::workloads::{self, READY_TIMEOUT};
use fates::{Fate, Placement, is_protected};
use jiff::Timestamp;
use progress::{Before, Progress};
use rkube_api::kinds::{CONFIG_MAP, POD};
use rkube_api::object::{is_finished, list, name, namespace, text};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::values::random_hex;
use rkube_wire::silences::{self, Silence};
use rkube_wire::volumes::Row;
use rkube_wire::volumes::standby::State;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const BOOT_ID: &str = "cat /proc/sys/kernel/random/boot_id";
const BOOT_TIMEOUT: Duration = Duration::from_mins(10);
const COPY_TIMEOUT: Duration = Duration::from_mins(10);
/// Marks the pods that one drain removes.
const LEAVING_LABEL: &str = "rkube.dev/leaving";
const SILENCE: [&str; 4] = ["rkubectl", "notify", "silence", "--all"];
/// It is renewed before each long step. It ends by itself if this command is killed.
const SILENCE_TIME: &str = "--for=30m";

#[derive(clap::Args, Debug)]
pub struct RebootArgs {
    /// Names of the machines; defaults to all, or to those that an earlier command has not finished
    machines: Vec<String>,
    /// Shell command that runs as root on each machine before its reboot, such as one that installs updates
    #[arg(long, value_name = "COMMAND")]
    run: Option<String>,
    /// Proceed without confirmation
    #[arg(short, long)]
    yes: bool,
}

struct Reboot<'a> {
    ctx: &'a Context,
    login: &'a Login,
    args: &'a RebootArgs,
    site: Site,
    progress: Progress,
    /// The machines that this command reboots, in their order.
    names: Vec<String>,
}

pub async fn run(ctx: &Context, login: &Login, args: &RebootArgs) -> Result<()> {
    show_context(ctx).await?;
    let mut reboot = Reboot::check(ctx, login, args).await.map_err(unchanged)?;
    reboot.show_effects().await.map_err(unchanged)?;
    if !args.yes {
        ctx.require_confirmation()?;
    }
    reboot.progress.store(&reboot.site).await?;
    let result = reboot.reboot_all().await;
    // After a failure, the findings are news.
    if let Err(error) = reboot.change_silence("--end").await {
        ctx.io.warn(&format!("failed to end the silence of all findings: {}", error.unprefixed()));
    }
    result?;
    ctx.io.line(format!("Rebooted {}. The machines are healthy.", reboot.names.join(", ")));
    for workload in workloads::list_unready(&reboot.site).await?.keys() {
        ctx.io.warn(&format!("{workload} is not ready"));
    }
    Ok(())
}

impl<'a> Reboot<'a> {
    async fn check(ctx: &'a Context, login: &'a Login, args: &'a RebootArgs) -> Result<Self> {
        if args.run.as_ref().is_some_and(|command| command.contains('\n')) {
            return Err(Error::msg("--run takes one line; separate commands with `;`"));
        }
        let mut site = Site::open(ctx, login, "").await?;
        site.require_health("a reboot").await?;
        let all = site.names();
        if let Some(unknown) = args.machines.iter().find(|name| !all.contains(name.as_str())) {
            let all = Vec::from_iter(all).join(", ");
            return Err(Error::msg(format!("the cluster has no machine {unknown}, but {all}")));
        }
        let mut progress = Progress::read(&site).await?.unwrap_or_default();
        progress.pending.retain(|name, _| all.contains(name.as_str()));
        let is_new = progress.pending.is_empty();
        if is_new {
            progress.unready = workloads::list_unready(&site).await?.into_keys().collect();
            let volumes = site.volume_rows().await?;
            let is_unprotected = |row: &&Row| {
                row.standby.as_ref().is_some_and(|status| status.state == State::Unprotected)
            };
            progress.unprotected = volumes.iter().filter(is_unprotected).map(volume_name).collect();
            progress.was_silent = is_silent(&site, ctx.now()).await?;
        }
        let mut names = site.names_in_order_of_restart();
        if !args.machines.is_empty() {
            names.retain(|&name| args.machines.iter().any(|typed| typed == name));
        } else if !is_new {
            names.retain(|&name| progress.pending.contains_key(name));
            ctx.io.line(format!("Continuing an earlier reboot with {}.", names.join(", ")));
        }
        site.connect(login, &names).await?;
        let is_cordoned =
            |name: &str| site.node(name).is_some_and(|node| node["spec"]["unschedulable"] == true);
        for &name in &names {
            let before = Before { was_cordoned: is_cordoned(name), ..Before::default() };
            progress.pending.entry(name.into()).or_insert(before);
        }
        // The machine at which an earlier command has stopped is still cordoned, and so cannot take the others' pods.
        names.sort_by_key(|name| !is_cordoned(name));
        let names = names.into_iter().map(String::from).collect();
        Ok(Reboot { ctx, login, args, site, progress, names })
    }

    async fn show_effects(&self) -> Result<()> {
        let io = &self.ctx.io;
        let placement = Placement::read(&self.site).await?;
        let has_spare_member = self.site.members.len() >= 3;
        for machine in &self.names {
            io.line(format!("{machine} reboots."));
            if self.site.member(machine).is_some() && !has_spare_member {
                io.line("  The API is down, because the cluster has fewer than three members.");
            }
            for (pod, fate) in placement.fates_on(machine) {
                io.line(format!("  Pod {}/{} {fate}.", namespace(pod), name(pod)));
            }
        }
        io.line("A pod that is replaced loses its files outside volumes. A machine's own address is unreachable while it reboots.");
        Ok(())
    }

    async fn change_silence(&self, flag: &str) -> Result<()> {
        if !self.progress.was_silent {
            self.site.entry.run(&[&SILENCE[..], &[flag]].concat()).await?;
        }
        Ok(())
    }

    async fn reboot_all(&mut self) -> Result<()> {
        for name in self.names.clone() {
            self.reboot(&name).await.map_err(|error| {
                Error::Plain(format!(
                    "{error}\nThe reboot has stopped at {name}, which may be cordoned. `rkubectl cluster reboot` continues there."
                ))
            })?;
        }
        Ok(())
    }

    async fn reboot(&mut self, name: &str) -> Result<()> {
        self.site = Site::open(self.ctx, self.login, name).await?;
        self.change_silence(SILENCE_TIME).await?;
        let machine = &self.site.connect(self.login, &[name]).await?.remove(0);
        let has_node = self.site.node(name).is_some();
        let boot_id = machine.ssh.run(BOOT_ID).await?.trim().to_owned();
        let before = self.progress.pending.entry(name.into()).or_default();
        let was_cordoned = before.was_cordoned;
        let has_rebooted = before.boot_id.as_ref().is_some_and(|former| *former != boot_id);
        if !has_rebooted {
            if has_node {
                evacuate(&self.site, name).await?;
            }
            if let Some(command) = &self.args.run {
                self.change_silence(SILENCE_TIME).await?;
                machine.ssh.show(&words(["sh", "-ec", command])).await?;
            }
            let containers = running_containers(&self.site, name).await?;
            let before = Before { was_cordoned, boot_id: Some(boot_id.clone()), containers };
            self.progress.pending.insert(name.into(), before);
            self.progress.store(&self.site).await?;
            self.change_silence(SILENCE_TIME).await?;
            restart(machine, &boot_id).await?;
        }
        self.wait_until_healthy(machine).await?;
        wait_for_end_of(&self.site, name, &self.progress.pending[name].containers).await?;
        if has_node && !was_cordoned {
            self.site.entry.run(&["rkubectl", "uncordon", name]).await?;
        }
        wait_for_copies(&self.site, machine, &self.progress.unprotected).await?;
        let unready = workloads::wait(&self.site, &self.progress.unready, READY_TIMEOUT).await?;
        Error::collect(
            unready.iter().map(|(what, why)| Error::msg(format!("{what}: {why}"))).collect(),
        )?;
        self.progress.pending.remove(name);
        self.progress.store(&self.site).await?;
        machine.ssh.progress("done");
        Ok(())
    }

    /// A node stays ready during a short reboot, so only its new boot ID shows that it has reported again.
    async fn wait_until_healthy(&mut self, machine: &Machine) -> Result<()> {
        machine.ssh.progress("waiting until the cluster is healthy");
        let boot_id = machine.ssh.run(BOOT_ID).await?;
        let name = machine.name();
        let problem = |site: &Site| {
            let is_outdated = |node: &Value| node["status"]["nodeInfo"]["bootID"] != boot_id.trim();
            if site.node(name).is_some_and(is_outdated) {
                return Some(format!("node {name} has not reported since its reboot"));
            }
            site.first_problem()
        };
        self.site.wait(problem).await
    }
}

async fn is_silent(site: &Site, now: Timestamp) -> Result<bool> {
    let map = json!({"data": site.data_of(CONFIG_MAP, silences::CONFIG_MAP).await?});
    let covers_all = |silence: &Silence| silence.subject.is_none() && !silence.has_expired(now);
    Ok(Silence::all(&map).iter().any(covers_all))
}

/// Cordons a node, and removes the pods that can leave.
async fn evacuate(site: &Site, node: &str) -> Result<()> {
    site.entry.run(&["rkubectl", "cordon", node]).await?;
    let initial = Placement::read(site).await?;
    let first = initial.first_to_leave(node);
    drain(site, node, &first).await?;
    let started = Instant::now();
    let mut placement = Placement::read(site).await?;
    while let Some(pod) = first.iter().find(|pod| !placement.is_served_elsewhere(pod, node)) {
        if started.elapsed() >= READY_TIMEOUT {
            return Err(Error::msg(format!(
                "pod {}/{} has no ready successor on another machine; see `rkubectl why -A`",
                namespace(pod),
                name(pod)
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        placement = Placement::read(site).await?;
    }
    let leaving = placement.fates_on(node).filter(|(_, fate)| !matches!(fate, Fate::Stays(_)));
    drain(site, node, &Vec::from_iter(leaving.map(|(pod, _)| pod))).await
}

/// Evicts pods within their disruption budgets, and switches their standby volumes.
async fn drain(site: &Site, node: &str, pods: &[&Value]) -> Result<()> {
    if pods.is_empty() {
        return Ok(());
    }
    let entry = &site.entry;
    let label = format!("{LEAVING_LABEL}={}", random_hex::<8>());
    for pod in pods {
        let command = [
            "rkubectl",
            "label",
            "--overwrite",
            "--namespace",
            namespace(pod),
            "pod",
            name(pod),
            &label,
        ];
        entry.run(&command).await?;
    }
    let command = [
        "rkubectl",
        "drain",
        "--delete-emptydir-data",
        "--timeout=10m",
        "--pod-selector",
        &label,
        node,
    ];
    entry.ssh.show_progress(&entry.command(&command)).await
}

/// Returns once the machine responds with another boot ID.
async fn restart(machine: &Machine, former_boot_id: &str) -> Result<()> {
    let ssh = &machine.ssh;
    ssh.progress("rebooting");
    // The shutdown may close the connection before the command has ended.
    if let Err(error) = ssh.run("systemctl reboot").await {
        ssh.progress(&format!("waiting for the reboot, after: {}", error.unprefixed()));
    }
    let started = Instant::now();
    while started.elapsed() < BOOT_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
        if ssh.run(BOOT_ID).await.is_ok_and(|boot_id| boot_id.trim() != former_boot_id) {
            return Ok(());
        }
    }
    Err(ssh.error("it has not returned from its reboot"))
}

/// The IDs of the containers that a node reports as running.
async fn running_containers(site: &Site, node: &str) -> Result<BTreeSet<String>> {
    let pods: Vec<Value> = site.list(POD).await?;
    let on_node = pods.iter().filter(|pod| pod["spec"]["nodeName"] == node && !is_finished(pod));
    let statuses = on_node.flat_map(|pod| list(&pod["status"]["containerStatuses"]));
    let running = statuses.filter(|status| status["state"]["running"].is_object());
    Ok(running.map(|status| text(&status["containerID"]).to_owned()).collect())
}

/// Until a node has reported the end of its containers, their workloads appear to be ready.
async fn wait_for_end_of(site: &Site, node: &str, containers: &BTreeSet<String>) -> Result<()> {
    let started = Instant::now();
    while !running_containers(site, node).await?.is_disjoint(containers) {
        if started.elapsed() >= READY_TIMEOUT {
            return Err(Error::msg(format!(
                "node {node} still reports containers from before its reboot"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn volume_name(row: &Row) -> String {
    format!("{}/{}", row.namespace, row.name)
}

/// Waits until all standby copies are whole. Those from or to this machine must be newer than this call.
async fn wait_for_copies(site: &Site, machine: &Machine, ignored: &BTreeSet<String>) -> Result<()> {
    let returned_at: Timestamp =
        machine.parse(&machine.ssh.run(r#"date -u '+"%FT%TZ"'"#).await?)?;
    let lacks_copy = |row: &Row| {
        let Some(status) = &row.standby else { return false };
        if ignored.contains(&volume_name(row)) {
            return false;
        }
        // The cordon may have given a volume another standby, which starts without a copy.
        let Some(standby) = &status.node else { return status.state == State::Starting };
        let is_affected = status.primary == machine.name() || standby == machine.name();
        let is_outdated = is_affected && status.copied_at < Some(returned_at);
        is_outdated || !is_protected(row)
    };
    let started = Instant::now();
    let mut shown = String::new();
    while let Some(row) = site.volume_rows().await?.into_iter().find(lacks_copy) {
        let volume = volume_name(&row);
        if started.elapsed() >= COPY_TIMEOUT {
            return Err(Error::msg(format!(
                "the volume {volume} has no new standby copy; see `rkubectl why -A`"
            )));
        }
        if volume != shown {
            machine.ssh.progress(&format!("waiting for a standby copy of the volume {volume}"));
            shown = volume;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
