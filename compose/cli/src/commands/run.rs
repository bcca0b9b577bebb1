//! `compose run`.

use super::exec::{streams, variables};
use super::{attach, up};
use crate::args::{ProjectFlags, RunArgs};
use crate::binds::RunUploads;
use crate::conditions::Goal;
use crate::names::random_id;
use crate::ports;
use crate::project::{self, Checked};
use crate::rollout::{Request, Rollout, Source};
use crate::session::Session;
use crate::state::{OwnedWorkload, Workload, is_scheduled, is_terminal};
use crate::wait::wait;
use rkube_api::extensions::attached_run::ATTACHED_RUN;
use rkube_api::extensions::kept::Rest;
use rkube_api::extensions::temporary::TEMPORARY;
use rkube_api::kinds;
use rkube_api::object::{name, text, uid};

use rkube_cli::context::Context;
use rkube_cli::error::{Error, INTERRUPTED, Result};
use rkube_cli::platform::interrupted;
use rkube_cli::stream::Streams;
use rkube_compose_planner::OneOff;
use rkube_compose_planner::model::{MountKind, Service};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The digits that make the name of a one-off pod unique.
const ID_DIGITS: usize = 8;

pub async fn run(ctx: &Context, flags: &ProjectFlags, args: &RunArgs) -> Result<()> {
    if args.service_ports && !args.publish.is_empty() {
        return Err(Error::msg("--service-ports cannot be combined with --publish"));
    }
    if args.images.build && args.images.no_build {
        return Err(Error::msg("--no-build cannot be combined with --build"));
    }
    let service = args.process.service().to_owned();
    let checked = Checked::load(ctx, flags, std::slice::from_ref(&service))?;
    let streams = streams(ctx, &args.process, String::new());
    let mut dependencies = Vec::new();
    if !args.no_deps {
        dependencies.extend(checked.model.services[&service].depends_on.keys().map(String::as_str));
    }
    let one_off = one_off(&checked, args, &streams)?;
    let request = Request {
        services: checked.model.select(dependencies, true),
        images: args.images,
        remove_orphans: args.remove_orphans,
        one_off: Some(one_off),
        ..Request::default()
    };
    let session = Session::new(ctx, flags, &checked.project.name).await?;
    let review = async |rollout: &mut Rollout<'_>| {
        let (pod, _) = one_off_of(rollout);
        if session.get(kinds::POD, pod.name()).await?.is_some() {
            return Err(Error::msg(format!(
                "the container name {:?} is already in use",
                pod.name()
            )));
        }
        if args.process.detach {
            Ok(())
        } else {
            attach::check_nodes(&session, &rollout.tracker).await
        }
    };
    let rollout = Rollout::begin(&session, Source::Files(&checked), &request, review).await?;
    rollout.execute().await?;
    let (pod, owned) = one_off_of(&rollout);

    let streams = Streams { container: pod.owner().container.clone(), ..streams };
    let uploads = RunUploads::of(&rollout, pod.value());
    let mut run =
        Run { session: &session, rollout: &rollout, pod: None, owned: Vec::new(), uploads };
    let result = tokio::select! {
        result = run.execute(pod, owned, args, &streams) => Some(result),
        () = interrupted() => None,
    };
    let result = match result {
        Some(result) => result,
        None => {
            let stopped =
                up::stop(&session, &rollout.tracker, request.timeout, run.pod.as_slice()).await;
            stopped.and(Err(Error::Exit(INTERRUPTED)))
        }
    };
    // The cleanup also follows a failure, whose error takes precedence.
    let cleaned = run.clean_up(args).await;
    result.and(cleaned)
}

/// The pod, and the objects to delete with it.
fn one_off_of<'r>(rollout: &'r Rollout<'_>) -> &'r (OwnedWorkload, Vec<Value>) {
    rollout.work.planned.one_off.as_ref().expect("the request has a one-off pod")
}

fn one_off(checked: &Checked, args: &RunArgs, streams: &Streams) -> Result<OneOff> {
    let process = &args.process;
    let parsed = parse_like_a_file(args)?;
    let named = parsed.volumes.iter().filter(|mount| mount.kind == MountKind::Volume);
    for volume in named.filter_map(|mount| mount.source.as_ref()) {
        if !checked.model.volumes.contains_key(volume) {
            return Err(Error::msg(format!(
                "invalid value for --volume: no service of the project uses the volume {volume:?}"
            )));
        }
    }
    let label = |text: &String| {
        let pair = text.split_once('=').map(|(name, value)| (name.into(), value.into()));
        pair.ok_or_else(|| {
            Error::msg(format!("invalid value {text:?} for --label: expected NAME=VALUE"))
        })
    };

    let service = &checked.model.services[process.service()];
    let from_files =
        parsed.environment.into_iter().filter_map(|(name, value)| Some((name, value?)));
    let mut environment = BTreeMap::from_iter(from_files);
    environment.extend(variables(&process.env, "--env", Some(&checked.project))?);
    Ok(OneOff {
        service: process.service().into(),
        id: args.name.clone().unwrap_or_else(|| random_id()[..ID_DIGITS].into()),
        is_named: args.name.is_some(),
        entrypoint: args.entrypoint.as_ref().map(|_| parsed.entrypoint.unwrap_or_default()),
        command: Some(process.command().to_vec()).filter(|command| !command.is_empty()),
        environment,
        labels: args.label.iter().map(label).collect::<Result<_>>()?,
        user: process.container_user.clone(),
        working_dir: process.workdir.clone(),
        cap_add: args.cap_add.clone(),
        cap_drop: args.cap_drop.clone(),
        volumes: parsed.volumes,
        tty: if process.detach { service.tty && !process.no_tty } else { streams.tty },
        stdin: process.interactive != Some(false),
        is_detached: process.detach,
        service_ports: args.service_ports,
        ports: parsed.ports,
    })
}

/// Parses `--entrypoint`, `--env-from-file`, `--publish` and `--volume` with the loader, because they have the short syntax of a file.
fn parse_like_a_file(args: &RunArgs) -> Result<Service> {
    let sources = args.volume.iter().filter_map(|mount| Some(mount.split_once(':')?.0));
    let volumes =
        sources.filter(|source| !source.starts_with('.') && !source.contains(['/', '\\', '~']));
    let file = json!({
        "name": "run",
        "services": {"run": {"image": "run", "entrypoint": args.entrypoint, "ports": args.publish, "env_file": args.env_from_file, "volumes": args.volume}},
        "volumes": serde_json::Map::from_iter(volumes.map(|name| (name.to_owned(), Value::Null))),
    });
    let project = project::load_document(&file, &project::working_directory()?)?;
    let project = project.map_err(|error| {
        Error::msg(format!("invalid flag: {}", error.message.replace("services.run.", "")))
    })?;
    Service::deserialize(&project.model["services"]["run"]).map_err(project::invalid)
}

/// A one-off pod, and what has been created for it so far.
struct Run<'a> {
    session: &'a Session<'a>,
    rollout: &'a Rollout<'a>,
    pod: Option<OwnedWorkload>,
    owned: Vec<Value>,
    uploads: RunUploads,
}

impl Run<'_> {
    async fn execute(
        &mut self,
        planned: &OwnedWorkload,
        owned: &[Value],
        args: &RunArgs,
        streams: &Streams,
    ) -> Result<()> {
        let session = self.session;
        let tracker = &self.rollout.tracker;
        for object in owned {
            self.owned.push(session.create(object).await?);
        }
        ports::await_balancers(session, tracker, &self.owned).await?;
        let mut object = planned.value().clone();
        let is_attached = !args.process.detach;
        if is_attached {
            self.uploads.begin(session).await?;
            object["metadata"]["annotations"][ATTACHED_RUN] =
                attach::run_of(streams, 0).encode().into();
        }
        if args.rm {
            object["metadata"]["annotations"][TEMPORARY] = "true".into();
        }
        let pod = Workload::new(session.create(&object).await?).map_err(Error::msg)?;
        self.pod = Some(pod.clone());
        let connection = async {
            if !is_attached {
                return Ok(None);
            }
            tracker
                .wait_for(|snapshot| snapshot.pod(uid(pod.value())).is_some_and(is_scheduled))
                .await?;
            attach::connect(session, pod.name(), 0, streams).await.map(Some)
        };
        let (process, (), ()) =
            tokio::try_join!(connection, self.adopt_owned(&pod), self.await_start(&pod))?;
        let started =
            tracker.read(|snapshot| snapshot.pod(uid(pod.value())).cloned())?.unwrap_or_default();
        ports::report(session, tracker, std::slice::from_ref(&pod)).await?;
        let Some(process) = process else {
            session.ctx.io.line(pod.name());
            return Ok(());
        };
        let code = attach::join(session.ctx, process, streams).await?;
        tracker.wait_for(|snapshot| snapshot.pod(uid(pod.value())).is_none_or(is_terminal)).await?;
        self.uploads.copy_back(session, tracker, &started).await?;
        attach::outcome(code)
    }

    /// The garbage collector then cleans up if this process does not.
    async fn adopt_owned(&self, pod: &OwnedWorkload) -> Result<()> {
        let owner = json!([{"apiVersion": "v1", "kind": "Pod", "name": pod.name(), "uid": uid(pod.value())}]);
        for object in &self.owned {
            self.session.patch(object, json!({"metadata": {"ownerReferences": owner}})).await?;
        }
        Ok(())
    }

    async fn await_start(&self, pod: &OwnedWorkload) -> Result<()> {
        let tracker = &self.rollout.tracker;
        tracker.wait_for(|snapshot| snapshot.pod(uid(pod.value())).is_some()).await?;
        wait(self.session, tracker, pod, &pod.owner().name, Goal::Started).await
    }

    /// Deletes the pod if `--rm` requests that or it never started, and frees what only a running pod needs.
    async fn clean_up(&self, args: &RunArgs) -> Result<()> {
        if let Some(pod) = &self.pod {
            let live = self.session.get(kinds::POD, name(pod.value())).await?.unwrap_or_default();
            let phase = text(&live["status"]["phase"]);
            let has_exited =
                Rest::of_pod(&live).is_some() || matches!(phase, "Succeeded" | "Failed");
            let is_running = !has_exited && phase == "Running";
            let has_started = has_exited || is_running;
            let is_removed = args.rm && !args.process.detach;
            if is_removed || !has_started {
                self.rollout.lifecycle().remove(pod).await?;
                self.uploads.delete(self.session, &self.rollout.tracker).await?;
            } else if is_running {
                return Ok(());
            }
        }
        self.session.delete_all(&self.owned).await
    }
}
