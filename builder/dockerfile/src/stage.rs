//! The state of a stage, and how each instruction changes it.

use std::cell::Cell;
use std::collections::BTreeMap;

use crate::expand::{UNKNOWN, Variables};
use crate::limits::{ITEM_BYTES, MAX_CONFIG_BYTES};
use crate::lines::Line;
use crate::syntax::{Command, Instruction, Kind};
use crate::{
    Config, Empty, History, Image, Mkdir, Operation, Options, Platform, Root, Step, copy, metadata,
    path, run,
};

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// What is the same for all stages.
#[derive(Debug)]
pub(crate) struct Settings {
    pub options: Options,
    /// The platform of the node that builds.
    pub node: Platform,
    /// The platform of the resulting image.
    pub platform: Platform,
    pub globals: Variables,
    pub escape: char,
}

#[derive(Clone)]
pub(crate) struct State<'a> {
    pub settings: &'a Settings,
    pub image: Image,
    /// The values of `ENV` and `ARG`.
    pub variables: Variables,
    /// Whether this stage has a `CMD`, which an `ENTRYPOINT` then keeps.
    has_cmd: bool,
    used_unknown: Cell<bool>,
}

impl<'a> State<'a> {
    pub fn new(settings: &'a Settings, image: Image) -> Self {
        let budget = settings.globals.budget.clone();
        let mut variables = Variables { budget, ..Variables::default() };
        for entry in &image.config.env {
            let (name, value) = entry.split_once('=').unwrap_or((entry, ""));
            variables.set(name, value);
        }
        let mut state =
            State { settings, image, variables, has_cmd: false, used_unknown: Cell::new(false) };
        if state.variables.get("PATH").is_none() {
            state.variables.set("PATH", DEFAULT_PATH);
            state.set_env("PATH", DEFAULT_PATH);
        }
        state
    }

    pub fn scratch(settings: &'a Settings, platform: &Platform) -> Self {
        let mut image = Image::default();
        image.set_platform(platform);
        image.config.working_dir = "/".into();
        State::new(settings, image)
    }

    /// The state after `FROM` an image whose configuration is not known yet.
    pub fn unknown(settings: &'a Settings, platform: &Platform) -> Self {
        let mut state = State::scratch(settings, platform);
        state.variables.values.clear();
        state.variables.is_incomplete = true;
        state.image.config.working_dir.push(UNKNOWN);
        state
    }

    /// The state after `FROM` this stage.
    pub fn child(&self) -> Self {
        State { has_cmd: false, ..self.clone() }
    }

    /// Checks the result of a stage, which later stages copy.
    pub fn check_size(&self) -> Result<(), String> {
        let bytes = serde_json::to_vec(&self.image).map_or(0, |json| json.len());
        if bytes > MAX_CONFIG_BYTES {
            return Err(format!(
                "the configuration of this stage has {bytes} bytes, and nodes read at most {MAX_CONFIG_BYTES}; \
                 shorten its variables and labels"
            ));
        }
        // The decoded form of short entries is several times as large.
        self.variables.budget.charge(4 * bytes)?;
        self.variables.copy().map(drop)
    }

    /// Whether the last instruction used a variable of an image whose configuration is not known yet.
    pub fn used_unknown(&self) -> bool {
        self.used_unknown.get()
    }

    pub fn expand(&self, word: &str) -> Result<String, String> {
        let value = self.variables.expand(word, self.settings.escape)?;
        self.used_unknown.set(self.used_unknown.get() || value.contains(UNKNOWN));
        Ok(value)
    }

    /// Resolves a path against the working directory.
    pub fn absolute(&self, relative: &str) -> String {
        path::join(&self.image.config.working_dir, relative)
    }

    pub fn argv(&self, command: &Command) -> Vec<String> {
        match (command, self.image.config.shell.as_slice()) {
            (Command::Exec(argv), _) => argv.clone(),
            (Command::Shell(text), []) => vec!["/bin/sh".into(), "-c".into(), text.clone()],
            (Command::Shell(text), shell) => shell.iter().chain([text]).cloned().collect(),
        }
    }

    /// Applies an instruction, and returns its step if it changes files. `roots` resolves each `from`.
    pub fn apply(
        &mut self,
        instruction: &Instruction,
        roots: &BTreeMap<String, Root>,
    ) -> Result<Option<Step>, String> {
        let line = &instruction.line;
        self.used_unknown.set(false);
        let operation = match &instruction.kind {
            Kind::Run(command) => Some(Operation::Run(run::plan(self, line, command, roots)?)),
            Kind::Copy { sources, destination } => {
                Some(Operation::Copy(copy::plan(self, line, sources, destination, roots)?))
            }
            Kind::Workdir => {
                let path = self.absolute(&self.expand(&line.arguments)?);
                self.image.config.working_dir.clone_from(&path);
                let user = self.image.config.user.clone();
                (path != "/").then_some(Operation::Mkdir(Mkdir { path, user }))
            }
            other => {
                self.configure(line, other)?;
                None
            }
        };
        // These are inherited, and each step has a copy.
        let Config { working_dir, user, shell, .. } = &self.image.config;
        let inherited = shell.iter().chain([working_dir, user]).map(|text| ITEM_BYTES + text.len());
        self.variables.budget.charge(inherited.sum())?;
        self.record(line, operation.is_some());
        Ok(operation.map(|operation| step(line, operation)))
    }

    /// The step that stands for `FROM` a context.
    pub fn copy_all(&mut self, context: Root, from: &Line) -> Step {
        self.record(from, true);
        step(from, Operation::Copy(copy::everything(context)))
    }

    /// Adds a history entry. It has the instruction as written, so the values of build arguments stay out of the image.
    fn record(&mut self, line: &Line, has_layer: bool) {
        let entry =
            History { created_by: summary(line), empty_layer: !has_layer, ..History::default() };
        self.image.history.push(entry);
    }

    /// Applies an instruction that changes no files.
    fn configure(&mut self, line: &Line, kind: &Kind) -> Result<(), String> {
        match kind {
            Kind::Arg(declarations) => {
                for (name, default) in declarations {
                    self.declare(name, default.as_deref())?;
                }
            }
            Kind::Cmd(command) => {
                self.image.config.cmd = self.argv(command);
                self.has_cmd = true;
            }
            Kind::Entrypoint(command) => {
                self.image.config.entrypoint = self.argv(command);
                if !self.has_cmd {
                    self.image.config.cmd.clear();
                }
            }
            Kind::Env(pairs) => {
                for (name, value) in self.expand_pairs(pairs)? {
                    self.variables.declare(&name, &value)?;
                    self.set_env(&name, &value);
                }
            }
            Kind::Expose(words) => {
                for word in words {
                    for ports in self.expand(word)?.split_whitespace() {
                        for port in metadata::ports(ports)? {
                            self.variables.budget.charge(ITEM_BYTES)?;
                            self.image.config.exposed_ports.insert(port, Empty {});
                        }
                    }
                }
            }
            Kind::Healthcheck(command) => {
                self.image.config.healthcheck =
                    Some(metadata::healthcheck(line, command.as_ref())?);
            }
            Kind::Label(pairs) => {
                let labels = self.expand_pairs(pairs)?;
                self.image.config.labels.extend(labels);
            }
            Kind::Maintainer => self.image.author.clone_from(&line.arguments),
            Kind::Onbuild(trigger) => self.image.config.on_build.push(trigger.clone()),
            Kind::Shell(shell) => self.image.config.shell.clone_from(shell),
            Kind::StopSignal => {
                self.image.config.stop_signal = metadata::signal(self.expand(&line.arguments)?)?;
            }
            Kind::User => self.image.config.user = self.expand(&line.arguments)?,
            Kind::Volume(paths) => {
                for written in paths {
                    let path = self.expand(written)?;
                    if path.is_empty() {
                        return Err(format!("VOLUME {written:?} is empty"));
                    }
                    self.image.config.volumes.insert(path, Empty {});
                }
            }
            Kind::Copy { .. } | Kind::Run(_) | Kind::Workdir => {}
        }
        Ok(())
    }

    fn declare(&mut self, name: &str, default: Option<&str>) -> Result<(), String> {
        let value = match (self.settings.options.build_args.get(name), default) {
            (Some(given), _) => Some(given.clone()),
            (None, Some(default)) => Some(self.expand(default)?),
            (None, None) => self.settings.globals.get(name).map(String::from),
        };
        if let Some(value) = value {
            self.variables.declare(name, &value)?;
        }
        Ok(())
    }

    /// Expands all pairs before any takes effect, so that in `ENV a=1 b=$a`, `b` gets the earlier value of `a`.
    fn expand_pairs(&self, pairs: &[(String, String)]) -> Result<Vec<(String, String)>, String> {
        let expand = |(written, value): &(String, String)| match self.expand(written)? {
            name if name.is_empty() => Err(format!("the name {written:?} is empty")),
            name => Ok((name, self.expand(value)?)),
        };
        pairs.iter().map(expand).collect()
    }

    fn set_env(&mut self, name: &str, value: &str) {
        let env = &mut self.image.config.env;
        let entry = format!("{name}={value}");
        match env.iter_mut().find(|old| old.split('=').next() == Some(name)) {
            Some(old) => *old = entry,
            None => env.push(entry),
        }
    }
}

fn step(line: &Line, operation: Operation) -> Step {
    Step { line: line.number, text: summary(line), operation }
}

/// The instruction, followed by the first line of its here-document.
fn summary(line: &Line) -> String {
    let body = line.heredocs.first().map_or("", |heredoc| heredoc.body.trim());
    match body.split_once('\n') {
        Some((first, _)) => format!("{} ({first}...)", line.text),
        None if body.is_empty() => line.text.clone(),
        None => format!("{} ({body})", line.text),
    }
}
