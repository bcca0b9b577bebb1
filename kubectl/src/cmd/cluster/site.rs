//! A cluster, as one of its members reports it.

use super::machine::{Machine, Role, all, is_same_cluster};
use super::ssh::Login;
use base64::Engine;
use rkube_api::kinds::{self, CONFIG_MAP, Kind, NODE};
use rkube_api::object::{condition, is_node_ready, list, name, text};
use rkube_kubectl_core::context::Context;
use rkube_kubectl_core::error::{Error, Result};
use rkube_kubectl_core::kubeconfig::authority;
use rkube_wire::backups;
use rkube_wire::volumes::settings::{FIELD, Settings};
use rkube_wire::volumes::{Row, SECRET, Unclaimed};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// In a kubeconfig's cluster: the SSH destinations of the `members`, and the `endpoint` that the user has chosen.
pub const EXTENSION: &str = "rkube.dev/ssh.v1";
const HEALTH_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub struct Site {
    /// The member on which commands run.
    pub entry: Machine,
    pub members: Vec<Value>,
    pub nodes: Vec<Value>,
    destinations: Value,
}

pub fn extension(cluster: &Value) -> &Value {
    let found = list(&cluster["extensions"]).iter().find(|one| one["name"] == EXTENSION);
    &found.unwrap_or(&Value::Null)["extension"]
}

/// Ignores line breaks.
pub fn from_base64(text: &str) -> Option<Vec<u8>> {
    base64::engine::general_purpose::STANDARD
        .decode(String::from_iter(text.split_whitespace()))
        .ok()
}

pub fn is_healthy_voter(member: &Value) -> bool {
    member["spec"]["voter"] == true && member["status"]["health"] == "Ok"
}

impl Site {
    /// Connects to a member of the current context's cluster, other than the one named `except`.
    pub async fn open(ctx: &Context, login: &Login, except: &str) -> Result<Self> {
        let cluster = ctx.kubeconfig().await?.choose(&ctx.flags)?.cluster;
        let own = String::from_utf8_lossy(&authority(&cluster)?).into_owned();
        let mut errors = Vec::new();
        let all = extension(&cluster)["members"].as_object().into_iter().flatten();
        let all = Vec::from_iter(all);
        for (_, destination) in all.iter().filter(|(name, _)| *name != except || all.len() == 1) {
            let open = async {
                let entry = Machine::connect(login, text(destination)).await?;
                if !is_same_cluster(&entry.authority, &own) {
                    return Err(entry.ssh.error("its cluster has another CA than your kubeconfig"));
                }
                Site::of(entry).await
            };
            match open.await {
                Err(error @ Error::Exit(_)) => return Err(error),
                Err(error) => errors.push(error),
                site => return site,
            }
        }
        errors.push(Error::msg(
            "no member of this context's cluster is known and responds; name one with `rkubectl cluster kubeconfig MACHINE`",
        ));
        Err(Error::Many(errors))
    }

    pub async fn of(entry: Machine) -> Result<Self> {
        if entry.role() != Some(Role::Server) {
            return Err(entry.ssh.error("it is not a member of a control plane"));
        }
        let mut site =
            Site { entry, members: Vec::new(), nodes: Vec::new(), destinations: Value::Null };
        site.refresh().await.map(|()| site)
    }

    async fn get(&self, path: &str) -> Result<Value> {
        let output =
            self.entry.run(&["rkubectl", "get", "--request-timeout=30s", "--raw", path]).await?;
        serde_json::from_str(&output)
            .map_err(|error| self.entry.ssh.error(&format!("{path}: {error}")))
    }

    pub async fn list(&self, kind: Kind) -> Result<Vec<Value>> {
        Ok(kind.items(self.get(&kind.collection("")).await?))
    }

    /// The volumes of all namespaces, which their nodes measure for this call.
    pub async fn volume_rows(&self) -> Result<Vec<Row>> {
        self.list_volumes(&[]).await
    }

    pub async fn unclaimed_backups(&self) -> Result<Vec<Unclaimed>> {
        self.list_volumes(&["--unclaimed"]).await
    }

    async fn list_volumes<T: DeserializeOwned>(&self, flags: &[&str]) -> Result<Vec<T>> {
        let command =
            [&["rkubectl", "volume", "list", "--all-namespaces", "--output=json"], flags].concat();
        self.entry.parse(&self.entry.run(&command).await?)
    }

    pub async fn refresh(&mut self) -> Result<()> {
        self.members = list(&self.get("/apis/rkube.dev/v1/members").await?["items"]).into();
        self.nodes = self.list(NODE).await?;
        self.destinations = self.data_of(CONFIG_MAP, backups::MACHINES).await?;
        Ok(())
    }

    /// The `data` of a ConfigMap or a Secret, which is null if the object does not exist.
    async fn data_of(&self, kind: Kind, (namespace, name): (&str, &str)) -> Result<Value> {
        let path = format!("{}?fieldSelector=metadata.name={name}", kind.collection(namespace));
        Ok(self.get(&path).await?["items"][0]["data"].clone())
    }

    /// `None` if backups of volumes were never enabled.
    pub async fn volume_backups(&self) -> Result<Option<Settings>> {
        let data = self.data_of(kinds::SECRET, SECRET).await?;
        let Some(encoded) = data[FIELD].as_str() else { return Ok(None) };
        let settings = from_base64(encoded).and_then(|json| Settings::parse(&json));
        let invalid =
            || Error::msg(format!("the Secret {}/{} is invalid; delete it", SECRET.0, SECRET.1));
        settings.map(Some).ok_or_else(invalid)
    }

    /// The members that back up the cluster's objects.
    pub async fn backup_members(&self) -> Result<BTreeSet<String>> {
        let data = self.data_of(CONFIG_MAP, backups::CONFIG_MAP).await?;
        let names = data.as_object().into_iter().flat_map(|statuses| statuses.keys());
        Ok(names.filter(|name| self.member(name).is_some()).cloned().collect())
    }

    pub async fn forget_backups_of(&self, member: &str) -> Result<()> {
        let (namespace, name) = backups::CONFIG_MAP;
        if self.data_of(CONFIG_MAP, backups::CONFIG_MAP).await?[member].is_null() {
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

    pub fn member(&self, wanted: &str) -> Option<&Value> {
        self.members.iter().find(|member| name(member) == wanted)
    }

    pub fn node(&self, wanted: &str) -> Option<&Value> {
        self.nodes.iter().find(|node| name(node) == wanted)
    }

    pub fn names(&self) -> BTreeSet<&str> {
        self.members.iter().chain(&self.nodes).map(name).collect()
    }

    pub fn recorded(&self, name: &str) -> Option<&str> {
        self.destinations[name].as_str()
    }

    /// A machine that was installed by hand is expected under its name.
    pub fn destination<'a>(&'a self, name: &'a str) -> &'a str {
        let own = (name == self.entry.name).then_some(&*self.entry.ssh.destination);
        own.or(self.recorded(name)).unwrap_or(name)
    }

    /// Connects to machines of this cluster, and checks that each is the one with that name.
    pub async fn connect(&self, login: &Login, names: &[&str]) -> Result<Vec<Machine>> {
        let destinations = names.iter().map(|name| self.destination(name));
        let machines = Machine::connect_all(login, destinations).await?;
        let named = machines.iter().zip(names);
        all(named.map(|(machine, name)| machine.check_identity(name, &self.entry)))?;
        Ok(machines)
    }

    pub async fn record(&mut self, name: &str, destination: Option<&str>) -> Result<()> {
        let (namespace, map) = backups::MACHINES;
        let patch = json!({"data": {name: destination}}).to_string();
        let [create, patch] = [
            &["create", "configmap", map][..],
            &["patch", "configmap", map, "--type=merge", "--patch", &patch],
        ]
        .map(|command| {
            self.entry.command(&[&["rkubectl", "--namespace", namespace], command].concat())
        });
        self.entry.ssh.run(&format!("{create} 2>/dev/null || true; {patch}")).await?;
        self.refresh().await
    }

    /// The version that a machine runs, as members report it.
    pub fn version(&self, name: &str) -> Option<String> {
        if let Some(member) = self.member(name) {
            return Some(text(&member["status"]["version"]).into());
        }
        let (_, version) = text(&self.node(name)?["status"]["nodeInfo"]["kubeletVersion"])
            .split_once("+rkube.")?;
        Some(match version.match_indices('.').nth(2) {
            Some((at, _)) => format!("{}+{}", &version[..at], &version[at + 1..]),
            None => version.into(),
        })
    }

    /// Why a machine is not healthy.
    pub fn trouble(&self, name: &str) -> Option<String> {
        match (self.member(name), self.node(name)) {
            (None, None) => Some(format!("{name} has not joined")),
            (Some(member), _) if !is_healthy_voter(member) => {
                let [role, health] = ["role", "health"].map(|field| text(&member["status"][field]));
                Some(format!("member {name} is not healthy ({role}, {health})"))
            }
            (_, Some(node)) if !is_node_ready(node) => Some(format!(
                "node {name} is not ready: {}",
                text(&condition(node, "Ready")["message"])
            )),
            _ => None,
        }
    }

    /// Waits until `trouble` finds none.
    pub async fn wait(&mut self, trouble: impl Fn(&Site) -> Option<String>) -> Result<()> {
        let started = Instant::now();
        loop {
            let error = match self.refresh().await {
                Ok(()) => trouble(self).map(Error::msg),
                Err(error) => Some(error),
            };
            match error {
                Some(_) if started.elapsed() < HEALTH_TIMEOUT => {
                    tokio::time::sleep(POLL_INTERVAL).await
                }
                _ => return error.map_or(Ok(()), Err),
            }
        }
    }
}
