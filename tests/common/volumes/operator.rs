//! Executes steps in a world, and checks each result against the model.

use super::model::{Application, Backup, Model};
use super::steps::{self, Step};
use super::world::{Accidents, CLAIMS, Class, Fate, Machine, Observation, Source, World};
use crate::run::{Panic, catch};
use anyhow::Result;
use jiff::Timestamp;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::time::Instant;

/// How often each kind of step, and each notable outcome, has occurred.
pub type Counts = BTreeMap<String, usize>;

const HAS_COPY: &str = "has a standby copy";
const HAS_DIVERGED_DATA: &str = "discard-diverged";
/// The target of a move has a later role than the cluster has assigned to it.
const HAS_LATER_ROLE: &str = "does not accept";
const RESTORED: &str = "restored from";
/// The leader has found that it may not promote a copy.
const NO_FAILOVER: &str = "does not respond, and ";

pub struct Operator<'a> {
    world: &'a mut dyn World,
    model: Model,
    /// The source of new versions and of the numbers of clusters.
    counter: usize,
    step_start: Timestamp,
    counts: Counts,
    /// The steps so far, with their results.
    log: Vec<String>,
    is_verbose: bool,
}

impl<'a> Operator<'a> {
    /// Executes random steps while `continues` accepts their number. The error has the seed and all steps.
    pub fn run(
        world: &'a mut dyn World,
        seed: u64,
        is_verbose: bool,
        continues: impl Fn(usize) -> bool,
    ) -> Result<Counts, Panic> {
        let mut random = StdRng::seed_from_u64(seed);
        let applications = steps::applications(&mut random);
        let models = applications.map(|(class, node)| Application::new(class, node));
        let mut operator = Operator {
            world,
            model: Model::new(models.into()),
            counter: 0,
            step_start: Timestamp::now(),
            counts: Counts::new(),
            log: Vec::new(),
            is_verbose,
        };
        let result = catch(|| {
            operator.start(&applications);
            let has_accidents = operator.world.accidents().is_some();
            for _ in (0..).take_while(|count| continues(*count)) {
                operator.execute(&steps::next(&mut random, &operator.model, has_accidents));
            }
        });
        match result {
            Ok(()) => Ok(operator.counts),
            Err(cause) => Err(format!("seed {seed}: {cause}\n{}", operator.log.join("\n"))),
        }
    }

    fn start(&mut self, applications: &[(Class, Machine)]) {
        self.note(format!("applications: {applications:?}"));
        for (index, (class, node)) in applications.iter().enumerate() {
            self.world.create(index, *class, *node);
        }
        self.settle();
        for index in self.indexes() {
            self.execute(&Step::Write(index));
            self.execute(&Step::BackUp(index));
        }
        self.execute(&Step::BackUpObjects);
    }

    fn indexes(&self) -> std::ops::Range<usize> {
        0..self.model.applications.len()
    }

    fn note(&mut self, line: String) {
        if self.is_verbose {
            eprintln!("{} {line}", Timestamp::now().strftime("%T"));
        }
        self.log.push(line);
    }

    fn count(&mut self, name: &str) {
        *self.counts.entry(name.into()).or_default() += 1;
    }

    fn next_number(&mut self) -> usize {
        self.counter += 1;
        self.counter
    }

    fn execute(&mut self, step: &Step) {
        self.note(format!("{step:?}"));
        self.count(&step.kind());
        self.step_start = Timestamp::now();
        self.act(step);
        self.settle();
    }

    fn act(&mut self, step: &Step) {
        match *step {
            Step::Write(index) => {
                let version = format!("v{}", self.next_number());
                self.world.write(index, &version);
                self.model.applications[index].write(version);
            }
            Step::BackUp(index) => self.back_up(index),
            Step::Expand(index) => self.world.expand(index),
            Step::Move(index, to) => self.relocate(index, to),
            Step::RestoreNewest(index) => self.restore_backup(index, 0),
            Step::RestoreOlder(index) => self.restore_backup(index, 1),
            Step::RestorePrevious(index) => self.restore_previous(index),
            Step::RestoreLost => self.restore_lost(),
            Step::Promote(index) => _ = self.promote(index),
            Step::DamagePack { application, claim } => {
                self.world.damage_pack(application, claim);
                self.model.applications[application].damage(claim);
            }
            Step::Verify(index) => self.verify(index),
            Step::Drain(machine) => self.drain(machine),
            Step::CutPower(machine) => self.cut_power(machine),
            Step::Reboot(machine) => {
                self.cut_power(machine);
                self.switch_on(machine);
            }
            Step::LoseDisk { machine, keeps_roles } => {
                self.cut_power(machine);
                self.world.erase_volumes(machine, keeps_roles);
                self.model.erase(machine);
                self.switch_on(machine);
            }
            Step::DeleteNode(machine) => {
                self.world.delete_node(machine);
                self.model.delete_node(machine);
            }
            Step::SwitchOn(machine) => self.switch_on(machine),
            Step::BackUpObjects => {
                self.world.back_up_objects();
                self.model.back_up_objects();
            }
            Step::RestoreCluster { ref fates, removes_nodes } => {
                self.restore_cluster(fates, removes_nodes)
            }
            Step::Rehearse { has_backup_flags } => self.rehearse(has_backup_flags),
            Step::DeleteNamespace(index) => self.delete_namespace(index),
            Step::EmptyBucket { waits_an_hour } => self.empty_bucket(waits_an_hour),
            Step::StartSecondCluster => {
                assert!(
                    !self.accidents().start_second_cluster(),
                    "another cluster has written backups"
                );
            }
            Step::FailRead(index, to) => self.fail_read(index, to),
        }
    }

    fn observe(&mut self) -> Vec<Observation> {
        let observations = self.world.observe();
        for (index, seen) in observations.iter().enumerate() {
            let last_failover = self.model.applications[index].last_failover;
            if let Err(cause) = catch(|| self.model.observe(index, seen, self.step_start)) {
                panic!("application {index}: {cause}\n{seen:?}");
            }
            if self.model.applications[index].last_failover != last_failover {
                self.note(format!("    application {index} failed over"));
                self.count("failovers");
            }
        }
        observations
    }

    /// Whether an application runs, or waits for the operator.
    fn is_settled(&self, index: usize, seen: &Observation) -> bool {
        let is_on = self.model.powered.contains(&seen.node);
        let has_standby = self.model.applications[index].class != Class::Plain;
        if seen.is_busy {
            false
        } else if is_on {
            seen.running.is_some() || seen.is_lost || seen.is_divided
        } else {
            !has_standby || seen.standby_message.contains(NO_FAILOVER)
        }
    }

    /// Waits for the effects of a step, and checks the backups.
    fn settle(&mut self) {
        let start = Instant::now();
        let mut observations = Vec::new();
        for attempts in 0.. {
            let may_continue = self.world.wait(attempts, start.elapsed());
            assert!(may_continue, "the cluster does not settle: {observations:#?}");
            observations = self.observe();
            if self.indexes().all(|index| self.is_settled(index, &observations[index])) {
                break;
            }
        }
        let mut states = Vec::new();
        for (index, seen) in observations.iter().enumerate() {
            let state = match &seen.running {
                Some([version, _]) if version.is_empty() => "empty",
                Some([version, _]) => version,
                None if seen.is_lost => "lost",
                None => "stopped",
            };
            states.push(format!("{state} on {}", seen.node));
            if seen.running.is_some() {
                self.model.applications[index].mark_healthy();
            }
        }
        self.note(format!("    {}", states.join(", ")));
        for (index, seen) in observations.iter().enumerate() {
            self.anticipate_retry(index);
            self.check_backups(index, seen.covered);
        }
    }

    /// Retries a failed backup as soon as it can succeed, because the model cannot predict when the controller would.
    fn anticipate_retry(&mut self, index: usize) {
        let application = &self.model.applications[index];
        if application.may_retry_backup && application.is_running && self.model.creates_backups {
            self.count("repeated backups");
            self.back_up(index);
        }
    }

    fn check_backups(&mut self, index: usize, covered: [bool; 2]) {
        if !covered.contains(&true) {
            return;
        }
        for (claim, restored) in self.world.read_backups(index).iter().enumerate() {
            if covered[claim] {
                self.model.check_covered(index, claim, restored);
                self.count("checks of covered claims");
            }
        }
    }

    /// Executes a command, and logs its result.
    fn command(&mut self, run: impl FnOnce(&mut dyn World) -> Result<String>) -> Result<String> {
        let result = run(self.world);
        match &result {
            Ok(output) => {
                self.note(format!("    {}", output.trim().lines().last().unwrap_or("ok")))
            }
            Err(error) => {
                self.note(format!("    error: {}", format!("{error:#}").trim()));
                self.count("rejected commands");
            }
        }
        result
    }

    fn back_up(&mut self, index: usize) {
        let is_running = self.model.applications[index].is_running;
        let Ok(output) = self.command(|world| world.back_up(index)) else {
            assert!(!is_running || !self.model.creates_backups, "the backup failed");
            self.model.applications[index].may_retry_backup = true;
            return;
        };
        assert!(self.model.creates_backups, "a copy without the flags has created a backup");
        let (_, rest) = output.split_once("data backed up as ").expect("the ID of the backup");
        self.model.back_up(index, rest.split_whitespace().next().expect("an ID"));
    }

    fn verify(&mut self, index: usize) {
        for claim in 0..CLAIMS.len() {
            let result = self.command(|world| world.verify(index, claim));
            assert!(result.is_ok() || !self.has_intact_backup(index), "the verification failed");
            self.model.applications[index].has_unnoticed_damage[claim] = false;
        }
    }

    fn has_intact_backup(&self, index: usize) -> bool {
        self.model.backups(index).next().is_some_and(|newest| !newest.may_be_damaged)
    }

    fn relocate(&mut self, index: usize, to: Machine) {
        let result = self.command(|world| world.relocate(index, to));
        let application = &mut self.model.applications[index];
        let is_rejected = is_rejected_by_later_role(application, &result);
        assert!(result.is_ok() || !application.is_running || is_rejected, "the move failed");
        if is_rejected {
            application.meet_later_role();
        }
        // A volume with a standby copy leaves no previous data.
        let leaves_previous = result.is_ok() && application.class == Class::Plain;
        application.previous = leaves_previous.then(|| application.version());
    }

    fn promote(&mut self, index: usize) -> Result<String> {
        let output = self.command(|world| world.promote(index))?;
        self.model.applications[index].promote();
        Ok(output)
    }

    fn drain(&mut self, machine: Machine) {
        let result = self.command(|world| world.drain(machine));
        let mut is_possible = self.model.powered.len() > 1;
        for application in &mut self.model.applications {
            if application.node == machine {
                let is_rejected = is_rejected_by_later_role(application, &result);
                is_possible &= application.is_running && !is_rejected;
                if is_rejected {
                    application.meet_later_role();
                }
                application.previous = None;
            }
        }
        assert!(result.is_ok() || !is_possible, "the drain failed");
    }

    /// Restores, after discarding diverged data if the command demands that.
    fn restore(&mut self, index: usize, source: Source) -> Result<String> {
        let result = self.command(|world| world.restore(index, source));
        if !has_error(&result, HAS_DIVERGED_DATA) {
            return result;
        }
        assert!(self.model.may_have_data(index), "no node can have diverged data");
        if self.command(|world| world.discard_diverged(index)).is_err() {
            assert!(!self.model.are_all_nodes_on(), "discarding the diverged data failed");
            return result;
        }
        self.settle();
        self.command(|world| world.restore(index, source))
    }

    /// `age` is the number of newer backups.
    fn restore_backup(&mut self, index: usize, age: usize) {
        let Backup { id, version, may_be_damaged, .. } =
            self.model.backups(index).nth(age).expect("a backup").clone();
        let source = if age == 0 { Source::Newest } else { Source::Backup(&id) };
        let result = self.restore(index, source);
        if result.is_ok() {
            return self.model.applications[index].restore(version);
        }
        let node = self.model.applications[index].node;
        let is_node_off = self.model.nodes.contains(&node) && !self.model.powered.contains(&node);
        let application = &self.model.applications[index];
        let has_all_volumes = !application.is_lost || application.is_unreadable;
        let may_have_two_nodes = has_all_volumes || !self.model.are_all_nodes_on();
        let is_divided = application.is_divided && may_have_two_nodes;
        let is_blocked = is_node_off || is_divided || has_error(&result, HAS_DIVERGED_DATA);
        assert!(may_be_damaged || is_blocked, "the restore failed");
    }

    fn restore_previous(&mut self, index: usize) {
        let version = self.model.applications[index].previous.clone().expect("previous data");
        match self.restore(index, Source::Previous) {
            Ok(_) => self.model.applications[index].restore(version),
            Err(_) => assert!(!self.model.are_all_nodes_on(), "the restore failed"),
        }
    }

    fn restore_lost(&mut self) {
        let mut remaining = Vec::from_iter(self.indexes());
        remaining.retain(|index| self.model.applications[*index].is_lost);
        remaining.retain(|index| self.restore_if_lost(*index).is_err());
        for index in remaining {
            self.settle();
            if self.model.applications[index].is_lost {
                self.follow_advice(index);
            }
        }
    }

    /// `volume restore --lost` must succeed, unless a node may have data or the backup is damaged.
    fn restore_if_lost(&mut self, index: usize) -> Result<String> {
        let result = self.restore(index, Source::Lost).and_then(|output| {
            anyhow::ensure!(output.contains(RESTORED), "nothing was restored");
            Ok(output)
        });
        if result.is_ok() {
            let newest = self.model.backups(index).next().expect("a backup").version.clone();
            self.model.applications[index].restore(newest);
            self.count("recoveries");
        } else {
            let has_standby = self.model.applications[index].class != Class::Plain;
            let may_have_copy = has_standby && self.model.may_have_data(index);
            assert!(may_have_copy || !self.has_intact_backup(index), "the recovery failed");
        }
        result
    }

    /// For an application that stays lost: promotes its copy, or else names its backup.
    fn follow_advice(&mut self, index: usize) {
        let result = self.restore_if_lost(index);
        if result.is_ok() {
            return;
        }
        if has_error(&result, HAS_COPY) && self.model.applications[index].can_fail_over() {
            if self.promote(index).is_ok() {
                return;
            }
            assert!(!self.model.are_all_nodes_on(), "the advised promotion failed");
        }
        self.restore_backup(index, 0);
    }

    fn cut_power(&mut self, machine: Machine) {
        self.world.cut_power(machine);
        self.model.cut_power(machine);
    }

    fn switch_on(&mut self, machine: Machine) {
        self.world.switch_on(machine);
        self.model.switch_on(machine);
    }

    fn restore_cluster(&mut self, fates: &BTreeMap<Machine, Fate>, removes_nodes: bool) {
        let cluster = self.next_number();
        self.world.restore_cluster(fates, removes_nodes);
        self.model.restore_cluster(cluster, fates, removes_nodes);
        if removes_nodes {
            self.observe();
            self.restore_lost();
        }
    }

    fn accidents(&mut self) -> &mut dyn Accidents {
        self.world.accidents().expect("a world with accidents")
    }

    /// Ends with backups of the volumes and the objects, because the earlier ones have other claims.
    fn delete_namespace(&mut self, index: usize) {
        self.accidents().delete_namespace(index);
        assert!(!self.accidents().is_exposed(index), "a later tenant reaches the deleted data");
        self.accidents().undo_deletion(index).expect("the deletion can be undone");
        self.model.applications[index].undelete();
        self.settle();
        assert!(self.model.applications[index].is_running, "the application has not returned");
        self.execute(&Step::BackUp(index));
        self.execute(&Step::BackUpObjects);
    }

    /// Ends with a backup of the objects, because the bucket has lost that too.
    fn empty_bucket(&mut self, waits_an_hour: bool) {
        self.accidents().empty_bucket();
        if waits_an_hour {
            self.accidents().pass_hour();
        }
        for index in self.indexes() {
            self.model.applications[index].lose_backups();
            self.back_up(index);
            assert_eq!(self.accidents().reports_loss(index), [true; 2], "the loss is not reported");
            self.accidents().accept_loss(index);
        }
        self.execute(&Step::BackUpObjects);
    }

    /// A node that cannot tell whether a volume is in use must not switch it. So the model stays as it is.
    fn fail_read(&mut self, index: usize, to: Option<Machine>) {
        self.accidents().fail_next_read(true);
        let result = self.command(|world| match to {
            Some(to) => world.relocate(index, to),
            None => world.restore(index, Source::Newest),
        });
        self.accidents().fail_next_read(false);
        assert!(result.is_err(), "a volume has switched although a read failed");
        let application = &mut self.model.applications[index];
        if is_rejected_by_later_role(application, &result) {
            application.meet_later_role();
        }
        // The attempt may have recorded another node for `--previous`.
        application.previous = None;
    }

    /// The copy creates as many backups as a claim keeps, which must displace none of production's.
    fn rehearse(&mut self, has_backup_flags: bool) {
        let cluster = self.next_number();
        let copy = self.model.copy(cluster, has_backup_flags);
        let production = std::mem::replace(&mut self.model, copy);
        self.world.begin_rehearsal(has_backup_flags);
        self.observe();
        self.restore_lost();
        self.settle();
        let index = cluster % self.indexes().len();
        if self.model.applications[index].is_running {
            for step in [Step::Write(index), Step::BackUp(index)].iter().cycle().take(4) {
                self.execute(step);
            }
        }
        self.world.end_rehearsal();
        self.model = production;
        self.note("    end of the rehearsal".into());
    }
}

fn is_rejected_by_later_role(application: &Application, result: &Result<String>) -> bool {
    application.may_meet_later_roles() && has_error(result, HAS_LATER_ROLE)
}

fn has_error(result: &Result<String>, part: &str) -> bool {
    result.as_ref().is_err_and(|error| format!("{error:#}").contains(part))
}
