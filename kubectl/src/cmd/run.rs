//! `run`: creates one pod from an image.

use super::set::env::check_name;
use crate::cmd::create::make::{CreateFlags, create_from_flags};
use rkube_api::object::is_finished;
use rkube_cli::change::{ChangeFlags, DryRun};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::resource::{self, Info};
use rkube_cli::stream::Streams;
use rkube_cli::values::key_value;
use serde_json::{Map, Value, json};
use std::time::Duration;

/// Run a particular image on the cluster.
#[derive(clap::Args, Debug)]
pub struct RunArgs {
    /// Name of the pod
    name: String,
    /// Container image
    #[arg(long, required = true)]
    image: String,
    /// Environment variable as NAME=VALUE; may be repeated
    #[arg(long)]
    env: Vec<String>,
    /// Labels, as key=value,key=value
    #[arg(long, short = 'l')]
    labels: Option<String>,
    /// Annotations, as key=value; may be repeated
    #[arg(long)]
    annotations: Vec<String>,
    /// Port that the container listens on
    #[arg(long)]
    port: Option<i32>,
    /// Restart policy: Always, OnFailure or Never
    #[arg(long, default_value = "Always")]
    restart: String,
    /// Image pull policy: Always, IfNotPresent or Never
    #[arg(long)]
    image_pull_policy: Option<String>,
    /// Use the arguments as the container's command instead of as its arguments
    #[arg(long)]
    command: bool,
    /// Attach to the container
    #[arg(long)]
    attach: bool,
    /// Pass stdin to the container
    #[arg(long, short = 'i')]
    stdin: bool,
    /// Allocate a terminal
    #[arg(long, short = 't')]
    tty: bool,
    /// Delete the pod after it exits
    #[arg(long)]
    rm: bool,
    /// Print only the container's output
    #[arg(long, short = 'q')]
    quiet: bool,
    /// Run the container in privileged mode
    #[arg(long)]
    privileged: bool,
    /// Time to wait for the container to run when attaching
    #[arg(long, value_parser = rkube_cli::duration::parse_flag, default_value = "60s")]
    pod_running_timeout: Duration,
    /// JSON patch to apply to the generated object
    #[arg(long)]
    overrides: Option<String>,
    /// Patch type of --overrides: merge, json or strategic
    #[arg(long, default_value = "merge")]
    override_type: String,
    /// Also create a service for the pod's port
    #[arg(long)]
    expose: bool,
    /// Leave stdin open after the first client detaches
    #[arg(long)]
    leave_stdin_open: bool,
    /// Store the configuration in the last-applied annotation, for later use by apply
    #[arg(long)]
    save_config: bool,
    #[command(flatten)]
    removal: RemovalFlags,
    #[command(flatten)]
    change: ChangeFlags,
    /// Arguments of the container
    #[arg(last = true)]
    args: Vec<String>,
}

/// Ignored: `--rm` deletes the pod with its own grace period and does not wait for the deletion.
#[derive(clap::Args, Debug)]
struct RemovalFlags {
    /// Ignored; accepted for compatibility with kubectl
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "background")]
    cascade: Option<String>,
    /// Ignored; accepted for compatibility with kubectl
    #[arg(long, hide = true)]
    force: bool,
    /// Ignored; accepted for compatibility with kubectl
    #[arg(long, hide = true, allow_negative_numbers = true)]
    grace_period: Option<i64>,
    /// Ignored; accepted for compatibility with kubectl
    #[arg(long, hide = true, value_parser = rkube_cli::duration::parse_flag)]
    timeout: Option<Duration>,
    /// Ignored; accepted for compatibility with kubectl
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    wait: Option<bool>,
}

pub async fn run(ctx: &Context, args: &RunArgs) -> Result<()> {
    let attach = args.attach || args.stdin;
    if args.expose && args.port.is_none() {
        return Err(Error::Plain(
            "error: --port must be set when exposing a service\nSee 'rkubectl run -h' for help and examples".into(),
        ));
    }
    if args.rm && !attach {
        return Err(Error::msg("--rm should only be used for attached containers"));
    }
    if args.tty && !args.stdin {
        return Err(Error::msg("-i/--stdin is required for containers with -t/--tty=true"));
    }
    check_image(&args.image)?;
    let mut object = pod(args)?;
    if let Some(text) = &args.overrides {
        apply_overrides(&mut object, text, &args.override_type)?;
    }
    let flags = CreateFlags {
        change: args.change.clone(),
        save_config: args.save_config,
        ..Default::default()
    };
    if let Some(port) = args.port
        && args.expose
    {
        create_from_flags(ctx, &flags, "", service(args, port)?).await?;
        // kubectl prints a separator in addition to the one before the next document.
        if args.change.output.output == "yaml" {
            ctx.io.line("---");
        }
    }
    if !attach || args.change.dry_run != DryRun::None {
        return create_from_flags(ctx, &flags, "", object).await;
    }
    let info =
        resource::from_manifest(ctx, rkube_cli::manifest::Manifest::from_object(object)).await?;
    let path = format!("{}{}", info.collection(), args.change.query_text("kubectl-run"));
    ctx.http().await?.post(&path, &info.object).await?;
    let result = attached(ctx, args, info.clone()).await;
    if args.rm {
        remove(ctx, args, &info).await?;
    }
    result
}

/// Rejects an image that does not match `[registry/]name[:tag][@digest]`.
fn check_image(image: &str) -> Result<()> {
    const HOST: &str =
        r"(?:[A-Za-z0-9](?:[A-Za-z0-9.-]*[A-Za-z0-9])?|\[[0-9a-fA-F:]+\])(?::[0-9]+)?";
    const PATH_COMPONENT: &str = r"[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*";
    const TAG_AND_DIGEST: &str =
        r"(?::[A-Za-z0-9_][A-Za-z0-9_.-]{0,127})?(?:@[A-Za-z][A-Za-z0-9_+.-]*:[0-9a-fA-F]{32,})?";
    if image.is_empty() {
        return Err(Error::msg("--image is required"));
    }
    let reference = regex::Regex::new(&format!(
        "^(?:{HOST}/)?{PATH_COMPONENT}(?:/{PATH_COMPONENT})*{TAG_AND_DIGEST}$"
    ))
    .map_err(|e| Error::msg(e.to_string()))?;
    if reference.is_match(image) {
        Ok(())
    } else {
        Err(Error::msg(format!("Invalid image name {image:?}: invalid reference format")))
    }
}

fn pod(args: &RunArgs) -> Result<Value> {
    let mut container = json!({"name": args.name, "image": args.image, "resources": {}});
    if !args.args.is_empty() {
        container[if args.command { "command" } else { "args" }] = json!(args.args);
    }
    let env = args
        .env
        .iter()
        .map(|e| {
            let pair = key_value(e).filter(|(name, _)| check_name(name).is_ok());
            let (name, value) = pair.ok_or_else(|| Error::msg(format!("invalid env: {e}")))?;
            Ok(json!({"name": name, "value": value}))
        })
        .collect::<Result<Vec<_>>>()?;
    if !env.is_empty() {
        container["env"] = env.into();
    }
    if let Some(port) = args.port {
        container["ports"] = json!([{"containerPort": port}]);
    }
    if let Some(policy) = &args.image_pull_policy {
        container["imagePullPolicy"] = policy.clone().into();
    }
    if args.privileged {
        container["securityContext"] = json!({"privileged": true});
    }
    if args.stdin {
        container["stdin"] = true.into();
        if !args.leave_stdin_open {
            container["stdinOnce"] = true.into();
        }
        container["tty"] = args.tty.into();
    }
    if !matches!(args.restart.as_str(), "Always" | "OnFailure" | "Never") {
        return Err(Error::msg(format!("invalid restart policy: {}", args.restart)));
    }
    let mut metadata = json!({"name": args.name, "labels": labels(args)?});
    let annotations = pairs(args.annotations.iter().map(String::as_str))?;
    if !annotations.is_empty() {
        metadata["annotations"] = Value::Object(annotations);
    }
    Ok(json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": metadata,
        "spec": {"containers": [container], "restartPolicy": args.restart, "dnsPolicy": "ClusterFirst"},
        "status": {},
    }))
}

/// The Service for `--expose`.
fn service(args: &RunArgs, port: i32) -> Result<Value> {
    let selector = labels(args)?;
    let mut metadata = json!({"name": args.name});
    if args.labels.is_some() {
        metadata["labels"] = selector.clone();
    }
    Ok(json!({
        "apiVersion": "v1", "kind": "Service", "metadata": metadata,
        "spec": {"ports": [{"port": port, "protocol": "TCP", "targetPort": port}], "selector": selector},
        "status": {"loadBalancer": {}},
    }))
}

fn labels(args: &RunArgs) -> Result<Value> {
    match &args.labels {
        None => Ok(json!({"run": args.name})),
        Some(text) => Ok(Value::Object(pairs(text.split(',').filter(|p| !p.is_empty()))?)),
    }
}

/// Applies `--overrides` to an object, as a merge, JSON or strategic merge patch.
pub fn apply_overrides(object: &mut Value, text: &str, kind: &str) -> Result<()> {
    let wrong = |why: String| Error::msg(format!("invalid overrides {text:?}: {why}"));
    let patch = rkube_api::yaml::parse_value(text).map_err(|e| wrong(e.to_string()))?;
    let fits = if kind == "json" { patch.is_array() } else { patch.is_object() };
    match kind {
        "merge" | "json" | "strategic" if !fits => {
            return Err(wrong("an object is expected, or a list for the type json".into()));
        }
        "merge" => json_patch::merge(object, &patch),
        "json" => {
            let operations: json_patch::Patch =
                serde_json::from_value(patch).map_err(|e| wrong(e.to_string()))?;
            json_patch::patch(object, &operations).map_err(|e| wrong(e.to_string()))?;
        }
        "strategic" => {
            let schema = rkube_api::schema::builtin();
            let kind = object["kind"].as_str().unwrap_or("");
            let id = schema.id_of_kind("", "v1", kind);
            let id = id
                .ok_or_else(|| wrong(format!("{kind} does not support strategic merge patches")))?;
            *object = rkube_api::patch::strategic::apply(schema, id, object.take(), &patch)
                .map_err(|e| wrong(e.message))?;
        }
        other => return Err(Error::msg(format!("invalid override type: {other}"))),
    }
    Ok(())
}

/// Parses `key=value` strings into a map.
pub fn pairs<'a>(texts: impl Iterator<Item = &'a str>) -> Result<Map<String, Value>> {
    texts
        .map(|text| {
            let (key, value) = key_value(text)
                .ok_or_else(|| Error::msg(format!("unexpected {text:?}: key=value is expected")))?;
            Ok((key.to_owned(), Value::from(value)))
        })
        .collect()
}

async fn attached(ctx: &Context, args: &RunArgs, mut info: Info) -> Result<()> {
    let phase = |object: &Value| object["status"]["phase"].as_str().unwrap_or("").to_owned();
    let started = |object: &Value| !matches!(phase(object).as_str(), "" | "Pending");
    info.object = super::wait::until(
        ctx,
        &info,
        args.pod_running_timeout,
        "timed out waiting for the condition",
        started,
    )
    .await?;
    let streams = Streams {
        container: args.name.clone(),
        stdin: args.stdin,
        tty: args.tty && ctx.io.stdin_is_terminal,
        quiet: args.quiet,
    };
    let attached = match phase(&info.object).as_str() {
        "Running" => super::exec::attach_to(ctx, &info, &streams).await,
        _ => Err(Error::msg("the pod has already terminated")),
    };
    match attached {
        Ok(()) => {}
        Err(e @ (Error::Status(_) | Error::Message(_))) => {
            if !args.quiet && phase(&info.object) == "Running" {
                ctx.io.note(format!(
                    "warning: couldn't attach to pod/{}, falling back to streaming logs: {}",
                    info.name,
                    e.unprefixed()
                ));
            }
            follow_log(ctx, args, &info).await?;
        }
        Err(e) => return Err(e),
    }
    exit_code(ctx, args, &info).await
}

async fn follow_log(ctx: &Context, args: &RunArgs, info: &Info) -> Result<()> {
    let container = rkube_cli::client::escape(&args.name);
    let log = format!("{}/log?container={container}&follow=true", info.path());
    crate::raw::print_response(ctx, &log).await
}

/// Unless the restart policy is `Always`, waits for the pod and exits with its container's code.
async fn exit_code(ctx: &Context, args: &RunArgs, info: &Info) -> Result<()> {
    if args.restart == "Always" {
        return Ok(());
    }
    let object = super::wait::until(
        ctx,
        info,
        args.pod_running_timeout,
        "timed out waiting for the condition",
        is_finished,
    )
    .await?;
    let state = &object["status"]["containerStatuses"][0]["state"]["terminated"];
    match state["exitCode"].as_i64() {
        None | Some(0) => Ok(()),
        Some(code) => {
            ctx.io.note(format!(
                "pod {}/{} terminated (Error)",
                info.namespace.as_deref().unwrap_or(""),
                info.name
            ));
            Err(Error::Exit(u8::try_from(code).unwrap_or(1)))
        }
    }
}

async fn remove(ctx: &Context, args: &RunArgs, info: &Info) -> Result<()> {
    let options = rkube_cli::deletion::options(None, "Background", false);
    match ctx.http().await?.delete(&info.path(), &options).await {
        Ok(_) => {
            if !args.quiet {
                ctx.io.line(format!("pod {:?} deleted", info.name));
            }
            Ok(())
        }
        Err(e) if e.is_not_found() => Ok(()),
        Err(e) => Err(e),
    }
}
