//! Provides image files for image volumes from containerd's snapshots, because its CRI can mount images only from
//! version 2.1 on.

use crate::containerd::{
    CHANGE_TIMEOUT, Containerd, QUERY_TIMEOUT, configuration, ignore_not_found, in_namespace,
};
use crate::types::{Map, View};
use crate::{Code, CriError, Result, Runtime};
use rkube_proto::containerd::snapshots::{
    Mount, MountsRequest, PrepareSnapshotRequest, RemoveSnapshotRequest, ViewSnapshotRequest,
};
use serde_json::Value;

/// containerd's default snapshotter.
const DEFAULT_SNAPSHOTTER: &str = "overlayfs";
/// This label protects a snapshot from containerd's garbage collection.
const GC_ROOT_LABEL: &str = "containerd.io/gc.root";

pub(crate) enum Access {
    ReadOnly,
    Writable,
}

impl Containerd {
    /// Creates a snapshot of an image's files, or returns the existing one.
    pub(crate) async fn create_view(&self, image: &str, key: &str, access: Access) -> Result<View> {
        let parent = chain_id(&self.image_info(image).await?).ok_or_else(|| {
            let text = "the container runtime does not report the image's layers";
            CriError::new("ImageStatus", image, Code::Other, text)
        })?;
        let snapshotter = self.snapshotter().await?;
        let labels = Map::from([(GC_ROOT_LABEL.to_owned(), "true".to_owned())]);
        let mut snapshots = self.snapshots.clone();
        let created = match access {
            Access::ReadOnly => {
                let message = ViewSnapshotRequest { snapshotter, key: key.into(), parent, labels };
                snapshots.view(in_namespace(message, CHANGE_TIMEOUT)).await.map(drop)
            }
            Access::Writable => {
                let message =
                    PrepareSnapshotRequest { snapshotter, key: key.into(), parent, labels };
                snapshots.prepare(in_namespace(message, CHANGE_TIMEOUT)).await.map(drop)
            }
        };
        match created {
            Err(status) if status.code() != tonic::Code::AlreadyExists => {
                Err(failed("View", image, &status))
            }
            _ => self.mount_of(key).await,
        }
    }

    pub(crate) async fn mount_of(&self, key: &str) -> Result<View> {
        one(self.mounts(key).await?).ok_or_else(|| {
            let text = "the runtime's snapshotter needs more than one mount";
            CriError::new("Mounts", key, Code::Other, text)
        })
    }

    async fn mounts(&self, key: &str) -> Result<Vec<Mount>> {
        let message = MountsRequest { snapshotter: self.snapshotter().await?, key: key.to_owned() };
        let found = self.snapshots.clone().mounts(in_namespace(message, QUERY_TIMEOUT)).await;
        Ok(found.map_err(|status| failed("Mounts", key, &status))?.into_inner().mounts)
    }

    /// Removes the snapshot view with this key.
    pub(crate) async fn drop_view(&self, key: &str) -> Result<()> {
        let snapshotter = self.snapshotter().await?;
        let message = RemoveSnapshotRequest { snapshotter, key: key.to_owned() };
        let mut snapshots = self.snapshots.clone();
        let removed = snapshots.remove(in_namespace(message, CHANGE_TIMEOUT)).await;
        ignore_not_found(removed.map_err(|status| failed("Remove", key, &status)))
    }

    /// The upper directory of a container's overlay, or else its whole snapshot. The snapshot's key is the ID.
    pub(crate) async fn upper_dir(&self, id: &str) -> Result<Option<std::path::PathBuf>> {
        let mounts = self.mounts(id).await?;
        let mut options = mounts.iter().flat_map(|mount| &mount.options);
        let upper = options.find_map(|option| option.strip_prefix("upperdir="));
        let native =
            mounts.iter().filter(|m| m.source.contains("/io.containerd.snapshotter.v1.native/"));
        Ok(upper.or(native.map(|mount| mount.source.as_str()).next()).map(Into::into))
    }

    /// The snapshotter that the CRI uses.
    pub async fn snapshotter(&self) -> Result<String> {
        let config = configuration(&self.runtime_info().await?);
        let named = config["containerd"]["snapshotter"].as_str().filter(|name| !name.is_empty());
        if let Some(name) = named {
            return Ok(name.to_owned());
        }
        // containerd 2 omits it from the configuration, but names the directory of the images after it.
        let dir = self.image_fs().await?.map(|usage| usage.mountpoint).unwrap_or_default();
        let name = dir.rsplit_once("/io.containerd.snapshotter.v1.").map(|(_, name)| name);
        Ok(name.unwrap_or(DEFAULT_SNAPSHOTTER).to_owned())
    }
}

fn failed(operation: &'static str, subject: &str, status: &tonic::Status) -> CriError {
    CriError::from_status(operation, subject, status)
}

/// The chain ID of an image's layers, from the image's verbose status.
fn chain_id(info: &Map) -> Option<String> {
    let info: Value = serde_json::from_str(info.get("info")?).ok()?;
    info["chainID"].as_str().filter(|chain| !chain.is_empty()).map(str::to_owned)
}

pub(crate) fn one(mounts: Vec<Mount>) -> Option<View> {
    let [mount] = <[Mount; 1]>::try_from(mounts).ok()?;
    Some(View { kind: mount.r#type, source: mount.source, options: mount.options })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chain_id_is_read_from_the_image_info() {
        let info = |text: &str| Map::from([("info".to_owned(), text.to_owned())]);
        let chain = chain_id(&info(r#"{"chainID": "sha256:ab", "imageSpec": {}}"#));
        assert_eq!(chain.as_deref(), Some("sha256:ab"));
        for silent in [info("{}"), info(r#"{"chainID": ""}"#), Map::new()] {
            assert_eq!(chain_id(&silent), None);
        }
    }
}
