//! The commands `cordon`, `uncordon` and `drain`.

use super::volume;
use jiff::Timestamp;
use rkube_api::object::{controller, is_finished, list, text};
use rkube_cli::change::{ChangeFlags, DryRun};
use rkube_cli::client::PatchType;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::kept_files::may_have_kept_files;
use rkube_cli::resource::{self, Info, ObjectQuery, SelectFlags};
use rkube_cli::simulation::Simulation;
use serde_json::{Value, json};
use std::time::Duration;

/// Mark node as (un)schedulable.
#[derive(clap::Args, Debug)]
pub struct CordonArgs {
    /// Names of the nodes
    nodes: Vec<String>,
    #[command(flatten)]
    select: SelectFlags,
    #[command(flatten)]
    change: ChangeFlags,
}

/// Drain node in preparation for maintenance.
#[derive(clap::Args, Debug)]
pub struct DrainArgs {
    /// Names of the nodes
    nodes: Vec<String>,
    #[command(flatten)]
    select: SelectFlags,
    /// Also remove pods that no controller would recreate, or that would start elsewhere without the paths of this node
    #[arg(long)]
    force: bool,
    /// Skip pods that belong to daemon sets
    #[arg(long)]
    ignore_daemonsets: bool,
    /// Also remove pods with emptyDir volumes, and Compose containers with files of their own; that data is lost
    #[arg(long)]
    delete_emptydir_data: bool,
    /// First move all built-in volumes of the pods to other nodes, not only those with a standby copy; --timeout starts afterwards
    #[arg(long)]
    move_volumes: bool,
    /// Termination grace period of each pod in seconds; -1 uses the pod's own
    #[arg(long, default_value_t = -1, allow_negative_numbers = true)]
    grace_period: i64,
    /// Time to keep trying, such as 5m; 0 means no limit
    #[arg(long, value_parser = rkube_cli::duration::parse_flag, default_value = "0")]
    timeout: Duration,
    /// Label selector of the pods to remove
    #[arg(long)]
    pod_selector: Option<String>,
    /// Delete pods instead of evicting them
    #[arg(long)]
    disable_eviction: bool,
    /// Age in seconds of a pod's deletion timestamp after which the pod is not waited for; 0 waits
    /// for all pods
    #[arg(long, default_value_t = 0, value_name = "SECONDS")]
    skip_wait_for_delete_timeout: i64,
    /// Ignored; accepted for compatibility with kubectl: pods are always listed in chunks
    #[arg(long, hide = true, default_value_t = 500)]
    chunk_size: u32,
    /// Dry run mode: report the changes without making them
    #[arg(long, value_name = "WHERE", num_args = 0..=1, require_equals = true, default_value = "none", default_missing_value = "client")]
    dry_run: DryRun,
}

async fn nodes(
    ctx: &Context,
    names: &[String],
    select: &SelectFlags,
    verb: &str,
) -> Result<Vec<Info>> {
    if names.is_empty() && select.selector.is_none() {
        return Err(Error::Plain(format!(
            "error: USAGE: {verb} NODE [flags]\nSee 'rkubectl {verb} -h' for help and examples"
        )));
    }
    let mut args = vec!["nodes".to_owned()];
    args.extend(names.iter().map(|n| n.rsplit('/').next().unwrap_or(n).to_owned()));
    let query = ObjectQuery { args: &args, select: Some(select), ..Default::default() };
    let (infos, errors) = resource::fetch(ctx, &query).await?;
    Error::collect(errors)?;
    Ok(infos)
}

pub async fn cordon(ctx: &Context, args: &CordonArgs, on: bool) -> Result<()> {
    let verb = if on { "cordon" } else { "uncordon" };
    for info in nodes(ctx, &args.nodes, &args.select, verb).await? {
        mark(ctx, &args.change, &info, on).await?;
    }
    Ok(())
}

async fn mark(ctx: &Context, change: &ChangeFlags, info: &Info, on: bool) -> Result<()> {
    let done = if on { "cordoned" } else { "uncordoned" };
    if (info.object["spec"]["unschedulable"] == true) == on {
        return change.report(ctx, info, &info.object, &format!("already {done}"));
    }
    if change.dry_run != DryRun::Client {
        let patch =
            json!({"spec": {"unschedulable": if on { Value::Bool(true) } else { Value::Null }}});
        let path = format!("{}{}", info.path(), change.query_text("kubectl-cordon"));
        ctx.http().await?.patch(&path, PatchType::Strategic, &patch).await?;
    }
    change.report(ctx, info, &info.object, done)
}

/// What to do with the pods of a node.
#[derive(Debug, Default)]
struct Plan {
    evict: Vec<Info>,
    warnings: Vec<String>,
    errors: Vec<String>,
}

/// Whether a pod has been terminating for so long that it is no longer waited for.
fn is_skipped(args: &DrainArgs, pod: &Value, now: Timestamp) -> bool {
    let ending = text(&pod["metadata"]["deletionTimestamp"]).parse::<Timestamp>();
    let skips = args.skip_wait_for_delete_timeout;
    skips > 0 && ending.is_ok_and(|since| now.as_second() - since.as_second() > skips)
}

fn plan(args: &DrainArgs, pods: Vec<Info>, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let mut daemons = Vec::new();
    let mut bare = Vec::new();
    let mut local = Vec::new();
    let mut with_files = Vec::new();
    let mut waiting = Vec::new();
    let mut unpinned = Vec::new();
    for pod in pods {
        let o = &pod.object;
        let ended = is_finished(o);
        let owner = controller(o);
        let name = format!("{}/{}", pod.namespace.as_deref().unwrap_or(""), pod.name);
        if o["metadata"]["annotations"]["kubernetes.io/config.mirror"].is_string()
            || is_skipped(args, o, now)
        {
            continue;
        }
        if !ended && owner.is_some_and(|r| r["kind"] == "DaemonSet") {
            daemons.push(name);
            continue;
        }
        if !ended && owner.is_none() {
            bare.push(name.clone());
        }
        if !ended && list(&o["spec"]["volumes"]).iter().any(|v| v["emptyDir"].is_object()) {
            local.push(name.clone());
        }
        if !ended && may_have_kept_files(o) {
            with_files.push(name.clone());
        }
        // A finished pod of a schedule has a successor too, but a one-off pod has none.
        if owner.is_some()
            && let Some(tie) = rkube_compose_cli::tie_of(o)
        {
            let paths = Vec::from_iter(tie.written.iter().map(|path| format!("{path:?}")));
            let described = format!("{name} ({})", paths.join(", "));
            if tie.is_pinned { waiting.push(described) } else { unpinned.push(described) }
        }
        plan.evict.push(pod);
    }
    let mut sort = |names: Vec<String>, allowed: bool, what: &str, flag: &str, doing: &str| {
        if names.is_empty() {
            return;
        }
        let names = names.join(", ");
        // kubectl duplicates the prefix for `--force`.
        let prefix = match flag {
            "force" => "cannot delete cannot delete",
            _ => "cannot delete",
        };
        if !allowed {
            plan.errors.push(format!("{prefix} {what} (use --{flag} to override): {names}"))
        } else if !doing.is_empty() {
            plan.warnings.push(format!("{doing}: {names}"))
        }
    };
    sort(
        daemons,
        args.ignore_daemonsets,
        "DaemonSet-managed Pods",
        "ignore-daemonsets",
        "ignoring DaemonSet-managed Pods",
    );
    sort(
        bare,
        args.force,
        "Pods that declare no controller",
        "force",
        "deleting Pods that declare no controller",
    );
    sort(local, args.delete_emptydir_data, "Pods with local storage", "delete-emptydir-data", "");
    sort(
        with_files,
        args.delete_emptydir_data,
        "Pods whose containers would lose the files that they have written outside their volumes",
        "delete-emptydir-data",
        "",
    );
    if !unpinned.is_empty() {
        let what = "Pods that may start elsewhere without their paths of this node";
        let names = unpinned.join(", ");
        if args.force {
            plan.warnings.push(format!("deleting {what}: {names}"));
        } else {
            plan.errors.push(format!(
                "cannot delete {what} (run `compose up` to keep them here, or use --force to override): {names}"
            ));
        }
    }
    if !waiting.is_empty() {
        let names = waiting.join(", ");
        plan.warnings.push(format!(
            "these Pods write to paths of this node, and wait until it returns: {names}"
        ));
    }
    plan
}

pub async fn drain(ctx: &Context, args: &DrainArgs) -> Result<()> {
    let change = ChangeFlags { dry_run: args.dry_run, ..Default::default() };
    for node in nodes(ctx, &args.nodes, &args.select, "drain").await? {
        let mut pods = begin(ctx, args, &node).await?;
        let mode = (args.move_volumes, args.dry_run != DryRun::None);
        if volume::drain::move_away(ctx, &node.name, &pods, mode).await? {
            // A StatefulSet's pod now has the same name on another node.
            let left = pods_on(ctx, args, &node.name).await?;
            pods.retain(|pod| left.iter().any(|left| left.path() == pod.path()));
        }
        evict_all(ctx, args, &pods).await?;
        change.report(ctx, &node, &node.object, "drained")?;
    }
    Ok(())
}

/// Drains nodes in the copy of a plan. Where `drain` would wait indefinitely, this fails.
pub async fn simulate(simulation: &Simulation<'_>, args: &DrainArgs) -> Result<()> {
    if args.dry_run != DryRun::None {
        return Err(Error::msg("--dry-run cannot be used with plan"));
    }
    if args.move_volumes {
        return Err(Error::msg("--move-volumes cannot be used with plan"));
    }
    let ctx = &simulation.copy;
    for node in nodes(ctx, &args.nodes, &args.select, "drain").await? {
        let stuck = |pod: &Info, cause: &str| {
            let node = &node.name;
            let namespace = pod.namespace.as_deref().unwrap_or("");
            let pod = pod.shown();
            Error::msg(format!("draining {node} would not complete: {pod} in {namespace} {cause}"))
        };
        let pods = begin(ctx, args, &node).await?;
        let mut pending = Vec::from_iter(&pods);
        while !pending.is_empty() {
            let mut blocked = Vec::new();
            for &pod in &pending {
                blocked.extend(try_evict(ctx, args, pod).await?.map(|cause| (pod, cause)));
            }
            if blocked.len() == pending.len() {
                let errors = blocked.iter().map(|(pod, cause)| {
                    stuck(pod, &format!("cannot be evicted: {}", budget_message(cause)))
                });
                return Error::collect(errors.collect());
            }
            simulation.settle().await?;
            pending = blocked.into_iter().map(|(pod, _)| pod).collect();
        }
        let uid = |pod: &Info| pod.object["metadata"]["uid"].clone();
        let left = pods_on(ctx, args, &node.name).await?;
        let left = left.iter().filter(|left| pods.iter().any(|pod| uid(pod) == uid(left)));
        let cause = "does not terminate, because of a finalizer or because the node is not ready";
        Error::collect(left.map(|pod| stuck(pod, cause)).collect())?;
    }
    Ok(())
}

/// The server's explanation of a blocked eviction. Its causes name the budget.
fn budget_message(error: &Error) -> String {
    let cause = error.status().and_then(|status| status.causes.first());
    cause.map_or_else(|| error.unprefixed(), |(_, message)| message.clone())
}

/// Cordons a node, and returns the pods to remove from it.
async fn begin(ctx: &Context, args: &DrainArgs, node: &Info) -> Result<Vec<Info>> {
    mark(ctx, &ChangeFlags { dry_run: args.dry_run, ..Default::default() }, node, true).await?;
    let plan = plan(args, pods_on(ctx, args, &node.name).await?, ctx.now());
    if !plan.warnings.is_empty() {
        ctx.io.note(format!("Warning: {}", plan.warnings.join("; ")));
    }
    if !plan.errors.is_empty() {
        return Err(Error::Plain(format!(
            "error: unable to drain node {:?} due to error: {}, continuing command...\nThere are pending nodes to be drained:\n {}\n{}",
            node.name,
            plan.errors.join(", "),
            node.name,
            plan.errors.join("\n")
        )));
    }
    Ok(plan.evict)
}

async fn pods_on(ctx: &Context, args: &DrainArgs, node: &str) -> Result<Vec<Info>> {
    let pods = ctx.resource("pods").await?;
    let select = SelectFlags {
        selector: args.pod_selector.clone(),
        field_selector: Some(format!("spec.nodeName={node}")),
    };
    resource::list(ctx, &pods, None, Some(&select)).await
}

async fn evict_all(ctx: &Context, args: &DrainArgs, pods: &[Info]) -> Result<()> {
    let work = futures::future::try_join_all(pods.iter().map(|pod| evict(ctx, args, pod)));
    if args.timeout.is_zero() {
        return work.await.map(|_| ());
    }
    match tokio::time::timeout(args.timeout, work).await {
        Ok(result) => result.map(|_| ()),
        Err(_) => Err(Error::msg(format!("drain did not complete within {:?}", args.timeout))),
    }
}

async fn evict(ctx: &Context, args: &DrainArgs, pod: &Info) -> Result<()> {
    let namespace = pod.namespace.as_deref().unwrap_or("");
    if !args.disable_eviction {
        let change = ChangeFlags { dry_run: args.dry_run, ..Default::default() };
        ctx.io.line(format!("evicting pod {namespace}/{}{}", pod.name, change.suffix()));
    }
    if args.dry_run != DryRun::None {
        return Ok(());
    }
    while let Some(blocked) = try_evict(ctx, args, pod).await? {
        ctx.io.note(format!(
            "error when evicting pods/{:?} -n {namespace:?} (will retry after 5s): {}",
            pod.name,
            blocked.unprefixed()
        ));
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
    let uid = text(&pod.object["metadata"]["uid"]);
    rkube_cli::deletion::wait_gone(ctx, pod, uid, Duration::from_secs(7 * 24 * 3600)).await?;
    ctx.io.line(format!(
        "pod/{} {}",
        pod.name,
        if args.disable_eviction { "deleted" } else { "evicted" }
    ));
    Ok(())
}

/// Evicts or deletes a pod. Returns the server's error if a PodDisruptionBudget currently blocks the eviction.
async fn try_evict(ctx: &Context, args: &DrainArgs, pod: &Info) -> Result<Option<Error>> {
    let http = ctx.http().await?;
    let namespace = pod.namespace.as_deref().unwrap_or("");
    let mut options = json!({});
    if args.grace_period >= 0 {
        options["gracePeriodSeconds"] = args.grace_period.into();
    }
    let eviction = json!({
        "apiVersion": "policy/v1", "kind": "Eviction",
        "metadata": {"name": pod.name, "namespace": namespace}, "deleteOptions": options,
    });
    let result = if args.disable_eviction {
        http.delete(&pod.path(), &options).await
    } else {
        http.post(&format!("{}/eviction", pod.path()), &eviction).await
    };
    match result {
        Err(e) if e.status().is_some_and(|s| s.code == 429) => Ok(Some(e)),
        Err(e) if !e.is_not_found() => Err(Error::msg(format!(
            "error when evicting pods/{:?} -n {namespace:?}: {}",
            pod.name,
            e.unprefixed()
        ))),
        _ => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args, FromArgMatches};
    use rkube_api::extensions::compose::PROJECT;
    use rkube_api::extensions::kept;

    /// The errors and the warnings for the pod of a Compose service, with a merge patch.
    fn messages(flags: &[&str], patch: Value) -> [String; 2] {
        let mut pod = json!({
            "metadata": {"name": "db", "namespace": "shop", "labels": {PROJECT: "shop"},
                "annotations": {kept::key("c"): r#"{"stopped": true}"#},
                "ownerReferences": [{"kind": "Job", "controller": true}]},
            "spec": {"containers": [{"name": "c"}]},
            "status": {"containerStatuses": [{"name": "c", "containerID": "1"}]},
        });
        json_patch::merge(&mut pod, &patch);
        let command = DrainArgs::augment_args(clap::Command::new("drain").no_binary_name(true));
        let args = DrainArgs::from_arg_matches(&command.get_matches_from(flags)).unwrap();
        let pods = rkube_cli::discovery::well_known().find(|resource| resource.kind == "Pod");
        let plan =
            plan(&args, vec![resource::from_item(&pods.unwrap(), pod)], Timestamp::UNIX_EPOCH);
        [plan.errors.concat(), plan.warnings.concat()]
    }

    #[test]
    fn kept_container_needs_the_flag_unless_it_cannot_have_written() {
        let read_only = json!({"name": "c", "securityContext": {"readOnlyRootFilesystem": true}});
        for (patch, needs_flag) in [
            (json!({}), true),
            (json!({"status": null}), true),
            (json!({"status": {"containerStatuses": [{"name": "c"}]}}), false),
            (json!({"spec": {"containers": [read_only]}}), false),
            (json!({"metadata": {"annotations": null}}), false),
        ] {
            let [errors, _] = messages(&[], patch.clone());
            assert_eq!(errors.contains("--delete-emptydir-data"), needs_flag, "{patch}");
            assert_eq!(messages(&["--delete-emptydir-data"], patch), ["", ""]);
        }
    }

    #[test]
    fn pod_that_would_leave_its_path_behind_needs_force() {
        let patch = json!({"metadata": {"annotations": null}, "spec": {
            "containers": [{"name": "c", "volumeMounts": [{"name": "v"}]}],
            "volumes": [{"name": "v", "hostPath": {"path": "/srv/pg"}}]}});
        let [errors, _] = messages(&[], patch.clone());
        assert!(
            errors.contains("compose up") && errors.ends_with("shop/db (\"/srv/pg\")"),
            "{errors}"
        );
        let [errors, warnings] = messages(&["--force"], patch);
        assert!(errors.is_empty() && warnings.contains("shop/db"), "{errors}");
    }
}
