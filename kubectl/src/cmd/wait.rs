//! `wait`: waits for a condition, creation or deletion of objects.

use futures::StreamExt;
use rkube_api::jsonpath::{Template, relaxed, text_of};
use rkube_cli::client::JSON;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::printers::OutputFlags;
use rkube_cli::progress::until_ready;
use rkube_cli::resource::{self, Info, ObjectQuery, TargetFlags};
use serde_json::Value;
use std::time::Duration;

/// Wait for a specific condition on one or many resources.
#[derive(clap::Args, Debug)]
pub struct WaitArgs {
    #[command(flatten)]
    target: TargetFlags,
    /// Include all namespaces
    #[arg(long, short = 'A')]
    all_namespaces: bool,
    /// Condition to wait for: delete, create, condition=NAME[=VALUE] or jsonpath='{PATH}'[=VALUE]
    #[arg(long = "for", default_value = "", hide_default_value = true, value_name = "WHAT")]
    condition: String,
    /// Time to wait for each object; a negative value means one week
    #[arg(long, default_value = "30s", allow_hyphen_values = true, value_name = "DURATION")]
    timeout: String,
    /// Ignored; accepted for compatibility with kubectl: conditions are always checked on the
    /// server
    #[arg(long, hide = true)]
    local: bool,
    #[command(flatten)]
    output: OutputFlags,
}

#[derive(Debug)]
enum Condition {
    Delete,
    Create,
    Status { name: String, value: String },
    JsonPath { path: Template, value: Option<String> },
}

impl Condition {
    fn parse(text: &str) -> Result<Self> {
        let lower = text.to_lowercase();
        if lower == "delete" {
            return Ok(Condition::Delete);
        }
        if lower == "create" {
            return Ok(Condition::Create);
        }
        if let Some(rest) = text.strip_prefix("condition=") {
            let (name, value) = rest.split_once('=').unwrap_or((rest, "true"));
            return Ok(Condition::Status { name: name.into(), value: value.into() });
        }
        if let Some(rest) = text.strip_prefix("jsonpath=") {
            let rest = rest.trim_matches('\'');
            let split = rest.find('}').map_or(rest.len(), |at| at + 1);
            // The path may contain `==` in a filter, so the value begins after the closing brace.
            let (path, value) = rest.split_at(split);
            let path = relaxed(path)
                .and_then(|p| Template::parse(&p))
                .map_err(|e| Error::msg(e.to_string()))?;
            let value = match value.trim_start_matches('\'') {
                "" => None,
                v => match v.strip_prefix('=') {
                    Some(v) if !v.is_empty() => Some(v.trim_matches(['\'', '"']).to_owned()),
                    _ => {
                        return Err(Error::msg(
                            "jsonpath wait has to have a value after equal sign",
                        ));
                    }
                },
            };
            return Ok(Condition::JsonPath { path, value });
        }
        Err(Error::msg(format!("unrecognized condition: {text:?}")))
    }

    fn holds(&self, object: &Value) -> bool {
        match self {
            Condition::Delete => false,
            Condition::Create => true,
            Condition::Status { name, value } => condition_holds(object, name, value),
            Condition::JsonPath { path, value } => {
                let Ok(found) = path.find(object) else { return false };
                match (found.as_slice(), value) {
                    ([], _) => false,
                    (_, None) => true,
                    ([one], Some(v)) => text_of(one) == *v,
                    _ => false,
                }
            }
        }
    }
}

fn condition_holds(object: &Value, name: &str, value: &str) -> bool {
    let conditions = object["status"]["conditions"].as_array().map(Vec::as_slice).unwrap_or(&[]);
    conditions.iter().any(|c| {
        let text = |key: &str| c[key].as_str().unwrap_or("");
        // Ignore a condition that was observed at an older generation.
        let current =
            match (c["observedGeneration"].as_i64(), object["metadata"]["generation"].as_i64()) {
                (Some(seen), Some(now)) => seen >= now,
                _ => true,
            };
        let observed_generation = object["status"]["observedGeneration"]
            .as_i64()
            .is_none_or(|seen| seen >= object["metadata"]["generation"].as_i64().unwrap_or(0));
        text("type").eq_ignore_ascii_case(name)
            && text("status").eq_ignore_ascii_case(value)
            && current
            && observed_generation
    })
}

pub async fn run(ctx: &Context, args: &WaitArgs) -> Result<()> {
    let condition = Condition::parse(&args.condition)?;
    args.output.format(true)?;
    let timeout = timeout(&args.timeout)?;
    if args.target.is_empty() {
        return Err(Error::msg(resource::NO_RESOURCES_MESSAGE));
    }
    let query = ObjectQuery { all_namespaces: args.all_namespaces, ..args.target.wanted() };
    if matches!(condition, Condition::Create) {
        return wait_created(ctx, args, &query, timeout).await;
    }
    let (infos, mut errors) = resource::fetch(ctx, &query).await?;
    if matches!(condition, Condition::Delete) {
        errors.retain(|e| !e.is_not_found());
    }
    if infos.is_empty() && errors.is_empty() && !matches!(condition, Condition::Delete) {
        return Err(Error::msg("no matching resources found"));
    }
    for info in &infos {
        if let Err(e) = wait_for(ctx, args, info, &condition, timeout).await {
            errors.push(e);
        }
    }
    Error::collect(errors)
}

fn timeout(text: &str) -> Result<Duration> {
    if text.starts_with('-') {
        return Ok(Duration::from_secs(7 * 24 * 3600));
    }
    rkube_cli::duration::parse(text).ok_or_else(|| {
        Error::msg(format!(
            "invalid argument {text:?} for \"--timeout\" flag: time: invalid duration {text:?}"
        ))
    })
}

fn report(ctx: &Context, args: &WaitArgs, info: &Info, object: &Value) -> Result<()> {
    let object = args.output.shown(object.clone());
    match args.output.format(true)?.render(&object, &info.shown())? {
        Some(text) => ctx.io.print_raw(text),
        None => ctx.io.line(format!("{} condition met", info.shown())),
    }
    Ok(())
}

async fn wait_for(
    ctx: &Context,
    args: &WaitArgs,
    info: &Info,
    condition: &Condition,
    timeout: Duration,
) -> Result<()> {
    let late =
        format!("timed out waiting for the condition on {}/{}", info.resource.plural, info.name);
    let object = if matches!(condition, Condition::Delete) {
        let uid = info.object["metadata"]["uid"].as_str().unwrap_or("");
        rkube_cli::deletion::wait_gone(ctx, info, uid, timeout).await?;
        info.object.clone()
    } else {
        until(ctx, info, timeout, &late, |object| condition.holds(object)).await?
    };
    report(ctx, args, info, &object)
}

async fn wait_created(
    ctx: &Context,
    args: &WaitArgs,
    wanted: &ObjectQuery<'_>,
    timeout: Duration,
) -> Result<()> {
    let work = async {
        loop {
            let (infos, errors) = resource::fetch(ctx, wanted).await?;
            let missing =
                errors.iter().any(Error::is_not_found) || (infos.is_empty() && errors.is_empty());
            if !missing {
                Error::collect(errors)?;
                return Ok(infos);
            }
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
    };
    let infos = tokio::time::timeout(timeout, work)
        .await
        .unwrap_or_else(|_| Err(Error::msg("timed out waiting for the condition")))?;
    infos.iter().try_for_each(|info| report(ctx, args, info, &info.object))
}

/// Watches an object until `holds` is true, and returns the object at that point. `late` is the message for a timeout.
pub async fn until(
    ctx: &Context,
    info: &Info,
    timeout: Duration,
    late: &str,
    holds: impl Fn(&Value) -> bool,
) -> Result<Value> {
    let work = async {
        loop {
            if let Some(object) = watch_once(ctx, info, &holds).await? {
                return Ok(object);
            }
        }
    };
    match tokio::time::timeout(timeout, work).await {
        Ok(result) => result,
        Err(_) => Err(Error::msg(late)),
    }
}

async fn watch_once(
    ctx: &Context,
    info: &Info,
    holds: &impl Fn(&Value) -> bool,
) -> Result<Option<Value>> {
    let http = ctx.http().await?;
    let now = http.get(&info.path()).await?;
    if holds(&now) {
        return Ok(Some(now));
    }
    ctx.io.waiting(&until_ready(&info.shown(), &now));
    let mut events = std::pin::pin!(http.watch(&info.watch_path(&now), JSON).await?);
    while let Some(event) = events.next().await {
        match event {
            Ok(event) if event["type"] == "DELETED" => {
                return Err(Error::msg(format!(
                    "object {}/{} was deleted while waiting for it",
                    info.resource.plural, info.name
                )));
            }
            Ok(event) if holds(&event["object"]) => return Ok(Some(event["object"].clone())),
            Ok(event) => ctx.io.waiting(&until_ready(&info.shown(), &event["object"])),
            Err(Error::Status(_) | Error::Unreachable(_)) => break,
            Err(e) => return Err(e),
        }
    }
    // Avoid a tight loop with a server that closes watches immediately.
    tokio::time::sleep(Duration::from_millis(100)).await;
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn wait_conditions_are_parsed_and_evaluated() {
        let pod = json!({"metadata": {"generation": 2}, "status": {"phase": "Running", "conditions": [
            {"type": "Ready", "status": "True"}, {"type": "Old", "status": "True", "observedGeneration": 1}]}});
        for (text, want) in [
            ("condition=Ready", true),
            ("condition=ready=true", true),
            ("condition=Ready=false", false),
            ("condition=Old", false),
            ("condition=Nope", false),
            ("jsonpath={.status.phase}=Running", true),
            ("jsonpath='{.status.phase}'=Running", true),
            ("jsonpath={.status.phase}", true),
            ("jsonpath={.status.nope}", false),
            ("jsonpath={.status.conditions[?(@.type==\"Ready\")].status}=True", true),
            ("delete", false),
        ] {
            assert_eq!(Condition::parse(text).unwrap().holds(&pod), want, "{text}");
        }
        assert_eq!(
            Condition::parse("").unwrap_err().to_string(),
            "error: unrecognized condition: \"\""
        );
    }
}
