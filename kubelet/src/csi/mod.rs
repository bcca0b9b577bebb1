//! Volumes of storage drivers (CSI): the node's half.
//!
//! A driver is a pod like any other. It makes itself known by a socket ([`registry`]), says where it is
//! ([`node`]), and is asked to make volumes ready and to show them to pods ([`volumes`]). What it was asked
//! is written down before it is asked ([`record`]), and everything is safe to ask again: an agent or a
//! driver that dies in the midst of a call does it once more.

mod attachment;
mod driver;
mod facts;
mod folders;
mod growth;
mod node;
mod record;
mod registry;
mod stats;
mod volume;
mod volumes;

pub use registry::{Failure, install};
pub use volume::Volume;
pub use volumes::{Published, Wanted};

use crate::config::KubeletConfig;
use crate::objects::Objects;
use crate::recorder::Recorder;
use crate::turns::Turns;
use driver::Driver;
use folders::Folders;
use kube::Client;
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

/// So long a pod waits for something that may come at any moment, before its user hears why; it goes on
/// waiting then.
const PATIENCE: Duration = Duration::from_secs(10);

/// A driver that has registered, and the socket by which it did.
#[derive(Debug, Clone)]
struct Registered {
    socket: PathBuf,
    driver: Driver,
}

/// What a node knows of its drivers and their volumes.
pub struct Csi {
    /// The node's name.
    node: String,
    client: Client,
    objects: Arc<Objects>,
    recorder: Recorder,
    notes: PathBuf,
    folders: Folders,
    drivers: watch::Sender<BTreeMap<String, Registered>>,
    records: Mutex<Records>,
    /// Volumes that this agent had staged; for those of one before it is asked again.
    staged: Mutex<BTreeSet<String>>,
    /// Held while a volume's driver works on it.
    turns: Turns,
    /// Volumes that must not be detached, and those of which the API knows it.
    in_use: watch::Sender<BTreeSet<String>>,
    told_in_use: watch::Sender<BTreeSet<String>>,
    /// What the controller says is attached here.
    attached: watch::Sender<BTreeSet<String>>,
    /// What the drivers say of this node.
    infos: Mutex<BTreeMap<String, node::Info>>,
    /// Held while the node's objects are written.
    telling: tokio::sync::Mutex<()>,
    /// The Node's uid; empty until it has registered.
    node_uid: watch::Sender<String>,
    /// A volume may have lost its last pod.
    released: tokio::sync::Notify,
}

impl Csi {
    /// That of a node with these settings, with what the agent before has left.
    pub fn new(
        config: &KubeletConfig,
        client: Client,
        objects: Arc<Objects>,
        recorder: Recorder,
    ) -> Self {
        let notes = notes(config);
        let records = Records::open(&notes);
        Self {
            node: config.node_name.clone(),
            client,
            objects,
            recorder,
            folders: Folders::new(&config.kubelet_root_dir),
            drivers: watch::Sender::default(),
            staged: Mutex::default(),
            turns: Turns::default(),
            in_use: watch::Sender::new(records.in_use()),
            told_in_use: watch::Sender::default(),
            attached: watch::Sender::default(),
            infos: Mutex::default(),
            telling: tokio::sync::Mutex::default(),
            node_uid: watch::Sender::default(),
            released: tokio::sync::Notify::new(),
            records: Mutex::new(records),
            notes,
        }
    }

    /// Follows drivers, and lets go of volumes that nobody uses, until dropped.
    pub fn start(self: &Arc<Self>, tasks: &Tasks) -> [AbortOnDropHandle<()>; 2] {
        if let Err(error) = self.folders.prepare(&self.notes) {
            let root = self.folders.registry();
            tracing::warn!(%error, folder = %root.display(), "failed to prepare the CSI directories; CSI drivers cannot run on this node");
        }
        let (node, unused) = (self.clone(), self.clone());
        [
            tasks.spawn("csi-node", move || node.clone().keep_node()),
            tasks.spawn("csi-unstage", move || unused.clone().unstage_unused()),
        ]
    }

    /// Where plugins make themselves known.
    pub fn registry(&self) -> PathBuf {
        self.folders.registry()
    }

    /// The node has registered under this uid.
    pub fn on_node(&self, uid: &str) {
        self.node_uid.send_replace(uid.to_owned());
    }

    /// The node's object says that these volumes are attached.
    pub fn on_attached(&self, names: BTreeSet<String>) {
        tell(&self.attached, names);
    }

    /// Names of volumes that the controller must leave attached.
    pub fn in_use(&self) -> watch::Receiver<BTreeSet<String>> {
        self.in_use.subscribe()
    }

    /// The API has heard that these are in use.
    pub fn on_told(&self, names: BTreeSet<String>) {
        self.told_in_use.send_replace(names);
    }

    /// Returns once the API knows which volumes are in use.
    pub async fn until_told(&self) {
        let is_current = |told: &BTreeSet<String>| *told == *self.in_use.borrow();
        // The sender is our own.
        let _ = self.told_in_use.subscribe().wait_for(is_current).await;
    }

    fn remember(&self, name: &str, socket: &Path, driver: Driver) {
        let registered = Registered { socket: socket.to_owned(), driver };
        self.drivers.send_modify(|all| drop(all.insert(name.to_owned(), registered)));
    }

    /// Forgets drivers by their sockets; gives their names.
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

    /// A driver that may be about to register.
    async fn driver_soon(&self, name: &str) -> Result<Driver, String> {
        let mut drivers = self.drivers.subscribe();
        let coming = drivers.wait_for(|drivers| drivers.contains_key(name));
        drop(tokio::time::timeout(PATIENCE, coming).await);
        self.driver(name)
    }

    fn driver(&self, name: &str) -> Result<Driver, String> {
        let drivers = self.drivers.borrow();
        let found = drivers.get(name).map(|known| known.driver.clone());
        found.ok_or_else(|| {
            format!("driver name {name} not found in the list of registered CSI drivers")
        })
    }
}

/// Tells of names, if they are others than before.
fn tell(who: &watch::Sender<BTreeSet<String>>, names: BTreeSet<String>) {
    who.send_if_modified(|known| {
        let is_news = *known != names;
        *known = names;
        is_news
    });
}

/// Our own folder for what is written down of drivers and volumes.
pub fn notes(config: &KubeletConfig) -> PathBuf {
    config.data_dir.join("csi")
}

/// Uids of the pods that may have volumes of drivers.
pub fn pods(notes: &Path) -> BTreeSet<String> {
    Records::open(notes).pods()
}

/// Takes away what drivers have mounted for a node, as a boot would; says how much there was.
///
/// # Errors
/// The kernel's.
pub fn unmount_all(notes: &Path) -> io::Result<usize> {
    let records = Records::open(notes);
    let paths = records.all().flat_map(|(_, record)| record.paths());
    Ok(folders::unmount_all(paths)? + folders::unshare(notes)?)
}
