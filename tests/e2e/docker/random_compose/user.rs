//! Executes steps on a real cluster, and compares the results with the model.

use super::model::{Action, Command, Model, PROJECTS, Service, Signal, Step, Verb};
use super::project::{
    BROKEN_SERVER, READ_SCRIPT, SERVER, compare_container, definitions, states, write_script,
};
use super::runtime::Faults;
use crate::cluster::Cluster;
use crate::docker::compose_project::{Project, RKUBECTL};
use crate::docker::visitor::Visitor;
use crate::network::ingress::{nodes, site_page};
use crate::outages::lost_nodes::KilledNode;
use crate::run::{CommandOutput, eventually, finish, run};
use rkube_api::object::owned_text;
use rkube_testing::process::KillOnDrop;
use serde_json::Value;
use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;

/// The exit code of `timeout`, with which a project runs its commands.
const TIMED_OUT: i32 = 124;
/// How often a command is tried if calls to the runtime have failed meanwhile.
const MAX_ATTEMPTS: usize = 4;
/// How long a site may take to serve after another command than `up`, in seconds.
const START_SECONDS: u64 = 45;
const VISIT_PAUSE: Duration = Duration::from_millis(150);

/// A user with two projects.
pub struct User<'a> {
    cluster: &'a Cluster,
    faults: &'a Faults,
    addresses: Vec<String>,
    projects: [Project<'a>; 2],
    models: [Model; 2],
    visitors: [Visitor; 2],
    /// The last value that was written.
    written: u32,
}

impl<'a> User<'a> {
    pub fn new(cluster: &'a Cluster, faults: &'a Faults) -> Self {
        let projects = PROJECTS.map(|name| Project::new(cluster, name, ""));
        let addresses = nodes(cluster);
        let visitors = PROJECTS.map(|name| {
            Visitor::start(&format!("{name}.localhost"), "/", &addresses[0], VISIT_PAUSE)
        });
        User {
            cluster,
            faults,
            addresses,
            projects,
            models: Default::default(),
            visitors,
            written: 0,
        }
    }

    /// Removes everything that earlier steps have created.
    pub fn reset(&mut self) {
        self.models = Default::default();
        for index in 0..PROJECTS.len() {
            self.save(index);
            self.projects[index].progress("down -v -t 0");
            self.visitors[index].take();
        }
    }

    /// Executes a step.
    ///
    /// # Panics
    /// The result differs from the model.
    pub fn execute(&mut self, step: Step) {
        let were_published = self.models.each_ref().map(|model| model.is_published);
        let failures = self.faults.failures().len();
        self.act(step);
        let has_outage =
            matches!(step.action, Action::Outage(..)) || self.faults.failures().len() > failures;
        for (index, was_published) in were_published.into_iter().enumerate() {
            let is_own = index == step.project;
            let keeps_site = !is_own || step.action.keeps_site();
            let may_be_broken = is_own && step.action == Action::BrokenRelease;
            self.check_visits(index, was_published && keeps_site && !has_outage, may_be_broken);
        }
    }

    /// Compares the requests during a step with the releases that may have answered them.
    fn check_visits(&mut self, index: usize, must_serve: bool, may_be_broken: bool) {
        let model = &mut self.models[index];
        let pages =
            Vec::from_iter(model.may_answer.iter().map(|release| format!("release {release}\n")));
        for visit in self.visitors[index].take() {
            match visit {
                Ok(page) => assert!(
                    may_be_broken || pages.contains(&page),
                    "{}: {page:?} is none of {pages:?}",
                    PROJECTS[index]
                ),
                Err(error) => {
                    assert!(!must_serve, "a request to {} failed: {error}", PROJECTS[index])
                }
            }
        }
        if model.is_published {
            model.may_answer =
                model.running(Service::Web).map(|web| web.release).into_iter().collect();
        }
    }

    fn act(&mut self, Step { project: index, action }: Step) {
        match action {
            Action::Run(command) => self.run(index, command),
            Action::Edit(service) => {
                self.models[index].edit(service);
                self.save(index);
            }
            Action::Write(service) => self.write(index, service),
            Action::Interrupt(command, signal, millis) => {
                self.interrupt(index, command, signal, millis)
            }
            Action::Race(service, millis) => self.race(index, service, millis),
            Action::RollBack(count) => self.roll_back(index, count),
            Action::BrokenRelease => self.deploy_broken_release(index),
            Action::TakeDomain => self.take_domain(index),
            Action::Outage(node, command) => self.run_during_outage(index, node, command),
            Action::Compare => self.compare(index),
        }
    }

    fn save(&self, index: usize) {
        self.save_with(index, PROJECTS[index], SERVER);
    }

    /// Writes the Compose file, with the domain of the project `owner` and a script for the site.
    fn save_with(&self, index: usize, owner: &str, site: &str) {
        self.projects[index].write(&definitions(&self.models[index], owner, site));
    }

    /// Runs `attempt`, and repeats it if it has failed while a call to the runtime did.
    fn despite_faults(&self, attempt: impl Fn() -> CommandOutput) -> CommandOutput {
        for _ in 1..MAX_ATTEMPTS {
            let failures = self.faults.failures().len();
            let output = attempt();
            assert_ne!(output.code, TIMED_OUT, "{output:?}");
            if output.code == 0 || self.faults.failures().len() == failures {
                return output;
            }
            eprintln!(
                "  repeated after {:?}: {}",
                &self.faults.failures()[failures..],
                output.stderr
            );
        }
        attempt()
    }

    fn run(&mut self, index: usize, command: Command) {
        let output = self.despite_faults(|| self.projects[index].compose(&command.to_string()));
        let model = &mut self.models[index];
        assert_eq!(output.code == 0, model.accepts(command), "{output:?}");
        model.apply(command);
        self.observe(index, &output);
        if command == Command::UP {
            self.remember_release(index);
        }
    }

    /// The numbers and commits of a project's releases that have this outcome, or any if it is empty.
    fn releases(&self, index: usize, outcome: &str) -> BTreeMap<u32, String> {
        let lines = self.projects[index].compose("releases --format json").ok();
        let all = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let chosen = all.filter(|release| outcome.is_empty() || release["Outcome"] == outcome);
        let entry = |release: Value| {
            (release["Number"].as_u64().unwrap() as u32, owned_text(&release["Commit"]))
        };
        chosen.map(entry).collect()
    }

    fn remember_release(&mut self, index: usize) {
        let (latest, _) = self.releases(index, "").pop_last().expect("a release");
        assert!(
            self.releases(index, "deployed").contains_key(&latest),
            "release {latest} is not deployed"
        );
        let model = &mut self.models[index];
        model.history.insert(latest, model.file.clone());
    }

    fn roll_back(&mut self, index: usize, count: usize) {
        let recorded = self.releases(index, "deployed");
        let history = self.models[index].history.iter().rev();
        let mut history = history.filter(|(number, _)| recorded.contains_key(number));
        let Some((number, releases)) = history.nth(count) else { return };
        let releases = releases.clone();
        let output = self
            .despite_faults(|| self.projects[index].compose(&format!("rollback {number} --yes")));
        // Unlike `up`, a rollback does not replace a deleted volume with an empty one.
        let misses_volume =
            output.stderr.contains("PersistentVolumeClaim data, which no longer exists");
        if misses_volume && self.models[index].may_lack_volume {
            assert_eq!(output.code, 1, "{output:?}");
            return;
        }
        assert_eq!(output.code, 0, "{output:?}");
        self.models[index].deploy(releases);
        self.observe(index, &output);
    }

    fn race(&mut self, index: usize, service: Service, millis: u64) {
        let failures = self.faults.failures().len();
        let clients = [("a", 0), ("b", millis)].map(|(name, delay)| {
            self.models[index].edit(service);
            self.save(index);
            let directory = self.projects[index].dir.path();
            std::fs::copy(directory.join("compose.yaml"), directory.join(name)).unwrap();
            let mut command = self.projects[index].command(&["-f", name, "up", "-d"]);
            command.env("RKUBE_COMMIT", name);
            let client = std::thread::spawn(move || {
                std::thread::sleep(Duration::from_millis(delay));
                finish(&mut command, name)
            });
            (name, self.models[index].file.clone(), client)
        });
        let mut clients = clients.map(|(name, file, client)| (name, file, client.join().unwrap()));
        let (_, last) = self.releases(index, "").pop_last().expect("a release");
        clients.sort_by_key(|(name, ..)| *name == last);
        let [(_, overtaken, first), (_, file, second)] = clients;
        let model = &mut self.models[index];
        model.deploy(overtaken);
        model.file = file;
        model.apply(Command::UP);
        self.save(index);
        if self.faults.failures().len() > failures {
            return self.run(index, Command::UP);
        }
        assert!(first.code == 0 || first.stderr.contains("another command"), "{first:?}");
        assert_eq!(second.code, 0, "{second:?}");
        self.observe(index, &second);
    }

    /// Notes whether a command has reported the site as published.
    fn observe(&mut self, index: usize, output: &CommandOutput) {
        let model = &mut self.models[index];
        model.is_published &= output.stderr.contains("Published at");
        // A node that has just returned may be late, if `up` says so.
        for warning in output.stderr.lines().filter(|line| line.contains("does not serve")) {
            eprintln!("  {warning}");
            model.is_published = false;
        }
    }

    fn exec(&self, index: usize, service: Service, script: &str) -> CommandOutput {
        let arguments = ["exec", service.name(), "sh", "-c", script];
        self.despite_faults(|| finish(&mut self.projects[index].command(&arguments), script))
    }

    fn write(&mut self, index: usize, service: Service) {
        self.written += 1;
        let value = self.written;
        let output = self.exec(index, service, &write_script(value));
        let is_running = self.models[index].running(service).is_some();
        assert_eq!(output.code == 0, is_running, "{output:?}");
        if is_running {
            self.models[index].write(service, value);
        }
    }

    fn interrupt(&mut self, index: usize, command: Command, signal: Signal, millis: u64) {
        let line = command.to_string();
        let mut process = self.projects[index].prepare(std::process::Command::new(RKUBECTL));
        process.arg("compose").args(line.split(' ')).stdout(Stdio::null()).stderr(Stdio::null());
        let mut process = KillOnDrop(process.spawn().unwrap());
        // The time is the step's input, not a wait for a condition.
        std::thread::sleep(Duration::from_millis(millis));
        run("kill", &["-s", signal.name(), &process.0.id().to_string()]).ok();
        eventually("the end of the interrupted command", 120, || process.0.try_wait().unwrap());
        if matches!(command.verb, Verb::Up | Verb::Recreate) {
            if signal == Signal::Kill {
                self.await_restarting_services(index);
            } else {
                self.assert_nothing_is_missing(index);
            }
        }
        self.run(index, command);
    }

    /// Waits until each service with a restart policy that has run does so again, in whichever release.
    fn await_restarting_services(&self, index: usize) {
        for service in [Service::Web, Service::Db] {
            if self.models[index].running(service).is_some() {
                eventually(&format!("{service:?} without its client"), START_SECONDS, || {
                    self.states(index).get(&service).filter(|runs| **runs).copied()
                });
            }
        }
    }

    /// Asserts that each service that had a container still has a workload, of whichever release.
    fn assert_nothing_is_missing(&self, index: usize) {
        let workloads = self.projects[index].names("deployments,jobs");
        for service in self.models[index].containers.keys() {
            assert!(
                workloads.contains(&format!("/{}\n", service.name())),
                "{service:?} is missing from {workloads}"
            );
        }
    }

    fn deploy_broken_release(&mut self, index: usize) {
        if self.models[index].running(Service::Web).is_none() {
            return;
        }
        self.save_with(index, PROJECTS[index], BROKEN_SERVER);
        let error = self.projects[index].compose(&Command::UP.to_string()).fails();
        self.save(index);
        self.assert_nothing_is_missing(index);
        if !error.contains("failed and was rolled back") {
            // Another service has failed first, which leaves the update paused.
            assert!(error.contains("injected"), "{error}");
            self.run(index, Command { verb: Verb::Recreate, service: Some(Service::Web) });
        }
        for service in [Service::Db, Service::Job] {
            self.run(index, Command { verb: Verb::Up, service: Some(service) });
        }
    }

    fn take_domain(&mut self, index: usize) {
        let other = 1 - index;
        if !self.models[other].containers.contains_key(&Service::Web) {
            return;
        }
        self.save_with(index, PROJECTS[other], SERVER);
        let error = self.projects[index].compose(&Command::UP.to_string()).fails();
        self.save(index);
        assert!(error.contains(&format!("of the project {}", PROJECTS[other])), "{error}");
    }

    fn run_during_outage(&mut self, index: usize, node: &str, command: Command) {
        self.cluster.node("kill", node);
        let killed = KilledNode { cluster: self.cluster, node: node.into() };
        let output = self.projects[index].compose(&command.to_string());
        assert_ne!(output.code, TIMED_OUT, "{output:?}");
        drop(killed);
        for model in &mut self.models {
            model.containers.values_mut().for_each(|container| container.may_have_moved = true);
            model.is_published = false;
        }
        self.await_reports(node);
        self.await_restarts();
        // The failure has ended containers without a restart policy. `rm` would remove those too, and `start` resumes them.
        if command.verb == Verb::Remove {
            self.run(index, Command { verb: Verb::Stop, ..command });
        }
        self.run(index, command);
        for index in 0..PROJECTS.len() {
            for service in Service::ALL {
                if self.models[index].running(service).is_some() {
                    self.run(index, Command { verb: Verb::Start, service: Some(service) });
                }
            }
        }
    }

    /// Waits until a node that has returned runs each container whose pod says so.
    fn await_reports(&self, node: &str) {
        let on_node = format!("--field-selector=spec.nodeName={node}");
        let running = r#"{range .items[?(@.status.containerStatuses[0].state.running)]}{.metadata.namespace} {.metadata.name}{"\n"}{end}"#;
        eventually("the pods' status after the node's start", START_SECONDS, || {
            let pods = self.cluster.get(&["pods", "-A", &on_node], running);
            let mut pods = pods.lines().filter_map(|line| line.split_once(' '));
            let runs = |(namespace, pod)| {
                self.cluster.rkubectl(&["-n", namespace, "exec", pod, "--", "true"]).code == 0
            };
            pods.all(runs).then_some(())
        });
    }

    /// As in Docker, `start` does not wait for a container that its restart policy is about to start.
    fn await_restarts(&self) {
        eventually("the restarts after the node's start", START_SECONDS, || {
            let mut containers = self.projects.iter().flat_map(Project::containers);
            containers.all(|container| container["State"] != "restarting").then_some(())
        });
    }

    /// Whether each container that `ps` lists runs.
    fn states(&self, index: usize) -> BTreeMap<Service, bool> {
        states(&self.projects[index].containers())
    }

    fn compare(&self, index: usize) {
        let model = &self.models[index];
        let listing = || self.projects[index].compose("ps -a").stdout;
        assert_eq!(self.states(index), model.states(), "the containers differ:\n{}", listing());
        for service in Service::ALL {
            if let Some(container) = model.running(service) {
                let output = self.exec(index, service, READ_SCRIPT).ok();
                compare_container(model, service, container, &output);
            }
        }
        self.compare_site(index);
    }

    /// After `Published`, the first request to each node must succeed.
    fn compare_site(&self, index: usize) {
        let model = &self.models[index];
        let host = format!("{}.localhost", PROJECTS[index]);
        let expected = model.running(Service::Web).map(|web| format!("release {}\n", web.release));
        for address in &self.addresses {
            let page = || {
                let output = site_page(&host, address);
                (output.code == 0).then_some(output.stdout)
            };
            if model.is_published || expected.is_none() {
                assert_eq!(page(), expected, "the page of {host} at {address}");
            } else {
                eventually(&format!("{expected:?} from {host}"), START_SECONDS, || {
                    (page() == expected).then_some(())
                });
            }
        }
    }
}
