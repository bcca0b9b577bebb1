//! Prepares the sources of `RUN --mount` on the node.

use crate::build::Build;
use crate::cache::MountLock;
use crate::copy::{Copier, Target, set_attributes};
use crate::digest;
use crate::inputs::{self, Selections};
use crate::task::blocking;
use crate::tree::{Attributes, Directory, Item, Tree};
use crate::workspace::Temporary;
use anyhow::{Context as _, Result, ensure};
use nix::mount::MsFlags;
use rkube_cri::config::Mount as CriMount;
use rkube_dockerfile::{Mount, Root, Sharing};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Where a container finds the commands that export its secret variables.
pub const SECRET_VARIABLES: &str = "/dev/.secret-variables";

/// The mounts of one container, which exist until this is dropped.
#[derive(Default)]
pub struct Mounts {
    pub list: Vec<CriMount>,
    /// Whether the container has [`SECRET_VARIABLES`].
    pub has_variables: bool,
    temporaries: Vec<Temporary>,
    locks: BTreeMap<String, Arc<MountLock>>,
}

impl Mounts {
    fn add(&mut self, source: &Path, target: &str, readonly: bool, selinux_relabel: bool) {
        let host_path = source.to_string_lossy().into_owned();
        let container_path = target.to_owned();
        self.list.push(CriMount {
            host_path,
            container_path,
            readonly,
            selinux_relabel,
            ..CriMount::default()
        });
    }

    fn keep(&mut self, temporary: Temporary) -> PathBuf {
        let path = temporary.path().to_owned();
        self.temporaries.push(temporary);
        path
    }
}

/// The identity of a cache mount. As in Docker, another owner or mode gives another directory.
fn cache_id(mount: &Mount) -> Option<(String, Sharing)> {
    let Mount::Cache { id, sharing, mode, uid, gid, .. } = mount else { return None };
    Some((digest::of_value(&(id, mode, uid, gid)), *sharing))
}

impl Build {
    /// Waits for the locks of the cache mounts, and prepares all mounts.
    pub(super) async fn mounts(&self, wanted: &[Mount]) -> Result<Mounts> {
        let caches = wanted.iter().filter_map(cache_id).collect();
        let locks = self
            .progress
            .until_cancelled(self.shared.cache.lock_mounts(&caches, &self.pins))
            .await?;
        let locks = locks.into_iter().map(|(id, lock)| (id, Arc::new(lock))).collect();
        let mut mounts = Mounts { locks, ..Mounts::default() };
        let mut variables = Vec::new();
        for mount in wanted {
            let files = match inputs::of_mount(mount) {
                Some((root, query)) if !is_mounted_directly(mount) => {
                    Some(self.select(root, query).await?)
                }
                _ => None,
            };
            match mount {
                Mount::Bind { target, from, source, read_only } => {
                    self.bind(&mut mounts, (from, source), files, target, *read_only).await?;
                }
                Mount::Cache { target, read_only, mode, uid, gid, .. } => {
                    let lock = cache_id(mount).and_then(|(id, _)| mounts.locks.get(&id).cloned());
                    let lock = lock.context("the cache mount is not locked")?;
                    let copy = self.copier(files);
                    let attributes =
                        Attributes { uid: *uid, gid: *gid, ..Attributes::new(*mode, 0) };
                    let fill = move |path: &Path| {
                        copy(path, "/").and_then(|()| set_attributes(path, &attributes))
                    };
                    mounts.add(
                        &blocking(move || lock.directory(fill)).await?,
                        target,
                        *read_only,
                        true,
                    );
                }
                Mount::Secret { id, target, env, mode, uid, gid } => {
                    if let Some(name) = env {
                        variables.extend(self.secrets.export(id, name)?);
                    }
                    if let Some(target) = target {
                        let attributes =
                            Attributes { uid: *uid, gid: *gid, ..Attributes::new(*mode, 0) };
                        self.add_file(&mut mounts, target, self.secrets.get(id)?, &attributes)?;
                    }
                }
                Mount::Tmpfs { target, size } => {
                    let size = size.filter(|size| *size > 0).map(|size| format!(",size={size}"));
                    let directory =
                        mounts.keep(self.tmpfs(&format!("mode=1777{}", size.unwrap_or_default()))?);
                    mounts.add(&directory, target, false, true);
                }
                Mount::Script { target, contents } => {
                    self.add_file(
                        &mut mounts,
                        target,
                        contents.as_bytes(),
                        &Attributes::new(0o755, 0),
                    )?;
                }
            }
        }
        if !variables.is_empty() {
            self.add_file(&mut mounts, SECRET_VARIABLES, &variables, &Attributes::new(0o444, 0))?;
            mounts.has_variables = true;
        }
        Ok(mounts)
    }

    /// Mounts a part of a snapshot, or else a copy of `files`.
    async fn bind(
        &self,
        mounts: &mut Mounts,
        (from, source): (&Root, &str),
        files: Option<Selections>,
        target: &str,
        read_only: bool,
    ) -> Result<()> {
        if files.is_none()
            && let Some(root) = self.mounted(from).await?
        {
            let path = root.join(Directory(root.clone()).resolve(Path::new(source))?);
            ensure!(path.to_str().is_some(), "{source:?} leads to a path that is not UTF-8");
            mounts.add(&path, target, true, false);
            return Ok(());
        }
        let directory = mounts.keep(self.shared.workspace.directory()?);
        let path = directory.join("source");
        let item = files.as_ref().and_then(|files| files.first());
        let root = item.map_or_else(Item::directory, |selection| selection.item.clone());
        let copy = self.copier(files);
        let path = blocking(move || {
            if root.is_directory() {
                std::fs::create_dir(&path)?;
                set_attributes(&path, &root.attributes)?;
                copy(&path, "/")?;
            } else {
                copy(&directory, "/source")?;
            }
            Ok(path)
        });
        mounts.add(&path.await?, target, read_only, true);
        Ok(())
    }

    /// A blocking function that copies files to a destination below a root directory.
    fn copier(&self, files: Option<Selections>) -> impl FnOnce(&Path, &str) -> Result<()> + use<> {
        let cached = self.shared.cache.files();
        let cancel = self.progress.cancel.clone();
        move |root, destination| {
            let mut copier =
                Copier::new(Target::new(root, (0, 0), true, cancel), cached, None, None);
            files
                .iter()
                .flat_map(|files| files.iter())
                .try_for_each(|file| copier.copy(file, destination, false))?;
            copier.finish()
        }
    }

    /// Mounts a read-only file that is never written to a disk.
    fn add_file(
        &self,
        mounts: &mut Mounts,
        target: &str,
        content: &[u8],
        attributes: &Attributes,
    ) -> Result<()> {
        let path = mounts.keep(self.tmpfs("mode=0700")?).join("file");
        std::fs::write(&path, content)?;
        set_attributes(&path, attributes)?;
        mounts.add(&path, target, true, true);
        Ok(())
    }

    fn tmpfs(&self, options: &str) -> Result<Temporary> {
        let directory = self.shared.workspace.directory()?;
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        nix::mount::mount(Some("tmpfs"), directory.path(), Some("tmpfs"), flags, Some(options))
            .context("failed to mount a tmpfs")?;
        Ok(directory)
    }
}

/// Whether the container can use the files of a snapshot in place.
fn is_mounted_directly(mount: &Mount) -> bool {
    matches!(mount, Mount::Bind { from: Root::Image(_) | Root::Stage(_), read_only: true, .. })
}
