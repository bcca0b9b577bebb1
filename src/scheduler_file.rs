//! `--scheduler-config FILE`: the scheduler's profiles, in kube-scheduler's own format.

use anyhow::{Context, Result};
use rkube_scheduler::{DEFAULT_SCHEDULER, SchedulerConfig, configuration};
use std::path::Path;

/// Reads the scheduler's configuration, or returns the default if there is no file. Logs the fields
/// that have no effect.
pub fn read(path: Option<&Path>) -> Result<SchedulerConfig> {
    let Some(path) = path else { return Ok(SchedulerConfig::default()) };
    let file = || format!("scheduler configuration {}", path.display());
    let bytes = rkube_process::input::read(path).with_context(file)?;
    let text = rkube_api::text::decode(&bytes).with_context(file)?;
    let read = configuration::read(&text).with_context(file)?;
    if !read.without_effect.is_empty() {
        let fields = read.without_effect.join(", ");
        tracing::info!(
            fields,
            "ignoring fields of the scheduler configuration that have no effect"
        );
    }
    let profiles = &read.config.profiles;
    if !profiles.iter().any(|profile| *profile.name == *DEFAULT_SCHEDULER) {
        tracing::warn!(
            "cannot schedule pods without a schedulerName: the scheduler configuration has no \
             profile named {DEFAULT_SCHEDULER}"
        );
    }
    Ok(read.config)
}
