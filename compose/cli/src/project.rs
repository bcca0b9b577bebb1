//! Finds the project that a command refers to: in its files, or by name in the cluster.

use super::args::ProjectFlags;
use super::lock::{self, Hold};
use super::session::Session;
use super::state::{Container, OwnedWorkload, State};
use super::tracker::Tracker;
use rkube_api::extensions::docker::FileOwner;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::platform;
use rkube_cli::printers::yaml;
use rkube_compose_loader::{self as loader, Disk, Files, Memory, Options, Project};
use rkube_compose_planner::labels::ServiceRecord;
use rkube_compose_planner::model::FileSource;
use rkube_compose_planner::{
    Diagnostic, FileAccess, Inputs, Model, PROXY_LABELS, Rejections, check_services,
};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::{Path, PathBuf};

/// Converts an error of the loader or the planner.
pub fn invalid(error: impl Display) -> Error {
    Error::msg(error.to_string())
}

pub fn no_such_service(name: &str) -> Error {
    Error::msg(format!("no such service: {name}"))
}

/// The loader's options. The profiles of `services` are enabled.
pub fn options(flags: &ProjectFlags, services: &[String]) -> Result<Options> {
    let variables = std::env::vars_os();
    let variables =
        variables.filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    Ok(Options {
        files: flags.file.clone(),
        project_name: flags.project_name.clone(),
        project_directory: flags.project_directory.clone(),
        env_files: flags.env_file.clone(),
        profiles: flags.profile.clone(),
        services: services.to_vec(),
        defers_env_files: true,
        environment: variables
            .chain(flags.proxy_labels.then(|| (PROXY_LABELS.into(), "true".into())))
            .collect(),
        working_dir: working_directory()?,
    })
}

pub fn working_directory() -> Result<PathBuf> {
    std::env::current_dir()
        .map_err(|error| Error::msg(format!("failed to find the working directory: {error}")))
}

/// The name of the file that [`load_document`] pretends to read.
pub const COMMAND_LINE: &str = "command line";

/// A Compose file in memory. No other file is discovered, but those that it names are read.
struct Document {
    path: PathBuf,
    text: String,
}

impl Files for Document {
    fn read(&self, path: &Path) -> std::io::Result<Vec<u8>> {
        if path == self.path { Ok(self.text.clone().into()) } else { Disk.read(path) }
    }

    fn is_file(&self, path: &Path) -> bool {
        path == self.path
    }

    fn list(&self, directory: &Path) -> std::io::Result<Vec<PathBuf>> {
        Disk.list(directory)
    }
}

/// Loads a project that was made from flags. A `$` in it is literal, and Compose's own variables do not apply. The
/// inner error is for the caller to attribute to a flag.
pub fn load_document(document: &Value, directory: &Path) -> Result<Result<Project, loader::Error>> {
    let mut options = options(&ProjectFlags::default(), &[])?;
    options.defers_env_files = false;
    options.environment.retain(|name, _| !name.starts_with("COMPOSE_"));
    let text = yaml::to_string(document).replace('$', "$$");
    let document = Document { path: directory.join(COMMAND_LINE), text };
    options.files = vec![document.path.clone()];
    Ok(loader::load(&options, &document))
}

/// Loads the project and prints its warnings.
pub fn load(ctx: &Context, flags: &ProjectFlags, services: &[String]) -> Result<Project> {
    let project = loader::load(&options(flags, services)?, &Disk).map_err(invalid)?;
    project.warnings.iter().for_each(|warning| ctx.io.warn(warning));
    Ok(project)
}

/// The names of the services whose profiles are enabled.
pub fn active_services(project: &Project) -> impl Iterator<Item = &String> {
    project.model["services"].as_object().into_iter().flat_map(|services| services.keys())
}

pub fn is_defined(project: &Project, service: &str) -> bool {
    project.model["services"].get(service).is_some()
        || project.disabled_services.contains_key(service)
}

/// The names of all services, for shell completion; empty if the project cannot be loaded.
pub fn service_names(file: Option<&str>) -> Vec<String> {
    let file = Vec::from_iter(file.filter(|file| *file != "-").map(Into::into));
    let flags = ProjectFlags { file, profile: vec!["*".into()], ..ProjectFlags::default() };
    let project = options(&flags, &[]).ok().and_then(|options| loader::load(&options, &Disk).ok());
    project.iter().flat_map(active_services).cloned().collect()
}

/// A project whose keys are all supported.
pub struct Checked {
    pub project: Project,
    pub model: Model,
    pub warnings: Vec<Diagnostic>,
}

impl Checked {
    /// If there are `services`, only those and their dependencies are checked.
    pub fn new(mut project: Project, services: &[String]) -> Result<Self, Rejections> {
        let checked = check_services(&mut project, &Disk, services)?;
        Ok(Checked { project, model: checked.model, warnings: checked.warnings })
    }

    pub fn load(ctx: &Context, flags: &ProjectFlags, services: &[String]) -> Result<Self> {
        let checked = Checked::new(load(ctx, flags, services)?, services).map_err(invalid)?;
        checked.warnings.iter().for_each(|warning| ctx.io.warn(&warning.to_string()));
        if let Some(name) = services.iter().find(|name| !checked.model.services.contains_key(*name))
        {
            return Err(Error::msg(format!("service {name:?} is replaced by the built-in proxy")));
        }
        Ok(checked)
    }

    /// The named services, or all if there are none, with those that share their pods.
    pub fn select(&self, names: &[String], with_dependencies: bool) -> BTreeSet<String> {
        match names {
            [] => self.model.services.keys().cloned().collect(),
            names => self.model.select(names.iter().map(String::as_str), with_dependencies),
        }
    }

    pub fn defines(&self, service: &str) -> bool {
        is_defined(&self.project, service)
    }

    /// The planner's inputs with the contents of the secrets and configs that `services` mount.
    pub fn inputs(&self, services: &BTreeSet<String>) -> Result<Inputs> {
        let mut inputs = Inputs { services: Some(services.clone()), ..Inputs::default() };
        services
            .iter()
            .try_for_each(|name| self.project.require_environment(name))
            .map_err(invalid)?;
        for service in services.iter().filter_map(|name| self.model.services.get(name)) {
            for (section, sources, references, contents) in [
                ("secrets", &self.model.secrets, &service.secrets, &mut inputs.secrets),
                ("configs", &self.model.configs, &service.configs, &mut inputs.configs),
            ] {
                for key in references.iter().map(|reference| &reference.source) {
                    if let Some(bytes) = self.content(section, key, sources)? {
                        contents.insert(key.clone(), bytes);
                    }
                    if let Some(FileSource { file: Some(file), external: false, .. }) =
                        sources.get(key)
                    {
                        let access = access_of(file).map_err(|error| {
                            self.error_at(
                                &[section, key],
                                &format!("failed to read {file}: {error}"),
                            )
                        })?;
                        inputs.file_access.extend(access.map(|access| (file.clone(), access)));
                    }
                }
            }
        }
        Ok(inputs)
    }

    /// The content of a secret or config that comes from a file or a variable.
    pub fn content(
        &self,
        section: &str,
        key: &str,
        sources: &BTreeMap<String, FileSource>,
    ) -> Result<Option<Vec<u8>>> {
        let failed = |problem: String| self.error_at(&[section, key], &problem);
        match sources.get(key).filter(|source| !source.external) {
            Some(FileSource { file: Some(file), .. }) => {
                let bytes = Disk.read(Path::new(file));
                bytes.map(Some).map_err(|error| failed(format!("failed to read {file}: {error}")))
            }
            Some(FileSource { environment: Some(variable), .. }) => {
                let value = self.project.content_from_environment(section, key);
                let value =
                    value.ok_or_else(|| failed(format!("the variable {variable} is not set")))?;
                Ok(Some(value.into()))
            }
            _ => Ok(None),
        }
    }

    /// An error with the file and line of a key.
    pub fn error_at(&self, path: &[&str], problem: &str) -> Error {
        let location = self.project.location(path).map(|at| format!("{at}: ")).unwrap_or_default();
        Error::msg(format!("{location}{}: {problem}", path.join(".")))
    }
}

/// `None` where the owners of files mean nothing to a container.
fn access_of(file: &str) -> std::io::Result<Option<FileAccess>> {
    let metadata = std::fs::metadata(file)?;
    let mode = platform::mode(&metadata) & 0o777;
    let owner = platform::linux_owner(&metadata).map(|(uid, gid)| FileOwner { uid, gid });
    Ok(owner.map(|owner| FileAccess { mode, owner }))
}

/// The name of the project that a command refers to, and its files unless only the name was given.
pub fn identify(flags: &ProjectFlags) -> Result<(String, Option<Project>)> {
    let options = options(flags, &[])?;
    let has_only_name = flags.project_name.is_some() && flags.file.is_empty();
    let project = (!has_only_name).then(|| loader::load(&options, &Disk));
    Ok(match project {
        Some(Ok(project)) => (project.name.clone(), Some(project)),
        // A file with an error is reported, but COMPOSE_PROJECT_NAME needs no file.
        Some(Err(error)) if error.location.is_some() || !flags.file.is_empty() => {
            return Err(invalid(error));
        }
        // No file or variable can override the name, so none is read.
        None if flags.env_file.is_empty() && flags.project_name.as_deref() != Some("") => {
            let options = Options { environment: Default::default(), ..options };
            (loader::project_name(&options, &Memory::default()).map_err(invalid)?, None)
        }
        _ => (loader::project_name(&options, &Disk).map_err(invalid)?, None),
    })
}

/// A running container.
#[derive(Clone)]
pub struct Running {
    /// Docker's name for it.
    pub name: String,
    pub service: ServiceRecord,
    pub pod: Value,
}

impl Running {
    pub fn new(container: &Container<'_>) -> Self {
        Running {
            name: container.name(container.workload.project()),
            service: container.service.clone(),
            pod: container.pod.cloned().unwrap_or_default(),
        }
    }
}

/// A project in the cluster, for the commands that need no Compose file.
pub struct Deployed<'a> {
    pub session: Session<'a>,
    pub tracker: Tracker,
    /// The workloads when the command began.
    pub workloads: Vec<OwnedWorkload>,
    /// Absent if only the project's name was given.
    pub project: Option<Project>,
}

impl<'a> Deployed<'a> {
    /// Connects to the project, and checks that `services` exist in it.
    pub async fn find(
        ctx: &'a Context,
        flags: &'a ProjectFlags,
        services: &[String],
    ) -> Result<Self> {
        let (name, project) = identify(flags)?;
        let session = Session::new(ctx, flags, &name).await?;
        Self::read(session, project, services).await
    }

    /// Like [`Deployed::find`], after taking the project's lock for a command such as `down`.
    pub async fn find_locked(
        ctx: &'a Context,
        flags: &'a ProjectFlags,
        services: &[String],
        command: &str,
    ) -> Result<(Self, Option<Hold>)> {
        let (name, project) = identify(flags)?;
        let session = Session::new(ctx, flags, &name).await?;
        let hold = Hold::acquire(&session, command).await?;
        match Self::read(session, project, services).await {
            Ok(deployed) => Ok((deployed, hold)),
            Err(error) => {
                let session = Session::new(ctx, flags, &name).await?;
                lock::complete(&session, hold, async { Err(error) }).await
            }
        }
    }

    async fn read(
        session: Session<'a>,
        project: Option<Project>,
        services: &[String],
    ) -> Result<Self> {
        let tracker = Tracker::start(&session).await?;
        let deployed = Deployed { project, ..Deployed::new(session, tracker)? };
        for name in services {
            let is_deployed =
                deployed.workloads.iter().any(|workload| workload.service(name).is_some());
            let is_in_file =
                deployed.project.as_ref().is_some_and(|project| is_defined(project, name));
            if !is_deployed && !is_in_file {
                return Err(no_such_service(name));
            }
        }
        Ok(deployed)
    }

    /// The project that a tracker has, without its files.
    pub fn new(session: Session<'a>, tracker: Tracker) -> Result<Self> {
        let workloads = tracker.read(|snapshot| snapshot.owned_workloads())?;
        Ok(Deployed { session, tracker, workloads, project: None })
    }

    /// Whether a service is among `names`. Without names, whether the Compose file enables it, if there is a file.
    pub fn selects(&self, names: &[String], service: &str) -> bool {
        match (names, &self.project) {
            ([], None) => true,
            ([], Some(project)) => project.model["services"].get(service).is_some(),
            (names, _) => names.iter().any(|name| name == service),
        }
    }

    /// The workloads of the services that `names` [select](Self::selects).
    pub fn select(&self, names: &[String]) -> Vec<OwnedWorkload> {
        let is_selected = |workload: &&OwnedWorkload| {
            workload.record.services.iter().any(|service| self.selects(names, &service.name))
        };
        self.workloads.iter().filter(is_selected).cloned().collect()
    }

    /// The running containers of the named services or else of all, or only the replica `index`.
    ///
    /// # Errors
    /// A named service has none.
    pub fn running(&self, names: &[String], index: Option<u32>) -> Result<Vec<Running>> {
        let running = self.tracker.read(|snapshot| {
            let mut containers = snapshot.all_containers();
            containers.retain(|container| {
                let is_named = names.is_empty() || names.contains(&container.service.name);
                let has_index = index.is_none_or(|index| index == container.number);
                is_named && has_index && container.state() == State::Running
            });
            let project = &self.session.project;
            Vec::from_iter(
                containers.iter().map(|c| Running { name: c.name(project), ..Running::new(c) }),
            )
        })?;
        for name in names {
            if !running.iter().any(|container| container.service.name == *name) {
                let replica = index.map(|index| format!(" container #{index}")).unwrap_or_default();
                return Err(Error::msg(format!("service {name:?} is not running{replica}")));
            }
        }
        Ok(running)
    }

    /// Whether the Compose file defines none of a workload's services.
    pub fn is_orphan(&self, workload: &OwnedWorkload) -> bool {
        let Some(project) = &self.project else { return false };
        !workload.record.services.iter().any(|service| is_defined(project, &service.name))
    }
}
