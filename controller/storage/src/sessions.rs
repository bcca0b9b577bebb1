//! Executes the requests of users.

use crate::cluster::{Cluster, User, describe};
use crate::inventory::Inventory;
use crate::member::Session;
use crate::standby::{diverged, opening, promote};
use crate::{
    activity, backup, catalog, convert, coverage, deleted, list, previous, relocate, restore,
    verify,
};
use anyhow::{Result, anyhow};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use rkube_streaming::link::{Frame, Receiver};
use rkube_wire::volumes::{Action, Request};
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;

const MAX_OPERATIONS_PER_USER: usize = 8;

/// Executes the requests of users until the future is dropped.
pub fn serve(
    cluster: Cluster,
    mut sessions: BoxStream<'static, Session>,
) -> BoxFuture<'static, ()> {
    // Boxed, because a crate that awaits it unboxed would compile all of it again.
    Box::pin(async move {
        let mut tasks = JoinSet::new();
        let mut slots_by_user = HashMap::<String, Arc<Semaphore>>::new();
        while let Some(session) = sessions.next().await {
            while tasks.try_join_next().is_some() {}
            slots_by_user.retain(|_, slots| slots.available_permits() < MAX_OPERATIONS_PER_USER);
            let slots = slots_by_user
                .entry(session.user.clone())
                .or_insert_with(|| Arc::new(Semaphore::new(MAX_OPERATIONS_PER_USER)));
            let slot = slots.clone().try_acquire_owned().ok();
            tasks.spawn(respond(cluster.clone(), session, slot));
        }
    })
}

async fn respond(cluster: Cluster, session: Session, slot: Option<OwnedSemaphorePermit>) {
    let (to_user, mut from_user) = session.link;
    let cluster = cluster.for_user(User {
        name: session.user,
        is_administrator: session.is_administrator,
        link: to_user.clone(),
    });
    let result = match slot {
        Some(_slot) => execute(&cluster, session.request, &mut from_user).await,
        None => {
            Err(anyhow!("a user can run at most {MAX_OPERATIONS_PER_USER} operations at a time"))
        }
    };
    let response = match result {
        Ok(value) => Frame::Message(value),
        Err(error) => Frame::Failed(describe(&error)),
    };
    // The user may have cancelled the operation.
    let _ = to_user.send(response).await;
}

async fn execute(cluster: &Cluster, request: Request, from_user: &mut Receiver) -> Result<Value> {
    let inventory = &Inventory::read(cluster, &request.namespace).await?;
    let recorded = activity::Recorded::of(cluster, inventory, &request);
    let work = dispatch(cluster, inventory, request, from_user);
    match recorded {
        Some(recorded) => recorded.during(work).await,
        None => work.await,
    }
}

async fn dispatch(
    cluster: &Cluster,
    inventory: &Inventory,
    request: Request,
    from_user: &mut Receiver,
) -> Result<Value> {
    let claim = &request.claim;
    Ok(match request.action {
        Action::List => json!(list::rows(cluster, inventory).await?),
        Action::Backups => json!(catalog::list(cluster, inventory, claim).await?),
        Action::ListPrevious => json!(previous::list(cluster, inventory, claim).await?),
        Action::ListUnclaimed => json!(catalog::unclaimed(cluster, inventory).await?),
        Action::ListDeleted => json!(deleted::list(cluster, inventory).await?),
        Action::Purge(ids) => json!(deleted::purge(cluster, inventory, &ids).await?),
        Action::AcceptLoss => json!(coverage::accept_loss(cluster, inventory, claim).await?),
        Action::Backup => json!(backup::create(cluster, inventory, claim).await?),
        Action::Verify(id) => json!(verify::test_restore(cluster, inventory, claim, id).await?),
        Action::CheckLocation => json!(verify::check_location(cluster, inventory).await?),
        Action::Export => json!(backup::export(cluster, inventory, claim).await?),
        Action::Replace(source) => {
            json!(restore::replace(cluster, inventory, claim, source, from_user).await?)
        }
        Action::Move(node) => {
            let lines = relocate::relocate(cluster, inventory, claim, node).await?;
            opening::wait(cluster, inventory, claim).await?;
            json!(lines)
        }
        Action::SetClass { class, size } => {
            json!(convert::set_class(cluster, inventory, claim, &class, size).await?)
        }
        Action::PlanPromotion => json!(promote::plan(cluster, inventory, claim).await?),
        Action::Promote(plan) => {
            let lines = promote::by_user(cluster, inventory, claim, plan).await?;
            opening::wait(cluster, inventory, claim).await?;
            json!(lines)
        }
        Action::ExportDiverged(time) => {
            json!(diverged::export(cluster, inventory, claim, time).await?)
        }
        Action::DiscardDiverged => json!(diverged::discard(cluster, inventory, claim).await?),
    })
}
