//! Parses a `KubeSchedulerConfiguration` file, as kube-scheduler does.
//!
//! Unsupported settings are rejected with their path and line. Settings that have no meaning for a scheduler inside the
//! control plane process are accepted and listed, so that an existing file can be used unchanged.

mod args;
mod field;
mod plugins;

use crate::plan::Tuning;
use crate::plugin::{self, WEIGHTS};
use crate::profile::{DEFAULT_SCHEDULER, Profile};
use crate::queue::Backoff;
use crate::runner::SchedulerConfig;
use crate::scoring::ScoringStrategy;
use field::Field;
use rkube_api::error::FieldError;
use rkube_api::yaml::{self, Document, YamlError};
use std::sync::Arc;
use std::time::Duration;

const API_VERSION: &str = "kubescheduler.config.k8s.io/v1";
const KIND: &str = "KubeSchedulerConfiguration";

const BALANCED_ALLOCATION: &str = "NodeResourcesBalancedAllocation";

/// Fields that are accepted but ignored. The last two are from before v1.
const WITHOUT_EFFECT: [&str; 8] = [
    "clientConnection",
    "delayCacheUntilActive",
    "enableContentionProfiling",
    "enableProfiling",
    "leaderElection",
    "parallelism",
    "healthzBindAddress",
    "metricsBindAddress",
];

/// A parsed configuration file.
#[derive(Clone, Debug)]
pub struct Configuration {
    /// The scheduler's settings; its profiles have distinct names.
    pub config: SchedulerConfig,
    /// The paths of the fields that are accepted but ignored.
    pub without_effect: Vec<String>,
}

/// An error in a configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    line: usize,
    why: String,
}

impl std::error::Error for ConfigError {}

impl std::fmt::Display for ConfigError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "line {}: {}", self.line, self.why)
    }
}

impl From<YamlError> for ConfigError {
    fn from(error: YamlError) -> Self {
        ConfigError { line: error.line, why: error.message }
    }
}

/// Reads a configuration from YAML or JSON.
///
/// # Errors
/// If the file is invalid or uses an unsupported feature.
pub fn read(text: &str) -> Result<Configuration, ConfigError> {
    let documents = yaml::parse_documents(text)?;
    let document = match documents.as_slice() {
        [one] => one,
        [] => {
            return Err(ConfigError {
                line: 1,
                why: format!("the file is empty; expected a {KIND}"),
            });
        }
        [_, second, ..] => {
            return Err(ConfigError {
                line: second.line,
                why: "only one document is expected".into(),
            });
        }
    };
    if let Some(twice) = document.duplicate_keys.first() {
        return Err(twice.clone().into());
    }
    whole(&Field::root(&document.value)).map_err(|error| with_line(document, &error))
}

fn with_line(document: &Document, error: &FieldError) -> ConfigError {
    let line = document.position(error.path()).map_or(document.line, |position| position.line);
    ConfigError { line, why: error.to_string() }
}

fn whole(root: &Field<'_>) -> Result<Configuration, FieldError> {
    for (name, expected) in [("apiVersion", API_VERSION), ("kind", KIND)] {
        let field = root.required(name)?;
        if field.value != expected {
            return Err(field.invalid(format!("must be {expected}")));
        }
    }
    let known = [
        "apiVersion",
        "kind",
        "percentageOfNodesToScore",
        "podInitialBackoffSeconds",
        "podMaxBackoffSeconds",
        "profiles",
        "extenders",
    ];
    root.only(&[&known[..], &WITHOUT_EFFECT].concat())?;
    if !root.items("extenders")?.is_empty() {
        let detail = "extenders are not supported; use plugins, labels or taints instead";
        return Err(root.required("extenders")?.forbidden(detail));
    }
    let mut without_effect: Vec<String> =
        WITHOUT_EFFECT.iter().filter_map(|name| root.get(name)).map(|field| field.path).collect();
    let mut profiles: Vec<Arc<Profile>> = Vec::new();
    let fields = root.items("profiles")?;
    for field in &fields {
        let profile = profile(field, fields.len() == 1, &mut without_effect)?;
        if profiles.iter().any(|other| other.name == profile.name) {
            return Err(field.required("schedulerName")?.invalid("another profile has this name"));
        }
        profiles.push(Arc::new(profile));
    }
    if profiles.is_empty() {
        profiles.push(Profile::shared_default());
    }
    let usual = Tuning::default();
    let percentage_of_nodes_to_score =
        percentage(root)?.unwrap_or(usual.percentage_of_nodes_to_score);
    let tuning = Tuning { percentage_of_nodes_to_score, ..usual };
    let backoff = backoff(root)?;
    let config = SchedulerConfig { profiles, tuning, backoff, ..SchedulerConfig::default() };
    Ok(Configuration { config, without_effect })
}

/// 0 means the default.
fn percentage(field: &Field<'_>) -> Result<Option<u8>, FieldError> {
    let percentage = field.number("percentageOfNodesToScore", 0..=100)?;
    Ok(percentage.filter(|percentage| *percentage > 0).and_then(|p| u8::try_from(p).ok()))
}

fn backoff(root: &Field<'_>) -> Result<Backoff, FieldError> {
    let usual = Backoff::default();
    let seconds = |name, usual: Duration| {
        let given = root.number(name, 1..=86_400)?;
        Ok(given.and_then(|n| u64::try_from(n).ok()).map_or(usual, Duration::from_secs))
    };
    let first = seconds("podInitialBackoffSeconds", usual.first)?;
    let longest = seconds("podMaxBackoffSeconds", usual.longest)?;
    match root.get("podMaxBackoffSeconds").or_else(|| root.get("podInitialBackoffSeconds")) {
        Some(field) if longest < first => {
            Err(field
                .invalid("podMaxBackoffSeconds must not be less than podInitialBackoffSeconds"))
        }
        _ => Ok(Backoff { first, longest }),
    }
}

/// A single profile needs no name: it defaults to `default-scheduler`.
fn profile(
    field: &Field<'_>,
    alone: bool,
    without_effect: &mut Vec<String>,
) -> Result<Profile, FieldError> {
    field.only(&["schedulerName", "percentageOfNodesToScore", "plugins", "pluginConfig"])?;
    let name = match field.get("schedulerName") {
        None if alone => DEFAULT_SCHEDULER,
        _ => field.required("schedulerName")?.text()?,
    };
    let mut profile = Profile::named(name);
    profile.percentage_of_nodes_to_score = percentage(field)?;
    if let Some(plugins) = field.get("plugins") {
        plugins::read(&plugins, &mut profile, without_effect)?;
    }
    let mut configured = Vec::new();
    for entry in field.items("pluginConfig")? {
        args::read(&entry, &mut profile, without_effect)?;
        let name = entry.required("name")?;
        if configured.contains(&name.text()?) {
            return Err(name.invalid("configured twice"));
        }
        configured.push(name.text()?);
    }
    if profile.scoring_strategy.as_ref().is_some_and(ScoringStrategy::packs) {
        pack(field, &mut profile, &configured)?;
    }
    Ok(profile)
}

/// Disables the plugins that would undo bin packing, unless the profile names them. With upstream's weights, spreading
/// a controller's pods outweighs packing entirely, and balanced allocation does so for pods that request only CPU.
fn pack(field: &Field<'_>, profile: &mut Profile, configured: &[&str]) -> Result<(), FieldError> {
    let mut named = configured.to_vec();
    for point in ["multiPoint", "score"] {
        let Some(set) = field.get("plugins").and_then(|plugins| plugins.get(point)) else {
            continue;
        };
        for plugin in set.items("enabled")? {
            named.push(plugin.required("name")?.text()?);
        }
    }
    if !named.contains(&"PodTopologySpread") {
        profile.spreads_by_controller = false;
    }
    if !named.contains(&BALANCED_ALLOCATION) {
        let mut weights = profile.weights.take().unwrap_or_else(|| WEIGHTS.into());
        let places = plugin::listed().into_iter().zip(weights.iter_mut());
        places
            .filter(|(plugin, _)| plugin.name == BALANCED_ALLOCATION)
            .for_each(|(_, weight)| *weight = 0);
        profile.weights = Some(weights);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
