//! Bind mounts: finds the nodes that see the client's files, and otherwise uploads the files into claims.
//!
//! # Guarantees
//!
//! If a node with this kernel's boot ID does not respond, [`local_nodes`] includes it or fails. The outage of such a
//! node therefore cannot turn a live mount into an upload.
//!
//! # Assumptions
//!
//! - A node that sees the project's directory also sees the other sources of its bind mounts. They are not compared.
//! - The user may list nodes and use their proxy. Otherwise no node counts as local.

mod claims;
mod returned;
mod uploader;

use crate::file_sync::Route;
use futures::future::{join_all, try_join_all};
use http::Method;
use rkube_api::extensions::file_sync::Identity;
use rkube_api::object::{is_node_unreachable, list, text};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::platform;
use rkube_compose_planner::Upload;
use rkube_compose_planner::model::BindSource;
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

pub use claims::ensure_directory_class;
pub(super) use claims::wait_for;
pub(super) use returned::RunUploads;
pub(super) use uploader::Uploader;

/// The variable that overrides the detection: `upload` or `auto`.
const MODE_VARIABLE: &str = "RKUBE_COMPOSE_BINDS";
/// The nodes that are queried run on this host, so a longer wait indicates a failure.
const IDENTITY_TIMEOUT: Duration = Duration::from_secs(10);

/// What is known about a node that runs on the client's kernel.
#[derive(Debug)]
enum Sight {
    Same,
    Different,
    Unknown(Error),
}

/// The nodes on which `project_dir` is the same directory as here, in the order of their names.
///
/// Only a node with this kernel's boot ID can be one, so a remote cluster costs one list and learns no local path.
pub async fn local_nodes(ctx: &Context, project_dir: &Path) -> Result<Vec<String>> {
    match std::env::var_os(MODE_VARIABLE) {
        Some(mode) if mode == "upload" => return Ok(Vec::new()),
        Some(mode) if mode != "auto" && !mode.is_empty() => {
            return Err(Error::msg(format!("{MODE_VARIABLE} is {mode:?}; use auto or upload")));
        }
        _ => {}
    }
    let Some(identity) = platform::identity(project_dir) else { return Ok(Vec::new()) };
    let Some(path) = project_dir.to_str() else { return Ok(Vec::new()) };
    let http = ctx.http().await?;
    let nodes = match http.get("/api/v1/nodes").await {
        // Such a user can still mount paths of the node, and upload as a tenant.
        Err(error) if error.is_forbidden() => Value::Null,
        nodes => nodes?,
    };
    let on_this_kernel = list(&nodes["items"]).iter();
    let on_this_kernel =
        on_this_kernel.filter(|node| node["status"]["nodeInfo"]["bootID"] == identity.boot_id);
    let look = async |node: &Value| {
        let name = text(&node["metadata"]["name"]).to_owned();
        if is_node_unreachable(node) {
            return (name, Sight::Unknown(Error::msg("the node is unreachable")));
        }
        let route = Route::new(&name, &["files", "identity"]).with_query("path", path);
        let request = route.call::<Identity>(http, Method::GET, Vec::new());
        let sight = match tokio::time::timeout(IDENTITY_TIMEOUT, request).await {
            Ok(Ok(reported)) if reported == identity => Sight::Same,
            Ok(Ok(_)) => Sight::Different,
            Ok(Err(error)) if error.is_not_found() || error.is_forbidden() => Sight::Different,
            Ok(Err(error)) => Sight::Unknown(error),
            Err(_) => Sight::Unknown(Error::msg("the node did not respond")),
        };
        (name, sight)
    };
    choose(join_all(on_this_kernel.map(look)).await)
}

/// An outage must not change the result, because a service would be replaced and get other data. So a node that does
/// not respond counts like the others of this host.
fn choose(nodes: Vec<(String, Sight)>) -> Result<Vec<String>> {
    let is_confirmed = nodes.iter().any(|(_, sight)| matches!(sight, Sight::Same));
    let mut chosen = Vec::new();
    for (name, sight) in nodes {
        match sight {
            Sight::Different => {}
            Sight::Unknown(error) if !is_confirmed => {
                return Err(Error::msg(format!(
                    "failed to check whether node {name} has the files of the bind mounts: {}",
                    error.unprefixed()
                )));
            }
            Sight::Same | Sight::Unknown(_) => chosen.push(name),
        }
    }
    Ok(chosen)
}

/// Prepares missing sources among the client's own: creates them if `is_live`, or else leaves that to the upload.
///
/// # Errors
/// A source with `create_host_path: false` is missing.
pub fn create_sources<'a>(
    sources: impl Iterator<Item = BindSource<'a>>,
    is_live: bool,
) -> Result<()> {
    for BindSource { service, path, create, .. } in sources {
        if Path::new(path).try_exists().unwrap_or(true) {
            continue;
        }
        if !create {
            return Err(Error::msg(format!(
                "service {service}: bind source path {path:?} does not exist"
            )));
        }
        if is_live {
            // Where the user may not create it, the container runtime does, for root.
            let _ = std::fs::create_dir_all(path);
        }
    }
    Ok(())
}

/// Brings the claims of uploads up to date. They must exist, like all other claims of `pod_specs`.
pub async fn upload(
    ctx: &Context,
    namespace: &str,
    uploads: &[Upload],
    pod_specs: &[&Value],
) -> Result<()> {
    if uploads.is_empty() {
        return Ok(());
    }
    let http = ctx.http().await?;
    claims::bind(http, namespace, uploads, pod_specs).await?;
    let opened = try_join_all(uploads.iter().map(|upload| Uploader::open(ctx, namespace, upload)));
    let mut is_sent = false;
    for mut uploader in opened.await? {
        is_sent |= uploader.update(ctx, vec![String::new()]).await?;
    }
    if is_sent {
        ctx.io.note(
            "Bind mounts are copies on this cluster: only an attached `run` copies back what it writes.",
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_that_does_not_respond_never_turns_a_live_mount_into_an_upload() {
        let choose = |sights: [Sight; 2]| {
            choose(["a", "b"].map(String::from).into_iter().zip(sights).collect())
        };
        let unknown = || Sight::Unknown(Error::msg("timeout"));
        assert_eq!(choose([Sight::Different, Sight::Same]).unwrap(), ["b"]);
        assert_eq!(choose([unknown(), Sight::Same]).unwrap(), ["a", "b"]);
        assert!(choose([Sight::Different, Sight::Different]).unwrap().is_empty());
        assert!(choose([unknown(), Sight::Different]).is_err());
    }
}
