//! The init process (PID 1) of a node of `rkube up`.
//!
//! It sets up the node's mounts, prints `ready`, and then reaps orphaned processes. It forwards SIGTERM to all processes.
//! If this process exits for any reason, the kernel kills the node's other processes.

use crate::args::NodeInitArgs;
use crate::resolver::RESOLV_CONF;
use anyhow::{Context, Result};
use nix::mount::{MsFlags, mount};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, sethostname};
use rkube_kubelet::config::KUBELET_ROOT;
use rkube_kubelet::logs::var_log;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long the node's processes may take to exit after SIGTERM.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs until SIGTERM.
pub fn run(args: &NodeInitArgs) -> Result<()> {
    let mut signals = SigSet::empty();
    for signal in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGCHLD] {
        signals.add(signal);
    }
    signals.thread_block().context("failed to block signals")?;
    sethostname(&args.hostname).context("failed to set the hostname")?;
    for dir in ["/run/containerd", "/run/wireguard", "/var/lib/cni"] {
        mount_empty(dir, "mode=0711")?;
    }
    mount_empty(var_log::ROOT, "mode=0755")?;
    mount_kubelet_dir(args.kubelet_dir.as_deref())?;
    if let Some(file) = &args.resolv_conf {
        bind(file, RESOLV_CONF)?;
    }
    // Make mounts shared, as systemd does at boot, for volumes with `mountPropagation`. The namespace was created with
    // private mounts, so nothing propagates to the host. This comes last, so that no two mounts become peers.
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_SHARED | MsFlags::MS_REC, none)
        .context("failed to make the node's mounts shared")?;
    println!("ready");
    std::io::stdout().flush()?;
    loop {
        match signals.wait().context("failed to wait for signals")? {
            Signal::SIGCHLD => {
                reap();
            }
            _ => return shut_down(),
        }
    }
}

/// Mounts a tmpfs, so that the node has its own directory that is empty after each boot.
fn mount_empty(dir: &str, options: &str) -> Result<()> {
    std::fs::create_dir_all(dir).with_context(|| format!("failed to create {dir}"))?;
    mount(Some("tmpfs"), dir, Some("tmpfs"), MsFlags::empty(), Some(options))
        .with_context(|| format!("failed to mount {dir}"))
}

/// Mounts the node's kubelet directory at the path that storage drivers expect.
fn mount_kubelet_dir(source: Option<&Path>) -> Result<()> {
    let Some(source) = source else { return mount_empty(KUBELET_ROOT, "mode=0711") };
    for dir in [source, Path::new(KUBELET_ROOT)] {
        std::fs::create_dir_all(dir)
            .with_context(|| format!("failed to create {}", dir.display()))?;
    }
    bind(source, KUBELET_ROOT)
}

fn bind(source: &Path, target: &str) -> Result<()> {
    mount(Some(source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)
        .with_context(|| format!("failed to mount {} at {target}", source.display()))
}

/// Reaps all exited children and returns whether any child remains.
fn reap() -> bool {
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::StillAlive) => return true,
            Ok(_) => {}
            Err(_) => return false,
        }
    }
}

/// Sends SIGTERM to every process of the node and waits until they exit or the timeout expires. The kernel kills the
/// rest when this process exits.
fn shut_down() -> Result<()> {
    let _ = kill(Pid::from_raw(-1), Signal::SIGTERM);
    let began = Instant::now();
    while reap() && began.elapsed() < SHUTDOWN_TIMEOUT {
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}
