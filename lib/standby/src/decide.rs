//! The leader's part of the rules: decides on the roles of the volumes that a pod uses together, and describes their
//! state.
//!
//! # Guarantees
//!
//! - [`decide`] returns a promotion only if no roles need a change, and if all of this holds for every volume:
//!   - The primary has not reported, and its standby has had no contact with it for [`PROMOTION_TIMEOUT`], or for
//!     `UNCONFIRMED_TIMEOUT` if only the leader cannot reach its machine. Its machine has not responded to the leader.
//!     Both are unnecessary if the primary has given up one of the volumes.
//!   - The class fails over automatically, and the roles are armed.
//!   - The standby is that of the other volumes, and has a copy of the present epoch that is within `maxDataLoss`.
//! - There is no promotion if the view has an obstacle, or has a shared volume unless the primary fails the standby's probes.
//! - The rules arm a volume only after its standby has received a copy in the present epoch. Arming starts a new epoch.
//! - A primary whose machine is up without its agent is disarmed, because nothing would stop its pods in a later partition.
//! - Otherwise, roles change only if the primary has reported that its data is not lost, or if a node knows a later epoch.
//!
//! # Assumptions
//!
//! - Reports may be outdated. So the caller applies an action only if the roles are unchanged, and commits a promotion only
//!   after the standby is sealed.
//! - A missing report means that the node's state is unknown, and not that the node has stopped.

use crate::replica::PROMOTION_TIMEOUT;
use rkube_api::extensions::standby::{Policy, Roles};
use rkube_api::registry::human_duration;
use rkube_wire::volumes::standby::{Checkpoint, Report, State};
use std::collections::BTreeMap;
use std::time::Duration;

/// A primary that has missed its standby for this long is disarmed, so that it need not stop its pods.
const DISARM_TIMEOUT: Duration = Duration::from_secs(5);
/// Replaces [`PROMOTION_TIMEOUT`] if the standby's probes do not confirm that the primary's machine is down.
const UNCONFIRMED_TIMEOUT: Duration = Duration::from_secs(90);
const MANUAL_FAILOVER: &str =
    "a failover is manual, because the standby runs one of fewer than three members";

/// A volume's roles, and the reports of the nodes that responded.
#[derive(Clone, Debug)]
pub struct Observed {
    pub roles: Roles,
    /// That of its class.
    pub policy: Policy,
    pub reports: BTreeMap<String, Report>,
}

/// What the leader's attempt to connect to the machine of a silent primary has shown.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Machine {
    /// The leader has not tried, or could not.
    #[default]
    Unknown,
    /// Its kernel has responded.
    Up,
    Unreachable,
}

/// Volumes of one primary.
#[derive(Clone, Debug, Default)]
pub struct View {
    pub volumes: Vec<Observed>,
    /// The node that all should have as their standby. Without one, each keeps its own, unless that was removed.
    pub desired_standby: Option<String>,
    /// Whether the Node of the present standby was deleted.
    pub is_standby_removed: bool,
    /// Whether the primary's node is marked as unreachable, and fails the standby's probes.
    pub fails_probes: bool,
    /// Needed if [`View::is_primary_silent`].
    pub machine: Machine,
    /// Why the pods could not run on the standby, or why there is none.
    pub obstacle: Option<String>,
    /// Whether the pods could not run on any other node, so that stopping them in a partition would gain nothing.
    pub is_pinned: bool,
    /// Whether the control plane fails with the standby's machine. No leader could then disarm the primary, which would
    /// stop its pods.
    pub is_standby_needed_for_quorum: bool,
    /// A further volume of the pods, such as an NFS export, to which they could also write from the standby.
    pub shared_volume: Option<String>,
}

#[derive(Debug, PartialEq)]
pub enum Action {
    /// Replace the roles of the volume with this index.
    Update(usize, Roles),
    /// Seal this node if the primary has been silent for that long, and make it the primary of all volumes.
    Promote(String, Duration),
}

impl Observed {
    pub fn primary(&self) -> Option<&Report> {
        self.reports.get(&self.roles.primary)
    }

    pub fn standby(&self) -> Option<&Report> {
        self.reports.get(self.roles.standby.as_ref()?)
    }

    /// A copy on another node than the primary.
    pub fn copy_on(&self, node: &str) -> Option<&Checkpoint> {
        if node == self.roles.primary {
            return None;
        }
        self.reports.get(node)?.copy.as_ref()
    }

    /// Whether the standby has received a copy in this epoch, which also shows that the primary knows the epoch.
    pub fn is_confirmed(&self) -> bool {
        let copy = self.standby().and_then(|standby| standby.copy.as_ref());
        copy.is_some_and(|copy| copy.epoch == self.roles.epoch)
    }

    /// What keeps the standby from receiving copies.
    pub fn trouble(&self) -> Option<String> {
        let node = self.roles.standby.as_ref()?;
        match (self.primary(), self.standby()) {
            (_, None) => Some(format!("its standby, node {node}, does not respond")),
            (Some(primary), _) if primary.silence >= DISARM_TIMEOUT => Some(format!(
                "node {} cannot reach the kubelet's port on its standby, node {node}",
                self.roles.primary
            )),
            (_, Some(standby)) => standby.error.as_ref().map(|why| format!("node {node}: {why}")),
        }
    }

    /// The roles of a node that knows a later epoch than the cluster. That happens if the cluster was restored from a
    /// backup, and has not replaced the volume's data since then.
    fn later_roles(&self) -> Option<Roles> {
        let known = self.reports.values().filter_map(|report| report.roles.as_ref());
        let latest = known.max_by_key(|roles| roles.epoch)?;
        if latest.epoch <= self.roles.epoch {
            return None;
        }
        let mut later = latest.clone();
        for node in self.roles.holders() {
            if latest.holders().all(|holder| holder != node) {
                later.former.insert(node.clone());
            }
        }
        Some(later)
    }

    /// The roles that suit a primary which works.
    fn next_roles(&self, primary: &Report, view: &View) -> Roles {
        let roles = &self.roles;
        let own_standby = if view.is_standby_removed { None } else { roles.standby.as_deref() };
        let desired_standby = view.desired_standby.as_deref().or(own_standby);
        let keeps_standby = desired_standby == roles.standby.as_deref();
        // Only a new epoch opens a standby that an aborted promotion has sealed.
        let is_sealed = self.standby().is_some_and(|standby| standby.sealed);
        let can_fail_over = view.is_automatic(self) && !view.is_pinned;
        let reaches_standby = primary.silence < DISARM_TIMEOUT;
        let has_copy = roles.armed || self.is_confirmed();
        let armed = can_fail_over && reaches_standby && has_copy;

        let mut next = if !keeps_standby || is_sealed {
            roles.with_roles(&roles.primary, desired_standby)
        } else if armed != roles.armed {
            Roles { armed, ..roles.with_roles(&roles.primary, desired_standby) }
        } else {
            roles.clone()
        };
        next.policy = self.policy;
        for node in &roles.former {
            let has_deleted_copy =
                self.reports.get(node).is_some_and(|report| report.roles.is_none());
            if has_deleted_copy {
                next.former.remove(node);
            }
        }
        next
    }

    /// The roles that should replace the present ones.
    fn changed_roles(&self, view: &View) -> Option<Roles> {
        if let Some(later) = self.later_roles() {
            return Some(later);
        }
        let is_unfenced =
            view.machine == Machine::Up && self.is_primary_silent_for(PROMOTION_TIMEOUT);
        if is_unfenced && self.roles.armed {
            return Some(self.roles.with_roles(&self.roles.primary, self.roles.standby.as_deref()));
        }
        let working_primary = self.primary().filter(|primary| !primary.lost)?;
        let next = self.next_roles(working_primary, view);
        (next != self.roles).then_some(next)
    }

    /// Whether the primary does not respond to the leader, and has had no contact with its standby for that long.
    fn is_primary_silent_for(&self, time: Duration) -> bool {
        self.primary().is_none() && self.standby().is_some_and(|standby| standby.silence >= time)
    }

    /// Why this volume would not be promoted to `node` without the user.
    fn blocker(&self, node: Option<&String>) -> Option<&'static str> {
        let has_same_standby = self.roles.standby.as_ref() == node;
        let standby = match self.standby() {
            Some(standby) if has_same_standby && standby.copy.is_some() => standby,
            _ => return Some("no standby with a copy responds"),
        };
        if !self.policy.automatic {
            return Some("its class has failover: manual");
        }
        if standby.age > self.policy.max_data_loss() {
            return Some("the copy is older than maxDataLoss");
        }
        if !self.roles.armed || !self.is_confirmed() {
            return Some("it was unprotected at that time, so its pods may still be running");
        }
        None
    }
}

impl View {
    fn is_automatic(&self, volume: &Observed) -> bool {
        volume.policy.automatic && !self.is_standby_needed_for_quorum
    }

    /// Whether the primary has been silent for so long that the state of its machine matters.
    pub fn is_primary_silent(&self) -> bool {
        self.volumes.iter().any(|volume| volume.is_primary_silent_for(PROMOTION_TIMEOUT))
    }

    fn has_primary_given_up(&self) -> bool {
        self.volumes.iter().any(|volume| volume.primary().is_some_and(|primary| primary.given_up))
    }

    /// The standby of the first volume, to which all would be promoted.
    fn standby(&self) -> Option<&String> {
        self.volumes.first()?.roles.standby.as_ref()
    }

    /// Why the standby would not be promoted without the user.
    fn blocker(&self) -> Option<String> {
        if self.machine == Machine::Up {
            return Some("its machine is up, so its pods may still be running".into());
        }
        let is_disarmed = self.volumes.iter().any(|volume| !volume.roles.armed);
        if self.is_standby_needed_for_quorum && is_disarmed {
            return Some(MANUAL_FAILOVER.into());
        }
        for volume in &self.volumes {
            if let Some(blocker) = volume.blocker(self.standby()) {
                return Some(blocker.into());
            }
        }
        self.obstacle.clone().or_else(|| self.second_writer())
    }

    /// The containers of an isolated machine continue if its agent is down too. Their writes to the replicated volumes would be set aside,
    /// but those to any other volume would mix with their successors'.
    fn second_writer(&self) -> Option<String> {
        let volume = self.shared_volume.as_ref()?;
        let may_still_run = !self.fails_probes;
        may_still_run.then(|| format!("its machine may be up, so {volume} could get two writers"))
    }

    fn promotion(&self) -> Option<Action> {
        let standby = self.standby()?;
        // The seal then causes the silence that the promotion waits for.
        if self.has_primary_given_up() {
            let promotion = Action::Promote(standby.clone(), Duration::ZERO);
            return self.blocker().is_none().then_some(promotion);
        }
        let min_silence = match self.machine {
            _ if self.fails_probes => PROMOTION_TIMEOUT,
            Machine::Unreachable => UNCONFIRMED_TIMEOUT,
            Machine::Up | Machine::Unknown => return None,
        };
        let has_failed =
            self.volumes.iter().all(|volume| volume.is_primary_silent_for(min_silence));
        let is_allowed = self.blocker().is_none();
        (has_failed && is_allowed).then(|| Action::Promote(standby.clone(), min_silence))
    }
}

/// Changes of roles come first, because a promotion relies on the present ones.
pub fn decide(view: &View) -> Vec<Action> {
    let mut actions = Vec::new();
    for (index, volume) in view.volumes.iter().enumerate() {
        if let Some(roles) = volume.changed_roles(view) {
            actions.push(Action::Update(index, roles));
        }
    }
    if actions.is_empty() {
        actions.extend(view.promotion());
    }
    actions
}

/// The state of one of the volumes, with its reason.
pub fn assess(view: &View, volume: &Observed) -> (State, String) {
    assess_failed_primary(view, volume).unwrap_or_else(|| assess_copy(view, volume))
}

/// `None` if the primary works.
fn assess_failed_primary(view: &View, volume: &Observed) -> Option<(State, String)> {
    let node = &volume.roles.primary;
    let has_copy = volume.roles.holders().any(|holder| volume.copy_on(holder).is_some());
    let awaiting_user = if has_copy { State::Stranded } else { State::Unprotected };
    if let Some(primary) = volume.primary() {
        let error = primary.error.as_deref().unwrap_or("the data cannot be opened");
        return primary.lost.then(|| (awaiting_user, format!("node {node}: {error}")));
    }
    let silence = volume.standby().map_or(Duration::MAX, |standby| standby.silence);
    if silence < DISARM_TIMEOUT {
        return None;
    }
    if silence >= PROMOTION_TIMEOUT
        && let Some(blocker) = view.blocker()
    {
        return Some((awaiting_user, format!("node {node} does not respond, and {blocker}")));
    }
    Some((State::Unprotected, format!("node {node} does not respond")))
}

fn assess_copy(view: &View, volume: &Observed) -> (State, String) {
    if let Some(reason) = volume.trouble().or_else(|| view.obstacle.clone()) {
        return (State::Unprotected, reason);
    }
    if let Some(error) = volume.primary().and_then(|primary| primary.error.as_ref()) {
        return (State::Unprotected, format!("node {}: {error}", volume.roles.primary));
    }
    let standby = volume.standby();
    let limit = volume.policy.max_data_loss();
    if standby.is_some_and(|standby| standby.age > limit) {
        let limit = human_duration(limit.as_secs().try_into().unwrap_or(i64::MAX));
        return (
            State::Unprotected,
            format!("the copy is older than maxDataLoss, which is {limit}"),
        );
    }
    if standby.is_none_or(|standby| standby.copy.is_none()) {
        return (State::Starting, "the first copy is not complete".into());
    }
    let follows_policy = volume.roles.armed == view.is_automatic(volume);
    if !volume.is_confirmed() || !follows_policy {
        return (State::Starting, "the copy is being updated".into());
    }
    if volume.policy.automatic && view.is_standby_needed_for_quorum {
        return (State::Protected, MANUAL_FAILOVER.into());
    }
    (State::Protected, String::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node a has failed 31 seconds ago, and b has a recent copy.
    fn failed() -> View {
        let policy = Policy { interval_seconds: 60, automatic: true, max_data_loss_seconds: 300 };
        let roles = Roles { armed: true, ..Roles::new("a", policy).with_roles("a", Some("b")) };
        let snapshot = "1".into();
        let standby = "b".into();
        let report = Report {
            roles: Some(roles.clone()),
            silence: Duration::from_secs(31),
            copy: Some(Checkpoint {
                snapshot,
                time: jiff::Timestamp::UNIX_EPOCH,
                epoch: 2,
                standby,
            }),
            ..Report::default()
        };
        let volume = Observed { roles, policy, reports: [("b".into(), report)].into() };
        View {
            volumes: vec![volume.clone(), volume],
            fails_probes: true,
            machine: Machine::Unreachable,
            ..View::default()
        }
    }

    fn standby(view: &mut View) -> &mut Report {
        view.volumes[1].reports.get_mut("b").unwrap()
    }

    #[test]
    fn promotion_needs_every_condition_on_every_volume() {
        assert_eq!(decide(&failed()), [Action::Promote("b".into(), PROMOTION_TIMEOUT)]);
        type Case = (fn(&mut View), State, &'static str);
        let cases: [Case; 8] = [
            (|view| standby(view).silence = Duration::from_secs(29), State::Unprotected, "respond"),
            (|view| view.fails_probes = false, State::Unprotected, "respond"),
            (|view| standby(view).age = Duration::from_secs(301), State::Stranded, "maxDataLoss"),
            (|view| view.volumes[1].policy.automatic = false, State::Stranded, "manual"),
            (|view| view.volumes[1].roles.armed = false, State::Stranded, "running"),
            (|view| view.volumes[1].roles.epoch += 1, State::Stranded, "running"),
            (|view| view.obstacle = Some("a taint".into()), State::Stranded, "a taint"),
            (|view| standby(view).copy = None, State::Unprotected, "a copy responds"),
        ];
        for (change, state, reason) in cases {
            let mut view = failed();
            change(&mut view);
            let (actual, message) = assess(&view, &view.volumes[1]);
            assert!(
                decide(&view).is_empty() && actual == state && message.ends_with(reason),
                "{message}"
            );
        }
    }

    #[test]
    fn primary_with_a_failed_file_system_is_replaced_under_the_same_conditions() {
        let with_primary = |given_up| {
            let mut view = View { fails_probes: false, machine: Machine::Unknown, ..failed() };
            standby(&mut view).silence = Duration::ZERO;
            for volume in &mut view.volumes {
                volume.reports.insert("a".into(), Report::default());
            }
            let failed = Report { lost: true, given_up, ..Report::default() };
            view.volumes[1].reports.insert("a".into(), failed);
            view
        };
        assert_eq!(decide(&with_primary(true)), [Action::Promote("b".into(), Duration::ZERO)]);
        assert_eq!(decide(&with_primary(false)), []);
        let mut outdated = with_primary(true);
        standby(&mut outdated).age = Duration::from_secs(301);
        assert_eq!(decide(&outdated), []);
        assert_eq!(assess(&outdated, &outdated.volumes[1]).0, State::Stranded);
    }

    #[test]
    fn pods_with_a_shared_volume_fail_over_only_if_their_machine_is_down() {
        for (fails_probes, shared_volume, state) in [
            (true, Some("nfs"), State::Unprotected),
            (false, None, State::Unprotected),
            (false, Some("nfs"), State::Stranded),
        ] {
            let mut view =
                View { fails_probes, shared_volume: shared_volume.map(String::from), ..failed() };
            view.volumes.remove(0);
            view.volumes[0].reports.get_mut("b").unwrap().silence = UNCONFIRMED_TIMEOUT;
            assert_eq!(assess(&view, &view.volumes[0]).0, state);
            assert_eq!(decide(&view).is_empty(), state == State::Stranded);
        }
    }

    #[test]
    fn primary_without_its_agent_is_disarmed_instead_of_replaced() {
        for fails_probes in [true, false] {
            let mut view = View { machine: Machine::Up, fails_probes, ..failed() };
            view.volumes.truncate(1);
            view.volumes[0].reports.get_mut("b").unwrap().silence = UNCONFIRMED_TIMEOUT;
            let disarmed = view.volumes[0].roles.with_roles("a", Some("b"));
            assert_eq!(decide(&view), [Action::Update(0, disarmed.clone())]);
            view.volumes[0].roles = disarmed;
            for machine in [Machine::Up, Machine::Unreachable] {
                view.machine = machine;
                assert_eq!(decide(&view), []);
                assert_eq!(assess(&view, &view.volumes[0]).0, State::Stranded);
            }
        }
    }

    #[test]
    fn promotion_needs_evidence_about_the_machine() {
        let mut view = View { machine: Machine::Unknown, fails_probes: false, ..failed() };
        view.volumes.truncate(1);
        view.volumes[0].reports.get_mut("b").unwrap().silence = UNCONFIRMED_TIMEOUT;
        assert_eq!(decide(&view), []);
        view.machine = Machine::Unreachable;
        assert_eq!(decide(&view), [Action::Promote("b".into(), UNCONFIRMED_TIMEOUT)]);
    }

    #[test]
    fn primary_is_disarmed_if_its_pods_cannot_fail_over() {
        let mut view = failed();
        view.volumes.truncate(1);
        view.volumes[0].reports.insert("a".into(), Report::default());
        assert_eq!(decide(&view), []);
        view.is_pinned = true;
        let old = &view.volumes[0].roles;
        let disarmed = Roles { armed: false, epoch: old.epoch + 1, ..old.clone() };
        assert_eq!(decide(&view), [Action::Update(0, disarmed)]);
    }

    #[test]
    fn primary_is_disarmed_if_the_control_plane_would_fail_with_the_standby() {
        let mut view = View { is_standby_needed_for_quorum: true, ..failed() };
        view.volumes.truncate(1);
        let volume = &mut view.volumes[0];
        volume.reports.insert("a".into(), Report::default());
        let disarmed = volume.roles.with_roles("a", Some("b"));
        assert_eq!(decide(&view), [Action::Update(0, disarmed)]);
        view.volumes[0].roles.armed = false;
        assert_eq!(decide(&view), []);
        assert_eq!(assess(&view, &view.volumes[0]), (State::Protected, MANUAL_FAILOVER.into()));
    }

    #[test]
    fn restored_cluster_takes_over_the_later_roles_of_a_node() {
        let mut view = failed();
        let later = view.volumes[1].roles.switched_to("b");
        standby(&mut view).roles = Some(later.clone());
        assert_eq!(decide(&view), [Action::Update(1, later)]);
    }
}
