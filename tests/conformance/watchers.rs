//! Watches: start versions, resuming, selectors and event order.

use crate::wire::{Patch, Rest, Watch, text};
use crate::world::{Test, TestContext};
use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-api-machinery] Watchers should observe add, update, and delete watch notifications on configmaps [Conformance]",
        |ctx| Box::pin(three_watches(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] Watchers should be able to start watching from a specific resource version [Conformance]",
        |ctx| Box::pin(from_a_version(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] Watchers should be able to restart watching from the last resource version observed by the previous watch [Conformance]",
        |ctx| Box::pin(restarted(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] Watchers should observe an object deletion if it stops meeting the requirements of the selector [Conformance]",
        |ctx| Box::pin(label_changed(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] Watchers should receive events on concurrent watches in same order [Conformance]",
        |ctx| Box::pin(same_order(ctx)),
    ),
];

const LABEL: &str = "watch-this-configmap";

/// ConfigMaps in the test's namespace.
struct Maps {
    rest: Rest,
    path: String,
}

impl Maps {
    fn new(ctx: &TestContext<'_>) -> Self {
        Self { rest: ctx.rest(), path: ctx.path("v1", "configmaps") }
    }

    async fn create(&self, name: &str, label: &str) -> Result<Value> {
        let map = json!({"metadata": {"name": name, "labels": {LABEL: label}}});
        self.rest.create(&self.path, &map).await
    }

    async fn set(&self, name: &str, patch: Value) -> Result<Value> {
        self.rest.patch(&format!("{}/{name}", self.path), Patch::Merge, &patch).await
    }

    async fn mutate(&self, name: &str, mutation: &str) -> Result<Value> {
        self.set(name, json!({"data": {"mutation": mutation}})).await
    }

    async fn label(&self, name: &str, label: &str) -> Result<Value> {
        self.set(name, json!({"metadata": {"labels": {LABEL: label}}})).await
    }

    async fn delete(&self, name: &str) -> Result<()> {
        self.rest.delete(&format!("{}/{name}", self.path), &Value::Null).await.map(drop)
    }

    /// Watches the ConfigMaps with one of the labels (`a,b`), from `version`, or from the current state if it is empty.
    async fn watch(&self, labels: &str, version: &str) -> Result<Watch> {
        let path = &self.path;
        let selector = format!("{LABEL}+in+({labels})");
        self.rest.watch(&format!("{path}?labelSelector={selector}&resourceVersion={version}")).await
    }
}

/// Checks that the next event has this type and the object that the write returned.
async fn expect(watch: &mut Watch, kind: &str, object: &Value) -> Result<()> {
    let seen = watch.expect(kind).await?;
    ensure!(seen["metadata"]["resourceVersion"] == object["metadata"]["resourceVersion"]);
    ensure!(seen["data"] == object["data"], "{seen} and not {object}");
    Ok(())
}

/// Each watch sees only its own objects: any other event would arrive before the expected one.
async fn three_watches(ctx: &TestContext<'_>) -> Result<()> {
    let maps = Maps::new(ctx);
    let mut a = maps.watch("a", "").await?;
    let mut b = maps.watch("b", "").await?;
    let mut both = maps.watch("a,b", "").await?;
    let created = maps.create("map-a", "a").await?;
    expect(&mut a, "ADDED", &created).await?;
    expect(&mut both, "ADDED", &created).await?;
    for mutation in ["1", "2"] {
        let changed = maps.mutate("map-a", mutation).await?;
        expect(&mut a, "MODIFIED", &changed).await?;
        expect(&mut both, "MODIFIED", &changed).await?;
    }
    maps.delete("map-a").await?;
    a.expect("DELETED").await?;
    both.expect("DELETED").await?;
    let created = maps.create("map-b", "b").await?;
    expect(&mut b, "ADDED", &created).await?;
    expect(&mut both, "ADDED", &created).await?;
    maps.delete("map-b").await?;
    b.expect("DELETED").await?;
    both.expect("DELETED").await?;
    let last = maps.create("map-last", "a").await?;
    expect(&mut a, "ADDED", &last).await
}

async fn from_a_version(ctx: &TestContext<'_>) -> Result<()> {
    let maps = Maps::new(ctx);
    maps.create("watched", "from").await?;
    let first = maps.mutate("watched", "1").await?;
    let second = maps.mutate("watched", "2").await?;
    maps.delete("watched").await?;
    let mut watch = maps.watch("from", text(&first, "/metadata/resourceVersion")?).await?;
    expect(&mut watch, "MODIFIED", &second).await?;
    watch.expect("DELETED").await.map(drop)
}

async fn restarted(ctx: &TestContext<'_>) -> Result<()> {
    let maps = Maps::new(ctx);
    let mut broken = maps.watch("restarted", "").await?;
    let created = maps.create("watched", "restarted").await?;
    maps.mutate("watched", "1").await?;
    expect(&mut broken, "ADDED", &created).await?;
    let last = broken.expect("MODIFIED").await?;
    drop(broken);
    let second = maps.mutate("watched", "2").await?;
    let mut watch = maps.watch("restarted", text(&last, "/metadata/resourceVersion")?).await?;
    maps.delete("watched").await?;
    expect(&mut watch, "MODIFIED", &second).await?;
    watch.expect("DELETED").await.map(drop)
}

async fn label_changed(ctx: &TestContext<'_>) -> Result<()> {
    let maps = Maps::new(ctx);
    let mut watch = maps.watch("kept", "").await?;
    let created = maps.create("watched", "kept").await?;
    let first = maps.mutate("watched", "1").await?;
    maps.label("watched", "wrong").await?;
    expect(&mut watch, "ADDED", &created).await?;
    expect(&mut watch, "MODIFIED", &first).await?;
    watch.expect("DELETED").await?;
    maps.mutate("watched", "2").await?;
    let restored = maps.label("watched", "kept").await?;
    let third = maps.mutate("watched", "3").await?;
    maps.delete("watched").await?;
    expect(&mut watch, "ADDED", &restored).await?;
    expect(&mut watch, "MODIFIED", &third).await?;
    watch.expect("DELETED").await.map(drop)
}

/// Starts a watch at every version that the first watch reports, and checks that all report the same order.
async fn same_order(ctx: &TestContext<'_>) -> Result<()> {
    const EVENTS: usize = 40;
    let maps = Maps::new(ctx);
    let path = format!("{}?labelSelector={LABEL}", maps.path);
    let start = maps.rest.get(&path).await?;
    let from = |version: &str| format!("{path}&resourceVersion={version}");
    let mut first = maps.rest.watch(&from(text(&start, "/metadata/resourceVersion")?)).await?;
    let writes = async {
        for number in 0..EVENTS {
            let name = format!("map-{}", number % 5);
            match number / 5 % 3 {
                0 => drop(maps.create(&name, "order").await?),
                1 => drop(maps.mutate(&name, &number.to_string()).await?),
                _ => maps.delete(&name).await?,
            }
        }
        anyhow::Ok(())
    };
    let reads = async {
        let (mut seen, mut watches) = (Vec::new(), Vec::new());
        for _ in 0..EVENTS {
            let (_, object) = first.next().await?;
            let version = text(&object, "/metadata/resourceVersion")?.to_owned();
            watches.push(maps.rest.watch(&from(&version)).await?);
            seen.push(version);
        }
        anyhow::Ok((seen, watches))
    };
    let ((), (seen, watches)) = futures::try_join!(writes, reads)?;
    let follow = |(number, mut watch): (usize, Watch)| {
        let wanted = seen.get(number + 1..).unwrap_or_default();
        async move {
            for version in wanted {
                let (_, object) = watch.next().await.context("a watch that follows")?;
                ensure!(object["metadata"]["resourceVersion"] == **version, "another order");
            }
            Ok(())
        }
    };
    try_join_all(watches.into_iter().enumerate().map(follow)).await.map(drop)
}
