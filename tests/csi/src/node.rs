//! The node plugin: stages and publishes volumes.

use crate::journal::handle_call;
use crate::pool::Volume;
use crate::{Driver, Entry, internal, mounts, required};
use nix::mount::MsFlags;
use rkube_proto::csi::node_server::Node;
use rkube_proto::csi::node_service_capability::{Rpc, Type, rpc::Type as Offer};
use rkube_proto::csi::volume_capability::{AccessType, access_mode::Mode};
use rkube_proto::csi::{self, VolumeCapability};
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use tonic::{Request, Response, Status};

/// The volume context key that marks an inline ephemeral volume.
const EPHEMERAL: &str = "csi.storage.k8s.io/ephemeral";

pub(crate) fn mode(capability: Option<&VolumeCapability>) -> Mode {
    capability.and_then(|c| c.access_mode).map_or(Mode::Unknown, |mode| mode.mode())
}

/// Whether the access mode limits a volume to a single node.
pub(crate) fn is_for_one_node(mode: Mode) -> bool {
    matches!(
        mode,
        Mode::SingleNodeWriter
            | Mode::SingleNodeReaderOnly
            | Mode::SingleNodeSingleWriter
            | Mode::SingleNodeMultiWriter
    )
}

fn mount_of(capability: Option<&VolumeCapability>) -> csi::volume_capability::MountVolume {
    match capability.and_then(|c| c.access_type.clone()) {
        Some(AccessType::Mount(mount)) => mount,
        _ => csi::volume_capability::MountVolume::default(),
    }
}

pub(crate) fn check_password(
    volume: &Volume,
    secrets: &BTreeMap<String, String>,
) -> Result<(), Status> {
    if secrets.get("password").map_or("", String::as_str) != volume.password {
        return Err(Status::unauthenticated("the secret `password` is not the volume's"));
    }
    Ok(())
}

/// The publish context of a volume's attachment to a node.
pub(crate) fn attachment(volume: &str, node: &str) -> BTreeMap<String, String> {
    BTreeMap::from([("attachment".to_owned(), format!("{volume} on {node}"))])
}

impl Driver {
    fn entry(&self, call: &str, volume: &str, path: &str) -> Entry {
        let text = str::to_owned;
        Entry {
            node: self.options.node_id(),
            call: text(call),
            volume: text(volume),
            path: text(path),
            ..Entry::default()
        }
    }

    /// Rejects a volume that is not attached to this node.
    fn check_attached(
        &self,
        volume: &Volume,
        context: &BTreeMap<String, String>,
    ) -> Result<(), Status> {
        let node = &self.options.node_id();
        if !self.options.attach {
            return Ok(());
        }
        if !volume.attached.contains_key(node) {
            let why = format!("{} is not attached to {node}", volume.id);
            return Err(Status::failed_precondition(why));
        }
        if *context != attachment(&volume.id, node) {
            return Err(Status::invalid_argument("the publish context is another attachment's"));
        }
        Ok(())
    }

    fn stage(&self, request: &csi::NodeStageVolumeRequest) -> Result<(), Status> {
        let path = Path::new(required("staging_target_path", &request.staging_target_path)?);
        let capability = request.volume_capability.as_ref();
        let mode = mode(capability);
        let mount = mount_of(capability);
        let flags = mounts::flags(&mount.mount_flags).map_err(Status::invalid_argument)?;
        let node = &self.options.node_id();
        // Record the intent before mounting.
        let volume = self.pool.change(&request.volume_id, |volume| {
            check_capability(volume, capability)?;
            check_password(volume, &request.secrets)?;
            self.check_attached(volume, &request.publish_context)?;
            if is_for_one_node(mode) && volume.staged.keys().any(|other| other != node) {
                let why = format!("{} is staged on another node", volume.id);
                return Err(Status::failed_precondition(why));
            }
            volume.staged.entry(node.clone()).or_default();
            if volume.usable == 0 {
                volume.usable = volume.capacity;
            }
            Ok(volume.clone())
        })?;
        if volume.is_block {
            return mounts::attach(&self.pool.image(&volume.id)).map(drop).map_err(internal);
        }
        let files = self.pool.files(&volume.id);
        if let Ok(group) = mount.volume_mount_group.parse() {
            give_to_group(&files, group).map_err(internal)?;
        }
        mounts::bind(&files, path, flags).map_err(internal)
    }

    fn unstage(&self, request: &csi::NodeUnstageVolumeRequest) -> Result<(), Status> {
        let path = Path::new(required("staging_target_path", &request.staging_target_path)?);
        let node = &self.options.node_id();
        mounts::unmount(path).map_err(internal)?;
        let left = self.pool.change(&request.volume_id, |volume| {
            if volume.staged.get(node).is_some_and(|targets| !targets.is_empty()) {
                let why = format!("{} is still published on {node}", volume.id);
                return Err(Status::failed_precondition(why));
            }
            volume.staged.remove(node);
            Ok(volume.clone())
        });
        match left {
            Ok(volume) if volume.is_block && volume.staged.is_empty() => {
                mounts::detach(&self.pool.image(&volume.id)).map_err(internal)
            }
            // A deleted volume is not staged anywhere.
            Err(status) if status.code() == tonic::Code::NotFound => Ok(()),
            other => other.map(drop),
        }
    }

    fn publish(&self, request: &csi::NodePublishVolumeRequest) -> Result<(), Status> {
        let target = Path::new(required("target_path", &request.target_path)?);
        let capability = request.volume_capability.as_ref();
        let mut flags =
            mounts::flags(&mount_of(capability).mount_flags).map_err(Status::invalid_argument)?;
        flags.set(MsFlags::MS_RDONLY, request.readonly || flags.contains(MsFlags::MS_RDONLY));
        if request.volume_context.get(EPHEMERAL).is_some_and(|value| value == "true") {
            let files = self.pool.inline(required("volume_id", &request.volume_id)?);
            fs::create_dir_all(&files).map_err(internal)?;
            return mounts::bind(&files, target, flags).map_err(internal);
        }
        let staging = Path::new(required("staging_target_path", &request.staging_target_path)?);
        let node = &self.options.node_id();
        let volume = self.pool.change(&request.volume_id, |volume| {
            check_capability(volume, capability)?;
            self.check_attached(volume, &request.publish_context)?;
            let Some(targets) = volume.staged.get_mut(node) else {
                let why = format!("{} is not staged on {node}", volume.id);
                return Err(Status::failed_precondition(why));
            };
            if mode(capability) == Mode::SingleNodeSingleWriter
                && targets.iter().any(|other| *other != request.target_path)
            {
                let why = format!("{} is published for another pod", volume.id);
                return Err(Status::failed_precondition(why));
            }
            targets.insert(request.target_path.clone());
            Ok(volume.clone())
        })?;
        let from = if volume.is_block {
            let device = mounts::device(&self.pool.image(&volume.id)).map_err(internal)?;
            device.ok_or_else(|| Status::failed_precondition("the volume's device is not there"))?
        } else if mounts::is_mounted(staging).map_err(internal)? {
            staging.to_owned()
        } else {
            let why = format!("nothing is staged at {}", staging.display());
            return Err(Status::failed_precondition(why));
        };
        mounts::bind(&from, target, flags).map_err(internal)
    }

    fn unpublish(&self, request: &csi::NodeUnpublishVolumeRequest) -> Result<(), Status> {
        let target = Path::new(required("target_path", &request.target_path)?);
        let id = required("volume_id", &request.volume_id)?;
        mounts::unmount(target).map_err(internal)?;
        let removed =
            if target.is_dir() { fs::remove_dir(target) } else { fs::remove_file(target) };
        unless_gone(removed).map_err(internal)?;
        unless_gone(fs::remove_dir_all(self.pool.inline(id))).map_err(internal)?;
        let recorded = self.pool.change(id, |volume| {
            if let Some(targets) = volume.staged.get_mut(&self.options.node_id()) {
                targets.remove(&request.target_path);
            }
            Ok(())
        });
        match recorded {
            Err(status) if status.code() == tonic::Code::NotFound => Ok(()),
            other => other,
        }
    }

    fn stats(
        &self,
        request: &csi::NodeGetVolumeStatsRequest,
    ) -> Result<csi::NodeGetVolumeStatsResponse, Status> {
        let path = Path::new(required("volume_path", &request.volume_path)?);
        if !mounts::is_mounted(path).map_err(internal)? {
            return Err(Status::not_found(format!("nothing is published at {}", path.display())));
        }
        let usage = |unit: csi::volume_usage::Unit, total: i64, used: i64| csi::VolumeUsage {
            available: if total == 0 { 0 } else { (total - used).max(0) },
            total,
            used,
            unit: unit.into(),
        };
        let bytes = csi::volume_usage::Unit::Bytes;
        let volume = match self.pool.volume(&request.volume_id) {
            // An inline volume has no record and no size.
            Err(_) if self.pool.inline(&request.volume_id).is_dir() => Volume::default(),
            found => found?,
        };
        let usage = if volume.is_block {
            vec![usage(bytes, volume.usable, 0)]
        } else {
            let (used, files) = measure(path).map_err(internal)?;
            vec![
                usage(bytes, volume.usable, used),
                usage(csi::volume_usage::Unit::Inodes, 0, files),
            ]
        };
        let condition =
            csi::VolumeCondition { abnormal: !volume.trouble.is_empty(), message: volume.trouble };
        Ok(csi::NodeGetVolumeStatsResponse { usage, volume_condition: Some(condition) })
    }

    fn expand(
        &self,
        request: &csi::NodeExpandVolumeRequest,
    ) -> Result<csi::NodeExpandVolumeResponse, Status> {
        required("volume_path", &request.volume_path)?;
        let volume = self.pool.change(&request.volume_id, |volume| {
            if !volume.staged.contains_key(&self.options.node_id()) {
                let why = format!("{} is not staged on {}", volume.id, self.options.node_id());
                return Err(Status::failed_precondition(why));
            }
            let wanted = request.capacity_range.as_ref().map_or(0, |range| range.required_bytes);
            if wanted > volume.capacity {
                let why = format!("{} has {} bytes alone", volume.id, volume.capacity);
                return Err(Status::out_of_range(why));
            }
            volume.usable = volume.capacity;
            Ok(volume.clone())
        })?;
        if volume.is_block {
            mounts::grow(&self.pool.image(&volume.id)).map_err(internal)?;
        }
        Ok(csi::NodeExpandVolumeResponse { capacity_bytes: volume.usable })
    }
}

fn check_capability(volume: &Volume, capability: Option<&VolumeCapability>) -> Result<(), Status> {
    let access = capability.and_then(|c| c.access_type.as_ref());
    let access = access.ok_or_else(|| Status::invalid_argument("volume_capability is missing"))?;
    if matches!(access, AccessType::Block(_)) != volume.is_block {
        let is = if volume.is_block { "a device" } else { "a directory" };
        return Err(Status::invalid_argument(format!("{} is {is}", volume.id)));
    }
    Ok(())
}

fn unless_gone(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|e| if e.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(e) })
}

/// Sets a directory's group and its setgid bit, so that new files inherit the group.
fn give_to_group(dir: &Path, group: u32) -> io::Result<()> {
    std::os::unix::fs::chown(dir, None, Some(group))?;
    fs::set_permissions(dir, fs::Permissions::from_mode(0o2775))
}

/// Counts the bytes and files below a directory.
fn measure(dir: &Path) -> io::Result<(i64, i64)> {
    let mut sum = (0, 1);
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        let (bytes, files) = if metadata.is_dir() {
            measure(&entry.path())?
        } else {
            (i64::try_from(metadata.blocks() * 512).unwrap_or(i64::MAX), 1)
        };
        sum = (sum.0 + bytes, sum.1 + files);
    }
    Ok(sum)
}

#[tonic::async_trait]
impl Node for Driver {
    async fn node_stage_volume(
        &self,
        request: Request<csi::NodeStageVolumeRequest>,
    ) -> Result<Response<csi::NodeStageVolumeResponse>, Status> {
        let request = request.into_inner();
        let capability = request.volume_capability.as_ref();
        let entry = Entry {
            context: request.volume_context.clone(),
            mode: mode(capability).as_str_name().to_owned(),
            mount_flags: mount_of(capability).mount_flags,
            secrets: request.secrets.keys().cloned().collect(),
            ..self.entry("NodeStageVolume", &request.volume_id, &request.staging_target_path)
        };
        let work = || self.stage(&request).map(|()| csi::NodeStageVolumeResponse {});
        handle_call(&self.pool, entry, work).await
    }

    async fn node_unstage_volume(
        &self,
        request: Request<csi::NodeUnstageVolumeRequest>,
    ) -> Result<Response<csi::NodeUnstageVolumeResponse>, Status> {
        let request = request.into_inner();
        let entry =
            self.entry("NodeUnstageVolume", &request.volume_id, &request.staging_target_path);
        let work = || self.unstage(&request).map(|()| csi::NodeUnstageVolumeResponse {});
        handle_call(&self.pool, entry, work).await
    }

    async fn node_publish_volume(
        &self,
        request: Request<csi::NodePublishVolumeRequest>,
    ) -> Result<Response<csi::NodePublishVolumeResponse>, Status> {
        let request = request.into_inner();
        let capability = request.volume_capability.as_ref();
        let entry = Entry {
            context: request.volume_context.clone(),
            mode: mode(capability).as_str_name().to_owned(),
            mount_flags: mount_of(capability).mount_flags,
            readonly: request.readonly,
            secrets: request.secrets.keys().cloned().collect(),
            ..self.entry("NodePublishVolume", &request.volume_id, &request.target_path)
        };
        let work = || self.publish(&request).map(|()| csi::NodePublishVolumeResponse {});
        handle_call(&self.pool, entry, work).await
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<csi::NodeUnpublishVolumeRequest>,
    ) -> Result<Response<csi::NodeUnpublishVolumeResponse>, Status> {
        let request = request.into_inner();
        let entry = self.entry("NodeUnpublishVolume", &request.volume_id, &request.target_path);
        let work = || self.unpublish(&request).map(|()| csi::NodeUnpublishVolumeResponse {});
        handle_call(&self.pool, entry, work).await
    }

    async fn node_get_volume_stats(
        &self,
        request: Request<csi::NodeGetVolumeStatsRequest>,
    ) -> Result<Response<csi::NodeGetVolumeStatsResponse>, Status> {
        let request = request.into_inner();
        let entry = self.entry("NodeGetVolumeStats", &request.volume_id, &request.volume_path);
        handle_call(&self.pool, entry, || self.stats(&request)).await
    }

    async fn node_expand_volume(
        &self,
        request: Request<csi::NodeExpandVolumeRequest>,
    ) -> Result<Response<csi::NodeExpandVolumeResponse>, Status> {
        let request = request.into_inner();
        let entry = Entry {
            secrets: request.secrets.keys().cloned().collect(),
            ..self.entry("NodeExpandVolume", &request.volume_id, &request.volume_path)
        };
        handle_call(&self.pool, entry, || self.expand(&request)).await
    }

    async fn node_get_capabilities(
        &self,
        _: Request<csi::NodeGetCapabilitiesRequest>,
    ) -> Result<Response<csi::NodeGetCapabilitiesResponse>, Status> {
        let mut offers =
            vec![Offer::StageUnstageVolume, Offer::ExpandVolume, Offer::SingleNodeMultiWriter];
        if !self.options.no_stats {
            offers.extend([Offer::GetVolumeStats, Offer::VolumeCondition]);
        }
        if self.options.mount_group {
            offers.push(Offer::VolumeMountGroup);
        }
        let one = |offer: Offer| csi::NodeServiceCapability {
            r#type: Some(Type::Rpc(Rpc { r#type: offer.into() })),
        };
        let capabilities = offers.into_iter().map(one).collect();
        Ok(Response::new(csi::NodeGetCapabilitiesResponse { capabilities }))
    }

    async fn node_get_info(
        &self,
        _: Request<csi::NodeGetInfoRequest>,
    ) -> Result<Response<csi::NodeGetInfoResponse>, Status> {
        let segments = self.options.topology();
        Ok(Response::new(csi::NodeGetInfoResponse {
            node_id: self.options.node_id(),
            max_volumes_per_node: self.options.max_volumes,
            accessible_topology: (!segments.is_empty()).then_some(csi::Topology { segments }),
        }))
    }
}
