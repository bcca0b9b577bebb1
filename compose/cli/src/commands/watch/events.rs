//! Collects file system events into batches of paths that may have changed.

use crate::file_sync::scan::relative;
use notify::{Config, ErrorKind, Event, RecommendedWatcher, RecursiveMode, Watcher};
use rkube_cli::error::{Error, Result};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;

/// A batch ends after this time without an event, so that a save of several files causes one update.
const QUIET_DELAY: Duration = Duration::from_millis(200);
/// A batch ends after this time even if events keep arriving.
const MAX_BATCH_DELAY: Duration = Duration::from_secs(3);
/// Beyond this number of paths, a batch stands for all files.
const MAX_PATHS: usize = 10_000;

/// The paths that may have changed, with everything below them.
#[derive(Debug, Default)]
pub struct Changes {
    paths: BTreeSet<PathBuf>,
    /// Events were lost, so anything may have changed.
    is_overflow: bool,
}

impl Changes {
    /// The paths of `source` that must be scanned again.
    pub fn scopes(&self, source: &Path) -> Vec<String> {
        if self.covers(source) {
            vec![String::new()]
        } else {
            self.paths.iter().filter_map(|path| relative(source, path)).collect()
        }
    }

    fn covers(&self, source: &Path) -> bool {
        self.is_overflow || source.ancestors().any(|path| self.paths.contains(path))
    }

    fn add(&mut self, event: notify::Result<Event>) {
        match event {
            Ok(event) if !event.need_rescan() && self.paths.len() < MAX_PATHS => {
                self.paths.extend(event.paths);
            }
            _ => self.is_overflow = true,
        }
    }
}

#[derive(Default)]
struct Shared {
    changes: Mutex<Changes>,
    arrived: Notify,
}

/// Watches files and directories, which need not exist.
pub struct Events {
    sources: Vec<PathBuf>,
    shared: Arc<Shared>,
    watcher: RecommendedWatcher,
}

impl Events {
    /// `sources` must be [`canonical`].
    pub fn watch(sources: Vec<PathBuf>) -> Result<Self> {
        let shared = Arc::<Shared>::default();
        Ok(Self { watcher: start(&sources, &shared)?, sources, shared })
    }

    /// Waits for the next batch.
    pub async fn next(&mut self) -> Result<Changes> {
        let arrived = &self.shared.arrived;
        arrived.notified().await;
        let quiet =
            async { while tokio::time::timeout(QUIET_DELAY, arrived.notified()).await.is_ok() {} };
        let _ = tokio::time::timeout(MAX_BATCH_DELAY, quiet).await;
        let changes = {
            let mut pending = self.shared.changes.lock().unwrap_or_else(PoisonError::into_inner);
            std::mem::take(&mut *pending)
        };
        // A watch ends with its directory, and a new directory has none.
        if self.sources.iter().any(|source| !source.is_file() && changes.covers(source)) {
            self.watcher = start(&self.sources, &self.shared)?;
        }
        Ok(changes)
    }
}

fn start(sources: &[PathBuf], shared: &Arc<Shared>) -> Result<RecommendedWatcher> {
    let shared = shared.clone();
    let handler = move |event: notify::Result<Event>| {
        if !event.as_ref().is_ok_and(|event| event.kind.is_access()) {
            shared.changes.lock().unwrap_or_else(PoisonError::into_inner).add(event);
            shared.arrived.notify_one();
        }
    };
    let failed = |error: notify::Error| match error.kind {
        ErrorKind::MaxFilesWatch => Error::msg(
            "failed to watch files: there are too many directories; raise the sysctl fs.inotify.max_user_watches",
        ),
        _ => Error::msg(format!("failed to watch files: {error}")),
    };
    let config = Config::default().with_follow_symlinks(false);
    let mut watcher = RecommendedWatcher::new(handler, config).map_err(failed)?;
    for (path, mode) in targets(sources, Path::is_dir) {
        match watcher.watch(path, mode) {
            // It was removed just now, which the watch of its parent reports.
            Err(error) if matches!(error.kind, ErrorKind::PathNotFound) => {}
            result => result.map_err(failed)?,
        }
    }
    Ok(watcher)
}

/// The directories to watch, none of them twice. A source's parent reports that it was created, removed or replaced.
fn targets(sources: &[PathBuf], is_dir: impl Fn(&Path) -> bool) -> Vec<(&Path, RecursiveMode)> {
    let trees =
        BTreeSet::from_iter(sources.iter().map(PathBuf::as_path).filter(|path| is_dir(path)));
    let is_in_tree = |path: &Path| path.ancestors().any(|outer| trees.contains(outer));
    let parents =
        sources.iter().filter_map(|source| source.ancestors().skip(1).find(|path| is_dir(path)));
    let parents = BTreeSet::from_iter(parents.filter(|parent| !is_in_tree(parent)));
    let outermost = trees.iter().filter(|tree| !tree.parent().is_some_and(is_in_tree));
    let parents = parents.into_iter().map(|parent| (parent, RecursiveMode::NonRecursive));
    parents.chain(outermost.map(|tree| (*tree, RecursiveMode::Recursive))).collect()
}

/// Resolves the links in the existing part of a path, as the paths of events are resolved.
pub fn canonical(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| match path.parent().zip(path.file_name()) {
        Some((parent, name)) => canonical(parent).join(name),
        None => path.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn each_directory_is_watched_once() {
        let sources = ["/p/src", "/p/src/inner", "/p/src/f.txt", "/p/a.txt", "/q/b.new/c.new"]
            .map(PathBuf::from);
        let found = targets(&sources, |path| !path.to_str().unwrap().contains('.'));
        let flat = RecursiveMode::NonRecursive;
        let tree = RecursiveMode::Recursive;
        assert_eq!(
            found,
            [(Path::new("/p"), flat), (Path::new("/q"), flat), (Path::new("/p/src"), tree)]
        );
    }

    #[tokio::test]
    async fn directory_that_is_created_later_is_watched() {
        let dir = tempfile::tempdir().unwrap();
        let source = canonical(&dir.path().join("later"));
        let mut events = Events::watch(vec![source.clone()]).unwrap();
        let mut expect = async |scope: &str| {
            let found = async {
                while !events.next().await.unwrap().scopes(&source).iter().any(|s| s == scope) {}
            };
            tokio::time::timeout(Duration::from_secs(60), found).await.expect(scope);
        };
        fs::create_dir_all(source.join("sub")).unwrap();
        expect("").await;
        fs::write(source.join("sub/f"), "").unwrap();
        expect("sub/f").await;
    }
}
