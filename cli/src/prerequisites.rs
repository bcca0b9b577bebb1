//! The Namespaces and CustomResourceDefinitions of an input that its other objects need.

use crate::client::JSON;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::resource::Info;
use futures::StreamExt;
use rkube_api::object::{list, text};
use serde_json::Value;
use std::time::Duration;

const ESTABLISH_TIMEOUT: Duration = Duration::from_secs(30);

fn is_definition(info: &Info) -> bool {
    info.resource.qualified() == "customresourcedefinitions.apiextensions.k8s.io"
}

fn is_namespace(info: &Info) -> bool {
    info.resource.qualified() == "namespaces"
}

/// Whether `object` can only be created after `other`.
pub fn needs(object: &Info, other: &Info) -> bool {
    (object.namespace.as_ref() == Some(&other.name) && is_namespace(other))
        || (is_definition(other) && object.resource.qualified() == other.name)
}

/// Moves each prerequisite that does not exist yet before the first object that needs it. An input that kubectl can
/// apply keeps its order.
pub async fn move_ahead(ctx: &Context, infos: &mut [Info]) -> Result<()> {
    for index in 0..infos.len() {
        let earlier = &infos[..index];
        let info = &infos[index];
        if !is_namespace(info) && !is_definition(info) {
            continue;
        }
        let Some(first) = earlier.iter().position(|object| needs(object, info)) else { continue };
        // Applying the prerequisite reports any other error.
        if ctx.http().await?.get(&info.path()).await.is_err_and(|error| error.is_not_found()) {
            infos[first..=index].rotate_right(1);
        }
    }
    Ok(())
}

/// Waits until the server serves the kind of `info`, if that is a definition which one of `others` needs. `written` is
/// the server's response to its write.
pub async fn await_served(
    ctx: &Context,
    info: &Info,
    written: &Value,
    others: &[Info],
) -> Result<()> {
    if !is_definition(info) || !others.iter().any(|object| needs(object, info)) {
        return Ok(());
    }
    let failed = |cause: &str| Error::msg(format!("{} is not established: {cause}", info.shown()));
    let outcome = |definition: &Value| {
        list(&definition["status"]["conditions"]).iter().find_map(|condition| {
            match (text(&condition["type"]), text(&condition["status"])) {
                ("Established", "True") => Some(Ok(())),
                ("NamesAccepted", "False") => Some(Err(failed(text(&condition["message"])))),
                _ => None,
            }
        })
    };
    if let Some(result) = outcome(written) {
        return result;
    }
    let established = async {
        let events = ctx.http().await?.watch(&info.watch_path(written), JSON).await?;
        let mut events = std::pin::pin!(events);
        while let Some(event) = events.next().await {
            if let Some(result) = outcome(&event?["object"]) {
                return result;
            }
        }
        Err(failed("the server ended the watch"))
    };
    let result = tokio::time::timeout(ESTABLISH_TIMEOUT, established).await;
    result.unwrap_or_else(|_| Err(failed(&format!("timed out after {ESTABLISH_TIMEOUT:?}"))))
}
