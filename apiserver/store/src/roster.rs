//! The cluster's members: their infos, and the ids of removed ones.
//!
//! Which members vote is in Raft's conf state. The same log entry changes both, and there is no
//! other list, so they can't contradict each other (etcd 20967).

use crate::codec::{OLDEST_ENTRY_VERSION, Reader, put_count, put_u64, write_info};
use crate::member::{Member, MemberChange, MemberInfo, Role};
use raft::eraftpb::ConfState;
use std::collections::{BTreeMap, BTreeSet};

/// The member list, which is part of the replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Roster {
    infos: BTreeMap<u64, MemberInfo>,
    removed: BTreeSet<u64>,
}

impl Roster {
    /// The members by id. The first member has an empty info until it has published its own.
    pub(crate) fn members(&self, conf_state: &ConfState) -> Vec<Member> {
        let roles = [(&conf_state.voters, Role::Voter), (&conf_state.learners, Role::Learner)];
        let roles_by_id = roles.iter().flat_map(|(ids, role)| ids.iter().map(|id| (*id, *role)));
        let info = |id| self.infos.get(&id).cloned().unwrap_or_default();
        let mut members: Vec<_> =
            roles_by_id.map(|(id, role)| Member { id, role, info: info(id) }).collect();
        members.sort_by_key(|member| member.id);
        members
    }

    /// The newest version of log entries that all members can read.
    pub(crate) fn entry_version(&self, conf_state: &ConfState) -> u8 {
        let ids = conf_state.voters.iter().chain(&conf_state.learners);
        let level = |id| self.infos.get(id).map_or(0, |info| info.level);
        ids.map(level).min().unwrap_or(0).max(OLDEST_ENTRY_VERSION)
    }

    pub(crate) fn info(&self, id: u64) -> Option<&MemberInfo> {
        self.infos.get(&id)
    }

    pub(crate) fn removed(&self) -> &BTreeSet<u64> {
        &self.removed
    }

    pub(crate) fn is_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }

    /// Checks whether a change is valid. All members come to the same result, since it depends on
    /// the log alone.
    pub(crate) fn check(
        &self,
        change: &MemberChange,
        conf_state: &ConfState,
    ) -> Result<(), String> {
        let votes = |id| conf_state.voters.contains(id);
        let learns = |id| conf_state.learners.contains(id);
        match change {
            MemberChange::Add { id, .. } if *id == 0 => Err("0 is not a valid member id".into()),
            MemberChange::Add { id, .. } if votes(id) || learns(id) => {
                Err(format!("member {id:x} already exists"))
            }
            MemberChange::Add { id, .. } if self.is_removed(*id) => {
                Err(format!("member {id:x} was removed; its id cannot be reused"))
            }
            MemberChange::Add { id, info } | MemberChange::Update { id, info } => {
                let same =
                    |(other, known): &(&u64, &MemberInfo)| *other != id && known.name == info.name;
                match self.infos.iter().find(same) {
                    Some((other, _)) => {
                        Err(format!("member {other:x} already has the name {:?}", info.name))
                    }
                    None if matches!(change, MemberChange::Update { .. })
                        && !votes(id)
                        && !learns(id) =>
                    {
                        Err(format!("there is no member {id:x}"))
                    }
                    None => Ok(()),
                }
            }
            MemberChange::Promote(id) if votes(id) => {
                Err(format!("member {id:x} is already a voter"))
            }
            MemberChange::Promote(id) | MemberChange::Remove(id) if !votes(id) && !learns(id) => {
                Err(format!("there is no member {id:x}"))
            }
            MemberChange::Remove(id) if conf_state.voters == [*id] => {
                Err(format!("member {id:x} is the last voter"))
            }
            MemberChange::Promote(_) | MemberChange::Remove(_) => Ok(()),
        }
    }

    /// Applies a change that was checked.
    pub(crate) fn apply(&mut self, change: &MemberChange) {
        match change {
            MemberChange::Add { id, info } | MemberChange::Update { id, info } => {
                self.infos.insert(*id, info.clone());
            }
            MemberChange::Promote(_) => {}
            MemberChange::Remove(id) => {
                self.infos.remove(id);
                self.removed.insert(*id);
            }
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_count(out, self.infos.len());
        for (id, info) in &self.infos {
            put_u64(out, *id);
            write_info(out, info);
        }
        put_count(out, self.removed.len());
        self.removed.iter().for_each(|id| put_u64(out, *id));
    }

    /// Decodes the output of [`Roster::encode`]. Returns `None` if it is malformed.
    pub(crate) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let mut roster = Self::default();
        for _ in 0..reader.count().ok()? {
            roster.infos.insert(reader.u64().ok()?, reader.info().ok()?);
        }
        for _ in 0..reader.count().ok()? {
            roster.removed.insert(reader.u64().ok()?);
        }
        Some(roster)
    }

    /// Returns the roster of a new cluster derived from this one, with `new_id` as its only member. That member gets
    /// `info`, or else the info of `old_id`. All other ids count as removed.
    pub(crate) fn single_member(&self, old_id: u64, new_id: u64, info: Option<MemberInfo>) -> Self {
        let mut roster = Self { removed: self.removed.clone(), ..Self::default() };
        roster.removed.extend(self.infos.keys().filter(|id| **id != new_id));
        if let Some(info) = info.or_else(|| self.infos.get(&old_id).cloned()) {
            roster.infos.insert(new_id, info);
        }
        roster
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(name: &str) -> MemberInfo {
        MemberInfo { name: name.into(), ..MemberInfo::default() }
    }

    fn conf_state(voters: &[u64], learners: &[u64]) -> ConfState {
        ConfState::from((voters.to_vec(), learners.to_vec()))
    }

    #[test]
    fn invalid_changes_are_rejected() {
        let mut roster = Roster::default();
        roster.apply(&MemberChange::Update { id: 1, info: info("a") });
        roster.apply(&MemberChange::Add { id: 2, info: info("b") });
        roster.apply(&MemberChange::Add { id: 3, info: info("c") });
        roster.apply(&MemberChange::Remove(3));
        let conf = conf_state(&[1], &[2]);
        let rejected = [
            MemberChange::Add { id: 0, info: info("x") },
            MemberChange::Add { id: 1, info: info("x") },
            MemberChange::Add { id: 2, info: info("x") },
            MemberChange::Add { id: 3, info: info("x") },
            MemberChange::Add { id: 4, info: info("b") },
            MemberChange::Update { id: 1, info: info("b") },
            MemberChange::Update { id: 4, info: info("d") },
            MemberChange::Promote(1),
            MemberChange::Promote(4),
            MemberChange::Remove(1),
            MemberChange::Remove(3),
        ];
        for change in rejected {
            assert!(roster.check(&change, &conf).is_err(), "{change:?}");
        }
        let accepted = [
            MemberChange::Add { id: 4, info: info("c") },
            MemberChange::Update { id: 1, info: info("z") },
            MemberChange::Promote(2),
            MemberChange::Remove(2),
        ];
        for change in accepted {
            assert_eq!(roster.check(&change, &conf), Ok(()), "{change:?}");
        }
        let members = roster.members(&conf);
        assert_eq!(
            members.iter().map(|m| (m.id, m.role)).collect::<Vec<_>>(),
            [(1, Role::Voter), (2, Role::Learner)]
        );
        let mut bytes = Vec::new();
        roster.encode(&mut bytes);
        assert_eq!(Roster::decode(&mut Reader::new(&bytes)), Some(roster.clone()));
        let alone = roster.single_member(2, 9, None);
        assert_eq!(alone.info(9), Some(&info("b")));
        assert!([1, 2, 3].iter().all(|id| alone.is_removed(*id)));
    }
}
