//! Leases, which protect blobs and snapshots from garbage collection.

use super::{Store, call, optional, time, unique_name};
use crate::containerd::MAX_MESSAGE_BYTES;
use crate::{Code, Map, Result};
use rkube_proto::containerd::leases::{self as wire, leases_client::LeasesClient};
use std::time::{Duration, SystemTime};

/// containerd ignores a lease after the time in this label.
const EXPIRY_LABEL: &str = "containerd.io/gc.expire";

/// A stored lease. Its labels cannot change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    pub id: String,
    pub labels: Map,
    pub created: SystemTime,
}

/// What a lease protects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resource {
    /// `content`, `ingests` or `snapshots/SNAPSHOTTER`.
    pub kind: String,
    pub id: String,
}

impl Resource {
    pub fn blob(digest: &str) -> Self {
        Self { kind: "content".to_owned(), id: digest.to_owned() }
    }

    pub fn snapshot(snapshotter: &str, key: &str) -> Self {
        Self { kind: format!("snapshots/{snapshotter}"), id: key.to_owned() }
    }

    fn in_lease(&self, lease: &str) -> wire::ResourceRequest {
        let resource = wire::Resource { id: self.id.clone(), r#type: self.kind.clone() };
        wire::ResourceRequest { id: lease.to_owned(), resource: Some(resource) }
    }
}

impl Store {
    /// Creates a lease unless it exists. An ID has at most 76 letters, digits and single `.`, `_` or `-` between them.
    pub async fn create_lease(&self, id: &str, labels: Map) -> Result<()> {
        let request = self.unary(wire::CreateRequest { id: id.to_owned(), labels });
        match call("CreateLease", id, LeasesClient::new(self.channel()).create(request)).await {
            Err(error) if error.code != Code::AlreadyExists => Err(error),
            _ => Ok(()),
        }
    }

    /// Creates a lease that expires, so that an interrupted operation leaves nothing behind. Returns its ID.
    pub async fn create_temporary_lease(&self, lifetime: Duration) -> Result<String> {
        let id = unique_name();
        let expiry = jiff::Timestamp::now() + lifetime;
        self.create_lease(&id, Map::from([(EXPIRY_LABEL.to_owned(), expiry.to_string())])).await?;
        Ok(id)
    }

    /// Deletes a lease if it exists. With `collect`, returns only after a garbage collection.
    pub async fn delete_lease(&self, id: &str, collect: bool) -> Result<()> {
        let request = self.unary(wire::DeleteRequest { id: id.to_owned(), sync: collect });
        let mut client = LeasesClient::new(self.channel());
        optional(call("DeleteLease", id, client.delete(request)).await).map(drop)
    }

    /// Lists the leases that match any of containerd's filters, such as `labels."KEY"`, or all leases.
    pub async fn leases(&self, filters: &[String]) -> Result<Vec<Lease>> {
        let request = self.unary(wire::ListRequest { filters: filters.to_vec() });
        let mut client =
            LeasesClient::new(self.channel()).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let leases = call("ListLeases", "", client.list(request)).await?.into_inner().leases;
        let convert =
            |l: wire::Lease| Lease { id: l.id, labels: l.labels, created: time(l.created_at) };
        Ok(leases.into_iter().map(convert).collect())
    }

    /// Adds a resource to a lease. containerd does not check that the resource exists.
    pub async fn add_to_lease(&self, id: &str, resource: &Resource) -> Result<()> {
        let request = self.unary(resource.in_lease(id));
        let mut client = LeasesClient::new(self.channel());
        call("AddResource", id, client.add_resource(request)).await.map(drop)
    }

    pub async fn remove_from_lease(&self, id: &str, resource: &Resource) -> Result<()> {
        let request = self.unary(resource.in_lease(id));
        let mut client = LeasesClient::new(self.channel());
        call("DeleteResource", id, client.delete_resource(request)).await.map(drop)
    }

    pub async fn lease_resources(&self, id: &str) -> Result<Vec<Resource>> {
        let request = self.unary(wire::ListResourcesRequest { id: id.to_owned() });
        let mut client = LeasesClient::new(self.channel());
        let found = call("ListResources", id, client.list_resources(request)).await?.into_inner();
        Ok(found.resources.into_iter().map(|r| Resource { kind: r.r#type, id: r.id }).collect())
    }
}
