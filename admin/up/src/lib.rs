//! `rkube up`: runs a cluster on this machine.
//!
//! It starts one control-plane process and, for each node, an init process ([`crate::node_init`]) and an agent in new
//! mount, PID, UTS and network namespaces. A node's processes die with its init process, which dies with `rkube up`.
//! Killing `rkube up` therefore leaves only empty cgroups, a bridge and an nftables table, which the next start removes
//! ([`leftovers`]).
//!
//! For a user other than root, all of this happens inside a user namespace ([`rootless`]). With `--simulate`, the nodes
//! are hollow nodes in this process, and nothing on the host changes ([`simulation`]).
//!
//! Everything runs on one thread, because the kernel's parent-death signal is tied to the thread that spawned the
//! child, and pool threads may exit.

pub mod args;
mod cluster;
mod command;
mod control;
mod control_plane;
mod data_dir;
mod ended_containers;
mod host;
mod launch;
mod leftovers;
mod localhost;
mod names;
mod node;
pub mod node_init;
mod outside;
mod process;
mod progress;
mod registry;
mod resolver;
mod rootless;
mod simulation;
mod welcome;

pub use control::command as node_command;
pub use data_dir::remove as remove_entry;
pub use launch::Launch;
pub use rootless::remove_dir_in_user_namespace;

use anyhow::{Result, anyhow};
use args::UpArgs;
use cluster::Cluster;
use ipnet::IpNet;
use names::Names;
use progress::Progress;
use rkube_api::family::{Dual, Family};
use std::path::Path;
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

/// Runs the cluster until a termination signal arrives, or until the command after `--` exits.
pub async fn run(launch: Launch) -> Result<ExitCode> {
    // The task of the simulated nodes is not `Send`.
    tokio::task::LocalSet::new().run_until(run_cluster(&launch)).await
}

async fn run_cluster(launch: &Launch) -> Result<ExitCode> {
    let args = &launch.args;
    let mut names = Names::new(&args.data.data_dir, node_subnet(args)?);
    names.is_default = launch.has_default_dir;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let stop = async {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    };
    tokio::pin!(stop);

    if !args.simulate {
        leftovers::remove(&names).await?;
    }
    data_dir::prepare(args)?;
    // Standard output belongs to the command.
    let is_quiet = !args.command.is_empty();
    let mut progress = Progress::new(is_quiet);
    let mut cluster = Cluster::new(args.clone(), names.clone(), launch.outside.clone())?;
    let started = tokio::select! {
        outcome = cluster.start(&mut progress) => outcome,
        () = &mut stop => Err(anyhow!("interrupted")),
    };
    let outcome = match (started, args.command.split_first()) {
        (Err(error), _) => Err(error),
        (Ok(()), None) => {
            cluster.print_welcome();
            tokio::select! {
                () = stop => Ok(ExitCode::SUCCESS),
                error = cluster.supervise() => error.map(|never| match never {}),
            }
        }
        (Ok(()), Some((program, arguments))) => {
            let kubeconfig = names.kubeconfig();
            tokio::select! {
                code = command::run(program, arguments, &kubeconfig, stop) => code,
                error = cluster.supervise() => error.map(|never| match never {}),
            }
        }
    };
    let again = names.command(if args.simulate { "up --simulate" } else { "up" });
    if !is_quiet {
        progress::print(&format!(
            "\nstopping: the data directory is kept, and the next `{again}` reuses it"
        ));
    }
    cluster.stop().await;
    outcome
}

/// Removes what `rkube up` left on the host for this data directory, and returns a description of each item.
pub async fn remove_leftovers(data_dir: &Path) -> Result<Vec<String>> {
    let names = Names::new(data_dir, IpNet::default().into());
    leftovers::remove(&names).await
}

/// Returns the node subnets: one for each of the cluster's IP families, and always IPv4, because many machines can pull
/// images only over IPv4.
fn node_subnet(args: &UpArgs) -> Result<Dual<IpNet>> {
    let given = args.node_subnet;
    let needed = given.select(args.network.families());
    let needed =
        needed.map_err(|family| anyhow!("--node-subnet {given} has no {family} subnet"))?;
    Ok(Dual::first_of(needed.iter().chain(given.get(Family::V4))).unwrap_or(needed))
}
