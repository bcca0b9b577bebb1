//! The `members` resource: the control plane members and their health, computed from Raft state on each request. It
//! needs no quorum: any surviving member reports what it knows.

use crate::core::Core;
use crate::ids::HexId;
use crate::outbound::peers::PeerStatus;
use anyhow::Result;
use rkube_store::{Leadership, Member, Progress, Role, Status};
use serde_json::{Value, json};
use std::collections::HashMap;
use std::time::Duration;

/// How long to wait for the status of a member that has no link.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// Two clocks that differ by no more than this agree.
const MAX_CLOCK_DIFFERENCE_SECONDS: i64 = 4;

/// The health of a member that cannot write.
const DISK_FULL: &str =
    "DiskFull: no disk space for the log; the member resumes once space is freed";

/// A snapshot of what this member knows about all members.
struct ClusterState {
    local_id: u64,
    members: Vec<Member>,
    status: Status,
    leadership: Leadership,
    progress: Vec<Progress>,
    silence: Duration,
    statuses: HashMap<u64, Result<PeerStatus>>,
}

/// Lists the members as API objects.
pub async fn list(api: &Core) -> Vec<Value> {
    let storage = &api.storage;
    let local_id = storage.identity().member_id;
    let members = storage.members();
    let others: Vec<Member> = members.iter().filter(|m| m.id != local_id).cloned().collect();
    let ids: Vec<u64> = others.iter().map(|m| m.id).collect();
    let statuses = match api.peers.get() {
        Some(peers) if !others.is_empty() => peers.statuses(others, STATUS_TIMEOUT).await,
        _ => Vec::new(),
    };
    let leadership = *storage.leadership().borrow();
    let known = ClusterState {
        local_id,
        members,
        status: storage.status(),
        leadership,
        progress: storage.progress(),
        silence: storage.leader_contact(),
        statuses: ids.into_iter().zip(statuses).collect(),
    };
    objects(&known, storage.identity().cluster_id)
}

/// The member's object name: its name in lowercase, or its ID if it has none.
fn name_of(member: &Member) -> String {
    match member.info.name.as_str() {
        "" => HexId(member.id).to_string(),
        name => name.to_lowercase(),
    }
}

fn objects(known: &ClusterState, cluster_id: u64) -> Vec<Value> {
    let statuses: Vec<Option<PeerStatus>> =
        known.members.iter().map(|member| known.status_of(member)).collect();
    let newest = statuses.iter().flatten().map(|s| s.commit.max(s.applied_index)).max();
    let newest = newest.unwrap_or(0).max(known.status.commit);
    let leader = known.leader(&statuses);
    let mut list: Vec<Value> = known
        .members
        .iter()
        .zip(&statuses)
        .map(|(member, status)| {
            // A new leader has no progress for an unreachable member.
            let progress = known.progress.iter().find(|p| p.id == member.id && p.matched > 0);
            let applied = status.as_ref().map(|s| s.applied_index);
            let applied = applied.or_else(|| progress.map(|p| p.matched));
            let version = status.as_ref().map(|s| s.version.clone()).filter(|v| !v.is_empty());
            let mut state = json!({
                "role": role(member, leader),
                "health": known.health(member),
                "version": version.unwrap_or_else(|| member.info.version.clone()),
            });
            if let Some(applied) = applied {
                state["appliedIndex"] = applied.into();
                state["lag"] = newest.saturating_sub(applied).into();
            }
            if let Some(status) = status {
                state["term"] = status.term.into();
                state["revision"] = status.revision.into();
                state["stateHash"] = format!("{:016x}", status.state_hash).into();
            }
            json!({
                "apiVersion": "rkube.dev/v1", "kind": "Member",
                "metadata": {"name": name_of(member), "uid": uid(cluster_id, member.id)},
                "spec": {
                    "id": HexId(member.id),
                    "voter": member.role == Role::Voter,
                    "apiURL": member.info.api_url,
                    "peerAddress": member.info.peer_address,
                },
                "status": state,
            })
        })
        .collect();
    list.sort_by(|a, b| {
        let name = |v: &Value| v["metadata"]["name"].as_str().map(str::to_owned);
        name(a).cmp(&name(b))
    });
    list
}

impl ClusterState {
    /// The status that a member reports for itself.
    fn status_of(&self, member: &Member) -> Option<PeerStatus> {
        if member.id != self.local_id {
            return self.statuses.get(&member.id)?.as_ref().ok().cloned();
        }
        Some(PeerStatus {
            id: self.local_id,
            term: self.status.term,
            commit: self.status.commit,
            applied_index: self.status.applied_index,
            revision: self.status.revision,
            state_hash: self.status.state_hash,
            leader: self.leadership.leader,
            version: rkube_process::version::of_member(),
            disk_full: self.status.disk_full,
            clock_ahead: 0,
        })
    }

    /// The leader, according to the member with the highest term.
    fn leader(&self, statuses: &[Option<PeerStatus>]) -> u64 {
        let claims = statuses.iter().flatten().filter(|s| s.leader != 0);
        claims.max_by_key(|s| s.term).map_or(0, |s| s.leader)
    }

    /// The health of a member whose clock is this many seconds ahead of the reporting member's. The median of all clocks
    /// counts as right; with two members, that of the reporting one does.
    fn clock_health(&self, ahead: i64) -> String {
        let others = self.statuses.values().flatten().map(|status| status.clock_ahead);
        let mut clocks = Vec::from_iter(others.chain([0]));
        clocks.sort_unstable();
        let middle = &clocks[(clocks.len() - 1) / 2..=clocks.len() / 2];
        let median = middle.iter().min_by_key(|clock| clock.abs()).unwrap_or(&0);
        match ahead - median {
            skew if skew.abs() <= MAX_CLOCK_DIFFERENCE_SECONDS => "Ok".into(),
            skew if skew > 0 => format!("ClockSkew: {skew} s ahead of the other members"),
            skew => format!("ClockSkew: {} s behind the other members", -skew),
        }
    }

    /// The health of a member: `Ok`, a description of its problem, or empty if unknown.
    fn health(&self, member: &Member) -> String {
        if member.id == self.local_id {
            let silence = self.silence.as_secs();
            return match silence {
                0..=2 if self.status.disk_full => DISK_FULL.into(),
                0..=2 => self.clock_health(0),
                _ => format!("NoLeader: no contact with a leader for {silence} s"),
            };
        }
        match self.statuses.get(&member.id) {
            Some(Ok(status)) if status.leader == 0 => "NoLeader".into(),
            Some(Ok(status)) if status.disk_full => DISK_FULL.into(),
            Some(Ok(status)) => self.clock_health(status.clock_ahead),
            Some(Err(why)) => format!("Unreachable: {why:#}"),
            None => {
                let progress = self.progress.iter().find(|p| p.id == member.id);
                let active = progress.map(|p| p.active);
                match active {
                    Some(true) => "Ok".into(),
                    Some(false) => "Unreachable".into(),
                    None => String::new(),
                }
            }
        }
    }
}

fn role(member: &Member, leader: u64) -> &'static str {
    match member.role {
        _ if member.id == leader => "leader",
        Role::Voter => "voter",
        Role::Learner => "learner",
    }
}

/// Derives a UID that is unique across the members of all clusters.
fn uid(cluster_id: u64, member_id: u64) -> String {
    let bytes = (u128::from(cluster_id) << 64) | u128::from(member_id);
    let hex = format!("{bytes:032x}");
    format!("{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_store::MemberInfo;

    fn member(id: u64, role: Role) -> Member {
        let info = MemberInfo {
            name: format!("m{id}"),
            peer_address: format!("192.0.2.{id}:2380"),
            api_url: format!("https://192.0.2.{id}:6443"),
            version: "old".into(),
            ..MemberInfo::default()
        };
        Member { id, role, info }
    }

    /// The view of member 1: 2 leads, 3 is unreachable and 4 is a learner.
    fn known() -> ClusterState {
        let peer_status = |id, applied_index| PeerStatus {
            id,
            term: 5,
            commit: 100,
            applied_index,
            revision: 90,
            state_hash: 0xabc,
            leader: 2,
            version: "new".into(),
            disk_full: false,
            clock_ahead: 0,
        };
        ClusterState {
            local_id: 1,
            members: vec![
                member(1, Role::Voter),
                member(2, Role::Voter),
                member(3, Role::Voter),
                member(4, Role::Learner),
            ],
            status: Status { term: 4, commit: 80, applied_index: 80, ..Status::default() },
            leadership: Leadership { term: 4, leader: 1, leads: false },
            progress: Vec::new(),
            silence: Duration::ZERO,
            statuses: HashMap::from([
                (2, Ok(peer_status(2, 100))),
                (3, Err(anyhow::anyhow!("connection refused"))),
                (4, Ok(peer_status(4, 40))),
            ]),
        }
    }

    #[test]
    fn roles_lag_and_health_follow_the_highest_term() {
        let list = objects(&known(), 7);
        let column = |part: &str, field: &str| -> Vec<Value> {
            list.iter().map(|m| m[part][field].clone()).collect()
        };
        assert_eq!(column("status", "role"), ["voter", "leader", "voter", "learner"]);
        assert_eq!(column("status", "lag"), [json!(20), json!(0), Value::Null, json!(60)]);
        assert_eq!(column("status", "term"), [json!(4), json!(5), Value::Null, json!(5)]);
        let health = ["Ok", "Ok", "Unreachable: connection refused", "Ok"];
        assert_eq!(column("status", "health"), health);
        assert_eq!(column("status", "version")[2], "old");
        assert_eq!(column("status", "stateHash")[1], "0000000000000abc");
        assert_eq!(column("metadata", "uid")[0], "00000000-0000-0007-0000-000000000001");
    }

    #[test]
    fn full_disk_and_clock_skew_are_reported() {
        let mut known = known();
        known.status.disk_full = true;
        if let Some(Ok(status)) = known.statuses.get_mut(&2) {
            status.disk_full = true;
        }
        if let Some(Ok(status)) = known.statuses.get_mut(&4) {
            status.clock_ahead = -90;
        }
        let list = objects(&known, 7);
        let health = |member: usize| list[member]["status"]["health"].as_str().unwrap();
        assert!(health(0).starts_with("DiskFull") && health(1).starts_with("DiskFull"));
        assert_eq!(health(3), "ClockSkew: 90 s behind the other members");
    }

    #[test]
    fn reporting_member_is_blamed_if_only_its_clock_differs() {
        let mut known = known();
        for status in known.statuses.values_mut().flatten() {
            status.clock_ahead = -7200;
        }
        let list = objects(&known, 7);
        assert_eq!(list[0]["status"]["health"], "ClockSkew: 7200 s ahead of the other members");
        assert_eq!(list[1]["status"]["health"], "Ok");
    }

    #[test]
    fn member_without_a_leader_reports_no_leader() {
        let mut known = known();
        known.silence = Duration::from_secs(12);
        known.leadership.leader = 0;
        known.statuses.clear();
        let list = objects(&known, 7);
        assert_eq!(list[0]["status"]["health"], "NoLeader: no contact with a leader for 12 s");
        assert_eq!(list[1]["status"]["role"], "voter");
        // The other members were not queried, so their health is empty.
        assert_eq!(list[1]["status"]["health"], "");
    }
}
