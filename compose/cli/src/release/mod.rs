//! Records the releases of a project, and reads them back.
//!
//! A release is a ConfigMap with a [`Summary`] and the manifests of the project's objects. The values of Secrets and ConfigMaps
//! are not in it: an immutable one stays while a release names it, and any other gets an immutable copy.
//!
//! # Guarantees
//!
//! - A release is recorded before its first change, and as deployed only after its last.
//! - [`Retention`] keeps the latest [`KEPT_RELEASES`] and the latest deployed one, with all that a return to them needs.

pub mod changes;
mod commit;
mod contents;

pub use commit::commit_of;
pub use contents::Contents;

use crate::applied::{DATA_FIELDS, stamped};
use crate::lock::Hold;
use crate::rollout::decide::{counterpart, reference};
use crate::session::{Session, kind_of, label};
use base64::{Engine, engine::general_purpose::STANDARD};
use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use futures::future::try_join_all;
use rkube_api::extensions::compose::releases::{LABEL, Outcome, SUMMARY, Summary, object_name};
use rkube_api::extensions::names::{digest, suffixed};
use rkube_api::kinds;
use rkube_api::object::{name, text};
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::{labels, names};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::Read;

pub const KEPT_RELEASES: usize = 10;
/// The limit for the lines of [`Summary::changes`].
const MAX_CHANGES: usize = 50;
/// The hexadecimal digits of the hash in the name of a copy.
const COPY_DIGITS: usize = 16;
/// The key of the [`Manifests`] in a release's ConfigMap, which names the version of the format.
const KEY: &str = "manifests.v1.json.gz";
/// The limit for the manifests after decompression, which is that of a project's files.
const MAX_MANIFEST_BYTES: u64 = 128 << 20;

#[derive(Deserialize, Serialize)]
struct Manifests {
    workloads: Vec<Value>,
    /// The supporting objects other than Secrets and ConfigMaps.
    objects: Vec<Value>,
    files: Vec<File>,
}

/// A Secret or a ConfigMap.
#[derive(Deserialize, Serialize)]
struct File {
    /// Without its values.
    manifest: Value,
    /// The name of the object of the same kind that has the values.
    source: String,
}

/// A release that a command is about to record.
#[derive(Clone, Default)]
pub struct Draft {
    pub contents: Contents,
    pub changes: Vec<String>,
    /// What the project had before its first recorded release.
    pub baseline: Option<Contents>,
    pub commit: Option<String>,
    pub rollback_to: Option<u32>,
}

/// A release, and its ConfigMap.
pub struct Recorded {
    pub summary: Summary,
    pub object: Value,
}

fn number_of(object: &Value) -> Option<u32> {
    label(object, LABEL)?.parse().ok()
}

/// The readable releases among a project's objects, oldest first.
pub fn summaries(existing: &[Value]) -> Vec<Summary> {
    let mut summaries = Vec::from_iter(existing.iter().filter_map(Summary::of).flatten());
    summaries.sort_by_key(|summary| summary.number);
    summaries
}

/// What the releases of a project keep from being pruned.
pub struct Retention(BTreeSet<(String, String)>);

impl Retention {
    pub fn of(existing: &[Value]) -> Self {
        let mut releases =
            Vec::from_iter(existing.iter().filter(|object| number_of(object).is_some()));
        releases.sort_by_key(|release| std::cmp::Reverse(number_of(release)));
        let mut kept = BTreeSet::new();
        let mut has_deployed = false;
        for (position, release) in releases.into_iter().enumerate() {
            let summary = Summary::of(release).and_then(Result::ok).unwrap_or_default();
            let is_latest_deployed = summary.outcome == Outcome::Deployed && !has_deployed;
            has_deployed |= is_latest_deployed;
            if position < KEPT_RELEASES || is_latest_deployed {
                kept.insert(reference(release));
                kept.extend(summary.secrets.into_iter().map(|name| ("secret".into(), name)));
                kept.extend(summary.config_maps.into_iter().map(|name| ("configmap".into(), name)));
            }
        }
        Retention(kept)
    }

    pub fn keeps(&self, object: &Value) -> bool {
        self.0.contains(&reference(object))
    }
}

impl Draft {
    /// Records the release as in progress, after its baseline. Adds the new objects to `existing`. Without a lock, as on the
    /// copy of a plan, nothing is written.
    pub async fn record(
        &self,
        session: &Session<'_>,
        hold: Option<&Hold>,
        existing: &mut Vec<Value>,
    ) -> Result<Recorded> {
        let time = session.ctx.now();
        if let Some(baseline) = &self.baseline {
            let changes = vec!["the project before its first recorded release".into()];
            let summary =
                Summary { time, changes, outcome: Outcome::Deployed, ..Summary::default() };
            store(session, hold, baseline, summary, existing).await?;
        }
        let mut changes = self.changes.clone();
        if changes.len() > MAX_CHANGES {
            let omitted = changes.split_off(MAX_CHANGES).len();
            changes.push(format!("and {omitted} more"));
        }
        let summary = Summary {
            time,
            user: hold.map(|hold| hold.user.clone()).unwrap_or_default(),
            holder: hold.map(Hold::holder).unwrap_or_default().into(),
            commit: self.commit.clone(),
            rollback_to: self.rollback_to,
            changes,
            ..Summary::default()
        };
        store(session, hold, &self.contents, summary, existing).await
    }
}

async fn store(
    session: &Session<'_>,
    hold: Option<&Hold>,
    contents: &Contents,
    mut summary: Summary,
    existing: &mut Vec<Value>,
) -> Result<Recorded> {
    let project = names::label_value(&session.project);
    let workloads = contents.workloads.iter().map(|workload| workload.value().clone()).collect();
    let mut manifests = Manifests { workloads, objects: Vec::new(), files: Vec::new() };
    let mut copies = Vec::new();
    for object in contents.supporting.iter().map(stamped) {
        let sources = match kind_of(&object)? {
            kinds::SECRET => &mut summary.secrets,
            kinds::CONFIG_MAP => &mut summary.config_maps,
            _ => {
                manifests.objects.push(object);
                continue;
            }
        };
        let mut source = name(&object).to_owned();
        if object["immutable"] != true {
            let copy = immutable_copy(&object, &project);
            source = name(&copy).to_owned();
            copies.push(copy);
        }
        sources.insert(source.clone());
        manifests.files.push(File { manifest: without_values(object), source });
    }
    summary.number = existing.iter().filter_map(number_of).max().unwrap_or(0).saturating_add(1);
    summary.images = contents.images();
    let mut compressed = Vec::new();
    GzEncoder::new(json!(manifests).to_string().as_bytes(), Compression::fast())
        .read_to_end(&mut compressed)?;
    let metadata = json!({
        "name": object_name(&project, summary.number),
        "labels": {labels::PROJECT: project, LABEL: summary.number.to_string()},
        "annotations": {SUMMARY: json!(summary).to_string()},
    });
    let data = json!({KEY: STANDARD.encode(compressed)});
    let mut object = kinds::CONFIG_MAP
        .typed(json!({"metadata": metadata, "immutable": true, "binaryData": data}));
    if hold.is_some() {
        copies.retain(|copy| counterpart(existing, copy).is_none());
        let stored_copies = try_join_all(copies.iter().map(|copy| session.apply(copy))).await?;
        existing.extend(stored_copies);
        object = session.create(&object).await?;
    }
    existing.push(object.clone());
    Ok(Recorded { summary, object })
}

fn immutable_copy(object: &Value, project_label: &str) -> Value {
    let values = contents::values_of(object);
    let name =
        suffixed(name(object), &digest(json!([name(object), values]).to_string(), COPY_DIGITS));
    let field = if object["kind"] == kinds::SECRET.name { "data" } else { "binaryData" };
    let mut copy = json!({
        "apiVersion": "v1",
        "kind": object["kind"],
        "metadata": {"name": name, "labels": {labels::PROJECT: project_label}},
        "immutable": true,
    });
    copy[field] = json!(values);
    copy
}

fn without_values(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|field, _| !DATA_FIELDS.contains(&field.as_str()));
    }
    object
}

impl Recorded {
    pub async fn conclude(&mut self, session: &Session<'_>, outcome: Outcome) -> Result<()> {
        self.summary.outcome = outcome;
        let patch =
            json!({"metadata": {"annotations": {SUMMARY: json!(self.summary).to_string()}}});
        session.patch(&self.object, patch).await.map(drop)
    }
}

/// Reads the objects of a release, with the values of its Secrets and ConfigMaps.
pub async fn load(session: &Session<'_>, number: u32) -> Result<Contents> {
    let failed = |cause: String| Error::msg(format!("failed to read release {number}: {cause}"));
    let name = object_name(&names::label_value(&session.project), number);
    let stored = session.http.get(&session.path(kinds::CONFIG_MAP, &name)).await?;
    let Some(encoded) = stored["binaryData"][KEY].as_str() else {
        return Err(failed("it has an unknown version; upgrade rkubectl".into()));
    };
    let compressed = STANDARD.decode(encoded).map_err(|error| failed(error.to_string()))?;
    let mut json = Vec::new();
    let mut decoder = GzDecoder::new(&compressed[..]).take(MAX_MANIFEST_BYTES);
    decoder.read_to_end(&mut json).map_err(|error| failed(error.to_string()))?;
    let manifests: Manifests =
        serde_json::from_slice(&json).map_err(|error| failed(error.to_string()))?;
    let files = manifests.files.into_iter().map(async |File { mut manifest, source }| {
        let Some(stored) = session.get(kind_of(&manifest)?, &source).await? else {
            return Err(failed(format!(
                "its {} {source} no longer exists",
                text(&manifest["kind"])
            )));
        };
        for field in DATA_FIELDS.into_iter().filter(|field| stored[field].is_object()) {
            manifest[field] = stored[field].clone();
        }
        Ok(manifest)
    });
    let mut supporting = try_join_all(files).await?;
    supporting.extend(manifests.objects);
    let workloads = manifests.workloads.into_iter().map(crate::state::Workload::new);
    Ok(Contents { workloads: workloads.collect::<Result<_, _>>().map_err(failed)?, supporting })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_releases_do_not_displace_the_last_deployed_one() {
        let release = |number: u32| {
            let outcome = if number <= 2 { Outcome::Deployed } else { Outcome::Failed };
            let summary = Summary {
                number,
                outcome,
                secrets: [format!("env-{number}")].into(),
                ..Summary::default()
            };
            let annotations = json!({SUMMARY: json!(summary).to_string()});
            let metadata = json!({"name": format!("r{number}"), "labels": {LABEL: number.to_string()}, "annotations": annotations});
            json!({"kind": "ConfigMap", "metadata": metadata})
        };
        let retention = Retention::of(&Vec::from_iter((1..=14).map(release)));
        let secret =
            |number| json!({"kind": "Secret", "metadata": {"name": format!("env-{number}")}});
        for number in 1..=14 {
            let is_kept = number == 2 || number >= 5;
            assert_eq!(retention.keeps(&release(number)), is_kept, "{number}");
            assert_eq!(retention.keeps(&secret(number)), is_kept, "{number}");
        }
    }
}
