//! Chooses the steps. A seed determines them, as far as the cluster responds in the same way.

use super::model::Model;
use super::world::{CLAIMS, CONTROL_PLANE, Class, Fate, MACHINES, Machine};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::collections::BTreeMap;

/// A number is the index of an application.
#[derive(Clone, Debug)]
pub enum Step {
    Write(usize),
    BackUp(usize),
    Expand(usize),
    Move(usize, Machine),
    RestoreNewest(usize),
    /// Restores the backup before the newest.
    RestoreOlder(usize),
    RestorePrevious(usize),
    /// Runs `volume restore --lost`, and follows its advice.
    RestoreLost,
    Promote(usize),
    DamagePack {
        application: usize,
        claim: usize,
    },
    Verify(usize),
    Drain(Machine),
    CutPower(Machine),
    Reboot(Machine),
    /// The machine restarts without its volumes.
    LoseDisk {
        machine: Machine,
        keeps_roles: bool,
    },
    DeleteNode(Machine),
    SwitchOn(Machine),
    BackUpObjects,
    /// `rkubectl cluster restore` removes the nodes, and restores the lost volumes at once.
    RestoreCluster {
        fates: BTreeMap<Machine, Fate>,
        removes_nodes: bool,
    },
    Rehearse {
        has_backup_flags: bool,
    },
    /// Also undoes the deletion.
    DeleteNamespace(usize),
    /// The next backups follow after an hour, or at once.
    EmptyBucket {
        waits_an_hour: bool,
    },
    /// A second cluster starts on the backup location.
    StartSecondCluster,
    /// A read of `/proc` fails during a move to that machine, or else during a restore.
    FailRead(usize, Option<Machine>),
}

/// The class and the first node of each application.
pub fn applications(random: &mut StdRng) -> [(Class, Machine); 2] {
    let choices = [
        &[Class::Plain, Class::Plain, Class::Mixed][..],
        &[Class::Standby, Class::Standby, Class::ManualStandby],
    ];
    choices.map(|classes| (pick(random, classes), pick(random, &MACHINES[..3])))
}

/// A step that is possible now.
pub fn next(random: &mut StdRng, model: &Model, has_accidents: bool) -> Step {
    loop {
        let step = any(random, model, has_accidents);
        if step.is_possible(model) {
            return step;
        }
    }
}

fn pick<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(random).expect("a choice")
}

/// A step that is rarely possible has a high weight.
fn any(random: &mut StdRng, model: &Model, has_accidents: bool) -> Step {
    let application = random.random_range(0..model.applications.len());
    let is_damaged = model.backups(application).next().is_some_and(|newest| newest.may_be_damaged);
    let claim = random.random_range(0..CLAIMS.len());
    let machine = pick(random, &MACHINES);
    let of_accident = |weight| if has_accidents { weight } else { 0 };
    let weighted = [
        (20, Step::Write(application)),
        (10, Step::BackUp(application)),
        (3, Step::Expand(application)),
        (16, Step::Move(application, machine)),
        (3, Step::RestoreNewest(application)),
        (4, Step::RestoreOlder(application)),
        (8, Step::RestorePrevious(application)),
        (30, Step::RestoreLost),
        (16, Step::Promote(application)),
        (3, Step::DamagePack { application, claim }),
        (if is_damaged { 15 } else { 1 }, Step::Verify(application)),
        (8, Step::Drain(machine)),
        (12, Step::CutPower(machine)),
        (2, Step::Reboot(machine)),
        (5, Step::LoseDisk { machine, keeps_roles: random.random() }),
        (20, Step::DeleteNode(machine)),
        (16, Step::SwitchOn(machine)),
        (3, Step::BackUpObjects),
        (5, Step::RestoreCluster { fates: fates(random), removes_nodes: random.random() }),
        (2, Step::Rehearse { has_backup_flags: random.random() }),
        (of_accident(8), Step::DeleteNamespace(application)),
        (of_accident(2), Step::EmptyBucket { waits_an_hour: true }),
        (of_accident(2), Step::EmptyBucket { waits_an_hour: false }),
        (of_accident(3), Step::StartSecondCluster),
        (of_accident(3), Step::FailRead(application, None)),
        (of_accident(8), Step::FailRead(application, Some(machine))),
    ];
    weighted.choose_weighted(random, |(weight, _)| *weight).expect("weights").1.clone()
}

fn fates(random: &mut StdRng) -> BTreeMap<Machine, Fate> {
    let fate = |machine| {
        let choices = match machine {
            CONTROL_PLANE => &[Fate::Survives, Fate::Blank, Fate::Blank][..],
            _ => &[Fate::Survives, Fate::Blank, Fate::Off, Fate::Off],
        };
        (machine, pick(random, choices))
    };
    BTreeMap::from(MACHINES.map(fate))
}

impl Step {
    /// The name of the variant.
    pub fn kind(&self) -> String {
        format!("{self:?}").chars().take_while(char::is_ascii_alphabetic).collect()
    }

    /// This admits commands that the cluster must reject, such as the move of a lost volume.
    fn is_possible(&self, model: &Model) -> bool {
        let applications = &model.applications;
        let is_on = |machine| model.powered.contains(&machine);
        match *self {
            Step::BackUp(index) => !applications[index].is_divided,
            Step::Write(index) => applications[index].is_running,
            Step::Move(index, to) => {
                is_on(to) && applications[index].node != to && !applications[index].is_divided
            }
            Step::RestoreOlder(index) => model.backups(index).count() > 1,
            Step::RestorePrevious(index) => applications[index].previous.is_some(),
            Step::RestoreLost => applications.iter().any(|application| application.is_lost),
            Step::Promote(index) => {
                applications[index].can_fail_over() && !applications[index].is_running
            }
            Step::Drain(machine) => {
                let has_volumes = applications.iter().any(|one| one.node == machine);
                is_on(machine) && has_volumes && !applications.iter().any(|one| one.is_divided)
            }
            Step::CutPower(machine) => is_on(machine) && machine != CONTROL_PLANE,
            Step::Reboot(machine) | Step::LoseDisk { machine, .. } => is_on(machine),
            Step::DeleteNode(machine) => !is_on(machine) && model.nodes.contains(&machine),
            Step::SwitchOn(machine) => !is_on(machine),
            Step::DeleteNamespace(index) => {
                applications[index].is_running && model.are_all_nodes_on()
            }
            Step::EmptyBucket { .. } => applications.iter().all(|one| one.is_running),
            Step::FailRead(index, to) => {
                let can_move = to.is_none_or(|to| Step::Move(index, to).is_possible(model));
                applications[index].is_running && can_move
            }
            _ => true,
        }
    }
}
