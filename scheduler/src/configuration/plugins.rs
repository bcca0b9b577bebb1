//! Parses which plugins a profile enables, and their weights (`plugins`).
//!
//! As upstream, a specific extension point overrides `multiPoint`, which overrides the defaults, and `enabled`
//! overrides `disabled`. A plugin that is enabled without a weight has weight 1, whatever its default.

use super::field::Field;
use crate::plugin::{self, Listed};
use crate::profile::Profile;
use rkube_api::error::FieldError;
use std::collections::{BTreeMap, BTreeSet};

/// Upstream plugins that are always active here, or whose work is part of another plugin.
const FIXED: [&str; 4] = ["DefaultBinder", "NodeName", "PrioritySort", "SchedulingGates"];
/// Cloud volume limit plugins, obsolete since CSI drivers report their own limits.
const OBSOLETE: [&str; 3] = ["AzureDiskLimits", "EBSLimits", "GCEPDLimits"];
const PREEMPTION: &str = "DefaultPreemption";
/// Extension points that follow from a plugin's filter or score and cannot be configured here.
const OTHER_POINTS: [&str; 11] = [
    "preEnqueue",
    "queueSort",
    "preFilter",
    "preScore",
    "reserve",
    "permit",
    "preBind",
    "bind",
    "postBind",
    "placementGenerate",
    "placementScore",
];

/// The plugins that are enabled and disabled at one extension point.
#[derive(Debug, Default)]
struct PluginSet {
    weights: BTreeMap<String, i64>,
    disabled: BTreeSet<String>,
}

impl PluginSet {
    fn read(plugins: &Field<'_>, point: &str) -> Result<Self, FieldError> {
        let mut set = PluginSet::default();
        let Some(field) = plugins.get(point) else { return Ok(set) };
        field.only(&["enabled", "disabled"])?;
        for plugin in field.items("enabled")? {
            plugin.only(&["name", "weight"])?;
            let name = plugin.required("name")?;
            check(&name, point)?;
            let weight = plugin.number("weight", 0..=i64::from(i32::MAX))?.unwrap_or(0).max(1);
            if set.weights.insert(name.text()?.into(), weight).is_some() {
                return Err(name.invalid("enabled twice"));
            }
        }
        for plugin in field.items("disabled")? {
            plugin.only(&["name", "weight"])?;
            set.disabled.insert(plugin.required("name")?.text()?.into());
        }
        Ok(set)
    }

    fn disables(&self, name: &str) -> bool {
        self.disabled.contains(name) || self.disabled.contains("*")
    }

    /// A plugin's weight at this point, 0 if it is disabled, or `None` if it is not mentioned.
    fn weight_of(&self, name: &str) -> Option<i64> {
        let enabled = self.weights.get(name).copied();
        enabled.or_else(|| self.disables(name).then_some(0))
    }
}

/// Rejects a plugin that is unknown or does not implement the extension point.
fn check(name: &Field<'_>, point: &str) -> Result<(), FieldError> {
    let wanted = name.text()?;
    let ours = plugin::listed();
    let mut same = ours.iter().filter(|plugin| plugin.name == wanted).peekable();
    let does = |plugin: &Listed| match point {
        "filter" => plugin.filters,
        "score" => plugin.weight != 0,
        _ => true,
    };
    if same.peek().is_some() {
        let fits = same.any(does);
        return if fits {
            Ok(())
        } else {
            Err(name.invalid(format!("the plugin does not implement {point}")))
        };
    }
    if is_known(wanted) {
        return Ok(());
    }
    let names: BTreeSet<&str> = ours.iter().map(|plugin| plugin.name).chain([PREEMPTION]).collect();
    let names: Vec<&str> = names.into_iter().collect();
    let detail = format!(
        "unknown plugin (custom plugins are not supported); available plugins: {}",
        names.join(", ")
    );
    Err(name.invalid(detail))
}

/// Whether this is an upstream plugin that rkube implements or does not need.
pub(super) fn is_known(name: &str) -> bool {
    name == PREEMPTION || FIXED.contains(&name) || OBSOLETE.contains(&name)
}

/// Reads `plugins` into the profile, and records the fields that have no effect.
pub(super) fn read(
    plugins: &Field<'_>,
    profile: &mut Profile,
    without_effect: &mut Vec<String>,
) -> Result<(), FieldError> {
    let points = ["multiPoint", "filter", "score", "postFilter"];
    plugins.only(&[&points[..], &OTHER_POINTS].concat())?;
    let [every, filter, score, post_filter] = points.map(|point| PluginSet::read(plugins, point));
    let every = every?;
    let filter = filter?;
    let score = score?;
    let post_filter = post_filter?;
    for point in OTHER_POINTS {
        PluginSet::read(plugins, point)?;
        without_effect.extend(plugins.get(point).map(|field| field.path));
    }
    let ours = plugin::listed();
    let weigh = |plugin: &Listed| match plugin.weight {
        0 => 0,
        own => score.weight_of(plugin.name).or_else(|| every.weight_of(plugin.name)).unwrap_or(own),
    };
    profile.weights = Some(ours.iter().map(weigh).collect());
    let is_off = |plugin: &Listed| {
        filter.weight_of(plugin.name).or_else(|| every.weight_of(plugin.name)) == Some(0)
    };
    let off = ours.iter().enumerate().filter(|(_, plugin)| plugin.filters && is_off(plugin));
    profile.filters_off = off.map(|(place, _)| 1u32 << place).sum();
    profile.preempts =
        post_filter.weight_of(PREEMPTION).or_else(|| every.weight_of(PREEMPTION)) != Some(0);
    let there = |name: &str| name == "*" || is_known(name) || ours.iter().any(|p| p.name == name);
    for (point, set) in points.iter().zip([&every, &filter, &score, &post_filter]) {
        let named = set.disabled.iter().filter(|name| {
            !there(name) || FIXED.contains(&name.as_str()) || OBSOLETE.contains(&name.as_str())
        });
        let path = format!("{}.{point}.disabled", plugins.path);
        without_effect.extend(named.map(|name| format!("{path} ({name})")));
    }
    Ok(())
}
