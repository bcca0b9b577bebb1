//! `compose start`, `stop`, `kill` and `restart`.

use super::args::{ProjectFlags, RestartArgs, Services, StartArgs};
use super::decide::{Recreate, Step, steps};
use super::lifecycle::Lifecycle;
use super::order::{closure, dependencies};
use super::project::Deployed;
use super::state::OwnedWorkload;
use rkube_kubectl_core::context::Context;
use rkube_kubectl_core::error::{Error, Result};

pub async fn start(ctx: &Context, flags: &ProjectFlags, args: &StartArgs) -> Result<()> {
    let names = &args.services.names;
    let deployed = Deployed::find(ctx, flags, names).await?;
    let Deployed { session, tracker, workloads, .. } = &deployed;
    if let Some(name) =
        names.iter().find(|name| !workloads.iter().any(|w| w.service(name).is_some()))
    {
        return Err(Error::msg(format!("service {name:?} has no container to start; run `up`")));
    }
    let is_needed = |member: &OwnedWorkload, other: &OwnedWorkload| {
        dependencies(member, other).next().is_some()
    };
    let selected = closure(deployed.select(names), workloads, is_needed);
    if selected.is_empty() {
        return Err(Error::msg(format!(
            "project {:?} has no container to start; run `up`",
            session.project
        )));
    }
    Lifecycle::new(session, tracker, None)
        .launch_and_wait(&resume(&deployed, &selected)?, args.wait)
        .await
}

pub async fn stop(
    ctx: &Context,
    flags: &ProjectFlags,
    services: &Services,
    timeout: Option<u32>,
) -> Result<()> {
    let deployed = Deployed::find(ctx, flags, &services.names).await?;
    let lifecycle = Lifecycle::new(&deployed.session, &deployed.tracker, timeout);
    lifecycle.stop_all(&deployed.select(&services.names)).await
}

pub async fn restart(ctx: &Context, flags: &ProjectFlags, args: &RestartArgs) -> Result<()> {
    let deployed = Deployed::find(ctx, flags, &args.services.names).await?;
    let follows = |member: &OwnedWorkload, other: &OwnedWorkload| {
        !args.no_deps && dependencies(other, member).any(|(_, dependency)| dependency.restart)
    };
    let selected = closure(deployed.select(&args.services.names), &deployed.workloads, follows);
    let lifecycle = Lifecycle::new(&deployed.session, &deployed.tracker, args.timeout.seconds);
    lifecycle.stop_all(&selected).await?;
    lifecycle.launch(&resume(&deployed, &selected)?).await
}

/// The steps that start those of the workloads that do not run.
fn resume(deployed: &Deployed<'_>, workloads: &[OwnedWorkload]) -> Result<Vec<Step>> {
    // A Deployment that `rkubectl scale` has emptied gets its planned replicas back.
    let replicas =
        |w: &OwnedWorkload| if w.replicas() == 0 { w.record.replicas } else { w.replicas() };
    let wanted =
        Vec::from_iter(workloads.iter().map(|workload| workload.definition(replicas(workload))));
    deployed.tracker.read(|snapshot| steps(snapshot, &wanted, |_| Recreate::Never))
}
