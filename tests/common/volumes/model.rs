//! Which versions of its data each application may have, and which its backups have.

use super::world::{Class, Contents, Failover, Fate, MACHINES, Machine, Observation, SPARE};
use anyhow::Result;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

/// The text in an application's claims. Each write has a new one, and a new claim has the empty one.
pub type Version = String;

/// A version, with bounds for the time in which the volumes had it.
#[derive(Clone, Debug)]
struct Period {
    version: Version,
    from: Timestamp,
    until: Timestamp,
}

#[derive(Clone, Debug)]
pub struct Backup {
    pub id: String,
    pub version: Version,
    /// The cluster that wrote it.
    cluster: usize,
    /// Whether a repository of its claims has lost a pack since.
    pub may_be_damaged: bool,
}

#[derive(Clone, Debug)]
pub struct Application {
    pub class: Class,
    /// These five are those of the last observation.
    pub node: Machine,
    pub is_running: bool,
    pub is_lost: bool,
    pub is_unreadable: bool,
    pub is_divided: bool,
    /// What the next pod may find. There are several only after a failover.
    allowed: BTreeSet<Version>,
    history: Vec<Period>,
    /// The version that pods last had on each machine, unless the machine has lost it or handed it over.
    left_on: BTreeMap<Machine, Version>,
    /// Whether the cluster was restored, and has neither restored nor promoted this data since. It then continues with
    /// what a machine brings along.
    adopts_disks: bool,
    /// The machines that may have any data of it.
    disks: BTreeSet<Machine>,
    /// Whether its node has failed since a pod was last seen running.
    has_failed: bool,
    may_be_lost: bool,
    pub last_failover: Timestamp,
    /// The oldest first.
    backups: Vec<Backup>,
    /// By claim: whether a pack was damaged, and no backup or verification could notice that yet.
    pub has_unnoticed_damage: [bool; 2],
    /// Whether its last backup has failed, so that the controller will retry it.
    pub may_retry_backup: bool,
    /// What `restore --previous` returns to, if the model knows that.
    pub previous: Option<Version>,
}

/// What a backup of the objects records.
#[derive(Clone, Debug, Default)]
struct Objects {
    lineage: Vec<usize>,
    nodes: BTreeSet<Machine>,
    applications: Vec<Application>,
}

#[derive(Clone, Debug)]
pub struct Model {
    pub applications: Vec<Application>,
    pub powered: BTreeSet<Machine>,
    /// The machines that have a Node object.
    pub nodes: BTreeSet<Machine>,
    /// False in a rehearsal without the flags for backups.
    pub creates_backups: bool,
    /// This cluster's number, and those of its ancestors.
    lineage: Vec<usize>,
    objects: Objects,
}

impl Application {
    pub fn new(class: Class, node: Machine) -> Self {
        Application {
            class,
            node,
            is_running: false,
            is_lost: false,
            is_unreadable: false,
            is_divided: false,
            allowed: BTreeSet::from([Version::new()]),
            history: vec![Period {
                version: Version::new(),
                from: Timestamp::MIN,
                until: Timestamp::MAX,
            }],
            left_on: BTreeMap::new(),
            adopts_disks: false,
            disks: BTreeSet::new(),
            has_failed: false,
            may_be_lost: false,
            last_failover: Timestamp::MIN,
            backups: Vec::new(),
            has_unnoticed_damage: [false; 2],
            may_retry_backup: false,
            previous: None,
        }
    }

    /// The version that a pod has seen last.
    pub fn version(&self) -> Version {
        self.history.last().expect("the first version").version.clone()
    }

    pub fn can_fail_over(&self) -> bool {
        matches!(self.class, Class::Standby | Class::ManualStandby)
    }

    /// Whether a machine may have a later role of its volumes than the cluster knows.
    pub fn may_meet_later_roles(&self) -> bool {
        self.adopts_disks && self.class != Class::Plain
    }

    /// The target of a move has a later role, which may name a primary that is off.
    pub fn meet_later_role(&mut self) {
        self.has_failed = true;
    }

    pub fn write(&mut self, version: Version) {
        self.allowed = BTreeSet::from([version]);
    }

    pub fn restore(&mut self, version: Version) {
        self.previous = self.is_running.then(|| self.version());
        self.allowed = BTreeSet::from([version]);
        self.adopts_disks = false;
        self.may_be_lost = false;
    }

    /// A promotion returns once the new primary has the data.
    pub fn promote(&mut self) {
        self.may_be_lost = false;
    }

    /// Its claims were deleted and restored with their data. They are new ones, and so have no backups.
    pub fn undelete(&mut self) {
        self.restore(self.version());
        self.previous = None;
        self.lose_backups();
    }

    pub fn lose_backups(&mut self) {
        self.backups.clear();
    }

    pub fn damage(&mut self, claim: usize) {
        self.has_unnoticed_damage[claim] = true;
        for backup in &mut self.backups {
            backup.may_be_damaged = true;
        }
    }

    /// A failover promises the data of the moment that it reports.
    fn fail_over(&mut self, failover: Failover) {
        assert!(self.has_failed, "there was a failover, although node {} works", self.node);
        let has_moment =
            |period: &&Period| (period.from..=period.until).contains(&failover.copied_at);
        let periods = self.history.iter().filter(has_moment);
        self.allowed = periods.map(|period| period.version.clone()).collect();
        self.last_failover = failover.time;
        self.adopts_disks = false;
        self.previous = None;
    }

    /// The versions that a pod on one of these machines may find.
    fn allowed_on(&self, machines: &[Machine]) -> BTreeSet<Version> {
        let mut allowed = self.allowed.clone();
        if self.adopts_disks {
            allowed.extend(machines.iter().filter_map(|name| self.left_on.get(name)).cloned());
        }
        allowed
    }

    /// Checks an observation, and follows it. `step_start` precedes any change that it shows.
    fn observe(&mut self, seen: &Observation, step_start: Timestamp) {
        let mut allowed_at_start = self.allowed_on(&MACHINES);
        if let Some(failover) = seen.failover.filter(|new| new.time > self.last_failover) {
            self.fail_over(failover);
            allowed_at_start.extend(self.allowed.iter().cloned());
        }
        for contents in &seen.started {
            check(contents, &allowed_at_start);
        }
        assert!(!seen.is_lost || self.may_be_lost, "the data is lost without a cause");
        // A restored cluster takes over the later roles of a standby volume, and a plain volume has none.
        let may_be_divided = self.class == Class::Mixed && self.adopts_disks;
        assert!(
            !seen.is_divided || may_be_divided || seen.is_busy,
            "the claims are on different nodes"
        );
        if let Some(contents) = &seen.running {
            check(contents, &self.allowed_on(&[seen.node]));
            self.run_on(seen.node, &contents[0], step_start);
        }
        self.node = seen.node;
        self.is_running = seen.running.is_some();
        self.is_lost = seen.is_lost;
        self.is_unreadable = seen.is_unreadable;
        self.is_divided = seen.is_divided;
    }

    fn run_on(&mut self, node: Machine, version: &Version, step_start: Timestamp) {
        let was_handed_over = node != self.node && !self.has_failed;
        if was_handed_over {
            self.left_on.remove(&self.node);
        }
        self.left_on.insert(node, version.clone());
        self.allowed = BTreeSet::from([version.clone()]);
        if *version != self.version() {
            if let Some(last) = self.history.last_mut() {
                last.until = Timestamp::now();
            }
            let version = version.clone();
            self.history.push(Period { version, from: step_start, until: Timestamp::MAX });
        }
    }

    /// Its pod runs, and the cluster has nothing left to do.
    pub fn mark_healthy(&mut self) {
        self.has_failed = false;
        // A machine that returns may name a primary that is gone.
        self.may_be_lost = self.may_meet_later_roles();
    }

    fn erase(&mut self, machine: Machine) {
        self.left_on.remove(&machine);
        self.disks.remove(&machine);
        self.may_be_lost |= self.node == machine;
        self.previous = None;
    }
}

fn check(contents: &Contents, allowed: &BTreeSet<Version>) {
    assert!(contents[0] == contents[1], "a pod found data of two moments: {contents:?}");
    assert!(allowed.contains(&contents[0]), "a pod found {contents:?} instead of {allowed:?}");
}

impl Model {
    pub fn new(applications: Vec<Application>) -> Self {
        let machines = BTreeSet::from_iter(MACHINES[..3].iter().copied());
        Model {
            applications,
            powered: machines.clone(),
            nodes: machines,
            creates_backups: true,
            lineage: vec![0],
            objects: Objects::default(),
        }
    }

    pub fn observe(&mut self, application: usize, seen: &Observation, step_start: Timestamp) {
        let application = &mut self.applications[application];
        application.observe(seen, step_start);
        if application.is_running {
            application.disks.extend(&self.powered);
        }
    }

    pub fn are_all_nodes_on(&self) -> bool {
        self.nodes.is_subset(&self.powered)
    }

    /// Whether the cluster must assume that a node has data of an application. It cannot know what a node without power has.
    pub fn may_have_data(&self, application: usize) -> bool {
        !self.are_all_nodes_on() || !self.applications[application].disks.is_disjoint(&self.nodes)
    }

    /// The backups of this cluster and its ancestors, the newest first.
    pub fn backups(&self, application: usize) -> impl Iterator<Item = &Backup> {
        let all = self.applications[application].backups.iter().rev();
        all.filter(|backup| self.lineage.contains(&backup.cluster))
    }

    pub fn back_up(&mut self, application: usize, id: &str) {
        let application = &mut self.applications[application];
        // An unchanged volume confirms its last backup.
        application.backups.retain(|backup| backup.id != id);
        application.backups.push(Backup {
            id: id.into(),
            version: application.version(),
            cluster: self.lineage[0],
            may_be_damaged: false,
        });
        application.has_unnoticed_damage = [false; 2];
        application.may_retry_backup = false;
    }

    /// Checks what the newest backup of a claim that says `covered` restores to.
    pub fn check_covered(&self, application: usize, claim: usize, restored: &Result<String>) {
        let newest = self.backups(application).next().expect("a covered claim has a backup");
        match restored {
            Ok(version) => assert!(
                *version == newest.version,
                "a covered claim restores to {version:?} instead of {:?}",
                newest.version
            ),
            Err(error) => {
                let is_unnoticed = self.applications[application].has_unnoticed_damage[claim];
                assert!(
                    newest.may_be_damaged && is_unnoticed,
                    "a covered claim cannot be restored: {error:#}"
                );
            }
        }
    }

    pub fn cut_power(&mut self, machine: Machine) {
        self.powered.remove(&machine);
        for application in &mut self.applications {
            application.has_failed |= application.node == machine;
        }
    }

    pub fn switch_on(&mut self, machine: Machine) {
        self.powered.insert(machine);
        self.nodes.insert(machine);
        for application in &mut self.applications {
            // The machine may name a primary that is off.
            application.has_failed |= application.adopts_disks;
        }
    }

    pub fn erase(&mut self, machine: Machine) {
        for application in &mut self.applications {
            application.erase(machine);
        }
    }

    pub fn delete_node(&mut self, machine: Machine) {
        self.nodes.remove(&machine);
        for application in &mut self.applications {
            application.may_be_lost |= application.node == machine;
            application.previous = None;
        }
    }

    pub fn back_up_objects(&mut self) {
        self.objects = Objects {
            lineage: self.lineage.clone(),
            nodes: self.nodes.clone(),
            applications: self.applications.clone(),
        };
    }

    /// `cluster` is a number that no cluster has had.
    pub fn restore_cluster(
        &mut self,
        cluster: usize,
        fates: &BTreeMap<Machine, Fate>,
        removes_nodes: bool,
    ) {
        self.lineage = [&[cluster], &self.objects.lineage[..]].concat();
        self.powered.clear();
        self.nodes = if removes_nodes { BTreeSet::new() } else { self.objects.nodes.clone() };
        for (&machine, &fate) in fates {
            if fate == Fate::Blank {
                self.erase(machine);
            }
            if fate != Fate::Off {
                self.switch_on(machine);
            }
        }
        for (application, saved) in self.applications.iter_mut().zip(&self.objects.applications) {
            // The model knows only the node of the first claim.
            let is_on_saved_node = application.node == saved.node && !saved.is_divided;
            let has_survived = is_on_saved_node && fates.get(&saved.node) == Some(&Fate::Survives);
            application.may_be_lost |= !has_survived;
            application.adopts_disks = true;
            application.has_failed = true;
            application.is_running = false;
            application.previous = None;
            // The objects may be from before the damage was noticed.
            application.has_unnoticed_damage = [true; 2];
            application.may_retry_backup = saved.may_retry_backup;
        }
    }

    /// The model of a rehearsal.
    pub fn copy(&self, cluster: usize, has_backup_flags: bool) -> Self {
        let mut copy = Model { creates_backups: has_backup_flags, ..self.clone() };
        for machine in MACHINES {
            copy.erase(machine);
        }
        copy.restore_cluster(cluster, &BTreeMap::from([(SPARE, Fate::Blank)]), true);
        copy
    }
}
