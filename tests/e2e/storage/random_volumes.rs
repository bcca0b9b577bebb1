//! The operator of [`rkube_testing::volumes`] on real machines. The steps are in `steps/random_volumes.sh`.
//!
//! A cluster is restored with the manual's commands. Timing differs between runs, so a seed may take another course.

use crate::StandaloneTest;
use crate::storage::volume_backups::start_with;
use anyhow::{Error, Result, ensure};
use rkube_api::object::{self, is_node_ready, is_terminating, text};
use rkube_testing::machines::Machines;
use rkube_testing::volumes::{
    CLAIMS, CONTROL_PLANE, Class, Contents, Failover, Fate, MACHINES, Machine, Observation,
    Operator, SPARE, Source, World,
};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

pub const TESTS: &[StandaloneTest] =
    &[("random_operations_lose_no_data (make soak NAME=operator-machines)", random_operations)];

/// The test then continues with the next seed on new machines.
const STEPS_PER_SEED: usize = 40;
/// An automatic failover can take 90 s.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The leader polls standby volumes every 3 s, and their status shows the result of its previous poll.
const STATUS_DELAY: Duration = Duration::from_secs(7);
const PROFILE: &str = "test ! -e no-flags || unset $(env | grep -o '^RKUBE_BACKUP_[A-Z_]*')";

/// The number in an environment variable, if that is set.
pub fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect(name))
}

fn random_operations() {
    let first_seed = variable("RKUBE_SOAK_SEED").expect("RKUBE_SOAK_SEED");
    let minutes = variable("RKUBE_SOAK_MINUTES").expect("RKUBE_SOAK_MINUTES");
    let end = Instant::now() + Duration::from_secs(minutes * 60);
    for seed in (first_seed..).take_while(|_| Instant::now() < end) {
        run_seed(seed, |count| count < STEPS_PER_SEED && Instant::now() < end);
    }
}

fn run_seed(seed: u64, continues: impl Fn(usize) -> bool) {
    eprintln!("seed {seed}");
    let mut world = RealWorld::start();
    match Operator::run(&mut world, seed, true, continues) {
        Ok(counts) => eprintln!("seed {seed}: {counts:?}"),
        Err(failure) => panic!("{failure}"),
    }
}

struct RealWorld {
    machines: Machines,
    /// The machine with the control plane of the present cluster.
    member: Machine,
    /// The machines of the present cluster that have power.
    powered: BTreeSet<Machine>,
    /// Those of production, during a rehearsal.
    powered_in_production: BTreeSet<Machine>,
    /// By application: how many starts of its pods have been reported.
    starts: Vec<usize>,
    /// Until when the status of standby volumes may not show the last change of a machine.
    status_is_old_until: Instant,
    /// By application: the digest of its repositories, and what this cluster has read from them.
    backups: BTreeMap<usize, (String, [Result<String, String>; 2])>,
}

fn name(application: usize) -> String {
    format!("app{application}")
}

fn parse_contents(line: &str) -> Contents {
    let (first, second) = line.trim().split_once(',').expect("the text of two claims");
    [first.into(), second.into()]
}

fn says_covered(table: &str, namespace: &str, claim: &str) -> bool {
    let is_own = |line: &&str| line.split_whitespace().take(2).eq([namespace, claim]);
    table.lines().find(is_own).expect("a line of the claim").ends_with("  covered")
}

fn failover(standby: &Value) -> Option<Failover> {
    let time = |field| standby["failover"][field].as_str().map(|time| time.parse().unwrap());
    Some(Failover { time: time("time")?, copied_at: time("copiedAt")? })
}

impl RealWorld {
    fn start() -> Self {
        let world = RealWorld {
            machines: start_with("random_volumes.sh", 1, PROFILE),
            member: CONTROL_PLANE,
            powered: BTreeSet::from(Machines::ALL),
            powered_in_production: BTreeSet::new(),
            starts: Vec::new(),
            status_is_old_until: Instant::now(),
            backups: BTreeMap::new(),
        };
        world.run("create_classes");
        for machine in MACHINES.into_iter().filter(|machine| !world.powered.contains(machine)) {
            world.run(&format!("erase_machine {machine}"));
        }
        world
    }

    fn command(&self, script: &str) -> Result<String> {
        let ran = self.machines.shell(self.member, script);
        ensure!(ran.code == 0, "{}", ran.stderr);
        Ok(ran.stdout)
    }

    fn command_in(&self, application: usize, script: &str) -> Result<String> {
        self.command(&format!("use_namespace {}; {script}", name(application)))
    }

    #[track_caller]
    fn run_in(&self, application: usize, script: &str) -> String {
        self.command_in(application, script).unwrap_or_else(|error| panic!("{script}: {error}"))
    }

    #[track_caller]
    fn run(&self, script: &str) -> String {
        self.command(script).unwrap_or_else(|error| panic!("{script}: {error}"))
    }

    fn json(&self, script: &str) -> Value {
        serde_json::from_str(&self.run(script)).expect(script)
    }

    fn is_on(&self, node: &str) -> bool {
        node.parse().is_ok_and(|machine| self.powered.contains(&machine))
    }

    /// The application's pods that are ready on a machine with power.
    fn ready_pods<'a>(&self, objects: &'a [Value], application: usize) -> Vec<&'a Value> {
        let is_ready = |pod: &&Value| {
            pod["metadata"]["namespace"] == name(application)
                && !is_terminating(pod)
                && pod["status"]["containerStatuses"][0]["ready"] == true
                && self.is_on(text(&pod["spec"]["nodeName"]))
        };
        objects.iter().filter(is_ready).collect()
    }

    fn objects(&self) -> Vec<Value> {
        let mut list = self.json("k get pods,nodes,pv,pvc -A -o json");
        serde_json::from_value(list["items"].take()).unwrap()
    }

    /// Whether an object has yet to follow the last step.
    fn is_outdated(&self, object: &Value) -> bool {
        let annotations = &object["metadata"]["annotations"];
        match text(&object["kind"]) {
            "Node" => is_node_ready(object) != self.is_on(object::name(object)),
            "PersistentVolume" => !annotations[rkube_api::claims::OPERATION].is_null(),
            _ => false,
        }
    }

    /// Whether the leader or a node still works on the volume of an application that runs.
    fn is_changing(&self, objects: &[Value], row: &Value) -> bool {
        let is_claim = |object: &&Value| {
            ["namespace", "name"].iter().all(|key| object["metadata"][key] == row[key])
        };
        let claim = objects.iter().find(is_claim).unwrap();
        let name = &claim["spec"]["volumeName"];
        let volume = objects.iter().find(|object| object["metadata"]["name"] == *name).unwrap();
        let stale_copies = text(&volume["metadata"]["annotations"]["rkube.dev/stale-copies"]);
        let standby = &row["standby"];
        let is_too_small = claim["spec"]["resources"]["requests"] != volume["spec"]["capacity"];
        // Without CAP_SYS_RESOURCE, a plain volume grows only once its pod has stopped.
        let is_expanding = is_too_small && !standby.is_null();
        let is_copy_starting = !standby.is_null()
            && (standby["state"] == "starting" || standby["primary"] != row["node"]);
        is_expanding || is_copy_starting || stale_copies.split(',').any(|node| self.is_on(node))
    }

    fn new_starts(&mut self, application: usize) -> Vec<Contents> {
        let file = self.machines.dir().join(format!("shared/{}.started", name(application)));
        let all = std::fs::read_to_string(file).unwrap();
        let new = Vec::from_iter(all.lines().skip(self.starts[application]).map(parse_contents));
        self.starts[application] += new.len();
        new
    }

    fn read_backup(&self, application: usize, claim: usize) -> Result<String> {
        let text = self.command_in(application, &format!("read_backup {}", CLAIMS[claim]))?;
        Ok(text.trim().into())
    }

    fn note_change_of_machines(&mut self) {
        self.status_is_old_until = Instant::now() + STATUS_DELAY;
    }

    /// Runs a script that concerns only files, even if the member is off.
    fn change_files(&self, script: &str) {
        self.machines.shell_on_host(script).ok();
    }

    fn await_agent(&mut self, machine: Machine) {
        self.machines.until(self.member, &format!("has_agent {machine}"));
        self.powered.insert(machine);
        self.note_change_of_machines();
    }

    /// Starts the member from the last backup of the objects.
    fn restore_objects(&mut self) {
        self.backups.clear();
        self.run("rkube backup restore $(cat objects) --passphrase-file passphrase");
        self.machines.start_server(self.member);
        self.await_agent(self.member);
    }
}

impl World for RealWorld {
    fn create(&mut self, application: usize, class: Class, node: Machine) {
        self.run_in(application, &format!("create_application {node} {}", class.names().join(" ")));
        self.starts.push(0);
    }

    fn wait(&mut self, attempts: usize, elapsed: Duration) -> bool {
        if attempts > 0 {
            std::thread::sleep(POLL_INTERVAL);
        }
        elapsed < SETTLE_TIMEOUT
    }

    /// A failover is recorded before its pod starts, so the status is read after the contents.
    fn observe(&mut self) -> Vec<Observation> {
        let is_status_old = Instant::now() < self.status_is_old_until;
        let objects = self.objects();
        let is_outdated = objects.iter().any(|object| self.is_outdated(object));
        let mut observations = Vec::new();
        let mut pod_nodes = Vec::new();
        for application in 0..self.starts.len() {
            let pod = self.ready_pods(&objects, application).pop();
            let running = pod.and_then(|pod| {
                let script = format!("in_pod {} contents", text(&pod["metadata"]["name"]));
                // After a reboot, a pod is ready until its node reports.
                self.command_in(application, &script).ok().as_deref().map(parse_contents)
            });
            pod_nodes.push(pod.map(|pod| &pod["spec"]["nodeName"]));
            observations.push(Observation {
                running,
                started: self.new_starts(application),
                ..Observation::default()
            });
        }
        let table = self.run("volume list -A");
        let rows = self.json("volume list -A -o json");
        for (application, seen) in observations.iter_mut().enumerate() {
            let namespace = name(application);
            let rows = CLAIMS.map(|claim| {
                rows.as_array()
                    .unwrap()
                    .iter()
                    .find(|row| row["namespace"] == namespace && row["name"] == claim)
                    .unwrap()
            });
            if pod_nodes[application] != Some(&rows[0]["node"]) {
                seen.running = None;
            }
            seen.node = text(&rows[0]["node"]).parse().unwrap();
            seen.is_unreadable = rows.iter().any(|row| row["unreadable"] == true);
            seen.is_lost = seen.is_unreadable || rows.iter().any(|row| row["lost"] == true);
            seen.is_divided = rows[0]["node"] != rows[1]["node"];
            seen.covered = CLAIMS.map(|claim| says_covered(&table, &namespace, claim));
            seen.failover = failover(&rows[0]["standby"]);
            seen.standby_message = text(&rows[0]["standby"]["message"]).into();
            let is_changing =
                seen.running.is_some() && rows.iter().any(|row| self.is_changing(&objects, row));
            let is_switching = seen.is_divided && rows.iter().all(|row| !row["standby"].is_null());
            seen.is_busy = is_status_old || is_outdated || is_changing || is_switching;
        }
        observations
    }

    /// Each read takes seconds, so unchanged repositories are read once.
    fn read_backups(&mut self, application: usize) -> [Result<String>; 2] {
        let digest = self.run_in(application, "repository_digest");
        let is_known = self.backups.get(&application).is_some_and(|(known, _)| *known == digest);
        if !is_known {
            let read =
                |claim| self.read_backup(application, claim).map_err(|error| error.to_string());
            let results = [0, 1].map(read);
            self.backups.insert(application, (digest, results));
        }
        self.backups[&application].1.clone().map(|result| result.map_err(Error::msg))
    }

    fn write(&mut self, application: usize, version: &str) {
        let objects = self.objects();
        let pod = self.ready_pods(&objects, application).pop().expect("a running pod");
        self.run_in(
            application,
            &format!("write_version {} {version}", text(&pod["metadata"]["name"])),
        );
    }

    fn expand(&mut self, application: usize) {
        self.run_in(application, "expand_by_a_step data");
    }

    fn back_up(&mut self, application: usize) -> Result<String> {
        let output = self.command_in(application, "volume backup data")?;
        // A retry that became due during this backup follows it, and must not see the next write.
        self.machines.until(self.member, "has_no_pending_backup");
        Ok(output)
    }

    fn verify(&mut self, application: usize, claim: usize) -> Result<String> {
        self.command_in(application, &format!("volume verify {}", CLAIMS[claim]))
    }

    fn restore(&mut self, application: usize, source: Source) -> Result<String> {
        let arguments = match source {
            Source::Newest => "data".into(),
            Source::Backup(id) => format!("data --from {id}"),
            Source::Previous => "data --previous".into(),
            Source::Lost => "--lost".into(),
        };
        self.command_in(application, &format!("volume restore {arguments} --yes"))
    }

    fn relocate(&mut self, application: usize, to: Machine) -> Result<String> {
        self.command_in(application, &format!("volume move data --to {to}"))
    }

    fn promote(&mut self, application: usize) -> Result<String> {
        self.command_in(application, "volume promote data --yes")
    }

    fn discard_diverged(&mut self, application: usize) -> Result<String> {
        self.command_in(application, "discard_diverged")
    }

    fn damage_pack(&mut self, application: usize, claim: usize) {
        self.run_in(application, &format!("damage_pack {}", CLAIMS[claim]));
    }

    fn drain(&mut self, machine: Machine) -> Result<String> {
        self.command(&format!("drain_and_uncordon {machine}"))
    }

    fn cut_power(&mut self, machine: Machine) {
        self.machines.power_off(machine);
        self.powered.remove(&machine);
        self.note_change_of_machines();
    }

    fn switch_on(&mut self, machine: Machine) {
        self.machines.power_on(machine);
        self.await_agent(machine);
    }

    fn erase_volumes(&mut self, machine: Machine, keeps_roles: bool) {
        let roles = if keeps_roles { "" } else { "standby-1.json" };
        self.change_files(&format!("erase_volumes {machine} {roles}"));
    }

    fn delete_node(&mut self, machine: Machine) {
        self.run(&format!("k delete node {machine}"));
        self.note_change_of_machines();
    }

    fn back_up_objects(&mut self) {
        self.run("rkube backup create backups >objects");
    }

    fn restore_cluster(&mut self, fates: &BTreeMap<Machine, Fate>, removes_nodes: bool) {
        for (&machine, &fate) in fates {
            self.cut_power(machine);
            if fate == Fate::Blank {
                self.change_files(&format!("erase_machine {machine}"));
            }
        }
        self.change_files(&format!("rm -rf {CONTROL_PLANE}/server"));
        self.machines.boot(CONTROL_PLANE);
        self.restore_objects();
        if removes_nodes {
            self.run(&format!("delete_nodes_except {CONTROL_PLANE}"));
        }
        for (&machine, &fate) in fates {
            if machine != CONTROL_PLANE && fate != Fate::Off {
                self.switch_on(machine);
            }
        }
    }

    fn begin_rehearsal(&mut self, has_backup_flags: bool) {
        self.member = SPARE;
        self.powered_in_production = std::mem::take(&mut self.powered);
        self.machines.boot(SPARE);
        self.run(&format!(
            "erase_machine {SPARE}; isolate_from {}",
            MACHINES.map(Machines::address).join(" ")
        ));
        if !has_backup_flags {
            self.run("touch no-flags");
        }
        self.restore_objects();
        self.run(&format!("rm -f no-flags; delete_nodes_except {SPARE}"));
    }

    fn end_rehearsal(&mut self) {
        self.cut_power(SPARE);
        self.member = CONTROL_PLANE;
        self.powered = std::mem::take(&mut self.powered_in_production);
        self.backups.clear();
        for application in 0..self.starts.len() {
            self.new_starts(application);
        }
    }
}
