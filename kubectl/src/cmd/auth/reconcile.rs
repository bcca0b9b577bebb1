//! `auth reconcile`: ensures that roles and bindings have at least the rules and subjects of a manifest.

use rkube_api::object::list;
use rkube_cli::change::{ChangeFlags, DryRun};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::manifest::FileFlags;
use rkube_cli::resource::{self, Info};
use serde_json::{Value, json};

#[derive(clap::Args, Debug)]
pub struct ReconcileArgs {
    #[command(flatten)]
    files: FileFlags,
    /// Remove permissions that are not in the manifest
    #[arg(long)]
    remove_extra_permissions: bool,
    /// Remove subjects that are not in the manifest
    #[arg(long)]
    remove_extra_subjects: bool,
    #[command(flatten)]
    change: ChangeFlags,
}

pub async fn run(ctx: &Context, args: &ReconcileArgs) -> Result<()> {
    if args.files.is_empty() {
        return Err(Error::msg("must specify one of -f and -k"));
    }
    let mut errors = Vec::new();
    for info in resource::from_files(ctx, &args.files).await? {
        if info.resource.group != "rbac.authorization.k8s.io" {
            continue;
        }
        errors.extend(reconcile_object(ctx, args, &info).await.err());
    }
    Error::collect(errors)
}

async fn reconcile_object(ctx: &Context, args: &ReconcileArgs, info: &Info) -> Result<()> {
    let http = ctx.http().await?;
    let query = args.change.query_text("kubectl-auth");
    let try_only = args.change.dry_run == DryRun::Client;
    let live = match http.get(&info.path()).await {
        Ok(live) => live,
        Err(e) if e.is_not_found() => {
            let made = if try_only {
                info.object.clone()
            } else {
                http.create(&format!("{}{query}", info.collection()), info.object.clone()).await?
            };
            return args.change.report(ctx, info, &made, "reconciled");
        }
        Err(e) => return Err(e),
    };
    let binding = info.resource.kind.ends_with("Binding");
    let field = if binding { "subjects" } else { "rules" };
    let desired = list(&info.object[field]);
    let has = list(&live[field]);
    let covers: fn(&[Value], &Value) -> bool = if binding { has_subject } else { grants };
    let missing: Vec<Value> = desired.iter().filter(|w| !covers(has, w)).cloned().collect();
    let extra: Vec<Value> = has.iter().filter(|h| !covers(desired, h)).cloned().collect();
    if binding && live["roleRef"] != with_group(&info.object["roleRef"]) && !try_only {
        // The roleRef of a binding is immutable, so the binding is replaced.
        http.delete(&info.path(), &rkube_cli::deletion::options(None, "Background", false)).await?;
        let made =
            http.create(&format!("{}{query}", info.collection()), info.object.clone()).await?;
        return args.change.report(ctx, info, &made, "reconciled");
    }
    let remove = if binding { args.remove_extra_subjects } else { args.remove_extra_permissions };
    let mut object = live.clone();
    let mut new: Vec<Value> =
        has.iter().filter(|h| !(remove && extra.contains(h))).cloned().collect();
    new.extend(missing.iter().cloned());
    object[field] = new.into();
    for place in ["labels", "annotations"] {
        for (k, v) in info.object["metadata"][place].as_object().into_iter().flatten() {
            object["metadata"][place][k] = v.clone();
        }
    }
    if object != live && !try_only {
        object = http.put(&format!("{}{query}", info.path()), &object).await?;
    }
    args.change.report(ctx, info, &object, "reconciled")?;
    details(ctx, args, binding, &missing, &extra, remove);
    Ok(())
}

fn details(
    ctx: &Context,
    args: &ReconcileArgs,
    binding: bool,
    missing: &[Value],
    extra: &[Value],
    removed: bool,
) {
    if !args.change.output.output.is_empty() {
        return;
    }
    let what = if binding { "subjects" } else { "rules" };
    let gone = if removed { "removed" } else { "extra" };
    for (title, items) in [("missing", missing), (gone, extra)] {
        if items.is_empty() {
            continue;
        }
        let how = match title {
            "missing" => format!("missing {what} added"),
            "removed" => format!("extra {what} removed"),
            _ => format!("extra {what}"),
        };
        ctx.io.line(format!("\t{how}:"));
        items
            .iter()
            .for_each(|i| ctx.io.line(format!("\t\t{}", rkube_cli::printers::json::compact(i))));
    }
}

fn with_group(role: &Value) -> Value {
    let mut role = role.clone();
    if role["apiGroup"].is_null() {
        role["apiGroup"] = "rbac.authorization.k8s.io".into();
    }
    role
}

fn has_subject(subjects: &[Value], wanted: &Value) -> bool {
    let id = |s: &Value| {
        let group = match s["apiGroup"].as_str() {
            None | Some("") if s["kind"] != "ServiceAccount" => json!("rbac.authorization.k8s.io"),
            None => json!(""),
            Some(group) => json!(group),
        };
        json!([s["kind"], s["name"], s["namespace"], group])
    };
    subjects.iter().any(|s| id(s) == id(wanted))
}

/// Whether one of `rules` grants everything that `wanted` grants.
fn grants(rules: &[Value], wanted: &Value) -> bool {
    rules.iter().any(|rule| {
        ["verbs", "apiGroups", "resources", "nonResourceURLs"].iter().all(|field| {
            let has = list(&rule[*field]);
            list(&wanted[*field]).iter().all(|w| has.contains(w) || has.iter().any(|h| h == "*"))
        }) && {
            let names = list(&rule["resourceNames"]);
            let requested = list(&wanted["resourceNames"]);
            names.is_empty()
                || (!requested.is_empty() && requested.iter().all(|a| names.contains(a)))
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grants_respects_wildcards_and_resource_names() {
        let rules = [
            json!({"verbs": ["get", "list"], "apiGroups": [""], "resources": ["*"]}),
            json!({"verbs": ["delete"], "apiGroups": [""], "resources": ["pods"], "resourceNames": ["a"]}),
        ];
        let rule = |verb: &str, names: Value| json!({"verbs": [verb], "apiGroups": [""], "resources": ["pods"], "resourceNames": names});
        assert!(grants(&rules, &rule("get", Value::Null)));
        assert!(grants(&rules, &rule("delete", json!(["a"]))));
        assert!(!grants(&rules, &rule("delete", Value::Null)));
        assert!(!grants(&rules, &rule("patch", Value::Null)));
    }

    #[test]
    fn subjects_match_with_or_without_api_group() {
        let subjects =
            [json!({"kind": "User", "name": "u", "apiGroup": "rbac.authorization.k8s.io"})];
        assert!(has_subject(&subjects, &json!({"kind": "User", "name": "u"})));
        assert!(!has_subject(&subjects, &json!({"kind": "Group", "name": "u"})));
    }
}
