//! DaemonSets on the cluster's nodes.

use crate::steps::{IMAGE, SECOND_IMAGE};
use crate::wire::{Patch, Rest, name, pod, text, until};
use crate::world::{Test, TestContext};
use anyhow::{Result, ensure};
use serde_json::{Value, json};

/// These tests run serially: a DaemonSet has a pod on every node, and one test labels a node.
macro_rules! tests {
    ($($title:literal => $run:expr;)*) => {
        pub const TESTS: &[Test] = &[$(Test::serial(
            concat!("[sig-apps] Daemon set [Serial] should ", $title, " [Conformance]"),
            |ctx| Box::pin(async move { $run(&Daemons::new(ctx)).await }),
        )),*];
    };
}

tests! {
    "run and stop simple daemon" => simple;
    "run and stop complex daemon" => complex;
    "retry creating failed daemon pods" => retried;
    "update pod when spec was updated and update strategy is RollingUpdate" => rolled;
    "rollback without unnecessary restarts" => rolled_back;
    "list and delete a collection of DaemonSets" => collection;
    "verify changes to a daemon set status" => status;
}

const NODES: &str = "/api/v1/nodes";

struct Daemons<'a> {
    ctx: &'a TestContext<'a>,
    rest: Rest,
    sets: String,
    path: String,
    pods: String,
}

fn set(spec: Value) -> Value {
    let labels = json!({"daemonset-name": "daemon-set"});
    let mut set = json!({
        "metadata": {"name": "daemon-set", "labels": labels},
        "spec": {
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod("")["spec"]},
        },
    });
    set["spec"]["template"]["spec"]["nodeSelector"] = spec;
    set
}

impl<'a> Daemons<'a> {
    fn new(ctx: &'a TestContext<'a>) -> Self {
        let sets = ctx.path("apps/v1", "daemonsets");
        let (path, pods) = (format!("{sets}/daemon-set"), ctx.path("v1", "pods"));
        Daemons { ctx, rest: ctx.rest(), sets, path, pods }
    }

    async fn create(&self) -> Result<Value> {
        self.rest.create(&self.sets, &set(Value::Null)).await?;
        self.complete().await
    }

    /// Waits until every node has an available pod of the current template.
    async fn complete(&self) -> Result<Value> {
        let nodes = self.rest.items(NODES).await?.len();
        self.on(nodes).await
    }

    /// Waits until this many nodes have an available pod of the current template.
    async fn on(&self, nodes: usize) -> Result<Value> {
        let done = |set: &Value| {
            let status = &set["status"];
            let is = |field: &str| status[field].as_u64().unwrap_or(0) == nodes as u64;
            status["observedGeneration"] == set["metadata"]["generation"]
                && ["desiredNumberScheduled", "currentNumberScheduled", "numberReady"]
                    .into_iter()
                    .chain(["numberAvailable", "updatedNumberScheduled"])
                    .all(is)
        };
        let set = self.rest.wait(&self.path, done).await?;
        until(async || Ok(self.rest.items(&self.pods).await?.len() == nodes)).await?;
        Ok(set)
    }

    async fn set_image(&self, image: &str) -> Result<Value> {
        let containers = json!([{"name": "main", "image": image}]);
        let patch = json!({"spec": {"template": {"spec": {"containers": containers}}}});
        self.rest.patch(&self.path, Patch::Strategic, &patch).await
    }

    async fn has_image(&self, image: &str) -> Result<()> {
        for pod in self.rest.items(&self.pods).await? {
            ensure!(text(&pod, "/spec/containers/0/image")? == image, "{pod}");
        }
        Ok(())
    }
}

async fn simple(daemons: &Daemons<'_>) -> Result<()> {
    daemons.create().await?;
    let first = daemons.rest.items(&daemons.pods).await?.remove(0);
    let path = format!("{}/{}", daemons.pods, name(&first)?);
    daemons.rest.delete(&path, &Value::Null).await?;
    daemons.rest.gone(&path).await?;
    daemons.complete().await.map(drop)
}

/// Changes a node's label, and then the node selector.
async fn complex(daemons: &Daemons<'_>) -> Result<()> {
    let rest = &daemons.rest;
    rest.create(&daemons.sets, &set(json!({"daemonset-color": "blue"}))).await?;
    daemons.on(0).await?;
    let node = rest.items(NODES).await?.remove(0);
    let paint = async |color: Value| {
        let label = json!({"metadata": {"labels": {"daemonset-color": color}}});
        rest.patch(&format!("{NODES}/{}", name(&node)?), Patch::Merge, &label).await
    };
    paint("blue".into()).await?;
    daemons.on(1).await?;
    paint("green".into()).await?;
    daemons.on(0).await?;
    let green = json!({"spec": {
        "updateStrategy": {"type": "RollingUpdate"},
        "template": {"spec": {"nodeSelector": {"daemonset-color": "green"}}},
    }});
    rest.patch(&daemons.path, Patch::Strategic, &green).await?;
    daemons.on(1).await?;
    paint(Value::Null).await?;
    daemons.on(0).await.map(drop)
}

async fn retried(daemons: &Daemons<'_>) -> Result<()> {
    daemons.create().await?;
    let first = daemons.rest.items(&daemons.pods).await?.remove(0);
    let path = format!("{}/{}", daemons.pods, name(&first)?);
    let failed = json!({"status": {"phase": "Failed"}});
    daemons.rest.patch(&format!("{path}/status"), Patch::Merge, &failed).await?;
    daemons.rest.gone(&path).await?;
    daemons.complete().await.map(drop)
}

async fn rolled(daemons: &Daemons<'_>) -> Result<()> {
    let hash = async || {
        let pod = daemons.rest.items(&daemons.pods).await?.remove(0);
        anyhow::Ok(text(&pod, "/metadata/labels/controller-revision-hash")?.to_owned())
    };
    daemons.create().await?;
    daemons.has_image(IMAGE).await?;
    let first = hash().await?;
    daemons.set_image(SECOND_IMAGE).await?;
    daemons.complete().await?;
    daemons.has_image(SECOND_IMAGE).await?;
    ensure!(hash().await? != first, "the template has changed and its hash has not");
    let revisions = daemons.ctx.path("apps/v1", "controllerrevisions");
    ensure!(daemons.rest.items(&revisions).await?.len() == 2, "the former template is not kept");
    Ok(())
}

/// Rolls back a stuck rollout. The pods that it had not reached keep running.
async fn rolled_back(daemons: &Daemons<'_>) -> Result<()> {
    daemons.create().await?;
    let before = daemons.rest.items(&daemons.pods).await?;
    let broken = "registry.rkube.local/none:1";
    daemons.set_image(broken).await?;
    let mut replaced = Vec::new();
    until(async || {
        let pods = daemons.rest.items(&daemons.pods).await?;
        let is_there =
            |old: &&Value| pods.iter().any(|p| p["metadata"]["uid"] == old["metadata"]["uid"]);
        replaced = before.iter().filter(|old| !is_there(old)).cloned().collect();
        Ok(pods.iter().any(|pod| pod["spec"]["containers"][0]["image"] == broken))
    })
    .await?;
    ensure!(replaced.len() == 1, "one may be missing at a time, not {}", replaced.len());
    daemons.set_image(IMAGE).await?;
    daemons.complete().await?;
    daemons.has_image(IMAGE).await?;
    let after = daemons.rest.items(&daemons.pods).await?;
    for old in before.iter().filter(|old| !replaced.contains(old)) {
        let survived = after.iter().any(|pod| pod["metadata"]["uid"] == old["metadata"]["uid"]);
        ensure!(survived, "restarted without need: {old}");
    }
    Ok(())
}

async fn collection(daemons: &Daemons<'_>) -> Result<()> {
    daemons.create().await?;
    let selector = "labelSelector=daemonset-name%3Ddaemon-set";
    let everywhere = daemons.rest.items(&format!("/apis/apps/v1/daemonsets?{selector}")).await?;
    let own = |set: &&Value| set["metadata"]["namespace"] == daemons.ctx.namespace();
    ensure!(everywhere.iter().filter(own).count() == 1, "not in all namespaces");
    daemons.rest.delete(&format!("{}?{selector}", daemons.sets), &Value::Null).await?;
    daemons.rest.gone(&daemons.path).await?;
    until(async || Ok(daemons.rest.items(&daemons.pods).await?.is_empty())).await
}

/// Custom conditions are kept, whether they are written by update or by patch.
async fn status(daemons: &Daemons<'_>) -> Result<()> {
    let before = daemons.create().await?;
    let sub = format!("{}/status", daemons.path);
    ensure!(daemons.rest.get(&sub).await?["metadata"]["uid"] == before["metadata"]["uid"]);
    let version = text(&before, "/metadata/resourceVersion")?;
    let mut watch =
        daemons.rest.watch(&format!("{}?resourceVersion={version}", daemons.sets)).await?;
    let has = |wanted: &'static str| {
        move |_: &str, set: &Value| {
            let conditions = set["status"]["conditions"].as_array();
            conditions.is_some_and(|list| list.iter().any(|c| c["type"] == wanted))
        }
    };
    let condition = json!([{"type": "StatusUpdate", "status": "True", "reason": "E2E",
        "message": "Set from e2e test"}]);
    let add = |set: &mut Value| set["status"]["conditions"] = condition.clone();
    daemons.rest.update(&sub, add).await?;
    watch.until(has("StatusUpdate")).await?;
    let patch = json!({"status": {"conditions": [{"type": "StatusPatched", "status": "True"}]}});
    daemons.rest.patch(&sub, Patch::Merge, &patch).await?;
    watch.until(has("StatusPatched")).await.map(drop)
}
