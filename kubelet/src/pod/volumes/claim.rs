//! Resolves a PersistentVolumeClaim to its bound volume, and that to its location on this node.

use super::disk::Disk;
use super::nfs::Export;
use super::source::Source;
use super::{Sources, in_background};
use crate::pods::objects::Objects;
use anyhow::{Context as _, Result, anyhow, bail, ensure};
use k8s_openapi::api::core::v1::{
    LocalVolumeSource, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec, Pod, Volume,
};
use kube::ResourceExt;
use rkube_api::claims;
use rkube_api::extensions::standby;
use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A pod may arrive before the node's role, and a failed mount is repeated only after a backoff.
const ROLE_TIMEOUT: Duration = Duration::from_secs(5);
const ROLE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A claim and the volume that it is bound to.
#[derive(Debug)]
pub struct Bound {
    pub claim: PersistentVolumeClaim,
    pub volume: PersistentVolume,
}

/// Finds the claim and the bound volume of a pod's volume; `None` if it does not use a claim.
///
/// # Errors
/// The claim or its volume is missing, or not ready for this pod.
pub async fn find(pod: &Pod, volume: &Volume, objects: &Objects) -> Result<Option<Bound>> {
    let Some(name) = claims::claim_name(&pod.metadata, volume) else { return Ok(None) };
    let namespace = pod.namespace().unwrap_or_default();
    let claim = objects.claim(&namespace, &name).await?;
    if volume.ephemeral.is_some() {
        let pod_name = format!("{namespace}/{}", pod.name_any());
        claims::check_owner(&claim, &pod_name, &pod.uid().unwrap_or_default())
            .map_err(anyhow::Error::msg)?;
    }
    // A terminating claim's protection finalizer may have been removed before this pod arrived. A running pod is what
    // keeps the finalizer in place.
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    if claim.metadata.deletion_timestamp.is_some() && phase != Some("Running") {
        bail!("PVC {name:?} is being deleted");
    }
    // A pod with a `nodeName` has not passed the scheduler's check.
    claims::check_is_restored(&claim).map_err(anyhow::Error::msg)?;
    let bound_to = bound_volume(&claim)?.to_owned();
    let volume = objects.volume(&bound_to).await?;
    let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    if !reference.is_some_and(|reference| claims::refers_to(reference, &claim)) {
        bail!("volume {bound_to} isn't bound to PVC {namespace}/{name}");
    }
    Ok(Some(Bound { claim, volume }))
}

/// The name of the volume that a claim is bound to.
fn bound_volume(claim: &PersistentVolumeClaim) -> Result<&str> {
    let phase = claim.status.as_ref().and_then(|status| status.phase.as_deref());
    match (phase, claims::volume_name(claim)) {
        (Some("Bound"), volume) if !volume.is_empty() => Ok(volume),
        _ => Err(anyhow!("PVC {:?} is not bound", claim.name_any())),
    }
}

impl Bound {
    /// The location of the volume's data on this node. A built-in volume is first linked to `linked_path`.
    ///
    /// # Errors
    /// The volume's type is unsupported, or its data is missing.
    pub async fn source(
        &self,
        sources: &Sources<'_>,
        linked_path: Option<PathBuf>,
    ) -> Result<Source> {
        let spec = self.volume.spec.as_ref().context("the volume has no spec")?;
        let name = self.volume.name_any();
        let is_block = spec.volume_mode.as_deref() == Some("Block");
        if claims::is_built_in(&self.volume) {
            let annotation = |key| rkube_api::object::typed::annotation(&self.volume.metadata, key);
            if !annotation(claims::SWITCHING).is_empty() {
                bail!("the data of volume {name} is being restored or moved");
            }
            // This node may still have an outdated copy.
            let node = annotation(claims::LOCAL_NODE);
            if !node.is_empty() && node != sources.place.node {
                bail!("volume {name} is not on this node, but on {node}");
            }
            let is_plain = !is_block && annotation(standby::ROLES).is_empty();
            ensure!(
                is_plain || linked_path.is_none(),
                "a block volume or one with a standby copy cannot stand for a path"
            );
            if is_block {
                return Ok(Source::LocalDevice(name));
            }
            if !annotation(standby::ROLES).is_empty() {
                await_role(sources, &name)
                    .await
                    .with_context(|| format!("cannot use volume {name}"))?;
            }
            let local_volumes = Arc::clone(sources.local);
            let open = move || match linked_path {
                Some(path) => local_volumes.link(&name, &path),
                None => local_volumes.open(&name),
            };
            return Ok(Source::Provisioned(in_background(open).await?));
        }
        if let Some(nfs) = spec.nfs.as_ref()
            && !is_block
        {
            let options = spec.mount_options.as_deref().unwrap_or_default();
            return Ok(Source::Export(Export::of(nfs, options)));
        }
        match (&spec.local, &spec.host_path) {
            (Some(local), _) => local_source(&name, local, spec),
            (None, Some(_)) if is_block => {
                Err(anyhow!("volume {name} is a hostPath, which can't be a block device"))
            }
            (None, Some(host)) => {
                let path = PathBuf::from(&host.path);
                super::host_path::prepare(&path, host.type_.as_deref().unwrap_or_default())?;
                // A hostPath keeps the ownership that the administrator gave it.
                Ok(Source::Files { path, takes_group: false })
            }
            (None, None) => Err(anyhow!("{} volumes are not supported", kind(spec))),
        }
    }
}

async fn await_role(sources: &Sources<'_>, volume: &str) -> Result<()> {
    let start = Instant::now();
    loop {
        match sources.replicas.check_mount(volume) {
            Err(_) if start.elapsed() < ROLE_TIMEOUT => {
                tokio::time::sleep(ROLE_POLL_INTERVAL).await
            }
            result => return result,
        }
    }
}

/// The source of a `local` volume: a directory or device that an administrator provides.
fn local_source(
    volume: &str,
    local: &LocalVolumeSource,
    spec: &PersistentVolumeSpec,
) -> Result<Source> {
    let path = PathBuf::from(&local.path);
    let found = fs::metadata(&path)
        .map_err(|_| anyhow!("path {path:?} of volume {volume} does not exist"))?;
    match (found.file_type().is_block_device(), spec.volume_mode.as_deref() == Some("Block")) {
        (true, true) => Ok(Source::Device(path)),
        (true, false) => Ok(Source::Disk(Disk::of(local, spec))),
        (false, false) => Ok(Source::Files { path, takes_group: true }),
        (false, true) => Err(anyhow!(
            "path {path:?} of volume {volume} is not a block device, which volumeMode Block requires"
        )),
    }
}

/// The name of the volume's source field.
fn kind(spec: &PersistentVolumeSpec) -> String {
    let fields = serde_json::to_value(spec).unwrap_or_default();
    let mut names = fields.as_object().into_iter().flat_map(|fields| fields.keys());
    names.find(|name| !claims::NO_SOURCES.contains(&name.as_str())).cloned().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;
    use serde_json::json;

    #[test]
    fn local_path_must_exist_and_match_the_volume_mode() {
        let of_node = |path: &str, mode: &str| {
            let spec = json!({"local": {"path": path}, "volumeMode": mode});
            let spec: PersistentVolumeSpec = serde_json::from_value(spec).unwrap();
            local_source("v", spec.local.as_ref().unwrap(), &spec)
        };
        let files = Source::Files { path: "/".into(), takes_group: true };
        assert_eq!(of_node("/", "Filesystem").unwrap(), files);
        assert_eq!(
            of_node("/no/such", "Filesystem").error_text(),
            "path \"/no/such\" of volume v does not exist"
        );
        let expected =
            "path \"/dev/null\" of volume v is not a block device, which volumeMode Block requires";
        assert_eq!(of_node("/dev/null", "Block").error_text(), expected);
        let nfs = json!({"accessModes": [], "nfs": {"server": "s", "path": "/"}});
        assert_eq!(kind(&serde_json::from_value(nfs).unwrap()), "nfs");
    }

    #[test]
    fn a_claim_is_used_once_it_is_bound() {
        let claim = |phase: &str, volume: &str| -> PersistentVolumeClaim {
            let claim = json!({"metadata": {"name": "c"}, "spec": {"volumeName": volume}, "status": {"phase": phase}});
            serde_json::from_value(claim).unwrap()
        };
        assert_eq!(bound_volume(&claim("Bound", "v")).unwrap(), "v");
        assert_eq!(bound_volume(&claim("Pending", "v")).error_text(), "PVC \"c\" is not bound");
    }
}
