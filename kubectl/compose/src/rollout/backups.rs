//! What `up` does about the backups of a project's data.

use super::decide::reference;
use crate::session::{Session, annotation, label};
use rkube_api::object::name;
use rkube_compose_planner::labels;
use rkube_kubectl_core::error::Result;
use rkube_wire::volumes::{COMMAND, MODE, SECRET, unclaimed_data};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Gives the claims of named volumes the settings in their labels. Existing claims are not otherwise updated.
pub async fn update_settings(
    session: &Session<'_>,
    planned: &[Value],
    existing: &[Value],
) -> Result<()> {
    for new in planned.iter().filter(|object| label(object, labels::VOLUME) == Some(labels::NAMED))
    {
        let Some(old) = existing.iter().find(|old| reference(old) == reference(new)) else {
            continue;
        };
        for key in [MODE, COMMAND] {
            let value = annotation(new, key);
            if value != annotation(old, key) {
                session.patch(old, json!({"metadata": {"annotations": {key: value}}})).await?;
                let value = value.map_or("unset".into(), |value| format!("{value:?}"));
                session
                    .ctx
                    .io
                    .note(format!("Volume {}: {key} is now {value}, as in its labels", name(new)));
            }
        }
    }
    Ok(())
}

/// Names the data that the cluster's backups omit, if the user can see that the cluster backs up volumes.
pub async fn report_uncovered(session: &Session<'_>, workloads: impl Iterator<Item = &Value>) {
    let paths = BTreeSet::from_iter(
        workloads.flat_map(|workload| unclaimed_data(&workload["spec"]["template"]["spec"])),
    );
    let secret = format!("/api/v1/namespaces/{}/secrets/{}", SECRET.0, SECRET.1);
    let metadata = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";
    if !paths.is_empty() && session.http.get_as(&secret, metadata).await.is_ok() {
        session.ctx.io.note(format!(
            "Warning: backups do not include {}. Use named volumes, or RKUBE_COMPOSE_BINDS=upload for bind mounts.",
            Vec::from_iter(paths).join(", ")
        ));
    }
}
