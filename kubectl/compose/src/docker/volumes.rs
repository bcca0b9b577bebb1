//! `docker volume`. A named volume is a claim that containers mount as an external volume of the project, so no command
//! of Compose deletes it. The commands also see the volumes of Compose projects in the same namespace.

use super::args::{CreateVolumeArgs, InspectArgs, RemoveArgs};
use super::containers::Containers;
use super::filters::{Filter, ListFlags, joined};
use super::host::{Host, PROJECT};
use super::output::{print_documents, remove_each};
use super::translate::pair;
use crate::binds;
use crate::commands::down::delete_claims;
use crate::names::check_name;
use crate::names::random_id;
use crate::objects::ensure_namespace;
use crate::session::{Session, label};
use crate::state::pod_of;
use crate::table::{Columns, DOCKER_LAYOUT};
use rkube_api::claims::{BACKUP_COMMAND, BACKUP_MODE, SELECTED_NODE};
use rkube_api::extensions::docker::VOLUME_GROUP;
use rkube_api::kinds;
use rkube_api::object::{claims_of, fields, find_annotation, is_terminating, name, text};
use rkube_compose_planner::{external_claim, labels, names};
use rkube_kubectl_core::error::{Error, Result, found};
use serde::Serialize;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

const COLUMNS: Columns = Columns {
    default_format: "table {{.Driver}}\t{{.Name}}",
    titles: &[("Name", "VOLUME NAME")],
    layout: DOCKER_LAYOUT,
};

/// The digits of the random name of a volume.
const RANDOM_NAME_DIGITS: usize = 32;

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Row {
    name: String,
    driver: &'static str,
    labels: String,
}

/// All claims of the namespace.
pub async fn claims(session: &Session<'_>) -> Result<Vec<Value>> {
    Ok(kinds::CLAIM.items(session.http.get(&kinds::CLAIM.collection(&session.namespace)).await?))
}

/// The name of the volume that a claim stands for. `None` for an upload, and for a claim of a manifest.
pub fn name_of(claim: &Value) -> Option<&str> {
    let given = find_annotation(claim, labels::NAME).unwrap_or(name(claim));
    match label(claim, labels::VOLUME) {
        Some(labels::NAMED) => Some(given),
        Some(labels::ANONYMOUS | labels::DANGLING) => Some(name(claim)),
        Some(_) => None,
        None => label(claim, VOLUME_GROUP).and(Some(given)),
    }
}

fn find<'a>(claims: &'a [Value], volume: &str) -> Option<&'a Value> {
    claims.iter().find(|claim| name_of(claim) == Some(volume))
}

fn no_such_volume(volume: &str) -> Error {
    Error::msg(format!("No such volume: {volume}"))
}

fn user_labels(claim: &Value) -> BTreeMap<String, String> {
    let is_of_rkube =
        |key: &str| key.split_once('/').is_some_and(|(domain, _)| domain.ends_with("rkube.dev"));
    let given = fields(&claim["metadata"]["labels"]).filter(|(key, _)| !is_of_rkube(key));
    given.map(|(key, value)| (key.clone(), text(value).to_owned())).collect()
}

/// Creates the missing ones among a container's external volumes, and sets the names of their claims.
pub async fn complete(session: &Session<'_>, volumes: &mut Map<String, Value>) -> Result<()> {
    for (volume, entry) in volumes.iter_mut().filter(|(_, entry)| entry["external"] == true) {
        entry["name"] = ensure(session, volume, &[]).await?.into();
    }
    Ok(())
}

/// Creates a volume unless it exists, and returns the name of its claim.
async fn ensure(session: &Session<'_>, volume: &str, user_labels: &[String]) -> Result<String> {
    // Names such as `a_b` and `a-b` have the same plain form, and must not share a claim.
    let mut candidates = [names::external(volume), names::hashed(volume)].into_iter();
    loop {
        match find(&claims(session).await?, volume) {
            Some(claim) if is_terminating(claim) => {
                return Err(Error::msg(format!(
                    "the volume {volume} is being deleted; try again when it is gone"
                )));
            }
            Some(claim) => return Ok(name(claim).to_owned()),
            None => {}
        }
        let taken = || {
            Error::msg(format!("failed to create the volume {volume}: other claims have its names"))
        };
        let claim = new_claim(volume, &candidates.next().ok_or_else(taken)?, user_labels);
        ensure_namespace(session).await?;
        binds::ensure_directory_class(session.ctx, &session.namespace).await?;
        match session.create(&claim).await {
            Err(error) if error.is_already_exists() => {}
            created => return Ok(name(&created?).to_owned()),
        }
    }
}

fn new_claim(volume: &str, claim_name: &str, user_labels: &[String]) -> Value {
    let mut claim = external_claim(PROJECT, claim_name);
    let metadata = &mut claim["metadata"];
    metadata["annotations"][labels::NAME] = volume.into();
    for (key, value) in user_labels.iter().map(|text| pair(text)) {
        let is_setting = [BACKUP_MODE, BACKUP_COMMAND].contains(&key);
        metadata[if is_setting { "annotations" } else { "labels" }][key] = value.into();
    }
    claim
}

pub async fn create(host: &Host, args: &CreateVolumeArgs) -> Result<()> {
    if !args.opt.is_empty() {
        return Err(Error::msg(
            "a volume cannot store options; give them to `run --mount type=volume,source=NAME,target=PATH,volume-opt=…`",
        ));
    }
    let random = || random_id()[..RANDOM_NAME_DIGITS].to_owned();
    let volume = args.name.clone().or(args.name_flag.clone()).unwrap_or_else(random);
    check_name("volume", &volume)?;
    ensure(&host.session().await?, &volume, &args.label).await?;
    host.ctx.io.line(volume);
    Ok(())
}

/// For each claim that is in use, a container or a pod of the namespace that uses it. Stopped containers count.
async fn users(containers: &Containers<'_>) -> Result<BTreeMap<String, String>> {
    let session = &containers.deployed.session;
    let pods =
        kinds::POD.items(session.http.get(&kinds::POD.collection(&session.namespace)).await?);
    let mut users = BTreeMap::new();
    for pod in &pods {
        users.extend(
            claims_of(pod).into_iter().map(|claim| (claim, format!("the pod {}", name(pod)))),
        );
    }
    for workload in &containers.deployed.workloads {
        let user = format!("the container {}", workload.owner().name);
        users.extend(
            claims_of(pod_of(workload.value())).into_iter().map(|claim| (claim, user.clone())),
        );
    }
    Ok(users)
}

pub async fn ls(host: &Host, args: &ListFlags) -> Result<()> {
    args.check_filters(&["name", "label", "dangling"])?;
    let containers = Containers::current(host).await?;
    let (claims, users) =
        tokio::try_join!(claims(&containers.deployed.session), users(&containers))?;
    let mut rows = Vec::new();
    for claim in &claims {
        let Some(volume) = name_of(claim) else { continue };
        let labels = user_labels(claim);
        let matches = |filter: &Filter| match filter.key.as_str() {
            "name" => filter.matches_name(volume),
            "label" => filter.matches_labels(&labels),
            _ => filter.matches_boolean(!users.contains_key(name(claim))),
        };
        if args.selects(matches) {
            rows.push(Row { name: volume.to_owned(), driver: "local", labels: joined(&labels) });
        }
    }
    rows.sort_by(|a, b| a.name.cmp(&b.name));
    args.print(&host.ctx, &COLUMNS, &rows, |row| &row.name)
}

pub async fn inspect(host: &Host, args: &InspectArgs) -> Result<()> {
    let session = host.session().await?;
    let describe = async |volume: &str| {
        describe(&session, volume).await?.ok_or_else(|| no_such_volume(volume))
    };
    print_documents(&host.ctx, args, describe).await
}

pub async fn describe(session: &Session<'_>, volume: &str) -> Result<Option<Value>> {
    let claims = claims(session).await?;
    let Some(claim) = find(&claims, volume) else { return Ok(None) };
    let bound = match claim["spec"]["volumeName"].as_str() {
        Some(bound) => match found(session.http.get(&kinds::VOLUME.path("", bound)).await) {
            Err(error) if error.is_forbidden() => None,
            read => read?,
        },
        None => None,
    };
    Ok(Some(json!({
        "CreatedAt": claim["metadata"]["creationTimestamp"],
        "Driver": "local",
        "Labels": user_labels(claim),
        "Mountpoint": bound.as_ref().map_or("", |bound| text(&bound["spec"]["local"]["path"])),
        "Name": volume,
        "Options": null,
        "Scope": "local",
        "Status": {"Namespace": session.namespace, "Claim": name(claim), "Node": find_annotation(claim, SELECTED_NODE)},
    })))
}

pub async fn rm(host: &Host, args: &RemoveArgs) -> Result<()> {
    let containers = Containers::current(host).await?;
    let session = &containers.deployed.session;
    let (claims, users) = tokio::try_join!(claims(session), users(&containers))?;
    let remove = async |volume: &str| {
        let Some(claim) = find(&claims, volume) else {
            return if args.force { Ok(()) } else { Err(no_such_volume(volume)) };
        };
        if let Some(user) = users.get(name(claim)) {
            return Err(Error::msg(format!("cannot remove {volume}: volume is in use by {user}")));
        }
        delete_claims(session, &[claim]).await
    };
    remove_each(&host.ctx, &args.names, remove).await
}
