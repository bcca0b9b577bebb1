//! The last phase of a run: all faults end, and the cluster must serve again, have lost nothing,
//! and have the same state on all members.

use super::plan::{MS, SECOND, TICK};
use super::{SimEvent, World};

/// How long the healed cluster may take until every member serves requests.
const RECOVERY_TIMEOUT: u64 = 10 * SECOND;
/// How long the members may take to converge after the last request.
const CONVERGENCE_TIMEOUT: u64 = 5 * SECOND;

impl World {
    /// Ends all faults and restarts stopped members.
    pub(super) fn heal(&mut self) {
        self.note(0, "heal", 0, 0);
        self.healed = Some(self.now);
        self.dying.clear();
        self.plan.drop = 0;
        self.plan.duplicate = 0;
        self.plan.reorder = 0;
        self.net.heal(self.now);
        let ids: Vec<_> = self.machines.keys().copied().collect();
        for id in ids {
            let Some(machine) = self.machines.get_mut(&id) else { continue };
            machine.slow_until = 0;
            machine.tick = TICK;
            machine.disk.limit(None);
            machine.disk.cancel_fault();
            let down = machine.process.is_none() && !machine.gone && !machine.damaged;
            self.resume(id);
            let wait = self.random.below(500 * MS);
            if down {
                self.at(wait, SimEvent::Boot(id));
            }
        }
        for member in self.members() {
            if self.machines.get(&member.id).is_some_and(|m| !m.gone && !m.damaged) {
                self.add_client(Some(member.id));
            }
        }
        self.at(RECOVERY_TIMEOUT, SimEvent::StopRequests);
    }

    /// Checks that every member has served a request, and stops all clients.
    pub(super) fn stop_requests(&mut self) {
        self.quiet = true;
        self.at(CONVERGENCE_TIMEOUT, SimEvent::End);
        let members = self.members();
        let listed = |id| members.iter().any(|member| member.id == id);
        for machine in self.machines.values() {
            let id = machine.id;
            if !listed(id) && machine.process.is_some() && !self.operator.is_joining(id) {
                self.fail(id, "it was removed and is there yet");
            }
            if listed(id) && !machine.works() && !machine.damaged {
                self.fail(id, "it is a member and does not work");
            }
        }
        if self.leader().is_none() {
            self.fail(0, "there is no leader ten seconds after all was healed");
        }
        for client in &self.clients {
            let Some(id) = client.probe.filter(|id| listed(*id)) else { continue };
            if client.completed != (true, true) {
                let (write, read) = client.completed;
                self.fail(id, &format!("healed, it served a write: {write}, a read: {read}"));
            }
        }
    }

    pub(super) fn end(&mut self) {
        self.ended = true;
        let checked = self.check.end();
        self.expect(0, checked);
        let members = self.members();
        let head = self.check.head();
        let mut states = Vec::new();
        for member in &members {
            let machine = self.machines.get(&member.id).filter(|m| !m.damaged);
            let Some(process) = machine.and_then(|m| m.process.as_ref()) else { continue };
            let state = process.replica.state();
            states.push((member.id, state.applied_index, state.root.revision, state.hash));
            self.bounded(member.id);
        }
        let Some((_, index, _, hash)) = states.first().copied() else {
            self.fail(0, "no member is running");
        };
        for (id, applied, revision, state) in states {
            if (applied, state) != (index, hash) || revision != head {
                let reason =
                    format!("it ends at entry {applied}, revision {revision}; {index}, {head}");
                self.fail(id, &reason);
            }
        }
        self.note(0, "end", index, hash);
    }

    /// Checks that disk usage and queue lengths are within the bounds that the data and the settings imply.
    fn bounded(&self, id: u64) {
        let Some(machine) = self.machines.get(&id) else { return };
        let Some(process) = &machine.process else { return };
        let state = process.replica.state();
        let content: usize = state.root.clone().into_objects().map(|o| o.json_len() + 300).sum();
        let remembered = 40 * state.remembered.iter(0).count();
        let snapshots = 3 * (content + remembered + 4096) as u64;
        let log = 4 * self.plan.snapshot_every + 6 * self.plan.segment_bytes;
        let used = machine.disk.used();
        if used > snapshots + log {
            let reason = format!("{used} bytes on disk, expected {snapshots} and {log}");
            self.fail(id, &reason);
        }
        let waiting = process.replica.backlog();
        if waiting > 64 {
            self.fail(id, &format!("{waiting} items are pending although there are no requests"));
        }
    }
}
