//! `docker run` and `create`. As in Docker, the container is first created, and then started.

use super::args::RunArgs;
use super::containers::Containers;
use super::definition::{self, Definition, Fragment};
use super::host::{HOME, Host, PROJECT};
use super::known::{Known, no_such_container};
use super::loader::Loader;
use super::lookup::{index, may_have_name};
use super::output::exit_with;
use super::start::{self, DOCKER_FAILED};
use super::translate::{Directories, add_mounts, push, translate};
use super::{images, networks, temporary, volumes};
use crate::args::{ImageFlags, Pull};
use crate::binds::RunUploads;
use crate::names::check_name;
use crate::names::{random_id, random_name};
use crate::project::{Checked, Deployed};
use crate::rollout::decide::Action;
use crate::rollout::{Request, Rollout, Source, locate_binds};
use crate::state::OwnedWorkload;
use rkube_api::extensions::temporary::TEMPORARY;
use rkube_api::object::{fields, find_annotation, list, namespace, text};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::images::Image;
use rkube_compose_planner::labels::ServiceRecord;
use rkube_compose_planner::{Binds, names};
use serde_json::{Value, json};
use std::io::Write;
use std::path::Path;

/// The profile of the existing containers while a new one is planned. The plan allows for them, but omits them.
const EXISTING_PROFILE: &str = "existing";

pub async fn run(ctx: &Context, args: &RunArgs) -> Result<()> {
    let result = async { create_and_start(&Host::connect(ctx).await?, args).await };
    result.await.map_err(|error| exit_with(ctx, DOCKER_FAILED, error))
}

/// `docker create`
pub async fn create_only(home: &Host, args: &RunArgs) -> Result<()> {
    check_flags(&home.ctx, args)?;
    if args.rm {
        home.ctx.io.warn("--rm: the container is also removed unless it starts within two minutes");
    }
    let (host, planned) = prepare(home, args).await?;
    create(&host, &planned).await?;
    home.ctx.io.line(&planned.definition.id);
    Ok(())
}

/// Plans a container, and returns the host on which it will run.
async fn prepare(home: &Host, args: &RunArgs) -> Result<(Host, Planned)> {
    let mut fragment = translate(args, &Directories::current()?)?;
    let typed = Vec::from_iter(args.flags.last("name").map(String::from));
    let (of_volumes, of_networks, index) = tokio::try_join!(
        volumes::namespace_with(home, &fragment.volumes),
        networks::complete(home, &mut fragment.networks),
        index(home, &typed),
    )?;
    let host = host_for(home, of_volumes.into_iter().chain(of_networks))?;
    let planned = plan(&host, args, fragment, index).await?;
    if let Some(path) = &args.cidfile {
        write_id(path, &planned.definition.id)?;
    }
    Ok((host, planned))
}

/// The host in the namespace that has a container's volumes and private networks. `needs` are their namespaces, each with a
/// phrase such as `the volume shop_data`.
fn host_for(home: &Host, mut needs: impl Iterator<Item = (String, String)>) -> Result<Host> {
    let Some((namespace, first)) = needs.next() else { return Ok(home.visit(home.namespace())) };
    if let Some((elsewhere, second)) = needs.find(|(other, _)| *other != namespace) {
        return Err(Error::msg(format!(
            "a container is in one namespace, but {first} is in {namespace}, and {second} is in {elsewhere}"
        )));
    }
    let host = home.visit(&namespace);
    if !host.is_at_home() {
        home.ctx
            .io
            .note(format!("The container runs in the namespace {namespace}, which has {first}."));
    }
    Ok(host)
}

async fn create_and_start(home: &Host, args: &RunArgs) -> Result<()> {
    check_flags(&home.ctx, args)?;
    if !args.detach {
        start::check_terminal(&home.ctx, args.flags.has("interactive"), args.flags.has("tty"))?;
    }
    let (host, planned) = prepare(home, args).await?;
    let (containers, mut uploads) = create(&host, &planned).await?;
    let known = containers.with_id(&planned.definition.id);
    let known = known.ok_or_else(|| no_such_container(&planned.name))?;
    let outcome = if args.detach {
        start::detached(&containers, std::slice::from_ref(known)).await
    } else {
        start::attached(&containers, known, args.flags.has("interactive"), &mut uploads).await
    };
    if outcome.is_ok() && args.detach {
        host.ctx.io.line(&planned.definition.id);
        return Ok(());
    }
    let outcome = start::finish(&containers, known, outcome).await;
    if args.rm {
        let Deployed { session, tracker, .. } = &containers.deployed;
        return outcome.and(uploads.delete(session, tracker).await);
    }
    outcome
}

fn check_flags(ctx: &Context, args: &RunArgs) -> Result<()> {
    let flags = &args.flags;
    if args.rm && flags.last("restart").is_some_and(|policy| policy != "no") {
        return Err(Error::msg("--rm cannot be combined with --restart"));
    }
    for flag in flags.given().filter(|flag| flag.key.is_empty()) {
        ctx.io.warn(&format!("--{}: ignored: Compose has no such key", flag.long()));
    }
    Ok(())
}

fn write_id(path: &Path, id: &str) -> Result<()> {
    let written =
        std::fs::File::create_new(path).and_then(|mut file| file.write_all(id.as_bytes()));
    written.map_err(|error| {
        Error::msg(format!("failed to create the file {path:?} for --cidfile: {error}"))
    })
}

/// A container whose image, networks and volumes exist.
struct Planned {
    name: String,
    definition: Definition,
    /// The project with the new service, and the existing ones in an inactive profile.
    checked: Checked,
}

/// Checks the flags, and then pulls the image and creates the volumes. The container will run on `host`.
async fn plan(
    host: &Host,
    args: &RunArgs,
    mut fragment: Fragment,
    mut index: Vec<OwnedWorkload>,
) -> Result<Planned> {
    let session = &host.session().await?;
    if may_have_expired(host, &index, args.flags.last("name")) {
        Containers::current(host).await?;
        index = super::lookup::index(host, &[]).await?;
    }
    let name = choose_name(&index, args.flags.last("name"))?;
    for link in args.flags.values("link") {
        let linked = link.split(':').next().unwrap_or(link);
        if !index.iter().any(|workload| may_have_name(workload, linked)) {
            return Err(no_such_container(linked));
        }
    }
    let directories = Directories::current()?;
    let loader = Loader { name: &name, flags: &args.flags, directories: &directories };
    let (draft, warnings) = loader.check(&fragment.document(&name))?;
    warnings.iter().for_each(|warning| host.ctx.io.warn(warning));

    let mut for_remote_cluster = fragment.clone();
    add_mounts(
        &mut for_remote_cluster,
        &args.flags,
        &Directories { is_remote: true, ..directories.clone() },
    )?;
    let depends_on_location = for_remote_cluster != fragment;
    if depends_on_location
        && matches!(locate_binds(session, &draft, true).await?, Binds::Upload { .. })
    {
        fragment = for_remote_cluster;
    }
    fragment.service["container_name"] = json!(name);
    // The file may change, or be a pipe.
    if fragment.remove("env_file") {
        let variables = draft.model.services[&name].environment.iter();
        fragment
            .set_environment(variables.filter_map(|(name, value)| Some((name, value.as_ref()?))));
    }
    let image = images::obtain(&host.ctx, &mut fragment.service, args.quiet).await?;
    if args.publish_all {
        publish_exposed_ports(
            &mut fragment,
            &draft.project.model["services"][&name],
            image.as_ref(),
        );
    }
    volumes::complete(session, &mut fragment.volumes).await?;

    let (checked, _) = loader.check(&with_existing(host, &index, &fragment, &name)?)?;
    let definition = Definition {
        version: definition::VERSION,
        id: random_id(),
        created: host.ctx.now(),
        image_id: image.map(|image| image.id).unwrap_or_default(),
        config_hash: String::new(),
        is_temporary: args.rm,
        is_detached: args.detach,
        compose: fragment,
    };
    Ok(Planned { name, definition, checked })
}

/// The containers of `docker run` in the namespace of a host.
fn neighbors<'a>(
    host: &Host,
    index: &'a [OwnedWorkload],
) -> impl Iterator<Item = &'a OwnedWorkload> {
    index.iter().filter(|workload| {
        workload.project() == PROJECT && namespace(workload.value()) == host.namespace()
    })
}

/// Whether a container of `run --rm` may have exited, and still have the requested name or a port.
fn may_have_expired(host: &Host, index: &[OwnedWorkload], name: Option<&str>) -> bool {
    let is_temporary =
        |workload: &&OwnedWorkload| find_annotation(workload.value(), TEMPORARY).is_some();
    let name = name.map(|name| name.trim_start_matches('/'));
    neighbors(host, index).filter(is_temporary).any(|workload| {
        let service = workload.owner();
        name == Some(&service.name) || !service.ports.is_empty()
    })
}

fn choose_name(index: &[OwnedWorkload], requested: Option<&str>) -> Result<String> {
    let is_taken = |name: &str| index.iter().any(|workload| may_have_name(workload, name));
    let Some(name) = requested.map(|name| name.strip_prefix('/').unwrap_or(name)) else {
        let mut candidates = std::iter::repeat_with(random_name);
        return Ok(candidates.find(|name| !is_taken(name)).expect("endless names"));
    };
    check_name("container", name)?;
    if is_taken(name) { Err(name_conflict(name)) } else { Ok(name.to_owned()) }
}

fn name_conflict(name: &str) -> Error {
    Error::msg(format!(
        "Conflict. The container name \"/{name}\" is already in use; remove that container, or choose another name"
    ))
}

/// Implements `--publish-all`. `loaded` is the service in the long syntax.
fn publish_exposed_ports(fragment: &mut Fragment, loaded: &Value, image: Option<&Image>) {
    let published = list(&loaded["ports"]).iter();
    let published = Vec::from_iter(
        published.map(|port| format!("{}/{}", port["target"], text(&port["protocol"]))),
    );
    let of_image =
        image.into_iter().flat_map(|image| fields(&image.config["config"]["ExposedPorts"]));
    let exposed =
        of_image.map(|(port, _)| port.as_str()).chain(list(&loaded["expose"]).iter().map(text));
    for port in exposed {
        let port = if port.contains('/') { port.to_owned() } else { format!("{port}/tcp") };
        if !published.contains(&port) {
            push(&mut fragment.service["ports"], &port);
        }
    }
}

/// A Compose file with the new container, and with those that affect its objects: by a similar name, or by their mounts.
fn with_existing(
    host: &Host,
    index: &[OwnedWorkload],
    new: &Fragment,
    name: &str,
) -> Result<Value> {
    let mut document = definition::empty_document();
    let has_mounts = |fragment: &Fragment| fragment.service["volumes"].is_array();
    for workload in neighbors(host, index) {
        let is_similar = |service: &ServiceRecord| names::may_collide(&service.name, name);
        let has_similar_name = workload.record.services.iter().any(is_similar);
        if !has_similar_name && !has_mounts(new) {
            continue;
        }
        let defined = Definition::of(workload)?.map(|definition| definition.compose);
        for service in &workload.record.services {
            let taken_over =
                Fragment { service: json!({"image": service.image}), ..Fragment::default() };
            let fragment = defined.as_ref().unwrap_or(&taken_over);
            if has_similar_name || has_mounts(fragment) {
                fragment.add_to(&mut document, &service.name, Some(EXISTING_PROFILE));
            }
        }
    }
    new.add_to(&mut document, name, None);
    Ok(document)
}

/// Creates the container without starting it, or leaves nothing.
async fn create<'a>(host: &'a Host, planned: &Planned) -> Result<(Containers<'a>, RunUploads)> {
    let Planned { name, definition, checked } = planned;
    let session = host.session().await?;
    let request = Request {
        services: [name.clone()].into(),
        images: ImageFlags { pull: Pull::Missing, ..ImageFlags::default() },
        no_start: true,
        // A new container has no data that it could leave behind, so a change of an upload is only a warning.
        is_confirmed: true,
        is_addition: true,
        ..Request::default()
    };
    let mut rollout =
        Rollout::begin(&session, Source::Files(checked), &request, async |_| Ok(())).await?;
    let step = match &mut rollout.work.steps[..] {
        [step] if step.action == Action::Create => step,
        _ => return Err(name_conflict(name)),
    };
    definition.clone().write_to(&mut step.workload);
    if !host.is_at_home() {
        step.workload.object["metadata"]["labels"][HOME] = json!(host.home);
    }
    if definition.is_temporary {
        temporary::mark(&mut step.workload);
    }
    let created = Known::of_definition(step.workload.clone(), definition.clone());
    let executed = async {
        rollout.execute().await?;
        if definition.is_temporary {
            temporary::adopt_objects(&session, &rollout.tracker, &created.workload).await?;
        }
        Ok::<_, Error>(())
    };
    if let Err(error) = executed.await {
        if let Err(failure) = undo(host, &created).await {
            host.ctx
                .io
                .warn(&format!("failed to remove the container {name}: {}", failure.unprefixed()));
        }
        return Err(error);
    }
    let uploads = RunUploads::of(&rollout, created.workload.value());
    Ok((Containers::new(host, rollout.tracker).await?, uploads))
}

/// Removes a container whose creation has failed, unless the name belongs to that of a concurrent command.
async fn undo(host: &Host, created: &Known) -> Result<()> {
    let containers = Containers::read(host).await?;
    match containers.with_id(&created.id) {
        Some(known) => containers.remove(std::slice::from_ref(known), true).await,
        None if created.workload.is_among(&containers.deployed.workloads) => Ok(()),
        None => containers.remove_objects_of(std::slice::from_ref(created), true).await,
    }
}
