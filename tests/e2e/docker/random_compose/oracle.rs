//! Executes steps on a real Docker Engine, which checks the model: `make test-docker`.
//!
//! Docker has no releases, routes or nodes. A step that disturbs a command only runs it, and the others of rkube's own
//! are left out. Some seeds find a fault of Compose itself: `down SERVICE` removes the network of stopped containers,
//! which then cannot start.

use super::model::{Action, Command, Model, PROJECTS, Service, Step};
use super::project::{READ_SCRIPT, SERVER, compare_container, definitions, states, write_script};
use crate::cluster::demo_images;
use crate::docker::compose_project::{IMAGE, compose_file};
use crate::run::{CommandOutput, finish, run};
use rkube_testing::docker::{Engine, PACKAGES_VARIABLE};
use serde_json::Value;

pub struct Oracle {
    engine: Engine,
    dir: tempfile::TempDir,
    models: [Model; 2],
    /// The last value that was written.
    written: u32,
}

impl Oracle {
    pub fn start() -> Self {
        let packages = std::env::var_os(PACKAGES_VARIABLE).expect("`make test-docker` sets it");
        let engine = Engine::start(packages.as_ref());
        let dir = tempfile::tempdir().unwrap();
        let archive = dir.path().join("image.tar");
        let source = format!("oci:{}:1", demo_images().join("web_1").display());
        let target = format!("docker-archive:{}:{IMAGE}", archive.display());
        run("skopeo", &["--insecure-policy", "copy", &source, &target]).ok();
        finish(engine.client().args(["load", "-i"]).arg(archive), "docker load").ok();
        Oracle { engine, dir, models: Default::default(), written: 0 }
    }

    /// Removes everything that earlier steps have created.
    pub fn reset(&mut self) {
        self.models = Default::default();
        for index in 0..PROJECTS.len() {
            self.compose(index, &["down", "-v", "-t", "0"]).ok();
        }
    }

    /// Executes a step.
    ///
    /// # Panics
    /// The result differs from the model.
    pub fn execute(&mut self, Step { project: index, action }: Step) {
        match action {
            Action::Run(command) | Action::Interrupt(command, ..) | Action::Outage(_, command) => {
                self.run(index, command);
            }
            Action::Edit(service) => self.models[index].edit(service),
            Action::Write(service) => self.write(index, service),
            Action::Compare => self.compare(index),
            Action::Race(..) | Action::RollBack(_) | Action::BrokenRelease | Action::TakeDomain => {
            }
        }
    }

    /// Runs Compose with the file that the model has now.
    fn compose(&self, index: usize, arguments: &[&str]) -> CommandOutput {
        let name = PROJECTS[index];
        let path = self.dir.path().join(format!("{name}.yaml"));
        let file = compose_file(name, &definitions(&self.models[index], name, SERVER));
        std::fs::write(&path, file).unwrap();
        finish(self.engine.client().args(["compose", "-f"]).arg(path).args(arguments), "compose")
    }

    fn exec(&self, index: usize, service: Service, script: &str) -> CommandOutput {
        self.compose(index, &["exec", "-T", service.name(), "sh", "-c", script])
    }

    fn run(&mut self, index: usize, command: Command) {
        let output = self.compose(index, &Vec::from_iter(command.to_string().split(' ')));
        // Unlike rkube, Docker reports a start of nothing as a success if another service has a container.
        let is_accepted = self.models[index].accepts(Command { service: None, ..command });
        assert_eq!(output.code == 0, is_accepted, "{output:?}");
        self.models[index].apply(command);
    }

    fn write(&mut self, index: usize, service: Service) {
        self.written += 1;
        let output = self.exec(index, service, &write_script(self.written));
        let is_running = self.models[index].running(service).is_some();
        assert_eq!(output.code == 0, is_running, "{output:?}");
        if is_running {
            self.models[index].write(service, self.written);
        }
    }

    fn compare(&self, index: usize) {
        let model = &self.models[index];
        let listing = self.compose(index, &["ps", "-a", "--format", "json"]).ok();
        let listed = listing.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        assert_eq!(
            states(&Vec::from_iter(listed)),
            model.states(),
            "the containers differ:\n{listing}"
        );
        for service in Service::ALL {
            if let Some(container) = model.running(service) {
                let output = self.exec(index, service, READ_SCRIPT).ok();
                compare_container(model, service, container, &output);
            }
        }
    }
}
