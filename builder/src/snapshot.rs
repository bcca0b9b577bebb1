//! Writable snapshots: mounts them, and turns their changes into layers.

use crate::cache::LEASE_PREFIX;
use crate::digest::unique_name;
use crate::layer::{Changes, Upper};
use crate::shared::Shared;
use crate::task::{CANCELLED, blocking};
use crate::workspace::Temporary;
use anyhow::{Context as _, Result, anyhow};
use bytes::Bytes;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use rkube_cri::oci::{self, Descriptor};
use rkube_cri::store::Resource;
use rkube_cri::{Code, Map, Store, View};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

/// The size of one write to containerd.
const CHUNK_BYTES: usize = 1 << 20;

/// A writable snapshot that belongs to a lease.
pub struct Snapshot<'a> {
    shared: &'a Shared,
    lease: &'a str,
    store: Store,
    /// The chain ID of the layers below it.
    parent: Option<String>,
    pub key: String,
    view: View,
}

impl<'a> Snapshot<'a> {
    pub async fn prepare(
        shared: &'a Shared,
        lease: &'a str,
        parent: Option<String>,
    ) -> Result<Self> {
        let store = shared.store.leased(lease)?;
        let key = format!("{LEASE_PREFIX}{}", unique_name());
        let view = store.prepare_snapshot(&shared.snapshotter, &key, parent.as_deref()).await?;
        Ok(Self { shared, lease, store, parent, key, view })
    }

    /// Mounts the snapshot. Unmounting a writable overlay syncs the whole disk, so readers avoid that.
    pub async fn mount(&self, is_writable: bool) -> Result<Temporary> {
        let view = self.view.clone();
        let target = self.shared.workspace.directory()?;
        blocking(move || {
            let mounted = mount_view(&view, target.path(), is_writable);
            mounted.with_context(|| format!("failed to mount a snapshot of type {}", view.kind))?;
            Ok(target)
        })
        .await
    }

    /// The directory that holds exactly the snapshot's changes, if the snapshotter has one.
    pub fn upper(&self) -> Option<Upper> {
        let View { kind, source, options } = &self.view;
        let path = match (kind.as_str(), &self.parent) {
            ("overlay", _) => options.iter().find_map(|option| option.strip_prefix("upperdir="))?,
            ("bind", None) => source,
            _ => return None,
        };
        let is_rootless = options.iter().any(|option| option == "userxattr");
        let namespace = if is_rootless { "user.overlay." } else { "trusted.overlay." };
        Some(Upper { path: path.into(), namespace })
    }

    /// The changes of the unmounted snapshot; `None` if only [`Snapshot::compare`] can find them.
    pub async fn changes(&self) -> Result<Option<Changes>> {
        let upper = self.upper();
        blocking(move || upper.map_or(Ok(None), |upper| upper.changes())).await
    }

    /// Commits the snapshot under the chain ID that unpacking its layer would give it. Returns the disk usage of both.
    pub async fn commit(self, layer: &Descriptor) -> Result<u64> {
        let Self { shared: Shared { snapshotter, .. }, store, parent, key, lease, .. } = self;
        let chain = Vec::from_iter(parent.into_iter().chain([layer.digest.clone()]));
        let chain = oci::chain_id(&chain).unwrap_or_default();
        match store.commit_snapshot(snapshotter, &key, &chain).await {
            Err(error) if error.code == Code::AlreadyExists => {
                store.add_to_lease(lease, &Resource::snapshot(snapshotter, &chain)).await?;
                store.remove_snapshot(snapshotter, &key).await?;
            }
            committed => committed?,
        }
        Ok(layer.size + store.snapshot_size(snapshotter, &chain).await?)
    }

    /// Adds a layer to the snapshot's lease; `None` if the node no longer has it.
    pub async fn hold_layer(&self, digest: &str) -> Result<Option<Descriptor>> {
        self.store.add_to_lease(self.lease, &Resource::blob(digest)).await?;
        let blob = self.store.blob(digest).await?;
        Ok(blob.map(|blob| Descriptor::new(oci::LAYER, blob.digest, blob.size)))
    }

    pub async fn store_layer(
        &self,
        changes: Changes,
        cancel: CancellationToken,
    ) -> Result<Descriptor> {
        let (chunks, receiver) = mpsc::channel(2);
        let write = send(changes, chunks, cancel);
        let store = self.store.write_blob(ReceiverStream::new(receiver), None, Map::new());
        let (written, blob) = tokio::join!(write, store);
        let blob = written.and(blob.context("failed to store the layer"))?;
        Ok(Descriptor::new(oci::LAYER, blob.digest, blob.size))
    }

    /// Has containerd compare the snapshot with its parent, which works with every snapshotter.
    pub async fn compare(&self) -> Result<Descriptor> {
        let lower = Snapshot::prepare(self.shared, self.lease, self.parent.clone()).await?;
        let layer = self.store.compare_snapshots(lower.view, self.view.clone()).await?;
        self.store.remove_snapshot(&self.shared.snapshotter, &lower.key).await?;
        Ok(layer)
    }
}

/// Sends a tar archive of all files of a committed snapshot, or of none.
pub async fn export(shared: &Shared, chain: Option<String>, chunks: Sender) -> Result<()> {
    let lease = shared.create_lease().await?;
    let exported = async {
        let mount = Snapshot::prepare(shared, &lease, chain).await?.mount(false).await?;
        let root = Upper { path: mount.path().to_owned(), namespace: "trusted.overlay." };
        let files = blocking(move || root.changes()).await?.context("failed to list the files")?;
        send(files, chunks, CancellationToken::new()).await?;
        blocking(move || Ok(mount.remove()?)).await
    };
    let exported = exported.await;
    shared.delete_lease(&lease).await;
    exported
}

type Sender = mpsc::Sender<io::Result<Bytes>>;

/// Sends a tar archive. An error goes to the receiver, so that it does not take a part for the whole.
async fn send(changes: Changes, chunks: Sender, cancel: CancellationToken) -> Result<()> {
    blocking(move || {
        let output = BufWriter::with_capacity(CHUNK_BYTES, Chunks(chunks.clone(), cancel));
        if let Err(error) = changes.write(output) {
            // Without a receiver, the transfer has failed anyway.
            let _ = chunks.blocking_send(Err(error));
        }
        Ok(())
    })
    .await
}

/// Sends what is written to an asynchronous reader.
struct Chunks(Sender, CancellationToken);

impl Write for Chunks {
    fn write(&mut self, chunk: &[u8]) -> io::Result<usize> {
        if self.1.is_cancelled() {
            return Err(io::Error::other(CANCELLED));
        }
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(chunk)));
        sent.map(|()| chunk.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn mount_view(view: &View, target: &Path, is_writable: bool) -> Result<()> {
    let (directory, data) = mount_data(&view.options);
    let flags = match view.kind.as_str() {
        "bind" => MsFlags::MS_BIND,
        _ if is_writable => MsFlags::empty(),
        _ => MsFlags::MS_RDONLY,
    };
    let target = std::path::absolute(target)?;
    // Only a new thread may have its own working directory.
    let mounted = std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            unshare(CloneFlags::CLONE_FS)?;
            nix::unistd::chdir(&directory)?;
            mount(Some(&*view.source), &target, Some(&*view.kind), flags, Some(&*data))
        });
        thread.join()
    });
    Ok(mounted.map_err(|_| anyhow!("the thread panicked"))??)
}

/// The working directory and the options for mount(2). The kernel limits the options to one page, so the lower
/// directories are named relative to their common parent.
fn mount_data(options: &[String]) -> (PathBuf, String) {
    let mut directory = Path::new("/");
    let mut data = Vec::new();
    for option in
        options.iter().filter(|option| !["rw", "bind", "rbind"].contains(&option.as_str()))
    {
        let Some(lower) = option.strip_prefix("lowerdir=") else {
            data.push(option.clone());
            continue;
        };
        let layers = Vec::from_iter(lower.split(':').map(Path::new));
        let is_common = |parent: &&Path| layers.iter().all(|layer| layer.starts_with(parent));
        directory = layers[0].ancestors().skip(1).find(is_common).unwrap_or(directory);
        let relative = layers.iter().map(|layer| layer.strip_prefix(directory).unwrap_or(layer));
        let relative = Vec::from_iter(relative.map(Path::to_string_lossy));
        data.push(format!("lowerdir={}", relative.join(":")));
    }
    (directory.to_owned(), data.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lower_directories_are_relative() {
        let options =
            ["index=off", "upperdir=/s/13/fs", "lowerdir=/s/12/fs:/s/3/fs"].map(String::from);
        let expected = "index=off,upperdir=/s/13/fs,lowerdir=12/fs:3/fs";
        assert_eq!(mount_data(&options), ("/s".into(), expected.into()));
        assert_eq!(mount_data(&["rw".into(), "rbind".into()]), ("/".into(), String::new()));
    }
}
