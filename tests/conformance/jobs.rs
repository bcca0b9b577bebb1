//! Jobs and CronJobs with real pods: completion, failure and success policies, and pod cleanup.

use crate::steps::{self, IMAGE};
use crate::wire::{Patch, Rest, at, name, text, until};
use crate::world::{Test, TestContext, tests};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

pub const TESTS: &[Test] = tests!("[sig-apps]", "[Conformance]";
    "Job should adopt matching orphans and release non-matching pods" => adopts;
    "Job should allow to use a pod failure policy to ignore failure matching on DisruptionTarget condition" => evicted;
    "Job should allow to use the pod failure policy on exit code to fail the job early" => fails_early;
    "Job should apply changes to a job status" => status;
    "Job should create pods for an Indexed job with completion indexes and specified hostname" => indexed;
    "Job should delete a job" => deleted;
    "Job should execute all indexes despite some failing when using backoffLimitPerIndex" => some_fail;
    "Job should manage the lifecycle of a job" => lifecycle;
    "Job should mark indexes as failed when the FailIndex action is matched in podFailurePolicy" => fails_index;
    "Job should run a job to completion when tasks sometimes fail and are locally restarted" => restarted;
    "Job should terminate job execution when the number of failed indexes exceeds maxFailedIndexes" => too_many_fail;
    "Job with successPolicy should succeeded when all indexes succeeded" => all_succeed;
    "Job with successPolicy succeededCount rule should succeeded even when some indexes remain pending" =>
        |ctx| enough_succeed(ctx, json!({"succeededCount": 1}));
    "Job with successPolicy succeededIndexes rule should succeeded even when some indexes remain pending" =>
        |ctx| enough_succeed(ctx, json!({"succeededIndexes": "0"}));
    "CronJob should not schedule jobs when suspended [Slow]" => suspended;
    "CronJob should not schedule new jobs when ForbidConcurrent [Slow]" => forbids;
    "CronJob should replace jobs when ReplaceConcurrent" => replaces;
    "CronJob should schedule multiple jobs concurrently" => allows_concurrent;
);

const SLEEP: &str = "trap exit TERM; while :; do sleep 1000 & wait; done";

/// Builds a Job whose pods run this script.
fn job(script: &str, mut spec: Value) -> Value {
    spec["template"] = json!({"spec": {
        "restartPolicy": "Never", "terminationGracePeriodSeconds": 1,
        "containers": [{"name": "main", "image": IMAGE, "command": ["/bin/sh", "-c", script]}],
    }});
    json!({"metadata": {"name": "test", "labels": {"e2e": "test"}}, "spec": spec})
}

/// Creates a Job and returns its path.
async fn start(ctx: &TestContext<'_>, job: Value) -> Result<(Rest, String)> {
    let (rest, jobs) = (ctx.rest(), ctx.path("batch/v1", "jobs"));
    rest.create(&jobs, &job).await?;
    Ok((rest, format!("{jobs}/test")))
}

fn condition<'a>(job: &'a Value, kind: &str) -> Option<&'a Value> {
    let all = job["status"]["conditions"].as_array()?;
    all.iter().find(|c| c["type"] == kind && c["status"] == "True")
}

/// Waits until the Job has the condition `how`, and checks the reason.
async fn ended(rest: &Rest, path: &str, how: &str, reason: &str) -> Result<Value> {
    let job = rest.wait(path, |job| condition(job, how).is_some()).await?;
    ensure!(condition(&job, how).is_some_and(|c| c["reason"] == reason), "{job}");
    Ok(job["status"].clone())
}

/// Waits until this many of the Job's pods are ready, and returns its pods.
async fn pods(ctx: &TestContext<'_>, path: &str, ready: u32) -> Result<Vec<Value>> {
    let rest = ctx.rest();
    rest.wait(path, |job| job["status"]["ready"] == ready).await?;
    let selector = "labelSelector=batch.kubernetes.io/job-name%3Dtest";
    rest.items(&format!("{}?{selector}", ctx.path("v1", "pods"))).await
}

async fn adopts(ctx: &TestContext<'_>) -> Result<()> {
    let (rest, path) = start(ctx, job(SLEEP, json!({"parallelism": 2, "completions": 4}))).await?;
    let pods = pods(ctx, &path, 2).await?;
    let pod = format!("{}/{}", ctx.path("v1", "pods"), name(pods.first().context("a pod")?)?);
    let owner = at(&pods[0], "/metadata/ownerReferences")?;
    let orphan = json!({"metadata": {"ownerReferences": null}});
    rest.patch(&pod, Patch::Merge, &orphan).await?;
    rest.wait(&pod, |pod| pod["metadata"]["ownerReferences"] == *owner).await?;
    rest.patch(&pod, Patch::Merge, &json!({"metadata": {"labels": null}})).await?;
    rest.wait(&pod, |pod| pod["metadata"]["ownerReferences"].is_null()).await?;
    Ok(())
}

/// An eviction does not count as a failure, even with `backoffLimit: 0`.
async fn evicted(ctx: &TestContext<'_>) -> Result<()> {
    let script = "until [ -e /tmp/done ]; do sleep 1; done";
    let target = json!([{"type": "DisruptionTarget"}]);
    let policy = json!({"rules": [{"action": "Ignore", "onPodConditions": target}]});
    let spec = json!({"backoffLimit": 0, "podFailurePolicy": policy});
    let (rest, path) = start(ctx, job(script, spec)).await?;
    let first = pods(ctx, &path, 1).await?.remove(0);
    let first = name(&first)?;
    let eviction =
        json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": first}});
    rest.create(&format!("{}/{first}/eviction", ctx.path("v1", "pods")), &eviction).await?;
    let mut next = String::new();
    until(async || {
        let pods = pods(ctx, &path, 1).await?;
        let new = pods.iter().find(|pod| pod["metadata"]["name"] != first);
        next = new.map(name).transpose()?.unwrap_or_default().to_owned();
        Ok(!next.is_empty())
    })
    .await?;
    let pod = format!("{}/{next}", ctx.path("v1", "pods"));
    rest.wait(&pod, |pod| pod["status"]["phase"] == "Running").await?;
    steps::exec(ctx, &next, "main", &["touch", "/tmp/done"]).await?;
    let status = ended(&rest, &path, "Complete", "CompletionsReached").await?;
    ensure!(status["failed"].is_null(), "{status}");
    Ok(())
}

async fn fails_early(ctx: &TestContext<'_>) -> Result<()> {
    let codes = json!({"containerName": "main", "operator": "In", "values": [3]});
    let policy = json!({"rules": [{"action": "FailJob", "onExitCodes": codes}]});
    let spec = json!({"parallelism": 2, "completions": 4, "podFailurePolicy": policy});
    let (rest, path) = start(ctx, job("exit 3", spec)).await?;
    ended(&rest, &path, "Failed", "PodFailurePolicy").await.map(drop)
}

async fn status(ctx: &TestContext<'_>) -> Result<()> {
    let (rest, path) = start(ctx, job(SLEEP, json!({"parallelism": 2, "completions": 4}))).await?;
    pods(ctx, &path, 2).await?;
    let (sub, [first, second]) =
        (format!("{path}/status"), ["2026-01-01T00:00:00Z", "2026-01-02T00:00:00Z"]);
    let patch = json!({"metadata": {"annotations": {"patched": "true"}},
        "status": {"startTime": first}});
    let patched = rest.patch(&sub, Patch::Merge, &patch).await?;
    ensure!(patched["status"]["startTime"] == first, "{patched}");
    ensure!(patched["metadata"]["annotations"]["patched"] == "true", "{patched}");
    rest.update(&sub, |job| job["status"]["startTime"] = second.into()).await?;
    let read = rest.get(&sub).await?;
    ensure!(read["status"]["startTime"] == second, "{read}");
    Ok(())
}

/// Each pod succeeds only if its hostname matches its completion index.
async fn indexed(ctx: &TestContext<'_>) -> Result<()> {
    let script = r#"[ "$(cat /proc/sys/kernel/hostname)" = "test-$JOB_COMPLETION_INDEX" ]"#;
    let spec = json!({"parallelism": 2, "completions": 4, "completionMode": "Indexed"});
    let (rest, path) = start(ctx, job(script, spec)).await?;
    let status = ended(&rest, &path, "Complete", "CompletionsReached").await?;
    ensure!(status["completedIndexes"] == "0-3" && status["failed"].is_null(), "{status}");
    Ok(())
}

async fn deleted(ctx: &TestContext<'_>) -> Result<()> {
    let (rest, path) = start(ctx, job(SLEEP, json!({"parallelism": 2, "completions": 4}))).await?;
    pods(ctx, &path, 2).await?;
    rest.delete(&path, &json!({"propagationPolicy": "Background"})).await?;
    rest.gone(&path).await?;
    let pods = ctx.path("v1", "pods");
    until(async || Ok(rest.items(&pods).await?.is_empty())).await
}

async fn some_fail(ctx: &TestContext<'_>) -> Result<()> {
    let spec = json!({"parallelism": 2, "completions": 4, "completionMode": "Indexed",
        "backoffLimitPerIndex": 1});
    let (rest, path) = start(ctx, job("exit $((JOB_COMPLETION_INDEX % 2))", spec)).await?;
    let status = ended(&rest, &path, "Failed", "FailedIndexes").await?;
    ensure!(status["failedIndexes"] == "1,3" && status["completedIndexes"] == "0,2", "{status}");
    ensure!(status["failed"] == 4 && status["succeeded"] == 2, "{status}");
    Ok(())
}

async fn lifecycle(ctx: &TestContext<'_>) -> Result<()> {
    let collection = format!("{}?labelSelector=e2e%3Dtest", ctx.path("batch/v1", "jobs"));
    let mut watch = ctx.rest().watch(&collection).await?;
    let (rest, path) = start(ctx, job("exit 0", json!({"suspend": true}))).await?;
    watch.expect("ADDED").await?;
    rest.wait(&path, |job| condition(job, "Suspended").is_some()).await?;
    let patch = json!({"metadata": {"labels": {"patched": "true"}}});
    rest.patch(&path, Patch::Strategic, &patch).await?;
    watch.until(|_, job| job["metadata"]["labels"]["patched"] == "true").await?;
    rest.update(&path, |job| job["spec"]["suspend"] = false.into()).await?;
    ended(&rest, &path, "Complete", "CompletionsReached").await?;
    let everywhere = rest.items("/apis/batch/v1/jobs?labelSelector=patched%3Dtrue").await?;
    let own = |job: &Value| job["metadata"]["namespace"] == ctx.namespace();
    ensure!(everywhere.iter().any(own), "not in all namespaces");
    rest.delete(&collection, &json!({"propagationPolicy": "Background"})).await?;
    watch.until(|kind, _| kind == "DELETED").await.map(drop)
}

async fn fails_index(ctx: &TestContext<'_>) -> Result<()> {
    let codes = json!({"operator": "In", "values": [42]});
    let policy = json!({"rules": [{"action": "FailIndex", "onExitCodes": codes}]});
    let spec = json!({"parallelism": 2, "completions": 2, "completionMode": "Indexed",
        "backoffLimitPerIndex": 1, "podFailurePolicy": policy});
    let (rest, path) = start(ctx, job("exit $((JOB_COMPLETION_INDEX * 42))", spec)).await?;
    let status = ended(&rest, &path, "Failed", "FailedIndexes").await?;
    ensure!(status["failedIndexes"] == "1" && status["failed"] == 1, "{status}");
    Ok(())
}

async fn restarted(ctx: &TestContext<'_>) -> Result<()> {
    let script = "[ -e /data/once ] || { touch /data/once; exit 1; }";
    let mut job = job(script, json!({"parallelism": 2, "completions": 4}));
    let spec = &mut job["spec"]["template"]["spec"];
    spec["restartPolicy"] = "OnFailure".into();
    spec["volumes"] = json!([{"name": "data", "emptyDir": {}}]);
    spec["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    let (rest, path) = start(ctx, job).await?;
    let status = ended(&rest, &path, "Complete", "CompletionsReached").await?;
    ensure!(status["succeeded"] == 4 && status["failed"].is_null(), "{status}");
    Ok(())
}

async fn too_many_fail(ctx: &TestContext<'_>) -> Result<()> {
    let spec = json!({"parallelism": 4, "completions": 4, "completionMode": "Indexed",
        "backoffLimitPerIndex": 0, "maxFailedIndexes": 0});
    let (rest, path) = start(ctx, job("exit 1", spec)).await?;
    ended(&rest, &path, "Failed", "MaxFailedIndexesExceeded").await.map(drop)
}

async fn all_succeed(ctx: &TestContext<'_>) -> Result<()> {
    let policy = json!({"rules": [{"succeededIndexes": "0,1"}]});
    let spec = json!({"parallelism": 2, "completions": 2, "completionMode": "Indexed",
        "successPolicy": policy});
    let (rest, path) = start(ctx, job("exit 0", spec)).await?;
    let status = ended(&rest, &path, "Complete", "SuccessPolicy").await?;
    ensure!(status["completedIndexes"] == "0,1", "{status}");
    Ok(())
}

/// The success of the first index completes the Job, and the other pods are terminated.
async fn enough_succeed(ctx: &TestContext<'_>, rule: Value) -> Result<()> {
    let script = format!("[ $JOB_COMPLETION_INDEX = 0 ] && exit 0; {SLEEP}");
    let spec = json!({"parallelism": 3, "completions": 3, "completionMode": "Indexed",
        "successPolicy": {"rules": [rule]}});
    let (rest, path) = start(ctx, job(&script, spec)).await?;
    let status = ended(&rest, &path, "Complete", "SuccessPolicy").await?;
    ensure!(status["completedIndexes"] == "0" && status["succeeded"] == 1, "{status}");
    ensure!(status["active"].is_null() && status["terminating"] == 0, "{status}");
    Ok(())
}

/// Creates a CronJob whose Jobs never finish. It fires every second, but all runs within a minute map to the same Job
/// name.
async fn cron(ctx: &TestContext<'_>, name: &str, more: Value) -> Result<String> {
    let mut spec = more;
    spec["schedule"] = "@every 1s".into();
    spec["jobTemplate"] = json!({"spec": job(SLEEP, json!({}))["spec"]});
    let crons = ctx.path("batch/v1", "cronjobs");
    let cron = json!({"metadata": {"name": name}, "spec": spec});
    ctx.rest().create(&crons, &cron).await?;
    Ok(format!("{crons}/{name}"))
}

fn active(cron: &Value) -> usize {
    cron["status"]["active"].as_array().map_or(0, Vec::len)
}

/// Once an unsuspended CronJob has started a Job, the suspended one would have too.
async fn suspended(ctx: &TestContext<'_>) -> Result<()> {
    let rests = cron(ctx, "rests", json!({"suspend": true})).await?;
    let runs = cron(ctx, "runs", json!({})).await?;
    ctx.rest().wait(&runs, |cron| active(cron) > 0).await?;
    let rests = ctx.rest().get(&rests).await?;
    ensure!(active(&rests) == 0 && rests["status"]["lastScheduleTime"].is_null(), "{rests}");
    Ok(())
}

async fn forbids(ctx: &TestContext<'_>) -> Result<()> {
    let path = cron(ctx, "test", json!({"concurrencyPolicy": "Forbid"})).await?;
    let rest = ctx.rest();
    rest.wait(&path, |cron| active(cron) == 1).await?;
    let events = ctx.path("v1", "events");
    let forbidden = |event: &Value| event["reason"] == "JobAlreadyActive";
    until(async || Ok(rest.items(&events).await?.iter().any(forbidden))).await?;
    let jobs = rest.items(&ctx.path("batch/v1", "jobs")).await?;
    ensure!(jobs.len() == 1, "{jobs:?}");
    Ok(())
}

async fn replaces(ctx: &TestContext<'_>) -> Result<()> {
    let path = cron(ctx, "test", json!({"concurrencyPolicy": "Replace"})).await?;
    let rest = ctx.rest();
    let first = rest.wait(&path, |cron| active(cron) == 1).await?;
    let first = text(&first, "/status/active/0/uid")?;
    let other = |cron: &Value| active(cron) == 1 && cron["status"]["active"][0]["uid"] != first;
    rest.wait(&path, other).await?;
    let jobs = rest.items(&ctx.path("batch/v1", "jobs")).await?;
    ensure!(jobs.iter().all(|job| job["metadata"]["uid"] != first), "{jobs:?}");
    Ok(())
}

async fn allows_concurrent(ctx: &TestContext<'_>) -> Result<()> {
    let path = cron(ctx, "test", json!({"concurrencyPolicy": "Allow"})).await?;
    ctx.rest().wait(&path, |cron| active(cron) > 1).await.map(drop)
}
