//! Which cluster a backup belongs to.
//!
//! A cluster is named by the start of the UID of its namespace `kube-system`. That namespace cannot be deleted, and is in
//! every backup. So the name survives a restore, a recovery of the quorum and a rotation of the keys, unlike the store's
//! cluster ID and the CA.

use super::archive::{DecryptedBackup, Passphrase};
use super::location::Location;
use super::name::{MANUAL, Name};
use anyhow::{Context, Result};
use nix::sys::memfd::{MFdFlags, memfd_create};
use parking_lot::Mutex;
use rkube_api::object::{name, uid};
use rkube_apiserver::membership::restoration::Restoration;
use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Arc;
use tokio::task::spawn_blocking;

pub const NAMESPACE: &str = "kube-system";
const NAME_DIGITS: usize = 8;
/// How many manual backups are opened, the newest first. Each costs a download and a key derivation.
const MAX_OPENED_MANUAL: usize = 10;

/// The name of the cluster whose [`NAMESPACE`] has this UID.
pub fn cluster_name(namespace_uid: &str) -> String {
    namespace_uid.chars().filter(char::is_ascii_alphanumeric).take(NAME_DIGITS).collect()
}

/// The cluster in a backup.
pub struct Origin {
    pub cluster: String,
    pub nodes: Vec<String>,
}

impl Origin {
    pub fn of_state(state: &Restoration) -> Result<Self> {
        let namespace = state.get("namespaces", ("", NAMESPACE))?;
        let namespace = namespace.context("the backup has no namespace kube-system")?;
        let nodes = state.list("nodes")?.iter().map(|node| name(node).to_owned()).collect();
        Ok(Origin { cluster: cluster_name(uid(&namespace)), nodes })
    }

    /// The state has Secrets in plain text, so its file is only in memory.
    pub fn of_backup(backup: &DecryptedBackup) -> Result<Self> {
        let mut file = File::from(memfd_create(c"backup", MFdFlags::MFD_CLOEXEC)?);
        backup.extract(&mut file)?;
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        Origin::of_state(&Restoration::read(Path::new(&path))?)
    }
}

/// A backup in a location.
#[derive(Clone, Debug)]
pub struct Identified {
    pub name: Name,
    /// `None` if the name has no cluster, and the backup was not opened or has another passphrase.
    pub cluster: Option<String>,
}

/// Opens the backups whose names have no cluster.
pub struct Identifier {
    passphrase: Arc<Passphrase>,
    opened: Mutex<BTreeMap<Name, Option<String>>>,
}

impl Identifier {
    pub fn new(passphrase: Arc<Passphrase>) -> Self {
        Identifier { passphrase, opened: Mutex::default() }
    }

    /// Keeps the order of `names`, which have the oldest first. A member has one cluster, so one of its backups is opened.
    pub async fn identify(&self, location: &Location, names: Vec<Name>) -> Result<Vec<Identified>> {
        let mut of_member = BTreeMap::new();
        let mut opened_manual = 0;
        let mut backups = Vec::new();
        for name in names.into_iter().rev() {
            let cluster = if name.cluster.is_some() {
                name.cluster.clone()
            } else if name.creator != MANUAL {
                if !of_member.contains_key(&name.creator) {
                    of_member.insert(name.creator.clone(), self.open(location, &name).await?);
                }
                of_member[&name.creator].clone()
            } else if opened_manual < MAX_OPENED_MANUAL {
                opened_manual += 1;
                self.open(location, &name).await?
            } else {
                None
            };
            backups.push(Identified { name, cluster });
        }
        backups.reverse();
        Ok(backups)
    }

    /// `None` if the file was read, and the passphrase does not open it.
    async fn open(&self, location: &Location, name: &Name) -> Result<Option<String>> {
        if let Some(cluster) = self.opened.lock().get(name) {
            return Ok(cluster.clone());
        }
        let sealed = location.get(&name.to_string()).await?;
        let passphrase = Arc::clone(&self.passphrase);
        let open = move || {
            let backup = DecryptedBackup::new(sealed, &passphrase).ok();
            backup.as_ref().map(Origin::of_backup).transpose()
        };
        let origin = spawn_blocking(open).await?;
        let origin = origin.with_context(|| format!("failed to read {location}/{name}"))?;
        let cluster = origin.map(|origin| origin.cluster);
        self.opened.lock().insert(name.clone(), cluster.clone());
        Ok(cluster)
    }
}
