//! `docker to-compose`. The file describes the project that the containers already belong to, so `up` finds their
//! workloads and claims under the names that it plans.

use super::containers::Containers;
use super::definition::empty_document;
use super::host::{Host, PROJECT};
use super::known::Known;
use super::lookup::index;
use super::translate::Directories;
use crate::commands::config::project_yaml;
use crate::session::label;
use crate::state::pod_of;
use crate::volume_names;
use rkube_api::object::{claims_of, name, namespace};
use rkube_api::terminal::printable;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::labels;
use rkube_why::remedy::command;
use serde_json::Value;

/// The profile of the containers that do not run. `up` must not repeat their commands unasked.
const STOPPED_PROFILE: &str = "stopped";

pub async fn export(host: &Host) -> Result<()> {
    let containers = Containers::current(host).await?;
    let session = &containers.deployed.session;
    let io = &host.ctx.io;
    let (temporary, lasting): (Vec<&Known>, Vec<&Known>) = containers
        .known
        .iter()
        .filter(|known| known.definition.is_some())
        .partition(|known| known.is_temporary());
    if lasting.is_empty() {
        return Err(Error::msg("there is no container of `docker run` without --rm"));
    }
    for known in temporary {
        io.warn(&format!("{} is omitted, because it runs with --rm", known.name));
    }
    for workload in index(host, &[]).await? {
        if workload.project() == PROJECT && namespace(workload.value()) != host.namespace() {
            io.warn(&format!(
                "{} is omitted, because it runs in the namespace of its volume or its network",
                printable(&workload.owner().name)
            ));
        }
    }
    let mut document = empty_document();
    for known in &lasting {
        let Some(definition) = &known.definition else { continue };
        let fragment =
            definition.compose.clone().with_environment(session, &known.workload).await?;
        let profile = if containers.is_active(known)? { None } else { Some(STOPPED_PROFILE) };
        fragment.add_to(&mut document, &known.name, profile);
    }

    // The project's own namespace needs no flag.
    let namespace = if session.namespace == PROJECT { "" } else { &session.namespace };
    let mut advice = Vec::new();
    if has_uploads(&lasting, &volume_names::claims_of(session).await?) {
        let home = Directories::current()?.home.to_string_lossy().into_owned();
        let up =
            command(namespace, "compose -f compose.yaml --project-directory {} up -d", &[&home]);
        advice.push(format!("Take over the containers with: {up}"));
        advice.push(
            "With another project directory, their bind mounts would start on other data.".into(),
        );
    } else {
        advice.push(format!(
            "Take over the containers with: {}",
            command(namespace, "compose up -d", &[])
        ));
    }
    advice.push(
        "A container that `up` recreates keeps only its volumes; `up --dry-run` shows which."
            .into(),
    );
    advice.push("Keep the project's name. The values of `environment` may be passwords.".into());
    advice.iter().for_each(|line| io.line(format!("# {line}")));
    io.print_raw(project_yaml(&document).replace('$', "$$"));
    Ok(())
}

fn has_uploads(containers: &[&Known], claims: &[Value]) -> bool {
    let mut used = containers.iter().flat_map(|known| claims_of(pod_of(known.workload.value())));
    used.any(|used| {
        claims.iter().any(|claim| {
            name(claim) == used && label(claim, labels::VOLUME) == Some(labels::UPLOAD)
        })
    })
}
