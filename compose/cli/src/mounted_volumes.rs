//! Reserves the names of volumes whose `driver_opts` describe a bind mount or an NFS export.
//!
//! Such a volume has no claim, so a ConfigMap stands for it. Without one, another command would create an empty volume
//! under its name.

use crate::readable::Search;
use crate::session::{Session, label};
use crate::volume_names::likely_namespaces;
use rkube_api::kinds;
use rkube_api::object::{name, namespace, text};
use rkube_api::terminal::printable;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::{Model, names};
use rkube_why::remedy::command;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The label of the ConfigMaps, whose value is that of the project's label. They lack the latter, so that they outlast `down`.
const LABEL: &str = "compose.rkube.dev/mounted-volume";
/// The key in the ConfigMap, which names the version of the format.
const KEY: &str = "volume.v1.json";

#[derive(Deserialize, Serialize)]
struct Entry {
    name: String,
    /// The option `device`.
    device: String,
}

/// Reserves the names of a project's volumes with options.
pub async fn reserve(session: &Session<'_>, model: &Model) -> Result<()> {
    for (key, volume) in model.volumes.iter().filter(|(_, volume)| !volume.external) {
        let Some(device) = volume.driver_opts.get("device").filter(|device| !device.is_empty())
        else {
            continue;
        };
        // The key of a volume of `docker run` is its whole name.
        let volume_name = if session.flags.is_docker { key } else { &volume.name };
        let entry = Entry { name: volume_name.clone(), device: device.clone() };
        let name =
            format!("volume.{}", names::hashed(&format!("{} {}", session.project, volume.name)));
        let metadata =
            json!({"name": name, "labels": {LABEL: names::label_value(&session.project)}});
        let object = json!({"metadata": metadata, "data": {KEY: json!(entry).to_string()}});
        session.apply(&kinds::CONFIG_MAP.typed(object)).await?;
    }
    Ok(())
}

/// Frees the names that a project has reserved.
pub async fn release(session: &Session<'_>) -> Result<()> {
    let search = Search::new(
        kinds::CONFIG_MAP,
        &format!("{LABEL}={}", names::label_value(&session.project)),
    );
    session.delete_all(&search.within(session.ctx, &session.namespace).await?).await
}

/// Rejects the reserved ones among `volumes`, which a command is about to create. A Compose file may redefine its own.
pub async fn check_unused(session: &Session<'_>, volumes: &[&str]) -> Result<()> {
    let suggested = likely_namespaces(session, volumes);
    let reservations =
        Search::new(kinds::CONFIG_MAP, LABEL).everywhere(session.cluster(), &suggested).await?;
    let is_of_project = |stored: &Value| {
        namespace(stored) == session.namespace
            && label(stored, LABEL) == Some(&names::label_value(&session.project))
    };
    for stored in &reservations {
        let may_redefine = is_of_project(stored) && !session.flags.is_docker;
        // Any user can create such a ConfigMap, so a malformed one must not stop the commands of others.
        let Ok(entry) = serde_json::from_str::<Entry>(text(&stored["data"][KEY])) else { continue };
        if may_redefine || !volumes.contains(&entry.name.as_str()) {
            continue;
        }
        return Err(Error::msg(printable(&format!(
            "the volume {} of the project {} stands for {}; mount that with the same options, or free the name with `{}`",
            entry.name,
            label(stored, LABEL).unwrap_or_default(),
            entry.device,
            command(namespace(stored), "delete configmap {}", &[name(stored)])
        ))));
    }
    Ok(())
}
