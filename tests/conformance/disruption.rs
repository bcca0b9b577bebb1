//! PodDisruptionBudgets: their status, and their effect on evictions.

use crate::steps::{
    IMAGE, api, create, gone, is_ready, pod_spec, ready_pods, update, wait, web_pod,
};
use crate::world::{Test, TestContext};
use anyhow::{Context, Result, bail, ensure};
use futures::TryStreamExt;
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, DeleteParams, EvictParams, Patch, PatchParams, PostParams};
use kube::{Client, ResourceExt};
use kube_runtime::watcher;
use serde_json::{Value, json};
use std::pin::pin;

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-apps] DisruptionController should create a PodDisruptionBudget [Conformance]",
        |ctx| Box::pin(lifecycle(ctx)),
    ),
    Test::new(
        "[sig-apps] DisruptionController should observe PodDisruptionBudget status updated [Conformance]",
        |ctx| Box::pin(observes(ctx)),
    ),
    Test::new(
        "[sig-apps] DisruptionController should update/patch PodDisruptionBudget status [Conformance]",
        |ctx| Box::pin(status(ctx)),
    ),
    Test::new(
        "[sig-apps] DisruptionController should block an eviction until the PDB is updated to allow it [Conformance]",
        |ctx| Box::pin(blocks(ctx)),
    ),
];

const NAME: &str = "foo";
const SELECTOR: &str = "foo=bar";

/// Creates a PodDisruptionBudget that selects `foo=bar`, and waits until the controller has observed it.
async fn budget(ctx: &TestContext<'_>, least: Value) -> Result<()> {
    let spec = json!({"selector": {"matchLabels": {"foo": "bar"}}, "minAvailable": least});
    let object = json!({"metadata": {"name": NAME, "labels": {"foo": "bar"}}, "spec": spec});
    create::<PodDisruptionBudget>(ctx, object).await?;
    processed(ctx).await
}

/// Waits until the controller has observed the budget's current generation.
async fn processed(ctx: &TestContext<'_>) -> Result<()> {
    let seen = |budget: &PodDisruptionBudget| {
        let observed = budget.status.as_ref().and_then(|status| status.observed_generation);
        observed >= budget.metadata.generation
    };
    wait(ctx, NAME, seen).await.map(drop)
}

async fn create_pods(ctx: &TestContext<'_>, count: usize) -> Result<()> {
    for number in 0..count {
        let pod = web_pod(&format!("pod-{number}"), json!({"foo": "bar"}));
        create::<Pod>(ctx, pod).await?;
    }
    ready_pods(ctx, SELECTOR).await.map(drop)
}

async fn lifecycle(ctx: &TestContext<'_>) -> Result<()> {
    let share = |budget: &PodDisruptionBudget| {
        budget.spec.as_ref().and_then(|spec| spec.min_available.clone())
    };
    let percent = |text: &str| Some(IntOrString::String(text.into()));
    budget(ctx, "1%".into()).await?;
    let updated = update(ctx, NAME, |budget: &mut PodDisruptionBudget| {
        budget.spec.get_or_insert_default().min_available = percent("2%");
    });
    ensure!(share(&updated.await?) == percent("2%"));
    processed(ctx).await?;
    let budgets = api::<PodDisruptionBudget>(ctx);
    let patch = Patch::Merge(json!({"spec": {"minAvailable": "3%"}}));
    let patched = budgets.patch(NAME, &PatchParams::default(), &patch).await?;
    ensure!(share(&patched) == percent("3%"));
    processed(ctx).await?;
    budgets.delete(NAME, &DeleteParams::default()).await?;
    gone::<PodDisruptionBudget>(ctx, NAME).await
}

async fn observes(ctx: &TestContext<'_>) -> Result<()> {
    budget(ctx, 1.into()).await?;
    create_pods(ctx, 3).await?;
    let allows = |budget: &PodDisruptionBudget| {
        let allowed = budget.status.as_ref().and_then(|status| status.disruptions_allowed);
        allowed.is_some_and(|allowed| allowed > 0)
    };
    wait(ctx, NAME, allows).await.map(drop)
}

async fn status(ctx: &TestContext<'_>) -> Result<()> {
    budget(ctx, 1.into()).await?;
    create_pods(ctx, 1).await?;
    let budgets = api::<PodDisruptionBudget>(ctx);
    loop {
        let mut budget = budgets.get(NAME).await?;
        let second = Timestamp::from_second(Timestamp::now().as_second())?;
        let noted = [("pod-0".to_owned(), Time(second))].into();
        budget.status.get_or_insert_default().disrupted_pods = Some(noted);
        match budgets.replace_status(NAME, &PostParams::default(), &budget).await {
            Err(kube::Error::Api(status)) if status.reason == "Conflict" => {}
            done => break done.map(drop)?,
        }
    }
    processed(ctx).await?;
    let noted = |budget: PodDisruptionBudget| budget.status.and_then(|s| s.disrupted_pods);
    let kept = noted(budgets.get_status(NAME).await?).unwrap_or_default();
    ensure!(kept.contains_key("pod-0"), "{kept:?}");
    let patch = Patch::Merge(json!({"status": {"disruptedPods": null}}));
    let patched = budgets.patch_status(NAME, &PatchParams::default(), &patch).await?;
    ensure!(noted(patched).unwrap_or_default().is_empty());
    Ok(())
}

/// Checks that the budget blocks the eviction of a pod.
async fn eviction_is_blocked(ctx: &TestContext<'_>, pod: &str) -> Result<()> {
    // By default the client would keep retrying on 429.
    let mut config = ctx.config.clone();
    config.default_retry = false;
    let pods: Api<Pod> = Api::namespaced(Client::try_from(config)?, ctx.namespace());
    match pods.evict(pod, &EvictParams::default()).await {
        Err(kube::Error::Api(status)) => {
            ensure!(status.code == 429, "{status:?}");
            let causes = status.details.context("details")?.causes;
            ensure!(causes.iter().any(|cause| cause.reason == "DisruptionBudget"), "{causes:?}");
            Ok(())
        }
        other => bail!("not rejected: {other:?}"),
    }
}

/// Waits until `count` pods of the set are ready, and returns the name of one.
async fn one_of(ctx: &TestContext<'_>, count: usize) -> Result<String> {
    let config = watcher::Config::default().labels(SELECTOR);
    let mut events = pin!(watcher(api::<Pod>(ctx), config));
    while let Some(_changed) = events.try_next().await? {
        let pods = crate::steps::pods(ctx, SELECTOR).await?;
        let ready: Vec<&Pod> = pods.iter().filter(|pod| is_ready(pod)).collect();
        if ready.len() >= count {
            return Ok(ready[0].name_any());
        }
    }
    bail!("the watch has ended")
}

/// Waits until the budget's status has these `currentHealthy` and `desiredHealthy` values.
async fn counts(ctx: &TestContext<'_>, healthy: i32, desired: i32) -> Result<()> {
    let so_many = |budget: &PodDisruptionBudget| {
        let status = budget.status.clone().unwrap_or_default();
        status.current_healthy == Some(healthy) && status.desired_healthy == Some(desired)
    };
    wait(ctx, NAME, so_many).await.map(drop)
}

async fn blocks(ctx: &TestContext<'_>) -> Result<()> {
    budget(ctx, 3.into()).await?;
    let labels = json!({"foo": "bar"});
    let spec = json!({
        "replicas": 3,
        "selector": {"matchLabels": labels},
        "template": {
            "metadata": {"labels": labels},
            "spec": pod_spec(json!([{"name": "web", "image": IMAGE}])),
        },
    });
    create::<ReplicaSet>(ctx, json!({"metadata": {"name": "rs"}, "spec": spec})).await?;
    let pod = one_of(ctx, 3).await?;
    eviction_is_blocked(ctx, &pod).await?;

    let two = |budget: &mut PodDisruptionBudget| {
        budget.spec.get_or_insert_default().min_available = Some(IntOrString::Int(2));
    };
    update(ctx, NAME, two).await?;
    processed(ctx).await?;
    counts(ctx, 3, 2).await?;
    let (pods, how) = (api::<Pod>(ctx), EvictParams::default());
    pods.evict(&pod, &how).await?;

    let budgets = api::<PodDisruptionBudget>(ctx);
    let none = Patch::Merge(json!({"spec": {"minAvailable": null, "maxUnavailable": 0}}));
    budgets.patch(NAME, &PatchParams::default(), &none).await?;
    processed(ctx).await?;
    let pod = one_of(ctx, 3).await?;
    eviction_is_blocked(ctx, &pod).await?;

    budgets.delete(NAME, &DeleteParams::default()).await?;
    gone::<PodDisruptionBudget>(ctx, NAME).await?;
    pods.evict(&pod, &how).await?;
    Ok(())
}
