//! What happens to the uploads of an attached run after its container has exited.
//!
//! # Guarantees
//!
//! - No local file is deleted, and none is overwritten that has changed since its upload.
//! - An upload is deleted only if the run has created it, its changes have arrived, and nothing else mounts it.

use super::uploader::{Uploader, node_time};
use crate::commands::down::delete_volumes;
use crate::rollout::Rollout;
use crate::rollout::decide::references;
use crate::session::Session;
use crate::state::Snapshot;
use crate::tracker::Tracker;
use futures::future::try_join_all;
use rkube_api::extensions::kept::Rest;
use rkube_api::kinds;
use rkube_api::object::{claims_of, is_finished, list, uid};
use rkube_cli::error::Result;
use rkube_compose_planner::Upload;
use serde_json::Value;
use std::collections::BTreeSet;

/// The uploads that a new container mounts.
#[derive(Default)]
pub struct RunUploads {
    uploads: Vec<Upload>,
    /// For each upload, the time on its node before the container started. A pod's status has only whole seconds.
    began: Vec<String>,
    /// The claims that did not exist before.
    created: BTreeSet<String>,
    /// The claims with no change of the container that the client lacks.
    settled: BTreeSet<String>,
}

impl RunUploads {
    pub fn of(rollout: &Rollout<'_>, workload: &Value) -> Self {
        let mounted = references([workload]);
        let mut uploads = rollout.work.planned.uploads.clone();
        uploads.retain(|upload| mounted.iter().any(|(_, name)| *name == upload.claim));
        let claims = uploads.iter().map(|upload| upload.claim.clone());
        let created = claims.filter(|claim| !rollout.had_claim(claim)).collect();
        RunUploads { uploads, created, ..RunUploads::default() }
    }

    /// Precedes the start of the container.
    pub async fn begin(&mut self, session: &Session<'_>) -> Result<()> {
        let time = |upload| node_time(session.ctx, &session.namespace, upload);
        self.began = try_join_all(self.uploads.iter().map(time)).await?;
        Ok(())
    }

    /// Copies back what the container of `pod` has written. It follows [`Self::begin`].
    pub async fn copy_back(
        &mut self,
        session: &Session<'_>,
        tracker: &Tracker,
        pod: &Value,
    ) -> Result<()> {
        for (upload, began) in self.uploads.iter().zip(&self.began) {
            if !may_write(pod, &upload.claim) {
                self.settled.insert(upload.claim.clone());
                continue;
            }
            if tracker.read(|snapshot| is_used_by_another(snapshot, pod, &upload.claim))? {
                session.ctx.io.warn(&format!(
                    "changes of {:?} are not copied back, because another container uses that upload",
                    upload.source
                ));
                continue;
            }
            let uploader = Uploader::open(session.ctx, &session.namespace, upload).await?;
            uploader.download_changes(session.ctx, began).await?;
            self.settled.insert(upload.claim.clone());
        }
        Ok(())
    }

    /// Follows the removal of the container.
    pub async fn delete(&self, session: &Session<'_>, tracker: &Tracker) -> Result<()> {
        let mut claims = Vec::new();
        for claim in self.created.intersection(&self.settled) {
            claims.extend(session.get(kinds::CLAIM, claim).await?);
        }
        delete_volumes(session, tracker, claims.iter().collect()).await.map(drop)
    }
}

fn may_write(pod: &Value, claim: &str) -> bool {
    let volumes = list(&pod["spec"]["volumes"]).iter();
    let mut volumes =
        volumes.filter(|volume| volume["persistentVolumeClaim"]["claimName"] == claim);
    volumes.any(|volume| {
        let containers = list(&pod["spec"]["containers"]).iter();
        let mut mounts = containers.flat_map(|container| list(&container["volumeMounts"]));
        mounts.any(|mount| mount["name"] == volume["name"] && mount["readOnly"] != true)
    })
}

fn is_used_by_another(snapshot: &Snapshot<'_>, own: &Value, claim: &str) -> bool {
    snapshot.pods.iter().any(|pod| {
        let is_active = !is_finished(pod) && Rest::of_pod(pod).is_none();
        is_active && uid(pod) != uid(own) && claims_of(pod).iter().any(|name| name == claim)
    })
}
