//! One project in one namespace: requests for its objects, and progress output.

use super::args::{Ansi, ProjectFlags};
use rkube_api::extensions::fence::Fence;
use rkube_api::kinds::{self, Kind};
use rkube_api::meta::ACCEPT_METADATA;
use rkube_api::object::{find_annotation, name, text, uid};
use rkube_api::terminal::printable;
use rkube_cli::build::Progress;
use rkube_cli::client::{Http, PatchType, escape};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result, found};
use rkube_cli::platform::interrupted;
use rkube_cli::simulation::Simulation;
use rkube_compose_planner::{labels, names};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::{Mutex, OnceLock};
use tokio::sync::RwLock;

pub const FIELD_MANAGER: &str = "rkubectl-compose";

/// The kind of an object or of a reference.
pub fn kind_named(name: &str) -> Result<Kind> {
    let found = kinds::ALL.iter().find(|kind| kind.name == name);
    found.copied().ok_or_else(|| Error::msg(format!("unexpected kind {name:?}")))
}

pub fn kind_of(object: &Value) -> Result<Kind> {
    kind_named(text(&object["kind"]))
}

pub fn label<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    object["metadata"]["labels"][key].as_str()
}

/// Parses an object. The error names it.
pub fn typed<T: DeserializeOwned>(object: Value) -> Result<T> {
    let shown = rkube_why::object::shown(&object);
    serde_json::from_value(object)
        .map_err(|error| Error::msg(format!("failed to read {shown}: {error}")))
}

/// The namespace of a project: that of `--namespace`, or else one with the project's name. The namespace of the
/// kubeconfig's context is not used, because projects would collide in it.
pub fn namespace_of(ctx: &Context, project: &str) -> String {
    ctx.flags.namespace.clone().unwrap_or_else(|| names::namespace(project))
}

/// The connection to one project in the cluster.
pub struct Session<'a> {
    pub ctx: &'a Context,
    pub http: &'a Http,
    pub flags: &'a ProjectFlags,
    pub project: String,
    pub namespace: String,
    /// See [`Session::images`].
    pub images: OnceLock<Context>,
    /// Set if `ctx` is the copy of a plan. Nothing is then pulled, built or uploaded, and no container is waited for.
    pub simulation: Option<&'a Simulation<'a>>,
    /// Shared while a workload is removed and created again. An interrupted command acquires it before it exits.
    pub replacements: RwLock<()>,
    /// Held during a rollout, which handles an interrupt itself. See [`Session::interrupted`].
    pub rollout: tokio::sync::Mutex<()>,
    /// Set while the session holds the project's lock.
    fence: Mutex<Option<Fence>>,
}

impl<'a> Session<'a> {
    pub async fn new(ctx: &'a Context, flags: &'a ProjectFlags, project: &str) -> Result<Self> {
        let http = ctx.http().await?;
        let namespace = namespace_of(ctx, project);
        Ok(Session {
            ctx,
            http,
            flags,
            project: project.to_owned(),
            images: OnceLock::new(),
            namespace,
            simulation: None,
            replacements: RwLock::default(),
            rollout: tokio::sync::Mutex::default(),
            fence: Mutex::default(),
        })
    }

    /// The same session for a context that is the copy of a plan.
    pub fn simulating(self, simulation: &'a Simulation<'a>) -> Self {
        Session { simulation: Some(simulation), ..self }
    }

    pub fn set_fence(&self, fence: Option<Fence>) {
        *self.fence.lock().expect("no panic") = fence;
    }

    /// The client for writes. The server rejects them if the session has lost the project's lock.
    pub fn writer(&self) -> Http {
        self.http.with_fence(self.fence.lock().expect("no panic").clone())
    }

    /// Resolves after an interrupt, once a rollout that is in progress has ended.
    pub async fn interrupted(&self) {
        interrupted().await;
        drop(self.rollout.lock().await);
    }

    /// The real cluster, whose nodes have the images and the files.
    pub fn cluster(&self) -> &'a Context {
        self.simulation.map_or(self.ctx, |simulation| simulation.cluster)
    }

    /// The real cluster with the project's namespace, to which a tenant's images belong.
    pub fn images(&self) -> &Context {
        let cluster = self.cluster();
        self.images
            .get_or_init(|| cluster.for_command(Some(self.namespace.clone()), cluster.io.clone()))
    }

    /// Whether an object belongs to the project.
    pub fn owns(&self, object: &Value) -> bool {
        label(object, labels::PROJECT) == Some(&names::label_value(&self.project))
    }

    pub fn path(&self, kind: Kind, name: &str) -> String {
        kind.path(&self.namespace, name)
    }

    pub fn path_of(&self, object: &Value) -> Result<String> {
        Ok(self.path(kind_of(object)?, name(object)))
    }

    /// The path that lists the project's objects of a kind.
    pub fn list_path(&self, kind: Kind) -> String {
        let selector = escape(&labels::project_selector(&self.project));
        format!("{}?labelSelector={selector}", kind.collection(&self.namespace))
    }

    /// Lists the metadata of the project's objects of several kinds.
    pub async fn list_metadata(&self, kinds: &[Kind]) -> Result<Vec<Value>> {
        let lists = kinds.iter().map(async |&kind| {
            match self.http.get_as(&self.list_path(kind), ACCEPT_METADATA).await {
                // Only a project with routes requires that permission.
                Err(error) if error.is_forbidden() && kind == kinds::INGRESS => Ok(Vec::new()),
                list => list.map(|list| kind.items(list)),
            }
        });
        let mut objects = futures::future::try_join_all(lists).await?.concat();
        // A user may have given an Ingress of their own the project's label.
        objects.retain(|object| {
            object["kind"] != kinds::INGRESS.name || find_annotation(object, labels::URL).is_some()
        });
        Ok(objects)
    }

    pub async fn get(&self, kind: Kind, name: &str) -> Result<Option<Value>> {
        found(self.http.get(&self.path(kind, name)).await)
    }

    pub async fn create(&self, object: &Value) -> Result<Value> {
        let collection = kind_of(object)?.collection(&self.namespace);
        self.writer().post(&format!("{collection}?fieldManager={FIELD_MANAGER}"), object).await
    }

    /// Creates or updates an object with server-side apply.
    pub async fn apply(&self, object: &Value) -> Result<Value> {
        let path = format!("{}?fieldManager={FIELD_MANAGER}&force=true", self.path_of(object)?);
        self.writer().patch(&path, PatchType::Apply, object).await
    }

    /// Sends a merge patch, unless the object is gone. It never changes a later object of the same name.
    pub async fn patch(&self, object: &Value, mut patch: Value) -> Result<Option<Value>> {
        patch["metadata"]["uid"] = uid(object).into();
        let path = format!("{}?fieldManager={FIELD_MANAGER}", self.path_of(object)?);
        found(self.writer().patch(&path, PatchType::Merge, &patch).await)
    }

    /// Deletes an object, unless it is gone. It never deletes a later object of the same name.
    pub async fn delete_with(&self, object: &Value, mut options: Value) -> Result<()> {
        options["preconditions"]["uid"] = uid(object).into();
        match self.writer().delete(&self.path_of(object)?, &options).await {
            Err(error) if !error.is_not_found() && !error.is_conflict() => Err(error),
            _ => Ok(()),
        }
    }

    /// Deletes objects concurrently.
    pub async fn delete_all(&self, objects: impl IntoIterator<Item = &Value>) -> Result<()> {
        let deletions = objects.into_iter().map(|object| self.delete_with(object, json!({})));
        futures::future::try_join_all(deletions).await.map(drop)
    }

    /// Prints a line of progress on stderr, such as ` Container shop-web-1 Started`.
    pub fn report(&self, kind: &str, name: &str, event: &str) {
        let is_routine =
            matches!(kind, "Container" | "Volume" | "Namespace") && !event.starts_with("Waiting");
        let is_hidden =
            self.flags.progress == Progress::Quiet || (self.flags.is_docker && is_routine);
        if !is_hidden && self.simulation.is_none() {
            self.ctx.io.note(printable(&format!(" {kind} {name} {event}")));
        }
    }

    pub fn uses_color(&self) -> bool {
        self.flags.ansi == Ansi::Always || (self.flags.ansi == Ansi::Auto && self.ctx.io.color)
    }
}
