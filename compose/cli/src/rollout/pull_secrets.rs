//! The Secrets with which any node can pull those of a project's images that need the user's login.
//!
//! The logins are [sealed](rkube_wire::logins), so that other users of the namespace cannot read them.

use crate::commands::images::Obtained;
use crate::session::Session;
use crate::state::{OwnedWorkload, pod_pointer};
use base64::{Engine, engine::general_purpose::STANDARD};
use futures::future::join_all;
use rkube_api::extensions::images::{digest_of, registry};
use rkube_api::extensions::tenancy;
use rkube_api::kinds;
use rkube_api::object::{fields, list, text};
use rkube_cli::build::choose_node;
use rkube_cli::error::{Error, Result};
use rkube_cli::images::{self, credentials, pull_secret, registry_of_server};
use rkube_compose_planner::{labels, names};
use rkube_wire::logins::{Logins, ROUTE, SEALED, scope};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const PLAIN: &str = ".dockerconfigjson";

/// Plans a Secret for workloads that will be created, and makes them use it. Returns it with its registries, or `None` if no
/// image needs a login that the user has.
pub async fn add(
    session: &Session<'_>,
    workloads: Vec<&mut OwnedWorkload>,
    images: &Obtained,
) -> Result<Option<(Value, String)>> {
    let references = workloads.iter().flat_map(|workload| pulled_images(workload, images));
    let mut needed = current_logins(references.collect()).await?;
    drop_public(session, &mut needed).await;
    if needed.is_empty() {
        return Ok(None);
    }
    let registries =
        Vec::from_iter(BTreeSet::from_iter(needed.keys().map(|image| registry(image)))).join(",");
    let name = names::label_value(&format!("registry_{}_{registries}", session.project));
    for workload in workloads.into_iter().filter(|workload| workload.runs_any(&images.pulled)) {
        let pointer = pod_pointer(&workload.object);
        if let Some(pod) = workload.object.pointer_mut(pointer) {
            pod["spec"]["imagePullSecrets"] = json!([{"name": name}]);
        }
    }
    // Other services may use the same Secret.
    let stored = Stored::read(session, &name).await?.unwrap_or_default();
    let mut sealed = stored.sealed;
    sealed.extend(seal(session, needed).await?);
    Ok(Some((secret(session, &name, &sealed), registries)))
}

/// Updates the Secrets of existing workloads with the user's current logins, because those of many registries expire. An entry
/// for which the user has none stays. A plain entry is sealed, or dropped if no image needs it.
///
/// `planned` are the Secrets that will be written. An unchanged one is not added. Returns the names of the added ones.
pub async fn renew(
    session: &Session<'_>,
    workloads: &[OwnedWorkload],
    images: &Obtained,
    planned: &mut Vec<Value>,
) -> Result<Vec<String>> {
    let mut by_secret = BTreeMap::<&str, BTreeSet<String>>::new();
    for workload in workloads {
        for reference in list(&workload.pod_spec()["imagePullSecrets"]) {
            let services = workload.record.services.iter();
            let used = services.map(|service| images.reference(service));
            by_secret.entry(text(&reference["name"])).or_default().extend(used);
        }
    }
    let mut renewed = Vec::new();
    for (name, references) in by_secret {
        let Some(stored) = Stored::read(session, name).await? else { continue };
        let (known, unknown): (BTreeSet<_>, BTreeSet<_>) =
            references.into_iter().partition(|image| stored.sealed.contains_key(&scope(image)));
        let mut needed = Logins::from_iter(
            unknown.iter().filter_map(|image| Some((image.clone(), stored.plain_login(image)?))),
        );
        needed.extend(current_logins(needed.keys().cloned().collect()).await?);
        drop_public(session, &mut needed).await;
        needed.extend(current_logins(known).await?);
        let mut sealed = stored.sealed.clone();
        sealed.extend(seal(session, needed).await?);
        if let Some(added) =
            planned.iter_mut().find(|secret| rkube_api::object::name(secret) == name)
        {
            let own: Logins = serde_json::from_str(text(&added["stringData"][SEALED]))
                .map_err(|e| Error::msg(e.to_string()))?;
            sealed.extend(
                own.into_iter().filter(|(scope, login)| stored.sealed.get(scope) != Some(login)),
            );
            *added = secret(session, name, &sealed);
        } else if sealed != stored.sealed || fields(&stored.plain["auths"]).next().is_some() {
            planned.push(secret(session, name, &sealed));
            renewed.push(name.to_owned());
        }
    }
    Ok(renewed)
}

fn pulled_images(workload: &OwnedWorkload, images: &Obtained) -> impl Iterator<Item = String> {
    let pulled =
        workload.record.services.iter().filter(|service| images.pulled.contains(&service.name));
    pulled.map(|service| images.reference(service))
}

/// The user's logins, by image.
async fn current_logins(images: BTreeSet<String>) -> Result<Logins> {
    let all = credentials(images.iter().map(String::as_str)).await?;
    let login = |image: &String| {
        let (registry, credentials) = all.get_key_value(registry(image))?;
        Some((image.clone(), pull_secret(&[(registry.clone(), credentials.clone())].into())?))
    };
    Ok(images.iter().filter_map(login).collect())
}

/// Removes the images that are known to need no login. A pull by tag could change what the node has, and a plan pulls nothing.
async fn drop_public(session: &Session<'_>, by_image: &mut Logins) {
    let pinned =
        Vec::from_iter(by_image.keys().filter(|image| digest_of(image).is_some()).cloned());
    if pinned.is_empty() || session.simulation.is_some() {
        return;
    }
    let Ok(node) = choose_node(session.images()).await else { return };
    let results =
        join_all(pinned.iter().map(|image| images::is_public(session.images(), &node, image)))
            .await;
    for (image, _) in pinned.iter().zip(results).filter(|(_, is_public)| *is_public) {
        by_image.remove(image);
    }
}

/// Turns logins by image into sealed ones by scope. The copy of a plan gets none.
async fn seal(session: &Session<'_>, by_image: Logins) -> Result<Logins> {
    if by_image.is_empty() || session.simulation.is_some() {
        return Ok(Logins::new());
    }
    let by_scope =
        Logins::from_iter(by_image.into_iter().map(|(image, login)| (scope(&image), login)));
    images::post_secretly(session.images(), &tenancy::path(&session.namespace, ROUTE), &by_scope)
        .await
}

/// The content of one of the project's Secrets.
#[derive(Default)]
struct Stored {
    /// A Docker configuration, in which earlier releases stored the logins.
    plain: Value,
    sealed: Logins,
}

impl Stored {
    async fn read(session: &Session<'_>, name: &str) -> Result<Option<Self>> {
        let secret = match session.get(kinds::SECRET, name).await? {
            Some(secret) if !session.owns(&secret) => return Ok(None),
            secret => secret.unwrap_or_default(),
        };
        let field = |key: &str| match STANDARD.decode(text(&secret["data"][key])).ok()?.as_slice() {
            [] => Some(json!({})),
            bytes => serde_json::from_slice(bytes).ok(),
        };
        let sealed = field(SEALED).and_then(|sealed| serde_json::from_value(sealed).ok());
        let stored = field(PLAIN).zip(sealed).map(|(plain, sealed)| Stored { plain, sealed });
        stored.map(Some).ok_or_else(|| Error::msg(format!("secret/{name} has no valid logins")))
    }

    fn plain_login(&self, image: &str) -> Option<String> {
        let (server, entry) = fields(&self.plain["auths"])
            .find(|(server, _)| registry_of_server(server) == registry(image))?;
        Some(json!({"auths": {server: entry}}).to_string())
    }
}

fn secret(session: &Session<'_>, name: &str, sealed: &Logins) -> Value {
    let labels = json!({labels::PROJECT: names::label_value(&session.project)});
    kinds::SECRET.typed(json!({
        "metadata": {"name": name, "labels": labels},
        "type": "kubernetes.io/dockerconfigjson",
        "stringData": {PLAIN: json!({"auths": {}}).to_string(), SEALED: json!(sealed).to_string()},
    }))
}
