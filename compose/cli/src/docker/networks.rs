//! `docker network`. In Compose, a network exists only as a label of its pods. Here a ConfigMap also holds its top-level
//! entry, so that it outlasts its containers. It lacks the label of the project, so that no rollout prunes it.

use super::args::{CreateNetworkArgs, InspectArgs, RemoveArgs};
use super::containers::{Containers, Known, address};
use super::definition::Fragment;
use super::filters::{Filter, ListFlags, joined};
use super::flags::RunFlags;
use super::host::Host;
use super::loader::Loader;
use super::output::{print_documents, remove_each};
use super::translate::{DEFAULT_NETWORK, Directories, network_key, pair};
use crate::names::SHORT_ID_DIGITS;
use crate::names::check_name;
use crate::objects::{ensure_namespace, prune_where};
use crate::project::Deployed;
use crate::rollout::networks::status;
use crate::session::Session;
use crate::table::{Columns, DOCKER_LAYOUT};
use rkube_api::extensions::ownership::{NETWORK_PREFIX, STORED_NETWORK, STORED_NETWORK_KEY};
use rkube_api::kinds;
use rkube_api::object::{is_default, name, text, uid};
use rkube_cli::client::escape;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::names;
use rkube_compose_planner::network_options::HOST_BINDING;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// The networks that always exist, with their drivers.
const PREDEFINED: [(&str, &str); 3] =
    [(DEFAULT_NETWORK, "bridge"), ("host", "host"), ("none", "null")];

const COLUMNS: Columns = Columns {
    default_format: "table {{.ID}}\t{{.Name}}\t{{.Driver}}\t{{.Scope}}",
    titles: &[("ID", "NETWORK ID")],
    layout: DOCKER_LAYOUT,
};

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Row {
    #[serde(rename = "ID")]
    id: String,
    name: String,
    driver: &'static str,
    scope: &'static str,
    internal: bool,
    labels: String,
}

/// A network's entry in a Compose file.
#[derive(Default, Deserialize, Serialize)]
struct Entry {
    name: String,
    #[serde(default, skip_serializing_if = "is_default")]
    internal: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    labels: BTreeMap<String, String>,
}

struct Network {
    entry: Entry,
    driver: &'static str,
    /// The ConfigMap; `None` for a predefined network.
    stored: Option<Value>,
}

impl Network {
    fn read(stored: Value) -> Result<Self> {
        let entry =
            serde_json::from_str(text(&stored["data"][STORED_NETWORK_KEY])).map_err(|error| {
                Error::msg(format!(
                    "failed to read the network in the ConfigMap {}: {error}",
                    name(&stored)
                ))
            })?;
        Ok(Network { entry, driver: "bridge", stored: Some(stored) })
    }

    fn id(&self) -> String {
        rkube_api::hex(&Sha256::digest(self.stored.as_ref().map_or(self.entry.name.as_str(), uid)))
    }

    /// A network with a name connects all pods of the cluster that use that name.
    fn scope(&self) -> &'static str {
        if self.stored.is_some() { "cluster" } else { "local" }
    }

    fn has_member(&self, known: &Known) -> bool {
        known.networks().contains(&self.entry.name.as_str())
    }
}

async fn list(session: &Session<'_>) -> Result<Vec<Network>> {
    let path = format!(
        "{}?labelSelector={}",
        kinds::CONFIG_MAP.collection(&session.namespace),
        escape(STORED_NETWORK)
    );
    let mut networks = Vec::from(PREDEFINED.map(|(name, driver)| Network {
        entry: Entry { name: name.into(), ..Entry::default() },
        driver,
        stored: None,
    }));
    for stored in kinds::CONFIG_MAP.items(session.http.get(&path).await?) {
        networks.push(Network::read(stored)?);
    }
    networks.sort_by(|a, b| a.entry.name.cmp(&b.entry.name));
    Ok(networks)
}

/// A network by its name, or else by an ID as a table shows it.
fn find<'a>(networks: &'a [Network], typed: &str) -> Option<&'a Network> {
    let has_id =
        |network: &&Network| typed.len() >= SHORT_ID_DIGITS && network.id().starts_with(typed);
    networks
        .iter()
        .find(|network| network.entry.name == typed)
        .or_else(|| networks.iter().find(has_id))
}

fn not_found(typed: &str) -> Error {
    Error::msg(format!("network {typed} not found"))
}

/// Replaces the entries of a container's networks with the stored ones.
pub async fn complete(session: &Session<'_>, entries: &mut Map<String, Value>) -> Result<()> {
    let named = Vec::from_iter(entries.values_mut().filter(|entry| entry["name"].is_string()));
    if named.is_empty() {
        return Ok(());
    }
    let networks = list(session).await?;
    for entry in named {
        let name = text(&entry["name"]);
        *entry = match networks.iter().find(|network| network.entry.name == name) {
            Some(network) => json!(network.entry),
            None if status(session, name).await?.exists => {
                json!({"name": name, "external": true})
            }
            None => {
                return Err(Error::msg(format!(
                    "network {name} not found; `rkubectl docker network create` creates it"
                )));
            }
        };
    }
    Ok(())
}

pub async fn create(host: &Host, args: &CreateNetworkArgs) -> Result<()> {
    let name = &args.network;
    check_name("network", name)?;
    let exists = || Error::msg(format!("network with name {name} already exists"));
    if name == "default" || PREDEFINED.iter().any(|(predefined, _)| predefined == name) {
        return Err(exists());
    }
    let labels =
        args.label.iter().map(|text| pair(text)).map(|(key, value)| (key.into(), value.into()));
    let entry = Entry { name: name.clone(), internal: args.internal, labels: labels.collect() };
    check(host, args, &entry)?;
    let session = host.session().await?;
    if status(&session, name).await?.exists {
        return Err(exists());
    }
    ensure_namespace(&session).await?;
    let stored = kinds::CONFIG_MAP.typed(json!({
        "metadata": {"name": format!("{NETWORK_PREFIX}{}", names::label_value(name)), "labels": {STORED_NETWORK: "true"}},
        "data": {STORED_NETWORK_KEY: json!(entry).to_string()},
    }));
    match session.create(&stored).await {
        Err(error) if error.is_already_exists() => return Err(exists()),
        created => host.ctx.io.line(Network::read(created?)?.id()),
    }
    Ok(())
}

/// Lets the planner reject the flags, or warn of those that it ignores.
fn check(host: &Host, args: &CreateNetworkArgs, entry: &Entry) -> Result<()> {
    let mut requested = json!(entry);
    if let Some(driver) = &args.driver {
        requested["driver"] = json!(driver);
    }
    if !args.subnet.is_empty() {
        requested["ipam"]["config"] =
            args.subnet.iter().map(|subnet| json!({"subnet": subnet})).collect();
    }
    if args.ipv6 {
        requested["enable_ipv6"] = json!(true);
    }
    if args.opt.iter().any(|text| pair(text).0 == HOST_BINDING) {
        return Err(Error::msg(format!(
            "{HOST_BINDING} is not supported; give the address with each port, as in -p 127.0.0.1:80:80"
        )));
    }
    if !args.opt.is_empty() {
        requested["driver_opts"] = args.opt.iter().map(|text| pair(text)).collect();
    }
    let member = Fragment {
        service: json!({"image": "member", "networks": [entry.name]}),
        networks: Map::from_iter([(entry.name.clone(), requested)]),
        ..Fragment::default()
    };
    let loader = Loader {
        name: "member",
        flags: &RunFlags::default(),
        directories: &Directories::current()?,
    };
    let (_, warnings) = loader.check(&member.document(loader.name))?;
    warnings.iter().for_each(|warning| host.ctx.io.warn(warning));
    if entry.name.ends_with("_default") {
        host.ctx.io.warn("the default network of a Compose project is private; give it another `name` to share it");
    }
    Ok(())
}

pub async fn ls(host: &Host, args: &ListFlags) -> Result<()> {
    args.check_filters(&["name", "label", "driver"])?;
    let mut rows = Vec::new();
    for network in list(&host.session().await?).await? {
        let Entry { name, internal, labels } = &network.entry;
        let matches = |filter: &Filter| match filter.key.as_str() {
            "name" => filter.matches_name(name),
            "label" => filter.matches_labels(labels),
            _ => filter.value == network.driver,
        };
        if args.selects(matches) {
            rows.push(Row {
                id: args.id(&network.id()),
                name: name.clone(),
                driver: network.driver,
                scope: network.scope(),
                internal: *internal,
                labels: joined(labels),
            });
        }
    }
    args.print(&host.ctx, &COLUMNS, &rows, |row| &row.id)
}

pub async fn inspect(host: &Host, args: &InspectArgs) -> Result<()> {
    let containers = Containers::current(host).await?;
    let describe =
        async |typed: &str| describe(&containers, typed).await?.ok_or_else(|| not_found(typed));
    print_documents(&host.ctx, args, describe).await
}

pub async fn describe(containers: &Containers<'_>, typed: &str) -> Result<Option<Value>> {
    let networks = list(&containers.deployed.session).await?;
    let Some(network) = find(&networks, typed) else { return Ok(None) };
    let mut members = Map::new();
    for known in containers.known.iter().filter(|known| network.has_member(known)) {
        let address = containers.examine(known, |container| address(container).to_owned())?;
        if let Some(address) = address.filter(|address| !address.is_empty()) {
            members.insert(
                known.definition.id.clone(),
                json!({"Name": known.name(), "IPv4Address": address}),
            );
        }
    }
    Ok(Some(json!({
        "Name": network.entry.name,
        "Id": network.id(),
        "Scope": network.scope(),
        "Driver": network.driver,
        "Internal": network.entry.internal,
        "Labels": network.entry.labels,
        "Containers": members,
    })))
}

pub async fn rm(host: &Host, args: &RemoveArgs) -> Result<()> {
    let containers = Containers::current(host).await?;
    let Deployed { session, tracker, .. } = &containers.deployed;
    let networks = list(session).await?;
    let remove = async |typed: &str| {
        let Some(network) = find(&networks, typed) else {
            return if args.force { Ok(()) } else { Err(not_found(typed)) };
        };
        let name = &network.entry.name;
        let Some(stored) = &network.stored else {
            return Err(Error::msg(format!(
                "{name} is a pre-defined network and cannot be removed"
            )));
        };
        if let Some(member) = containers.known.iter().find(|known| network.has_member(known)) {
            return Err(Error::msg(format!(
                "cannot remove the network {name}: the container {} uses it",
                member.name()
            )));
        }
        session.delete_all([stored]).await?;
        // A service that a Compose file has taken over may still need the policies. `prune_where` keeps them then.
        let policies = session.list_metadata(&[kinds::NETWORK_POLICY]).await?;
        let suffix = format!(".{}", names::label_value(&network_key(name)));
        let is_of_network = |policy: &Value| rkube_api::object::name(policy).ends_with(&suffix);
        let unaffected = containers.known.iter().map(|known| known.workload.name()).collect();
        prune_where(session, tracker, &policies, &[], &unaffected, is_of_network).await
    };
    remove_each(&host.ctx, &args.names, remove).await
}
