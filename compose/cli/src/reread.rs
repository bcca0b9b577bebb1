//! Before `start` and `restart`, sends the current content of the files that Docker would mount from this machine.

use super::objects::{self, SUPPORTING_KINDS};
use super::project::{self, Checked, Deployed, invalid};
use super::rollout::Planned;
use super::rollout::decide::{Step, reference, references};
use super::session::label;
use rkube_api::object::name;
use rkube_cli::error::Result;
use rkube_compose_loader::Disk;
use rkube_compose_planner::{Binds, labels};
use serde_json::Value;
use std::collections::BTreeSet;

/// Updates the file secrets, file configs and uploads of the services that the steps start.
pub async fn reread(deployed: &Deployed<'_>, steps: &[Step]) -> Result<()> {
    let session = &deployed.session;
    let workloads = steps.iter().map(|step| step.workload.value());
    let used = references(workloads);
    if deployed.project.is_none() || used.is_empty() {
        return Ok(());
    }
    let mut existing = session.list_metadata(&SUPPORTING_KINDS).await?;
    existing.retain(|object| used.contains(&reference(object)));
    let is_upload = |claim: &&Value| label(claim, labels::VOLUME) == Some(labels::UPLOAD);
    let uploaded = BTreeSet::from_iter(existing.iter().filter(is_upload).map(name));
    let services = Vec::from_iter(steps.iter().flat_map(|step| step.starts.iter().cloned()));
    let mut planned = match plan(deployed, services, !uploaded.is_empty()) {
        Ok(Some(planned)) => planned,
        Ok(None) => return Ok(()),
        Err(error) => {
            let warning = "secrets, configs and uploads keep their earlier content";
            session.ctx.io.warn(&format!("{warning}: {}", error.unprefixed()));
            return Ok(());
        }
    };
    let is_file = |object: &Value| {
        (object["kind"] == "Secret" || object["kind"] == "ConfigMap") && object["immutable"] != true
    };
    planned.supporting.retain(is_file);
    let count = planned.supporting.len() + planned.uploads.len();
    planned.supporting.retain(|object| used.contains(&reference(object)));
    planned.uploads.retain(|upload| uploaded.contains(upload.claim.as_str()));
    if planned.supporting.len() + planned.uploads.len() < count {
        let warning = "some files keep their earlier content, because their containers must be recreated; run `up`";
        session.ctx.io.warn(warning);
    }
    objects::apply(session, &objects::changed(&planned.supporting, &existing)?, &[]).await?;
    planned.upload(session).await
}

/// Plans those of the services that the file defines. `None` if they have no such files.
fn plan(
    deployed: &Deployed<'_>,
    mut services: Vec<String>,
    has_uploads: bool,
) -> Result<Option<Planned>> {
    let Some(known) = &deployed.project else { return Ok(None) };
    services.retain(|name| project::is_defined(known, name));
    let options = project::options(deployed.session.flags, &services)?;
    let project = rkube_compose_loader::load(&options, &Disk).map_err(invalid)?;
    let has_files = |name| {
        ["secrets", "configs"].iter().any(|key| !project.model["services"][name][key].is_null())
    };
    if !has_uploads && !services.iter().any(has_files) {
        return Ok(None);
    }
    let checked = Checked::new(project, &services).map_err(invalid)?;
    let mut inputs = checked.inputs(&checked.select(&services, false))?;
    if has_uploads {
        inputs.binds = Binds::Upload { content_hashes: Default::default() };
    }
    Planned::new(&deployed.session, &checked, &inputs, None).map(Some)
}
