//! `apply --prune`: deletes previously applied objects that are no longer in any manifest.

use crate::change::DryRun;
use crate::context::Context;
use crate::deletion;
use crate::discovery::ApiResource;
use crate::error::{Error, Result};
use crate::resource::{self, Info, SelectFlags};
use rkube_api::meta::LAST_APPLIED;
use std::collections::BTreeSet;

/// The group, version and kind of the objects that are pruned by default.
const DEFAULT_ALLOWLIST: [(&str, &str, &str); 16] = [
    ("", "v1", "ConfigMap"),
    ("", "v1", "Endpoints"),
    ("", "v1", "Namespace"),
    ("", "v1", "PersistentVolumeClaim"),
    ("", "v1", "PersistentVolume"),
    ("", "v1", "Pod"),
    ("", "v1", "ReplicationController"),
    ("", "v1", "Secret"),
    ("", "v1", "Service"),
    ("batch", "v1", "Job"),
    ("batch", "v1", "CronJob"),
    ("networking.k8s.io", "v1", "Ingress"),
    ("apps", "v1", "DaemonSet"),
    ("apps", "v1", "Deployment"),
    ("apps", "v1", "ReplicaSet"),
    ("apps", "v1", "StatefulSet"),
];

#[derive(clap::Args, Clone, Debug)]
pub struct PruneFlags {
    /// Delete previously applied objects that are not in the files
    #[arg(long)]
    pub prune: bool,
    /// With --prune: consider all objects instead of using a selector
    #[arg(long)]
    pub all: bool,
    /// With --prune: kinds to prune, as group/version/Kind (core for the core group)
    #[arg(long, value_delimiter = ',')]
    pub prune_allowlist: Vec<String>,
    /// Deletion policy for dependents of pruned objects: background, foreground or orphan
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "background", default_missing_value = "background")]
    pub cascade: String,
    /// Termination grace period of pruned objects in seconds; -1 uses the object's own
    #[arg(long, default_value_t = -1, allow_negative_numbers = true)]
    pub grace_period: i64,
    /// Wait until pruned objects are gone
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true", action = clap::ArgAction::Set)]
    pub wait: bool,
    /// Time to wait for an object's deletion; 0 means no limit
    #[arg(long, value_parser = crate::duration::parse_flag, default_value = "0")]
    pub timeout: std::time::Duration,
}

impl PruneFlags {
    /// Rejects pruning without a selector or `--all`, which could delete everything by accident.
    pub fn check(&self, selector: Option<&str>) -> Result<()> {
        if self.prune && !self.all && selector.is_none_or(str::is_empty) {
            return Err(Error::msg(
                "all resources selected for prune without explicitly passing --all. To prune all resources, pass the --all flag. If you did not mean to prune all resources, specify a label selector",
            ));
        }
        Ok(())
    }
}

/// The group, version and kind of the objects that may be deleted.
fn kinds(allowlist: &[String]) -> Result<Vec<(String, String, String)>> {
    if allowlist.is_empty() {
        let allowlist = DEFAULT_ALLOWLIST.iter();
        return Ok(allowlist.map(|(g, v, k)| ((*g).into(), (*v).into(), (*k).into())).collect());
    }
    let parse = |text: &String| match text.split('/').collect::<Vec<_>>().as_slice() {
        [group, version, kind] => {
            let group = if *group == "core" { "" } else { group };
            Ok((group.to_owned(), (*version).to_owned(), (*kind).to_owned()))
        }
        _ => Err(Error::msg(format!(
            "invalid GroupVersionKind format: {text}, please follow <group/version/kind>"
        ))),
    };
    allowlist.iter().map(parse).collect()
}

/// Deletes the objects that [`candidates`] finds.
pub async fn prune(
    ctx: &Context,
    flags: &PruneFlags,
    applied: &[(Info, String)],
    selector: Option<&str>,
    dry_run: DryRun,
) -> Result<()> {
    let mut errors = Vec::new();
    for info in candidates(ctx, &flags.prune_allowlist, applied, selector).await? {
        errors.extend(delete(ctx, flags, &info, dry_run).await.err());
    }
    Error::collect(errors)
}

/// The objects that match the selector, were created by apply, and are not in `applied`, which lists the applied
/// objects with their UIDs.
pub async fn candidates(
    ctx: &Context,
    allowlist: &[String],
    applied: &[(Info, String)],
    selector: Option<&str>,
) -> Result<Vec<Info>> {
    let uids: BTreeSet<&str> = applied.iter().map(|(_, uid)| uid.as_str()).collect();
    let mut namespaces: BTreeSet<String> =
        applied.iter().filter_map(|(i, _)| i.namespace.clone()).collect();
    if namespaces.is_empty() {
        namespaces.insert(ctx.namespace().await?);
    }
    let select = SelectFlags { selector: selector.map(Into::into), ..Default::default() };
    let kinds = kinds(allowlist)?;
    let wanted = |r: &ApiResource| {
        kinds.iter().any(|(g, v, k)| *g == r.group && *v == r.version && *k == r.kind)
    };
    let served: Vec<ApiResource> =
        ctx.resources().await?.iter().filter(|r| wanted(r)).cloned().collect();
    let mut found = Vec::new();
    for resource in &served {
        let scopes: Vec<Option<&str>> = if resource.namespaced {
            namespaces.iter().map(|n| Some(n.as_str())).collect()
        } else {
            vec![None]
        };
        for scope in scopes {
            for info in resource::list(ctx, resource, scope, Some(&select)).await? {
                let metadata = &info.object["metadata"];
                let ours = metadata["annotations"][LAST_APPLIED].is_string();
                if !ours || uids.contains(metadata["uid"].as_str().unwrap_or("")) {
                    continue;
                }
                found.push(info);
            }
        }
    }
    Ok(found)
}

async fn delete(ctx: &Context, flags: &PruneFlags, info: &Info, dry_run: DryRun) -> Result<()> {
    let how = deletion::propagation(&flags.cascade)?;
    let grace = (flags.grace_period >= 0).then_some(flags.grace_period);
    let (suffix, options) = match dry_run {
        DryRun::Client => {
            ctx.io.line(format!("{} pruned (dry run)", info.shown()));
            return Ok(());
        }
        DryRun::Server => (" (server dry run)", deletion::options(grace, how, true)),
        DryRun::None => ("", deletion::options(grace, how, false)),
    };
    match ctx.http().await?.delete(&info.path(), &options).await {
        Ok(_) => {}
        Err(e) if e.is_not_found() => {}
        Err(e) => return Err(e),
    }
    ctx.io.line(format!("{} pruned{suffix}", info.shown()));
    if flags.wait && dry_run == DryRun::None {
        let limit = if flags.timeout.is_zero() {
            std::time::Duration::from_secs(7 * 24 * 3600)
        } else {
            flags.timeout
        };
        let uid = info.object["metadata"]["uid"].as_str().unwrap_or("");
        deletion::wait_gone(ctx, info, uid, limit).await?;
    }
    Ok(())
}
