//! `taint`: adds, updates and removes node taints.

use rkube_api::object::{list, text};
use rkube_cli::annotation::CONFLICT_RETRIES;
use rkube_cli::change::{ChangeFlags, DryRun, ValidateFlag};
use rkube_cli::client::{PatchType, query};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::resource::{self, Info, ObjectQuery, SelectFlags};
use serde_json::{Value, json};

/// Update the taints on one or more nodes.
#[derive(clap::Args, Debug)]
pub struct TaintArgs {
    /// nodes NAME…, then KEY[=VALUE]:EFFECT… or KEY[:EFFECT]-…
    args: Vec<String>,
    #[command(flatten)]
    select: SelectFlags,
    /// Select all nodes
    #[arg(long)]
    all: bool,
    /// Replace existing taints
    #[arg(long)]
    overwrite: bool,
    #[command(flatten)]
    change: ChangeFlags,
    #[command(flatten)]
    validate: ValidateFlag,
}

/// A taint to add or remove; an empty effect matches all effects.
#[derive(Debug, PartialEq)]
struct Change {
    key: String,
    value: String,
    effect: String,
    remove: bool,
}

fn parse(text: &str) -> Result<Change> {
    let bad = || Error::msg(format!("invalid taint spec: {text}"));
    let (body, remove) = match text.strip_suffix('-') {
        Some(body) => (body, true),
        None => (text, false),
    };
    let (pair, effect) = body.rsplit_once(':').unwrap_or((body, ""));
    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
    let known = ["NoSchedule", "PreferNoSchedule", "NoExecute"].contains(&effect);
    if key.is_empty() || !(known || (remove && effect.is_empty())) {
        return Err(if known || effect.is_empty() {
            bad()
        } else {
            Error::Plain(format!(
                "error: invalid taint effect: {effect}, unsupported taint effect\nSee 'rkubectl taint -h' for help and examples"
            ))
        });
    }
    if let Some(error) = rkube_api::selector::qualified_name_error(key) {
        return Err(Error::msg(format!("invalid taint spec: {text}, {error}")));
    }
    Ok(Change { key: key.into(), value: value.into(), effect: effect.into(), remove })
}

pub async fn run(ctx: &Context, args: &TaintArgs) -> Result<()> {
    let split = args.args.iter().position(|a| a.contains([':', '=']) || a.ends_with('-'));
    let (resources, changes) = args.args.split_at(split.unwrap_or(args.args.len()));
    if resources.is_empty() {
        return Err(Error::msg("one or more resources must be specified as <resource> <name>"));
    }
    if changes.is_empty() {
        return Err(Error::msg("at least one taint update is required"));
    }
    let changes = changes.iter().map(|c| parse(c)).collect::<Result<Vec<_>>>()?;
    let query = ObjectQuery {
        args: resources,
        select: Some(&args.select),
        all: args.all,
        ..Default::default()
    };
    let (infos, mut errors) = resource::fetch(ctx, &query).await?;
    for info in &infos {
        if info.resource.plural != "nodes" {
            return Err(Error::msg(format!(
                "invalid resource type {}, only node types are supported",
                info.resource.plural
            )));
        }
        errors.extend(taint_node(ctx, args, info, &changes).await.err());
    }
    Error::collect(errors)
}

async fn taint_node(
    ctx: &Context,
    args: &TaintArgs,
    info: &Info,
    changes: &[Change],
) -> Result<()> {
    let mut object = info.object.clone();
    let mut retries = CONFLICT_RETRIES;
    loop {
        let mut taints: Vec<Value> = list(&object["spec"]["taints"]).to_vec();
        for change in changes {
            apply(&mut taints, change, args.overwrite, &info.name)?;
        }
        object["spec"]["taints"] = json!(taints);
        if args.change.dry_run == DryRun::Client {
            break;
        }
        // The list is replaced as a whole, so the resource version guards against concurrent changes.
        let patch = json!({
            "metadata": {"resourceVersion": object["metadata"]["resourceVersion"]},
            "spec": {"taints": taints},
        });
        let mut pairs = args.change.query("kubectl-taint");
        pairs.push(args.validate.pair()?);
        let http = ctx.http().await?;
        let path = format!("{}{}", info.path(), query(&pairs));
        match http.patch(&path, PatchType::Merge, &patch).await {
            // The node's agent writes its status at any time.
            Err(e) if e.is_conflict() && retries > 0 => {
                object = http.get(&info.path()).await?;
                retries -= 1;
            }
            patched => {
                object = patched?;
                break;
            }
        }
    }
    let only_removed = changes.iter().all(|c| c.remove);
    let done = match (only_removed, changes.iter().any(|c| c.remove)) {
        (true, _) => "untainted",
        (false, true) => "modified",
        (false, false) => "tainted",
    };
    args.change.report(ctx, info, &object, done)
}

fn apply(taints: &mut Vec<Value>, change: &Change, overwrite: bool, node: &str) -> Result<()> {
    let fits = |t: &Value| {
        text(&t["key"]) == change.key
            && (change.effect.is_empty() || text(&t["effect"]) == change.effect)
    };
    let there = taints.iter().any(fits);
    if change.remove {
        if !there {
            let what = match change.effect.as_str() {
                "" => change.key.clone(),
                effect => format!("{}:{effect}", change.key),
            };
            return Err(Error::msg(format!("taint {what:?} not found")));
        }
        taints.retain(|t| !fits(t));
        return Ok(());
    }
    if there && !overwrite {
        return Err(Error::msg(format!(
            "node {node} already has {} taint(s) with same effect(s) and --overwrite is false",
            change.key
        )));
    }
    taints.retain(|t| !fits(t));
    let mut taint = json!({"key": change.key, "effect": change.effect});
    if !change.value.is_empty() {
        taint["value"] = change.value.clone().into();
    }
    taints.push(taint);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn taints_are_parsed_added_and_removed() {
        let mut taints = Vec::new();
        apply(&mut taints, &parse("a=b:NoSchedule").unwrap(), false, "n").unwrap();
        apply(&mut taints, &parse("a:NoExecute").unwrap(), false, "n").unwrap();
        assert!(apply(&mut taints, &parse("a=c:NoSchedule").unwrap(), false, "n").is_err());
        assert_eq!(taints.len(), 2);
        apply(&mut taints, &parse("a-").unwrap(), false, "n").unwrap();
        assert!(taints.is_empty());
        assert!(apply(&mut taints, &parse("a:NoSchedule-").unwrap(), false, "n").is_err());
        for bad in ["a", "a=b", "a:Nope", ":NoSchedule"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
