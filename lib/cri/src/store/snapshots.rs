//! Creates snapshots, and turns them into layers.

use super::{STREAM_TIMEOUT, Store, call, optional};
use crate::oci::{self, Descriptor};
use crate::{Code, CriError, Result, View};
use rkube_proto::containerd::diff::{self, diff_client::DiffClient};
use rkube_proto::containerd::snapshots::{self as wire, snapshots_client::SnapshotsClient};

impl Store {
    /// Creates a writable snapshot on a committed one, or an empty one. Returns its mount.
    pub async fn prepare_snapshot(
        &self,
        snapshotter: &str,
        key: &str,
        parent: Option<&str>,
    ) -> Result<View> {
        let request = self.unary(wire::PrepareSnapshotRequest {
            snapshotter: snapshotter.to_owned(),
            key: key.to_owned(),
            parent: parent.unwrap_or_default().to_owned(),
            ..Default::default()
        });
        let response =
            call("Prepare", key, SnapshotsClient::new(self.channel()).prepare(request)).await?;
        crate::views::one(response.into_inner().mounts).ok_or_else(|| {
            let message = format!("the snapshotter {snapshotter} needs more than one mount");
            CriError::new("Prepare", key, Code::Other, message)
        })
    }

    /// Turns the writable snapshot `key` into the read-only snapshot `name`.
    pub async fn commit_snapshot(&self, snapshotter: &str, key: &str, name: &str) -> Result<()> {
        let request = self.unary(wire::CommitSnapshotRequest {
            snapshotter: snapshotter.to_owned(),
            name: name.to_owned(),
            key: key.to_owned(),
        });
        call("Commit", name, SnapshotsClient::new(self.channel()).commit(request)).await.map(drop)
    }

    /// Removes a snapshot if it exists.
    pub async fn remove_snapshot(&self, snapshotter: &str, key: &str) -> Result<()> {
        let snapshotter = snapshotter.to_owned();
        let mut client = SnapshotsClient::new(self.channel());
        let request = self.unary(wire::RemoveSnapshotRequest { snapshotter, key: key.to_owned() });
        optional(call("Remove", key, client.remove(request)).await).map(drop)
    }

    /// The disk usage of a snapshot in bytes, without that of its parents.
    pub async fn snapshot_size(&self, snapshotter: &str, key: &str) -> Result<u64> {
        let snapshotter = snapshotter.to_owned();
        let mut client = SnapshotsClient::new(self.channel());
        let request = self.unary(wire::UsageRequest { snapshotter, key: key.to_owned() });
        Ok(call("Usage", key, client.usage(request)).await?.into_inner().size as u64)
    }

    /// Stores the difference between two snapshots as an uncompressed layer. containerd walks both trees in full.
    pub async fn compare_snapshots(&self, lower: View, upper: View) -> Result<Descriptor> {
        let mounts =
            |View { kind, source, options }| vec![diff::Mount { r#type: kind, source, options }];
        let message = diff::DiffRequest {
            left: mounts(lower),
            right: mounts(upper),
            media_type: oci::LAYER.to_owned(),
        };
        let response =
            DiffClient::new(self.channel()).diff(self.request(message, STREAM_TIMEOUT)).await;
        let response = response.map_err(|status| CriError::from_status("Diff", "", &status))?;
        let layer = response.into_inner().diff.unwrap_or_default();
        Ok(Descriptor::new(oci::LAYER, layer.digest, layer.size as u64))
    }
}
