//! The Lease that lets one command at a time change a project.
//!
//! # Guarantees
//!
//! - [`Vacancy::take`] succeeds only if no other command has held the lock since the vacancy was observed. So what a command
//!   has read of the project in between is not outdated by another holder.
//! - A lock is broken only after its Lease has been seen unchanged for [`LOCK_DURATION`]. No clocks are compared.
//! - While a session holds the lock, its writes carry a [`Fence`], so the API server rejects them once the lock is broken.
//!
//! # Assumptions
//!
//! Nobody deletes the Lease. It outlasts `down`, so that its revision shows every holder.

use crate::session::Session;
use crate::state::Snapshot;
use crate::tracker::Tracker;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use rkube_api::extensions::compose::releases::{HOLDER, LOCK_DURATION, lock_name};
use rkube_api::extensions::fence::Fence;
use rkube_api::kinds;
use rkube_api::object::{annotation, text};
use rkube_cli::client::{Http, PatchType, query};
use rkube_cli::critical::Section;
use rkube_cli::error::{Error, INTERRUPTED, Result};
use rkube_cli::platform::interrupted;
use rkube_compose_planner::names;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

const RENEW_INTERVAL: Duration = Duration::from_secs(3);
/// How long a renewal or the release may take. A member that has lost its quorum responds late.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

fn lease_name(session: &Session<'_>) -> String {
    lock_name(&names::label_value(&session.project))
}

fn now() -> Value {
    json!(MicroTime(jiff::Timestamp::now()))
}

fn is_held(lease: &Value) -> bool {
    !text(&lease["spec"]["holderIdentity"]).is_empty()
}

/// The project's Lease, if it has one.
pub async fn read(session: &Session<'_>) -> Result<Option<Value>> {
    session.get(kinds::LEASE, &lease_name(session)).await
}

/// The observation that no command holds a project's lock.
pub struct Vacancy {
    lease: Option<Value>,
}

impl Vacancy {
    /// Waits until no command holds the lock.
    pub async fn wait(session: &Session<'_>) -> Result<Self> {
        loop {
            match read(session).await? {
                Some(lease) if is_held(&lease) => outlast_holder(session, &lease).await?,
                lease => return Ok(Vacancy { lease }),
            }
        }
    }

    /// Takes the lock for a command such as `up`. `None` if another command has come first. The namespace must exist.
    pub async fn take(self, session: &Session<'_>, command: &str) -> Result<Option<Hold>> {
        let user = session.http.user_name().await?;
        let section = Section::enter().await;
        let fence = Fence {
            namespace: session.namespace.clone(),
            lease: lease_name(session),
            holder: crate::names::random_id(),
        };
        let path = session.path(kinds::LEASE, &fence.lease);
        let spec = json!({
            "holderIdentity": fence.holder,
            "leaseDurationSeconds": LOCK_DURATION.as_secs(),
            "acquireTime": now(),
            "renewTime": now(),
        });
        let annotations = json!({HOLDER: format!("`compose {command}` of {user}")});
        let metadata = json!({"name": fence.lease, "annotations": annotations});
        let mut lease = kinds::LEASE.typed(json!({"metadata": metadata, "spec": spec}));
        let written = match self.lease {
            None => session.create(&lease).await,
            Some(seen) => {
                lease["metadata"]["resourceVersion"] = seen["metadata"]["resourceVersion"].clone();
                session.http.put(&path, &lease).await
            }
        };
        match written {
            Err(error) if error.is_conflict() || error.is_already_exists() => return Ok(None),
            written => written?,
        };
        let lost = CancellationToken::new();
        let renewals = renew(session.http.clone(), path, fence.holder.clone(), lost.clone());
        session.set_fence(Some(fence.clone()));
        let renewals = AbortOnDropHandle::new(tokio::spawn(renewals));
        Ok(Some(Hold { user, fence, lost, renewals, _section: section }))
    }
}

/// Returns when the holder of a Lease has released it, or after breaking it.
async fn outlast_holder(session: &Session<'_>, held: &Value) -> Result<()> {
    let holder = annotation(held, HOLDER);
    session.report("Project", &session.project, &format!("Waiting until {holder} has ended"));
    let name = lease_name(session);
    let selector = query(&[("fieldSelector", format!("metadata.name={name}"))]);
    let path = kinds::LEASE.collection(&session.namespace) + &selector;
    let tracker = Tracker::of(session.http, &[(kinds::LEASE, path)]).await?;
    let current = |snapshot: &Snapshot<'_>| snapshot.others.first().copied().cloned();
    let has_same_holder =
        |lease: &Value| lease["spec"]["holderIdentity"] == held["spec"]["holderIdentity"];
    while let Some(mut lease) = tracker.read(current)?.filter(has_same_holder) {
        let changed = tracker.wait_for(|snapshot| current(snapshot).as_ref() != Some(&lease));
        if let Ok(changed) = timeout(LOCK_DURATION.unsigned_abs(), changed).await {
            changed?;
            continue;
        }
        lease["spec"] = json!({});
        match session.http.put(&session.path(kinds::LEASE, &name), &lease).await {
            Err(error) if error.is_conflict() => return Ok(()),
            written => written?,
        };
        session.report(
            "Project",
            &session.project,
            &format!("Unlocked, because {holder} no longer responds"),
        );
        return Ok(());
    }
    Ok(())
}

/// Replaces a part of the Lease, unless it has another holder.
async fn change(http: &Http, path: &str, holder: &str, pointer: &str, value: Value) -> Result<()> {
    let patch = json!([
        {"op": "test", "path": "/spec/holderIdentity", "value": holder},
        {"op": "replace", "path": pointer, "value": value},
    ]);
    let response = timeout(REQUEST_TIMEOUT, http.patch(path, PatchType::Json, &patch)).await;
    response.map_err(|_| Error::msg("the server has not responded"))?.map(drop)
}

/// Renews the Lease until it has another holder. Other failures matter only if another command breaks the lock.
async fn renew(http: Http, path: String, holder: String, lost: CancellationToken) {
    loop {
        sleep(RENEW_INTERVAL).await;
        if let Err(error) = change(&http, &path, &holder, "/spec/renewTime", now()).await
            && error.status().is_some_and(|status| matches!(status.code, 404 | 422))
        {
            return lost.cancel();
        }
    }
}

/// A project's lock. If it is dropped without [`Hold::release`], it expires.
pub struct Hold {
    pub user: String,
    fence: Fence,
    lost: CancellationToken,
    renewals: AbortOnDropHandle<()>,
    _section: Section,
}

impl Hold {
    /// Waits for the lock, and takes it. `None` if the namespace does not exist, or the session is one of a plan's copy.
    pub async fn acquire(session: &Session<'_>, command: &str) -> Result<Option<Hold>> {
        if session.http.has_path_prefix() {
            return Ok(None);
        }
        loop {
            match Vacancy::wait(session).await?.take(session, command).await {
                Ok(None) => {}
                Err(error) if error.is_not_found() => return Ok(None),
                taken => return taken,
            }
        }
    }

    /// The `holderIdentity` of the Lease.
    pub fn holder(&self) -> &str {
        &self.fence.holder
    }

    /// Frees the lock. A failure is only a warning, because the lock then expires.
    pub async fn release(self, session: &Session<'_>) {
        self.renewals.abort();
        session.set_fence(None);
        let path = session.path(kinds::LEASE, &self.fence.lease);
        let released = change(session.http, &path, self.holder(), "/spec", json!({})).await;
        if let Err(error) = released
            && !self.lost.is_cancelled()
        {
            session.ctx.io.warn(&format!("failed to unlock the project: {}", error.unprefixed()));
        }
    }
}

/// Executes the changes of a command. They end early if the lock is lost, or after an interrupt, as soon as each workload
/// that they have removed exists again.
pub async fn protect<T>(
    session: &Session<'_>,
    hold: Option<&Hold>,
    changes: impl Future<Output = Result<T>>,
) -> Result<T> {
    let Some(hold) = hold else { return interruptible(session, changes).await };
    let result = tokio::select! {
        result = changes => result,
        () = interruption(session) => Err(Error::Exit(INTERRUPTED)),
        () = hold.lost.cancelled() => Err(lost_lock()),
    };
    result.map_err(|error| {
        let is_fenced = error.is_gone();
        if !is_fenced {
            return error;
        }
        hold.lost.cancel();
        lost_lock()
    })
}

/// Like [`protect`], and then releases the lock.
pub async fn complete<T>(
    session: &Session<'_>,
    hold: Option<Hold>,
    changes: impl Future<Output = Result<T>>,
) -> Result<T> {
    let result = protect(session, hold.as_ref(), changes).await;
    if let Some(hold) = hold {
        hold.release(session).await;
    }
    result
}

/// Executes `work` until an interrupt. Once a command has handled signals, as [`protect`] does, they no longer end the process.
pub async fn interruptible<T>(
    session: &Session<'_>,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    // `docker run` takes no lock, and has later steps that only the signal's default action ends.
    if session.flags.is_docker {
        return work.await;
    }
    tokio::select! {
        result = work => result,
        () = interrupted() => Err(Error::Exit(INTERRUPTED)),
    }
}

fn lost_lock() -> Error {
    Error::msg(format!(
        "another command has taken over the project, because this one could not reach the cluster for {} s; \
         see `rkubectl compose releases`",
        LOCK_DURATION.as_secs()
    ))
}

async fn interruption(session: &Session<'_>) {
    interrupted().await;
    let is_replacing = session.replacements.try_write().is_err();
    if !is_replacing {
        return;
    }
    session
        .ctx
        .io
        .note("Replacing the containers that are stopping... (press Ctrl+C again to force)");
    tokio::select! {
        _ = session.replacements.write() => {}
        () = interrupted() => {}
    }
}
