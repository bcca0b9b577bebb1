//! `compose up`, `scale` and `watch`.

use super::logs::{Printer, Start};
use super::watch;
use crate::args::{ImageFlags, ProjectFlags, ScaleArgs, UpArgs, WaitFlags, WatchArgs};
use crate::lifecycle::Lifecycle;
use crate::ports;
use crate::project::{self, Checked, no_such_service};
use crate::rollout::decide::{Recreate, Step};
use crate::rollout::rehearsal;
use crate::rollout::{Planned, Request, Rollout, Source, locate_binds};
use crate::session::Session;
use crate::state::{Container, OwnedWorkload, Snapshot, State};
use crate::tracker::Tracker;
use rkube_api::object::uid;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, INTERRUPTED, Result};
use rkube_cli::platform::interrupted;
use rkube_cli::simulation::Simulation;
use rkube_compose_planner::model::Condition;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How long a workload may be absent while another command replaces it.
const REPLACEMENT_DELAY: Duration = Duration::from_secs(1);

pub async fn up(ctx: &Context, flags: &ProjectFlags, args: &UpArgs) -> Result<()> {
    check_flags(args).map_err(Error::msg)?;
    let checked = Checked::load(ctx, flags, &args.services.names)?;
    let request = request(&checked, args)?;
    let session = Session::new(ctx, flags, &checked.project.name).await?;
    let rollout = begin(&session, &checked, &request).await?;
    let is_detached = args.detach || args.wait.wait || args.no_start;
    if is_detached {
        return rollout.execute().await;
    }
    attached(&session, &checked, &request, &rollout, args).await
}

async fn begin<'a>(
    session: &'a Session<'a>,
    checked: &'a Checked,
    request: &Request,
) -> Result<Rollout<'a>> {
    Rollout::begin(session, Source::Files(checked), request, async |_| Ok(())).await
}

/// `compose scale --deployed`
pub async fn scale_deployed(ctx: &Context, flags: &ProjectFlags, args: &ScaleArgs) -> Result<()> {
    let (name, _) = project::identify(flags)?;
    let session = Session::new(ctx, flags, &name).await?;
    let request = Request { scale: args.scale.iter().cloned().collect(), ..Request::default() };
    Rollout::begin(&session, Source::Cluster, &request, async |_| Ok(())).await?.execute().await
}

/// Runs `up --detach` on the copy of a plan.
pub async fn simulate(
    simulation: &Simulation<'_>,
    flags: &ProjectFlags,
    args: &UpArgs,
) -> Result<()> {
    check_flags(args).map_err(Error::msg)?;
    let checked = Checked::load(simulation.cluster, flags, &args.services.names)?;
    let request = request(&checked, args)?;
    let request = Request { wait: WaitFlags::default(), ..request };
    let session =
        Session::new(&simulation.copy, flags, &checked.project.name).await?.simulating(simulation);
    let rollout = begin(&session, &checked, &request).await?;
    let at_risk = rehearsal::at_risk(&rollout)?;
    simulation.while_settling(rollout.execute()).await?;
    if at_risk.is_empty() {
        return Ok(());
    }
    rehearsal::check(&session, &at_risk, &simulation.report().await?)
}

pub fn check_flags(args: &UpArgs) -> Result<(), String> {
    let detach = ("--detach", args.detach);
    let no_start = ("--no-start", args.no_start);
    let wait = ("--wait", args.wait.wait);
    let on_exit = ("--abort-on-container-exit", args.abort_on_container_exit);
    let on_failure = ("--abort-on-container-failure", args.abort_on_container_failure);
    let attach = ("--attach", !args.attach.is_empty());
    let dependencies = ("--attach-dependencies", args.attach_dependencies);
    let no_build = ("--no-build", args.images.no_build);
    let watch = ("--watch", args.watch);
    let attached = [
        on_exit,
        on_failure,
        attach,
        dependencies,
        watch,
        ("--exit-code-from", args.exit_code_from.is_some()),
    ];
    let recreating = [
        ("--force-recreate", args.force_recreate),
        ("--always-recreate-deps", args.always_recreate_deps),
        ("--renew-anon-volumes", args.renew_anon_volumes),
    ];
    let rules: [(_, &[_]); 8] = [
        (no_start, &attached),
        (no_start, &[wait]),
        (detach, &attached),
        (wait, &attached),
        (("--no-recreate", args.no_recreate), &recreating),
        (no_build, &[("--build", args.images.build), watch]),
        (on_exit, &[on_failure]),
        (attach, &[dependencies]),
    ];
    for ((flag, is_set), incompatible) in rules {
        if is_set && let Some((conflicting, _)) = incompatible.iter().find(|(_, is_set)| *is_set) {
            return Err(format!("{flag} cannot be combined with {conflicting}"));
        }
    }
    if args.wait.wait_timeout > 0 && !args.wait.wait {
        Err("--wait-timeout requires --wait".into())
    } else {
        Ok(())
    }
}

fn request(checked: &Checked, args: &UpArgs) -> Result<Request> {
    let services = checked.select(&args.services.names, !args.no_deps);
    if services.is_empty() {
        return Err(Error::msg("no service selected"));
    }
    let scaled = args.scale.iter().map(|(name, _)| name);
    if let Some(name) = scaled.chain(&args.no_attach).find(|name| !checked.defines(name)) {
        return Err(no_such_service(name));
    }
    if let Some(name) =
        args.attach.iter().chain(&args.exit_code_from).find(|name| !services.contains(*name))
    {
        return Err(Error::msg(format!("service {name:?} is not among the services to start")));
    }
    let named = checked.select(&args.services.names, false);
    let recreate = |service: &String| {
        let is_forced = if named.contains(service) {
            args.force_recreate || args.renew_anon_volumes
        } else {
            args.always_recreate_deps
        };
        if args.no_recreate {
            Recreate::Never
        } else if is_forced {
            Recreate::Always
        } else {
            Recreate::IfChanged
        }
    };
    Ok(Request {
        recreate: services.iter().map(|service| (service.clone(), recreate(service))).collect(),
        services,
        scale: args.scale.iter().cloned().collect(),
        images: ImageFlags { build: args.images.build || args.watch, ..args.images },
        remove_orphans: args.remove_orphans,
        renew_anonymous_volumes: args.renew_anon_volumes,
        timeout: args.timeout.seconds,
        wait: args.wait,
        no_start: args.no_start,
        is_confirmed: args.yes,
        is_addition: false,
        one_off: None,
    })
}

/// The services whose logs `up` shows.
fn attached_services(checked: &Checked, request: &Request, args: &UpArgs) -> BTreeSet<String> {
    let mut services = if args.attach_dependencies {
        request.services.clone()
    } else {
        checked.select(&args.services.names, false)
    };
    services.retain(|name| checked.model.services[name].attach != Some(false));
    if !args.attach.is_empty() {
        services = args.attach.iter().cloned().collect();
    }
    services.retain(|name| !args.no_attach.contains(name));
    services
}

/// The services with which an attached `up` ends, and which it then stops. As in Docker, their dependencies keep running.
fn own_services(checked: &Checked, args: &UpArgs) -> BTreeSet<String> {
    let mut services = checked.select(&args.services.names, false);
    services.extend(args.exit_code_from.clone());
    services
}

/// Why an attached `up` ends.
enum Ending {
    AllExited,
    /// A container has exited with this code.
    Aborted(i64),
    Interrupted,
}

/// The pods and containers that existed before an attached `up` changed anything.
struct Earlier {
    pod_uids: BTreeSet<String>,
    container_ids: BTreeSet<String>,
    /// The IDs of the containers that were not idle, and whose pods the rollout keeps.
    continuing_ids: BTreeSet<String>,
}

impl Earlier {
    fn new(snapshot: &Snapshot<'_>, steps: &[Step]) -> Self {
        let pod_uids = snapshot.pods.iter().map(|pod| uid(pod).to_owned()).collect();
        let mut container_ids = BTreeSet::new();
        let mut continuing_ids = BTreeSet::new();
        for container in snapshot.all_containers() {
            let Some(id) = container.id() else { continue };
            container_ids.insert(id.to_owned());
            let keeps_pod = steps
                .iter()
                .any(|step| step.keeps_pods() && step.workload.name() == container.workload.name());
            if keeps_pod && !container.is_idle() {
                continuing_ids.insert(id.to_owned());
            }
        }
        Earlier { pod_uids, container_ids, continuing_ids }
    }

    /// Whether a container's latest run began before the command.
    fn has_run(&self, container: &Container<'_>) -> bool {
        container.id().is_some_and(|id| self.container_ids.contains(id))
    }

    /// Where the shown log of a container starts. Earlier output is not repeated, and containers that are about to be
    /// replaced are not shown.
    fn log_start(&self, container: &Container<'_>) -> Option<Start> {
        if self.has_run(container) {
            let continues = container.id().is_some_and(|id| self.continuing_ids.contains(id));
            return continues.then_some(Start::Tail(0));
        }
        let has_earlier_pod = container.pod.is_some_and(|pod| self.pod_uids.contains(uid(pod)));
        Some(if has_earlier_pod { Start::Run } else { Start::Beginning })
    }
}

/// Executes a rollout while showing logs, until the services exit or the user stops them.
async fn attached(
    session: &Session<'_>,
    checked: &Checked,
    request: &Request,
    rollout: &Rollout<'_>,
    args: &UpArgs,
) -> Result<()> {
    let tracker = &rollout.tracker;
    let services = attached_services(checked, request, args);
    let earlier = tracker.read(|snapshot| Earlier::new(snapshot, &rollout.work.steps))?;
    let start = |container: &Container<'_>| {
        let is_attached =
            !container.workload.is_one_off() && services.contains(&container.service.name);
        if is_attached { earlier.log_start(container) } else { None }
    };
    let mut printer = Printer::new(session, args.prefix, args.timestamps);
    printer.align(&rollout.work.planned.workloads, &services);
    printer.announce();
    let finished = CancellationToken::new();
    let control = async {
        let running = async {
            let plan = &rollout.work.planned.plan;
            // It starts first, so that it sees the changes that are made meanwhile.
            let watcher =
                args.watch.then(|| watch::start(&checked.model, plan, &args.services.names));
            match rollout.execute().await {
                Err(Error::Exit(INTERRUPTED)) => return Ok(Ending::Interrupted),
                executed => executed?,
            }
            let ending = until_end(session, tracker, checked, request, args, &earlier);
            let Some(watcher) = watcher else { return ending.await };
            let watching = watch_files(session, checked, request, watcher?);
            tokio::select! {
                ending = ending => ending,
                result = watching => result.map(|()| Ending::Interrupted),
            }
        };
        let ending = tokio::select! {
            ending = running => ending?,
            () = session.interrupted() => Ending::Interrupted,
        };
        let code = finish(session, &own_services(checked, args), args, ending).await?;
        finished.cancel();
        Ok::<_, Error>(code)
    };
    let (code, ()) = tokio::try_join!(control, printer.follow(tracker, start, &finished))?;
    match u8::try_from(code).unwrap_or(1) {
        0 => Ok(()),
        code => Err(Error::Exit(code)),
    }
}

/// Waits until all services have exited, or until the exit of a container aborts the command.
async fn until_end(
    session: &Session<'_>,
    tracker: &Tracker,
    checked: &Checked,
    request: &Request,
    args: &UpArgs,
    earlier: &Earlier,
) -> Result<Ending> {
    let mut watched = own_services(checked, args);
    watched.extend(attached_services(checked, request, args));
    let on_failure = args.abort_on_container_failure;
    let on_exit = !on_failure && (args.abort_on_container_exit || args.exit_code_from.is_some());
    // A service that others wait for to complete is expected to exit.
    let dependencies =
        request.services.iter().flat_map(|name| &checked.model.services[name].depends_on);
    let awaited =
        dependencies.filter(|(_, dependency)| dependency.condition == Condition::Completed);
    let awaited = BTreeSet::from_iter(awaited.map(|(name, _)| name));
    let aborting = |container: &Container<'_>| {
        let name = &container.service.name;
        if !watched.contains(name) {
            return None;
        }
        // The exit code of a container that has been running since before the command is that of a previous run.
        if earlier.has_run(container) && container.state() == State::Running {
            return None;
        }
        let code = container.exit_code()?;
        let is_expected =
            code == 0 && awaited.contains(name) && args.exit_code_from.as_ref() != Some(name);
        let aborts = (on_exit && !is_expected) || (on_failure && code != 0);
        aborts.then(|| (container.name(&session.project), code))
    };
    let is_over = |snapshot: &Snapshot<'_>| {
        let mut workloads =
            snapshot.workloads.iter().filter(|workload| workload.runs_any(&watched));
        !args.watch && workloads.all(|workload| snapshot.has_exited(workload))
    };
    loop {
        let ending = tracker.until(|snapshot| {
            let aborted = snapshot.all_containers().iter().find_map(aborting);
            if aborted.is_some() || is_over(snapshot) { Some(aborted) } else { None }
        });
        if let Some((name, code)) = ending.await? {
            session.report("Container", &name, "Exited: aborting");
            return Ok(Ending::Aborted(code));
        }
        let is_deployed = |snapshot: &Snapshot<'_>| {
            request.services.iter().all(|name| {
                snapshot.workloads.iter().any(|workload| workload.service(name).is_some())
            })
        };
        if !tracker.read(is_deployed)? {
            tokio::time::sleep(REPLACEMENT_DELAY).await;
        }
        if tracker.read(is_over)? {
            return Ok(Ending::AllExited);
        }
    }
}

/// Stops the services, and returns the exit code of `up`.
async fn finish(
    session: &Session<'_>,
    services: &BTreeSet<String>,
    args: &UpArgs,
    ending: Ending,
) -> Result<i64> {
    // A new list includes a workload whose creation was interrupted.
    let tracker = Tracker::start(session).await?;
    let mut workloads = tracker.read(|snapshot| snapshot.owned_workloads())?;
    workloads.retain(|workload| workload.runs_any(services));
    let code = match ending {
        Ending::AllExited => {
            for workload in &workloads {
                ports::release(session, &tracker, workload.name()).await?;
            }
            0
        }
        Ending::Aborted(code) => {
            stop(session, &tracker, args.timeout.seconds, &workloads).await?;
            code
        }
        Ending::Interrupted => {
            session.ctx.io.note("Gracefully stopping... (press Ctrl+C again to force)");
            stop(session, &tracker, args.timeout.seconds, &workloads).await?;
            return Ok(INTERRUPTED.into());
        }
    };
    let Some(service) = &args.exit_code_from else { return Ok(code) };
    let code = tracker.read(|snapshot| {
        let containers = snapshot.all_containers();
        containers.iter().find(|container| container.service.name == *service)?.exit_code()
    })?;
    code.ok_or_else(|| Error::msg(format!("service {service:?} was stopped without an exit code")))
}

/// Stops workloads. An interrupt ends their grace periods, and another one ends the wait.
pub async fn stop(
    session: &Session<'_>,
    tracker: &Tracker,
    timeout: Option<u32>,
    workloads: &[OwnedWorkload],
) -> Result<()> {
    let lifecycle = Lifecycle::new(session, tracker, timeout);
    let interrupts = async {
        interrupted().await;
        session.ctx.io.note("Killing the containers...");
        lifecycle.force.cancel();
        interrupted().await;
    };
    tokio::select! {
        result = lifecycle.stop_all(workloads, None) => result,
        () = interrupts => Err(Error::Exit(INTERRUPTED)),
    }
}

/// `compose watch`. Unlike `up --watch`, it shows no logs and leaves the services running.
pub async fn watch(ctx: &Context, flags: &ProjectFlags, args: &WatchArgs) -> Result<()> {
    let names = &args.services.names;
    let checked = Checked::load(ctx, flags, names)?;
    let services = checked.select(names, true);
    let images = ImageFlags { build: true, quiet_build: args.quiet, ..ImageFlags::default() };
    let request = Request { services, images, ..Request::default() };
    let session = Session::new(ctx, flags, &checked.project.name).await?;
    let unapplied;
    let rollout;
    let watcher = if args.no_up {
        let mut inputs = checked.inputs(&request.services)?;
        inputs.binds = locate_binds(&session, &checked, false).await?;
        unapplied = Planned::new(&session, &checked, &inputs, None)?;
        watch::start(&checked.model, &unapplied.plan, names)?
    } else {
        rollout = begin(&session, &checked, &request).await?;
        let watcher = watch::start(&checked.model, &rollout.work.planned.plan, names);
        rollout.execute().await?;
        watcher?
    };
    tokio::select! {
        result = watch_files(&session, &checked, &request, watcher) => result,
        () = session.interrupted() => Ok(()),
    }
}

async fn watch_files(
    session: &Session<'_>,
    checked: &Checked,
    request: &Request,
    watcher: watch::Watcher<'_>,
) -> Result<()> {
    let rebuild = async |service: &str, recreate: Recreate| {
        let services = checked.model.select([service], false);
        let request = Request {
            services,
            recreate: [(service.to_owned(), recreate)].into(),
            renew_anonymous_volumes: false,
            ..request.clone()
        };
        begin(session, checked, &request).await?.execute().await
    };
    watch::apply_changes(session.ctx, watcher, rebuild).await
}
