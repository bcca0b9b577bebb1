//! Brings the cluster to the state that a project describes. It is the one entry of `up`, `run`, `watch`, `scale`, `rollback`
//! and `docker run`.
//!
//! [`Rollout::begin`] prepares the [`Work`] from the project's [`files`] or from what the cluster has [`recorded`], [`checks`]
//! it, and takes the project's lock. [`Rollout::execute`] records the release, and makes the changes. All work is derived from
//! the cluster's state, so an unfinished rollout can be repeated.
//!
//! # Guarantees
//!
//! - No other holder of the lock has changed the project between the checks and the changes. A rollout without changes, and the
//!   addition of a container, take no lock.
//! - A rollout requests the deletion of a claim in two cases only: the claim has no volume and needs another class
//!   ([`classes`]) or namespace ([`volumes`]), or it is an anonymous volume and the request has `renew_anonymous_volumes`.
//! - If [`data`] finds that a service would start on other data, `begin` fails unless the request is confirmed.
//! - `begin` fails if a service would become a second writer beside a running orphan ([`orphans`]), or if it would
//!   get a new volume under a name that another namespace has ([`volumes`]).
//! - `begin` fails if a planned supporting object or workload has the name of an object outside the project.
//! - A migration that runs is not replaced before it has ended, and neither are its dependencies.

mod addresses;
pub(crate) mod backups;
mod checks;
pub(crate) mod classes;
pub(crate) mod conflicts;
pub(crate) mod data;
pub(crate) mod decide;
mod drift;
mod execution;
mod files;
pub(crate) mod networks;
pub(crate) mod orphans;
mod planned;
pub(crate) mod pull_secrets;
mod recorded;
pub(crate) mod rehearsal;
mod removals;
#[cfg(test)]
mod tests;
mod traffic;
pub(crate) mod update;
pub(crate) mod volumes;

pub use files::locate_binds;
pub use planned::Planned;

use super::args::{ImageFlags, WaitFlags};
use super::commands::images::Obtained;
use super::lifecycle::Lifecycle;
use super::lock::{Hold, Vacancy, interruptible};
use super::node_paths::Placement;
use super::objects;
use super::project::Checked;
use super::release::Draft;
use super::session::Session;
use super::state::OwnedWorkload;
use super::tracker::Tracker;
use decide::{Recreate, Step, config_hash};
use removals::Removals;
use rkube_api::object::name;
use rkube_api::terminal::printable;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::OneOff;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use traffic::Traffic;

/// What to roll out, and how.
#[derive(Clone, Default)]
pub struct Request {
    /// The services to start.
    pub services: BTreeSet<String>,
    /// The policy for each service; by default a service is replaced if it has changed.
    pub recreate: BTreeMap<String, Recreate>,
    pub scale: BTreeMap<String, u32>,
    pub images: ImageFlags,
    pub remove_orphans: bool,
    pub renew_anonymous_volumes: bool,
    pub timeout: Option<u32>,
    pub wait: WaitFlags,
    /// Whether new containers are only created.
    pub no_start: bool,
    /// Whether services may start on other data than before.
    pub is_confirmed: bool,
    /// Whether the services join a project to which other commands may be adding services too. Nothing of another
    /// service is then pruned, because its objects exist before its workload does.
    pub is_addition: bool,
    /// A pod whose image and objects are prepared as well. The caller creates it.
    pub one_off: Option<OneOff>,
}

impl Request {
    /// The policy of the first of a workload's services that has one.
    fn recreate_policy(&self, workload: &OwnedWorkload) -> Recreate {
        let mut services = workload.record.services.iter();
        services.find_map(|service| self.recreate.get(&service.name)).copied().unwrap_or_default()
    }
}

/// What describes the state that a rollout produces.
#[derive(Clone, Copy)]
pub enum Source<'a> {
    Files(&'a Checked),
    /// The release with this number, or else the previous one.
    Release(Option<u32>),
    /// The deployed services, with the request's numbers of replicas.
    Cluster,
}

/// All that a rollout will do.
#[derive(Clone, Default)]
pub struct Work<'a> {
    files: Option<&'a Checked>,
    pub request: Request,
    /// Whether it concerns every service, so that it completes an unfinished release.
    is_whole_project: bool,
    lacks_namespace: bool,
    /// The metadata of the project's supporting objects when the command began.
    existing: Vec<Value>,
    /// The claims of uploads that services stop or resume using.
    switched: Vec<Value>,
    /// The claims that have never had a volume, and get another class.
    unbound: Vec<Value>,
    /// The unused claims of `docker volume create` that move into the project's namespace.
    adopted: Vec<Value>,
    /// The claims of anonymous volumes that new ones replace.
    renewed: Vec<Value>,
    /// The dangling claims that a rollback mounts again.
    revived: Vec<Value>,
    placement: Placement,
    images: Obtained,
    pub planned: Planned,
    pub steps: Vec<Step>,
    removals: Removals,
    /// The workloads that have exited, and whose ports others take.
    yielding: BTreeSet<String>,
    traffic: Traffic,
    /// Whether it writes anything.
    has_changes: bool,
    /// The commit of a rollout without files.
    commit: Option<String>,
    pub rollback_to: Option<u32>,
    /// `None` if it only starts or replaces containers of the current release.
    pub release: Option<Draft>,
}

impl Work<'_> {
    /// The workloads that will match the plan. With `--no-recreate`, others keep an earlier configuration.
    fn current_workloads(&self) -> BTreeSet<&str> {
        let pairs = self.steps.iter().zip(&self.planned.workloads);
        let current = pairs.filter(|(step, planned)| {
            config_hash(step.workload.value()) == config_hash(planned.value())
        });
        current.map(|(_, planned)| planned.name()).collect()
    }

    /// Whether the rollout decides about the objects of a workload: it plans or removes it, or the workload is gone.
    fn covers(&self, tracker: &Tracker, workload: &str) -> bool {
        let removed = self.removals.obsolete.iter().chain(&self.removals.orphans);
        let is_concerned = self
            .planned
            .workloads
            .iter()
            .chain(removed)
            .any(|concerned| concerned.name() == workload);
        let is_gone = || {
            tracker
                .workload(workload)
                .read(|snapshot| snapshot.workloads.is_empty())
                .unwrap_or(false)
        };
        !self.request.is_addition && (is_concerned || is_gone())
    }

    /// The name of the command, for those that wait for the lock.
    fn command(&self) -> &'static str {
        if self.rollback_to.is_some() {
            "rollback"
        } else if self.request.one_off.is_some() {
            "run"
        } else {
            "up"
        }
    }
}

/// A rollout that has passed its checks.
pub struct Rollout<'a> {
    session: &'a Session<'a>,
    pub tracker: Tracker,
    pub work: Work<'a>,
    /// The project's lock, until [`Rollout::execute`] takes it.
    hold: Mutex<Option<Hold>>,
}

impl<'a> Rollout<'a> {
    /// Prepares a rollout, and takes the lock for it. `review` may reject or amend it before that. If another command comes
    /// first, all is repeated after that command, except for builds and pulls.
    pub async fn begin(
        session: &'a Session<'a>,
        source: Source<'a>,
        request: &Request,
        review: impl AsyncFn(&mut Rollout<'a>) -> Result<()>,
    ) -> Result<Self> {
        let attempt = async |images: Option<Obtained>| {
            let needs_lock = !request.is_addition && session.simulation.is_none();
            let vacancy = if needs_lock { Some(Vacancy::wait(session).await?) } else { None };
            let (tracker, work) = match source {
                Source::Files(checked) => files::prepare(session, checked, request, images).await?,
                Source::Release(number) => recorded::rollback(session, number, request).await?,
                Source::Cluster => recorded::scale(session, request).await?,
            };
            let mut rollout = Rollout { session, tracker, work, hold: Mutex::default() };
            rollout.complete_and_check().await?;
            review(&mut rollout).await?;
            let is_ready = rollout.lock(vacancy).await?;
            Ok::<_, Error>((rollout, is_ready))
        };
        let (mut rollout, mut is_ready) = Box::pin(attempt(None)).await?;
        while !is_ready {
            (rollout, is_ready) =
                interruptible(session, Box::pin(attempt(Some(rollout.work.images)))).await?;
        }
        Ok(rollout)
    }

    /// Rehearses the rollout, and takes the lock if it needs that. Returns false if another command has come first.
    async fn lock(&mut self, vacancy: Option<Vacancy>) -> Result<bool> {
        let session = self.session;
        if self.work.lacks_namespace {
            objects::create_namespace(session, &self.work.planned.namespace).await?;
        }
        let Some(vacancy) = vacancy else { return Ok(true) };
        if !self.work.has_changes {
            return Ok(true);
        }
        rehearsal::rehearse(session, self).await?;
        let hold = vacancy.take(session, self.work.command()).await?;
        let is_taken = hold.is_some();
        self.hold = Mutex::new(hold);
        Ok(is_taken)
    }

    /// The same rollout for a copy of the cluster.
    pub async fn for_session<'c>(&'c self, session: &'c Session<'c>) -> Result<Rollout<'c>> {
        let mut work = self.work.clone();
        work.request.wait = WaitFlags::default();
        Ok(Rollout {
            session,
            tracker: Tracker::start(session).await?,
            work,
            hold: Mutex::default(),
        })
    }

    /// Whether a claim existed when the command began.
    pub fn had_claim(&self, claim: &str) -> bool {
        self.work
            .existing
            .iter()
            .any(|object| object["kind"] == "PersistentVolumeClaim" && name(object) == claim)
    }

    pub fn lifecycle(&self) -> Lifecycle<'_> {
        Lifecycle::new(self.session, &self.tracker, self.work.request.timeout)
    }
}

/// Stops the command if services would start on other data, unless the user has confirmed that.
fn confirm(session: &Session<'_>, request: &Request, problems: &[String]) -> Result<()> {
    let problems = Vec::from_iter(problems.iter().map(|problem| printable(problem)));
    if request.is_confirmed || problems.is_empty() {
        for problem in &problems {
            session.ctx.io.warn(problem);
        }
        return Ok(());
    }
    Err(Error::msg(format!(
        "nothing was changed, because a service would start on other data than before:\n  {}\n\
         Copy what you need with `rkubectl compose cp`, then confirm with `rkubectl compose up --yes`.",
        problems.join("\n  ")
    )))
}
