//! What a member keeps beside its store in `server/member.json`: as whom it was added to a cluster,
//! the keys it was given until they lie in `pki/`, and that it was removed.
//!
//! The file is the one step of a join that counts: it is written whole, synced and renamed before
//! anything else is. A crash before leaves nothing, a crash after it a member that goes on. A
//! member that founded its cluster has none until it is removed.

use crate::ids::HexId;
use crate::pki::key_files::{PkiError, read_json, write_json};
use crate::pki::shared_keys::SharedKeys;
use rkube_store::Identity;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// A member as one that joins is told of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ListedMember {
    /// Its id.
    pub id: HexId,
    /// Its name.
    pub name: String,
    /// Host and port of its peer service.
    pub peer_address: String,
}

/// What became of the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum State {
    /// It was added to a cluster.
    Joined,
    /// It was removed from it, for ever.
    Removed,
}

/// The content of `member.json`.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberFile {
    /// The cluster.
    #[serde(rename = "clusterID")]
    pub cluster_id: HexId,
    /// The member.
    #[serde(rename = "memberID")]
    pub member_id: HexId,
    /// What became of it.
    pub state: State,
    /// What it was given, until that lies in `pki/`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<SharedKeys>,
    /// Whom it can ask for the first time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<ListedMember>,
}

fn path(store_dir: &Path) -> PathBuf {
    store_dir.join("member.json")
}

/// Who a member was before it was made a cluster of its own (`former.json`). It answers in these names
/// too, so that members of the clusters that were given up hear of it and stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Former {
    /// The cluster that was given up.
    #[serde(rename = "clusterID")]
    pub cluster_id: HexId,
    /// The member that it was there.
    #[serde(rename = "memberID")]
    pub member_id: HexId,
}

impl Former {
    /// All of them, the latest last.
    ///
    /// # Errors
    /// If the file can't be read or holds something else.
    pub fn load(store_dir: &Path) -> Result<Vec<Self>, PkiError> {
        Ok(read_json(Self::path(store_dir))?.unwrap_or_default())
    }

    /// Adds one.
    ///
    /// # Errors
    /// What the file system says.
    pub fn note(store_dir: &Path, identity: Identity) -> Result<(), PkiError> {
        let mut all = Self::load(store_dir)?;
        let Identity { cluster_id, member_id } = identity;
        all.push(Former { cluster_id: HexId(cluster_id), member_id: HexId(member_id) });
        write_json(&Self::path(store_dir), &all)
    }

    /// Who it was.
    pub fn identity(&self) -> Identity {
        Identity { cluster_id: self.cluster_id.0, member_id: self.member_id.0 }
    }

    fn path(store_dir: &Path) -> PathBuf {
        store_dir.join("former.json")
    }
}

impl MemberFile {
    /// Of a member that was just added.
    pub fn joined(identity: Identity, keys: SharedKeys, members: Vec<ListedMember>) -> Self {
        MemberFile {
            cluster_id: HexId(identity.cluster_id),
            member_id: HexId(identity.member_id),
            state: State::Joined,
            keys: Some(keys),
            members,
        }
    }

    /// Who it is.
    pub fn identity(&self) -> Identity {
        Identity { cluster_id: self.cluster_id.0, member_id: self.member_id.0 }
    }

    /// Reads the file of a store's directory; None if there is none.
    ///
    /// # Errors
    /// If it can't be read or holds something else.
    pub fn load(store_dir: &Path) -> Result<Option<Self>, PkiError> {
        read_json(path(store_dir))
    }

    /// Writes the file so that a crash leaves the old one or the new one; makes the directory.
    ///
    /// # Errors
    /// What the file system says.
    pub fn save(&self, store_dir: &Path) -> Result<(), PkiError> {
        let path = path(store_dir);
        make_durable_dir(store_dir).map_err(|source| PkiError::File {
            action: "failed to write",
            path: path.clone(),
            source,
        })?;
        write_json(&path, self)
    }

    /// Removes the file. A member that has started has its keys in `pki/` and its id in the store.
    ///
    /// # Errors
    /// What the file system says.
    pub fn forget(store_dir: &Path) -> Result<(), PkiError> {
        let path = path(store_dir);
        match std::fs::remove_file(&path) {
            Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
                Err(PkiError::File { action: "failed to remove", path, source })
            }
            _ => Ok(()),
        }
    }

    /// Notes that this member was removed from its cluster.
    ///
    /// # Errors
    /// What the file system says.
    pub fn mark_removed(store_dir: &Path, identity: Identity) -> Result<(), PkiError> {
        let removed = MemberFile {
            cluster_id: HexId(identity.cluster_id),
            member_id: HexId(identity.member_id),
            state: State::Removed,
            keys: None,
            members: Vec::new(),
        };
        removed.save(store_dir)
    }
}

/// Makes a directory and those above it, and syncs what names them.
fn make_durable_dir(dir: &Path) -> std::io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    let parent = dir.parent().filter(|p| !p.as_os_str().is_empty());
    if let Some(parent) = parent {
        make_durable_dir(parent)?;
    }
    std::fs::create_dir(dir)?;
    rkube_process::file::sync_parent(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys() -> SharedKeys {
        SharedKeys {
            ca_certificate: "c".into(),
            ca_key: "k".into(),
            service_account_key: "s".into(),
            ..SharedKeys::default()
        }
    }

    #[test]
    fn ids_are_sixteen_digits() {
        assert_eq!(HexId(255).to_string(), "00000000000000ff");
        assert_eq!("00000000000000fF".parse(), Ok(HexId(255)));
        for bad in ["", "ff", "+0000000000000ff", "g000000000000000", "00000000000000ff0"] {
            assert!(bad.parse::<HexId>().unwrap_err().contains("16 hexadecimal digits"), "{bad}");
        }
        let large = HexId(u64::MAX >> 1);
        let text = serde_json::to_string(&large).unwrap();
        assert_eq!(text, "\"7fffffffffffffff\"");
        assert_eq!(serde_json::from_str::<HexId>(&text).unwrap(), large);
    }

    #[test]
    fn whole_private_and_read_back() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let store = dir.path().join("data/server");
        assert!(MemberFile::load(&store).unwrap().is_none());
        let identity = Identity { cluster_id: 7, member_id: u64::MAX >> 1 };
        MemberFile::joined(identity, keys(), Vec::new()).save(&store).unwrap();
        let read = MemberFile::load(&store).unwrap().unwrap();
        assert_eq!((read.identity(), read.state), (identity, State::Joined));
        assert!(read.keys == Some(keys()));
        let mode = std::fs::metadata(path(&store)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);

        MemberFile::mark_removed(&store, identity).unwrap();
        let read = MemberFile::load(&store).unwrap().unwrap();
        assert_eq!(read.state, State::Removed);
        assert!(read.keys.is_none());
    }

    #[test]
    fn a_crash_while_writing_leaves_nothing_and_rubbish_is_told() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("member.json.new"), "{\"clus").unwrap();
        assert!(MemberFile::load(dir.path()).unwrap().is_none());
        let identity = Identity { cluster_id: 1, member_id: 2 };
        MemberFile::joined(identity, keys(), Vec::new()).save(dir.path()).unwrap();
        assert!(MemberFile::load(dir.path()).unwrap().is_some());
        std::fs::write(path(dir.path()), "{\"clus").unwrap();
        assert!(MemberFile::load(dir.path()).err().unwrap().to_string().contains("member.json"));
    }
}
