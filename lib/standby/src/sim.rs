//! Runs the leader's decisions and the nodes' rules under partitions, delayed messages, crashes, drifting clocks and
//! leaders that continue after they were replaced. `STANDBY_SEEDS` sets the number of seeds.

use crate::decide::{self, Action, Observed, View, assess, decide};
use crate::replica::{FENCE_TIMEOUT, PROMOTION_TIMEOUT, Replica};
use jiff::Timestamp;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rkube_api::extensions::standby::{Policy, Roles};
use rkube_wire::volumes::standby::{Assignment, Checkpoint, Report, State};
use std::collections::BTreeMap;
use std::time::Duration;

const NODES: [&str; 3] = ["a", "b", "c"];
/// The end of a link that stands for the control plane.
const API: usize = NODES.len();
const POLICY: Policy = Policy { interval_seconds: 10, automatic: true, max_data_loss_seconds: 70 };
const FAULTY_SECONDS: u64 = 200;
const RECOVERY_SECONDS: u64 = 100;
/// A leader's steps may take this long, which adds to the age of a copy that it has accepted.
const MAX_DELAY: u64 = 40;

#[derive(Default)]
struct Machine {
    is_off: bool,
    is_agent_down: bool,
    /// Seconds of its clock for each real second.
    rate: f64,
    replica: Option<Replica>,
    /// The real time of the last write in its data, which stands for all earlier ones.
    data: Option<u64>,
    runs_pod: bool,
    /// Only an agent stops pods, so until then they may outlive a promotion.
    unfenced_until: u64,
    next_copy: u64,
}

enum Message {
    Assign(usize, Roles),
    Heartbeat {
        from: usize,
        to: usize,
        sent: Duration,
    },
    Accepted {
        from: usize,
        to: usize,
        sent: Duration,
    },
    Copy {
        from: usize,
        to: usize,
        taken: u64,
        epoch: u64,
    },
    /// A leader's steps, each with the roles on which it decided.
    Update(Roles, Roles),
    Hold(Roles, usize, Duration),
    Seal(Roles, usize, Duration),
    Commit(usize),
    Abort,
}

struct World {
    rng: SmallRng,
    now: u64,
    machines: [Machine; 3],
    /// By sender and receiver.
    cut: [[bool; 4]; 4],
    roles: Roles,
    is_held: bool,
    /// With the time of delivery.
    messages: Vec<(u64, Message)>,
    primaries: BTreeMap<u64, String>,
    promotions: usize,
    /// Whether a leader has decided to replace a primary whose machine it could reach.
    has_abandoned_machine: bool,
}

fn index(node: &str) -> usize {
    NODES.iter().position(|name| *name == node).unwrap()
}

fn time(seconds: u64) -> Timestamp {
    Timestamp::from_second(seconds as i64).unwrap()
}

impl World {
    fn new(seed: u64, drift: f64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut machines = NODES.map(|_| Machine {
            rate: rng.random_range(1.0 - drift..=1.0 + drift),
            ..Machine::default()
        });
        machines[0].data = Some(0);
        World {
            rng,
            now: 0,
            machines,
            cut: Default::default(),
            roles: Roles::new("a", POLICY),
            is_held: false,
            messages: Vec::new(),
            primaries: BTreeMap::new(),
            promotions: 0,
            has_abandoned_machine: false,
        }
    }

    fn clock(&self, node: usize) -> Duration {
        Duration::from_secs_f64(self.now as f64 * self.machines[node].rate)
    }

    fn is_up(&self, end: usize) -> bool {
        self.machines.get(end).is_none_or(|machine| !machine.is_off && !machine.is_agent_down)
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        self.is_up(from) && self.is_up(to) && !self.cut[from][to]
    }

    /// Whether the kernel of the primary's machine responds to the leader, which needs no agent.
    fn does_primary_respond(&self) -> bool {
        let node = index(&self.roles.primary);
        !self.machines[node].is_off && !self.cut[API][node] && !self.cut[node][API]
    }

    fn send(&mut self, message: Message) {
        let is_late = self.now < FAULTY_SECONDS && self.rng.random_ratio(1, 20);
        let delay = if is_late { self.rng.random_range(1..MAX_DELAY) } else { 0 };
        self.messages.push((self.now + delay, message));
    }

    fn inject_fault(&mut self) {
        let node = self.rng.random_range(0..API);
        let other = self.rng.random_range(0..=API);
        let victim = if self.rng.random() { index(&self.roles.primary) } else { node };
        match self.rng.random_range(0..220) {
            0 => self.machines[victim].is_off = true,
            1 => self.machines[victim].is_agent_down = true,
            2 | 3 => (0..=API)
                .for_each(|end| (self.cut[victim][end], self.cut[end][victim]) = (true, true)),
            4 => self.cut[victim][other] = true,
            5 => self.cut[other][victim] = true,
            6..=8 => self.start(node),
            9..=11 => self.cut = Default::default(),
            _ => {}
        }
    }

    fn start(&mut self, node: usize) {
        let clock = self.clock(node);
        let is_up = self.is_up(node);
        let machine = &mut self.machines[node];
        if !is_up && let Some(replica) = &mut machine.replica {
            replica.restart(clock);
        }
        machine.is_off = false;
        machine.is_agent_down = false;
    }

    fn run_node(&mut self, node: usize) {
        let now = self.now;
        let clock = self.clock(node);
        let is_up = self.is_up(node);
        let is_scheduled =
            self.roles.primary == NODES[node] && !self.is_held && self.reaches(node, API);
        let machine = &mut self.machines[node];
        if !is_up {
            machine.runs_pod &= !machine.is_off;
            let margin = FENCE_TIMEOUT.as_secs_f64() / machine.rate + 2.0;
            machine.unfenced_until = if machine.runs_pod { now + margin as u64 } else { 0 };
        } else if let Some(replica) = &machine.replica {
            machine.runs_pod &= replica.may_run(NODES[node], clock);
            machine.runs_pod |= is_scheduled && replica.may_start(NODES[node], clock);
        }
        machine.data = if machine.runs_pod { Some(now) } else { machine.data };
        let roles = machine.replica.as_ref().map(Replica::roles);
        let Some(roles) = roles.filter(|roles| is_up && roles.primary == NODES[node]) else {
            return;
        };
        let (Some(to), epoch) = (roles.standby.as_deref().map(index), roles.epoch) else {
            return;
        };
        if machine.next_copy <= now {
            machine.next_copy = now + POLICY.interval_seconds;
            self.send(Message::Copy { from: node, to, taken: now, epoch });
        }
        self.send(Message::Heartbeat { from: node, to, sent: clock });
    }

    fn view(&self) -> View {
        let report = |node: &String| {
            let at =
                Some(index(node)).filter(|at| self.reaches(API, *at) && self.reaches(*at, API))?;
            let replica = self.machines[at].replica.as_ref()?;
            let copied =
                replica.copy.as_ref().map_or(self.now, |copy| copy.time.as_second() as u64);
            let report = Report {
                roles: Some(replica.roles().clone()),
                silence: replica.silence(self.clock(at)),
                sealed: replica.sealed,
                copy: replica.copy.clone(),
                age: Duration::from_secs(self.now - copied),
                ..Report::default()
            };
            Some((node.clone(), report))
        };
        let reports = self.roles.holders().filter_map(report).collect();
        View {
            volumes: vec![Observed { roles: self.roles.clone(), policy: POLICY, reports }],
            ..View::default()
        }
    }

    /// Safety must not depend on the evidence of probes, or on the choice of a standby, so both are arbitrary.
    fn run_leader(&mut self) {
        for node in Vec::from_iter(self.roles.holders().map(|node| index(node))) {
            self.send(Message::Assign(node, self.roles.clone()));
        }
        let mut view = self.view();
        let other = NODES[self.rng.random_range(0..API)];
        let is_replaced = self.now < FAULTY_SECONDS && self.rng.random_ratio(1, 40);
        view.desired_standby = (other != self.roles.primary
            && (is_replaced || self.roles.standby.is_none()))
        .then(|| other.into());
        view.fails_probes = self.rng.random_ratio(9, 10);
        let does_respond = self.does_primary_respond();
        if view.is_primary_silent() {
            view.machine =
                if does_respond { decide::Machine::Up } else { decide::Machine::Unreachable };
        }
        for action in decide(&view) {
            self.has_abandoned_machine |= does_respond && matches!(action, Action::Promote(..));
            self.send(match action {
                Action::Update(_, next) => Message::Update(self.roles.clone(), next),
                Action::Promote(node, silence) => {
                    Message::Hold(self.roles.clone(), index(&node), silence)
                }
            });
        }
    }

    fn replica(&mut self, from: usize, to: usize) -> Option<(&mut Replica, Duration)> {
        if !self.reaches(from, to) {
            return None;
        }
        let clock = self.clock(to);
        Some((self.machines[to].replica.as_mut()?, clock))
    }

    fn deliver(&mut self, message: Message) -> Option<()> {
        match message {
            Message::Assign(node, roles) => self.assign(node, roles)?,
            Message::Heartbeat { from, to, sent } => {
                let (replica, clock) = self.replica(from, to)?;
                replica.accept(NODES[from], NODES[to], clock).then_some(())?;
                self.send(Message::Accepted { from, to, sent });
            }
            Message::Accepted { from, to, sent } => {
                self.replica(to, from)?.0.confirm(NODES[from], NODES[to], sent);
            }
            Message::Copy { from, to, taken, epoch } => {
                let (replica, clock) = self.replica(from, to)?;
                let is_newer = replica.copy.as_ref().is_none_or(|copy| copy.time <= time(taken));
                (is_newer && replica.accept(NODES[from], NODES[to], clock)).then_some(())?;
                let snapshot = String::new();
                let standby = String::new();
                replica.copy = Some(Checkpoint { snapshot, time: time(taken), epoch, standby });
            }
            Message::Update(old, new) if old == self.roles && !self.is_held => self.roles = new,
            Message::Hold(old, node, silence) if old == self.roles && !self.is_held => {
                self.is_held = true;
                self.send(Message::Seal(old, node, silence));
            }
            Message::Update(..) | Message::Hold(..) => {}
            Message::Seal(roles, node, silence) => {
                let is_sealed = self.replica(API, node).is_some_and(|(replica, clock)| {
                    replica.seal(roles.epoch, silence, clock);
                    replica.sealed && replica.silence(clock) >= PROMOTION_TIMEOUT
                });
                // The leader may fail before its commit.
                let commits = is_sealed && self.rng.random_ratio(4, 5);
                self.send(if commits { Message::Commit(node) } else { Message::Abort });
            }
            Message::Commit(node) => {
                self.roles = self.roles.replaced_on(NODES[node], self.now);
                self.is_held = false;
                self.promotions += 1;
            }
            Message::Abort => self.is_held = false,
        }
        Some(())
    }

    fn assign(&mut self, node: usize, roles: Roles) -> Option<()> {
        if !self.reaches(API, node) {
            return None;
        }
        let clock = self.clock(node);
        let volume = String::new();
        let group = String::new();
        let epoch = roles.epoch;
        let new = Assignment { volume, roles, bytes: 0, address: None, group, release: false };
        let machine = &mut self.machines[node];
        let replica = machine.replica.get_or_insert_with(|| Replica::new(new.clone(), clock));
        if epoch > replica.roles().epoch {
            machine.next_copy = 0;
        }
        replica.assign(new, NODES[node], clock);
        if std::mem::take(&mut replica.promoting) {
            machine.data = machine.data.or(Some(replica.copy.as_ref()?.time.as_second() as u64));
        } else if replica.roles().primary != NODES[node] {
            machine.data = None;
            machine.runs_pod = false;
        }
        Some(())
    }

    /// Returns the invariant that is violated.
    fn step(&mut self) -> Option<&'static str> {
        let former = index(&self.roles.primary);
        let promotions = self.promotions;
        if self.now.is_multiple_of(3) && !self.is_held {
            self.run_leader();
        }
        (0..API).for_each(|node| self.run_node(node));
        while let Some(next) = self.messages.iter().position(|(due, _)| *due <= self.now) {
            let (_, message) = self.messages.remove(next);
            self.deliver(message);
        }
        self.now += 1;

        if self.has_abandoned_machine {
            return Some("a machine that responds was replaced");
        }
        let current = &self.machines[index(&self.roles.primary)];
        if self.promotions > promotions {
            let copy = current.replica.as_ref().and_then(|replica| replica.copy.as_ref());
            let Some(copy) = copy else { return Some("a node without a copy was promoted") };
            let lost = self.machines[former].data?.saturating_sub(copy.time.as_second() as u64);
            if lost > POLICY.max_data_loss_seconds + 3 * MAX_DELAY {
                return Some("a promotion lost too much");
            }
        }
        for (name, machine) in NODES.iter().zip(&self.machines) {
            if machine.runs_pod && *name != self.roles.primary && machine.unfenced_until < self.now
            {
                return Some("a pod runs on a former primary");
            }
            if let Some(roles) = machine.replica.as_ref().map(Replica::roles)
                && *self.primaries.entry(roles.epoch).or_insert_with(|| roles.primary.clone())
                    != roles.primary
            {
                return Some("an epoch has two primaries");
            }
        }
        (current.runs_pod && current.data.is_none()).then_some("a pod runs without data")
    }

    fn is_protected(&self) -> bool {
        let view = self.view();
        assess(&view, &view.volumes[0]).0 == State::Protected
            && self.machines[index(&self.roles.primary)].runs_pod
    }

    /// Returns the number of promotions.
    fn run(mut self) -> Result<usize, &'static str> {
        while self.now < FAULTY_SECONDS {
            self.inject_fault();
            self.step().map_or(Ok(()), Err)?;
        }
        self.cut = Default::default();
        (0..API).for_each(|node| self.start(node));
        while !self.is_protected() || !self.messages.is_empty() {
            self.step().map_or(Ok(()), Err)?;
            if self.now > FAULTY_SECONDS + MAX_DELAY + RECOVERY_SECONDS {
                return Err("protection does not return");
            }
        }
        Ok(self.promotions)
    }
}

#[test]
fn only_the_current_primary_runs_pods_and_protection_returns() {
    let seeds = std::env::var("STANDBY_SEEDS").map_or(10_000, |seeds| seeds.parse().unwrap());
    let run =
        |seed| World::new(seed, 0.05).run().unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    let promotions: usize = (0..seeds).map(run).sum();
    println!("{promotions} promotions in {seeds} seeds");
    assert!(promotions as u64 > seeds / 4);
}

#[test]
fn simulation_detects_clocks_that_drift_beyond_the_margin() {
    let violation = (0..2000).find_map(|seed| World::new(seed, 0.4).run().err());
    assert_eq!(violation, Some("a pod runs on a former primary"));
}

/// A volume that is protected, in a world without random faults.
fn protected_world() -> World {
    let mut world = World::new(0, 0.0);
    world.now = FAULTY_SECONDS;
    while !world.is_protected() {
        assert_eq!(world.step(), None);
    }
    world
}

fn assert_pod_stays(world: &mut World, seconds: u64) {
    for _ in 0..seconds {
        assert_eq!(world.step(), None);
        assert!(world.machines[0].runs_pod);
        assert_eq!(world.promotions, 0);
    }
}

#[test]
fn failed_standby_does_not_stop_the_primary() {
    let mut world = protected_world();
    world.machines[index(world.roles.standby.as_ref().unwrap())].is_off = true;
    assert_pod_stays(&mut world, RECOVERY_SECONDS);
}

#[test]
fn stopped_agent_causes_no_failover_even_if_a_partition_follows() {
    let mut world = protected_world();
    world.machines[0].is_agent_down = true;
    assert_pod_stays(&mut world, PROMOTION_TIMEOUT.as_secs() + 5);
    world.cut[API][0] = true;
    assert_pod_stays(&mut world, RECOVERY_SECONDS);
    world.cut = Default::default();
    world.start(0);
    assert_pod_stays(&mut world, RECOVERY_SECONDS);
    assert!(world.is_protected());
}

#[test]
fn machine_without_power_fails_over() {
    let mut world = protected_world();
    world.machines[0].is_off = true;
    for _ in 0..POLICY.max_data_loss_seconds {
        assert_eq!(world.step(), None);
    }
    assert_eq!(world.promotions, 1);
}
