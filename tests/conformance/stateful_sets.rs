//! StatefulSets: ordered scaling that halts at an unhealthy pod, rolling updates, and the ControllerRevisions that
//! record the templates.

use crate::steps::{IMAGE, SECOND_IMAGE, exec};
use crate::wire::{self, Patch, Rest, Watch, name, text};
use crate::workloads;
use crate::world::{Test, TestContext, tests};
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub const TESTS: &[Test] = tests! {
    "[sig-apps] StatefulSet Basic StatefulSet functionality [StatefulSetBasic]", "[Conformance]";
    "should perform rolling updates and roll backs of template modifications" => rolled;
    "should perform canary updates and phased rolling updates of template modifications" => phased;
    "Scaling should happen in predictable order and halt if any stateful pod is unhealthy [Slow]" => in_order;
    "Burst scaling should run to completion even with unhealthy pods [Slow]" => burst;
    "should have a working scale subresource" => scale;
    "should list, patch and delete a collection of StatefulSets" => collection;
    "should validate Statefulset Status endpoints" => status;
    "Should recreate evicted statefulset" => evicted;
};

pub const REVISIONS: &[Test] = &[Test::serial(
    "[sig-apps] ControllerRevision [Serial] should manage the lifecycle of a ControllerRevision [Conformance]",
    |ctx| Box::pin(revisions(ctx)),
)];

/// Builds a StatefulSet whose pods are ready while `/tmp/ready` exists.
fn set(replicas: u32, policy: &str) -> Value {
    let run = "touch /tmp/ready; trap exit TERM; while :; do sleep 1000 & wait; done";
    let probe = json!({
        "exec": {"command": ["/bin/sh", "-c", "test -e /tmp/ready"]},
        "periodSeconds": 1, "failureThreshold": 1,
    });
    json!({
        "metadata": {"name": "ss", "labels": {"app": "ss"}},
        "spec": {
            "replicas": replicas, "serviceName": "test", "podManagementPolicy": policy,
            "selector": {"matchLabels": {"app": "ss"}},
            "template": {
                "metadata": {"labels": {"app": "ss"}},
                "spec": {"terminationGracePeriodSeconds": 1, "containers": [{
                    "name": "web", "image": IMAGE, "command": ["/bin/sh", "-c", run],
                    "readinessProbe": probe,
                }]},
            },
        },
    })
}

/// A test's StatefulSet and the operations on it.
struct Set<'a> {
    ctx: &'a TestContext<'a>,
    rest: Rest,
    path: String,
    pods: String,
}

impl<'a> Set<'a> {
    async fn create(ctx: &'a TestContext<'a>, object: &Value) -> Result<Self> {
        let (rest, sets) = (ctx.rest(), ctx.path("apps/v1", "statefulsets"));
        rest.create(&sets, object).await?;
        let pods = ctx.path("v1", "pods");
        Ok(Set { ctx, rest, path: format!("{sets}/ss"), pods })
    }

    /// Waits until the controller has observed the current spec and the status satisfies `wanted`.
    async fn wait(&self, wanted: impl Fn(&Value) -> bool) -> Result<Value> {
        let seen = |set: &Value| {
            set["status"]["observedGeneration"] == set["metadata"]["generation"]
                && wanted(&set["status"])
        };
        Ok(self.rest.wait(&self.path, seen).await?["status"].take())
    }

    async fn ready(&self, replicas: u32) -> Result<Value> {
        let is = |count: &Value| count.as_u64().unwrap_or(0) == u64::from(replicas);
        self.wait(|status| is(&status["replicas"]) && is(&status["readyReplicas"])).await
    }

    async fn patch(&self, spec: Value) -> Result<Value> {
        self.rest.patch(&self.path, Patch::Strategic, &json!({ "spec": spec })).await
    }

    async fn set_image(&self, image: &str) -> Result<Value> {
        let containers = json!([{"name": "web", "image": image}]);
        self.patch(json!({"template": {"spec": {"containers": containers}}})).await
    }

    async fn set_partition(&self, partition: u32) -> Result<Value> {
        let rolling = json!({"type": "RollingUpdate", "rollingUpdate": {"partition": partition}});
        self.patch(json!({ "updateStrategy": rolling })).await
    }

    /// Makes a pod unready and waits until its status shows that.
    async fn break_pod(&self, pod: &str) -> Result<()> {
        exec(self.ctx, pod, "web", &["rm", "-f", "/tmp/ready"]).await?;
        let unready = |pod: &Value| !is_ready(pod);
        self.rest.wait(&format!("{}/{pod}", self.pods), unready).await.map(drop)
    }

    async fn restore_pod(&self, pod: &str) -> Result<()> {
        exec(self.ctx, pod, "web", &["touch", "/tmp/ready"]).await.map(drop)
    }

    /// Each pod's image, in order.
    async fn images(&self) -> Result<Vec<String>> {
        let pods = self.rest.items(&self.pods).await?;
        let image = |pod| text(pod, "/spec/containers/0/image").map(str::to_owned);
        pods.iter().map(image).collect()
    }

    async fn watch_pods(&self) -> Result<Watch> {
        let list = self.rest.get(&self.pods).await?;
        let from = text(&list, "/metadata/resourceVersion")?;
        self.rest.watch(&format!("{}?resourceVersion={from}", self.pods)).await
    }
}

fn is_ready(pod: &Value) -> bool {
    let conditions = pod["status"]["conditions"].as_array();
    conditions.is_some_and(|c| c.iter().any(|c| c["type"] == "Ready" && c["status"] == "True"))
}

fn is_complete(status: &Value) -> bool {
    status["currentRevision"] == status["updateRevision"] && status["updatedReplicas"] == 3
}

/// The names of the pods in the next `count` events of this type.
async fn next(watch: &mut Watch, kind: &str, count: usize) -> Result<Vec<String>> {
    let mut names = Vec::new();
    while names.len() < count {
        let pod = watch.until(|event, _| event == kind).await?;
        names.push(name(&pod)?.to_owned());
    }
    Ok(names)
}

/// A pod that its node rejects is recreated until the node admits it.
async fn evicted(ctx: &TestContext<'_>) -> Result<()> {
    const PORT: u16 = 21_017;
    let rest = ctx.rest();
    let nodes = rest.items("/api/v1/nodes").await?;
    let spec = json!({
        "nodeName": name(&nodes[0])?,
        "terminationGracePeriodSeconds": 0,
        "containers": [{"name": "web", "image": IMAGE, "ports": [{"containerPort": PORT, "hostPort": PORT}]}],
    });
    let pods = ctx.path("v1", "pods");
    rest.create(&pods, &json!({"metadata": {"name": "first"}, "spec": spec})).await?;
    rest.wait(&format!("{pods}/first"), is_ready).await?;
    let mut object = set(1, "OrderedReady");
    object["spec"]["template"]["spec"] = spec;
    let list = rest.get(&pods).await?;
    let from = text(&list, "/metadata/resourceVersion")?.to_owned();
    let mut watch = rest.watch(&format!("{pods}?resourceVersion={from}")).await?;
    let set = Set::create(ctx, &object).await?;
    let rejected = watch.until(|_, pod| pod["status"]["reason"] == "NodePorts").await?;
    ensure!(rejected["status"]["phase"] == "Failed", "{rejected}");
    watch
        .until(|event, pod| {
            event == "DELETED" && pod["metadata"]["uid"] == rejected["metadata"]["uid"]
        })
        .await?;
    rest.delete(&format!("{pods}/first"), &json!({})).await?;
    set.ready(1).await.map(drop)
}

async fn rolled(ctx: &TestContext<'_>) -> Result<()> {
    let set = Set::create(ctx, &set(3, "OrderedReady")).await?;
    let first = set.ready(3).await?;
    ensure!(first["currentRevision"] == first["updateRevision"], "{first}");
    let mut before = first["currentRevision"].clone();
    for (image, back) in [(SECOND_IMAGE, false), (IMAGE, true)] {
        set.break_pod("ss-1").await?;
        set.set_image(image).await?;
        let status =
            set.wait(|status| status["currentRevision"] != status["updateRevision"]).await?;
        ensure!(status["currentRevision"] == before, "{status}");
        ensure!((status["updateRevision"] == first["updateRevision"]) == back, "{status}");
        before = status["updateRevision"].clone();
        let mut watch = set.watch_pods().await?;
        set.restore_pod("ss-1").await?;
        let order = next(&mut watch, "DELETED", 3).await?;
        ensure!(order == ["ss-2", "ss-1", "ss-0"], "{order:?}");
        set.wait(is_complete).await?;
        ensure!(set.images().await? == [image; 3]);
    }
    Ok(())
}

async fn phased(ctx: &TestContext<'_>) -> Result<()> {
    let set = Set::create(ctx, &set(3, "OrderedReady")).await?;
    set.ready(3).await?;
    // A partition beyond the last ordinal updates no pod.
    set.set_partition(3).await?;
    set.set_image(SECOND_IMAGE).await?;
    let status = set.wait(|status| status["currentRevision"] != status["updateRevision"]).await?;
    ensure!(status["currentReplicas"] == 3, "{status}");
    set.set_partition(2).await?;
    let is_canary = |status: &Value| status["updatedReplicas"] == 1 && status["readyReplicas"] == 3;
    set.wait(is_canary).await?;
    ensure!(set.images().await? == [IMAGE, IMAGE, SECOND_IMAGE]);
    // Recreated pods keep their previous template.
    for pod in ["ss-0", "ss-2"] {
        let mut watch = set.watch_pods().await?;
        set.rest.delete(&format!("{}/{pod}", set.pods), &Value::Null).await?;
        next(&mut watch, "ADDED", 1).await?;
    }
    set.wait(is_canary).await?;
    ensure!(set.images().await? == [IMAGE, IMAGE, SECOND_IMAGE]);
    for partition in [1, 0] {
        set.set_partition(partition).await?;
        let updated = 3 - partition;
        set.wait(|s| s["updatedReplicas"] == updated && s["readyReplicas"] == 3).await?;
    }
    set.wait(is_complete).await?;
    ensure!(set.images().await? == [SECOND_IMAGE; 3]);
    Ok(())
}

async fn in_order(ctx: &TestContext<'_>) -> Result<()> {
    let set = Set::create(ctx, &set(1, "OrderedReady")).await?;
    set.ready(1).await?;
    set.break_pod("ss-0").await?;
    let mut watch = set.watch_pods().await?;
    set.patch(json!({"replicas": 3})).await?;
    set.wait(|status| status["replicas"] == 1).await?;
    set.restore_pod("ss-0").await?;
    let mut serving = BTreeSet::new();
    for pod in ["ss-1", "ss-2"] {
        let came = |event: &str, new: &Value| event == "ADDED" && new["metadata"]["name"] == pod;
        let before = until(&mut watch, &mut serving, came).await?;
        ensure!(before.len() == if pod == "ss-1" { 1 } else { 2 }, "{pod} came after {before:?}");
    }
    set.ready(3).await?;
    for pod in ["ss-0", "ss-1", "ss-2"] {
        set.break_pod(pod).await?;
    }
    let mut watch = set.watch_pods().await?;
    set.patch(json!({"replicas": 0})).await?;
    set.wait(|status| status["replicas"] == 3).await?;
    // The last pod is deleted although it is unready, once its predecessors are ready.
    set.restore_pod("ss-0").await?;
    set.restore_pod("ss-1").await?;
    let mut serving = BTreeSet::new();
    let goes = |_: &str, pod: &Value| pod["metadata"]["deletionTimestamp"].is_string();
    let before = until(&mut watch, &mut serving, goes).await?;
    ensure!(before.iter().eq(["ss-0", "ss-1"]), "the first went while these served: {before:?}");
    let order = next(&mut watch, "DELETED", 3).await?;
    ensure!(order == ["ss-2", "ss-1", "ss-0"], "{order:?}");
    set.ready(0).await.map(drop)
}

/// Reads events until one satisfies `wanted`. Returns the pods that were ready before it.
async fn until(
    watch: &mut Watch,
    serving: &mut BTreeSet<String>,
    wanted: impl Fn(&str, &Value) -> bool,
) -> Result<BTreeSet<String>> {
    loop {
        let (event, pod) = watch.next().await?;
        let (name, before) = (name(&pod)?.to_owned(), serving.clone());
        match is_ready(&pod) {
            true => serving.insert(name),
            false => serving.remove(&name),
        };
        if wanted(&event, &pod) {
            return Ok(before);
        }
    }
}

async fn burst(ctx: &TestContext<'_>) -> Result<()> {
    let set = Set::create(ctx, &set(1, "Parallel")).await?;
    set.ready(1).await?;
    set.break_pod("ss-0").await?;
    set.patch(json!({"replicas": 3})).await?;
    set.wait(|status| status["replicas"] == 3 && status["readyReplicas"] == 2).await?;
    set.restore_pod("ss-0").await?;
    set.ready(3).await?;
    for pod in ["ss-0", "ss-1", "ss-2"] {
        set.break_pod(pod).await?;
    }
    set.patch(json!({"replicas": 0})).await?;
    set.ready(0).await.map(drop)
}

async fn scale(ctx: &TestContext<'_>) -> Result<()> {
    workloads::scale(ctx, "statefulsets").await
}

async fn status(ctx: &TestContext<'_>) -> Result<()> {
    workloads::status(ctx, "statefulsets").await
}

async fn collection(ctx: &TestContext<'_>) -> Result<()> {
    let set = Set::create(ctx, &set(1, "OrderedReady")).await?;
    set.ready(1).await?;
    let patch = json!({
        "metadata": {"labels": {"test-ss": "patched"}},
        "spec": {"replicas": 2, "template": {"spec": {
            "terminationGracePeriodSeconds": 0,
            "containers": [{"name": "web", "image": SECOND_IMAGE}],
        }}},
    });
    set.rest.patch(&set.path, Patch::Strategic, &patch).await?;
    set.wait(|s| s["updatedReplicas"] == 2 && s["readyReplicas"] == 2).await?;
    ensure!(set.images().await? == [SECOND_IMAGE; 2]);
    let own = |set: &Value| set["metadata"]["namespace"] == ctx.namespace();
    let everywhere = "/apis/apps/v1/statefulsets?labelSelector=test-ss%3Dpatched";
    ensure!(set.rest.items(everywhere).await?.iter().filter(|set| own(set)).count() == 1);
    let here = ctx.path("apps/v1", "statefulsets");
    set.rest.delete(&format!("{here}?labelSelector=test-ss%3Dpatched"), &Value::Null).await?;
    set.rest.gone(&set.path).await
}

/// Upstream tests the revisions of a DaemonSet. Those of a StatefulSet behave the same.
async fn revisions(ctx: &TestContext<'_>) -> Result<()> {
    let set = Set::create(ctx, &set(1, "OrderedReady")).await?;
    set.ready(1).await?;
    let (rest, all) = (&set.rest, ctx.path("apps/v1", "controllerrevisions"));
    let are = async |count: usize| {
        wire::until(async || Ok(rest.items(&all).await?.len() == count)).await?;
        rest.items(&all).await
    };
    let initial = are(1).await?.remove(0);
    let label = |word: &str| json!({"metadata": {"labels": {"test": word}}});
    let path = format!("{all}/{}", name(&initial)?);
    let patched = rest.patch(&path, Patch::Strategic, &label("patched")).await?;
    ensure!(patched["metadata"]["labels"]["test"] == "patched", "{patched}");
    // A user-created revision with the same template.
    let new = json!({
        "metadata": {
            "name": "ss-second",
            "labels": {"app": "ss"},
            "ownerReferences": initial["metadata"]["ownerReferences"],
        },
        "data": initial["data"], "revision": 2,
    });
    rest.create(&all, &new).await?;
    are(2).await?;
    rest.delete(&path, &Value::Null).await?;
    are(1).await?;
    let second = format!("{all}/ss-second");
    let change = |revision: &mut Value| revision["metadata"]["labels"]["test"] = "updated".into();
    let updated = rest.update(&second, change).await?;
    ensure!(updated["metadata"]["labels"]["test"] == "updated", "{updated}");
    set.patch(json!({"template": {"spec": {"terminationGracePeriodSeconds": 2}}})).await?;
    are(2).await?;
    rest.delete(&format!("{all}?labelSelector=test%3Dupdated"), &Value::Null).await?;
    let last = are(1).await?.remove(0);
    ensure!(last["revision"] == 3, "{last}");
    Ok(())
}
