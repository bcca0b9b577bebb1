//! A cluster, as one of its members reports it.

use super::machine::{Machine, collect_results, is_same_cluster};
use super::objects::{DataObject, List, Member};
use super::ssh::Login;
use base64::Engine;
use rkube_api::kinds::{self, CONFIG_MAP, Kind, NODE};
use rkube_api::object::{condition, fields, is_node_ready, list, name, text};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::kubeconfig::authority;
use rkube_wire::backups;
use rkube_wire::machine::Role;
use rkube_wire::volumes::settings::{FIELD, Settings};
use rkube_wire::volumes::{Row, SECRET, Unclaimed};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// In a kubeconfig's cluster: the SSH destinations of the `members`, and the `endpoint` that the user has chosen.
pub const EXTENSION: &str = "rkube.dev/ssh.v1";
const MEMBERS: &str = "/apis/rkube.dev/v1/members";
const START_TIMEOUT: Duration = Duration::from_secs(30);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(180);
/// A busy member can miss a single check of its health.
const RECHECKS: usize = 3;
pub const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub struct Site {
    /// The member on which commands run.
    pub entry: Machine,
    pub members: Vec<Member>,
    pub nodes: Vec<Value>,
    /// The SSH destination of each machine, by its name.
    destinations: BTreeMap<String, String>,
}

/// The content of [`EXTENSION`], or null.
pub fn extension(cluster: &Value) -> &Value {
    let found = list(&cluster["extensions"]).iter().find(|entry| entry["name"] == EXTENSION);
    &found.unwrap_or(&Value::Null)["extension"]
}

/// Ignores line breaks.
pub fn from_base64(text: &str) -> Option<Vec<u8>> {
    base64::engine::general_purpose::STANDARD
        .decode(String::from_iter(text.split_whitespace()))
        .ok()
}

/// Names the cluster that a command is about to change.
pub async fn show_context(ctx: &Context) -> Result<()> {
    let context = ctx.kubeconfig().await?.choose(&ctx.flags)?.context;
    ctx.io.note(format!("Using the cluster of the context {context}."));
    Ok(())
}

/// The cluster of the current context, as the kubeconfig describes it.
pub struct KnownCluster {
    authority: String,
    /// The SSH destination of each member, by its name.
    pub members: BTreeMap<String, String>,
}

impl KnownCluster {
    pub async fn of_context(ctx: &Context) -> Result<Self> {
        let cluster = ctx.kubeconfig().await?.choose(&ctx.flags)?.cluster;
        let members = fields(&extension(&cluster)["members"]);
        Ok(KnownCluster {
            authority: String::from_utf8_lossy(&authority(&cluster)?).into_owned(),
            members: members
                .map(|(name, destination)| (name.clone(), text(destination).into()))
                .collect(),
        })
    }

    /// An unknown name is its own destination.
    pub fn destination<'a>(&'a self, name: &'a str) -> &'a str {
        self.members.get(name).map_or(name, String::as_str)
    }

    /// Connects to a machine, and checks that it belongs to this cluster.
    pub async fn connect(&self, login: &Login, destination: &str) -> Result<Machine> {
        let machine = Machine::connect(login, destination).await?;
        if !is_same_cluster(&machine.facts.authority, &self.authority) {
            return Err(machine.ssh.error("its cluster has another CA than your kubeconfig"));
        }
        Ok(machine)
    }
}

impl Site {
    /// Connects to a member of the current context's cluster, other than the one named `except` unless no other is known.
    pub async fn open(ctx: &Context, login: &Login, except: &str) -> Result<Self> {
        let known = KnownCluster::of_context(ctx).await?;
        let mut errors = Vec::new();
        for (name, destination) in &known.members {
            if name == except && known.members.len() > 1 {
                continue;
            }
            match async { Site::of(known.connect(login, destination).await?).await }.await {
                Err(error @ Error::Exit(_)) => return Err(error),
                Err(error) => errors.push(error),
                site => return site,
            }
        }
        errors.push(Error::msg(
            "no member of this context's cluster is known and responds; name one with `rkubectl cluster kubeconfig MACHINE`. \
             After the loss of a majority, run `rkubectl cluster recover MACHINE`",
        ));
        Err(Error::Many(errors))
    }

    pub async fn of(entry: Machine) -> Result<Self> {
        let mut site = Site::unread(entry)?;
        site.refresh().await?;
        Ok(site)
    }

    /// It has no members and no nodes until they are read.
    pub fn unread(entry: Machine) -> Result<Self> {
        if entry.role() != Some(Role::Server) {
            return Err(entry.ssh.error("it is not a member of a control plane"));
        }
        Ok(Site { entry, members: Vec::new(), nodes: Vec::new(), destinations: BTreeMap::new() })
    }

    /// Reads only the members, which needs no quorum, as soon as the entry has started.
    pub async fn wait_for_members(&mut self) -> Result<()> {
        let started = Instant::now();
        loop {
            match self.items(MEMBERS).await {
                Err(_) if started.elapsed() < START_TIMEOUT => {
                    tokio::time::sleep(POLL_INTERVAL).await
                }
                members => {
                    self.members = members?;
                    return Ok(());
                }
            }
        }
    }

    async fn items<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<T>> {
        let output =
            self.entry.run(&["rkubectl", "get", "--request-timeout=30s", "--raw", path]).await?;
        let list: List<T> = serde_json::from_str(&output)
            .map_err(|error| self.entry.ssh.error(&format!("{path}: {error}")))?;
        Ok(list.items)
    }

    /// The objects of all namespaces.
    pub async fn list<T: DeserializeOwned>(&self, kind: Kind) -> Result<Vec<T>> {
        self.items(&kind.collection("")).await
    }

    /// The volumes of all namespaces, which their nodes measure for this call.
    pub async fn volume_rows(&self) -> Result<Vec<Row>> {
        self.list_volumes(&["--all-namespaces"]).await
    }

    pub async fn volume_rows_in(&self, namespace: &str) -> Result<Vec<Row>> {
        self.list_volumes(&["--namespace", namespace]).await
    }

    pub async fn unclaimed_backups(&self) -> Result<Vec<Unclaimed>> {
        self.list_volumes(&["--all-namespaces", "--unclaimed"]).await
    }

    async fn list_volumes<T: DeserializeOwned>(&self, flags: &[&str]) -> Result<Vec<T>> {
        let command = [&["rkubectl", "volume", "list", "--output=json"], flags].concat();
        self.entry.parse(&self.entry.run(&command).await?)
    }

    pub async fn refresh(&mut self) -> Result<()> {
        self.members = self.items(MEMBERS).await?;
        self.nodes = self.list(NODE).await?;
        self.destinations = self.data_of(CONFIG_MAP, backups::MACHINES).await?;
        Ok(())
    }

    /// The `data` of a ConfigMap or a Secret, which is empty if the object does not exist.
    pub async fn data_of(
        &self,
        kind: Kind,
        (namespace, name): (&str, &str),
    ) -> Result<BTreeMap<String, String>> {
        let path = format!("{}?fieldSelector=metadata.name={name}", kind.collection(namespace));
        let mut objects: Vec<DataObject> = self.items(&path).await?;
        Ok(objects.pop().map(|object| object.data).unwrap_or_default())
    }

    /// `None` if backups of volumes were never enabled.
    pub async fn volume_backups(&self) -> Result<Option<Settings>> {
        let data = self.data_of(kinds::SECRET, SECRET).await?;
        let Some(encoded) = data.get(FIELD) else { return Ok(None) };
        let settings = from_base64(encoded).and_then(|json| Settings::parse(&json));
        let invalid =
            || Error::msg(format!("the Secret {}/{} is invalid; delete it", SECRET.0, SECRET.1));
        settings.map(Some).ok_or_else(invalid)
    }

    /// The members that back up the cluster's objects.
    pub async fn backup_members(&self) -> Result<BTreeSet<String>> {
        let statuses = self.data_of(CONFIG_MAP, backups::CONFIG_MAP).await?;
        Ok(statuses.into_keys().filter(|name| self.member(name).is_some()).collect())
    }

    /// Deletes the node of a machine that is no member, and the cluster's records of it.
    pub async fn forget(&mut self, name: &str) -> Result<()> {
        self.entry.run(&["rkubectl", "delete", "node", "--ignore-not-found", name]).await?;
        self.forget_backups_of(name).await?;
        self.record_destination(name, None).await
    }

    async fn forget_backups_of(&self, member: &str) -> Result<()> {
        let (namespace, name) = backups::CONFIG_MAP;
        let statuses = self.data_of(CONFIG_MAP, backups::CONFIG_MAP).await?;
        if !statuses.contains_key(member) {
            return Ok(());
        }
        let patch = json!({"data": {member: null}}).to_string();
        let command = [
            "rkubectl",
            "patch",
            "configmap",
            name,
            "--namespace",
            namespace,
            "--type=merge",
            "--patch",
            &patch,
        ];
        self.entry.run(&command).await.map(drop)
    }

    pub fn member(&self, member_name: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.name() == member_name)
    }

    pub fn node(&self, node_name: &str) -> Option<&Value> {
        self.nodes.iter().find(|node| name(node) == node_name)
    }

    /// The names of all members and nodes.
    pub fn names(&self) -> BTreeSet<&str> {
        self.members.iter().map(Member::name).chain(self.nodes.iter().map(name)).collect()
    }

    /// The followers, the leader and then the agents, so that the leader changes once.
    pub fn names_in_order_of_restart(&self) -> Vec<&str> {
        let mut names = Vec::from_iter(self.names());
        names.sort_by_key(|name| {
            let is_agent = self.member(name).is_none();
            let is_leader = self.member(name).is_some_and(Member::is_leader);
            (is_agent, is_leader)
        });
        names
    }

    pub fn ready_nodes(&self) -> Vec<&str> {
        self.nodes.iter().filter(|node| is_node_ready(node)).map(name).collect()
    }

    pub fn recorded_destination(&self, name: &str) -> Option<&str> {
        self.destinations.get(name).map(String::as_str)
    }

    /// A machine that was installed by hand has no recorded destination, and is expected under its name.
    pub fn destination<'a>(&'a self, name: &'a str) -> &'a str {
        if name == self.entry.name() {
            return &self.entry.ssh.destination;
        }
        self.recorded_destination(name).unwrap_or(name)
    }

    /// Connects to machines of this cluster, and checks that each is the one with that name.
    pub async fn connect(&self, login: &Login, names: &[&str]) -> Result<Vec<Machine>> {
        let destinations = names.iter().map(|name| self.destination(name));
        let machines = Machine::connect_all(login, destinations).await?;
        let named = machines.iter().zip(names);
        collect_results(named.map(|(machine, name)| machine.check_identity(name, &self.entry)))?;
        Ok(machines)
    }

    /// Stores the SSH destination of a machine in the cluster, or with `None` deletes it.
    pub async fn record_destination(
        &mut self,
        name: &str,
        destination: Option<&str>,
    ) -> Result<()> {
        self.set_data(backups::MACHINES, name, destination).await?;
        self.refresh().await
    }

    /// Sets a key of a ConfigMap, or with `None` deletes it.
    pub async fn set_data(
        &self,
        (namespace, config_map): (&str, &str),
        key: &str,
        value: Option<&str>,
    ) -> Result<()> {
        let rkubectl = |arguments: &[&str]| {
            self.entry.command(&[&["rkubectl", "--namespace", namespace], arguments].concat())
        };
        let change = json!({"data": {key: value}}).to_string();
        let create = rkubectl(&["create", "configmap", config_map]);
        let patch =
            rkubectl(&["patch", "configmap", config_map, "--type=merge", "--patch", &change]);
        // The creation fails if the ConfigMap exists. After any other failure, the patch fails too.
        self.entry.ssh.run(&format!("{create} 2>/dev/null || true; {patch}")).await.map(drop)
    }

    /// The version that a machine runs, as members report it.
    pub fn version(&self, name: &str) -> Option<String> {
        if let Some(member) = self.member(name) {
            return Some(member.status.version.clone());
        }
        // The kubelet's version ends with `+rkube.0.2.0.COMMIT` where a member reports `0.2.0+COMMIT`.
        let kubelet_version = text(&self.node(name)?["status"]["nodeInfo"]["kubeletVersion"]);
        let version = rkube_api::release::rkube_version_of_kubelet(kubelet_version)?;
        match version.match_indices('.').nth(2) {
            Some((dot, _)) => Some(format!("{}+{}", &version[..dot], &version[dot + 1..])),
            None => Some(version.into()),
        }
    }

    /// Why a machine is not healthy.
    pub fn problem(&self, name: &str) -> Option<String> {
        let member = self.member(name);
        let node = self.node(name);
        if member.is_none() && node.is_none() {
            return Some(format!("{name} has not joined"));
        }
        if let Some(member) = member
            && !member.is_healthy_voter()
        {
            let status = &member.status;
            return Some(format!(
                "member {name} is not healthy ({}, {})",
                status.role, status.health
            ));
        }
        if let Some(node) = node
            && !is_node_ready(node)
        {
            let message = text(&condition(node, "Ready")["message"]);
            return Some(format!("node {name} is not ready: {message}"));
        }
        None
    }

    pub fn first_problem(&self) -> Option<String> {
        self.names().into_iter().find_map(|name| self.problem(name))
    }

    /// Reads the cluster again while a machine seems unhealthy, so that only a lasting problem remains.
    pub async fn recheck_problems(&mut self) -> Result<()> {
        for _ in 0..RECHECKS {
            if self.first_problem().is_none() {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            self.refresh().await?;
        }
        Ok(())
    }

    /// Fails if a machine is not healthy. `action` is the subject of the message, such as `a reboot`.
    pub async fn require_health(&mut self, action: &str) -> Result<()> {
        self.recheck_problems().await?;
        match self.first_problem() {
            Some(problem) => {
                Err(Error::msg(format!("{problem}; {action} needs a healthy cluster")))
            }
            None => Ok(()),
        }
    }

    /// Waits until `find_problem` finds none. After the timeout, the last problem is the error.
    pub async fn wait(&mut self, find_problem: impl Fn(&Site) -> Option<String>) -> Result<()> {
        let started = Instant::now();
        loop {
            let error = match self.refresh().await {
                Ok(()) => find_problem(self).map(Error::msg),
                Err(error) => Some(error),
            };
            let Some(error) = error else { return Ok(()) };
            if started.elapsed() >= HEALTH_TIMEOUT {
                return Err(error);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
