//! Decides on the roles of the volumes that a pod uses together, and describes their state. Pure.
//!
//! A decision may rest on outdated reports. It takes effect only if the record is unchanged, and a promotion only after
//! the standby is sealed ([`rkube_report::volumes::replica`]).

use rkube_api::registry::human_duration;
use rkube_api::standby::{Policy, Record};
use rkube_report::volumes::replica::PROMOTION_TIMEOUT;
use rkube_report::volumes::standby::{Checkpoint, Report, State};
use std::collections::BTreeMap;
use std::time::Duration;

/// A primary that has missed its standby for this long is disarmed, so that it need not stop its pods.
const DISARM_TIMEOUT: Duration = Duration::from_secs(5);
/// Replaces [`PROMOTION_TIMEOUT`] if the primary's machine may be up. Its agent may only be restarting.
const AGENT_TIMEOUT: Duration = Duration::from_secs(90);

/// A volume's record, and the reports of the nodes that responded.
#[derive(Clone, Debug)]
pub struct Observed {
    pub record: Record,
    /// That of its class.
    pub policy: Policy,
    pub reports: BTreeMap<String, Report>,
}

/// Volumes of one primary.
#[derive(Clone, Debug, Default)]
pub struct View {
    pub volumes: Vec<Observed>,
    /// The node that all should have as their standby. Without one, each keeps its own.
    pub wanted: Option<String>,
    /// Whether the primary's node is marked as unreachable, and fails the standby's probes.
    pub is_machine_down: bool,
    /// Why the pods could not run on the standby, or why there is none.
    pub obstacle: Option<String>,
    /// Whether the pods could not run on any other node, so that stopping them in a partition would gain nothing.
    pub is_pinned: bool,
}

#[derive(Debug, PartialEq)]
pub enum Action {
    /// Replace the record of the volume with this index.
    Update(usize, Record),
    /// Seal this node if the primary has been silent for that long, and make it the primary of all volumes.
    Promote(String, Duration),
}

impl Observed {
    pub fn primary(&self) -> Option<&Report> {
        self.reports.get(&self.record.primary)
    }

    pub fn standby(&self) -> Option<&Report> {
        self.reports.get(self.record.standby.as_ref()?)
    }

    /// A copy on another node than the primary.
    pub fn copy_on(&self, node: &str) -> Option<&Checkpoint> {
        self.reports.get(node).filter(|_| node != self.record.primary)?.copy.as_ref()
    }

    /// Whether the standby has received a copy in this epoch, which also shows that the primary knows the epoch.
    pub fn is_confirmed(&self) -> bool {
        let copy = self.standby().and_then(|standby| standby.copy.as_ref());
        copy.is_some_and(|copy| copy.epoch == self.record.epoch)
    }

    /// What keeps the standby from receiving copies.
    pub fn trouble(&self) -> Option<String> {
        let node = self.record.standby.as_ref()?;
        match (self.primary(), self.standby()) {
            (_, None) => Some(format!("its standby, node {node}, does not respond")),
            (Some(primary), _) if primary.silence >= DISARM_TIMEOUT => Some(format!(
                "node {} cannot reach the kubelet's port on its standby, node {node}",
                self.record.primary
            )),
            (_, Some(standby)) => standby.error.as_ref().map(|why| format!("node {node}: {why}")),
        }
    }

    /// A node knows a later epoch than the cluster if that was restored from a backup, and has not replaced the volume's
    /// data since then ([`crate::generation::first_epoch`]).
    fn later_record(&self) -> Option<Record> {
        let known = self.reports.values().filter_map(|report| report.record.as_ref());
        let mut later = known.max_by_key(|record| record.epoch)?.clone();
        let others = self.record.holders().filter(|node| later.holders().all(|own| own != *node));
        later.former.extend(Vec::from_iter(others.cloned()));
        (later.epoch > self.record.epoch).then_some(later)
    }

    /// The record that suits a primary which works.
    fn next_record(&self, primary: &Report, view: &View) -> Record {
        let (record, standby) = (&self.record, self.standby());
        let wanted = view.wanted.as_deref().or(record.standby.as_deref());
        let is_reached = primary.silence < DISARM_TIMEOUT;
        let has_copy = record.armed || self.is_confirmed();
        let armed = self.policy.automatic && !view.is_pinned && is_reached && has_copy;
        let mut next = record.with_roles(&record.primary, wanted);
        if wanted == record.standby.as_deref() && !standby.is_some_and(|standby| standby.sealed) {
            next.armed = armed;
            next.epoch = if armed == record.armed { record.epoch } else { next.epoch };
        }
        next.former.retain(|node| {
            !record.former.contains(node)
                || self.reports.get(node).is_none_or(|r| r.record.is_some())
        });
        Record { policy: self.policy, ..next }
    }
}

pub fn decide(view: &View) -> Vec<Action> {
    let update = |(index, volume): (usize, &Observed)| {
        let working = volume.primary().filter(|primary| !primary.lost);
        let next = || Some(volume.next_record(working?, view));
        let record = volume.later_record().or_else(next)?;
        (record != volume.record).then_some(Action::Update(index, record))
    };
    let updates = Vec::from_iter(view.volumes.iter().enumerate().filter_map(update));
    let timeout = if view.is_machine_down { PROMOTION_TIMEOUT } else { AGENT_TIMEOUT };
    let is_silent = |volume: &Observed| {
        volume.primary().is_none() && volume.standby().is_some_and(|s| s.silence >= timeout)
    };
    match view.volumes.first().and_then(|volume| volume.record.standby.clone()) {
        Some(standby)
            if updates.is_empty()
                && view.volumes.iter().all(is_silent)
                && blocker(view).is_none() =>
        {
            vec![Action::Promote(standby, timeout)]
        }
        _ => updates,
    }
}

/// Why the standby would not be promoted without the user.
fn blocker(view: &View) -> Option<String> {
    let first = view.volumes.first()?.record.standby.as_ref();
    let own = |volume: &Observed| {
        let standby = volume.standby().filter(|standby| standby.copy.is_some());
        let why = match standby.filter(|_| volume.record.standby.as_ref() == first) {
            None => "no standby with a copy responds",
            Some(_) if !volume.policy.automatic => "its class has failover: manual",
            Some(standby) if standby.age > volume.policy.max_data_loss() => {
                "the copy is older than maxDataLoss"
            }
            Some(_) if !volume.record.armed || !volume.is_confirmed() => {
                "it was unprotected at that time, so its pods may still be running"
            }
            Some(_) => return None,
        };
        Some(why.to_owned())
    };
    view.volumes.iter().find_map(own).or_else(|| view.obstacle.clone())
}

/// The state of one of the volumes, with its reason.
pub fn assess(view: &View, volume: &Observed) -> (State, String) {
    let (primary, standby) = (volume.primary(), volume.standby());
    let (node, limit) = (&volume.record.primary, volume.policy.max_data_loss());
    let has_copy = volume.record.holders().any(|node| volume.copy_on(node).is_some());
    let failed = if has_copy { State::Stranded } else { State::Unprotected };
    if let Some(primary) = primary.filter(|primary| primary.lost) {
        return (failed, format!("node {node}: {}", primary.error.as_deref().unwrap_or_default()));
    }
    let silence = standby.map_or(Duration::MAX, |standby| standby.silence);
    if primary.is_none() && silence >= DISARM_TIMEOUT {
        return match blocker(view).filter(|_| silence >= PROMOTION_TIMEOUT) {
            Some(why) => (failed, format!("node {node} does not respond, and {why}")),
            None => (State::Unprotected, format!("node {node} does not respond")),
        };
    }
    let error = || Some(format!("node {node}: {}", primary?.error.as_ref()?));
    let is_copied = standby.is_some_and(|standby| standby.copy.is_some());
    if let Some(why) = volume.trouble().or_else(|| view.obstacle.clone()).or_else(error) {
        (State::Unprotected, why)
    } else if standby.is_some_and(|standby| standby.age > limit) {
        let limit = human_duration(limit.as_secs().try_into().unwrap_or(i64::MAX));
        (State::Unprotected, format!("the copy is older than maxDataLoss, which is {limit}"))
    } else if !is_copied {
        (State::Starting, "the first copy is not complete".into())
    } else if !volume.is_confirmed() || volume.record.armed != volume.policy.automatic {
        (State::Starting, "the copy is being updated".into())
    } else {
        (State::Protected, String::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node a has failed 31 seconds ago, and b has a recent copy.
    fn failed() -> View {
        let policy = Policy { interval_seconds: 60, automatic: true, max_data_loss_seconds: 300 };
        let record = Record { armed: true, ..Record::new("a", policy).with_roles("a", Some("b")) };
        let (snapshot, standby) = ("1".into(), "b".into());
        let report = Report {
            record: Some(record.clone()),
            silence: Duration::from_secs(31),
            copy: Some(Checkpoint {
                snapshot,
                time: jiff::Timestamp::UNIX_EPOCH,
                epoch: 2,
                standby,
            }),
            ..Report::default()
        };
        let volume = Observed { record, policy, reports: [("b".into(), report)].into() };
        View { volumes: vec![volume.clone(), volume], is_machine_down: true, ..View::default() }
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
            (|view| view.is_machine_down = false, State::Unprotected, "respond"),
            (|view| standby(view).age = Duration::from_secs(301), State::Stranded, "maxDataLoss"),
            (|view| view.volumes[1].policy.automatic = false, State::Stranded, "manual"),
            (|view| view.volumes[1].record.armed = false, State::Stranded, "running"),
            (|view| view.volumes[1].record.epoch += 1, State::Stranded, "running"),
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
    fn primary_is_disarmed_if_its_pods_cannot_fail_over() {
        let mut view = failed();
        view.volumes.truncate(1);
        view.volumes[0].reports.insert("a".into(), Report::default());
        assert_eq!(decide(&view), []);
        view.is_pinned = true;
        let old = &view.volumes[0].record;
        let disarmed = Record { armed: false, epoch: old.epoch + 1, ..old.clone() };
        assert_eq!(decide(&view), [Action::Update(0, disarmed)]);
    }

    #[test]
    fn restored_cluster_takes_over_the_later_record_of_a_node() {
        let mut view = failed();
        let later = view.volumes[1].record.switched_to("b");
        standby(&mut view).record = Some(later.clone());
        assert_eq!(decide(&view), [Action::Update(1, later)]);
    }
}
