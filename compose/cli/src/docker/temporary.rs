//! Lets the cluster remove a container of `run --rm`, with its ports, variables and anonymous volumes.

use crate::commands::down::anonymous_volumes;
use crate::objects::SUPPORTING_KINDS;
use crate::session::{Session, label};
use crate::state::OwnedWorkload;
use crate::tracker::Tracker;
use futures::future::try_join_all;
use rkube_api::extensions::temporary::TEMPORARY;
use rkube_api::object::{name, uid};
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::{labels, tolerate_full_disk};
use serde_json::{Value, json};

/// Marks a planned Job and its pods as temporary.
pub fn mark(job: &mut OwnedWorkload) {
    job.object["metadata"]["annotations"][TEMPORARY] = "true".into();
    job.object["spec"]["template"]["metadata"]["annotations"][TEMPORARY] = "true".into();
    tolerate_full_disk(&mut job.object["spec"]["template"]["spec"]);
}

/// Makes a Job that was just created the owner of the objects that only it uses.
pub async fn adopt_objects(
    session: &Session<'_>,
    tracker: &Tracker,
    job: &OwnedWorkload,
) -> Result<()> {
    let (id, services) = tracker.read(|snapshot| {
        let id = snapshot.workload(job.name()).map(|live| uid(live.value()).to_owned());
        (id, Vec::from_iter(snapshot.services().cloned()))
    })?;
    let id = id.ok_or_else(|| Error::msg("the container was removed before its start"))?;
    let supporting = session.list_metadata(&SUPPORTING_KINDS).await?;
    let is_its = |object: &&Value| {
        object["kind"] != "PersistentVolumeClaim"
            && label(object, labels::SERVICE) == Some(job.name())
    };
    let mut objects = anonymous_volumes(&supporting, std::slice::from_ref(job));
    objects.extend(supporting.iter().chain(&services).filter(is_its));
    let owner = json!({
        "apiVersion": "batch/v1", "kind": "Job", "name": name(job.value()), "uid": id,
        "blockOwnerDeletion": true,
    });
    let patch = json!({"metadata": {"ownerReferences": [owner]}});
    try_join_all(objects.into_iter().map(|object| session.patch(object, patch.clone())))
        .await
        .map(drop)
}
