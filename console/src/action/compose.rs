//! The actions on Compose projects, on their services, and on the containers of `docker run`.

use super::{Action, of_cron_job, word};
use crate::app::{App, AppId, AppType, Workload};
use crate::command::Command;
use crate::page::Page;
use rkube_api::extensions::compose::DOCKER_PROJECT;
use rkube_api::extensions::kept::Rest;
use rkube_api::object::find_annotation;
use rkube_cli::error::Result;
use rkube_compose_planner::labels::{self, WorkloadRecord};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ComposeVerb {
    Restart,
    Stop,
    Start,
    /// `down` for a project.
    Remove,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Project {
    pub namespace: String,
    pub name: String,
}

/// A service, or a container if the project is Docker's.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Service {
    pub project: Project,
    pub name: String,
}

impl ComposeVerb {
    fn word(self) -> &'static str {
        match self {
            ComposeVerb::Restart => "restart",
            ComposeVerb::Stop => "stop",
            ComposeVerb::Start => "start",
            ComposeVerb::Remove => "rm",
        }
    }
}

impl Project {
    pub fn of(app: &App) -> Self {
        Project { namespace: app.id.namespace.clone(), name: app.title.clone() }
    }

    /// Whether it stands for a Docker host, whose containers are unrelated.
    pub fn is_docker(&self) -> bool {
        self.name == DOCKER_PROJECT
    }

    pub fn command(&self, arguments: &[&str]) -> Result<Command> {
        let compose = ["compose", "-p", word(&self.name)?];
        Ok(Command::new(word(&self.namespace)?, [&compose, arguments].concat()))
    }

    pub(super) fn execute(&self, verb: ComposeVerb) -> Result<Command> {
        self.command(&[if verb == ComposeVerb::Remove { "down" } else { verb.word() }])
    }
}

impl Service {
    pub(super) fn execute(&self, verb: ComposeVerb) -> Result<Command> {
        let name = word(&self.name)?;
        let is_removal = verb == ComposeVerb::Remove;
        if self.project.is_docker() {
            let flags: &[&str] = if is_removal { &["--force"] } else { &[] };
            let arguments = [&["docker", verb.word()], flags, &[name]].concat();
            return Ok(Command::new(word(&self.project.namespace)?, arguments));
        }
        let flags: &[&str] = if is_removal { &["--stop", "--force"] } else { &[] };
        self.project.command(&[&[verb.word()], flags, &[name]].concat())
    }

    pub(super) fn scale(&self, replicas: u32) -> Result<Command> {
        let assignment = format!("{}={replicas}", word(&self.name)?);
        self.project.command(&["scale", "--deployed", &assignment])
    }
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let noun = if self.project.is_docker() { "container" } else { "service" };
        write!(f, "the {noun} {}", self.name)
    }
}

fn is_idle(workload: &Workload) -> bool {
    workload.health.is_stopped() || Rest::of_workload(&workload.value).is_some()
}

fn record(workload: &Workload) -> Option<WorkloadRecord> {
    WorkloadRecord::parse(find_annotation(&workload.value, labels::RECORD)?).ok()
}

fn verbs<'a>(workloads: impl Iterator<Item = &'a Workload> + Clone) -> Vec<ComposeVerb> {
    let mut verbs = Vec::new();
    if workloads.clone().any(is_idle) {
        verbs.push(ComposeVerb::Start);
    }
    if !workloads.clone().all(is_idle) {
        verbs.extend([ComposeVerb::Restart, ComposeVerb::Stop]);
    }
    verbs.push(ComposeVerb::Remove);
    verbs
}

/// Docker's containers have no common actions.
pub fn of_project(app: &App) -> Vec<Action> {
    let project = Project::of(app);
    if project.is_docker() {
        return Vec::new();
    }
    let verbs = verbs(app.workloads.iter().map(AsRef::as_ref)).into_iter();
    verbs.map(|verb| Action::Compose { project: project.clone(), verb }).collect()
}

/// The actions on the service that one of a project's workloads stands for.
pub fn of_service(app: &App, workload: &Workload) -> Vec<Action> {
    let project = Project::of(app);
    let Some(owner) = record(workload).and_then(|record| record.services.into_iter().next()) else {
        return Vec::new();
    };
    let container = if project.is_docker() { owner.container_name } else { None };
    let service = Service { name: container.unwrap_or(owner.name), project };
    let action = |verb| Action::Service { service: service.clone(), verb };
    if workload.ty == AppType::CronJob {
        let schedule = of_cron_job((&workload.object).into(), &workload.value);
        return schedule.into_iter().chain([action(ComposeVerb::Remove)]).collect();
    }
    // A service can have a workload for each replica.
    let label = |workload: &Workload| workload.value["metadata"]["labels"][labels::SERVICE].clone();
    let parts =
        app.workloads.iter().map(AsRef::as_ref).filter(|part| label(part) == label(workload));
    let mut actions = Vec::from_iter(verbs(parts.clone()).into_iter().map(action));
    if !service.project.is_docker() && workload.ty != AppType::DaemonSet {
        let replicas = parts.filter_map(record).map(|record| record.replicas).sum();
        actions
            .insert(actions.len() - 1, Action::ScaleService { service: service.clone(), replicas });
    }
    actions
}

/// Like [`of_service`], for any object. It is `None` unless the object stands for a service.
pub fn of_object(page: &Page, object: &Value) -> Option<Vec<Action>> {
    find_annotation(object, labels::RECORD)?;
    object["metadata"]["labels"][labels::SERVICE].as_str()?;
    let id = AppId::parent_of(object).filter(|parent| parent.ty == AppType::Compose)?;
    let Ok(Some(app)) = App::load(page, &id) else { return Some(Vec::new()) };
    let workload =
        app.workloads.iter().find(|workload| object["metadata"]["uid"] == workload.uid)?;
    Some(of_service(&app, workload))
}
