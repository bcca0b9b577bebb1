//! Keeps the copy of one bind mount's source current.
//!
//! # Guarantees
//!
//! - A removal is sent only for a path in the volume's manifest, so not for a file that only a container has created.
//! - Nothing is removed if the source is missing, or at and below a path that the scan has skipped.
//!
//! # Assumptions
//!
//! Each change carries the manifest's entry for its path. The node uses it to detect and keep a container's version.

use super::claims;
use crate::file_sync::scan::{Scan, Visit, entry_at, join, local_path};
use crate::file_sync::{self, Route, Transfer};
use http::Method;
use rkube_api::claims::{LOCAL_PROVISIONER, PROVISIONER, SELECTED_NODE};
use rkube_api::extensions::file_sync::{
    CHANGES, Change, Entry, Kind, Manifest, Outcome, UploadedEntry,
};
use rkube_api::object::text;
use rkube_cli::client::query;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::transfer::{self, Unpacker};
use rkube_compose_planner::Upload;
use std::io::Read;
use std::path::{Path, PathBuf};

/// The maximum number of paths in each kind of warning.
const MAX_WARNINGS: usize = 10;

/// A source and its volume.
pub struct Uploader {
    pub source: PathBuf,
    /// The source's path in the volume.
    base: String,
    route: Route,
    /// What the volume received, by its path in the source.
    records: Manifest,
}

/// The route to the volume of an upload whose claim is bound.
async fn route_of(ctx: &Context, namespace: &str, upload: &Upload) -> Result<Route> {
    let http = ctx.http().await?;
    let claim = http.get(&format!("{}/{}", claims::collection(namespace), upload.claim)).await?;
    let annotations = &claim["metadata"]["annotations"];
    let node = text(&annotations[SELECTED_NODE]);
    let volume = text(&claim["spec"]["volumeName"]);
    if annotations[PROVISIONER] != LOCAL_PROVISIONER || node.is_empty() || volume.is_empty() {
        return Err(Error::msg(format!(
            "failed to upload {:?}: the claim {} has no volume of the provisioner {LOCAL_PROVISIONER}",
            upload.source, upload.claim
        )));
    }
    Route::new(node, &["files", "volumes", volume]).scoped(ctx, namespace).await
}

/// The time on the node of an upload, for [`Uploader::download_changes`].
pub async fn node_time(ctx: &Context, namespace: &str, upload: &Upload) -> Result<String> {
    let route = route_of(ctx, namespace, upload).await?.join("time");
    route.call(ctx.http().await?, Method::GET, Vec::new()).await
}

impl Uploader {
    /// Reads the state of an upload whose claim is bound.
    pub async fn open(ctx: &Context, namespace: &str, upload: &Upload) -> Result<Self> {
        let route = route_of(ctx, namespace, upload).await?;
        let manifest = route.call::<Manifest>(ctx.http().await?, Method::GET, Vec::new()).await?;
        let mut records = Manifest::new();
        for (path, record) in manifest {
            let Some(rest) = path.strip_prefix(&upload.path) else { continue };
            let relative = if rest.is_empty() { Some("") } else { rest.strip_prefix('/') };
            if let Some(relative) = relative {
                records.insert(relative.to_owned(), record);
            }
        }
        Ok(Self { source: upload.source.clone(), base: upload.path.clone(), route, records })
    }

    /// Sends what changed at or below these paths of the source. Returns whether anything was sent.
    pub async fn update(&mut self, ctx: &Context, scopes: Vec<String>) -> Result<bool> {
        let source = self.source.clone();
        let scan = tokio::task::spawn_blocking(move || Scan::of(&source, scopes, |_| Visit::List));
        let scan = scan.await.map_err(|error| Error::msg(error.to_string()))??;
        let skipped =
            scan.skipped.iter().map(|(path, why)| format!("{:?}: {why}", self.local(path)));
        warn(ctx, "not uploading", skipped.collect());
        let source_exists = self.source.try_exists().unwrap_or(true);
        let transfers = self.transfers(&scan, source_exists);
        let mut sent = 0;
        let mut conflicts = Vec::new();
        let done = |transfer: &Transfer, outcome: Outcome| {
            let path = transfer.change.path[self.base.len()..].trim_start_matches('/');
            match outcome.record {
                Some(record) => self.records.insert(path.to_owned(), record),
                None => self.records.remove(path),
            };
            if outcome.conflict {
                conflicts.push(format!("{:?}", transfer.source));
            } else {
                sent += 1;
            }
            ctx.io.waiting(&format!("Uploading {:?}: {sent} of {}", self.source, transfers.len()));
        };
        let result = file_sync::send(ctx, &self.route, &transfers, done).await;
        warn(ctx, "keeping a container's version of", conflicts);
        result.map_err(|error| {
            Error::msg(format!("failed to upload {:?}: {}", self.source, error.unprefixed()))
        })?;
        if sent > 0 {
            let noun = if sent == 1 { "change" } else { "changes" };
            ctx.io.note(format!("Uploaded {:?} ({sent} {noun})", self.source));
        }
        Ok(sent > 0)
    }

    /// Copies back what containers have written since a time of the node's clock.
    ///
    /// # Errors
    /// A file has also changed locally. It is kept, and the others are copied.
    pub async fn download_changes(self, ctx: &Context, since: &str) -> Result<()> {
        let Uploader { source, base, route, records } = self;
        let route =
            route.join("changes").path() + &query(&[("path", base), ("since", since.into())]);
        let root = if source.try_exists()? { source.canonicalize()? } else { source.clone() };
        let unpack = move |archive: &mut dyn Read| {
            let is_unchanged = |relative: &Path| {
                let path = relative.to_string_lossy().replace(std::path::MAIN_SEPARATOR, "/");
                let current = entry_at(&local_path(&root, &path), false)?;
                Ok(records.get(&path).is_some_and(|record| record.entry.kind == current.kind))
            };
            Unpacker::new(Path::new(CHANGES), &is_unchanged).run(archive, |_| Ok(root.clone()))
        };
        let failed =
            |cause: String| Error::msg(format!("failed to copy back to {source:?}: {cause}"));
        let unpacked = transfer::receive(ctx, &route, unpack).await;
        let unpacked = unpacked.map_err(|error| failed(error.unprefixed()))?;
        if unpacked.count > 0 {
            let noun = if unpacked.count == 1 { "change" } else { "changes" };
            ctx.io.note(format!("Downloaded {source:?} ({} {noun})", unpacked.count));
        }
        if unpacked.kept.is_empty() {
            return Ok(());
        }
        warn(
            ctx,
            "keeping the local version of",
            unpacked.kept.iter().map(|path| format!("{path:?}")).collect(),
        );
        Err(failed(
            "files have changed both here and in the container, whose versions stay in the upload"
                .into(),
        ))
    }

    fn local(&self, path: &str) -> PathBuf {
        local_path(&self.source, path)
    }

    /// A missing source becomes an empty directory, as in Docker. It removes nothing, because a data directory is often
    /// missing in another checkout of the project.
    fn transfers(&self, scan: &Scan, source_exists: bool) -> Vec<Transfer> {
        let transfer = |(path, entry): (&str, Option<&Entry>)| {
            let entry = entry.cloned();
            let previous = self.records.get(path).cloned();
            let change = Change { path: join(&self.base, path), entry, previous };
            Transfer { change, source: self.local(path) }
        };
        if source_exists {
            let is_same =
                |old: &UploadedEntry, entry: &Entry| old.entry == *entry && !old.is_partial();
            return scan.difference(&self.records, is_same).iter().map(transfer).collect();
        }
        if !self.records.is_empty() {
            return Vec::new();
        }
        let mode = if cfg!(target_os = "linux") { 0o755 } else { 0o777 };
        let directory = Entry { kind: Kind::Directory, mode, owner: (0, 0) };
        vec![transfer(("", Some(&directory)))]
    }
}

fn warn(ctx: &Context, action: &str, subjects: Vec<String>) {
    for subject in subjects.iter().take(MAX_WARNINGS) {
        ctx.io.warn(&format!("{action} {subject}"));
    }
    if subjects.len() > MAX_WARNINGS {
        let more = subjects.len() - MAX_WARNINGS;
        ctx.io.warn(&format!("{action} {more} more paths"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_and_partial_files_are_sent_and_a_missing_source_removes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["same", "partial", "new"] {
            std::fs::write(dir.path().join(name), name).unwrap();
        }
        let scan = Scan::of(dir.path(), vec![String::new()], |_| Visit::List).unwrap();
        let source = dir.path().to_owned();
        let route = Route::new("n", &[]);
        let mut uploader =
            Uploader { source, base: "content".into(), route, records: Manifest::new() };
        let paths = |uploader: &Uploader, source_exists| {
            let transfers = uploader.transfers(&scan, source_exists);
            Vec::from_iter(transfers.into_iter().map(|transfer| transfer.change.path))
        };
        assert_eq!(paths(&uploader, false), ["content"]);
        for (path, like) in [("", ""), ("same", "same"), ("partial", "partial"), ("gone", "same")] {
            let digest = (like == "same").then(|| "1".to_owned());
            uploader
                .records
                .insert(path.into(), UploadedEntry { entry: scan.entries[like].clone(), digest });
        }
        assert_eq!(paths(&uploader, true), ["content/gone", "content/new", "content/partial"]);
        assert!(paths(&uploader, false).is_empty());
    }
}
