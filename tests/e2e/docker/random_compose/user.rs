//! Executes steps on a real cluster, and compares the results with the model.

use super::model::{Action, Command, Container, Model, PROJECTS, Service, Step, Verb};
use super::runtime::Faults;
use crate::cluster::Cluster;
use crate::docker::compose_project::Project;
use crate::network::ingress::{nodes, site_page};
use crate::outages::lost_nodes::KilledNode;
use crate::run::{CommandOutput, eventually, finish, run};
use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;

/// The exit code of `timeout`, with which a project runs its commands.
const TIMED_OUT: i32 = 124;
/// How often a command is tried if calls to the runtime have failed meanwhile.
const MAX_ATTEMPTS: usize = 4;
/// How long a site may take to serve after another command than `up`, in seconds.
const START_SECONDS: u64 = 45;

const SERVER: &str = "trap exit TERM; echo release $$RELEASE >/www/index.html; httpd -p 8080 -h /www; sleep 86400 & wait";
const BROKEN_SERVER: &str = "httpd -p 8080 -h /www; sleep 0.5; exit 3";

/// A user with two projects.
pub struct User<'a> {
    cluster: &'a Cluster,
    faults: &'a Faults,
    addresses: Vec<String>,
    projects: [Project<'a>; 2],
    models: [Model; 2],
    /// The last value that was written.
    written: u32,
}

impl<'a> User<'a> {
    pub fn new(cluster: &'a Cluster, faults: &'a Faults) -> Self {
        let projects = PROJECTS.map(|name| Project::new(cluster, name, ""));
        let addresses = nodes(cluster);
        User { cluster, faults, addresses, projects, models: Default::default(), written: 0 }
    }

    /// Removes everything that earlier steps have created.
    pub fn reset(&mut self) {
        self.models = Default::default();
        for index in 0..PROJECTS.len() {
            self.save(index);
            self.projects[index].progress("down -v -t 0");
        }
    }

    /// Executes a step.
    ///
    /// # Panics
    /// The result differs from the model.
    pub fn execute(&mut self, Step { project: index, action }: Step) {
        match action {
            Action::Run(command) => self.run(index, command),
            Action::Edit(service) => {
                self.models[index].edit(service);
                self.save(index);
            }
            Action::Write(service) => self.write(index, service),
            Action::Interrupt(command, millis) => self.interrupt(index, command, millis),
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
        let service = |service: Service, script: &str, keys: &str| {
            let release = self.models[index].release_in_file(service);
            format!(
                "  {}: {{<<: *once, command: ['{script}'], environment: {{RELEASE: {release}}}, \
                 stop_grace_period: 1s, {keys}}}\n",
                service.name()
            )
        };
        let site_keys = format!(
            "restart: always, x-rkube: {{domains: [{owner}.localhost], port: 8080}}, \
             deploy: {{update_config: {{monitor: 4s}}}}"
        );
        let services = [
            service(Service::Web, site, &site_keys),
            service(Service::Db, SERVER, "restart: always, volumes: ['data:/data']"),
            service(Service::Job, SERVER, ""),
        ];
        self.projects[index]
            .write(&format!("volumes: {{data: {{}}}}\nservices:\n{}", services.concat()));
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
        let output = self.exec(
            index,
            service,
            &format!("mkdir -p /data; echo {value} | tee /file >/data/value"),
        );
        let is_running = self.models[index].running(service).is_some();
        assert_eq!(output.code == 0, is_running, "{output:?}");
        if is_running {
            self.models[index].write(service, value);
        }
    }

    fn interrupt(&mut self, index: usize, command: Command, millis: u64) {
        let line = command.to_string();
        let mut process = self.projects[index].command(&Vec::from_iter(line.split(' ')));
        let mut process = process.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        // The time is the step's input, not a wait for a condition.
        std::thread::sleep(Duration::from_millis(millis));
        run("kill", &["-INT", &process.id().to_string()]).ok();
        assert_ne!(process.wait().unwrap().code(), Some(TIMED_OUT));
        if matches!(command.verb, Verb::Up | Verb::Recreate) {
            self.assert_nothing_is_missing(index);
        }
        self.run(index, command);
    }

    /// Asserts that each service that had a container still has one, of whichever release.
    fn assert_nothing_is_missing(&self, index: usize) {
        let states = self.states(index);
        for service in self.models[index].containers.keys() {
            assert!(states.contains_key(service), "{service:?} is missing from {states:?}");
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
        let containers = self.projects[index].containers();
        let state = |service: Service| {
            let container = containers.iter().find(|c| c["Service"] == service.name())?;
            Some((service, container["State"] == "running"))
        };
        Service::ALL.into_iter().filter_map(state).collect()
    }

    fn compare(&self, index: usize) {
        let model = &self.models[index];
        let expected = model.containers.iter().map(|(service, c)| (*service, c.is_running));
        let listing = || self.projects[index].compose("ps -a").stdout;
        assert_eq!(self.states(index), expected.collect(), "the containers differ:\n{}", listing());
        for service in Service::ALL {
            if let Some(container) = model.running(service) {
                self.compare_container(index, service, container);
            }
        }
        self.compare_site(index);
    }

    fn compare_container(&self, index: usize, service: Service, container: &Container) {
        let script = "echo $RELEASE; cat /file || echo; cat /data/value || echo";
        let output = self.exec(index, service, script).ok();
        let values = Vec::from_iter(output.lines().map(|line| line.parse::<u32>().ok()));
        assert_eq!(values[0], Some(container.release), "the release of {service:?}");
        let has_moved = container.may_have_moved && values[1].is_none();
        assert!(
            values[1] == container.file || has_moved,
            "{service:?} has {values:?}, not {container:?}"
        );
        if service == Service::Db {
            assert_eq!(values[2], self.models[index].data, "the volume's data");
        }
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
