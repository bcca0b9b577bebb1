//! An application: a workload, a single pod or a Compose project, with its live workloads and pods.

mod health;
mod pod;

pub use health::Health;
pub use pod::{Container, Exit, Pod, Role, State};

use crate::command::Command;
use crate::icons::{self, Icon};
use crate::page::Page;
use crate::route::Route;
use crate::source::{Loaded, Missing};
use crate::ui::Tone;
use crate::watch::Objects;
use jiff::Timestamp;
use maud::{Output, ToHtml, html};
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{controller, list, name, namespace, text};
use rkube_api::selector::LabelSelector;
use rkube_api::uri::escape;
use rkube_compose_planner::{labels, names};
use rkube_why::ObjectRef;
use rkube_why::object::time;
use serde_json::Value;
use std::fmt;
use std::rc::Rc;

/// The label of each pod of a Job.
pub const JOB_NAME: &str = "batch.kubernetes.io/job-name";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AppType {
    Compose,
    Deployment,
    StatefulSet,
    DaemonSet,
    ReplicaSet,
    Job,
    CronJob,
    Pod,
}

impl AppType {
    pub const ALL: [AppType; 8] = {
        use AppType::*;
        [Compose, Deployment, StatefulSet, DaemonSet, ReplicaSet, Job, CronJob, Pod]
    };

    /// The type in a URL and in a command, and the kind of the application's object.
    fn definition(self) -> (&'static str, Option<Kind>) {
        match self {
            AppType::Compose => ("compose", None),
            AppType::Deployment => ("deployment", Some(kinds::DEPLOYMENT)),
            AppType::StatefulSet => ("statefulset", Some(kinds::STATEFUL_SET)),
            AppType::DaemonSet => ("daemonset", Some(kinds::DAEMON_SET)),
            AppType::ReplicaSet => ("replicaset", Some(kinds::REPLICA_SET)),
            AppType::Job => ("job", Some(kinds::JOB)),
            AppType::CronJob => ("cronjob", Some(kinds::CRON_JOB)),
            AppType::Pod => ("pod", Some(kinds::POD)),
        }
    }

    pub fn parse(word: &str) -> Option<Self> {
        AppType::ALL.into_iter().find(|ty| ty.word() == word)
    }

    /// The type of an object, or of the owner that a reference names.
    pub fn of(api_version: &str, kind: &str) -> Option<Self> {
        let kind = Kind::find(api_version, kind)?;
        AppType::ALL.into_iter().find(|ty| ty.kind() == Some(kind))
    }

    /// For example `deployment`.
    pub fn word(self) -> &'static str {
        self.definition().0
    }

    /// For example `Deployment`.
    pub fn title(self) -> &'static str {
        self.kind().map_or("Compose project", |kind| kind.name)
    }

    pub fn icon(self) -> Icon {
        match self {
            AppType::Compose => icons::APPLICATION,
            AppType::Pod => icons::POD,
            AppType::Job => icons::EVENT,
            AppType::CronJob => icons::CLOCK,
            AppType::StatefulSet => icons::VOLUME,
            AppType::DaemonSet => icons::NODE,
            AppType::Deployment | AppType::ReplicaSet => icons::WORKLOAD,
        }
    }

    pub fn is_scalable(self) -> bool {
        matches!(self, AppType::Deployment | AppType::StatefulSet | AppType::ReplicaSet)
    }

    /// Whether `rkubectl rollout` applies.
    pub fn has_revisions(self) -> bool {
        matches!(self, AppType::Deployment | AppType::StatefulSet | AppType::DaemonSet)
    }

    /// `None` for a Compose project, which is not one object.
    pub fn kind(self) -> Option<Kind> {
        self.definition().1
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AppId {
    pub namespace: String,
    /// For a Compose project, the value of its label.
    pub name: String,
    pub ty: AppType,
}

impl AppId {
    pub fn new(namespace: &str, ty: AppType, name: &str) -> Self {
        AppId { namespace: namespace.into(), name: name.into(), ty }
    }

    /// `None` unless the object is a workload or a pod.
    pub fn of(object: &ObjectRef) -> Option<Self> {
        let ty = AppType::of(&object.api_version, &object.kind)?;
        Some(AppId::new(&object.namespace, ty, &object.name))
    }

    /// The application of which an object is a part: its Compose project, or else its controller.
    pub fn parent_of(object: &Value) -> Option<Self> {
        let (ty, name) = match object["metadata"]["labels"][labels::PROJECT].as_str() {
            Some(project) if names::label_value(project) == project => (AppType::Compose, project),
            _ => Owner::of(object).map(|owner| (owner.ty, owner.name))?,
        };
        Some(AppId::new(namespace(object), ty, name))
    }

    /// The link to the application's page, or to one of its tabs, such as `logs`.
    pub fn link(&self, route: &Route, tab: &str, params: &[(&str, &str)]) -> String {
        route.link_with(&["apps", &self.namespace, self.ty.word(), &self.name, tab], params)
    }

    /// Like [`AppId::link`], without a tab and the chosen namespace.
    pub fn url(&self) -> String {
        self.link(&Route::default(), "", &[])
    }
}

/// `deployment/web`
impl fmt::Display for AppId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.ty.word(), self.name)
    }
}

/// The workload that controls an object.
struct Owner<'a> {
    ty: AppType,
    name: &'a str,
}

impl<'a> Owner<'a> {
    /// A pod of a Deployment is recognized by the name of its ReplicaSet, which need not be read.
    fn of(object: &'a Value) -> Option<Self> {
        let owner = controller(object)?;
        let ty = AppType::of(text(&owner["apiVersion"]), text(&owner["kind"]))?;
        let name = text(&owner["name"]);
        Some(match deployment_of(name, &object["metadata"]["labels"]) {
            Some(name) if ty == AppType::ReplicaSet => Owner { ty: AppType::Deployment, name },
            _ => Owner { ty, name },
        })
    }
}

/// The name of the Deployment that has created a ReplicaSet, given the labels of one of its pods.
pub fn deployment_of<'a>(replica_set: &'a str, labels: &Value) -> Option<&'a str> {
    replica_set.strip_suffix(labels["pod-template-hash"].as_str()?)?.strip_suffix('-')
}

/// The object of an application, or of one service of a Compose project.
#[derive(Clone, Debug, PartialEq)]
pub struct Workload {
    pub ty: AppType,
    pub object: ObjectRef,
    pub uid: String,
    pub health: Health,
    /// The whole object, without `managedFields`.
    pub value: Value,
}

impl Workload {
    pub fn new(ty: AppType, mut value: Value) -> Self {
        let kind = ty.kind().unwrap_or(kinds::POD);
        if let Some(metadata) = value["metadata"].as_object_mut() {
            metadata.remove("managedFields");
        }
        value["apiVersion"] = kind.api_version.into();
        value["kind"] = kind.name.into();
        let uid = text(&value["metadata"]["uid"]).into();
        Workload { ty, object: ObjectRef::from(&value), uid, health: Health::of(ty, &value), value }
    }

    /// The metadata and the spec of the workload's pods.
    pub fn template(&self) -> &Value {
        template(self.ty, &self.value)
    }

    pub fn created(&self) -> Option<Timestamp> {
        time(&self.value["metadata"]["creationTimestamp"])
    }
}

/// Whether an object of a Compose project stands for one of its services. The run of a scheduled service does not.
pub fn is_service(ty: AppType, object: &Value) -> bool {
    matches!(ty, AppType::Deployment | AppType::DaemonSet | AppType::Job | AppType::CronJob)
        && controller(object).is_none()
}

/// The pod template of a workload; a pod is its own template.
pub fn template(ty: AppType, object: &Value) -> &Value {
    match ty {
        AppType::Pod => object,
        AppType::CronJob => &object["spec"]["jobTemplate"]["spec"]["template"],
        _ => &object["spec"]["template"],
    }
}

/// A reference to an image. It is shown with a shortened digest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Image(pub String);

impl ToHtml for Image {
    fn append_html_to(&self, output: &mut Output) {
        let short =
            self.0.split_once("@sha256:").and_then(|(name, hex)| Some((name, hex.get(..12)?)));
        output.push(html! {
            @match short {
                Some((name, digest)) => span.chip title=(self.0) { (name) "@" (digest) "…" },
                None => span.chip { (self.0) },
            }
        });
    }
}

/// The images of a pod template's containers.
pub fn images(template: &Value) -> Vec<Image> {
    list(&template["spec"]["containers"]).iter().map(|c| Image(text(&c["image"]).into())).collect()
}

/// A Job of a CronJob.
#[derive(Clone, Debug, PartialEq)]
pub struct Run {
    pub name: String,
    pub cron_job: String,
    pub health: Health,
    pub created: Option<Timestamp>,
    pub completed: Option<Timestamp>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct App {
    pub id: AppId,
    /// The name to show. It differs from that of `id` for a Compose project whose name is not a valid label.
    pub title: String,
    /// One workload, or one for each service of a Compose project. Never empty.
    pub workloads: Vec<Rc<Workload>>,
    /// The Jobs of a CronJob, as far as they are known.
    jobs: Vec<String>,
}

impl App {
    /// An application with one workload.
    pub fn new(workload: Workload) -> Self {
        let ObjectRef { namespace, name, .. } = &workload.object;
        let id = AppId::new(namespace, workload.ty, name);
        App { title: id.name.clone(), id, workloads: vec![Rc::new(workload)], jobs: Vec::new() }
    }

    /// Watches an application. It is `None` while it does not exist.
    pub fn load(page: &Page, id: &AppId) -> Result<Option<App>, Missing> {
        if id.ty == AppType::Compose {
            return App::load_project(page, id);
        }
        let object = page.object(&page.resource(id.ty.word())?, &id.namespace, &id.name)?;
        let Some(object) = &*object else { return Ok(None) };
        let mut app = App::new(Workload::new(id.ty, object.clone()));
        if id.ty == AppType::CronJob {
            app.jobs = app.runs(page).into_iter().flatten().map(|run| run.name).collect();
        }
        Ok(Some(app))
    }

    fn load_project(page: &Page, id: &AppId) -> Result<Option<App>, Missing> {
        let selector = labels::project_selector(&id.name);
        let path = |kind: Kind| selecting(kind, &id.namespace, &selector);
        let loaded = [
            page.watch(&path(kinds::DEPLOYMENT), |object| {
                Some(Rc::new(Workload::new(AppType::Deployment, object)))
            }),
            page.watch(&path(kinds::DAEMON_SET), |object| {
                Some(Rc::new(Workload::new(AppType::DaemonSet, object)))
            }),
            page.watch(&path(kinds::JOB), |object| {
                is_service(AppType::Job, &object)
                    .then(|| Rc::new(Workload::new(AppType::Job, object)))
            }),
            page.watch(&path(kinds::CRON_JOB), |object| {
                Some(Rc::new(Workload::new(AppType::CronJob, object)))
            }),
        ];
        let title = ProjectNames::load(page).title(id).to_owned();
        let mut workloads = Vec::new();
        for of_kind in loaded {
            workloads.extend(of_kind?.iter().cloned());
        }
        workloads.sort_by(|a, b| a.object.name.cmp(&b.object.name));
        let app = App { id: id.clone(), title, workloads, jobs: Vec::new() };
        Ok(Some(app).filter(|app| !app.workloads.is_empty()))
    }

    pub fn health(&self) -> Health {
        match self.id.ty {
            AppType::Compose => Health::combined(self.workloads.iter().map(|w| &w.health)),
            _ => self.workloads[0].health.clone(),
        }
    }

    /// A workload's status reports a rollout as progressing until its deadline, even if the new pods crash.
    pub fn health_with(&self, pods: &[Rc<Pod>]) -> Health {
        let health = self.health();
        let has_failing_pod = pods.iter().any(|pod| pod.tone == Tone::Error && !pod.is_finished);
        match health.tone {
            Tone::Progress if has_failing_pod => {
                Health { tone: Tone::Warning, label: "Degraded".into(), ..health }
            }
            _ => health,
        }
    }

    /// The label selector of the application's pods, and possibly of others. `None` for a single pod.
    pub fn selector(&self) -> Option<String> {
        let workload = &self.workloads[0];
        Some(match self.id.ty {
            AppType::Pod => return None,
            AppType::Compose => labels::project_selector(&self.id.name),
            AppType::CronJob => {
                let own = workload.template()["metadata"]["labels"].as_object();
                let own = own.into_iter().flatten().map(|(k, v)| format!("{k}={}", text(v)));
                Vec::from_iter(own.chain([JOB_NAME.into()])).join(",")
            }
            // The API server has validated the selector. Without one, `owns` decides alone.
            _ => LabelSelector::from_value(&workload.value["spec"]["selector"])
                .map_or_else(|_| String::new(), |selector| selector.to_string()),
        })
    }

    /// The collection that contains the application's pods. See [`App::owns`].
    pub fn pods_path(&self) -> String {
        let AppId { namespace, name, .. } = &self.id;
        match self.selector() {
            Some(selector) => selecting(kinds::POD, namespace, &selector),
            None => {
                let selector = escape(&format!("metadata.name={name}"));
                format!("{}?fieldSelector={selector}", kinds::POD.collection(namespace))
            }
        }
    }

    /// Whether a pod of [`App::pods_path`] belongs to this application. The selectors of workloads can overlap.
    pub fn owns(&self, pod: &Pod) -> bool {
        let name = self.id.name.as_str();
        let Some((owner_type, owner)) = &pod.owner else {
            return matches!(self.id.ty, AppType::Compose | AppType::Pod);
        };
        match (self.id.ty, *owner_type) {
            (AppType::Compose | AppType::Pod, _) => true,
            // A ReplicaSet that the Deployment has adopted.
            (AppType::Deployment, AppType::ReplicaSet) => true,
            (AppType::ReplicaSet, _) => pod.controller == name,
            (AppType::CronJob, AppType::Job) => {
                let minute = owner.strip_prefix(name).and_then(|rest| rest.strip_prefix('-'));
                self.jobs.contains(owner) || minute.is_some_and(|m| m.parse::<u64>().is_ok())
            }
            (ty, _) => ty == *owner_type && owner == name,
        }
    }

    /// Whether one of the application's pods belongs to one of its workloads.
    pub fn runs_in(&self, pod: &Pod, workload: &Workload) -> bool {
        self.id.ty != AppType::Compose || pod.service.as_ref() == Some(&workload.object.name)
    }

    /// Watches the application's pods. They are sorted by name.
    pub fn pods(&self, page: &Page) -> Result<Vec<Rc<Pod>>, Missing> {
        let pods = page.watch(&self.pods_path(), |pod: Value| Some(Rc::new(Pod::new(&pod))))?;
        Ok(pods.iter().filter(|pod| self.owns(pod)).cloned().collect())
    }

    /// Watches the Jobs of a CronJob. The newest comes first.
    pub fn runs(&self, page: &Page) -> Result<Vec<Run>, Missing> {
        let all = page.watch(&kinds::JOB.collection(&self.id.namespace), |job: Value| {
            let owner = Owner::of(&job).filter(|owner| owner.ty == AppType::CronJob)?;
            Some(Run {
                name: name(&job).into(),
                cron_job: owner.name.into(),
                health: Health::of(AppType::Job, &job),
                created: time(&job["metadata"]["creationTimestamp"]),
                completed: time(&job["status"]["completionTime"]),
            })
        })?;
        let mut runs = Vec::from_iter(all.iter().filter(|r| r.cron_job == self.id.name).cloned());
        runs.sort_by_key(|run| std::cmp::Reverse(run.created));
        Ok(runs)
    }

    /// The command that prints the logs of all containers. For a CronJob, it can select the pods of other Jobs too.
    pub fn logs_command(&self) -> Command {
        let target = self.id.to_string();
        let selector = self.selector().unwrap_or_default();
        let arguments: &[&str] = match self.id.ty {
            AppType::Compose => &["compose", "-p", &self.title, "logs"],
            AppType::Pod => &["logs", &target, "--all-containers"],
            AppType::CronJob => &["logs", "-l", &selector, "--all-containers", "--prefix"],
            _ => &["logs", &target, "--all-pods", "--all-containers"],
        };
        Command::new(&self.id.namespace, arguments.iter().copied())
    }
}

/// The path of the objects that match a label selector. An empty namespace stands for all.
pub fn selecting(kind: Kind, namespace: &str, selector: &str) -> String {
    format!("{}?labelSelector={}", kind.collection(namespace), escape(selector))
}

/// The names of Compose projects, which their namespaces record. The user need not be allowed to read them.
pub struct ProjectNames(Loaded<Objects<String>>);

impl ProjectNames {
    pub fn load(page: &Page) -> Self {
        let path = selecting(kinds::NAMESPACE, "", labels::PROJECT);
        ProjectNames(page.watch(&path, |namespace: Value| {
            namespace["metadata"]["annotations"][labels::NAME].as_str().map(str::to_owned)
        }))
    }

    /// The name of an application as the user wrote it.
    pub fn title<'a>(&'a self, id: &'a AppId) -> &'a str {
        if id.ty != AppType::Compose {
            return &id.name;
        }
        let projects = self.0.as_ref().ok();
        let name = projects
            .and_then(|projects| projects.items.get(&(String::new(), id.namespace.clone())));
        name.filter(|name| names::label_value(name) == id.name).unwrap_or(&id.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(kind: &str, owner: &str, hash: Option<&str>) -> Pod {
        let version = if kind == "Job" { "batch/v1" } else { "apps/v1" };
        let owner = json!({"apiVersion": version, "kind": kind, "name": owner, "controller": true});
        let labels = json!({"pod-template-hash": hash});
        Pod::new(&json!({"metadata": {"labels": labels, "ownerReferences": [owner]}}))
    }

    #[test]
    fn application_excludes_pods_of_a_workload_with_an_overlapping_selector() {
        let app = |ty, name| App::new(Workload::new(ty, json!({"metadata": {"name": name}})));
        let web = pod("ReplicaSet", "web-5b", Some("5b"));
        let canary = pod("ReplicaSet", "web-new-7c", Some("7c"));
        for (app, own, other) in [
            (app(AppType::Deployment, "web"), &web, &canary),
            (app(AppType::ReplicaSet, "web-5b"), &web, &canary),
            (
                app(AppType::Deployment, "web"),
                &pod("ReplicaSet", "old", None),
                &Pod::new(&json!({})),
            ),
            (app(AppType::StatefulSet, "web"), &pod("StatefulSet", "web", None), &web),
            (
                app(AppType::CronJob, "a"),
                &pod("Job", "a-2991", None),
                &pod("Job", "a-b-2991", None),
            ),
        ] {
            assert!(app.owns(own) && !app.owns(other), "{}", app.id);
        }
    }
}
