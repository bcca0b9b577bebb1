//! The node side of CSI volumes.
//!
//! A driver runs as an ordinary pod. It registers through a socket ([`registry`]), reports the node's topology
//! ([`node`]), and is called to stage and publish volumes ([`volumes`]). Each call is checkpointed before it is made
//! ([`record`]), and all calls are idempotent: if the agent or the driver dies during a call, the call is repeated.

mod api_objects;
mod attachment;
mod driver;
mod expansion;
mod kubelet_root;
mod node;
mod record;
mod registry;
mod stats;
mod volume;
mod volumes;

pub use registry::{Failure, install};
pub use volume::Volume;
pub use volumes::{PublishRequest, Published};

use crate::config::KubeletConfig;
use crate::keyed_locks::KeyedLocks;
use crate::pods::objects::Objects;
use crate::recorder::Recorder;
use anyhow::{Context as _, Result};
use driver::Driver;
use kube::Client;
use kubelet_root::KubeletRoot;
use parking_lot::Mutex;
use record::Records;
use rkube_process::Tasks;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

/// How long a pod waits for a driver or an attachment before an event reports the cause. The pod keeps waiting
/// afterwards.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);

/// A registered driver and its registration socket.
#[derive(Debug, Clone)]
struct Registered {
    socket: PathBuf,
    driver: Driver,
}

/// The CSI drivers and volumes of a node.
pub struct Csi {
    /// The node name.
    node: String,
    client: Client,
    objects: Arc<Objects>,
    recorder: Recorder,
    state_dir: PathBuf,
    root: KubeletRoot,
    drivers: watch::Sender<BTreeMap<String, Registered>>,
    records: Mutex<Records>,
    /// Volumes that this agent process has staged. Volumes staged before a restart are staged again.
    staged: Mutex<BTreeSet<String>>,
    /// Per-volume locks, held during calls to the driver.
    locks: KeyedLocks,
    /// Volumes that must not be detached, and those that the Node's status already reports as in use.
    in_use: watch::Sender<BTreeSet<String>>,
    reported_in_use: watch::Sender<BTreeSet<String>>,
    /// The Node's `status.volumesAttached`.
    attached: watch::Sender<BTreeSet<String>>,
    /// The node info that each driver reported.
    infos: Mutex<BTreeMap<String, node::Info>>,
    /// Held while the Node and CSINode are updated.
    update_lock: tokio::sync::Mutex<()>,
    /// The Node's UID; empty until the node has registered.
    node_uid: watch::Sender<String>,
    /// Notified when a volume may no longer be used by any pod.
    released: tokio::sync::Notify,
}

impl Csi {
    /// Loads the records that the previous agent process left.
    pub fn new(
        config: &KubeletConfig,
        client: Client,
        objects: Arc<Objects>,
        recorder: Recorder,
    ) -> io::Result<Self> {
        let state_dir = state_dir(config);
        let records = Records::open(&state_dir)?;
        Ok(Self {
            node: config.node_name.clone(),
            client,
            objects,
            recorder,
            root: KubeletRoot::new(&config.kubelet_root_dir),
            drivers: watch::Sender::default(),
            staged: Mutex::default(),
            locks: KeyedLocks::default(),
            in_use: watch::Sender::new(records.in_use()),
            reported_in_use: watch::Sender::default(),
            attached: watch::Sender::default(),
            infos: Mutex::default(),
            update_lock: tokio::sync::Mutex::default(),
            node_uid: watch::Sender::default(),
            released: tokio::sync::Notify::new(),
            records: Mutex::new(records),
            state_dir,
        })
    }

    /// Starts the tasks that maintain the CSINode and unstage unused volumes. They run until dropped.
    pub fn start(self: &Arc<Self>, tasks: &Tasks) -> [AbortOnDropHandle<()>; 2] {
        if let Err(error) = self.root.prepare(&self.state_dir) {
            let root = self.root.registry();
            tracing::warn!(%error, dir = %root.display(), "failed to prepare the CSI directories; CSI drivers cannot run on this node");
        }
        let node = self.clone();
        let unused = self.clone();
        [
            tasks.spawn("csi-node", move || node.clone().maintain_csi_node()),
            tasks.spawn("csi-unstage", move || unused.clone().unstage_unused()),
        ]
    }

    /// The directory in which plugins create their registration sockets.
    pub fn registry(&self) -> PathBuf {
        self.root.registry()
    }

    /// Records the UID under which the node has registered.
    pub fn on_node(&self, uid: &str) {
        self.node_uid.send_replace(uid.to_owned());
    }

    /// Records the volumes that the Node lists as attached.
    pub fn on_attached(&self, names: BTreeSet<String>) {
        send_if_changed(&self.attached, names);
    }

    /// Names of volumes that the controller must leave attached.
    pub fn in_use(&self) -> watch::Receiver<BTreeSet<String>> {
        self.in_use.subscribe()
    }

    /// Records the volumes that were reported as in use in the Node's status.
    pub fn on_reported(&self, names: BTreeSet<String>) {
        self.reported_in_use.send_replace(names);
    }

    /// Returns once the Node's status reports the current volumes in use.
    pub async fn until_reported(&self) {
        let is_current = |reported: &BTreeSet<String>| *reported == *self.in_use.borrow();
        // Cannot fail: `self` owns the sender.
        let _ = self.reported_in_use.subscribe().wait_for(is_current).await;
    }

    fn remember(&self, name: &str, socket: &Path, driver: Driver) {
        let registered = Registered { socket: socket.to_owned(), driver };
        self.drivers.send_modify(|all| drop(all.insert(name.to_owned(), registered)));
    }

    /// Unregisters the drivers whose sockets are gone and returns their names.
    pub fn forget(&self, is_gone: impl Fn(&Path) -> bool) -> Vec<String> {
        let known = self.drivers.borrow().clone().into_iter();
        let gone: Vec<_> =
            known.filter(|(_, one)| is_gone(&one.socket)).map(|(name, _)| name).collect();
        for name in &gone {
            self.drivers.send_modify(|all| drop(all.remove(name)));
            self.infos.lock().remove(name);
        }
        gone
    }

    /// Returns a driver, waiting briefly for it to register.
    async fn wait_for_driver(&self, name: &str) -> Result<Driver> {
        let mut drivers = self.drivers.subscribe();
        let coming = drivers.wait_for(|drivers| drivers.contains_key(name));
        drop(tokio::time::timeout(WAIT_TIMEOUT, coming).await);
        self.driver(name)
    }

    fn driver(&self, name: &str) -> Result<Driver> {
        let drivers = self.drivers.borrow();
        let found = drivers.get(name).map(|known| known.driver.clone());
        found.with_context(|| {
            format!("driver name {name} not found in the list of registered CSI drivers")
        })
    }
}

/// Publishes `names` if they changed.
fn send_if_changed(sender: &watch::Sender<BTreeSet<String>>, names: BTreeSet<String>) {
    sender.send_if_modified(|known| {
        let is_changed = *known != names;
        *known = names;
        is_changed
    });
}

/// The agent's directory for CSI state.
pub fn state_dir(config: &KubeletConfig) -> PathBuf {
    config.data_dir.join("csi")
}

/// UIDs of the pods that may have CSI volumes.
pub fn pods(dir: &Path) -> io::Result<BTreeSet<String>> {
    Ok(Records::open(dir)?.pods())
}

/// Unmounts everything that drivers have mounted for a node, as a reboot would. Returns the number of mounts.
pub fn unmount_all(dir: &Path) -> io::Result<usize> {
    let records = Records::open(dir)?;
    let paths = records.all().flat_map(|(_, record)| record.paths());
    Ok(kubelet_root::unmount_all(paths)? + kubelet_root::unshare(dir)?)
}
