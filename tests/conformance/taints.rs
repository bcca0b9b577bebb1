//! `NoExecute` taints and `tolerationSeconds`.

use crate::steps::{api, create, is_ready, wait, web_pod};
use crate::wire::{Patch, Rest, name, until};
use crate::world::{Test, TestContext};
use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    Test::serial(
        "[sig-node] NoExecuteTaintManager Single Pod [Serial] removing taint cancels eviction [Disruptive] [Conformance]",
        |ctx| Box::pin(with_node(ctx, cancelled)),
    ),
    Test::serial(
        "[sig-node] NoExecuteTaintManager Multiple Pods [Serial] evicts pods with minTolerationSeconds [Disruptive] [Conformance]",
        |ctx| Box::pin(with_node(ctx, one_after_the_other)),
    ),
];

const FIRST: &str = "example.com/first";
const SECOND: &str = "example.com/second";

/// The node that all pods run on.
struct Node(Rest, String);

impl Node {
    /// Replaces the node's taints with one for each key.
    async fn taint(&self, keys: &[&str]) -> Result<()> {
        let taint = |key: &&str| json!({"key": key, "value": "away", "effect": "NoExecute"});
        let taints: Vec<Value> = keys.iter().map(taint).collect();
        self.0.patch(&self.1, Patch::Merge, &json!({"spec": {"taints": taints}})).await.map(drop)
    }
}

/// Runs `test` and removes the node's taints afterwards, even if it fails.
async fn with_node(
    ctx: &TestContext<'_>,
    test: impl AsyncFnOnce(&TestContext<'_>, &Node) -> Result<()>,
) -> Result<()> {
    let rest = ctx.rest();
    let node = rest.items("/api/v1/nodes").await?.pop().context("a node")?;
    let node = Node(rest, format!("/api/v1/nodes/{}", name(&node)?));
    let done = test(ctx, &node).await;
    node.taint(&[]).await?;
    done
}

/// A toleration for `key`, unlimited if `seconds` is `None`.
fn tolerates(key: &str, seconds: Option<u32>) -> Value {
    json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds})
}

/// Creates a pod and waits until it is ready.
async fn start(ctx: &TestContext<'_>, name: &str, tolerations: Value) -> Result<()> {
    let mut pod = web_pod(name, json!({}));
    pod["spec"]["tolerations"] = tolerations;
    create::<Pod>(ctx, pod).await?;
    wait(ctx, name, is_ready).await.map(drop)
}

async fn leaves(ctx: &TestContext<'_>, name: &str) -> Result<()> {
    until(async || {
        let pod = api::<Pod>(ctx).get_opt(name).await?;
        Ok(pod.is_none_or(|pod| pod.metadata.deletion_timestamp.is_some()))
    })
    .await
}

/// The second pod is evicted later than the first would have been if its taint had stayed.
async fn cancelled(ctx: &TestContext<'_>, node: &Node) -> Result<()> {
    start(ctx, "stays", json!([tolerates(FIRST, Some(5)), tolerates(SECOND, None)])).await?;
    start(ctx, "leaves", json!([tolerates(FIRST, None), tolerates(SECOND, Some(6))])).await?;
    node.taint(&[FIRST]).await?;
    node.taint(&[SECOND]).await?;
    leaves(ctx, "leaves").await?;
    let stays = api::<Pod>(ctx).get("stays").await?;
    ensure!(is_ready(&stays), "{stays:?}");
    Ok(())
}

/// The shortest of a pod's `tolerationSeconds` applies.
async fn one_after_the_other(ctx: &TestContext<'_>, node: &Node) -> Result<()> {
    start(ctx, "soon", json!([tolerates(FIRST, Some(600)), tolerates(FIRST, Some(1))])).await?;
    start(ctx, "later", json!([tolerates(FIRST, Some(6))])).await?;
    start(ctx, "never", json!([tolerates(FIRST, None)])).await?;
    node.taint(&[FIRST]).await?;
    leaves(ctx, "soon").await?;
    let later = api::<Pod>(ctx).get("later").await?;
    ensure!(is_ready(&later), "{later:?}");
    leaves(ctx, "later").await?;
    let never = api::<Pod>(ctx).get("never").await?;
    ensure!(is_ready(&never), "{never:?}");
    Ok(())
}
