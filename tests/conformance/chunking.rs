//! Paginated lists.

use crate::wire::{Rest, at, rejected, text};
use crate::world::{Test, TestContext};
use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::{StreamExt, TryStreamExt};
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-api-machinery] Servers with support for API chunking should return chunks of results for list calls [Conformance]",
        |ctx| Box::pin(chunks(ctx)),
    ),
    Test::new(
        "[sig-api-machinery] Servers with support for API chunking should support continue listing from the last key if the original version has been compacted away, though the list is inconsistent [Slow] [Conformance]",
        |ctx| Box::pin(after_compaction(ctx)),
    ),
];

const TEMPLATES: usize = 400;

struct Templates {
    rest: Rest,
    path: String,
}

impl Templates {
    async fn create(ctx: &TestContext<'_>) -> Result<Self> {
        let templates = Self { rest: ctx.rest(), path: ctx.path("v1", "podtemplates") };
        let one = |number: usize| {
            let template = json!({
                "metadata": {"name": format!("template-{number:04}")},
                "template": {"spec": {"containers": [{"name": "test", "image": "test2"}]}},
            });
            let Templates { rest, path } = &templates;
            async move { rest.create(path, &template).await.map(drop) }
        };
        let all = futures::stream::iter(0..TEMPLATES).map(one).buffer_unordered(20);
        all.try_collect::<()>().await?;
        Ok(templates)
    }

    /// Reads a page and checks its names and `remainingItemCount`, given that `found` items came before.
    async fn page(&self, limit: usize, token: &str, found: &mut usize) -> Result<Value> {
        let list = self.rest.get(&self.query(limit, token)).await?;
        let items = at(&list, "/items")?.as_array().context("items")?;
        ensure!(items.len() <= limit, "{} items of {limit}", items.len());
        let remaining = &list["metadata"]["remainingItemCount"];
        match list["metadata"]["continue"].as_str().unwrap_or_default() {
            "" => ensure!(remaining.is_null(), "{remaining} remain of the last page"),
            _ => {
                let sum = remaining.as_u64().context("how many remain")? as usize;
                ensure!(sum + items.len() + *found == TEMPLATES, "{sum} remain");
            }
        }
        for item in items {
            ensure!(item["metadata"]["name"] == format!("template-{found:04}"), "{item}");
            *found += 1;
        }
        Ok(list)
    }

    fn query(&self, limit: usize, token: &str) -> String {
        format!("{}?limit={limit}&continue={token}", self.path)
    }

    /// Reads all pages from the token on, and checks that they have the same resource version.
    async fn rest_of(&self, mut token: String, limit: usize, found: &mut usize) -> Result<()> {
        let mut version = None;
        loop {
            let page = self.page(limit, &token, found).await?;
            let its = text(&page, "/metadata/resourceVersion")?.to_owned();
            ensure!(*version.get_or_insert_with(|| its.clone()) == its, "two versions");
            token = page["metadata"]["continue"].as_str().unwrap_or_default().into();
            if token.is_empty() {
                break;
            }
        }
        ensure!(*found == TEMPLATES, "{found} found");
        Ok(())
    }
}

async fn chunks(ctx: &TestContext<'_>) -> Result<()> {
    let templates = Templates::create(ctx).await?;
    for limit in [7, 23, 40] {
        templates.rest_of(String::new(), limit, &mut 0).await?;
    }
    let all = templates.rest.items(&templates.query(TEMPLATES + 1, "")).await?;
    ensure!(all.len() == TEMPLATES, "{} at once", all.len());
    Ok(())
}

/// Upstream waits for the token to expire, which takes minutes. This test backdates the token instead.
async fn after_compaction(ctx: &TestContext<'_>) -> Result<()> {
    let templates = Templates::create(ctx).await?;
    let (limit, mut found) = (TEMPLATES / 10, 0);
    let first = templates.page(limit, "", &mut found).await?;
    let token = aged(text(&first, "/metadata/continue")?)?;
    let late = templates.query(limit, &token);
    let error = templates.rest.get(&late).await.err().context("the token is not too old")?;
    let Some(kube::Error::Api(status)) = error.downcast_ref() else { return Err(error) };
    ensure!(status.code == 410 && status.reason == "Expired", "{status:?}");
    rejected(templates.rest.get(&late).await, 410)?;
    let metadata = status.metadata.as_ref().context("a token for the rest")?;
    let token = metadata.continue_.clone().context("a token for the rest")?;
    // After a write, the remaining pages come from a newer revision.
    let touched = json!({"metadata": {"name": "touched"}});
    templates.rest.create(&ctx.path("v1", "configmaps"), &touched).await?;
    let second = templates.page(limit, &token, &mut found).await?;
    let version = |list: &Value| list["metadata"]["resourceVersion"].clone();
    ensure!(version(&first) != version(&second), "the list is consistent");
    ensure!(found == 2 * limit, "{found} found");
    let token = text(&second, "/metadata/continue")?.to_owned();
    templates.rest_of(token, limit, &mut found).await
}

fn aged(token: &str) -> Result<String> {
    let mut read: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token)?)?;
    read["since"] = json!(at(&read, "/since")?.as_i64().context("a time")? - 24 * 3600);
    Ok(URL_SAFE_NO_PAD.encode(read.to_string()))
}
