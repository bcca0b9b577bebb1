//! Interrupts each operation at each of its tasks, in every way.

use crate::nodes::Response;
use crate::site::{Application, CLAIMS, Call, Site, restore};
use kube::ResourceExt;
use rkube_api::claims::{OPERATION, SWITCHING};
use rkube_wire::volumes::{Action, Source};
use std::time::Duration;

const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug)]
enum Fault {
    NodeFailsBeforeEffect,
    NodeFailsAfterEffect,
    UserCancels,
    MemberDies,
}

const FAULTS: [Fault; 4] = [
    Fault::NodeFailsBeforeEffect,
    Fault::NodeFailsAfterEffect,
    Fault::UserCancels,
    Fault::MemberDies,
];

/// An operation that was interrupted.
struct Trial<'a> {
    name: String,
    application: Application<'a>,
    before: String,
    /// What the user has received.
    result: Option<anyhow::Result<serde_json::Value>>,
    /// A cancelled operation ends in its member.
    _member: tokio::task::JoinHandle<()>,
}

/// Runs an operation with a fault at one of its tasks. `None` if it has fewer tasks, and has therefore succeeded.
async fn interrupt<'a>(
    application: Application<'a>,
    action: Action,
    step: usize,
    fault: Fault,
) -> Option<Trial<'a>> {
    let before = application.read().await;
    let reached = application.site.nodes.intercept(step);
    let mut call = application.start("data", action).await;
    let respond = tokio::select! {
        respond = reached => respond.unwrap(),
        result = call.result() => return result.map(|_| None).unwrap(),
    };
    let mut result = None;
    let member = match fault {
        Fault::NodeFailsBeforeEffect | Fault::NodeFailsAfterEffect => {
            let is_before = matches!(fault, Fault::NodeFailsBeforeEffect);
            respond
                .send(if is_before {
                    Response::CloseBeforeEffect
                } else {
                    Response::CloseAfterEffect
                })
                .unwrap();
            result = Some(call.result().await);
            call.member
        }
        Fault::UserCancels => {
            let Call { member, to, from, .. } = call;
            drop((to, from));
            // The cancellation races with the task.
            drop(respond);
            member
        }
        Fault::MemberDies => {
            call.member.abort();
            assert!(call.result().await.is_err());
            drop(respond);
            call.member
        }
    };
    Some(Trial {
        name: format!("{fault:?} at task {step}"),
        application,
        before,
        result,
        _member: member,
    })
}

/// Waits until no operation has a Lease or a mark, and no stale copy remains on a node that is up.
async fn settle(site: &Site) {
    // The leader would delete the Leases of dead members after 15 s.
    for lease in site.leases().list(&Default::default()).await.unwrap() {
        if lease.name_any().starts_with("volume-") && lease.annotations().is_empty() {
            let unchanged =
                kube::api::Preconditions { resource_version: lease.resource_version(), uid: None };
            let params = kube::api::DeleteParams::default().preconditions(unchanged);
            let _ = site.leases().delete(&lease.name_any(), &params).await;
        }
    }
    let is_settled = async || {
        let volumes = site.volumes().list(&Default::default()).await.unwrap();
        let mut keys = volumes.iter().flat_map(|volume| volume.annotations().keys());
        let leases = site.leases().list(&Default::default()).await.unwrap();
        !keys.any(|key| [OPERATION, SWITCHING].contains(&&**key))
            && leases.iter().all(|lease| !lease.name_any().starts_with("volume-"))
    };
    let settled = async {
        while !is_settled().await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    site.lead_during(SETTLE_TIMEOUT, settled).await;
}

/// `prepare` returns the request for an application on `node`, after which a pod should find `after`.
async fn check_every_step(node: &str, after: &str, prepare: impl AsyncFn(&Application) -> Action) {
    let site = Site::start().await;
    let mut trials = Vec::new();
    'steps: for step in 0.. {
        for fault in FAULTS {
            let application = site.application(node).await;
            application.write("old").await;
            let action = prepare(&application).await;
            let namespace = application.namespace.clone();
            let Some(trial) = interrupt(application, action, step, fault).await else {
                assert_eq!(Application { site: &site, namespace }.read().await, after);
                break 'steps;
            };
            // A cancelled operation must end before the next one's tasks are counted.
            if let Fault::UserCancels = fault {
                await_release(&trial.application).await;
            }
            trials.push(trial);
        }
    }
    assert!(trials.len() >= FAULTS.len());
    settle(&site).await;
    for Trial { name, application, before, result, .. } in trials {
        let found = application.read().await;
        assert!(found == before || found == after, "{name}: the claims have {found}");
        match result {
            Some(Ok(_)) => assert_eq!(found, after, "{name}"),
            Some(Err(error)) if found != before => {
                assert!(error.to_string().contains("may have"), "{name}: {error}")
            }
            _ => {}
        }
        for (claim, data) in CLAIMS.iter().zip(before.split(' ')) {
            let (_, data) = data.split_once(':').unwrap();
            assert!(
                data == "lost" || application.has_kept(claim, data),
                "{name}: {claim} has lost {data}"
            );
        }
    }
    assert_eq!(site.nodes.state.lock().violations, [""; 0]);
}

/// Waits for the end of the application's operation, once that has started.
async fn await_release(application: &Application<'_>) {
    let site = application.site;
    let owner = application.volume_name("data");
    let is_running = async || {
        let leases = site.leases().list(&Default::default()).await.unwrap();
        leases
            .iter()
            .any(|lease| lease.owner_references().iter().any(|reference| reference.name == owner))
    };
    while is_running().await {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    // A promotion sends further tasks after it has released its volumes.
    site.activity.await_idle().await;
}

#[tokio::test]
async fn interrupted_backup_changes_no_data() {
    check_every_step("a", "a:old a:old", async |_| Action::Backup).await;
}

#[tokio::test]
async fn interrupted_import_replaces_the_data_or_leaves_it() {
    check_every_step("a", "a:imported a:old", async |_| Action::Replace(Source::Archive)).await;
}

#[tokio::test]
async fn interrupted_restore_switches_all_volumes_or_none() {
    let prepare = async |application: &Application| {
        let backup = application.back_up("saved").await;
        application.write("old").await;
        restore(&backup)
    };
    check_every_step("a", "a:saved a:saved", prepare).await;
}

#[tokio::test]
async fn interrupted_recovery_restores_all_volumes_or_none() {
    let prepare = async |application: &Application| {
        application.back_up("saved").await;
        for claim in CLAIMS {
            application.lose(claim).await;
        }
        Action::Replace(Source::BackupIfLost)
    };
    check_every_step("a", "a:saved a:saved", prepare).await;
}

#[tokio::test]
async fn interrupted_move_switches_all_volumes_or_none() {
    check_every_step("a", "b:old b:old", async |_| Action::Move(Some("b".into()))).await;
}

#[tokio::test]
async fn interrupted_return_from_a_move_switches_all_volumes_or_none() {
    let prepare = async |application: &Application| {
        application.run("data", Action::Move(Some("b".into()))).await;
        application.start_pod().await;
        application.write("newer").await;
        Action::Replace(Source::Previous)
    };
    check_every_step("a", "a:old a:old", prepare).await;
}

#[tokio::test]
async fn interrupted_conversion_keeps_the_data() {
    check_every_step("a", "a:old a:old", async |_| Action::SetClass {
        class: "standby".into(),
        size: None,
    })
    .await;
}

#[tokio::test]
async fn interrupted_promotion_switches_all_volumes_or_none() {
    let prepare = async |application: &Application| {
        application.replicate("copied").await;
        Action::Promote(application.call("data", Action::PlanPromotion).await)
    };
    check_every_step("down", "b:copied b:copied", prepare).await;
}
