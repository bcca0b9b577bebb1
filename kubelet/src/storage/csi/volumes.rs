//! Stages, publishes, unpublishes and unstages CSI volumes.

use super::api_objects::StringMap;
use super::driver::text;
use super::record::{Publication, VolumeCheckpoint};
use super::volume::{FsGroupHandler, Volume};
use super::{Csi, send_if_changed};
use crate::host::mounts::kind_of;
use anyhow::{Context as _, Result, anyhow};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use rkube_proto::csi::{NodePublishVolumeRequest, NodeStageVolumeRequest};
use rkube_runtime::EventType;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The delay between attempts to unstage a volume; doubles each time, up to the maximum.
const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// Upstream's pod sync period. Where the node may watch claims, an expansion is noticed earlier.
const REFRESH_INTERVAL_SECONDS: i64 = 60;

/// A volume that a pod requests.
pub struct PublishRequest<'a> {
    pub pod: &'a Pod,
    /// The volume's name in the pod's spec.
    pub name: &'a str,
    pub volume: Volume,
    /// The volume's claim, if it has one.
    pub claim: Option<&'a PersistentVolumeClaim>,
    /// The pod's `fsGroup`.
    pub group: Option<u32>,
}

/// A volume that is published to a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Published {
    /// A directory, or the device file of a block volume.
    pub path: PathBuf,
    /// The kubelet must still apply the pod's `fsGroup`.
    pub takes_group: bool,
}

impl Csi {
    /// Stages a volume if needed and publishes it to a pod. Idempotent.
    ///
    /// # Errors
    /// A prerequisite is missing, or the driver returns an error.
    pub async fn publish(&self, wanted: &PublishRequest<'_>) -> Result<Published> {
        let volume = &wanted.volume;
        let driver = self.wait_for_driver(&volume.driver).await?;
        let driver_spec = self.driver_spec(&volume.driver).await?;
        volume.check(&driver_spec)?;
        let attaches = !volume.is_inline && driver_spec.attach_required != Some(false);
        let context =
            if attaches { self.await_attachment(wanted).await? } else { StringMap::new() };

        let id = volume.id();
        let uid = wanted.pod.uid().unwrap_or_default();
        let target = self.root.target(volume, &uid);
        let is_staged = driver.capabilities.stage && !volume.is_inline;
        let staging = is_staged.then(|| self.root.staging(volume));
        let group_by = volume.fs_group_handler(&driver.capabilities, &driver_spec);
        let group = if group_by == FsGroupHandler::Driver { wanted.group } else { None };
        let capability = volume.capability(&driver.capabilities, group);

        let _guard = self.locks.acquire(&id).await;
        let was_mounted = self.records.lock().get(&id).is_some_and(|r| r.paths().next().is_some());
        let is_already_staged = self.staged.lock().contains(&id);
        let must_stage = if is_already_staged { None } else { staging.as_deref() };
        let secrets = match must_stage {
            Some(_) => self.secret(volume.stage_secret.as_ref()).await?,
            None => StringMap::new(),
        };
        self.checkpoint(volume, |record| {
            // An earlier attempt may have waited for an attachment before the CSIDriver existed.
            record.is_attached &= attaches || was_mounted;
            record.staged = record.staged.take().or_else(|| staging.clone());
            let place = Publication { volume: wanted.name.to_owned(), path: target.clone() };
            record.published.insert(uid.clone(), Some(place));
        })?;
        if let Some(staging) = must_stage {
            create_dir(staging)?;
            let request = NodeStageVolumeRequest {
                volume_id: volume.handle.clone(),
                publish_context: context.clone(),
                staging_target_path: text(staging),
                volume_capability: Some(capability.clone()),
                secrets,
                volume_context: volume.attributes.clone(),
            };
            if let Err(error) = driver.stage(request).await {
                // There is nothing to undo, and the driver may reject calls that try to. That would
                // keep the pod from being deleted and the volume from being detached.
                if error.is_final() && !was_mounted && self.root.remove(staging).is_ok() {
                    self.checkpoint(volume, |record| {
                        record.staged = None;
                        record.published.insert(uid, None);
                    })?;
                }
                return Err(error.into());
            }
            self.staged.lock().insert(id);
        }
        create_dir(target.parent().unwrap_or(&target))?;
        let mut request = NodePublishVolumeRequest {
            volume_id: volume.handle.clone(),
            publish_context: context,
            staging_target_path: staging.as_deref().map(text).unwrap_or_default(),
            target_path: text(&target),
            volume_capability: Some(capability),
            readonly: volume.read_only,
            secrets: self.secret(volume.publish_secret.as_ref()).await?,
            volume_context: volume.context(wanted.pod, &driver_spec),
        };
        match driver_spec.service_account_token_in_secrets {
            Some(true) => request.secrets.extend(self.tokens(wanted.pod, &driver_spec).await?),
            _ => request.volume_context.extend(self.tokens(wanted.pod, &driver_spec).await?),
        }
        driver.publish(request).await?;
        if !volume.is_inline && !volume.is_block {
            check_mounted(&target)?;
        }
        self.expand_if_needed(&driver, wanted, &target, staging.as_deref()).await;
        Ok(Published { path: target, takes_group: group_by == FsGroupHandler::Kubelet })
    }

    /// Reports a volume as in use on this node and waits until it is attached.
    async fn await_attachment(&self, wanted: &PublishRequest<'_>) -> Result<StringMap> {
        let volume = &wanted.volume;
        let uid = wanted.pod.uid().unwrap_or_default();
        let guard = self.locks.acquire(&volume.id()).await;
        self.checkpoint(volume, |record| {
            record.is_attached = true;
            record.published.entry(uid).or_default();
        })?;
        drop(guard);
        self.attached(&volume.driver, &volume.handle).await
    }

    /// Publishes a pod's volume again if the driver sets `requiresRepublish` or the volume was expanded.
    ///
    /// # Errors
    /// Those of [`Csi::publish`]. The pod keeps the volume as it was.
    pub async fn refresh(&self, wanted: &PublishRequest<'_>) -> Result<()> {
        if self.needs_expansion(wanted).is_some()
            || self.driver_spec(&wanted.volume.driver).await?.requires_republish == Some(true)
        {
            self.publish(wanted).await?;
        }
        self.check(wanted).await;
        Ok(())
    }

    /// Records an event if the driver reports an abnormal volume condition.
    async fn check(&self, wanted: &PublishRequest<'_>) {
        let id = wanted.volume.id();
        let uid = wanted.pod.uid().unwrap_or_default();
        let usage = self.usage_of(&id, &uid).await;
        if let Some(trouble) = usage.and_then(|(_, usage)| usage.abnormal.flatten()) {
            let message = format!("Volume {}: {trouble}", wanted.name);
            let reason = "VolumeConditionAbnormal";
            self.recorder.pod(wanted.pod, None, EventType::Warning, reason, message);
        }
    }

    /// The interval, in seconds, at which a pod's CSI volumes are refreshed; `None` if it has none.
    pub fn refresh_seconds(&self, uid: &str) -> Option<i64> {
        (!self.records.lock().of_pod(uid).is_empty()).then_some(REFRESH_INTERVAL_SECONDS)
    }

    /// Unpublishes a pod's volumes.
    ///
    /// # Errors
    /// A driver failed; nothing in the pod's directory may be removed yet.
    pub async fn release(&self, uid: &str) -> Result<()> {
        let ids = self.records.lock().of_pod(uid);
        let mut outcome = Ok(());
        for id in &ids {
            outcome = outcome.and(self.unpublish(id, uid).await);
        }
        if !ids.is_empty() {
            self.released.notify_one();
        }
        outcome
    }

    async fn unpublish(&self, id: &str, uid: &str) -> Result<()> {
        let _guard = self.locks.acquire(id).await;
        let record = self.records.lock().get(id).cloned();
        let Some(mut record) = record else { return Ok(()) };
        if let Some(Publication { path, .. }) = record.published.remove(uid).flatten() {
            let failed =
                || format!("UnmountVolume.TearDown failed for volume {:?} ", record.handle);
            let driver = self.driver(&record.driver).with_context(failed)?;
            let unpublished = driver.unpublish(&record.handle, &path).await;
            unpublished.with_context(failed)?;
            self.root.remove(&path).with_context(failed)?;
        }
        self.put(id, record)
    }

    /// Unstages volumes that no pod uses any more. Runs until dropped.
    pub(super) async fn unstage_unused(self: Arc<Self>) {
        let mut drivers = self.drivers.subscribe();
        loop {
            let mut delay = INITIAL_RETRY_DELAY;
            while !self.unstage_all().await {
                drivers.mark_unchanged();
                tokio::select! {
                    () = tokio::time::sleep(delay) => delay = (delay * 2).min(MAX_RETRY_DELAY),
                    () = self.released.notified() => {}
                    _ = drivers.changed() => {}
                }
            }
            self.released.notified().await;
        }
    }

    /// Tries once to unstage each unused volume. Returns whether all succeeded.
    pub async fn unstage_all(&self) -> bool {
        let is_unused = |(_, record): &(&String, &VolumeCheckpoint)| record.published.is_empty();
        let unused: Vec<_> =
            self.records.lock().all().filter(is_unused).map(|(id, _)| id.clone()).collect();
        let mut is_done = true;
        for id in unused {
            if let Err(error) = self.unstage(&id).await {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "failed to unstage volume, will retry"
                );
                is_done = false;
            }
        }
        is_done
    }

    async fn unstage(&self, id: &str) -> Result<()> {
        let _guard = self.locks.acquire(id).await;
        let record = self.records.lock().get(id).cloned();
        let Some(record) = record.filter(|record| record.published.is_empty()) else {
            return Ok(());
        };
        let failed = || format!("UnmountDevice failed for volume {:?} ", record.handle);
        if let Some(staging) = &record.staged {
            let driver = self.driver(&record.driver).with_context(failed)?;
            self.staged.lock().remove(id);
            let unstaged = driver.unstage(&record.handle, staging).await;
            unstaged.with_context(failed)?;
            self.root.remove(staging).with_context(failed)?;
        }
        let mut records = self.records.lock();
        records.remove(id).with_context(failed)?;
        send_if_changed(&self.in_use, records.in_use());
        Ok(())
    }

    /// Updates and persists a volume's record, before the call to the driver that it describes.
    pub(super) fn checkpoint(
        &self,
        volume: &Volume,
        update: impl FnOnce(&mut VolumeCheckpoint),
    ) -> Result<()> {
        let id = volume.id();
        let known = self.records.lock().get(&id).cloned();
        let mut record =
            known.unwrap_or_else(|| VolumeCheckpoint::new(&volume.driver, &volume.handle));
        update(&mut record);
        self.put(&id, record)
    }

    fn put(&self, id: &str, record: VolumeCheckpoint) -> Result<()> {
        let mut records = self.records.lock();
        let put = records.put(id, record);
        put.with_context(|| {
            format!("failed to write CSI volume record in {}", self.state_dir.display())
        })?;
        send_if_changed(&self.in_use, records.in_use());
        Ok(())
    }
}

/// If the volume is mounted only in the driver's mount namespace, the pod must not get an empty directory in its place.
fn check_mounted(target: &Path) -> Result<()> {
    match kind_of(target)? {
        Some(_) => Ok(()),
        None => Err(anyhow!(
            "the CSI driver published the volume, but nothing is mounted at {} on the node; the driver's \
             pod must mount the kubelet directory with mountPropagation Bidirectional",
            target.display()
        )),
    }
}

fn create_dir(dir: &Path) -> Result<()> {
    fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))
}
