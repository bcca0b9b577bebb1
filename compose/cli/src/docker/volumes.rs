//! `docker volume`. A named volume is a claim that containers mount as an external volume of the project, so no command
//! of Compose deletes it. Without `--namespace`, the commands see the volumes of all namespaces that the user may read.
//!
//! # Guarantees
//!
//! - A volume is created only if no such namespace has one of that name.
//! - A name that several claims have is an error, unless `--namespace` chooses one.
//! - Except under `rkube up`, `rm` deletes the volume of a project or of another namespace only with `--namespace` or a
//!   confirmation.

use super::args::{CreateVolumeArgs, InspectArgs, RemoveArgs};
use super::containers::Containers;
use super::filters::{Filter, ListFlags, PruneFlags};
use super::host::{Host, PROJECT};
use super::output::{print_documents, remove_each};
use super::projects::is_confirmed;
use super::translate::pair;
use crate::binds;
use crate::commands::down::delete_claims;
use crate::mounted_volumes;
use crate::names::check_name;
use crate::names::random_id;
use crate::objects::ensure_namespace;
use crate::readable::{Search, unless_denied};
use crate::session::{Session, label};
use crate::state::{Workload, pod_of};
use crate::table::{Columns, DOCKER_LAYOUT, joined};
use crate::volume_names::{self, holds, name_of};
use rkube_api::claims::{BACKUP_COMMAND, BACKUP_MODE, SELECTED_NODE};
use rkube_api::kinds;
use rkube_api::object::{
    claims_of, fields, find_annotation, is_terminating, name, namespace, text,
};
use rkube_api::terminal::printable;
use rkube_cli::error::{Error, Result, found};
use rkube_compose_planner::{external_claim, labels, names};
use rkube_why::remedy::command;
use serde::Serialize;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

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

/// The claims among which a command finds `volumes`.
pub async fn visible_claims(host: &Host, volumes: &[&str]) -> Result<Vec<Value>> {
    let session = host.session().await?;
    if host.is_chosen {
        return volume_names::claims_of(&session).await;
    }
    // A tenant whose context names no namespace may still read that of a project.
    let own = async { unless_denied(volume_names::claims_of(&session).await) };
    let (own, mut claims) =
        tokio::try_join!(own, volume_names::claims_elsewhere(&session, volumes))?;
    match own {
        Some(own) => claims.extend(own),
        None if claims.is_empty() => return volume_names::claims_of(&session).await,
        None => {}
    }
    Ok(claims)
}

fn find<'a>(claims: &'a [Value], volume: &str) -> Result<Option<&'a Value>> {
    let holders = Vec::from_iter(claims.iter().filter(|claim| holds(claim, volume)));
    if holders.len() > 1 {
        let candidates = Vec::from_iter(holders.into_iter().map(volume_names::describe));
        return Err(Error::msg(format!(
            "several volumes have the name {volume}; choose one with --namespace, and remove those that you do not need:\n  {}",
            candidates.join("\n  ")
        )));
    }
    Ok(holders.first().copied())
}

/// The named volumes of a container that are claims.
fn external(volumes: &Map<String, Value>) -> Vec<&str> {
    let entries = volumes.iter().filter(|(_, entry)| entry["external"] == true);
    entries.map(|(volume, _)| volume.as_str()).collect()
}

/// The namespace that has the existing ones among a container's volumes, and a phrase for the first of them.
pub async fn namespace_with(
    home: &Host,
    volumes: &Map<String, Value>,
) -> Result<Option<(String, String)>> {
    let volumes = external(volumes);
    let claims =
        if volumes.is_empty() { Vec::new() } else { visible_claims(home, &volumes).await? };
    let mut first: Option<(&str, &Value)> = None;
    for volume in volumes {
        let Some(claim) = find(&claims, volume)? else { continue };
        let (other_volume, other) = *first.get_or_insert((volume, claim));
        if namespace(claim) != namespace(other) {
            return Err(Error::msg(format!(
                "a container can mount only the volumes of one namespace, but {other_volume} is {}, and {volume} is {}; \
                 copy files between them with `rkubectl volume export` and `import`",
                volume_names::describe(other),
                volume_names::describe(claim)
            )));
        }
    }
    Ok(first.map(|(volume, claim)| (namespace(claim).to_owned(), format!("the volume {volume}"))))
}

fn no_such_volume(volume: &str) -> Error {
    Error::msg(format!("No such volume: {volume}"))
}

fn labels_of(claim: &Value) -> BTreeMap<String, String> {
    let is_of_rkube =
        |key: &str| key.split_once('/').is_some_and(|(domain, _)| domain.ends_with("rkube.dev"));
    let given = fields(&claim["metadata"]["labels"]).filter(|(key, _)| !is_of_rkube(key));
    let mut all =
        BTreeMap::from_iter(given.map(|(key, value)| (key.clone(), text(value).to_owned())));
    let is_named = label(claim, labels::VOLUME) == Some(labels::NAMED);
    if is_named && let Some(project) = volume_names::project_of(claim) {
        let volume = name_of(claim).unwrap_or_default();
        // The label is a hash of a name that is no DNS label, and the volume's name normally starts with the real one.
        let mut parts =
            volume.match_indices('_').map(|(end, _)| (&volume[..end], &volume[end + 1..]));
        let named = parts.find(|(prefix, _)| names::label_value(prefix) == project);
        all.insert(
            labels::DOCKER_PROJECT.into(),
            named.map_or(project, |(project, _)| project).into(),
        );
        all.extend(named.map(|(_, key)| ("com.docker.compose.volume".into(), key.into())));
    }
    all
}

/// Creates the missing ones among a container's external volumes, and sets the names of their claims.
pub async fn complete(session: &Session<'_>, volumes: &mut Map<String, Value>) -> Result<()> {
    if external(volumes).is_empty() {
        return Ok(());
    }
    let claims = volume_names::claims_of(session).await?;
    for (volume, entry) in volumes.iter_mut().filter(|(_, entry)| entry["external"] == true) {
        entry["name"] = match find(&claims, volume)? {
            Some(claim) if !is_terminating(claim) => name(claim).into(),
            _ => ensure(session, volume, &[]).await?.into(),
        };
    }
    Ok(())
}

/// Creates a volume unless it exists, and returns the name of its claim.
async fn ensure(session: &Session<'_>, volume: &str, user_labels: &[String]) -> Result<String> {
    // Names such as `a_b` and `a-b` have the same plain form, and must not share a claim.
    let mut candidates = [names::external(volume), names::hashed(volume)].into_iter();
    loop {
        let claims = volume_names::find_everywhere(session, volume).await?;
        match claims.first() {
            Some(claim) if namespace(claim) != session.namespace => {
                return Err(Error::msg(format!(
                    "the volume {volume} is {}; omit --namespace, or choose another name",
                    volume_names::describe(claim)
                )));
            }
            Some(claim) if is_terminating(claim) => {
                return Err(Error::msg(format!(
                    "the volume {volume} is being deleted; try again when it is gone"
                )));
            }
            Some(claim) => return Ok(name(claim).to_owned()),
            None => mounted_volumes::check_unused(session, &[volume]).await?,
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
    let claims = visible_claims(host, &[&volume]).await?;
    if find(&claims, &volume)?.is_none_or(is_terminating) {
        ensure(&host.session().await?, &volume, &args.label).await?;
    }
    host.ctx.io.line(volume);
    Ok(())
}

/// For each claim of a namespace that is in use, a container or a pod that uses it. Stopped containers count.
async fn users(host: &Host, namespace: &str) -> Result<BTreeMap<String, String>> {
    let host = host.visit(namespace);
    // This removes the containers of `run --rm` that have exited.
    Containers::current(&host).await?;
    let mut users = BTreeMap::new();
    for pod in Search::new(kinds::POD, "").within(&host.ctx, namespace).await? {
        let user = format!("the pod {}", name(&pod));
        users.extend(claims_of(&pod).into_iter().map(|claim| (claim, user.clone())));
    }
    for kind in [kinds::DEPLOYMENT, kinds::JOB, kinds::CRON_JOB] {
        let objects = match Search::new(kind, labels::PROJECT).within(&host.ctx, namespace).await {
            // Such a user cannot have created a scheduled service.
            Err(error) if error.is_forbidden() && kind == kinds::CRON_JOB => continue,
            objects => objects?,
        };
        // The Job of a scheduled run has no record.
        for workload in objects.iter().filter_map(|object| Workload::new(object).ok()) {
            let project = workload.project();
            let container =
                workload.container_name(project, workload.owner(), *workload.numbers().start());
            let user = format!("the container {}", printable(&container));
            users.extend(
                claims_of(pod_of(workload.value())).into_iter().map(|claim| (claim, user.clone())),
            );
        }
    }
    Ok(users)
}

pub async fn ls(host: &Host, args: &ListFlags) -> Result<()> {
    args.check_filters(&["name", "label", "dangling"])?;
    let mut claims = visible_claims(host, &[]).await?;
    claims.retain(|claim| name_of(claim).is_some());
    let mut users_by_namespace = BTreeMap::new();
    if args.filter.iter().any(|filter| filter.key == "dangling") {
        for namespace in BTreeSet::from_iter(claims.iter().map(namespace)) {
            users_by_namespace.insert(namespace, users(host, namespace).await?);
        }
    }
    let mut rows = Vec::new();
    for claim in &claims {
        let Some(volume) = name_of(claim) else { continue };
        let labels = labels_of(claim);
        let matches = |filter: &Filter| match filter.key.as_str() {
            "name" => filter.matches_name(volume),
            "label" => filter.matches_labels(&labels),
            _ => filter
                .matches_boolean(!users_by_namespace[namespace(claim)].contains_key(name(claim))),
        };
        if args.selects(matches) {
            rows.push(Row { name: printable(volume), driver: "local", labels: joined(&labels) });
        }
    }
    rows.sort_by(|a, b| a.name.cmp(&b.name));
    args.print(&host.ctx, &COLUMNS, &rows, |row| &row.name)
}

pub async fn inspect(host: &Host, args: &InspectArgs) -> Result<()> {
    let describe =
        async |volume: &str| describe(host, volume).await?.ok_or_else(|| no_such_volume(volume));
    print_documents(&host.ctx, args, describe).await
}

pub async fn describe(host: &Host, volume: &str) -> Result<Option<Value>> {
    let session = host.session().await?;
    let claims = visible_claims(host, &[volume]).await?;
    let Some(claim) = find(&claims, volume)? else { return Ok(None) };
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
        "Labels": labels_of(claim),
        "Mountpoint": bound.as_ref().map_or("", |bound| text(&bound["spec"]["local"]["path"])),
        "Name": volume,
        "Options": null,
        "Scope": "local",
        "Status": {"Namespace": namespace(claim), "Claim": name(claim), "Node": find_annotation(claim, SELECTED_NODE)},
    })))
}

pub async fn rm(host: &Host, args: &RemoveArgs) -> Result<()> {
    let volumes = Vec::from_iter(args.names.iter().map(String::as_str));
    let claims = visible_claims(host, &volumes).await?;
    let remove = async |volume: &str| {
        let Some(claim) = find(&claims, volume)? else {
            return if args.force { Ok(()) } else { Err(no_such_volume(volume)) };
        };
        if let Some(user) = users(host, namespace(claim)).await?.get(name(claim)) {
            return Err(Error::msg(format!("cannot remove {volume}: volume is in use by {user}")));
        }
        confirm_removal(host, volume, claim).await?;
        delete_claims(&host.visit(namespace(claim)).session().await?, &[claim]).await
    };
    remove_each(&host.ctx, &args.names, remove).await
}

/// Keeps `docker volume rm $(docker volume ls -q)` from deleting the data of a site's projects and of other users.
async fn confirm_removal(host: &Host, volume: &str, claim: &Value) -> Result<()> {
    let is_own = namespace(claim) == host.namespace() && volume_names::project_of(claim).is_none();
    let described = volume_names::describe(claim);
    if is_own
        || is_confirmed(host, &format!("The volume {volume} is {described}. Delete it?")).await?
    {
        return Ok(());
    }
    let confirmed = command(namespace(claim), "docker volume rm {}", &[volume]);
    Err(Error::msg(format!(
        "{volume} was not removed, because it is {described}; confirm with `{confirmed}`"
    )))
}

/// Deletes the unused volumes of the user's own host: the anonymous ones, or with `all` also the named ones.
pub async fn prune(host: &Host, flags: &PruneFlags, all: bool) -> Result<()> {
    let kind = if all { "volumes" } else { "anonymous volumes" };
    flags.confirm(
        &host.ctx,
        &format!("the {kind} of `docker run` that no container uses, with their data"),
    )?;
    let session = host.session().await?;
    let users = users(host, host.namespace()).await?;
    let mut claims = volume_names::claims_of(&session).await?;
    claims.retain(|claim| {
        let is_anonymous = label(claim, labels::VOLUME) == Some(labels::DANGLING);
        let is_own = name_of(claim).is_some() && volume_names::project_of(claim).is_none();
        let created = text(&claim["metadata"]["creationTimestamp"]).parse().ok();
        is_own
            && (all || is_anonymous)
            && !users.contains_key(name(claim))
            && flags.selects(&labels_of(claim), created)
    });
    delete_claims(&session, &Vec::from_iter(&claims)).await?;
    claims
        .iter()
        .filter_map(name_of)
        .for_each(|volume| host.ctx.io.line(format!("Deleted: {}", printable(volume))));
    Ok(())
}
