//! `server/member.json`: the IDs that a member was given when it joined, the shared keys until they are moved to
//! `pki/`, and whether it was removed.
//!
//! Writing this file is the commit point of a join: it is written atomically before anything else. A crash before that
//! leaves nothing, and after it the member resumes the join. A founding member has no such file until it is removed.

use crate::ids::HexId;
use crate::pki::key_files::{PkiError, read_json, write_json};
use crate::pki::shared_keys::SharedKeys;
use rkube_store::Identity;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// An existing member, as listed in the response to a join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ListedMember {
    pub id: HexId,
    pub name: String,
    /// The host and port of the member's peer service.
    pub peer_address: String,
}

/// The membership state of this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum State {
    /// The member was added to a cluster.
    Joined,
    /// It was permanently removed from its cluster.
    Removed,
}

/// The content of `member.json`.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberFile {
    #[serde(rename = "clusterID")]
    pub cluster_id: HexId,
    #[serde(rename = "memberID")]
    pub member_id: HexId,
    pub state: State,
    /// The shared keys from the join, until they are saved in `pki/`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<SharedKeys>,
    /// The members to contact at the first start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<ListedMember>,
}

fn path(store_dir: &Path) -> PathBuf {
    store_dir.join("member.json")
}

/// A member's identity before `rkube member recover` made it a new cluster (`former.json`). It still responds under
/// that identity, so that members of the abandoned cluster learn of the recovery and stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FormerIdentity {
    /// The abandoned cluster.
    #[serde(rename = "clusterID")]
    pub cluster_id: HexId,
    /// The member's ID in that cluster.
    #[serde(rename = "memberID")]
    pub member_id: HexId,
}

impl FormerIdentity {
    /// All former identities, oldest first.
    pub fn load(store_dir: &Path) -> Result<Vec<Self>, PkiError> {
        Ok(read_json(Self::path(store_dir))?.unwrap_or_default())
    }

    /// Appends a former identity to the file.
    pub fn append(store_dir: &Path, identity: Identity) -> Result<(), PkiError> {
        let mut identities = Self::load(store_dir)?;
        let Identity { cluster_id, member_id } = identity;
        identities
            .push(FormerIdentity { cluster_id: HexId(cluster_id), member_id: HexId(member_id) });
        write_json(&Self::path(store_dir), &identities)
    }

    pub fn identity(&self) -> Identity {
        Identity { cluster_id: self.cluster_id.0, member_id: self.member_id.0 }
    }

    fn path(store_dir: &Path) -> PathBuf {
        store_dir.join("former.json")
    }
}

impl MemberFile {
    /// The file of a member that has just joined.
    pub fn joined(identity: Identity, keys: SharedKeys, members: Vec<ListedMember>) -> Self {
        MemberFile {
            cluster_id: HexId(identity.cluster_id),
            member_id: HexId(identity.member_id),
            state: State::Joined,
            keys: Some(keys),
            members,
        }
    }

    pub fn identity(&self) -> Identity {
        Identity { cluster_id: self.cluster_id.0, member_id: self.member_id.0 }
    }

    /// Reads the file in a store directory. Returns `None` if it does not exist.
    pub fn load(store_dir: &Path) -> Result<Option<Self>, PkiError> {
        read_json(path(store_dir))
    }

    /// Writes the file atomically, creating the directory if necessary.
    pub fn save(&self, store_dir: &Path) -> Result<(), PkiError> {
        let path = path(store_dir);
        make_durable_dir(store_dir).map_err(|source| PkiError::File {
            action: "failed to write",
            path: path.clone(),
            source,
        })?;
        write_json(&path, self)
    }

    /// Removes the file. A member that has started has its keys in `pki/` and its ID in the store.
    pub fn forget(store_dir: &Path) -> Result<(), PkiError> {
        let path = path(store_dir);
        match std::fs::remove_file(&path) {
            Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
                Err(PkiError::File { action: "failed to remove", path, source })
            }
            _ => Ok(()),
        }
    }

    /// Records that this member was removed from its cluster.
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

/// Creates a directory and its parents, and syncs their directory entries.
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
    fn hex_id_has_exactly_sixteen_digits() {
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
    fn file_is_private_and_round_trips() {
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
    fn interrupted_write_is_ignored_and_corrupt_file_is_reported() {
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
