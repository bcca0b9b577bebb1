//! Jobs and CronJobs from creation to completion. The tests simulate the kubelet.

use crate::common::{Client, Harness, PODS};
use serde_json::{Value, json};

const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";
const CRON_JOBS: &str = "/apis/batch/v1/namespaces/default/cronjobs";
const MERGE: &str = "application/merge-patch+json";
const TRACKING_FINALIZER: &str = "batch.kubernetes.io/job-tracking";

fn job(name: &str, spec: Value) -> Value {
    let mut job = json!({
        "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name},
        "spec": {"template": {"spec": {"restartPolicy": "Never",
            "containers": [{"name": "c", "image": "a:1"}]}}},
    });
    job["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
    job
}

/// Waits until the object satisfies `holds` and returns it. A deleted object is null.
async fn until(
    admin: &Client,
    collection: &str,
    name: &str,
    holds: impl Fn(&Value) -> bool,
) -> Value {
    let path =
        format!("{collection}?watch=1&resourceVersion=0&fieldSelector=metadata.name%3D{name}");
    let mut watch = admin.watch(&path, "application/json").await;
    let gone = admin.get(&format!("{collection}/{name}")).await.status == 404;
    if gone && holds(&Value::Null) {
        return Value::Null;
    }
    loop {
        let event = watch.next().await.unwrap();
        let object = if event["type"] == "DELETED" { &Value::Null } else { &event["object"] };
        if holds(object) {
            return object.clone();
        }
    }
}

/// Waits for `count` pods of a Job that satisfy `holds`, and returns them sorted by name.
async fn pods(
    admin: &Client,
    job: &str,
    count: usize,
    holds: impl Fn(&Value) -> bool,
) -> Vec<Value> {
    let path = format!(
        "{PODS}?watch=1&resourceVersion=0&labelSelector=batch.kubernetes.io/job-name%3D{job}"
    );
    let mut watch = admin.watch(&path, "application/json").await;
    let mut found: Vec<Value> = Vec::new();
    while found.len() < count {
        let event = watch.next().await.unwrap();
        let pod = &event["object"];
        found.retain(|known| known["metadata"]["uid"] != pod["metadata"]["uid"]);
        if event["type"] != "DELETED" && holds(pod) {
            found.push(pod.clone());
        }
    }
    found.sort_by_key(|pod| name_of(pod).to_owned());
    found
}

fn name_of(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap()
}

fn is_new(pod: &Value) -> bool {
    pod["status"]["phase"] == "Pending" && pod["metadata"]["deletionTimestamp"].is_null()
}

fn has(job: &Value, condition: &str) -> bool {
    let conditions = job["status"]["conditions"].as_array();
    conditions
        .is_some_and(|all| all.iter().any(|c| c["type"] == condition && c["status"] == "True"))
}

async fn finish_pod(admin: &Client, pod: &Value, phase: &str) {
    let status = json!({"status": {"phase": phase}});
    let path = format!("{PODS}/{}/status", name_of(pod));
    admin.patch(&path, MERGE, &status).await.expect(200);
}

#[tokio::test]
async fn job_completes_when_its_pods_succeed() {
    let h = Harness::with_controllers(&["job"]).await;
    let admin = h.admin();
    admin.post(JOBS, &job("sum", json!({"completions": 3, "parallelism": 2}))).await.expect(201);
    let first = pods(&admin, "sum", 2, is_new).await;
    assert_eq!(first[0]["metadata"]["finalizers"], json!([TRACKING_FINALIZER]));
    let running = until(&admin, JOBS, "sum", |job| job["status"]["active"] == 2).await;
    assert!(running["status"]["startTime"].is_string(), "{running}");
    finish_pod(&admin, &first[0], "Succeeded").await;
    finish_pod(&admin, &first[1], "Succeeded").await;
    let last = pods(&admin, "sum", 1, is_new).await;
    finish_pod(&admin, &last[0], "Succeeded").await;
    let done = until(&admin, JOBS, "sum", |job| has(job, "Complete")).await;
    let status = &done["status"];
    assert!(has(&done, "SuccessCriteriaMet"), "{status}");
    assert_eq!((&status["succeeded"], &status["failed"]), (&json!(3), &Value::Null));
    assert_eq!(status["uncountedTerminatedPods"], json!({}));
    let left = admin.get(PODS).await.expect(200);
    let left = left["items"].as_array().unwrap();
    assert_eq!(left.len(), 3);
    assert!(left.iter().all(|pod| pod["metadata"]["finalizers"].is_null()), "{left:?}");
    h.stop().await;
}

#[tokio::test]
async fn a_job_fails_at_its_backoff_limit() {
    let h = Harness::with_controllers(&["job"]).await;
    let admin = h.admin();
    let spec = json!({"completions": 2, "parallelism": 2, "backoffLimit": 0,
        "completionMode": "Indexed"});
    admin.post(JOBS, &job("bad", spec)).await.expect(201);
    let both = pods(&admin, "bad", 2, is_new).await;
    assert!(name_of(&both[1]).starts_with("bad-1-"), "{}", both[1]);
    assert_eq!(both[1]["spec"]["hostname"], "bad-1");
    assert_eq!(both[1]["metadata"]["labels"]["batch.kubernetes.io/job-completion-index"], "1");
    finish_pod(&admin, &both[0], "Failed").await;
    let failed = until(&admin, JOBS, "bad", |job| has(job, "Failed")).await;
    let status = &failed["status"];
    assert_eq!((&status["failed"], &status["active"]), (&json!(2), &Value::Null), "{status}");
    assert_eq!(status["conditions"][0]["type"], "FailureTarget");
    assert_eq!(status["conditions"][1]["reason"], "BackoffLimitExceeded");
    admin.get(&format!("{PODS}/{}", name_of(&both[1]))).await.rejected(404, "NotFound");
    h.stop().await;
}

#[tokio::test]
async fn a_suspended_job_has_no_pods() {
    let h = Harness::with_controllers(&["job"]).await;
    let admin = h.admin();
    admin.post(JOBS, &job("nap", json!({"suspend": true}))).await.expect(201);
    let suspended = until(&admin, JOBS, "nap", |job| has(job, "Suspended")).await;
    assert!(suspended["status"]["startTime"].is_null(), "{suspended}");
    let path = format!("{JOBS}/nap");
    admin.patch(&path, MERGE, &json!({"spec": {"suspend": false}})).await.expect(200);
    let pod = pods(&admin, "nap", 1, is_new).await.remove(0);
    admin.patch(&path, MERGE, &json!({"spec": {"suspend": true}})).await.expect(200);
    until(&admin, PODS, name_of(&pod), Value::is_null).await;
    let suspended = until(&admin, JOBS, "nap", |job| {
        has(job, "Suspended") && job["status"]["active"].is_null()
    });
    let status = &suspended.await["status"];
    assert!(status["failed"].is_null(), "a pod that was stopped has not failed: {status}");
    assert!(status["startTime"].is_null(), "{status}");
    h.stop().await;
}

#[tokio::test]
async fn a_deleted_job_releases_its_pods() {
    let h = Harness::with_controllers(&["job", "garbage-collector"]).await;
    let admin = h.admin();
    admin.post(JOBS, &job("gone", json!({}))).await.expect(201);
    let pod = pods(&admin, "gone", 1, is_new).await.remove(0);
    admin.delete(&format!("{JOBS}/gone?propagationPolicy=Background")).await.expect(200);
    until(&admin, PODS, name_of(&pod), Value::is_null).await;
    // Orphaned pods remain, without finalizers or owners.
    admin.post(JOBS, &job("left", json!({}))).await.expect(201);
    let pod = pods(&admin, "left", 1, is_new).await.remove(0);
    admin.delete(&format!("{JOBS}/left?propagationPolicy=Orphan")).await.expect(200);
    let free = |pod: &Value| {
        let metadata = &pod["metadata"];
        !pod.is_null() && ["finalizers", "ownerReferences"].iter().all(|f| metadata[f].is_null())
    };
    until(&admin, PODS, name_of(&pod), free).await;
    h.stop().await;
}

#[tokio::test]
async fn a_finished_job_is_deleted_after_its_ttl() {
    let names = ["job", "ttl-after-finished", "garbage-collector"];
    let h = Harness::with_controllers(&names).await;
    let admin = h.admin();
    admin.post(JOBS, &job("brief", json!({"ttlSecondsAfterFinished": 0}))).await.expect(201);
    let pod = pods(&admin, "brief", 1, is_new).await.remove(0);
    finish_pod(&admin, &pod, "Succeeded").await;
    until(&admin, JOBS, "brief", Value::is_null).await;
    until(&admin, PODS, name_of(&pod), Value::is_null).await;
    h.stop().await;
}

#[tokio::test]
async fn a_cron_job_starts_jobs_and_records_their_completion() {
    let h = Harness::with_controllers(&["cronjob", "job"]).await;
    let admin = h.admin();
    let template = job("", json!({}))["spec"].clone();
    let cron = json!({
        "apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "tick"},
        "spec": {"schedule": "@every 1s", "concurrencyPolicy": "Forbid",
            "jobTemplate": {"metadata": {"labels": {"a": "b"}}, "spec": template}},
    });
    admin.post(CRON_JOBS, &cron).await.expect(201);
    let runs = until(&admin, CRON_JOBS, "tick", |cron| cron["status"]["active"].is_array()).await;
    let status = &runs["status"];
    assert!(status["lastScheduleTime"].is_string(), "{status}");
    let name = status["active"][0]["name"].as_str().unwrap();
    let job = admin.get(&format!("{JOBS}/{name}")).await.expect(200);
    assert_eq!(job["metadata"]["labels"]["a"], "b");
    let scheduled =
        &job["metadata"]["annotations"]["batch.kubernetes.io/cronjob-scheduled-timestamp"];
    assert_eq!(*scheduled, status["lastScheduleTime"]);
    let path = format!("{CRON_JOBS}/tick");
    admin.patch(&path, MERGE, &json!({"spec": {"suspend": true}})).await.expect(200);
    let pod = pods(&admin, name, 1, is_new).await.remove(0);
    finish_pod(&admin, &pod, "Succeeded").await;
    let done = |cron: &Value| cron["status"]["lastSuccessfulTime"].is_string();
    let ended = until(&admin, CRON_JOBS, "tick", done).await;
    assert!(ended["status"]["active"].is_null(), "{ended}");
    h.stop().await;
}
