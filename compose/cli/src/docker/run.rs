//! `docker run`. As in Docker, the container is first created, and then started.

use super::args::RunArgs;
use super::containers::{Containers, Known, names_of};
use super::definition::{self, Definition, Fragment};
use super::guests::Guests;
use super::host::{HOME, Host};
use super::loader::Loader;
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
use rkube_api::object::{fields, list, text};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::images::Image;
use rkube_compose_planner::Binds;
use serde_json::{Value, json};
use std::io::Write;
use std::path::Path;

/// The profile of the existing containers while a new one is planned. The plan allows for them, but omits them.
const EXISTING_PROFILE: &str = "existing";

pub async fn run(ctx: &Context, args: &RunArgs) -> Result<()> {
    let result = async { create_and_start(&Host::connect(ctx).await?, args).await };
    result.await.map_err(|error| exit_with(ctx, DOCKER_FAILED, error))
}

async fn create_and_start(home: &Host, args: &RunArgs) -> Result<()> {
    check_flags(&home.ctx, args)?;
    let declared = translate(args, &Directories::current()?)?.volumes;
    let host = &volumes::host_with(home, &declared).await?;
    let planned = plan(home, host, args).await?;
    if let Some(path) = &args.cidfile {
        write_id(path, &planned.definition.id)?;
    }
    let mut uploads = create(host, &planned).await?;
    let containers = Containers::read(host).await?;
    let known = containers.get(&planned.definition.id)?;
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
    if !args.detach {
        start::check_terminal(ctx, flags.has("interactive"), flags.has("tty"))?;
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
async fn plan(home: &Host, host: &Host, args: &RunArgs) -> Result<Planned> {
    let (containers, names_elsewhere) =
        tokio::try_join!(Containers::current(host), names_elsewhere(home, host))?;
    let session = &containers.deployed.session;
    let name = choose_name(&containers, &names_elsewhere, args.flags.last("name"))?;
    for link in args.flags.values("link") {
        containers.get(link.split(':').next().unwrap_or(link))?;
    }
    let directories = Directories::current()?;
    let loader = Loader { name: &name, flags: &args.flags, directories: &directories };
    let mut fragment = translate(args, &directories)?;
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
    networks::complete(&home.session().await?, &mut fragment.networks).await?;
    let image = images::obtain(&host.ctx, &mut fragment.service, args.quiet).await?;
    if args.publish_all {
        publish_exposed_ports(
            &mut fragment,
            &draft.project.model["services"][&name],
            image.as_ref(),
        );
    }
    volumes::complete(session, &mut fragment.volumes).await?;

    let (checked, _) = loader.check(&with_existing(&containers, &fragment, &name))?;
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

/// The names of the user's containers outside the namespace of `host`.
async fn names_elsewhere(home: &Host, host: &Host) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for other in Guests::read(home).await?.hosts() {
        if other.namespace() != host.namespace() {
            names.extend(names_of(&Containers::current(&other).await?.known));
        }
    }
    Ok(names)
}

fn choose_name(
    containers: &Containers<'_>,
    names_elsewhere: &[String],
    requested: Option<&str>,
) -> Result<String> {
    let workloads = &containers.deployed.workloads;
    let is_taken = |name: &str| {
        names_elsewhere.iter().any(|other| other == name)
            || workloads.iter().any(|workload| workload.service(name).is_some())
    };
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

/// A Compose file with all containers, so that the new one gets distinct object names and shares their uploads.
fn with_existing(containers: &Containers<'_>, new: &Fragment, name: &str) -> Value {
    let mut document = definition::empty_document();
    for service in
        containers.deployed.workloads.iter().flat_map(|workload| &workload.record.services)
    {
        let known = containers.known.iter().find(|known| known.name() == service.name);
        let taken_over =
            Fragment { service: json!({"image": service.image}), ..Fragment::default() };
        let fragment = known.map_or(&taken_over, |known| &known.definition.compose);
        fragment.add_to(&mut document, &service.name, Some(EXISTING_PROFILE));
    }
    new.add_to(&mut document, name, None);
    document
}

/// Creates the container without starting it, or leaves nothing.
async fn create(host: &Host, planned: &Planned) -> Result<RunUploads> {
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
    if let Some(home) = &host.home {
        step.workload.object["metadata"]["labels"][HOME] = json!(home);
    }
    if definition.is_temporary {
        temporary::mark(&mut step.workload);
    }
    let created = Known { workload: step.workload.clone(), definition: definition.clone() };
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
    Ok(RunUploads::of(&rollout, created.workload.value()))
}

/// Removes a container whose creation has failed, unless the name belongs to that of a concurrent command.
async fn undo(host: &Host, created: &Known) -> Result<()> {
    let containers = Containers::read(host).await?;
    match containers.lookup(&created.definition.id)? {
        Some(known) => containers.remove(std::slice::from_ref(known), true).await,
        None if created.workload.is_among(&containers.deployed.workloads) => Ok(()),
        None => containers.remove_objects_of(std::slice::from_ref(created), true).await,
    }
}
