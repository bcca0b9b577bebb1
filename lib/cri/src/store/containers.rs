//! containerd's records of containers. A record may change until the container starts.

use super::{Store, call};
use crate::Result;
use rkube_proto::containerd::containers::{self as wire, containers_client::ContainersClient};

/// The record of a container or a sandbox.
#[derive(Clone, Debug, PartialEq)]
pub struct ContainerRecord {
    pub id: String,
    pub image: String,
    /// The snapshot that becomes the root file system.
    pub snapshot_key: String,
    /// The OCI runtime specification, as JSON.
    pub spec: prost_types::Any,
}

impl Store {
    pub async fn container(&self, id: &str) -> Result<ContainerRecord> {
        let request = self.unary(wire::GetContainerRequest { id: id.to_owned() });
        let response =
            call("GetContainer", id, ContainersClient::new(self.channel()).get(request)).await?;
        let wire::Container { id, image, snapshot_key, spec, .. } =
            response.into_inner().container.unwrap_or_default();
        Ok(ContainerRecord { id, image, snapshot_key, spec: spec.unwrap_or_default() })
    }

    /// Replaces the snapshot key and the specification of a container.
    pub async fn update_container(&self, record: ContainerRecord) -> Result<()> {
        let ContainerRecord { id, snapshot_key, spec, .. } = record;
        let container = wire::Container {
            id: id.clone(),
            snapshot_key,
            spec: Some(spec),
            ..Default::default()
        };
        let paths = vec!["snapshotkey".to_owned(), "spec".to_owned()];
        let request = self.unary(wire::UpdateContainerRequest {
            container: Some(container),
            update_mask: Some(prost_types::FieldMask { paths }),
        });
        call("UpdateContainer", &id, ContainersClient::new(self.channel()).update(request))
            .await
            .map(drop)
    }
}
