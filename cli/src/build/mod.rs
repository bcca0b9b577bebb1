//! Builds an image on a node: checks the Dockerfile, lists the context, uploads what the node lacks and shows progress.
//!
//! [`rkube_dockerfile::protocol`] describes the exchange with the node's agent.

mod agent;
mod digests;
mod display;
mod inputs;
mod nodes;
mod options;
mod output;
mod scan;
#[cfg(test)]
mod tests;
mod upload;

pub use agent::Agent;
pub use display::size;
pub use inputs::read_ignore;
pub use nodes::{builders, choose_node, is_simulated, unready_agents};
pub use options::{BuildOptions, ContextSource, DockerfileSource, Output, Progress, SecretSource};

use crate::build_pod::{Placement, PodNetwork};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::images::{self, Image};
use crate::scope::Scope;
use display::Display;
use futures::future::{Fuse, FutureExt, join_all};
use futures::{StreamExt, pin_mut};
use nodes::Node;
use rkube_dockerfile::protocol::{self, BuildRequest, Built, Credentials, Event};
use rkube_dockerfile::{Build, ContextFilter, Dockerfile, Network, Platform};
use scan::Directory;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How often the times of running steps are redrawn.
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

/// How long a node may send nothing. It sends heartbeats much more often.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(120);

/// Builds an image, gives it its names, shares it with other nodes and pushes it if the options request that.
pub async fn build(ctx: &Context, options: &BuildOptions) -> Result<Image> {
    if options.audience == images::Audience::Cluster && Scope::of(ctx).await? != Scope::Cluster {
        return Err(Error::msg("only an administrator can share an image with all namespaces"));
    }
    let mut display = Display::new(&ctx.io, options);
    let dockerfile = inputs::read_dockerfile(options)?;
    let mut request = inputs::request(options, &dockerfile)?;
    let node =
        nodes::select(ctx, options.node.as_deref(), request.options.platform.as_ref()).await?;
    let selected = select(&dockerfile, &request, &node.platform)?;
    let mut directories = inputs::directories(options, &selected)?;

    let listing = list_files(directories.clone(), &mut request, ctx);
    let listing = display.during("list the files of the context", listing);
    let (listed, credentials) =
        futures::join!(listing, credentials(ctx, &node, &selected, options.pull));
    listed?;
    request.credentials = credentials;

    let agent = Agent::new(ctx, &node.name).await?;
    let network =
        PodNetwork { is_host: options.network == Network::Host, extra_hosts: &options.extra_hosts };
    let built = loop {
        let placement = Placement::acquire(ctx, &node.name, network).await?;
        let result =
            execute(&agent, &placement, &request, &directories, &dockerfile, &mut display).await;
        placement.release().await;
        match result? {
            Some(built) => break built,
            None if request.whole_contexts => {
                return Err(agent.lost("it rejects the list of files"));
            }
            None => request.whole_contexts = true,
        }
        directories.iter_mut().for_each(|directory| directory.filter = ContextFilter::everything());
        let listing = list_files(directories.clone(), &mut request, ctx);
        display.during("list the files for ONBUILD", listing).await?;
    };
    if let Some(destination) = options.output.clone() {
        display.during("write the files", output::write(ctx, &agent, &built, destination)).await?;
        if options.tags.is_empty() {
            let Built { digest, id, config, .. } = built;
            return Ok(Image { reference: digest.clone(), digest, id, config, shared: false });
        }
    }
    let publishing =
        images::publish_build(ctx, &node.name, &built.digest, &options.tags, options.audience);
    let reference = display.during("share the image", publishing).await?;
    if options.push {
        for tag in &options.tags {
            let pushing = images::push(ctx, &node.name, &built.digest, tag);
            let digest = display.during(&format!("push {tag}"), pushing).await?;
            display.note(&format!("Pushed {tag}@{digest}"));
        }
    }
    display.summary(&options.tags, &built, &node.name);
    Ok(Image { reference, digest: built.digest, id: built.id, config: built.config, shared: true })
}

/// Checks what needs no node: the syntax of the Dockerfile, the names and the secrets.
pub fn check(options: &BuildOptions) -> Result<()> {
    inputs::request(options, &inputs::read_dockerfile(options)?).map(drop)
}

/// The images that a build reads, such as those of `FROM`, on a node with this machine's architecture.
pub fn base_images(options: &BuildOptions) -> Result<Vec<String>> {
    let dockerfile = inputs::read_dockerfile(options)?;
    let request = inputs::request(options, &dockerfile)?;
    let selected = select(&dockerfile, &request, &Platform::linux(std::env::consts::ARCH))?;
    Ok(selected.images().iter().map(|image| image.name.reference.clone()).collect())
}

/// The stages that a request needs on a node of this platform.
fn select<'a>(
    dockerfile: &'a Dockerfile,
    request: &BuildRequest,
    node: &Platform,
) -> Result<Build<'a>> {
    dockerfile
        .select(&request.options, node)
        .map_err(|e| Error::msg(format!("{e}{}", display::excerpt(dockerfile.text(), e.line))))
}

/// Adds the files of every context to the request.
async fn list_files(
    directories: Vec<Directory>,
    request: &mut BuildRequest,
    ctx: &Context,
) -> Result<()> {
    for directory in directories {
        let name = directory.name.clone();
        let scan = move || directory.scan(digests::cache_directory().as_deref());
        let listing = inputs::blocking("list", scan).await?;
        listing.warnings.iter().for_each(|warning| ctx.io.warn(warning));
        match name {
            None => request.context = listing.entries,
            Some(name) => drop(request.named_contexts.insert(name, listing.entries)),
        }
    }
    Ok(())
}

/// The credentials for the images that the node may have to pull. A credential helper can be slow, or prompt.
async fn credentials(
    ctx: &Context,
    node: &Node,
    build: &Build<'_>,
    pull: bool,
) -> BTreeMap<String, Credentials> {
    let missing = join_all(build.images().iter().map(|image| async {
        let reference = image.name.reference.as_str();
        // If the lookup fails, the build reports the cause.
        let is_present = !pull
            && image.name.platform == node.platform
            && matches!(images::find(ctx, &node.name, reference).await, Ok(Some(_)));
        (!is_present).then_some(reference)
    }));
    images::credentials(missing.await.into_iter().flatten()).await.unwrap_or_else(|error| {
        ctx.io.warn(&format!("pulling without credentials: {}", error.unprefixed()));
        BTreeMap::new()
    })
}

/// Starts the build and follows its events to the end. `None` if the node needs all files of the contexts.
async fn execute(
    agent: &Agent<'_>,
    placement: &Placement<'_>,
    request: &BuildRequest,
    directories: &[Directory],
    dockerfile: &Dockerfile,
    display: &mut Display,
) -> Result<Option<Built>> {
    let body = serde_json::to_vec(request).map_err(|e| Error::msg(e.to_string()))?;
    if body.len() > protocol::MAX_REQUEST_BYTES {
        return Err(Error::msg("the context has too many files: exclude some in .dockerignore"));
    }
    let events = agent.start(placement, body).await?;
    let mut last_event = Instant::now();
    let uploading = Fuse::terminated();
    pin_mut!(events, uploading);
    let mut redraw = tokio::time::interval(REDRAW_INTERVAL);
    redraw.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let event = tokio::select! {
            // A failed build explains a failed upload, so events come first.
            biased;
            event = events.next() => event.ok_or_else(|| agent.lost("the response ended"))??,
            uploaded = &mut uploading => {
                uploaded?;
                display.finish_upload();
                continue;
            }
            _ = redraw.tick() => {
                if last_event.elapsed() > SILENCE_TIMEOUT {
                    return Err(agent.lost("the node stopped responding"));
                }
                display.redraw();
                continue;
            }
        };
        last_event = Instant::now();
        match event {
            Event::Upload { digests } => {
                let files = upload::locate(&digests, request, directories)?;
                display.start_upload(files.len(), files.iter().map(|file| file.size).sum());
                uploading.set(upload::send(agent, files).fuse());
            }
            Event::Started { step, name } => display.start(step, &name),
            Event::Output { step, line } => display.output(step, &line),
            Event::Finished { step, cached } => display.finish(step, cached),
            Event::Warning { message } => display.warn(&message),
            Event::Heartbeat => {}
            Event::Incomplete => return Ok(None),
            Event::Built(built) => {
                display.finish_upload();
                return Ok(Some(built));
            }
            Event::Failed { step, message } => {
                return Err(display.failure(step, &message, dockerfile));
            }
        }
    }
}
