//! Stops the pods of a volume that another node may be using, and keeps them from starting.
//!
//! The processes are killed through their cgroups, which needs neither the runtime nor the control plane.
//!
//! While the mount table cannot be read, no pod starts, and the fence kills the pods that were last seen with the volume.
//! Those are all its users, because the table is read when the agent starts and before each start of a process.

use super::state::{Entry, now};
use crate::context::Context;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rkube_runtime::EventType;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The UIDs of the pods that have a volume mounted.
pub fn users(context: &Context, volume: &str) -> io::Result<BTreeSet<String>> {
    let users = context.volumes.users(volume)?;
    context.replicas.with(volume, |entry| {
        // Another thread may have recorded a later table, so only the pods that are gone are forgotten.
        let seen = entry.seen_users.get_or_insert_default();
        seen.retain(|uid| context.known.has(uid));
        seen.extend(users.iter().cloned());
    });
    Ok(users)
}

/// Returns whether the pods still had processes.
///
/// # Errors
/// Some processes may have been missed. All that were found are killed nevertheless.
pub fn kill_users(context: &Context, volume: &str) -> io::Result<bool> {
    let mut failure = None;
    let uids = users(context, volume).unwrap_or_else(|error| {
        failure = Some(error);
        context
            .replicas
            .with(volume, |entry| entry.seen_users.clone())
            .flatten()
            .unwrap_or_default()
    });
    let mut pids = Vec::new();
    for uid in uids {
        match context.processes_of(&uid) {
            Ok(found) => pids.extend(found),
            Err(error) => failure = Some(error),
        }
    }
    let mut had_processes = false;
    for pid in pids {
        had_processes |= kill(Pid::from_raw(pid), Signal::SIGKILL).is_ok();
    }
    failure.map_or(Ok(had_processes), Err)
}

fn volumes_where(context: &Context, selects: impl Fn(&Entry) -> bool) -> Vec<String> {
    let entries = context.replicas.entries();
    entries.iter().filter(|(_, entry)| selects(entry)).map(|(name, _)| name.clone()).collect()
}

/// Kills the pods of the volumes whose standby may have been promoted.
pub async fn enforce(context: &Arc<Context>) -> io::Result<()> {
    let node = &context.replicas.node;
    let fenced = volumes_where(context, |entry| {
        // Any other role is settled only after the pods have been killed.
        let may_have_pods = entry.replica.is_primary(node) || !entry.is_settled;
        may_have_pods && (entry.has_given_up() || !entry.replica.may_run(node, now()))
    });
    let unexamined = volumes_where(context, |entry| entry.seen_users.is_none());
    if fenced.is_empty() && unexamined.is_empty() {
        return Ok(());
    }
    let context = context.clone();
    let work = move || {
        let mut result = Ok(());
        for volume in &fenced {
            match kill_users(&context, volume) {
                Ok(true) => report_kill(&context, volume),
                Ok(false) => {}
                Err(error) => result = Err(error),
            }
        }
        result.and(unexamined.iter().try_for_each(|volume| users(&context, volume).map(drop)))
    };
    tokio::task::spawn_blocking(work).await?
}

fn report_kill(context: &Context, volume: &str) {
    tracing::warn!(volume, "killed the pods of a volume whose standby may have been promoted");
    let message =
        format!("Killed the pods of volume {volume}, because another node may be its primary");
    context.recorder.node(&context.replicas.node, EventType::Warning, "VolumeFenced", message);
}

/// Waits until all volumes that a pod has mounted allow it to start a process.
pub async fn until_allowed(context: &Context, uid: &str) {
    let mut has_warned = false;
    loop {
        match may_start(context, uid) {
            Ok(true) => return,
            Err(error) if !has_warned => {
                tracing::warn!(%error, uid, "failed to find the standby volumes of a pod, which waits");
                has_warned = true;
            }
            Ok(false) | Err(_) => {}
        }
        tokio::time::sleep(RECHECK_INTERVAL).await;
    }
}

fn may_start(context: &Context, uid: &str) -> io::Result<bool> {
    let mut mounted = BTreeSet::new();
    for volume in volumes_where(context, |_| true) {
        if users(context, &volume)?.contains(uid) {
            mounted.insert(volume);
        }
    }
    let is_fenced = |entry: &Entry| {
        entry.has_given_up() || !entry.replica.may_start(&context.replicas.node, now())
    };
    Ok(!volumes_where(context, is_fenced).iter().any(|volume| mounted.contains(volume)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::KubeletConfig;
    use crate::host::cgroup::Cgroups;
    use crate::host::mounts::{while_proc_is_unreadable, with_own_mounts};
    use crate::pods::objects::Objects;
    use nix::mount::{MsFlags, mount};
    use rkube_api::extensions::standby::{Policy, Roles};
    use rkube_process::Tasks;
    use rkube_wire::volumes::standby::Assignment;
    use std::fs;
    use std::os::unix::process::ExitStatusExt;
    use std::path::Path;
    use std::process::{Child, Command, Stdio};

    /// A node without a control plane, which has volume `v`, and plain directories as its cgroups.
    fn isolated_node(dir: &Path) -> Context {
        let config = KubeletConfig {
            node_name: "a".into(),
            data_dir: dir.join("a b"),
            cgroup_root: "/pods".into(),
            ..KubeletConfig::default()
        };
        let api = tower::service_fn(|_: http::Request<kube::client::Body>| {
            std::future::pending::<io::Result<http::Response<kube::client::Body>>>()
        });
        let client = kube::Client::new(api, "");
        let (changed, _) = tokio::sync::mpsc::channel(1);
        let objects = Objects::start(client.clone(), changed, Tasks::default());
        let runtime = Arc::new(rkube_cri::FakeRuntime::default());
        let network = Arc::new(crate::NoPodNetwork);
        let mut context = Context::new(
            config,
            client,
            runtime,
            objects,
            network,
            Default::default(),
            Tasks::default(),
        )
        .unwrap();
        context.cgroups = Cgroups::parse(&format!("{} cgroup2 rw", dir.display()));
        let policy = Policy { interval_seconds: 60, automatic: true, max_data_loss_seconds: 300 };
        context.replicas.assign(Assignment {
            volume: "v".into(),
            roles: Roles::new("a", policy),
            bytes: 0,
            address: None,
            group: "v".into(),
            release: false,
        });
        context
    }

    /// The process exits when its input is closed.
    fn start_pod(cgroups: &Path, uid: &str) -> Child {
        let process = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let cgroup = cgroups.join(format!("pods/pod{uid}"));
        fs::create_dir_all(&cgroup).unwrap();
        fs::write(cgroup.join("cgroup.procs"), process.id().to_string()).unwrap();
        process
    }

    #[test]
    fn only_the_users_are_killed_while_mounts_are_unreadable() {
        with_own_mounts(|dir| {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let _entered = runtime.enter();
            let context = isolated_node(dir);
            let data = context.volumes.put_unlimited("v").unwrap().path;
            let target = context.config.pod_dir("user").join("volumes/data");
            fs::create_dir_all(&target).unwrap();
            mount(Some(&data), &target, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
            assert!(may_start(&context, "user").unwrap());
            let processes = ["user", "other"].map(|uid| start_pod(dir, uid));

            while_proc_is_unreadable(|| {
                assert!(may_start(&context, "user").is_err());
                assert!(kill_users(&context, "v").is_err());
            });
            let signals = processes.map(|mut process| process.wait().unwrap().signal());
            assert_eq!(signals, [Some(Signal::SIGKILL as i32), None]);
        });
    }
}
