//! `rkube up`: runs a cluster on this machine.
//!
//! It starts one control-plane process and, for each node, an init process ([`crate::node_init`]) and an agent in new
//! mount, PID, UTS and network namespaces. A node's processes die with its init process, which dies with `rkube up`.
//! Killing `rkube up` therefore leaves only empty cgroups, a bridge and an nftables table, which the next start removes
//! ([`leftovers`]).
//!
//! Everything runs on one thread, because the kernel's parent-death signal is tied to the thread that spawned the
//! child, and pool threads may exit.

pub mod args;
mod cluster;
mod control;
mod host;
mod leftovers;
mod localhost;
mod names;
mod node;
pub mod node_init;
mod process;
mod progress;
mod registry;
mod welcome;

pub use control::command as node_command;

use anyhow::{Context, Result, anyhow, bail, ensure};
use args::UpArgs;
use cluster::Cluster;
use ipnet::IpNet;
use names::Names;
use nix::fcntl::{Flock, FlockArg};
use progress::Progress;
use rkube_api::family::{Dual, Family};
use std::fs::File;
use std::path::Path;
use tokio::signal::unix::{SignalKind, signal};

/// Runs the cluster until a termination signal arrives.
pub async fn run(mut args: UpArgs) -> Result<()> {
    args.network.check()?;
    let subnet = node_subnet(&args)?;
    preflight(&args)?;
    std::fs::create_dir_all(&args.data.data_dir)
        .with_context(|| format!("failed to create {}", args.data.data_dir.display()))?;
    args.data.data_dir = args.data.data_dir.canonicalize()?;
    let _lock = lock(&args.data.data_dir)?;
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

    let names = Names::new(&args.data.data_dir, subnet);
    let again = names.command("up");
    leftovers::remove(&names).await?;
    if args.fresh {
        remove_previous_data(&args.data.data_dir)?;
    }
    let mut progress = Progress::new();
    let mut cluster = Cluster::new(args, names);
    let outcome = tokio::select! {
        outcome = cluster.start(&mut progress) => outcome,
        () = &mut stop => Err(anyhow::anyhow!("interrupted")),
    };
    let outcome = match outcome {
        Ok(()) => {
            cluster.print_welcome();
            cluster.supervise(stop).await
        }
        Err(error) => Err(error),
    };
    println!("\nstopping: the data directory is kept, and the next `{again}` reuses it");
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

/// Fails early if root privileges or required programs are missing.
fn preflight(args: &UpArgs) -> Result<()> {
    ensure!(
        nix::unistd::geteuid().is_root(),
        "rkube up creates namespaces and containers: run it as root"
    );
    let mut needed = vec![
        ("containerd", "containerd"),
        ("ctr", "containerd"),
        ("runc", "runc"),
        ("ip", "iproute2"),
        ("nft", "nftables"),
        ("iptables", "iptables"),
        ("unshare", "util-linux"),
        ("nsenter", "util-linux"),
        ("setpriv", "util-linux"),
    ];
    if args.registry_images.is_some() {
        needed.extend([("docker-registry", "docker-registry"), ("skopeo", "skopeo")]);
    }
    let mut missing: Vec<&str> =
        needed.iter().filter(|(tool, _)| !in_path(tool)).map(|(_, package)| *package).collect();
    if rkube_net::cni::plugin_dir().is_none() {
        missing.push("containernetworking-plugins");
    }
    missing.dedup();
    ensure!(
        missing.is_empty(),
        "missing on this machine: {}; install them with `apt-get install --no-remove {}`",
        missing.join(", "),
        missing.join(" ")
    );
    Ok(())
}

fn in_path(tool: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join(tool).is_file())
}

/// Ensures that only one `rkube up` uses a data directory.
fn lock(data_dir: &Path) -> Result<Flock<File>> {
    let path = data_dir.join("up.lock");
    let file =
        File::create(&path).with_context(|| format!("failed to create {}", path.display()))?;
    match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(lock) => Ok(lock),
        Err(_) => {
            bail!("another `rkube up` is running with the data directory {}", data_dir.display())
        }
    }
}

/// Removes the files of an earlier run, and leaves other files in the directory.
fn remove_previous_data(data_dir: &Path) -> Result<()> {
    for name in ["server", "nodes", "registry", "logs", "admin.kubeconfig"] {
        let path = data_dir.join(name);
        let removed = match std::fs::metadata(&path) {
            Ok(meta) if meta.is_dir() => std::fs::remove_dir_all(&path),
            Ok(_) => std::fs::remove_file(&path),
            Err(_) => Ok(()),
        };
        removed.with_context(|| format!("failed to remove {}", path.display()))?;
    }
    Ok(())
}
