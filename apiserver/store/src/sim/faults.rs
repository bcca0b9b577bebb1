//! Injects faults according to the run's plan.

use super::plan::{Fault, MS, SECOND, TICK};
use super::{Input, SimEvent, World};
use crate::disk::sim::Fault as DiskFault;

/// The end of a fault, or its next step.
#[derive(Clone, Copy)]
pub(super) enum Repair {
    /// Restores the link in this direction.
    Link(u64, u64),
    /// The disk has free space again.
    DiskSpace(u64),
    Clock(u64),
    /// Not a repair: the process dies, with a power loss if true.
    Death(u64, bool),
    /// A flapping link, with the number of remaining flaps.
    Flap(u64, u64, u32),
}

impl World {
    /// Injects a random fault and schedules the next one.
    pub(super) fn inject_fault(&mut self) {
        if self.healed.is_some() {
            return;
        }
        let next = self.random.around(self.plan.fault_interval);
        self.at(next, SimEvent::InjectFault);
        if let Some((fault, name)) = self.plan.first.last().copied()
            && self.apply_fault(fault)
        {
            self.plan.first.pop();
            return self.count(name);
        }
        let all: u64 = self.plan.faults.iter().map(|(.., weight)| weight).sum();
        let mut remaining = self.random.below(all);
        let mut faults = self.plan.faults.iter();
        let chosen = faults.find(|(.., weight)| match remaining.checked_sub(*weight) {
            Some(rest) => {
                remaining = rest;
                false
            }
            None => true,
        });
        let Some((fault, name, _)) = chosen.copied() else { return };
        if self.apply_fault(fault) {
            self.count(name);
        }
    }

    /// Returns false if the fault is not possible now.
    fn apply_fault(&mut self, fault: Fault) -> bool {
        let working = self.working();
        let Some(mut id) = self.random.pick(&working) else { return false };
        if self.random.permille(400) {
            // Often target the leader, whose faults matter most.
            id = self.leader().filter(|id| working.contains(id)).unwrap_or(id);
        }
        self.note(id, "fault", fault as u64, 0);
        match fault {
            Fault::Kill | Fault::PowerLoss => {
                let power = fault == Fault::PowerLoss;
                if self.random.permille(500) {
                    self.dying.insert(id, power);
                } else {
                    self.kill(id, power)
                }
            }
            Fault::AllPowerLoss => working.iter().for_each(|id| self.kill(*id, true)),
            Fault::Stop => {
                self.at(0, SimEvent::Input { to: id, boot: 0, input: Input::Stop });
            }
            Fault::Pause => self.pause(id),
            Fault::PauseLeader => match self.leader().filter(|id| working.contains(id)) {
                Some(leader) => self.pause(leader),
                None => return false,
            },
            Fault::CutOne | Fault::CutOneWay | Fault::CutRing | Fault::CutHalf => {
                return self.cut(fault, id);
            }
            Fault::Break | Fault::Delay | Fault::Flap => return self.bad_link(fault, id),
            Fault::Eio | Fault::Full | Fault::SlowDisk => self.bad_disk(fault, id),
            Fault::Drift => self.drift(id),
            Fault::Flip => return self.begin_flip(),
            Fault::Election => return self.election(&working),
            Fault::Replace => return self.replace_one(id),
            Fault::RemoveLeader => return self.leader().is_some_and(|id| self.replace_one(id)),
        }
        true
    }

    // Processes.

    /// If the member is due to crash in its next write, schedules the crash before that write completes.
    pub(super) fn write_begins(&mut self, id: u64, boot: u64) {
        if let Some(power) = self.dying.remove(&id) {
            let soon = self.random.below(self.plan.disk.max(2) / 2);
            self.at(soon, SimEvent::Die { id, boot, power });
        }
    }

    pub(super) fn die(&mut self, id: u64, boot: u64, power: bool) {
        let process = self.machines.get(&id).and_then(|machine| machine.process.as_ref());
        if self.healed.is_none() && process.is_some_and(|process| process.boot == boot) {
            self.kill(id, power);
        }
    }

    /// Kills the process, possibly in the middle of a write. With a power loss, unsynced data is lost as well.
    pub(super) fn kill(&mut self, id: u64, power: bool) {
        let within = self.random.below(6);
        let seed = self.random.next();
        let log = self.random.permille(600);
        let save = self.random.permille(500);
        let receive = self.random.permille(500);
        let Some(machine) = self.machines.get_mut(&id) else { return };
        let Some(mut process) = machine.process.take() else { return };
        let disk = machine.disk.clone();
        // Only one of the threads makes progress before the crash.
        let mut working = true;
        if log && !process.log.tasks.is_empty() {
            process.log.die_within(within);
        } else if save && process.snapshot.is_some() {
            disk.fail_at(disk.operations() + 1 + within, DiskFault::Crash);
            let _ = process.save_snapshot(&disk);
        } else if receive && !process.chunks.is_empty() {
            disk.fail_at(disk.operations() + 1 + within, DiskFault::Crash);
            let _ = process.receive();
        } else {
            working = false;
        }
        if working {
            self.count("death in a write");
        }
        // Destructors may clean up files, which a dead process would not.
        disk.fail_at(disk.operations() + 1, DiskFault::Crash);
        self.process_ended(id, &process, !power);
        drop(process);
        if power {
            disk.power_loss(seed);
        } else {
            disk.restart();
        }
        let slow = self.random.around(if power { SECOND } else { 300 * MS });
        let wait = if self.random.permille(400) { slow / 50 } else { slow };
        self.at(wait, SimEvent::Boot(id));
    }

    fn pause(&mut self, id: u64) {
        let Some(machine) = self.machines.get_mut(&id) else { return };
        machine.paused = Some(Default::default());
        let wait = self.random.between(100 * MS, 4 * SECOND);
        self.at(wait, SimEvent::Resume(id));
    }

    /// Pauses the leader, and kills and restarts the other members during the election.
    fn election(&mut self, working: &[u64]) -> bool {
        let Some(leader) = self.leader().filter(|id| working.contains(id)) else { return false };
        self.pause(leader);
        for id in working.iter().filter(|id| **id != leader) {
            for _ in 0..2 {
                let wait = self.random.between(400, 1600) * MS;
                let power = self.random.permille(500);
                self.at(wait, SimEvent::Repair(Repair::Death(*id, power)));
            }
        }
        true
    }

    // Links.

    fn others(&self, id: u64) -> Vec<u64> {
        let alive = self.machines.values().filter(|m| !m.gone && !m.damaged && m.id != id);
        alive.map(|m| m.id).collect()
    }

    fn cut(&mut self, fault: Fault, id: u64) -> bool {
        let others = self.others(id);
        let mut cuts = Vec::new();
        match fault {
            Fault::CutOne => cuts.extend(others.iter().flat_map(|o| [(id, *o), (*o, id)])),
            Fault::CutOneWay => {
                let out = self.random.permille(500);
                for other in others {
                    if self.random.permille(700) {
                        cuts.push(if out { (id, other) } else { (other, id) });
                    }
                }
            }
            // No member reaches all others: each is partitioned from one other.
            Fault::CutRing => {
                let mut ring = others;
                ring.push(id);
                if ring.len() < 3 {
                    return false;
                }
                let skip = self.random.below(ring.len() as u64) as usize;
                for place in (0..ring.len()).filter(|place| *place != skip || ring.len() > 3) {
                    let a = ring[place];
                    let b = ring[(place + 2) % ring.len()];
                    cuts.extend([(a, b), (b, a)]);
                }
            }
            _ => {
                let mut side = Vec::new();
                for member in &others {
                    if self.random.permille(500) {
                        side.push(*member);
                    }
                }
                side.push(id);
                for a in &side {
                    for b in others.iter().filter(|b| !side.contains(b)) {
                        cuts.extend([(*a, *b), (*b, *a)]);
                    }
                }
            }
        }
        let lasts = self.random.between(200 * MS, 5 * SECOND);
        for (from, to) in &cuts {
            self.net.cut(*from, *to, true);
            self.at(lasts, SimEvent::Repair(Repair::Link(*from, *to)));
            // After a long silence the members notice that the connection is broken.
            let notice = self.random.between(SECOND, 4 * SECOND);
            if notice < lasts {
                self.net_lost(*from, *to, notice);
            }
        }
        !cuts.is_empty()
    }

    fn net_lost(&mut self, a: u64, b: u64, after: u64) {
        for (to, peer) in [(a, b), (b, a)] {
            self.at(after, SimEvent::Input { to, boot: 0, input: Input::LinkLost(peer) });
        }
    }

    fn bad_link(&mut self, fault: Fault, id: u64) -> bool {
        let others = self.others(id);
        let Some(other) = self.random.pick(&others) else { return false };
        match fault {
            Fault::Break => self.break_link(id, other),
            Fault::Flap => self.at(0, SimEvent::Repair(Repair::Flap(id, other, 6))),
            _ => {
                // The delay is as often far below the election timeout as above it.
                let long = self.random.between(20 * MS, 10 * SECOND);
                let extra = (long / SECOND * long / 10).max(20 * MS);
                let until = self.now + self.random.between(100 * MS, 3 * SECOND);
                self.net.delay(id, other, extra, until);
                if self.random.permille(500) {
                    self.net.delay(other, id, extra, until);
                }
            }
        }
        true
    }

    fn break_link(&mut self, a: u64, b: u64) {
        let until = self.now + self.random.between(MS, SECOND);
        self.net.break_link(a, b, until);
        self.net_lost(a, b, MS);
    }

    // Disks and clocks.

    fn bad_disk(&mut self, fault: Fault, id: u64) {
        let soon = self.random.between(1, 12);
        let limit_permille = self.random.between(400, 1100);
        let lasts = self.random.between(SECOND, 8 * SECOND);
        let until = self.now + lasts;
        let Some(machine) = self.machines.get_mut(&id) else { return };
        match fault {
            Fault::Eio => machine.disk.fail_at(machine.disk.operations() + soon, DiskFault::Io),
            Fault::Full => {
                // Other processes immediately take most of the space that is freed during the fault.
                machine.disk.limit(Some(machine.disk.used() * limit_permille / 1000));
                self.at(lasts, SimEvent::Repair(Repair::DiskSpace(id)));
            }
            _ => machine.slow_until = until,
        }
    }

    fn drift(&mut self, id: u64) {
        let tick = self.random.between(20 * MS, 120 * MS);
        let lasts = self.random.between(SECOND, 8 * SECOND);
        if let Some(machine) = self.machines.get_mut(&id) {
            machine.tick = tick;
            self.at(lasts, SimEvent::Repair(Repair::Clock(id)));
        }
    }

    /// Only a minority may lose its data. Members that are damaged, joining or being removed count towards it.
    fn may_lose_one(&self) -> bool {
        !self.operator.is_busy()
            && self.flip_next.is_none()
            && !self.machines.values().any(|m| !m.gone && (m.damaged || m.flipped))
    }

    /// Stops a member to flip a bit in its files. At its next start it either fails to open, or the bit is irrelevant.
    fn begin_flip(&mut self) -> bool {
        if !self.may_lose_one() || self.flip_next.is_some() {
            return false;
        }
        let working = self.working();
        let Some(id) = self.random.pick(&working) else { return false };
        self.flip_next = Some(id);
        self.at(0, SimEvent::Input { to: id, boot: 0, input: Input::Stop });
        true
    }

    /// Flips a bit in the files of a stopped member.
    pub(super) fn flip_bit(&mut self, id: u64) {
        let Some(files) = self.machines.get(&id).map(super::Machine::files) else { return };
        let place = self.random.below(files.len() as u64) as usize;
        let bit = self.random.next();
        let Some(machine) = self.machines.get_mut(&id) else { return };
        let Some(file) = files.get(place) else { return };
        let used = machine.disk.content(file);
        // Only zeros follow the written data.
        let bytes = used.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        if bytes == 0 {
            return;
        }
        machine.disk.flip(file, (bit % (8 * bytes as u64)) as usize);
        machine.flipped = true;
    }

    fn replace_one(&mut self, id: u64) -> bool {
        let may = self.may_lose_one() && self.members().iter().any(|member| member.id == id);
        if may {
            self.operator.replace(id);
        }
        may
    }

    // Repairs.

    pub(super) fn repair(&mut self, repair: Repair) {
        match repair {
            Repair::Link(from, to) => self.net.cut(from, to, false),
            Repair::Death(id, power) if self.healed.is_none() => self.kill(id, power),
            Repair::Death(..) => {}
            Repair::DiskSpace(id) => {
                if let Some(machine) = self.machines.get_mut(&id) {
                    machine.disk.limit(None);
                }
            }
            Repair::Clock(id) => {
                if let Some(machine) = self.machines.get_mut(&id) {
                    machine.tick = TICK;
                }
            }
            Repair::Flap(a, b, times) if times > 0 && self.healed.is_none() => {
                self.break_link(a, b);
                let wait = self.random.between(50 * MS, 600 * MS);
                self.at(wait, SimEvent::Repair(Repair::Flap(a, b, times - 1)));
            }
            Repair::Flap(..) => {}
        }
    }
}
