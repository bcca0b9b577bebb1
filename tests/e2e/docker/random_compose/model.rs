//! The steps of a user, and what Docker would make of them. Pure.

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

pub const PROJECTS: [&str; 2] = ["red", "blue"];
pub const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Service {
    /// Has the project's domain, and starts first in an update. Each of its releases changes the route's port.
    Web,
    /// Has a named volume.
    Db,
    /// Has no restart policy.
    Job,
}

impl Service {
    pub const ALL: [Service; 3] = [Service::Web, Service::Db, Service::Job];

    pub fn name(self) -> &'static str {
        match self {
            Service::Web => "web",
            Service::Db => "db",
            Service::Job => "job",
        }
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Verb {
    Up,
    Recreate,
    Start,
    Restart,
    Stop,
    Kill,
    Remove,
    Down,
    DownWithVolumes,
}

/// A command of Compose, for one service or for all.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Command {
    pub verb: Verb,
    pub service: Option<Service>,
}

impl Command {
    pub const UP: Command = Command { verb: Verb::Up, service: None };

    pub fn services(self) -> Vec<Service> {
        self.service.map_or(Service::ALL.into(), |service| vec![service])
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.verb {
            Verb::Up => "up -d",
            Verb::Recreate => "up -d --force-recreate",
            Verb::Start => "start",
            Verb::Restart => "restart",
            Verb::Stop => "stop",
            Verb::Kill => "kill",
            Verb::Remove => "rm -f",
            Verb::Down => "down",
            Verb::DownWithVolumes => "down -v",
        })?;
        self.service.map_or(Ok(()), |service| write!(f, " {}", service.name()))
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Signal {
    Interrupt,
    Hangup,
    Kill,
}

impl Signal {
    pub fn name(self) -> &'static str {
        match self {
            Signal::Interrupt => "SIGINT",
            Signal::Hangup => "SIGHUP",
            Signal::Kill => "SIGKILL",
        }
    }
}

/// Each action is valid in any state, so that any part of a sequence can be replayed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Action {
    Run(Command),
    /// Gives a service a new release in the file.
    Edit(Service),
    /// Writes into a container's files, and into its volume.
    Write(Service),
    /// Sends a signal after some milliseconds, and then repeats the command.
    Interrupt(Command, Signal, u64),
    /// Deploys two new releases of a service at once. The second client starts some milliseconds later.
    Race(Service, u64),
    /// Returns to what the latest `up` of the whole project has deployed, or to that many before it.
    RollBack(usize),
    /// Deploys a release of the site that crashes after it has opened its port, and takes it back in the file.
    BrokenRelease,
    /// Tries to deploy with the other project's domain.
    TakeDomain,
    /// Runs a command while a node is dead, and again after the node has returned.
    Outage(&'static str, Command),
    /// Compares the project with the model. Other steps follow each other without such a pause.
    Compare,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Step {
    /// An index into [`PROJECTS`].
    pub project: usize,
    pub action: Action,
}

impl Action {
    /// Whether the project's site has to serve every request meanwhile, if it was published before.
    pub fn keeps_site(self) -> bool {
        match self {
            Action::Run(command) | Action::Interrupt(command, ..) => {
                let spares_it =
                    matches!(command.verb, Verb::Up | Verb::Recreate | Verb::Start | Verb::Remove);
                spares_it || !command.services().contains(&Service::Web)
            }
            // A broken release gets requests until it crashes.
            Action::BrokenRelease | Action::Outage(..) => false,
            _ => true,
        }
    }
}

impl Step {
    pub fn random(random: &mut StdRng) -> Step {
        let service = *Service::ALL.choose(random).unwrap();
        let verbs = [
            (Verb::Up, 8),
            (Verb::Recreate, 1),
            (Verb::Start, 4),
            (Verb::Restart, 2),
            (Verb::Stop, 3),
            (Verb::Kill, 2),
            (Verb::Remove, 1),
            (Verb::Down, 1),
            (Verb::DownWithVolumes, 1),
        ];
        let verb = verbs.choose_weighted(random, |(_, weight)| *weight).unwrap().0;
        let command = Command { verb, service: random.random_bool(0.4).then_some(service) };
        let signal = *[Signal::Interrupt, Signal::Hangup, Signal::Kill].choose(random).unwrap();
        let actions = [
            (Action::Run(command), 45),
            (Action::Edit(service), 10),
            (Action::Write(service), 14),
            (Action::Interrupt(command, signal, random.random_range(20..1500)), 9),
            (Action::Race(service, random.random_range(0..500)), 4),
            (Action::RollBack(random.random_range(0..3)), 5),
            (Action::BrokenRelease, 2),
            (Action::TakeDomain, 2),
            (Action::Outage(NODES.choose(random).unwrap(), command), 1),
            (Action::Compare, 13),
        ];
        let action = actions.choose_weighted(random, |(_, weight)| *weight).unwrap().0;
        // Races need consecutive commands for one project.
        Step { project: usize::from(random.random_bool(0.25)), action }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", PROJECTS[self.project])?;
        match self.action {
            Action::Run(command) => write!(f, "compose {command}"),
            Action::Edit(service) => write!(f, "edit {}", service.name()),
            Action::Write(service) => write!(f, "write in {}", service.name()),
            Action::Interrupt(command, signal, millis) => {
                write!(f, "compose {command}, with {} after {millis} ms, and again", signal.name())
            }
            Action::Race(service, millis) => {
                write!(f, "compose up -d for two edits of {}, {millis} ms apart", service.name())
            }
            Action::RollBack(count) => write!(f, "compose rollback past {count} whole releases"),
            Action::BrokenRelease => write!(f, "compose up -d with a broken release"),
            Action::TakeDomain => write!(f, "compose up -d with the other project's domain"),
            Action::Outage(node, command) => {
                write!(f, "compose {command} while {node} is dead, and again")
            }
            Action::Compare => write!(f, "compare"),
        }
    }
}

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Container {
    pub release: u32,
    pub is_running: bool,
    /// What was last written into its files.
    pub file: Option<u32>,
    /// Whether the failure of its node may have replaced it with a container without that file.
    pub may_have_moved: bool,
}

/// The release of each service; 0 if absent.
pub type Releases = BTreeMap<Service, u32>;

/// A project, as Docker would have it.
#[derive(Clone, Debug, Default)]
pub struct Model {
    /// The releases in the Compose file.
    pub file: Releases,
    /// The greatest release that any file has had.
    edits: u32,
    /// The numbers in `compose releases` of what commands for the whole project have deployed.
    pub history: BTreeMap<u32, Releases>,
    /// The releases of the site that have run since `up` last reported it as published.
    pub may_answer: BTreeSet<u32>,
    pub containers: BTreeMap<Service, Container>,
    /// What was last written into the volume.
    pub data: Option<u32>,
    /// Whether `down -v` has deleted the volume, and its service has not been deployed since.
    pub may_lack_volume: bool,
    /// Whether `up` has reported the site as published since its container last started.
    pub is_published: bool,
}

impl Model {
    pub fn release_in_file(&self, service: Service) -> u32 {
        self.file.get(&service).copied().unwrap_or_default()
    }

    pub fn edit(&mut self, service: Service) {
        self.edits += 1;
        self.file.insert(service, self.edits);
    }

    pub fn running(&self, service: Service) -> Option<&Container> {
        self.containers.get(&service).filter(|container| container.is_running)
    }

    /// Whether each container runs.
    pub fn states(&self) -> BTreeMap<Service, bool> {
        self.containers
            .iter()
            .map(|(service, container)| (*service, container.is_running))
            .collect()
    }

    pub fn write(&mut self, service: Service, value: u32) {
        let container = self.containers.get_mut(&service).expect("a running container");
        container.file = Some(value);
        container.may_have_moved = false;
        if service == Service::Db {
            self.data = Some(value);
        }
    }

    /// Whether a command succeeds. Only `start` needs a container.
    pub fn accepts(&self, command: Command) -> bool {
        let has_container = command.services().iter().any(|s| self.containers.contains_key(s));
        command.verb != Verb::Start || has_container
    }

    pub fn apply(&mut self, command: Command) {
        for service in command.services() {
            self.apply_to(service, command.verb);
        }
        if command == (Command { verb: Verb::DownWithVolumes, service: None }) {
            self.history.clear();
        }
    }

    /// The effect of `up` with another file.
    pub fn deploy(&mut self, releases: Releases) {
        let file = std::mem::replace(&mut self.file, releases);
        self.apply(Command::UP);
        self.file = file;
    }

    fn apply_to(&mut self, service: Service, verb: Verb) {
        let release = self.release_in_file(service);
        let old = self.containers.remove(&service);
        let running = |container| Container { is_running: true, ..container };
        let new = match verb {
            Verb::Up | Verb::Recreate => {
                let kept = old.filter(|old| verb == Verb::Up && old.release == release);
                Some(running(kept.unwrap_or(Container { release, ..Container::default() })))
            }
            Verb::Start | Verb::Restart => old.map(running),
            Verb::Stop | Verb::Kill => old.map(|old| Container { is_running: false, ..old }),
            Verb::Remove => old.filter(|old| old.is_running),
            Verb::Down | Verb::DownWithVolumes => None,
        };
        self.containers.extend(new.map(|container| (service, container)));
        if service == Service::Db && verb == Verb::DownWithVolumes {
            self.data = None;
            self.may_lack_volume = true;
        }
        if service == Service::Db && matches!(verb, Verb::Up | Verb::Recreate) {
            self.may_lack_volume = false;
        }
        if service == Service::Web {
            self.may_answer.extend(self.containers.get(&service).map(|web| web.release));
            self.is_published = matches!(verb, Verb::Up | Verb::Recreate);
        }
    }
}
