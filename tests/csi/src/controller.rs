//! The controller plugin: creates, attaches, snapshots and expands volumes.

use crate::journal::handle_call;
use crate::node::{attachment, check_password, is_for_one_node, mode};
use crate::pool::{Attachment, Snapshot, Source, Volume};
use crate::{Driver, Entry, internal, required};
use prost_types::Timestamp;
use rkube_proto::csi;
use rkube_proto::csi::controller_server::Controller;
use rkube_proto::csi::controller_service_capability::{Rpc, Type, rpc::Type as Offer};
use rkube_proto::csi::volume_capability::{AccessType, access_mode::Mode};
use rkube_proto::csi::volume_content_source::{SnapshotSource, Type as SourceType, VolumeSource};
use std::collections::BTreeMap;
use std::time::SystemTime;
use tonic::{Request, Response, Status};

/// The size of a volume when none is requested.
const DEFAULT_SIZE: i64 = 1 << 30;

fn entry(call: &str, volume: &str) -> Entry {
    Entry { call: call.to_owned(), volume: volume.to_owned(), ..Entry::default() }
}

fn names(secrets: &BTreeMap<String, String>) -> Vec<String> {
    secrets.keys().cloned().collect()
}

/// The smallest size within a range.
fn size(range: Option<&csi::CapacityRange>, at_least: i64) -> Result<i64, Status> {
    let (required, limit) = range.map_or((0, 0), |range| (range.required_bytes, range.limit_bytes));
    let size = match required.max(at_least) {
        0 if limit > 0 => limit.min(DEFAULT_SIZE),
        0 => DEFAULT_SIZE,
        size => size,
    };
    if limit > 0 && size > limit {
        return Err(Status::out_of_range(format!("{size} bytes are more than {limit}")));
    }
    Ok(size)
}

/// The zone for a new volume: the first preferred one.
fn zone(requirement: Option<&csi::TopologyRequirement>, key: &str) -> Option<String> {
    let requirement = requirement?;
    let mut places = requirement.preferred.iter().chain(&requirement.requisite);
    places.find_map(|place| place.segments.get(key).cloned())
}

impl Driver {
    fn create(&self, request: &csi::CreateVolumeRequest) -> Result<csi::Volume, Status> {
        let name = required("name", &request.name)?;
        let capability = request.volume_capabilities.first();
        let access = capability.and_then(|capability| capability.access_type.as_ref());
        let access =
            access.ok_or_else(|| Status::invalid_argument("volume_capabilities are missing"))?;
        let _lock = self.pool.lock()?;
        let source = match request.volume_content_source.as_ref().and_then(|s| s.r#type.as_ref()) {
            Some(SourceType::Snapshot(SnapshotSource { snapshot_id })) => {
                let of = self.pool.snapshot(snapshot_id)?;
                Some((Source::Snapshot(of.id), of.size))
            }
            Some(SourceType::Volume(VolumeSource { volume_id })) => {
                let of = self.pool.volume(volume_id)?;
                Some((Source::Volume(of.id), of.capacity))
            }
            None => None,
        };
        let (source, at_least) = source.map_or((None, 0), |(source, size)| (Some(source), size));
        let wanted = Volume {
            id: format!("vol-{name}"),
            name: name.to_owned(),
            capacity: size(request.capacity_range.as_ref(), at_least)?,
            is_block: matches!(access, AccessType::Block(_)),
            zone: zone(request.accessibility_requirements.as_ref(), &self.options.zone_key()),
            source,
            password: request.secrets.get("password").cloned().unwrap_or_default(),
            ..Volume::default()
        };
        let volume = match self.pool.volume(&wanted.id) {
            Ok(there) if there.capacity == wanted.capacity && there.source == wanted.source => {
                there
            }
            Ok(_) => return Err(Status::already_exists(format!("{name} is another volume"))),
            Err(status) if status.code() == tonic::Code::NotFound => {
                self.pool.add(&wanted)?;
                wanted
            }
            Err(status) => return Err(status),
        };
        let segments = volume.zone.map(|zone| BTreeMap::from([(self.options.zone_key(), zone)]));
        Ok(csi::Volume {
            capacity_bytes: volume.capacity,
            volume_id: volume.id,
            volume_context: request.parameters.clone(),
            content_source: request.volume_content_source.clone(),
            accessible_topology: segments
                .into_iter()
                .map(|segments| csi::Topology { segments })
                .collect(),
        })
    }

    fn delete(&self, request: &csi::DeleteVolumeRequest) -> Result<(), Status> {
        let id = required("volume_id", &request.volume_id)?;
        let _lock = self.pool.lock()?;
        if let Ok(volume) = self.pool.volume(id) {
            check_password(&volume, &request.secrets)?;
            if !volume.attached.is_empty() || !volume.staged.is_empty() {
                return Err(Status::failed_precondition(format!("{id} is in use")));
            }
        }
        self.pool.remove("volumes", id)
    }

    fn attach(
        &self,
        request: &csi::ControllerPublishVolumeRequest,
    ) -> Result<BTreeMap<String, String>, Status> {
        let node = required("node_id", &request.node_id)?;
        let known = self.pool.node(node)?;
        let on_node = self.pool.volumes().map_err(internal)?;
        let on_node = on_node.iter().filter(|volume| volume.attached.contains_key(node));
        let others = on_node.filter(|volume| volume.id != request.volume_id).count();
        let mode = mode(request.volume_capability.as_ref());
        if mode == Mode::Unknown {
            return Err(Status::invalid_argument("volume_capability is missing"));
        }
        self.pool.change(&request.volume_id, |volume| {
            check_password(volume, &request.secrets)?;
            if volume.zone.is_some() && volume.zone != known.zone {
                let why = format!("{} can't be reached from {node}", volume.id);
                return Err(Status::failed_precondition(why));
            }
            if is_for_one_node(mode) && volume.attached.keys().any(|other| other != node) {
                let why = format!("{} is attached to another node", volume.id);
                return Err(Status::failed_precondition(why));
            }
            if known.max_volumes > 0 && i64::try_from(others).unwrap_or(0) >= known.max_volumes {
                return Err(Status::resource_exhausted(format!("{node} takes no more volumes")));
            }
            let attachment =
                Attachment { mode: mode.as_str_name().to_owned(), readonly: request.readonly };
            match volume.attached.get(node) {
                Some(there) if *there != attachment => {
                    let why = format!("{} is attached in another way", volume.id);
                    return Err(Status::already_exists(why));
                }
                _ => volume.attached.insert(node.to_owned(), attachment),
            };
            Ok(())
        })?;
        Ok(attachment(&request.volume_id, node))
    }

    fn detach(&self, request: &csi::ControllerUnpublishVolumeRequest) -> Result<(), Status> {
        let detached = self.pool.change(&request.volume_id, |volume| {
            // A forced detach also unstages the volume, whatever the node's state.
            if request.node_id.is_empty() {
                volume.attached.clear();
                volume.staged.clear();
            } else {
                volume.attached.remove(&request.node_id);
                volume.staged.remove(&request.node_id);
            }
            Ok(())
        });
        match detached {
            Err(status) if status.code() == tonic::Code::NotFound => Ok(()),
            other => other,
        }
    }

    fn grow(&self, request: &csi::ControllerExpandVolumeRequest) -> Result<i64, Status> {
        let volume = self.pool.change(&request.volume_id, |volume| {
            check_password(volume, &request.secrets)?;
            volume.capacity = size(request.capacity_range.as_ref(), volume.capacity)?;
            Ok(volume.clone())
        })?;
        if volume.is_block {
            self.pool.resize_image(&volume).map_err(internal)?;
        }
        Ok(volume.capacity)
    }

    fn copy(&self, request: &csi::CreateSnapshotRequest) -> Result<csi::Snapshot, Status> {
        let name = required("name", &request.name)?;
        let _lock = self.pool.lock()?;
        let volume = self.pool.volume(&request.source_volume_id)?;
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let wanted = Snapshot {
            id: format!("snap-{name}"),
            name: name.to_owned(),
            volume: volume.id,
            size: volume.capacity,
            created: i64::try_from(now.as_secs()).unwrap_or(i64::MAX),
        };
        let snapshot = match self.pool.snapshot(&wanted.id) {
            Ok(there) if there.volume == wanted.volume => there,
            Ok(_) => return Err(Status::already_exists(format!("{name} is another's snapshot"))),
            Err(status) if status.code() == tonic::Code::NotFound => {
                self.pool.add_snapshot(&wanted)?;
                wanted
            }
            Err(status) => return Err(status),
        };
        Ok(csi::Snapshot {
            size_bytes: snapshot.size,
            snapshot_id: snapshot.id,
            source_volume_id: snapshot.volume,
            creation_time: Some(Timestamp { seconds: snapshot.created, nanos: 0 }),
            ready_to_use: true,
        })
    }
}

#[tonic::async_trait]
impl Controller for Driver {
    async fn create_volume(
        &self,
        request: Request<csi::CreateVolumeRequest>,
    ) -> Result<Response<csi::CreateVolumeResponse>, Status> {
        let request = request.into_inner();
        let entry = Entry {
            context: request.parameters.clone(),
            mode: mode(request.volume_capabilities.first()).as_str_name().to_owned(),
            secrets: names(&request.secrets),
            ..entry("CreateVolume", &format!("vol-{}", request.name))
        };
        let work = || self.create(&request).map(|v| csi::CreateVolumeResponse { volume: Some(v) });
        handle_call(&self.pool, entry, work).await
    }

    async fn delete_volume(
        &self,
        request: Request<csi::DeleteVolumeRequest>,
    ) -> Result<Response<csi::DeleteVolumeResponse>, Status> {
        let request = request.into_inner();
        let entry =
            Entry { secrets: names(&request.secrets), ..entry("DeleteVolume", &request.volume_id) };
        let work = || self.delete(&request).map(|()| csi::DeleteVolumeResponse {});
        handle_call(&self.pool, entry, work).await
    }

    async fn controller_publish_volume(
        &self,
        request: Request<csi::ControllerPublishVolumeRequest>,
    ) -> Result<Response<csi::ControllerPublishVolumeResponse>, Status> {
        let request = request.into_inner();
        let entry = Entry {
            node: request.node_id.clone(),
            context: request.volume_context.clone(),
            mode: mode(request.volume_capability.as_ref()).as_str_name().to_owned(),
            readonly: request.readonly,
            secrets: names(&request.secrets),
            ..entry("ControllerPublishVolume", &request.volume_id)
        };
        let work = || {
            let publish_context = self.attach(&request)?;
            Ok(csi::ControllerPublishVolumeResponse { publish_context })
        };
        handle_call(&self.pool, entry, work).await
    }

    async fn controller_unpublish_volume(
        &self,
        request: Request<csi::ControllerUnpublishVolumeRequest>,
    ) -> Result<Response<csi::ControllerUnpublishVolumeResponse>, Status> {
        let request = request.into_inner();
        let entry = Entry {
            node: request.node_id.clone(),
            secrets: names(&request.secrets),
            ..entry("ControllerUnpublishVolume", &request.volume_id)
        };
        let work = || self.detach(&request).map(|()| csi::ControllerUnpublishVolumeResponse {});
        handle_call(&self.pool, entry, work).await
    }

    async fn controller_get_capabilities(
        &self,
        _: Request<csi::ControllerGetCapabilitiesRequest>,
    ) -> Result<Response<csi::ControllerGetCapabilitiesResponse>, Status> {
        let mut offers = vec![
            Offer::CreateDeleteVolume,
            Offer::CreateDeleteSnapshot,
            Offer::CloneVolume,
            Offer::ExpandVolume,
        ];
        if self.options.attach {
            offers.extend([Offer::PublishUnpublishVolume, Offer::PublishReadonly]);
        }
        let one = |offer: Offer| csi::ControllerServiceCapability {
            r#type: Some(Type::Rpc(Rpc { r#type: offer.into() })),
        };
        let capabilities = offers.into_iter().map(one).collect();
        Ok(Response::new(csi::ControllerGetCapabilitiesResponse { capabilities }))
    }

    async fn controller_expand_volume(
        &self,
        request: Request<csi::ControllerExpandVolumeRequest>,
    ) -> Result<Response<csi::ControllerExpandVolumeResponse>, Status> {
        let request = request.into_inner();
        let entry = Entry {
            secrets: names(&request.secrets),
            ..entry("ControllerExpandVolume", &request.volume_id)
        };
        let work = || {
            let capacity_bytes = self.grow(&request)?;
            Ok(csi::ControllerExpandVolumeResponse {
                capacity_bytes,
                node_expansion_required: true,
            })
        };
        handle_call(&self.pool, entry, work).await
    }

    async fn create_snapshot(
        &self,
        request: Request<csi::CreateSnapshotRequest>,
    ) -> Result<Response<csi::CreateSnapshotResponse>, Status> {
        let request = request.into_inner();
        let entry = Entry {
            context: request.parameters.clone(),
            secrets: names(&request.secrets),
            ..entry("CreateSnapshot", &format!("snap-{}", request.name))
        };
        let work =
            || self.copy(&request).map(|s| csi::CreateSnapshotResponse { snapshot: Some(s) });
        handle_call(&self.pool, entry, work).await
    }

    async fn delete_snapshot(
        &self,
        request: Request<csi::DeleteSnapshotRequest>,
    ) -> Result<Response<csi::DeleteSnapshotResponse>, Status> {
        let request = request.into_inner();
        let entry = Entry {
            secrets: names(&request.secrets),
            ..entry("DeleteSnapshot", &request.snapshot_id)
        };
        let work = || {
            required("snapshot_id", &request.snapshot_id)?;
            let _lock = self.pool.lock()?;
            self.pool.remove("snapshots", &request.snapshot_id)?;
            Ok(csi::DeleteSnapshotResponse {})
        };
        handle_call(&self.pool, entry, work).await
    }
}
