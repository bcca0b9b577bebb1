//! The bounds of plans, and the release of what they hold.

use super::{DEPLOYMENTS, PLANS, Plan, enable, generous};
use crate::common::{Harness, MAPS, config_map, deployment, soon};
use rkube_apiserver::plans::{Key, PlanLimits};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn plans_are_limited_for_each_user_and_in_total() {
    let h = Harness::start().await;
    enable(&h, &[], PlanLimits { queue_timeout: Duration::from_millis(50), ..generous() });
    let [a, b, c] = ["a", "b", "c"].map(|name| h.user(name, None));
    Plan::of(&a).await;
    a.post(PLANS, &json!({})).await.rejected(429, "TooManyRequests");
    Plan::of(&b).await;
    let rejected = c.post(PLANS, &json!({})).await;
    assert_eq!(rejected.headers["retry-after"], "1");
    rejected.rejected(429, "TooManyRequests");
    Plan::of(&h.admin()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn oldest_plan_gives_way_to_a_waiting_user() {
    let h = Harness::start().await;
    enable(&h, &[], PlanLimits { contended_lifetime: Duration::ZERO, ..generous() });
    let [a, b, c] = ["a", "b", "c"].map(|name| h.user(name, None));
    let administrators = Plan::of(&h.admin()).await;
    let oldest = Plan::of(&a).await;
    Plan::of(&b).await;
    soon(Plan::of(&c)).await;
    oldest.get("/version").await.rejected(410, "Gone");
    administrators.get("/version").await.expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_and_shutdown_release_the_copy() {
    let h = Harness::start().await;
    let simulator = enable(&h, &["deployment", "replicaset"], generous());
    let admin = h.admin();
    let start = async || {
        let plan = soon(Plan::of(&admin)).await;
        plan.post(DEPLOYMENTS, &deployment("web")).await.expect(201);
        plan.report().await;
        let view = simulator.last.lock().upgrade().unwrap().fork.view();
        let object = view.get(&Key::new("deployments.apps", "default", "web")).unwrap();
        (plan, Arc::downgrade(&object))
    };
    let (plan, first) = start().await;
    plan.delete("").await.expect(200);
    plan.get(MAPS).await.rejected(410, "Gone");
    // The slot becomes free after the thread has dropped the copy.
    let (_plan, second) = start().await;
    assert_eq!((first.strong_count(), second.strong_count() > 0), (0, true));
    h.stop().await;
    assert_eq!(second.strong_count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_plan_frees_its_slot() {
    let h = Harness::start().await;
    enable(&h, &[], PlanLimits { idle_timeout: Duration::from_millis(200), ..generous() });
    let abandoned = Plan::of(&h.admin()).await;
    soon(Plan::of(&h.admin())).await;
    abandoned.get(MAPS).await.rejected(410, "Gone");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_watch_does_not_extend_the_lifetime() {
    let h = Harness::start().await;
    enable(&h, &[], PlanLimits { lifetime: Duration::from_secs(2), ..generous() });
    let admin = h.admin();
    let plan = Plan::of(&admin).await;
    let path = plan.path(&format!("{MAPS}?watch=1"));
    let _watch = admin.try_send(http::Method::GET, &path, &[], "").await.unwrap();
    soon(Plan::of(&admin)).await;
    plan.get(MAPS).await.rejected(410, "Gone");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_million_replicas_end_at_the_limit() {
    let h = Harness::start().await;
    enable(&h, &["deployment", "replicaset"], PlanLimits { writes: 200, ..generous() });
    let plan = Plan::of(&h.admin()).await;
    let mut huge = deployment("web");
    huge["spec"]["replicas"] = 1_000_000.into();
    plan.post(DEPLOYMENTS, &huge).await.expect(201);
    let limit = "the copy of the cluster has reached its limit of 200 writes";
    assert_eq!(soon(plan.report()).await["limit"], limit);
    let rejected = plan.post(MAPS, &config_map("m")).await;
    assert_eq!(rejected.rejected(413, "RequestEntityTooLarge"), limit);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_list_of_skipped_effects_is_bounded_and_reports_its_overflow() {
    let h = Harness::start().await;
    let simulator = enable(&h, &[], generous());
    let plan = Plan::of(&h.admin()).await;
    for number in 0..105 {
        plan.get(&format!("{MAPS}/m/stream-{number}")).await.rejected(400, "BadRequest");
    }
    let skipped = simulator.last.lock().upgrade().unwrap().fork.skipped();
    assert_eq!((skipped.len(), &*skipped[0].what), (101, "further side effects"));
}
