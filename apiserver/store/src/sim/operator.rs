//! The simulated operator, which grows the cluster to its target size and replaces members.

use super::clients::Response;
use super::member::{Machine, info};
use super::plan::MS;
use super::{SimEvent, World};
use crate::error::StoreError;
use crate::files::Bootstrap;
use crate::member::{Identity, Member, MemberChange, Role};
use std::collections::VecDeque;

/// The operator's pending tasks, which run one at a time.
#[derive(Default)]
pub(super) struct Operator {
    /// Members still to be added.
    pub(super) grow: usize,
    victims: VecDeque<u64>,
    step: Step,
    /// The token of the call in flight, 0 if there is none.
    pub(super) token: u64,
    tries: u32,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Step {
    #[default]
    Idle,
    Removing(u64),
    Adding(u64),
    /// Waiting for the member to become a voter.
    Joining(u64),
}

impl Operator {
    /// Schedules the member to be removed and replaced.
    pub(super) fn replace(&mut self, id: u64) {
        if !self.victims.contains(&id) && self.step != Step::Removing(id) {
            self.victims.push_back(id);
        }
    }

    /// True if the member is being added, so it may not be in the member list yet.
    pub(super) fn is_joining(&self, id: u64) -> bool {
        matches!(self.step, Step::Adding(other) | Step::Joining(other) if other == id)
    }

    pub(super) fn is_busy(&self) -> bool {
        self.grow > 0 || !self.victims.is_empty() || self.step != Step::Idle
    }
}

impl World {
    /// The member list of the member with the highest applied index.
    pub(super) fn members(&self) -> Vec<Member> {
        let cores = self.machines.values().filter(|m| !m.gone);
        let cores = cores.filter_map(|m| m.process.as_ref()).map(|p| p.replica.core());
        let newest = cores.max_by_key(|core| core.state().applied_index);
        newest.map(|core| core.members()).unwrap_or_default()
    }

    pub(super) fn operate(&mut self) {
        let wait = self.random.around(150 * MS);
        self.at(wait, SimEvent::Operate);
        if self.operator.token != 0 || self.quiet {
            return;
        }
        let members = self.members();
        let change = match self.operator.step {
            Step::Idle => return self.begin_task(),
            Step::Removing(id) => MemberChange::Remove(id),
            Step::Adding(id) => MemberChange::Add { id, info: info(id) },
            Step::Joining(id) => {
                let votes = |m: &Member| m.id == id && m.role == Role::Voter;
                if members.iter().any(votes) {
                    self.count("promoted");
                    self.note(id, "promoted", 0, 0);
                    self.operator.step = Step::Idle;
                } else if self.machines.get(&id).is_none_or(|m| m.damaged) {
                    self.operator.step = Step::Idle;
                }
                return;
            }
        };
        let mut working = self.working();
        working.retain(|id| members.iter().any(|member| member.id == *id));
        if let Some(to) = self.random.pick(&working) {
            self.request_change(to, change);
        }
    }

    fn begin_task(&mut self) {
        self.operator.tries = 0;
        if let Some(victim) = self.operator.victims.pop_front() {
            self.operator.step = Step::Removing(victim);
        } else if self.operator.grow > 0 {
            self.operator.grow -= 1;
            let id = self.random.next().max(1);
            self.operator.step = Step::Adding(id);
        }
    }

    pub(super) fn changed(&mut self, response: Response) {
        self.operator.token = 0;
        self.operator.tries += 1;
        let done = match response {
            Response::Written(Ok(_)) => true,
            Response::Written(Err(StoreError::Members(reason))) => {
                // An earlier attempt succeeded, but its response was lost.
                reason.contains("already exists") || reason.contains("there is no member")
            }
            _ => false,
        };
        match self.operator.step {
            Step::Removing(id) if done => {
                self.note(id, "was removed", 0, 0);
                self.count("replaced member");
                self.operator.grow += 1;
                self.operator.step = Step::Idle;
            }
            Step::Removing(id) if self.operator.tries > 40 => {
                // Too many other members are unreachable. Retry later if the member is damaged, and otherwise give up.
                self.operator.step = Step::Idle;
                if self.machines.get(&id).is_some_and(|m| m.damaged) {
                    self.operator.replace(id);
                }
            }
            Step::Adding(id) if done => {
                self.note(id, "was added", 0, 0);
                let identity = Identity { cluster_id: self.cluster, member_id: id };
                self.machines.insert(id, Machine::new(id, Bootstrap::Join(identity)));
                self.operator.step = Step::Joining(id);
                let wait = self.random.below(500 * MS);
                self.at(wait, SimEvent::Boot(id));
            }
            _ => {}
        }
    }
}
