//! The ConfigMap in which a project records its [`Writer`]s. Each has a key of its own, so concurrent commands lose no entry.

use super::writers::Writer;
use crate::readable::Search;
use crate::session::Session;
use rkube_api::kinds;
use rkube_api::object::{fields, name, namespace, text};
use rkube_api::terminal::printable;
use rkube_cli::client::PatchType;
use rkube_cli::error::{Error, Result, found};
use rkube_compose_planner::names;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;

/// The label of the ConfigMaps. They lack that of the project, so that neither a rollout nor `down` deletes them.
const LABEL: &str = "compose.rkube.dev/node-paths";
/// The end of each key, which names the version of the format.
const KEY_SUFFIX: &str = ".v1.json";
/// The hexadecimal digits of the hash in a key.
const KEY_DIGITS: usize = 16;

fn object_name(session: &Session<'_>) -> String {
    format!("node-paths.{}", names::label_value(&session.project))
}

/// A writer as it is recorded. The containers of `docker run` often have random names, which would fill the record.
pub fn entry(session: &Session<'_>, writer: Writer) -> Writer {
    if session.flags.is_docker { Writer { service: String::new(), ..writer } } else { writer }
}

fn key(writer: &Writer) -> String {
    let identity = json!([writer.service, writer.path, writer.node]).to_string();
    let hash = rkube_api::hex(&Sha256::digest(identity));
    format!("{}{KEY_SUFFIX}", &hash[..KEY_DIGITS])
}

fn parse(stored: &Value) -> Result<Vec<Writer>> {
    let entries = fields(&stored["data"]).map(|(key, value)| {
        let failed = |cause: &str| {
            let object = format!("the ConfigMap {}/{}", namespace(stored), name(stored));
            Error::msg(printable(&format!("failed to read the key {key} of {object}: {cause}")))
        };
        if !key.ends_with(KEY_SUFFIX) {
            return Err(failed("it has an unknown version; upgrade rkubectl"));
        }
        serde_json::from_str(text(value)).map_err(|error| failed(&error.to_string()))
    });
    entries.collect()
}

pub async fn read(session: &Session<'_>) -> Result<Vec<Writer>> {
    let stored = session.get(kinds::CONFIG_MAP, &object_name(session)).await?;
    parse(&stored.unwrap_or_default())
}

pub async fn of_other_projects(session: &Session<'_>, suggested: &[String]) -> Result<Vec<Writer>> {
    let search = Search::new(kinds::CONFIG_MAP, LABEL);
    let mut writers = Vec::new();
    for stored in search.everywhere(session.cluster(), suggested).await? {
        let is_own =
            namespace(&stored) == session.namespace && name(&stored) == object_name(session);
        if !is_own {
            writers.extend(parse(&stored)?);
        }
    }
    Ok(writers)
}

/// Changes the record. The namespace must exist.
pub async fn update(
    session: &Session<'_>,
    added: &BTreeSet<Writer>,
    removed: &BTreeSet<Writer>,
) -> Result<()> {
    if added.is_empty() && removed.is_empty() {
        return Ok(());
    }
    let name = object_name(session);
    let mut data = Map::new();
    data.extend(removed.iter().map(|writer| (key(writer), Value::Null)));
    data.extend(added.iter().map(|writer| (key(writer), json!(writer).to_string().into())));
    let path = session.path(kinds::CONFIG_MAP, &name);
    let changes = json!({"data": data});
    let writer = session.writer();
    let patch = || writer.patch(&path, PatchType::Merge, &changes);
    if found(patch().await)?.is_some() {
        return Ok(());
    }
    let empty =
        kinds::CONFIG_MAP.typed(json!({"metadata": {"name": name, "labels": {LABEL: "true"}}}));
    match session.create(&empty).await {
        Err(error) if !error.is_already_exists() => Err(error),
        _ => patch().await.map(drop),
    }
}
