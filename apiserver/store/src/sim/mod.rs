//! A deterministic simulation of a whole cluster in one thread: the real code of the members
//! without its threads, over simulated disks, links and clocks, with clients, watchers and
//! controllers, and with injected faults. The same seed gives the same run, bit by bit.
//!
//! [`World`] has the state of the run and a queue of events, ordered by time and number. A member's
//! inputs go through [`shell`], which mirrors the driver and its threads; [`check`] verifies
//! invariants all along. A run has two phases: first anything may fail, then all faults end and the
//! cluster must serve again within ten seconds, with everything that it had acknowledged.

mod check;
mod clients;
mod convergence;
mod faults;
mod member;
mod net;
mod operator;
mod plan;
mod random;
#[cfg(test)]
mod read_index_tests;
mod shell;
#[cfg(test)]
mod tests;
mod trace;
mod watchers;

use crate::disk::sim::SimDisk;
use crate::files::Bootstrap;
use check::Checker;
use clients::{Call, Client, Controllers, Request, Response};
use faults::Repair;
use member::Machine;
use net::Net;
use operator::Operator;
use plan::{MS, Plan, SECOND};
use random::Random;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use trace::Trace;
use watchers::Watcher;

/// The settings of a run besides its seed.
#[derive(Clone, Debug)]
pub struct Options {
    /// The number of voters: 3 or 5.
    pub members: usize,
    /// The simulated seconds during which faults are injected.
    pub seconds: u64,
    /// The number of clients. Each runs one read or write at a time.
    pub clients: usize,
    /// Print everything that happens.
    pub log: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self { members: 3, seconds: 20, clients: 4, log: false }
    }
}

/// The statistics of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    pub seed: u64,
    /// The simulated time that elapsed.
    pub simulated: Duration,
    /// A hash of everything that happened: the same for the same seed.
    pub trace: u64,
    /// The number of traced events.
    pub events: u64,
    /// Writes acknowledged.
    pub acknowledged: u64,
    /// Reads checked.
    pub reads: u64,
    /// Terms with a leader.
    pub terms: u64,
    /// Faults injected.
    pub faults: u64,
    /// How often each fault, and each event that a set of runs should see, has happened.
    pub counts: BTreeMap<&'static str, u64>,
}

/// Runs one seed to its end.
///
/// # Panics
/// If an invariant is violated. The message has the seed, the time and the last events.
pub fn run(seed: u64, options: &Options) -> Report {
    let mut world = World::new(seed, options.clone());
    world.run();
    let faults = plan::FAULTS.iter().filter_map(|(_, name, _)| world.trace.counts.get(name));
    let faults = faults.sum();
    Report {
        faults,
        seed,
        simulated: Duration::from_micros(world.now),
        trace: world.trace.hash,
        events: world.trace.events,
        acknowledged: world.check.acknowledged,
        reads: world.check.reads,
        terms: world.check.terms() as u64,
        counts: std::mem::take(&mut world.trace.counts),
    }
}

/// An input of a member.
enum Input {
    Frame {
        from: u64,
        frame: bytes::Bytes,
    },
    Tick,
    LinkLost(u64),
    Call {
        token: u64,
        request: Request,
    },
    Log,
    Snapshot,
    Chunk,
    Control,
    /// Another member reports that this one was removed.
    Removed,
    Stop,
}

/// An event of the simulation.
enum SimEvent {
    /// An input for the process with this boot number, or for any process of the member if the number is 0.
    Input {
        to: u64,
        boot: u64,
        input: Input,
    },
    Frame {
        from: u64,
        to: u64,
        epoch: u64,
        frame: bytes::Bytes,
    },
    Boot(u64),
    Die {
        id: u64,
        boot: u64,
        power: bool,
    },
    Resume(u64),
    Request {
        to: u64,
        token: u64,
        request: Request,
    },
    Response {
        token: u64,
        response: Response,
    },
    Timeout {
        token: u64,
    },
    Act(usize),
    Retry(usize),
    Watch(usize),
    Operate,
    InjectFault,
    Repair(Repair),
    Heal,
    StopRequests,
    End,
}

/// The state of a run and its event queue.
struct World {
    seed: u64,
    options: Options,
    random: Random,
    plan: Plan,
    /// The cluster id.
    cluster: u64,
    now: u64,
    sequence: u64,
    queue: BTreeMap<(u64, u64), SimEvent>,
    trace: Trace,
    check: Checker,
    machines: BTreeMap<u64, Machine>,
    boots: u64,
    net: Net,
    clients: Vec<Client>,
    controllers: Controllers,
    /// Requests in flight, by token.
    calls: BTreeMap<u64, Call>,
    tokens: u64,
    watchers: Vec<Watcher>,
    operator: Operator,
    /// The ReadIndex contexts sent so far, which must be unique.
    contexts: BTreeSet<Vec<u8>>,
    base: Instant,
    /// The member that is being stopped to have a bit flipped.
    flip_next: Option<u64>,
    /// Members that crash during their next write. The value is true for a power loss.
    dying: BTreeMap<u64, bool>,
    healed: Option<u64>,
    quiet: bool,
    ended: bool,
    /// A failure was reported.
    reported: Cell<bool>,
}

impl World {
    fn new(seed: u64, options: Options) -> Self {
        let mut random = Random::new(seed);
        let plan = Plan::random(&mut random, seed);
        let trace = Trace::new(options.log);
        let check = Checker::new(plan.children);
        let mut world = Self {
            seed,
            options,
            random,
            plan,
            cluster: 0,
            now: 0,
            sequence: 0,
            queue: BTreeMap::new(),
            trace,
            check,
            machines: BTreeMap::new(),
            boots: 0,
            net: Net::default(),
            clients: Vec::new(),
            controllers: Controllers::default(),
            calls: BTreeMap::new(),
            tokens: 0,
            watchers: Vec::new(),
            operator: Operator::default(),
            contexts: BTreeSet::new(),
            base: Instant::now(),
            flip_next: None,
            dying: BTreeMap::new(),
            healed: None,
            quiet: false,
            ended: false,
            reported: Cell::new(false),
        };
        world.begin();
        world
    }

    fn begin(&mut self) {
        let disk = SimDisk::default();
        let seed = self.random.next();
        match member::create_cluster(&disk, seed, &self.plan) {
            Ok(identity) => {
                let id = identity.member_id;
                self.cluster = identity.cluster_id;
                self.machines.insert(id, Machine { disk, ..Machine::new(id, Bootstrap::Existing) });
                self.at(0, SimEvent::Boot(id));
            }
            Err(error) => self.fail(0, &format!("failed to create a cluster: {error}")),
        }
        self.operator.grow = self.options.members - 1;
        self.at(10 * MS, SimEvent::Operate);
        for _ in 0..self.options.clients {
            self.add_client(None);
        }
        for _ in 0..3 {
            self.add_watcher();
        }
        let heal = self.options.seconds * SECOND;
        let first_fault = self.random.between(0, 3 * SECOND);
        self.at(first_fault, SimEvent::InjectFault);
        self.at(heal, SimEvent::Heal);
    }

    fn run(&mut self) {
        while !self.ended {
            let Some(((at, _), event)) = self.queue.pop_first() else { break };
            self.now = at;
            self.handle(event);
        }
    }

    /// Schedules an event `after` microseconds from now.
    fn at(&mut self, after: u64, event: SimEvent) {
        self.sequence += 1;
        self.queue.insert((self.now + after, self.sequence), event);
    }

    fn handle(&mut self, event: SimEvent) {
        match event {
            SimEvent::Input { to, boot, input } => self.input(to, boot, input),
            SimEvent::Frame { from, to, epoch, frame } => {
                self.deliver_frame(from, to, epoch, frame)
            }
            SimEvent::Boot(id) => self.boot(id),
            SimEvent::Die { id, boot, power } => self.die(id, boot, power),
            SimEvent::Resume(id) => self.resume(id),
            SimEvent::Request { to, token, request } => self.receive_request(to, token, request),
            SimEvent::Response { token, response } => self.responded(token, response),
            SimEvent::Timeout { token } => self.timed_out(token),
            SimEvent::Act(client) => self.act(client),
            SimEvent::Retry(client) => self.try_at(client),
            SimEvent::Watch(watcher) => self.poll_watcher(watcher),
            SimEvent::Operate => self.operate(),
            SimEvent::InjectFault => self.inject_fault(),
            SimEvent::Repair(repair) => self.repair(repair),
            SimEvent::Heal => self.heal(),
            SimEvent::StopRequests => self.stop_requests(),
            SimEvent::End => self.end(),
        }
    }

    fn note(&mut self, who: u64, what: &'static str, a: u64, b: u64) {
        self.trace.note(self.now, who, what, a, b);
    }

    fn count(&mut self, what: &'static str) {
        self.trace.count(what);
    }

    /// Ends the run if a check has failed.
    fn expect(&self, who: u64, checked: Result<(), String>) {
        if let Err(reason) = checked {
            self.fail(who, &reason);
        }
    }

    fn fail(&self, who: u64, reason: &str) -> ! {
        self.reported.set(true);
        let seconds = Duration::from_micros(self.now).as_secs_f64();
        let last = self.trace.last(if who == 0 { &[] } else { std::slice::from_ref(&who) });
        panic!(
            "seed {} with {} members, after {seconds:.6} s, member {who:x}: {reason}\nRKUBE_SIM_SEED={} \
             RKUBE_SIM_MEMBERS={} replays it with a log; last events:\n{last}",
            self.seed, self.options.members, self.seed, self.options.members
        );
    }

    /// Members whose processes run and are not paused.
    fn working(&self) -> Vec<u64> {
        self.machines.values().filter(|m| m.works()).map(|m| m.id).collect()
    }

    /// The leader with the newest term, if there is one.
    fn leader(&self) -> Option<u64> {
        let cores = self.machines.values().filter_map(|m| Some((m.id, m.process.as_ref()?)));
        let cores = cores.map(|(id, process)| (id, process.replica.core()));
        let leaders = cores.filter(|(_, core)| core.is_leader());
        leaders.max_by_key(|(_, core)| core.term()).map(|(id, _)| id)
    }
}

impl Drop for World {
    /// Prints the seed for panics in the code under test.
    fn drop(&mut self) {
        if std::thread::panicking() && !self.reported.get() {
            let seconds = Duration::from_micros(self.now).as_secs_f64();
            let seed = self.seed;
            let members = self.options.members;
            let last = self.trace.last(&[]);
            eprintln!("seed {seed} with {members} members, after {seconds:.6} s; last events:");
            eprintln!("{last}");
        }
    }
}
