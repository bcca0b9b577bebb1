//! `compose cp`.

use crate::args::{CpArgs, ProjectFlags};
use crate::project::Deployed;
use rkube_kubectl_core::context::Context;
use rkube_kubectl_core::copy::Remote;
use rkube_kubectl_core::error::{Error, Result};
use rkube_kubectl_core::resource;
use std::path::Path;

/// Splits `SERVICE:PATH`. A local path may contain a colon if it starts with a dot or is absolute.
pub fn remote(text: &str) -> Option<(&str, &str)> {
    let is_local = text.starts_with('.') || Path::new(text).is_absolute();
    if is_local { None } else { text.split_once(':') }
}

pub async fn cp(ctx: &Context, flags: &ProjectFlags, args: &CpArgs) -> Result<()> {
    let services = [&args.source, &args.destination].into_iter().filter_map(|path| remote(path));
    let names = Vec::from_iter(services.map(|(service, _)| service.to_owned()));
    copy(&Deployed::find(ctx, flags, &names).await?, args).await
}

pub async fn copy(deployed: &Deployed<'_>, args: &CpArgs) -> Result<()> {
    let ctx = deployed.session.ctx;
    let from = args.source.as_str();
    let to = args.destination.as_str();
    if from == "-" || to == "-" {
        return Err(Error::msg(
            "archives on stdin and stdout are not supported; run tar with `compose exec -T`",
        ));
    }
    let ((service, path), is_upload) = match (remote(from), remote(to)) {
        (Some(source), None) => (source, false),
        (None, Some(destination)) => (destination, true),
        _ => return Err(Error::msg("exactly one of the paths must have the form SERVICE:PATH")),
    };
    let names = [service.to_owned()];
    // As in Docker, the path is relative to the container's root.
    let path = format!("/{}", path.trim_start_matches('/'));
    let pods = ctx.resource("pods").await?;
    for target in deployed.running(&names, args.index)? {
        let pod = resource::from_item(&pods, target.pod);
        let container = Remote { pod: &pod, container: target.service.container };
        if !is_upload {
            return container.download(ctx, &path, Path::new(to)).await;
        }
        container.upload(ctx, Path::new(from), &path).await?;
    }
    Ok(())
}
