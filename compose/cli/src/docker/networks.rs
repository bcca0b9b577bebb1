//! `docker network`. In Compose, a network exists only as a label of its pods. Here a ConfigMap also holds its top-level
//! entry, so that it outlasts its containers. It lacks the label of the project, so that no rollout prunes it.
//! The networks of projects are those of their workloads, and their NetworkPolicies have the settings.

use super::args::{CreateNetworkArgs, InspectArgs, RemoveArgs};
use super::containers::{Containers, address};
use super::definition::Fragment;
use super::filters::{Filter, ListFlags, PruneFlags};
use super::flags::RunFlags;
use super::host::Host;
use super::known::{Known, networks_of, user_labels};
use super::loader::Loader;
use super::output::{print_documents, remove_each};
use super::survey::Survey;
use super::translate::{DEFAULT_NETWORK, Directories, network_key, pair};
use crate::names::{SHORT_ID_DIGITS, check_name, hashed_id};
use crate::objects::{ensure_namespace, prune_where};
use crate::project::Deployed;
use crate::readable::{Search, unless_denied};
use crate::rollout::networks::status;
use crate::session::Session;
use crate::table::{Columns, DOCKER_LAYOUT, joined};
use rkube_api::extensions::docker::NetworkScope;
use rkube_api::extensions::ownership::{NETWORK_PREFIX, STORED_NETWORK, STORED_NETWORK_KEY};
use rkube_api::kinds;
use rkube_api::object::{is_default, name, namespace, text, uid};
use rkube_api::terminal::printable;
use rkube_cli::client::escape;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::network_options::HOST_BINDING;
use rkube_compose_planner::{labels, names};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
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
    origin: Origin,
}

enum Origin {
    Predefined,
    /// `network create`, with the ConfigMap.
    Stored(Value),
    /// A Compose file that gives it a `name`.
    Shared,
    /// A project that has it for itself, in this namespace.
    Private(String),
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
        Ok(Network { entry, driver: "bridge", origin: Origin::Stored(stored) })
    }

    /// A network of a project's container. `policies` are those of all projects.
    fn of_project(known: &Known, name: &str, scope: NetworkScope, policies: &[Value]) -> Self {
        let project = known.workload.project();
        let key = match scope {
            NetworkScope::Namespace => name.strip_prefix(&format!("{project}_")),
            NetworkScope::Cluster => None,
        };
        let member_label =
            key.map_or_else(|| labels::shared_network(name), labels::private_network);
        let mut entry = Entry { name: name.into(), ..Entry::default() };
        for policy in policies.iter().filter(|policy| namespace(policy) == known.namespace()) {
            if policy["spec"]["podSelector"]["matchLabels"][&member_label].is_string() {
                entry.internal |= policy["spec"]["policyTypes"][0] == "Egress";
                entry.labels.extend(user_labels(policy));
            }
        }
        entry.labels.insert(labels::DOCKER_PROJECT.into(), project.into());
        entry.labels.extend(key.map(|key| (labels::DOCKER_NETWORK.into(), key.into())));
        let origin = key.map_or(Origin::Shared, |_| Origin::Private(known.namespace().into()));
        Network { entry, driver: "bridge", origin }
    }

    fn id(&self) -> String {
        match &self.origin {
            Origin::Stored(stored) => hashed_id(uid(stored)),
            Origin::Private(namespace) => hashed_id(&format!("{namespace} {}", self.entry.name)),
            Origin::Predefined | Origin::Shared => hashed_id(&self.entry.name),
        }
    }

    /// A network with a name connects all pods of the cluster that use that name.
    fn scope(&self) -> &'static str {
        match self.origin {
            Origin::Stored(_) | Origin::Shared => "cluster",
            Origin::Predefined | Origin::Private(_) => "local",
        }
    }

    fn has_member(&self, known: &Known) -> bool {
        let is_elsewhere =
            matches!(&self.origin, Origin::Private(namespace) if namespace != known.namespace());
        !is_elsewhere && known.networks().contains(&self.entry.name)
    }
}

/// All networks, and the containers that may be on them.
async fn survey(home: &Host, typed: &[String]) -> Result<(Vec<Network>, Vec<(Known, String)>)> {
    let session = home.session().await?;
    let (own, survey, policies) = tokio::try_join!(
        async { unless_denied(list(&session).await) },
        Survey::read(home, typed),
        home.search(Search::new(kinds::NETWORK_POLICY, labels::PROJECT), typed),
    )?;
    let mut networks = own.unwrap_or_default();
    let members = survey.map(|known, _, container| Some((known, address(container).to_owned())))?;
    for (known, _) in members.iter().filter(|(known, _)| known.definition.is_none()) {
        for (name, scope) in networks_of(&known.workload) {
            if !networks
                .iter()
                .any(|network| network.entry.name == name && network.has_member(known))
            {
                networks.push(Network::of_project(known, &name, scope, &policies));
            }
        }
    }
    networks.sort_by(|a, b| a.entry.name.cmp(&b.entry.name));
    Ok((networks, members))
}

/// The predefined and the stored networks.
async fn list(session: &Session<'_>) -> Result<Vec<Network>> {
    let path = format!(
        "{}?labelSelector={}",
        kinds::CONFIG_MAP.collection(&session.namespace),
        escape(STORED_NETWORK)
    );
    let mut networks = Vec::from(PREDEFINED.map(|(name, driver)| Network {
        entry: Entry { name: name.into(), ..Entry::default() },
        driver,
        origin: Origin::Predefined,
    }));
    for stored in kinds::CONFIG_MAP.items(session.http.get(&path).await?) {
        networks.push(Network::read(stored)?);
    }
    Ok(networks)
}

/// A network by its name, or else by an ID as a table shows it.
fn find<'a>(networks: &'a [Network], typed: &str) -> Result<Option<&'a Network>> {
    let mut matching =
        Vec::from_iter(networks.iter().filter(|network| network.entry.name == typed));
    if matching.is_empty() && typed.len() >= SHORT_ID_DIGITS {
        matching.extend(networks.iter().filter(|network| network.id().starts_with(typed)));
    }
    if matching.len() < 2 {
        return Ok(matching.pop());
    }
    let places = matching.iter().map(|network| match &network.origin {
        Origin::Private(namespace) => format!("that of the namespace {namespace}"),
        _ => "a shared one".into(),
    });
    Err(Error::msg(format!(
        "several networks have the name {typed}; choose one with --namespace: {}",
        Vec::from_iter(places).join(", ")
    )))
}

fn not_found(typed: &str) -> Error {
    Error::msg(format!("network {typed} not found"))
}

/// Replaces the entries of a container's networks with the existing ones. Returns the namespaces of those that are private to
/// a project, each with a phrase for its network.
pub async fn complete(
    home: &Host,
    entries: &mut Map<String, Value>,
) -> Result<Vec<(String, String)>> {
    let named = Vec::from_iter(entries.values_mut().filter(|entry| entry["name"].is_string()));
    let mut needs = Vec::new();
    if named.is_empty() {
        return Ok(needs);
    }
    let session = home.session().await?;
    let stored = unless_denied(list(&session).await)?.unwrap_or_default();
    for entry in named {
        let name = text(&entry["name"]).to_owned();
        if let Some(network) = stored.iter().find(|network| network.entry.name == name) {
            *entry = json!(network.entry);
            continue;
        }
        let (networks, _) = survey(home, std::slice::from_ref(&name)).await?;
        *entry = match find(&networks, &name)? {
            Some(Network { entry, origin: Origin::Private(namespace), .. }) => {
                needs.push((namespace.clone(), format!("the network {name}")));
                json!(entry)
            }
            _ if status(&session, &name).await?.exists => json!({"name": name, "external": true}),
            _ => {
                return Err(Error::msg(format!(
                    "network {name} not found; `rkubectl docker network create` creates it"
                )));
            }
        };
    }
    Ok(needs)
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
    let (networks, _) = survey(host, std::slice::from_ref(name)).await?;
    if networks.iter().any(|network| network.entry.name == *name)
        || status(&session, name).await?.exists
    {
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
    for network in survey(host, &[]).await?.0 {
        let Entry { name, internal, labels } = &network.entry;
        let matches = |filter: &Filter| match filter.key.as_str() {
            "name" => filter.matches_name(name),
            "label" => filter.matches_labels(labels),
            _ => filter.value == network.driver,
        };
        if args.selects(matches) {
            rows.push(Row {
                id: args.id(&network.id()),
                name: printable(name),
                driver: network.driver,
                scope: network.scope(),
                internal: *internal,
                labels: printable(&joined(labels)),
            });
        }
    }
    args.print(&host.ctx, &COLUMNS, &rows, |row| &row.id)
}

pub async fn inspect(host: &Host, args: &InspectArgs) -> Result<()> {
    let describe = async |typed: &str| describe(host, typed).await?.ok_or_else(|| not_found(typed));
    print_documents(&host.ctx, args, describe).await
}

pub async fn describe(host: &Host, typed: &str) -> Result<Option<Value>> {
    let (networks, containers) = survey(host, &[typed.to_owned()]).await?;
    let Some(network) = find(&networks, typed)? else { return Ok(None) };
    let mut members = Map::new();
    for (known, address) in containers {
        if network.has_member(&known) && !address.is_empty() {
            members.insert(known.id, json!({"Name": known.name, "IPv4Address": address}));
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
    let (networks, containers) = survey(host, &args.names).await?;
    let remove = async |typed: &str| {
        let Some(network) = find(&networks, typed)? else {
            return if args.force { Ok(()) } else { Err(not_found(typed)) };
        };
        let name = &network.entry.name;
        let member = containers.iter().find(|(known, _)| network.has_member(known));
        match (&network.origin, member) {
            (Origin::Stored(stored), None) => delete(host, name, stored).await,
            (Origin::Predefined, _) | (_, None) => {
                Err(Error::msg(format!("{name} is a pre-defined network and cannot be removed")))
            }
            (_, Some((member, _))) => Err(Error::msg(printable(&format!(
                "cannot remove the network {name}: the container {} uses it",
                member.name
            )))),
        }
    };
    remove_each(&host.ctx, &args.names, remove).await
}

/// Removes the stored networks that no container uses.
pub async fn prune(host: &Host, flags: &PruneFlags) -> Result<()> {
    flags.confirm(&host.ctx, "the networks of `docker network create` that no container uses")?;
    let (networks, containers) = survey(host, &[]).await?;
    for network in &networks {
        let Origin::Stored(stored) = &network.origin else { continue };
        let created = text(&stored["metadata"]["creationTimestamp"]).parse().ok();
        let is_used = containers.iter().any(|(known, _)| network.has_member(known));
        if !is_used && flags.selects(&network.entry.labels, created) {
            delete(host, &network.entry.name, stored).await?;
            host.ctx.io.line(format!("Deleted: {}", printable(&network.entry.name)));
        }
    }
    Ok(())
}

async fn delete(host: &Host, network: &str, stored: &Value) -> Result<()> {
    let containers = Containers::current(host).await?;
    let Deployed { session, tracker, .. } = &containers.deployed;
    session.delete_all([stored]).await?;
    // A service that a Compose file has taken over may still need the policies. `prune_where` keeps them then.
    let policies = session.list_metadata(&[kinds::NETWORK_POLICY]).await?;
    let suffix = format!(".{}", names::label_value(&network_key(network)));
    let is_of_network = |policy: &Value| name(policy).ends_with(&suffix);
    let defined = containers.known.iter().filter(|known| known.definition.is_some());
    let unaffected = defined.map(|known| known.workload.name()).collect();
    prune_where(session, tracker, &policies, &[], &unaffected, is_of_network).await
}
