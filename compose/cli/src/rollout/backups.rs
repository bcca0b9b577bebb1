//! What `up` does about the backups of a project's data.

use super::decide::counterpart;
use crate::ports::Forwarded;
use crate::session::{Session, label};
use crate::state::pod_of;
use rkube_api::kinds;
use rkube_api::object::{find_annotation, name};
use rkube_api::release::{self, Machine, Release};
use rkube_cli::error::Result;
use rkube_compose_planner::{Binds, labels};
use rkube_wire::volumes::{COMMAND, MODE, SECRET, unclaimed_data};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Whether the sources of writable bind mounts get claims. They do on the one node of an installed cluster that has the
/// client's files. An older agent would back up empty volumes in their place, so `why` reports the paths until its upgrade.
pub async fn links_binds(session: &Session<'_>, binds: &Binds) -> Result<bool> {
    let Binds::Nodes(nodes) = binds else { return Ok(false) };
    let [node] = &nodes[..] else { return Ok(false) };
    let path = kinds::NODE.path("", node);
    let (forwarded, node) = tokio::try_join!(Forwarded::read(session), session.http.get(&path))?;
    let agent = release::require(Release::V0_4, "backing up bind mounts", [Machine::from(&node)]);
    Ok(!forwarded.is_of_trial() && agent.is_ok())
}

/// Whether [`update_settings`] changes a claim.
pub fn has_other_settings(old: &Value, new: &Value) -> bool {
    let differs = |key: &&str| find_annotation(new, key) != find_annotation(old, key);
    label(new, labels::VOLUME) == Some(labels::NAMED) && [MODE, COMMAND].iter().any(differs)
}

/// Gives the claims of named volumes the settings in their labels. Existing claims are not otherwise updated.
pub async fn update_settings(
    session: &Session<'_>,
    planned: &[Value],
    existing: &[Value],
) -> Result<()> {
    for new in planned {
        if label(new, labels::VOLUME) != Some(labels::NAMED) {
            continue;
        }
        let Some(old) = counterpart(existing, new) else { continue };
        for key in [MODE, COMMAND] {
            let value = find_annotation(new, key);
            if value != find_annotation(old, key) {
                session.patch(old, json!({"metadata": {"annotations": {key: value}}})).await?;
                let value = value.map_or("unset".into(), |value| format!("{value:?}"));
                let volume = name(new);
                session
                    .ctx
                    .io
                    .note(format!("Volume {volume}: {key} is now {value}, as in its labels"));
            }
        }
    }
    Ok(())
}

/// Names the data that the cluster's backups omit, if the user can see that the cluster backs up volumes.
pub async fn report_uncovered(session: &Session<'_>, workloads: impl Iterator<Item = &Value>) {
    let paths =
        BTreeSet::from_iter(workloads.flat_map(|workload| unclaimed_data(pod_of(workload))));
    if paths.is_empty() {
        return;
    }
    let (namespace, name) = SECRET;
    let secret = format!("/api/v1/namespaces/{namespace}/secrets/{name}");
    let metadata = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";
    let has_backups = session.http.get_as(&secret, metadata).await.is_ok();
    if has_backups {
        session.ctx.io.note(format!(
            "Warning: backups do not include {}. Use named volumes.",
            Vec::from_iter(paths).join(", ")
        ));
    }
}
