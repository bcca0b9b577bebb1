//! `compose cp`.

use crate::args::{CpArgs, ProjectFlags};
use crate::file_sync::Route;
use crate::node_paths::require_release;
use crate::project::Deployed;
use crate::session::typed;
use crate::state::{Container, State, is_scheduled};
use rkube_api::extensions::file_sync::has_plain_files;
use rkube_api::object::{name, namespace, text};
use rkube_api::release::Release;
use rkube_cli::context::Context;
use rkube_cli::copy::Remote;
use rkube_cli::error::{Error, Result};
use rkube_cli::resource;
use rkube_cli::transfer::{ContainerFiles, STREAM};
use serde_json::Value;
use std::io::IsTerminal;
use std::path::Path;

/// Splits `SERVICE:PATH`. A local path may contain a colon if it starts with a dot or is absolute.
pub fn remote(text: &str) -> Option<(&str, &str)> {
    let is_local = text.starts_with('.') || Path::new(text).is_absolute();
    if is_local { None } else { text.split_once(':') }
}

pub async fn cp(ctx: &Context, flags: &ProjectFlags, args: &CpArgs) -> Result<()> {
    let services = [&args.source, &args.destination].into_iter().filter_map(|path| remote(path));
    let names = Vec::from_iter(services.map(|(service, _)| service.to_owned()));
    let is_selected = |container: &Container<'_>| {
        !container.workload.is_one_off()
            && names.contains(&container.service.name)
            && args.index.is_none_or(|index| index == container.number)
    };
    copy(&Deployed::find(ctx, flags, &names).await?, args, is_selected).await
}

/// One side of a copy is a container, and the other is local.
struct Transfer<'a> {
    is_upload: bool,
    local: &'a str,
    /// An absolute path.
    remote: String,
    follow_link: bool,
}

/// A container, which need not run.
struct Target {
    pod: Value,
    container: String,
    is_running: bool,
}

/// Copies to the selected containers, or from the first of them.
pub async fn copy(
    deployed: &Deployed<'_>,
    args: &CpArgs,
    is_selected: impl Fn(&Container<'_>) -> bool,
) -> Result<()> {
    let ((service, path), local, is_upload) =
        match (remote(&args.source), remote(&args.destination)) {
            (Some(source), None) => (source, &args.destination, false),
            (None, Some(destination)) => (destination, &args.source, true),
            _ => {
                return Err(Error::msg("exactly one of the paths must have the form SERVICE:PATH"));
            }
        };
    let mut targets = targets(deployed, is_selected)?;
    if targets.is_empty() {
        let replica = args.index.map(|index| format!(" #{index}")).unwrap_or_default();
        return Err(Error::msg(format!("service {service:?} has no container{replica}")));
    }
    if !is_upload {
        targets.truncate(1);
    }
    let targets = targets.into_iter().collect::<Result<Vec<_>>>()?;
    if local == STREAM && targets.len() > 1 {
        return Err(Error::msg("stdin can be copied to only one replica; select it with --index"));
    }
    if local == STREAM && !is_upload && std::io::stdout().is_terminal() {
        return Err(Error::msg("stdout is a terminal; redirect it to a file"));
    }
    // As in Docker, the path is relative to the container's root.
    let remote = format!("/{}", path.trim_start_matches('/'));
    let transfer = Transfer { is_upload, local, remote, follow_link: args.follow_link };
    for target in targets {
        if has_plain_files(&typed(target.pod["spec"].clone())?) {
            copy_on_node(deployed, &target, &transfer).await?;
        } else {
            copy_with_tar(deployed.session.ctx, target, &transfer).await?;
        }
    }
    Ok(())
}

/// The selected containers, with an error for each one whose files cannot be reached.
fn targets(
    deployed: &Deployed<'_>,
    is_selected: impl Fn(&Container<'_>) -> bool,
) -> Result<Vec<Result<Target>>> {
    let target = |container: &Container<'_>| {
        let shown = container.name(&deployed.session.project);
        let state = container.state();
        if state == State::Unknown {
            return Err(Error::msg(format!("the node of the container {shown} is unreachable")));
        }
        let pod = container.active_pod().filter(|pod| is_scheduled(pod));
        let pod =
            pod.ok_or_else(|| Error::msg(format!("the container {shown} has no pod on a node")))?;
        let is_running = state == State::Running;
        Ok(Target { pod: pod.clone(), container: container.service.container.clone(), is_running })
    };
    deployed.tracker.read(|snapshot| {
        let containers = snapshot.containers_and_one_offs();
        containers.iter().filter(|container| is_selected(container)).map(target).collect()
    })
}

async fn copy_on_node(
    deployed: &Deployed<'_>,
    target: &Target,
    transfer: &Transfer<'_>,
) -> Result<()> {
    let Deployed { session, tracker, .. } = deployed;
    let Target { pod, container, .. } = target;
    let node = text(&pod["spec"]["nodeName"]);
    let segments = ["files", "containers", namespace(pod), name(pod), container, "archive"];
    let (route, ()) = tokio::try_join!(
        Route::new(node, &segments).scoped(session.ctx, namespace(pod)),
        require_release(session, tracker, Release::V0_4, "copying files", node),
    )?;
    let files = ContainerFiles { ctx: session.ctx, route: route.path() };
    if transfer.is_upload {
        files.upload(transfer.local, &transfer.remote, transfer.follow_link).await
    } else {
        files.download(&transfer.remote, transfer.local, transfer.follow_link).await
    }
}

/// Only a process in the container sees the files of such a pod.
async fn copy_with_tar(ctx: &Context, target: Target, transfer: &Transfer<'_>) -> Result<()> {
    if !target.is_running || transfer.local == STREAM {
        return Err(Error::msg(
            "with its own runtime or user namespace, the container must run, and `-` is not supported",
        ));
    }
    let pod = resource::from_item(&ctx.resource("pods").await?, target.pod);
    let container = Remote { pod: &pod, container: target.container };
    let local = Path::new(transfer.local);
    if transfer.is_upload {
        return container.upload(ctx, local, &transfer.remote).await;
    }
    match container.download(ctx, &transfer.remote, local).await? {
        0 => Ok(()),
        skipped => Err(Error::msg(format!("{skipped} links or devices were not copied"))),
    }
}
