//! Pulls and builds the images of services: `compose build`, `pull` and `push`, and the first step of `up`.

use super::build_order;
use super::exec::variables;
use crate::args::{BuildArgs, ImageFlags, ProjectFlags, Pull, PullArgs, PushArgs};
use crate::objects::{Namespace, SUPPORTING_KINDS, ensure_namespace};
use crate::project::Checked;
use crate::release::Contents;
use crate::session::Session;
use crate::state::OwnedWorkload;
use futures::future::{join_all, try_join_all};
use rkube_api::extensions::images::{is_shared_reference, qualified};
use rkube_api::object::{containers, text};
use rkube_cli::build::{
    self, BuildOptions, ContextSource, DockerfileSource, Progress, SecretSource,
};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::images::{self, Audience, PullPolicy, inventory};
use rkube_cli::scope::Scope;
use rkube_cli::simulation::Simulation;
use rkube_compose_planner::labels::ServiceRecord;
use rkube_compose_planner::model::{self, Build, MountKind, Service};
use rkube_compose_planner::{Image, Model};
use rkube_dockerfile::Network;
use rkube_dockerfile::protocol::ExtraHost;
use rkube_wire::plan::Topic;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The length of an image's whole ID.
const ID_DIGITS: usize = 64;

/// The images of some services.
#[derive(Clone, Default)]
pub struct Obtained {
    /// Empty if the user may not inspect images.
    pub by_service: BTreeMap<String, Image>,
    /// The services whose images nodes pull from a registry.
    pub pulled: BTreeSet<String>,
    /// See [`Inputs::volume_images`](rkube_compose_planner::Inputs::volume_images).
    pub of_volumes: BTreeMap<String, String>,
}

impl Obtained {
    /// The reference by which the pods of a service name its image, or else the name in the file.
    pub fn reference(&self, service: &ServiceRecord) -> String {
        self.by_service.get(&service.name).map_or(&service.image, |image| &image.reference).clone()
    }
}

/// How an image is obtained.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Source {
    Build,
    /// Build the image if resolving it with this policy yields none.
    BuildUnless(PullPolicy),
    Resolve(PullPolicy),
}

impl Source {
    fn may_build(self) -> bool {
        !matches!(self, Source::Resolve(_))
    }
}

/// How `up` obtains a service's image. As in Docker Compose, a buildable image with a name is pulled if possible.
pub fn source(service: &Service, flags: ImageFlags) -> Source {
    let can_build = service.build.is_some() && !flags.no_build;
    if can_build && flags.build {
        return Source::Build;
    }
    let policy = match (flags.pull, service.pull_policy.unwrap_or_default()) {
        (Pull::Policy, model::PullPolicy::Build) if can_build => return Source::Build,
        _ if service.image.is_none() => PullPolicy::Never,
        (Pull::Always, _) | (Pull::Policy, model::PullPolicy::Always) => PullPolicy::Always,
        (Pull::Never, _) | (Pull::Policy, model::PullPolicy::Never) => PullPolicy::Never,
        _ => PullPolicy::Missing,
    };
    if can_build { Source::BuildUnless(policy) } else { Source::Resolve(policy) }
}

/// For each image name that `up` has pinned to a digest, the reference with that digest.
fn deployed_references(workloads: &[OwnedWorkload]) -> BTreeMap<&str, &str> {
    let mut references = BTreeMap::new();
    for workload in workloads {
        for container in containers(workload.pod_spec()) {
            let reference = text(&container["image"]);
            let Some((name, _digest)) = reference.split_once('@') else { continue };
            // A digest that the file itself had must not outlast its removal there.
            if workload.record.services.iter().any(|service| service.image == name) {
                references.insert(name, reference);
            }
        }
    }
    references
}

/// Pulls and builds the images of services concurrently. `live` are the project's workloads.
pub async fn obtain(
    session: &Session<'_>,
    checked: &Checked,
    services: &BTreeSet<String>,
    live: &[OwnedWorkload],
    flags: ImageFlags,
) -> Result<Obtained> {
    let ctx = session.images();
    let model = &checked.model;
    // Services may share an image, which only one of them needs to build.
    let mut sources = BTreeMap::<String, (&str, Source)>::new();
    for name in services {
        let source = source(&model.services[name], flags);
        let (builder, chosen) =
            sources.entry(model.image_name(name)).or_insert((name.as_str(), source));
        if source.may_build() && !chosen.may_build() {
            *builder = name.as_str();
            *chosen = source;
        }
    }
    let builds_nothing = sources.values().all(|(_, source)| !source.may_build());
    let only_pulls_missing =
        sources.values().all(|(_, source)| *source == Source::Resolve(PullPolicy::Missing));
    let deployed = deployed_references(live);
    // A tenant's pods may have pull secrets that the user lacks.
    let may_leave_to_pods = deployed.is_empty() && Scope::of(ctx).await? != Scope::Cluster;
    let resolved = async {
        let node = build::choose_node(ctx).await?;
        let resolutions = sources.iter().map(|(image, (_, source))| {
            let deployed = deployed.get(image.as_str()).copied();
            resolve(session, &node, image, deployed, *source, flags)
        });
        try_join_all(resolutions).await
    };
    let found = match resolved.await {
        Err(error) if only_pulls_missing && (error.is_forbidden() || may_leave_to_pods) => {
            let cause = error.unprefixed();
            ctx.io.warn(&format!(
                "cannot inspect images: their HEALTHCHECK and VOLUME are unknown, and a changed tag is not noticed: {}",
                cause.lines().next().unwrap_or_default()
            ));
            return Ok(Obtained { pulled: services.clone(), ..Obtained::default() });
        }
        Err(_) if builds_nothing && build::is_simulated(ctx).await => {
            return Ok(Obtained::default());
        }
        result => result?,
    };
    let mut missing = BTreeSet::new();
    // A simulation builds nothing.
    if session.simulation.is_none() {
        for ((service, _), found) in sources.values().zip(&found) {
            if found.is_none() {
                missing.insert((*service).to_owned());
            }
        }
        let shared = found.iter().flatten().filter(|image| image.shared);
        let digests = Vec::from_iter(shared.map(|image| image.digest.as_str()));
        images::lend(ctx, &digests, ensure_namespace(session)).await?;
    }
    let args = BuildArgs { quiet: flags.quiet_build, ..BuildArgs::default() };
    let built = build_all(session, checked, missing, &args).await?;

    let mut obtained = Obtained::default();
    let found = BTreeMap::from_iter(sources.keys().zip(found));
    for name in services {
        let image = model.image_name(name);
        let (builder, source) = sources[&image];
        let Some(image) = found[&image].as_ref().or_else(|| built.get(builder)) else {
            // Only a simulation lacks images.
            if !source.may_build() {
                obtained.pulled.insert(name.clone());
            }
            continue;
        };
        let images::Image { reference, id, config, shared, .. } = image.clone();
        obtained.by_service.insert(name.clone(), Image { reference, digest: id, config });
        if !shared {
            obtained.pulled.insert(name.clone());
        }
    }
    obtained.of_volumes = resolve_volume_images(session, model, services, live, flags).await?;
    Ok(obtained)
}

/// Finds or pulls the images that services mount, which the builds may just have changed.
async fn resolve_volume_images(
    session: &Session<'_>,
    model: &Model,
    services: &BTreeSet<String>,
    live: &[OwnedWorkload],
    flags: ImageFlags,
) -> Result<BTreeMap<String, String>> {
    let mounts = services.iter().flat_map(|name| &model.services[name].volumes);
    let mounts = mounts.filter(|mount| mount.kind == MountKind::Image);
    let names = BTreeSet::from_iter(mounts.filter_map(|mount| mount.source.as_deref()));
    let mut references = BTreeMap::new();
    if names.is_empty() {
        return Ok(references);
    }
    let node = build::choose_node(session.images()).await?;
    let in_use = Vec::from_iter(live.iter().flat_map(Contents::images_of));
    for name in names {
        let pinned = format!("{name}@");
        let deployed = in_use.iter().find(|reference| reference.starts_with(&pinned));
        let source = Source::Resolve(PullPolicy::Missing);
        let image =
            resolve(session, &node, name, deployed.map(String::as_str), source, flags).await?;
        let Some(image) = image else { continue };
        if image.shared && session.simulation.is_none() {
            images::lend(session.images(), &[&image.digest], ensure_namespace(session)).await?;
        }
        references.insert(name.to_owned(), image.reference);
    }
    Ok(references)
}

/// Makes sure that the nodes can get the images with which workloads were recorded.
pub async fn confirm_recorded(
    session: &Session<'_>,
    workloads: &[&OwnedWorkload],
) -> Result<Obtained> {
    let ctx = session.images();
    let references = BTreeSet::from_iter(workloads.iter().copied().flat_map(Contents::images_of));
    if references.is_empty() || build::is_simulated(ctx).await {
        return Ok(Obtained::default());
    }
    let node = build::choose_node(ctx).await?;
    let resolutions = references.iter().map(async |reference| {
        let policy =
            if is_shared_reference(reference) { PullPolicy::Never } else { PullPolicy::Missing };
        let image = resolve(
            session,
            &node,
            reference,
            None,
            Source::Resolve(policy),
            ImageFlags::default(),
        )
        .await?;
        Ok::<_, Error>(image.map(|image| (reference.as_str(), image)))
    });
    let found = BTreeMap::from_iter(try_join_all(resolutions).await?.into_iter().flatten());
    let mut obtained = Obtained::default();
    for workload in workloads {
        for service in &workload.record.services {
            let container = containers(workload.pod_spec())
                .find(|container| container["name"] == service.container);
            let reference = container.map_or("", |container| text(&container["image"]));
            let Some(images::Image { id, config, shared, .. }) = found.get(reference).cloned()
            else {
                continue;
            };
            obtained.by_service.insert(
                service.name.clone(),
                Image { reference: reference.into(), digest: id, config },
            );
            if !shared {
                obtained.pulled.insert(service.name.clone());
            }
        }
    }
    Ok(obtained)
}

/// Records whether `up` would pull or build an image, of which the node has the version `found`.
fn plan_image(
    simulation: &Simulation<'_>,
    image: &str,
    found: Option<images::Image>,
    source: Source,
) -> Result<Option<images::Image>> {
    let action = match (source, &found) {
        (Source::Resolve(PullPolicy::Never), None) => return Err(no_such_image(image)),
        (Source::Build, _) | (Source::BuildUnless(PullPolicy::Never), None) => "built",
        (Source::Resolve(PullPolicy::Always), _) | (Source::Resolve(_), None) => "pulled",
        (Source::BuildUnless(PullPolicy::Always), _) | (_, None) => "pulled or built",
        (_, Some(_)) => return Ok(found),
    };
    let consequence = match found {
        Some(_) => "If it changes, its services are replaced.",
        None => "Its HEALTHCHECK and VOLUME are unknown.",
    };
    simulation
        .skip(Topic::Containers, format!("The image {image} would be {action}. {consequence}"));
    Ok(found)
}

fn no_such_image(image: &str) -> Error {
    Error::msg(format!("no such image: {image}; it may be neither pulled nor built"))
}

/// Finds or pulls an image. `None` means that it must be built.
///
/// A node that lacks the name gets the `deployed` version, because the tag may have moved in the registry. Otherwise the
/// failure of the usual node would upgrade a database, and its return would downgrade it.
async fn resolve(
    session: &Session<'_>,
    node: &str,
    name: &str,
    deployed: Option<&str>,
    source: Source,
    flags: ImageFlags,
) -> Result<Option<images::Image>> {
    let policy = match source {
        Source::BuildUnless(policy) | Source::Resolve(policy) => Some(policy),
        Source::Build => None,
    };
    let digits = name.strip_prefix("sha256:").unwrap_or(name);
    let is_id = digits.len() == ID_DIGITS && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_id && let Some((_, image)) = inventory::lookup(session.images(), node, name).await? {
        return Ok(Some(image));
    }
    let may_reuse = matches!(policy, Some(PullPolicy::Missing | PullPolicy::Never));
    let mut image = name;
    let mut found = None;
    if may_reuse || session.simulation.is_some() {
        found = images::find(session.images(), node, name).await?;
    }
    if let Some(deployed) = deployed
        && found.is_none()
        && policy == Some(PullPolicy::Missing)
    {
        image = deployed;
        found = images::find(session.images(), node, deployed).await?;
    }
    if let Some(simulation) = session.simulation {
        return plan_image(simulation, image, found, source);
    }
    let Some(policy) = policy else { return Ok(None) };
    let can_build = matches!(source, Source::BuildUnless(_));
    match (&found, policy) {
        (None, PullPolicy::Never) if !can_build => return Err(no_such_image(image)),
        (None, PullPolicy::Missing | PullPolicy::Always) => {}
        _ => return Ok(found),
    }
    match pull_image(session, node, image, policy, flags.quiet_pull).await {
        Err(Error::Image(cause)) if can_build => {
            session.report("Image", image, &format!("Building it instead: {cause}"));
            Ok(None)
        }
        pulled => pulled.map(Some),
    }
}

async fn pull_image(
    session: &Session<'_>,
    node: &str,
    image: &str,
    policy: PullPolicy,
    is_quiet: bool,
) -> Result<images::Image> {
    let report = |event| {
        if !is_quiet {
            session.report("Image", image, event);
        }
    };
    report("Pulling");
    let pulled =
        images::resolve(session.images(), node, image, policy).await.map_err(
            |error| match error {
                Error::Image(cause) if !cause.contains(image) => {
                    Error::Image(format!("failed to pull {image}: {cause}"))
                }
                error => error,
            },
        )?;
    report("Pulled");
    Ok(pulled)
}

/// Builds the images of services. All Dockerfiles are checked before the first build starts.
async fn build_all(
    session: &Session<'_>,
    checked: &Checked,
    services: BTreeSet<String>,
    args: &BuildArgs,
) -> Result<BTreeMap<String, images::Image>> {
    let services = build_order::with_contexts(&checked.model, services);
    let mut options = BTreeMap::new();
    let mut base_images = BTreeMap::new();
    for service in &services {
        let progress = if args.quiet {
            Progress::Quiet
        } else {
            args.progress.unwrap_or(session.flags.progress)
        };
        let next = BuildOptions { progress, ..build_options(checked, service, args)? };
        base_images.insert(service.clone(), build::base_images(&next)?);
        options.insert(service, next);
    }
    let groups = build_order::groups(&checked.model, &base_images)?;
    if !groups.is_empty() && !args.cluster_wide {
        ensure_namespace(session).await?;
    }
    let mut built = BTreeMap::<String, images::Image>::new();
    for group in &groups {
        let builds = group.iter().map(async |service| {
            let mut options = options[service].clone();
            // Another user of the namespace could move the name of a base service's image.
            for (base, image) in &built {
                let name = checked.model.image_name(base);
                for context in options.contexts.values_mut() {
                    if matches!(context, ContextSource::Image(named) if *named == name) {
                        *context = ContextSource::Image(image.reference.clone());
                    }
                }
            }
            let image = build::build(session.images(), &options).await?;
            if !args.quiet {
                session.report("Image", &checked.model.image_name(service), "Built");
            }
            Ok::<_, Error>((service.clone(), image))
        });
        let images = try_join_all(builds).await?;
        built.extend(images);
    }
    Ok(built)
}

fn build_options(checked: &Checked, name: &str, args: &BuildArgs) -> Result<BuildOptions> {
    let failed =
        |key: &str, problem: &str| checked.error_at(&["services", name, "build", key], problem);
    let model = &checked.model;
    let service = model.services.get(name);
    let Some((service, build)) = service.zip(service.and_then(|service| service.build.as_ref()))
    else {
        return Err(Error::msg(format!(
            "service {name:?} is used as a build context, but is disabled or has no build"
        )));
    };
    let mut secrets = BTreeMap::new();
    for secret in &build.secrets {
        let content = checked.content("secrets", &secret.source, &model.secrets)?;
        let content = content
            .ok_or_else(|| failed("secrets", "a build secret needs `file` or `environment`"))?;
        secrets.insert(
            secret.target.clone().unwrap_or(secret.source.clone()),
            SecretSource::Value(content),
        );
    }
    let context = |(id, value): (&String, &String)| {
        let source = if let Some(image) = value.strip_prefix("docker-image://") {
            ContextSource::Image(image.to_owned())
        } else if let Some(service) = value.strip_prefix("service:") {
            ContextSource::Image(model.image_name(service))
        } else {
            ContextSource::Directory(value.into())
        };
        (id.clone(), source)
    };
    let host = |entry: &String| {
        let (name, address) =
            entry.split_once('=').ok_or_else(|| failed("extra_hosts", "expected HOST=ADDRESS"))?;
        Ok(ExtraHost { name: name.into(), address: address.into() })
    };
    let mut build_args =
        BTreeMap::from_iter(build.args.iter().filter_map(|(k, v)| Some((k.clone(), v.clone()?))));
    build_args.extend(variables(&args.build_arg, "--build-arg", Some(&checked.project))?);
    Ok(BuildOptions {
        context: build.context.clone().into(),
        dockerfile: dockerfile(name, build),
        tags: std::iter::once(model.image_name(name)).chain(build.tags.iter().cloned()).collect(),
        audience: if args.cluster_wide { Audience::Cluster } else { Audience::Namespace },
        target: build.target.clone(),
        platform: service.platform.clone().or(build.platforms.first().cloned()),
        args: build_args,
        labels: build.labels.clone(),
        secrets,
        contexts: build.additional_contexts.iter().map(context).collect(),
        no_cache: build.no_cache || args.no_cache,
        no_cache_stages: build.no_cache_filter.clone(),
        pull: build.pull || args.pull,
        push: args.push && service.image.is_some(),
        network: match build.network.as_deref() {
            None | Some("default") => Network::Default,
            Some("host") => Network::Host,
            Some("none") => Network::None,
            Some(_) => return Err(failed("network", "expected `default`, `host` or `none`")),
        },
        extra_hosts: build.extra_hosts.iter().map(host).collect::<Result<_>>()?,
        prefix: name.into(),
        ..BuildOptions::default()
    })
}

fn dockerfile(service: &str, build: &Build) -> DockerfileSource {
    match (&build.dockerfile_inline, build.dockerfile.as_deref()) {
        (Some(text), _) => DockerfileSource::Inline {
            name: format!("{service}.dockerfile_inline"),
            text: text.clone(),
        },
        (None, None | Some("Dockerfile")) => DockerfileSource::Default,
        (None, Some(path)) => DockerfileSource::Path(Path::new(&build.context).join(path)),
    }
}

/// The project, and the services that a command for images names.
async fn select<'a>(
    ctx: &'a Context,
    flags: &'a ProjectFlags,
    names: &[String],
    with_dependencies: bool,
) -> Result<(Session<'a>, Checked, BTreeSet<String>)> {
    let checked = Checked::load(ctx, flags, names)?;
    let mut services = checked.select(names, with_dependencies);
    services.retain(|service| with_dependencies || names.is_empty() || names.contains(service));
    Ok((Session::new(ctx, flags, &checked.project.name).await?, checked, services))
}

pub async fn build(ctx: &Context, flags: &ProjectFlags, args: &BuildArgs) -> Result<()> {
    let (session, checked, mut services) =
        select(ctx, flags, &args.services.names, args.with_dependencies).await?;
    services.retain(|service| checked.model.services[service].build.is_some());
    if services.is_empty() {
        ctx.io.warn("no services to build");
        return Ok(());
    }
    if !args.cluster_wide && Scope::of(session.images()).await? == Scope::Cluster {
        let (namespace, objects) =
            tokio::try_join!(Namespace::read(&session), session.list_metadata(&SUPPORTING_KINDS))?;
        namespace.check(&session, !objects.is_empty()).await?;
    }
    build_all(&session, &checked, services, args).await.map(drop)
}

pub async fn pull(ctx: &Context, flags: &ProjectFlags, args: &PullArgs) -> Result<()> {
    let (session, checked, services) =
        select(ctx, flags, &args.services.names, args.include_deps).await?;
    let model = &checked.model;
    let builders = model.services.iter().filter(|(_, service)| service.build.is_some());
    let buildable = BTreeSet::from_iter(builders.map(|(name, _)| model.image_name(name)));
    // For each image, whether it is pulled only if it is missing.
    let mut to_pull = BTreeMap::new();
    for name in &services {
        let service = &checked.model.services[name];
        let is_local = matches!(
            service.pull_policy,
            Some(model::PullPolicy::Never | model::PullPolicy::Build)
        );
        let is_ignored = |image: &String| args.ignore_buildable && buildable.contains(image);
        if let Some(image) = &service.image
            && !is_local
            && !is_ignored(image)
        {
            // As in Docker Compose, `missing` does not apply to the tag `latest`.
            let is_pinned = !qualified(image).ends_with(":latest");
            let only_if_missing =
                is_pinned && service.pull_policy == Some(model::PullPolicy::Missing);
            *to_pull.entry(image).or_insert(true) &= only_if_missing;
        } else if !args.quiet {
            session.report("Service", name, "Skipped No image to be pulled");
        }
    }
    let node = build::choose_node(session.images()).await?;
    let pulls = to_pull.iter().map(async |(image, only_if_missing)| {
        let may_skip = *only_if_missing || args.policy == "missing";
        if !may_skip || images::find(session.images(), &node, image).await?.is_none() {
            pull_image(&session, &node, image, PullPolicy::Always, args.quiet).await?;
        } else if !args.quiet {
            session.report("Image", image, "Skipped Image is already present locally");
        }
        Ok(())
    });
    let results = join_all(pulls).await;
    let is_optional =
        to_pull.keys().map(|image| buildable.contains(*image) || args.ignore_pull_failures);
    summarize(ctx, results.into_iter().map(Result::err).zip(is_optional))
}

pub async fn push(ctx: &Context, flags: &ProjectFlags, args: &PushArgs) -> Result<()> {
    let (session, checked, services) =
        select(ctx, flags, &args.services.names, args.include_deps).await?;
    let report = |kind: &str, name: &str, event: &str| {
        if !args.quiet {
            session.report(kind, name, event);
        }
    };
    let mut tags = BTreeSet::new();
    for name in &services {
        let service = &checked.model.services[name];
        match service.image.as_ref().zip(service.build.as_ref()) {
            Some((image, build)) => tags.extend(std::iter::once(image).chain(&build.tags)),
            None => report("Service", name, "Skipped: it needs both `build` and `image`"),
        }
    }
    let node = build::choose_node(session.images()).await?;
    let pushes = tags.iter().map(async |tag| {
        let image = images::find(session.images(), &node, tag).await?;
        let image = image
            .ok_or_else(|| Error::msg(format!("no such image: {tag}; run `compose build`")))?;
        report("Image", tag, "Pushing");
        images::push(session.images(), &node, &image.digest, tag).await?;
        report("Image", tag, "Pushed");
        Ok(())
    });
    summarize(
        ctx,
        join_all(pushes).await.into_iter().map(|result| (result.err(), args.ignore_push_failures)),
    )
}

/// Combines errors. Those marked as optional become warnings.
fn summarize(ctx: &Context, outcomes: impl Iterator<Item = (Option<Error>, bool)>) -> Result<()> {
    let mut errors = Vec::new();
    for (error, is_optional) in outcomes {
        match error {
            Some(error) if is_optional => ctx.io.warn(&error.unprefixed()),
            error => errors.extend(error),
        }
    }
    Error::collect(errors)
}
