//! Delays a pod until the pod that it replaces has stopped writing to their volumes.
//!
//! A controller replaces a deleted pod while its processes still run. Two database servers on one directory lose
//! committed writes, and PID files do not protect them, because each has its own PID namespace.
//!
//! Pods are peers if they have the same namespace and first container name, and can write to the same volume. Each has
//! the empty directory `<pod dir>/writes/<hash of those three>`, which outlives the Pod object and the agent.
//!
//! # Guarantees
//!
//! - A pod that has no marker yet waits for as long as it has running peers and all of them are terminating. A
//!   terminating peer with a ready sandbox counts as running, because it may be starting a container.
//! - A failure to read the markers, the runtime's lists or the claim fails the pod's preparation. It never counts as the
//!   absence of a peer.
//! - The markers are created after the wait and before the volumes are prepared. So a pod that has passed the wait does
//!   not wait again, not even after a restart of the agent.
//!
//! # Assumptions
//!
//! - The peers are on this node. A writer on another machine is not detected.
//! - A replacement keeps the name of the first container.
//! - Concurrent writers are intended if a running peer is not terminating, or if the claim is `ReadWriteMany`. The pod
//!   then does not wait.

use super::actions::Job;
use super::markers;
use crate::pod::spec::containers::specs;
use crate::pod::spec::labels::{POD_NAME, POD_UID};
use crate::pod::spec::mounted;
use crate::pod::state::may_run;
use crate::pod::status::already_terminal;
use crate::poll_delays::PollDelays;
use anyhow::{Context as _, Result};
use k8s_openapi::api::core::v1::{Pod, Volume};
use kube::ResourceExt;
use rkube_runtime::EventType;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

const DIRECTORY: &str = "writes";

impl Job {
    /// Waits until no volume has a predecessor, and marks the pod as a writer.
    pub(crate) async fn wait_for_predecessors(&self) -> Result<()> {
        let dir = self.context.config.pod_dir(&self.uid());
        let mut missing = Vec::new();
        for volume in mounted::volumes(&self.pod) {
            if let Some(marker) = marker(&self.pod, volume)
                && !dir.join(&marker).exists()
            {
                missing.push((volume, marker));
            }
        }
        for (volume, marker) in &missing {
            self.wait_for_volume(volume, marker).await.with_context(|| {
                format!("failed to find the other pods that use volume {:?}", volume.name)
            })?;
        }
        for path in missing.iter().map(|(_, marker)| dir.join(marker)) {
            fs::create_dir_all(&path)
                .with_context(|| format!("failed to create {}", path.display()))?;
        }
        Ok(())
    }

    async fn wait_for_volume(&self, volume: &Volume, marker: &Path) -> Result<()> {
        let Some(name) = self.predecessor(marker).await? else { return Ok(()) };
        if self.allows_many_writers(volume).await? {
            return Ok(());
        }
        let message = format!(
            "Waiting for the terminating pod {name} to stop using volume {:?}",
            volume.name
        );
        let recorder = &self.context.recorder;
        recorder.pod(&self.pod, None, EventType::Normal, "WaitingForPredecessor", message);
        let mut delays = PollDelays::default();
        while self.predecessor(marker).await?.is_some() {
            delays.next().await;
        }
        Ok(())
    }

    /// The name of a running peer, if all running peers are terminating. Otherwise replicas share the volume by design.
    async fn predecessor(&self, marker: &Path) -> Result<Option<String>> {
        let peers = markers::holders(&self.context.config.pods_dir(), marker)?;
        if !peers.iter().any(|uid| self.is_terminating(uid)) {
            return Ok(None);
        }
        let mut running = self.running_pods().await?;
        running.retain(|uid, _| peers.contains(uid));
        let are_terminating = running.keys().all(|uid| self.is_terminating(uid));
        if !are_terminating {
            return Ok(None);
        }
        Ok(running.into_values().next())
    }

    /// The names, by UID, of the pods with a running container, and of terminating pods that may be starting one.
    async fn running_pods(&self) -> Result<BTreeMap<String, String>> {
        let sandboxes = self.context.runtime.list_sandboxes().await?;
        let containers = self.context.runtime.list_containers().await?;
        let ready = sandboxes
            .into_iter()
            .filter(|s| s.ready && self.is_terminating(&s.uid))
            .map(|s| s.labels);
        let labels = ready.chain(containers.into_iter().filter(may_run).map(|c| c.labels));
        Ok(labels.filter_map(|mut map| map.remove(POD_UID).zip(map.remove(POD_NAME))).collect())
    }

    fn is_terminating(&self, uid: &str) -> bool {
        match self.context.known.get(uid) {
            // An evicted pod is Failed before its containers have exited.
            Some(pod) => pod.metadata.deletion_timestamp.is_some() || already_terminal(&pod),
            None => !self.context.known.has(uid),
        }
    }

    async fn allows_many_writers(&self, volume: &Volume) -> Result<bool> {
        let Some(source) = &volume.persistent_volume_claim else { return Ok(false) };
        let namespace = self.pod.namespace().unwrap_or_default();
        let claim = self.context.objects.claim(&namespace, &source.claim_name).await?;
        let modes = claim.spec.and_then(|spec| spec.access_modes).unwrap_or_default();
        Ok(modes.iter().any(|mode| mode == "ReadWriteMany"))
    }
}

/// The marker of a writable claim or Compose bind mount, relative to the pod's directory.
fn marker(pod: &Pod, volume: &Volume) -> Option<PathBuf> {
    let source = match (&volume.persistent_volume_claim, &volume.host_path) {
        (Some(claim), _) if claim.read_only != Some(true) => &claim.claim_name,
        (_, Some(host)) if !rkube_api::extensions::kept::controls(&pod.metadata).is_empty() => {
            &host.path
        }
        _ => return None,
    };
    let is_writable = specs(pod).any(|(container, _)| {
        let mut mounts = container.volume_mounts.iter().flatten();
        mounts.any(|mount| mount.name == volume.name && mount.read_only != Some(true))
            || container.volume_devices.iter().flatten().any(|device| device.name == volume.name)
    });
    let namespace = pod.namespace()?;
    let first = &pod.spec.as_ref()?.containers.first()?.name;
    let digest = Sha256::digest(format!("{namespace}/{first}/{source}"));
    is_writable.then(|| Path::new(DIRECTORY).join(rkube_api::hex(&digest[..16])))
}
