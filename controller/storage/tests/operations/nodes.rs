//! Nodes and a backup location in memory. A volume's data is a text. Any task can fail, before or after its effect.

use crate::disk::Disk;
use crate::retention::{Retention, mark_partial_sets};
use anyhow::{Context, Result, anyhow, bail, ensure};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use kube::{Api, ResourceExt};
use parking_lot::Mutex;
use rkube_api::claims::SWITCHING;
use rkube_standby::replica::PROMOTION_TIMEOUT;
use rkube_storage::{ConnectError, Member};
use rkube_streaming::link::{self, Frame, Receiver, Sender};
use rkube_wire::volumes::standby::{Assignment, Report};
use rkube_wire::volumes::tasks::{
    Activated, BackupReport, Inspection, Repository, Saved, Snapshot, Target, Task, Verdict,
};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::iter::zip;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

const MISSING_PACK: &str = "a pack is missing";

/// How a task continues once the test has been notified of it.
#[derive(Clone, Copy, Debug)]
pub enum Response {
    Normal,
    CloseBeforeEffect,
    CloseAfterEffect,
}

#[derive(Default)]
pub struct State {
    /// By node.
    pub disks: BTreeMap<String, Disk>,
    /// The nodes without power.
    pub off: BTreeSet<String>,
    /// The clock of all nodes, which only [`State::advance`] moves.
    pub now: Duration,
    /// The snapshots with their data, by the repository's location.
    pub repositories: BTreeMap<String, Vec<(Snapshot, String)>>,
    /// The data that a repository has lost, after its location. A backup of that data uploads it again.
    pub missing_packs: BTreeSet<(String, String)>,
    uploads: usize,
    /// A backup fails after uploading this many volumes.
    pub max_uploads: Option<usize>,
    /// What the next backups report.
    pub problem: Option<String>,
    /// Whether the bucket rejects the key.
    pub is_key_revoked: bool,
    /// Whether the next read of a node's mounts fails.
    pub fails_next_read: bool,
    /// What verifications find.
    pub damage: Option<String>,
    /// The volumes that have small blocks, or whose last replacement had them.
    pub small_blocks: BTreeSet<String>,
    /// The size of each volume's last replacement.
    pub sizes: BTreeMap<String, Option<u64>>,
    /// What a member must never request.
    pub violations: Vec<String>,
    /// The number of tasks before the one that is intercepted.
    breakpoint: Option<(usize, oneshot::Sender<oneshot::Sender<Response>>)>,
}

impl State {
    /// The data of a snapshot.
    pub fn download(&self, location: &str, id: &str) -> Result<String> {
        let mut snapshots = self.repositories.get(location).into_iter().flatten();
        let (_, data) = snapshots.find(|(one, _)| one.id == id).context("no such snapshot")?;
        ensure!(!self.missing_packs.contains(&(location.into(), data.clone())), MISSING_PACK);
        Ok(data.clone())
    }

    fn snapshots(&self, repository: &Repository) -> Vec<Snapshot> {
        let stored = self.repositories.get(&location(repository)).into_iter().flatten();
        stored.map(|(snapshot, _)| snapshot.clone()).collect()
    }

    /// Deletes snapshots, and returns what remains wrong with the repository.
    fn tidy(&mut self, location: &str, obsolete: &[&str]) -> Option<String> {
        let snapshots = self.repositories.get_mut(location)?;
        snapshots.retain(|(snapshot, _)| !obsolete.contains(&&*snapshot.id));
        let is_missing =
            |data: &String| self.missing_packs.contains(&(location.into(), data.clone()));
        snapshots.iter().any(|(_, data)| is_missing(data)).then(|| MISSING_PACK.into())
    }
}

#[derive(Clone)]
pub struct Nodes {
    pub state: Arc<Mutex<State>>,
    client: kube::Client,
    cluster_id: String,
}

pub fn connection() -> [(Sender, Receiver); 2] {
    let (one, other) = tokio::io::duplex(64 << 10);
    [link::open(one), link::open(other)]
}

impl Nodes {
    pub fn new(state: Arc<Mutex<State>>, client: kube::Client, cluster_id: String) -> Self {
        Nodes { state, client, cluster_id }
    }

    /// Holds the task with this index, until the test sends its response.
    pub fn intercept(&self, index: usize) -> oneshot::Receiver<oneshot::Sender<Response>> {
        let (notify, reached) = oneshot::channel();
        self.state.lock().breakpoint = Some((index, notify));
        reached
    }

    async fn response(&self) -> Response {
        let (respond, response) = oneshot::channel();
        {
            let mut state = self.state.lock();
            match state.breakpoint.take() {
                None => return Response::Normal,
                Some((0, notify)) => _ = notify.send(respond),
                Some((remaining, notify)) => {
                    state.breakpoint = Some((remaining - 1, notify));
                    return Response::Normal;
                }
            }
        }
        response.await.unwrap_or(Response::Normal)
    }

    /// Data may be activated, and copied for the last time, only while its volume is held and has no pods.
    async fn check_unused(&self, node: &str, name: &str) -> Result<()> {
        let has_failed = std::mem::take(&mut self.state.lock().fails_next_read);
        ensure!(!has_failed, "failed to read /proc/self/mountinfo: Too many open files");
        let volume = Api::<PersistentVolume>::all(self.client.clone()).get(name).await?;
        let claim = json!(volume.spec)["claimRef"].take();
        let pods =
            Api::<Pod>::namespaced(self.client.clone(), claim["namespace"].as_str().unwrap());
        let is_mounted = pods.list(&Default::default()).await?.iter().any(|pod| {
            let spec = json!(pod.spec);
            let mut volumes = spec["volumes"].as_array().unwrap().iter();
            spec["nodeName"] == node && volumes.any(|volume| volume["name"] == claim["name"])
        });
        let mut state = self.state.lock();
        let has_data = state.disks.entry(node.into()).or_default().volumes.contains_key(name);
        if is_mounted && has_data {
            state.violations.push(format!("{name} is mounted on {node}"));
        }
        // The operation has ended if the volume is not held, and a real node would find its connection closed.
        ensure!(volume.annotations().contains_key(SWITCHING), "{name} is not held");
        Ok(())
    }
}

#[async_trait]
impl Member for Nodes {
    fn cluster_id(&self) -> String {
        self.cluster_id.clone()
    }

    async fn connect(&self, node: &str) -> Result<(Sender, Receiver), ConnectError> {
        if self.state.lock().off.contains(node) {
            return Err(ConnectError::Failed(anyhow!("node {node} is unreachable")));
        }
        let [member, (to, from)] = connection();
        let session = Session {
            nodes: self.clone(),
            node: node.into(),
            to,
            from,
            replacements: BTreeMap::new(),
        };
        tokio::spawn(session.serve());
        Ok(member)
    }

    fn kubelet_address(&self, _node: &str) -> Option<SocketAddr> {
        None
    }

    async fn list(
        &self,
        location: &str,
        _credentials: &BTreeMap<String, String>,
    ) -> Result<Vec<String>> {
        let state = self.state.lock();
        let prefix = format!("s3:{location}/");
        let paths = state.repositories.keys().filter_map(|path| path.strip_prefix(&prefix));
        let names =
            BTreeSet::from_iter(paths.map(|path| path.split('/').next().unwrap().to_owned()));
        Ok(names.into_iter().collect())
    }
}

/// A node's end of a connection.
struct Session {
    nodes: Nodes,
    node: String,
    to: Sender,
    from: Receiver,
    /// By volume: the data, and its time if it is previous or deleted data.
    replacements: BTreeMap<String, (String, Option<Timestamp>)>,
}

fn location(repository: &Repository) -> String {
    repository.environment["RESTIC_REPOSITORY"].clone()
}

impl Session {
    async fn serve(mut self) {
        while let Ok(Frame::Message(task)) = self.from.next().await {
            let response = self.nodes.response().await;
            if let Response::CloseBeforeEffect = response {
                return;
            }
            let result = self.execute(task).await;
            if let Response::CloseAfterEffect = response {
                return;
            }
            let has_failed = result.is_err();
            let frame =
                result.map_or_else(|error| Frame::Failed(error.to_string()), Frame::Message);
            if self.to.send(frame).await.is_err() || has_failed {
                return;
            }
        }
    }

    fn disk<T>(&self, access: impl FnOnce(&mut Disk) -> T) -> T {
        access(self.nodes.state.lock().disks.entry(self.node.clone()).or_default())
    }

    fn read(&self, volume: &str) -> Result<String> {
        self.disk(|disk| disk.volumes.get(volume).cloned()).context("the volume is missing")
    }

    fn fill(&mut self, volume: &str, data: String) -> Result<Value> {
        self.replacements.get_mut(volume).context("there is no replacement")?.0 = data;
        Ok(Value::Null)
    }

    fn previous(&self, volume: &str) -> Vec<Timestamp> {
        self.disk(|disk| {
            disk.previous.keys().filter(|key| key.0 == volume).map(|key| key.1).collect()
        })
    }

    async fn execute(&mut self, task: Value) -> Result<Value> {
        Ok(match serde_json::from_value(task)? {
            Task::Find { volume } => json!(self.disk(|disk| disk.has(&volume))),
            Task::Measure { volume } => json!(self.read(&volume).ok().map(|data| data.len())),
            Task::Inspect { volume } => {
                let has_small_blocks = self.nodes.state.lock().small_blocks.contains(&volume);
                json!(self.read(&volume).ok().map(|_| Inspection { has_small_blocks }))
            }
            Task::ListPrevious { volumes } => {
                json!(Vec::from_iter(volumes.iter().map(|volume| self.previous(volume))))
            }
            Task::ListDeleted {} => {
                self.disk(|disk| json!(Vec::from_iter(disk.deleted.values().map(|(data, _)| data))))
            }
            Task::Purge { volumes } => {
                self.disk(|disk| {
                    disk.deleted.retain(|_, (data, _)| !volumes.contains(&data.volume));
                    disk.previous.retain(|(volume, _), _| !volumes.contains(volume));
                });
                Value::Null
            }
            Task::RecallDeleted { volume, time, .. } => {
                let (_, data) = self
                    .disk(|disk| disk.deleted.get(&time).cloned())
                    .context("the data is gone")?;
                self.replacements.insert(volume, (data, Some(time)));
                Value::Null
            }
            Task::Snapshots(repository) => {
                let state = self.nodes.state.lock();
                ensure!(!state.is_key_revoked, "Access Denied");
                json!(state.snapshots(&repository))
            }
            Task::Backup { targets, scheduled, keep } => {
                json!(self.back_up(&targets, scheduled, keep)?)
            }
            Task::Verify { repository, id } => {
                let data = self.nodes.state.lock().download(&location(&repository), &id);
                json!(
                    data.map_or_else(
                        |error| Verdict::Failed(error.to_string()),
                        |_| self.verdict()
                    )
                )
            }
            Task::ReadData { .. } => json!(self.verdict()),
            Task::Prepare { volume, bytes, small_blocks } => {
                let mut state = self.nodes.state.lock();
                state.sizes.insert(volume.clone(), bytes);
                state.small_blocks.remove(&volume);
                state.small_blocks.extend(small_blocks.then(|| volume.clone()));
                self.replacements.insert(volume, (String::new(), None));
                Value::Null
            }
            Task::PrepareReplicated { volume, .. } => {
                self.replacements.insert(volume, (String::new(), None));
                Value::Null
            }
            Task::Recall { volume, time, .. } => {
                let time =
                    time.or(self.previous(&volume).pop()).context("there is no previous data")?;
                let data = self.disk(|disk| disk.previous[&(volume.clone(), time)].clone());
                self.replacements.insert(volume, (data, Some(time)));
                Value::Null
            }
            Task::Restore { volume, repository, id } => {
                let data = self.nodes.state.lock().download(&location(&repository), &id)?;
                self.fill(&volume, data)?
            }
            Task::Send { volume, last } => {
                if last {
                    self.nodes.check_unused(&self.node, &volume).await?;
                }
                json!(self.to.send(Frame::Data(self.read(&volume)?.into())).await?)
            }
            Task::Receive { volume } | Task::Import { volume } => {
                let mut data = Vec::new();
                while let Frame::Data(chunk) = self.from.next().await? {
                    data.extend(chunk);
                }
                self.fill(&volume, String::from_utf8(data)?)?
            }
            Task::Activate { volume } => json!(self.activate(vec![volume]).await?[0]),
            Task::ActivateAll { volumes } => json!(self.activate(volumes).await?),
            Task::Retire { volume } => {
                self.disk(|disk| disk.retire(&volume, Timestamp::now()));
                Value::Null
            }
            Task::Assign(assignments) => {
                json!(Vec::from_iter(assignments.into_iter().map(|one| self.assign(one))))
            }
            Task::Seal { volume, epoch, min_silence } => {
                json!(self.seal(&volume, epoch, min_silence))
            }
            Task::Replicate { volumes, last } => {
                if last {
                    for volume in &volumes {
                        self.nodes.check_unused(&self.node, volume).await?;
                    }
                }
                json!(self.nodes.state.lock().replicate(&self.node, &volumes)?)
            }
            Task::DiscardDiverged { volume } => {
                self.disk(|disk| disk.diverged.remove(&volume));
                Value::Null
            }
            _ => bail!("the fake does not implement this task"),
        })
    }

    fn verdict(&self) -> Verdict {
        let damage = self.nodes.state.lock().damage.clone();
        damage.map_or(Verdict::Passed("all".into()), Verdict::Failed)
    }

    fn back_up(
        &self,
        targets: &[Target],
        is_scheduled: bool,
        keep: usize,
    ) -> Result<Vec<BackupReport>> {
        let time = Timestamp::now();
        let contents = targets.iter().map(|target| self.read(&target.subject.volume));
        let contents = contents.collect::<Result<Vec<_>>>()?;
        let mut state = self.nodes.state.lock();
        let earlier = Vec::from_iter(targets.iter().map(|one| state.snapshots(&one.repository)));
        let mut saved = Vec::new();
        for (Target { repository, tags, .. }, data) in zip(targets, contents) {
            ensure!(state.max_uploads != Some(saved.len()), "the bucket is unreachable");
            state.uploads += 1;
            let id = format!("{:08x}", state.uploads);
            let mut tags = tags.clone();
            tags.extend(is_scheduled.then(|| Snapshot::SCHEDULED.into()));
            let snapshot =
                Snapshot { id: id.clone(), time, tags, hostname: Some(repository.host.clone()) };
            state.missing_packs.remove(&(location(repository), data.clone()));
            state.repositories.entry(location(repository)).or_default().push((snapshot, data));
            saved.push(Saved { id, time, fingerprint: None, problem: state.problem.clone() });
        }
        let claims = targets.iter().map(|target| target.subject.claim.as_str());
        let set = BTreeMap::from_iter(zip(claims, earlier.iter().map(Vec::as_slice)));
        for (Target { subject, repository, .. }, saved) in zip(targets, &mut saved) {
            let retention =
                Retention { host: &repository.host, is_scheduled, is_complete: true, keep };
            let earlier = mark_partial_sets(set[&*subject.claim], &set);
            let problem = state.tidy(&location(repository), &retention.obsolete(&earlier));
            saved.problem = problem.or(saved.problem.take());
        }
        let report = |(saved, earlier)| BackupReport { saved, earlier: Some(earlier) };
        Ok(zip(saved, earlier).map(report).collect())
    }

    async fn activate(&mut self, volumes: Vec<String>) -> Result<Vec<Activated>> {
        for volume in &volumes {
            self.nodes.check_unused(&self.node, volume).await?;
        }
        let now = Timestamp::now();
        let mut activated = Vec::new();
        for volume in volumes {
            let (data, recalled) =
                self.replacements.remove(&volume).context("there is no replacement")?;
            let replaced = self.disk(|disk| {
                if let Some(time) = recalled {
                    disk.previous.remove(&(volume.clone(), time));
                    disk.deleted.remove(&time);
                }
                disk.replace(&self.node, &volume, data, now)
            });
            activated.push(Activated { path: format!("/{}/{volume}", self.node), replaced });
        }
        Ok(activated)
    }

    fn assign(&self, assignment: Assignment) -> Report {
        let volume = assignment.volume.clone();
        let now = self.nodes.state.lock().now;
        self.disk(|disk| {
            disk.assign(&self.node, assignment, now);
            disk.settle(&self.node, &volume);
            disk.report(&self.node, &volume, now)
        })
    }

    /// The time passes here for which the member would wait after a seal.
    fn seal(&self, volume: &str, epoch: u64, min_silence: Duration) -> Report {
        let mut state = self.nodes.state.lock();
        let now = state.now;
        if let Some(replica) = state.disks.get_mut(&self.node).unwrap().replicas.get_mut(volume) {
            replica.seal(epoch, min_silence, now);
        }
        state.advance(PROMOTION_TIMEOUT);
        state.disks[&self.node].report(&self.node, volume, state.now)
    }
}
