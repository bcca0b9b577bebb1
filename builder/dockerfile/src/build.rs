//! Selects the stages that a target needs, and plans them.
//!
//! The planner runs twice. The first run lacks the base images, so it treats their variables as unknown. It finds the
//! images, the context paths and every error that does not depend on an image. The second run produces the plan.

use std::collections::BTreeMap;

use crate::lines::Line;
use crate::pattern::Pattern;
use crate::stage::{Settings, State};
use crate::syntax::{self, Definition, Instruction, Kind};
use crate::{
    ContextFilter, CopySource, Dockerfile, Error, Image, ImageName, Mount, NamedContext, Operation,
    Options, Plan, Platform, Root, Stage, arguments, mount,
};

/// The length limit of a chain of stages that use each other.
const MAX_STAGE_DEPTH: usize = 100;

/// A Dockerfile with a target and arguments.
#[derive(Debug)]
pub struct Build<'a> {
    dockerfile: &'a Dockerfile,
    settings: Settings,
    target: usize,
    images: Vec<ImageUse>,
    filters: BTreeMap<Option<String>, ContextFilter>,
}

/// An image that a build needs.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ImageUse {
    pub name: ImageName,
    /// The first instruction that uses it.
    pub line: usize,
}

impl Dockerfile {
    /// Finds what the target needs when a node of the platform `node` builds it.
    ///
    /// # Errors
    /// If a needed stage is invalid or uses an unsupported feature.
    pub fn select(&self, options: &Options, node: &Platform) -> Result<Build<'_>, Error> {
        let target = match options.target.as_deref().filter(|name| !name.is_empty()) {
            None => self.stages.len() - 1,
            Some(name) => self.find_stage(name).ok_or_else(|| {
                let names =
                    Vec::from_iter(self.stages.iter().filter_map(|stage| stage.name.as_deref()));
                let message = format!("there is no stage {name:?} (stages: {})", names.join(", "));
                Error::in_file(&self.name, message)
            })?,
        };
        let platform = options.platform.clone().unwrap_or_else(|| node.clone());
        if platform.os != "linux" {
            return Err(Error::in_file(
                &self.name,
                format!("cannot build for {platform}, only for Linux"),
            ));
        }
        let globals = arguments::globals(self, options, &self.stages[target], &platform, node)?;
        let options = options.clone();
        let node = node.clone();
        let settings = Settings { options, node, platform, globals, escape: self.escape };
        let mut planner = Planner::new(self, &settings, None);
        planner.stage(target)?;
        let Planner { images, mut filters, stages, .. } = planner;
        for step in stages.iter().flat_map(|stage| &stage.steps) {
            add_sources(&mut filters, &step.operation);
        }
        Ok(Build { dockerfile: self, settings, target, images, filters })
    }

    fn find_stage(&self, name: &str) -> Option<usize> {
        self.find_stage_before(self.stages.len(), name)
    }

    /// As in BuildKit, a later stage takes the name of an earlier one.
    fn find_stage_before(&self, index: usize, name: &str) -> Option<usize> {
        let name = name.to_lowercase();
        self.stages[..index].iter().rposition(|stage| stage.name.as_ref() == Some(&name))
    }
}

impl Build<'_> {
    /// The images that the needed stages start from, copy from or mount. Each occurs once.
    pub fn images(&self) -> &[ImageUse] {
        &self.images
    }

    /// The paths that the build can read in the main context (`None`) or in a named one.
    pub fn context_filter(&self, context: Option<&str>) -> ContextFilter {
        self.filters.get(&context.map(String::from)).cloned().unwrap_or_default()
    }

    /// Plans the build, given the configuration of each of [`Self::images`].
    pub fn plan(&self, images: &BTreeMap<ImageName, Image>) -> Result<Plan, Error> {
        let Settings { options, platform, .. } = &self.settings;
        let mut planner = Planner::new(self.dockerfile, &self.settings, Some(images));
        let target = planner.stage(self.target)?;
        let Planner { mut stages, mut warnings, .. } = planner;
        let image = &mut stages[target].image;
        image.config.labels.extend(options.labels.clone());
        // A cross-compiling Dockerfile may end with a stage of the node's platform.
        if options.platform.is_some() {
            image.set_platform(platform);
        }
        warnings.extend(arguments::unused(self.dockerfile, options));
        let mut reads = BTreeMap::new();
        let steps = stages
            .iter()
            .flat_map(|stage| stage.steps.iter().filter(|step| step.text.starts_with("ONBUILD ")));
        steps.for_each(|step| add_sources(&mut reads, &step.operation));
        Ok(Plan { stages, warnings, needs_whole_contexts: !reads.is_empty() })
    }
}

/// Adds the context paths that a step reads.
fn add_sources(filters: &mut BTreeMap<Option<String>, ContextFilter>, operation: &Operation) {
    let mut add = |root: &Root, path: &str, pattern: Option<Pattern>| {
        if let Root::Context(name) = root {
            filters.entry(name.clone()).or_default().add(path, pattern);
        }
    };
    match operation {
        Operation::Copy(copy) => {
            for source in &copy.sources {
                if let CopySource::Path { path, wildcard, .. } = source {
                    let pattern = if *wildcard { copy.pattern(path).ok() } else { None };
                    add(&copy.from, path, pattern);
                }
            }
        }
        Operation::Run(run) => {
            for mount in &run.mounts {
                if let Mount::Bind { from, source, .. } | Mount::Cache { from, source, .. } = mount
                {
                    add(from, source, None);
                }
            }
        }
        Operation::Mkdir(_) => {}
    }
}

/// The values of an instruction's `--from` or `from=`.
fn source_names(Instruction { kind, line }: &Instruction) -> Vec<String> {
    match kind {
        Kind::Run(_) => line.flag_values("mount").filter_map(mount::source_name).collect(),
        _ => Vec::from_iter(line.flag("from").map(String::from)),
    }
}

struct Planner<'a> {
    dockerfile: &'a Dockerfile,
    settings: &'a Settings,
    /// `None` in the first run.
    configurations: Option<&'a BTreeMap<ImageName, Image>>,
    stages: Vec<Stage>,
    /// By position in the Dockerfile: the position in `stages`, and the state after the last instruction.
    finished: BTreeMap<usize, (usize, State<'a>)>,
    depth: usize,
    images: Vec<ImageUse>,
    filters: BTreeMap<Option<String>, ContextFilter>,
    warnings: Vec<String>,
}

impl<'a> Planner<'a> {
    fn new(
        dockerfile: &'a Dockerfile,
        settings: &'a Settings,
        configurations: Option<&'a BTreeMap<ImageName, Image>>,
    ) -> Self {
        settings.globals.budget.reset();
        Planner {
            dockerfile,
            settings,
            configurations,
            stages: Vec::new(),
            finished: BTreeMap::new(),
            depth: 0,
            images: Vec::new(),
            filters: BTreeMap::new(),
            warnings: Vec::new(),
        }
    }

    fn error(&self, line: &Line, message: impl Into<String>) -> Error {
        Error::at(&self.dockerfile.name, line.number, message)
    }

    /// Plans the Dockerfile's stage `index` after those that it uses, and returns its position in the plan.
    fn stage(&mut self, index: usize) -> Result<usize, Error> {
        if let Some((position, _)) = self.finished.get(&index) {
            return Ok(*position);
        }
        let definition = &self.dockerfile.stages[index];
        self.depth += 1;
        if self.depth > MAX_STAGE_DEPTH {
            let message =
                format!("more than {MAX_STAGE_DEPTH} stages depend on each other in a chain");
            return Err(self.error(&definition.from, message));
        }
        // The recursion happens here, because `plan_stage` has a large stack frame.
        for used in self.used_stages(index) {
            self.stage(used)?;
        }
        self.depth -= 1;
        self.plan_stage(index)
    }

    /// The name of the context that replaces a stage.
    fn replacement<'d>(&self, definition: &'d Definition) -> Option<&'d str> {
        definition.name.as_deref().filter(|name| self.context(name).is_some())
    }

    /// The earlier stages that a stage starts from or reads.
    fn used_stages(&self, index: usize) -> Vec<usize> {
        let definition = &self.dockerfile.stages[index];
        if self.replacement(definition).is_some() {
            return Vec::new();
        }
        let base = self
            .base(definition)
            .ok()
            .and_then(|(name, _)| self.dockerfile.find_stage_before(index, &name));
        let sources = definition.instructions.iter().flat_map(source_names);
        let read = sources.filter_map(|name| self.source_stage(&name));
        base.into_iter().chain(read).filter(|used| *used < index).collect()
    }

    fn source_stage(&self, name: &str) -> Option<usize> {
        name.parse().ok().or_else(|| self.dockerfile.find_stage(name))
    }

    #[inline(never)]
    fn plan_stage(&mut self, index: usize) -> Result<usize, Error> {
        let definition = &self.dockerfile.stages[index];
        let replacement = self.replacement(definition);
        let (mut stage, mut state) = self.start(index, definition, replacement)?;
        let from = &definition.from;
        let triggers = std::mem::take(&mut state.image.config.on_build).into_iter().map(|text| {
            state.variables.budget.charge(text.len())?;
            syntax::trigger(&text, from.number, '\\')
                .map_err(|why| format!("ONBUILD {text:?}: {why}"))
        });
        let triggers: Vec<_> =
            triggers.collect::<Result<_, _>>().map_err(|why| self.error(from, why))?;
        let instructions = if replacement.is_none() { &definition.instructions[..] } else { &[] };
        for instruction in triggers.iter().chain(instructions) {
            let roots = self.roots(index, instruction)?;
            match state.apply(instruction, &roots) {
                Ok(step) => stage.steps.extend(step),
                // The second run decides, and the instruction may then read any path.
                Err(_) if state.used_unknown() && state.variables.budget.charge(0).is_ok() => {
                    for root in roots.into_values().chain([Root::Context(None)]) {
                        if let Root::Context(name) = root {
                            self.filters.insert(name, ContextFilter::everything());
                        }
                    }
                }
                Err(message) => return Err(self.error(&instruction.line, message)),
            }
        }
        state.check_size().map_err(|why| self.error(&definition.from, why))?;
        stage.image = state.image.clone();
        self.finished.insert(index, (self.stages.len(), state));
        self.stages.push(stage);
        Ok(self.stages.len() - 1)
    }

    /// Plans a `FROM`. `replacement` is the name of a context that replaces the stage.
    fn start(
        &mut self,
        index: usize,
        definition: &Definition,
        replacement: Option<&str>,
    ) -> Result<(Stage, State<'a>), Error> {
        let from = &definition.from;
        let (reference, platform) = self.base(definition).map_err(|why| self.error(from, why))?;
        let reference = replacement.map_or(reference, String::from);
        let mut stage = Stage {
            name: definition.name.clone().unwrap_or_else(|| format!("stage-{index}")),
            line: from.number,
            text: format!("FROM {reference}"),
            base: Root::Scratch,
            steps: Vec::new(),
            image: Image::default(),
        };
        if let Some(parent) = self.dockerfile.find_stage_before(index, &reference) {
            stage.base = Root::Stage(self.stage(parent)?);
            return Ok((stage, self.finished[&parent].1.child()));
        }
        let mut state = State::scratch(self.settings, &platform);
        match self.external(&reference, &platform, from)? {
            Root::Image(name) => {
                state = self.start_from_image(&name, from)?;
                stage.base = Root::Image(name);
            }
            context @ Root::Context(_) => stage.steps.push(state.copy_all(context, from)),
            _ => {}
        }
        Ok((stage, state))
    }

    /// The expanded image and platform of a `FROM`.
    fn base(&self, definition: &Definition) -> Result<(String, Platform), String> {
        let expand = |word| self.settings.globals.expand(word, self.settings.escape);
        definition.from.check_flags()?;
        let reference = expand(&definition.base)?;
        if reference.is_empty() {
            let base = &definition.base;
            return Err(format!("{base} is empty: declare its ARG before the first FROM"));
        }
        match definition.from.flag("platform") {
            Some(platform) => Ok((reference, expand(platform)?.parse()?)),
            None => Ok((reference, self.settings.platform.clone())),
        }
    }

    fn start_from_image(&mut self, name: &ImageName, from: &Line) -> Result<State<'a>, Error> {
        let ImageName { reference, platform } = name;
        let Some(configurations) = self.configurations else {
            return Ok(State::unknown(self.settings, platform));
        };
        let missing = || self.error(from, format!("the configuration of {reference} is missing"));
        let mut image = configurations.get(name).ok_or_else(missing)?.clone();
        if image.os.is_empty() || image.architecture.is_empty() {
            image.set_platform(platform);
        }
        let actual = image.platform();
        if (&actual.os, &actual.architecture) != (&platform.os, &platform.architecture) {
            let warning =
                self.error(from, format!("{reference} is for {actual}, not for {platform}"));
            self.warnings.push(warning.to_string());
        }
        Ok(State::new(self.settings, image))
    }

    /// What each `--from` and `from=` of an instruction in stage `index` refers to.
    fn roots(
        &mut self,
        index: usize,
        instruction: &Instruction,
    ) -> Result<BTreeMap<String, Root>, Error> {
        let line = &instruction.line;
        line.check_flags().map_err(|why| self.error(line, why))?;
        let mut roots = BTreeMap::new();
        for name in source_names(instruction) {
            let root = match self.source_stage(&name) {
                Some(stage) if stage < index => Root::Stage(self.stage(stage)?),
                Some(_) => {
                    return Err(self.error(line, format!("{name:?} is not an earlier stage")));
                }
                None if name.contains('$') => {
                    let message = format!(
                        "variables are not supported in from={name}: add the stage \"FROM {name} AS NAME\""
                    );
                    return Err(self.error(line, message));
                }
                None => self.external(&name, &self.settings.platform, line)?,
            };
            roots.insert(name, root);
        }
        Ok(roots)
    }

    /// Resolves a name that is not a stage, and records it if it is an image.
    fn external(&mut self, name: &str, platform: &Platform, line: &Line) -> Result<Root, Error> {
        let reference = match self.context(name) {
            _ if name == "scratch" => return Ok(Root::Scratch),
            Some((name, NamedContext::Directory)) => return Ok(Root::Context(Some(name.clone()))),
            Some((_, NamedContext::Image(reference))) => reference,
            None => name,
        };
        if !is_reference(reference) {
            return Err(self
                .error(line, format!("{reference:?} is neither a stage nor a valid image name")));
        }
        let name = ImageName { reference: reference.into(), platform: platform.clone() };
        if self.configurations.is_some_and(|known| !known.contains_key(&name)) {
            let message = format!(
                "an ONBUILD instruction of the base image needs {reference}, which no other instruction uses; \
                 that is not supported"
            );
            return Err(self.error(line, message));
        }
        if !self.images.iter().any(|known| known.name == name) {
            self.images.push(ImageUse { name: name.clone(), line: line.number });
        }
        Ok(Root::Image(name))
    }

    /// The named context that replaces a stage or an image.
    fn context(&self, name: &str) -> Option<(&'a String, &'a NamedContext)> {
        self.settings.options.contexts.iter().find(|(key, _)| short_name(key) == short_name(name))
    }
}

/// An image name without the parts that Docker adds by default.
fn short_name(name: &str) -> &str {
    let name = name.strip_prefix("docker.io/").unwrap_or(name);
    let name = name.strip_prefix("library/").unwrap_or(name);
    name.strip_suffix(":latest").unwrap_or(name)
}

/// Catches the usual mistakes in an image name, such as a tag from an unset variable. The node parses it fully.
fn is_reference(text: &str) -> bool {
    let has_valid_characters =
        text.chars().all(|c| c.is_ascii_alphanumeric() || "._-/:@[]".contains(c));
    let repository =
        text.split('@').next().and_then(|name| name.rsplit('/').next()?.split(':').next());
    has_valid_characters
        && !text.split('/').any(str::is_empty)
        && !text.ends_with([':', '@'])
        && !text.contains(":-")
        && repository.is_some_and(|name| !name.is_empty() && !name.contains(char::is_uppercase))
}
