//! `debug`: adds an ephemeral container to a pod, copies a pod, or runs a pod on a node.

use rkube_api::object::{list, text};
use rkube_cli::client::PatchType;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::manifest::{FileFlags, Manifest};
use rkube_cli::resource::{self, Info, ObjectQuery};
use rkube_cli::stream::Streams;
use rkube_cli::values::key_value;
use serde_json::{Value, json};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// How long a debug container may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// Create debugging sessions for troubleshooting workloads and nodes.
#[derive(clap::Args, Debug)]
pub struct DebugArgs {
    /// POD, pod/NAME or node/NAME
    resources: Vec<String>,
    #[command(flatten)]
    files: FileFlags,
    /// The image of the debug container
    #[arg(long, default_value = "", hide_default_value = true)]
    image: String,
    /// Image pull policy: Always, IfNotPresent or Never
    #[arg(long, default_value = "", hide_default_value = true)]
    image_pull_policy: String,
    /// The name of the debug container
    #[arg(long, short = 'c', default_value = "", hide_default_value = true)]
    container: String,
    /// Name of a copy of the pod to create and debug
    #[arg(long, default_value = "", hide_default_value = true)]
    copy_to: String,
    /// With --copy-to: delete the original
    #[arg(long)]
    replace: bool,
    /// With --copy-to: run the copy on the same node
    #[arg(long)]
    same_node: bool,
    /// With --copy-to: images to replace, as name=image
    #[arg(long, value_delimiter = ',')]
    set_image: Vec<String>,
    /// With --copy-to: share the process namespace between the containers
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true", action = clap::ArgAction::Set)]
    share_processes: bool,
    /// With --copy-to: keep the labels
    #[arg(long)]
    keep_labels: bool,
    /// With --copy-to: keep the annotations
    #[arg(long)]
    keep_annotations: bool,
    /// With --copy-to: keep the liveness probes
    #[arg(long)]
    keep_liveness: bool,
    /// With --copy-to: keep the readiness probes
    #[arg(long)]
    keep_readiness: bool,
    /// With --copy-to: keep the startup probes
    #[arg(long)]
    keep_startup: bool,
    /// With --copy-to: run the init containers
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true", action = clap::ArgAction::Set)]
    keep_init_containers: bool,
    /// Container whose process namespace the debug container joins
    #[arg(long, default_value = "", hide_default_value = true)]
    target: String,
    /// Debugging profile: legacy, general, baseline, netadmin, restricted or sysadmin
    #[arg(long, default_value = "legacy")]
    profile: String,
    /// File with a partial container spec for the debug container
    #[arg(long, default_value = "", hide_default_value = true)]
    custom: String,
    /// Environment variable as NAME=VALUE
    #[arg(long)]
    env: Vec<String>,
    /// Treat everything after -- as arguments instead of a command
    #[arg(long)]
    arguments_only: bool,
    /// Wait for the container and attach to it
    #[arg(long)]
    attach: bool,
    /// Keep stdin open
    #[arg(long, short = 'i')]
    stdin: bool,
    /// Allocate a terminal
    #[arg(long, short = 't')]
    tty: bool,
    /// Suppress informational messages
    #[arg(long, short = 'q')]
    quiet: bool,
    /// The command of the debug container
    #[arg(last = true)]
    command: Vec<String>,
}

pub async fn run(ctx: &Context, args: &DebugArgs) -> Result<()> {
    check(args)?;
    if args.profile == "legacy" && !args.quiet {
        ctx.io.note("--profile=legacy is deprecated and will be removed in the future. It is recommended to explicitly specify a profile, for example \"--profile=general\".");
    }
    // A bare name refers to a pod.
    let pod = |n: &String| if n.contains('/') { n.clone() } else { format!("pods/{n}") };
    let typed: Vec<String> = args.resources.iter().map(pod).collect();
    let query = ObjectQuery { args: &typed, files: Some(&args.files), ..Default::default() };
    let (infos, mut errors) = resource::fetch(ctx, &query).await?;
    for info in &infos {
        let (pod, container) = match info.resource.kind.as_str() {
            "Node" => on_node(ctx, args, info).await?,
            "Pod" if !args.copy_to.is_empty() => copied(ctx, args, info).await?,
            "Pod" => ephemeral(ctx, args, info).await?,
            other => {
                errors.push(Error::msg(format!("\"{other}\" not supported by debug")));
                continue;
            }
        };
        if args.attach || args.stdin {
            attach(ctx, args, pod, container).await?;
        }
    }
    Error::collect(errors)
}

fn check(args: &DebugArgs) -> Result<()> {
    let no = |text: &str| Err(Error::msg(text));
    if args.resources.is_empty() && args.files.is_empty() {
        return no("NAME or filename is required for debug");
    }
    let copies = !args.copy_to.is_empty();
    let changes_one = copies && (!args.set_image.is_empty() || !args.container.is_empty());
    if args.image.is_empty() && !changes_one {
        return no(if copies {
            "you must specify --container, --image or --set-image"
        } else {
            "you must specify --image when not using --copy-to."
        });
    }
    if !copies && (args.replace || args.same_node || !args.set_image.is_empty()) {
        let flag = if args.replace {
            "replace"
        } else if args.same_node {
            "same-node"
        } else {
            "set-image"
        };
        return Err(Error::msg(format!("--{flag} may only be used with --copy-to")));
    }
    if !args.target.is_empty() && copies {
        return no("--target is incompatible with --copy-to. Use --share-processes instead");
    }
    if args.tty && !args.stdin {
        return no("-i/--stdin is required for containers with -t/--tty=true");
    }
    if !["legacy", "general", "baseline", "netadmin", "restricted", "sysadmin"]
        .contains(&args.profile.as_str())
    {
        return Err(Error::msg(format!("unknown profile: {}", args.profile)));
    }
    Ok(())
}

/// A random five-character name suffix.
fn suffix() -> String {
    const LETTERS: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
    let mut number = RandomState::new().hash_one(std::process::id());
    (0..5)
        .map(|_| {
            let letter = LETTERS[(number % LETTERS.len() as u64) as usize];
            number /= LETTERS.len() as u64;
            letter as char
        })
        .collect()
}

/// Builds the debug container from the flags.
fn container(args: &DebugArgs, name: &str) -> Result<Value> {
    let mut c = json!({"name": name, "terminationMessagePolicy": "File"});
    if !args.image.is_empty() {
        c["image"] = args.image.clone().into();
    }
    if !args.image_pull_policy.is_empty() {
        c["imagePullPolicy"] = args.image_pull_policy.clone().into();
    }
    if !args.command.is_empty() {
        c[if args.arguments_only { "args" } else { "command" }] = json!(args.command);
    }
    for pair in &args.env {
        let (name, value) =
            key_value(pair).ok_or_else(|| Error::msg(format!("invalid env: {pair}")))?;
        let entry = json!({"name": name, "value": value});
        match c["env"].as_array_mut() {
            Some(list) => list.push(entry),
            None => c["env"] = json!([entry]),
        }
    }
    for (field, wanted) in [("stdin", args.stdin), ("tty", args.tty)] {
        if wanted {
            c[field] = true.into();
        }
    }
    Ok(c)
}

/// Applies a debugging profile to a container.
fn apply_profile(profile: &str, c: &mut Value, on_node: bool) {
    let security = match profile {
        "restricted" => json!({"runAsNonRoot": true, "allowPrivilegeEscalation": false,
            "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"}}),
        "netadmin" => json!({"capabilities": {"add": ["NET_ADMIN", "NET_RAW"]}}),
        "sysadmin" => json!({"privileged": true}),
        "general" if !on_node => json!({"capabilities": {"add": ["SYS_PTRACE"]}}),
        _ => return,
    };
    c["securityContext"] = security;
}

fn customized(args: &DebugArgs, c: &mut Value) -> Result<()> {
    if args.custom.is_empty() {
        return Ok(());
    }
    let text = rkube_cli::io::read_text(&args.custom).map_err(|e| {
        Error::msg(format!("must pass a container spec json file for custom profile: {e}"))
    })?;
    let mut custom = rkube_api::yaml::parse_value(&text)
        .map_err(|e| Error::msg(format!("{}: yaml: {e}", args.custom)))?;
    for field in ["name", "command", "image", "lifecycle", "volumeDevices"] {
        if !custom[field].is_null() {
            return Err(Error::msg(format!("{field} cannot be modified via custom profile")));
        }
    }
    let env = [c["env"].as_array(), custom["env"].as_array()]
        .into_iter()
        .flatten()
        .flatten()
        .cloned()
        .collect::<Vec<_>>();
    if let Some(map) = custom.as_object_mut() {
        map.remove("env");
    }
    json_patch::merge(c, &custom);
    if !env.is_empty() {
        c["env"] = env.into();
    }
    Ok(())
}

fn name_of_container(ctx: &Context, args: &DebugArgs, pod: &Value) -> String {
    if !args.container.is_empty() {
        return args.container.clone();
    }
    let taken = rkube_cli::pods::containers(pod, true);
    let mut name = format!("debugger-{}", suffix());
    while taken.contains(&name) {
        name = format!("debugger-{}", suffix());
    }
    if !args.quiet {
        ctx.io.note(format!("Defaulting debug container name to {name}."));
    }
    name
}

async fn ephemeral(ctx: &Context, args: &DebugArgs, info: &Info) -> Result<(Info, String)> {
    if !args.target.is_empty() && !args.quiet {
        ctx.io.note(format!("Targeting container {:?}. If you don't see processes from this container it may be because the container runtime doesn't support this feature.", args.target));
    }
    let name = name_of_container(ctx, args, &info.object);
    let mut c = container(args, &name)?;
    if !args.target.is_empty() {
        c["targetContainerName"] = args.target.clone().into();
    }
    apply_profile(&args.profile, &mut c, false);
    customized(args, &mut c)?;
    // Without an explicit order, a strategic merge would put the new container before the existing
    // ones.
    let before = list(&info.object["spec"]["ephemeralContainers"]).iter();
    let order: Vec<Value> =
        before.chain(std::iter::once(&c)).map(|c| json!({"name": c["name"]})).collect();
    let patch = json!({"spec": {
        "$setElementOrder/ephemeralContainers": order,
        "ephemeralContainers": [c],
    }});
    let path = format!("{}/ephemeralcontainers", info.path());
    let object =
        ctx.http().await?.patch(&path, PatchType::Strategic, &patch).await.map_err(|e| {
            if e.is_unknown_path() {
                return Error::msg(format!(
                    "ephemeral containers are disabled for this cluster (error from server: {:?}).",
                    e.unprefixed()
                ));
            }
            e
        })?;
    Ok((Info { object, ..info.clone() }, name))
}

async fn copied(ctx: &Context, args: &DebugArgs, info: &Info) -> Result<(Info, String)> {
    let (object, name) = copy_of(ctx, args, &info.object)?;
    if args.replace {
        let options = rkube_cli::deletion::options(None, "Background", false);
        ctx.http().await?.delete(&info.path(), &options).await?;
    }
    let copy = resource::from_manifest(ctx, Manifest::from_object(object)).await?;
    let object = ctx.http().await?.post(&copy.collection(), &copy.object).await?;
    Ok((Info { object, ..copy }, name))
}

fn copy_of(ctx: &Context, args: &DebugArgs, pod: &Value) -> Result<(Value, String)> {
    let mut spec = pod["spec"].clone();
    if let Some(map) = spec.as_object_mut() {
        map.remove("ephemeralContainers");
        if !args.same_node {
            map.remove("nodeName");
        }
        if !args.keep_init_containers {
            map.remove("initContainers");
        }
    }
    for (field, keep) in [
        ("livenessProbe", args.keep_liveness),
        ("readinessProbe", args.keep_readiness),
        ("startupProbe", args.keep_startup),
    ] {
        if keep {
            continue;
        }
        for container in spec["containers"].as_array_mut().into_iter().flatten() {
            container.as_object_mut().map(|map| map.remove(field));
        }
    }
    for setting in &args.set_image {
        let (name, image) = key_value(setting)
            .ok_or_else(|| Error::msg(format!("invalid image override: {setting}")))?;
        for field in ["containers", "initContainers"] {
            for c in spec[field].as_array_mut().into_iter().flatten() {
                if name == "*" || text(&c["name"]) == name {
                    c["image"] = image.into();
                }
            }
        }
    }
    if args.share_processes {
        spec["shareProcessNamespace"] = true.into();
    }
    let own = list(&spec["containers"]);
    let existing = own.iter().position(|c| text(&c["name"]) == args.container);
    let name = match (existing, args.image.is_empty()) {
        (None, true) if !args.container.is_empty() => {
            return Err(Error::msg("--image is required when creating a new container"));
        }
        (None, true) => String::new(),
        _ => name_of_container(ctx, args, pod),
    };
    if !name.is_empty() {
        let mut c = container(args, &name)?;
        apply_profile(&args.profile, &mut c, false);
        customized(args, &mut c)?;
        match (existing, spec["containers"].as_array_mut()) {
            (Some(at), Some(containers)) => json_patch::merge(&mut containers[at], &c),
            (None, Some(containers)) => containers.push(c),
            _ => {}
        }
    }
    let mut metadata = json!({"name": args.copy_to, "namespace": pod["metadata"]["namespace"]});
    for (field, keep) in [("labels", args.keep_labels), ("annotations", args.keep_annotations)] {
        if keep && pod["metadata"][field].is_object() {
            metadata[field] = pod["metadata"][field].clone();
        }
    }
    Ok((json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}), name))
}

async fn on_node(ctx: &Context, args: &DebugArgs, info: &Info) -> Result<(Info, String)> {
    let object = node_pod(args, &info.name)?;
    let pod = text(&object["metadata"]["name"]).to_owned();
    let name = text(&object["spec"]["containers"][0]["name"]).to_owned();
    if !args.quiet {
        ctx.io.note(format!(
            "Creating debugging pod {pod} with container {name} on node {}.",
            info.name
        ));
    }
    let made = resource::from_manifest(ctx, Manifest::from_object(object)).await?;
    let object = ctx.http().await?.post(&made.collection(), &made.object).await?;
    Ok((Info { object, ..made }, name))
}

/// A pod in the node's host namespaces, with the node's file system at `/host`.
fn node_pod(args: &DebugArgs, node: &str) -> Result<Value> {
    let name = if args.container.is_empty() { "debugger" } else { &args.container };
    let mut c = container(args, name)?;
    apply_profile(&args.profile, &mut c, true);
    let mut spec = json!({"nodeName": node, "restartPolicy": "Never",
        "tolerations": [{"operator": "Exists"}]});
    if matches!(args.profile.as_str(), "legacy" | "general" | "sysadmin") {
        c["volumeMounts"] = json!([{"mountPath": "/host", "name": "host-root"}]);
        spec["volumes"] = json!([{"name": "host-root", "hostPath": {"path": "/"}}]);
    }
    if matches!(args.profile.as_str(), "legacy" | "general" | "sysadmin" | "netadmin") {
        for field in ["hostNetwork", "hostPID"] {
            spec[field] = true.into();
        }
        if args.profile != "netadmin" {
            spec["hostIPC"] = true.into();
        }
    }
    customized(args, &mut c)?;
    spec["containers"] = json!([c]);
    let pod = format!("node-debugger-{node}-{}", suffix());
    Ok(json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": pod, "labels": {"app.kubernetes.io/managed-by": "kubectl-debug"}}, "spec": spec}))
}

async fn attach(ctx: &Context, args: &DebugArgs, pod: Info, container: String) -> Result<()> {
    let container = match container.as_str() {
        "" => rkube_cli::pods::container(ctx, &pod, None, args.quiet)?,
        _ => container,
    };
    let state = |object: &Value| -> Value {
        ["containerStatuses", "ephemeralContainerStatuses", "initContainerStatuses"]
            .iter()
            .flat_map(|field| list(&object["status"][*field]))
            .find(|s| text(&s["name"]) == container)
            .map_or(Value::Null, |s| s["state"].clone())
    };
    let begun = |object: &Value| {
        let state = state(object);
        state["running"].is_object() || state["terminated"].is_object()
    };
    let object =
        super::wait::until(ctx, &pod, START_TIMEOUT, "timed out waiting for the condition", begun)
            .await?;
    let streams = Streams {
        container: container.clone(),
        stdin: args.stdin,
        tty: args.tty && ctx.io.stdin_is_terminal,
        quiet: args.quiet,
    };
    let pod = Info { object, ..pod };
    if state(&pod.object)["running"].is_object() {
        match super::exec::attach_to(ctx, &pod, &streams).await {
            // The container may have terminated meanwhile.
            Err(error) if !matches!(error, Error::Exit(_)) => {
                let name = text(&pod.object["metadata"]["name"]);
                ctx.io.note(format!(
                    "warning: couldn't attach to pod/{name}, falling back to streaming logs: {error}"
                ));
            }
            done => return done,
        }
    }
    let path = format!("{}/log?container={}", pod.path(), rkube_cli::client::escape(&container));
    let log = ctx
        .http()
        .await?
        .bytes(http::Method::GET, &path, "*/*", rkube_cli::client::JSON, Vec::new())
        .await?;
    ctx.io.print_raw(log);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(line: &str) -> DebugArgs {
        let words = std::iter::once("rkubectl").chain(line.split(' ')).map(Into::into);
        match crate::cli::parse(words).unwrap().verb {
            crate::cli::Verb::Debug(args) => args,
            _ => panic!("no debug"),
        }
    }

    #[test]
    fn node_pod_has_host_access_unless_restricted() {
        let pod = node_pod(&args("debug node/n1 --image=b -it -- sh"), "n1").unwrap();
        assert!(text(&pod["metadata"]["name"]).starts_with("node-debugger-n1-"));
        assert_eq!(pod["spec"]["hostPID"], true);
        assert_eq!(pod["spec"]["containers"][0]["command"], json!(["sh"]));
        assert_eq!(pod["spec"]["containers"][0]["volumeMounts"][0]["mountPath"], "/host");
        let bare = node_pod(&args("debug node/n1 --image=b --profile=restricted"), "n1").unwrap();
        assert!(bare["spec"]["hostPID"].is_null());
        assert_eq!(bare["spec"]["containers"][0]["securityContext"]["runAsNonRoot"], true);
    }

    #[test]
    fn pod_copy_drops_probes_labels_and_node() {
        let (io, _, _) = rkube_cli::io::Io::memory("");
        let ctx = Context::new(Default::default(), io);
        let pod = json!({"metadata": {"name": "p", "namespace": "t", "labels": {"a": "b"}},
            "spec": {"nodeName": "n", "containers": [{"name": "c", "image": "i", "livenessProbe": {}}]}});
        let (copy, name) =
            copy_of(&ctx, &args("debug p --copy-to=q --image=b -c d"), &pod).unwrap();
        assert_eq!((name.as_str(), text(&copy["metadata"]["name"])), ("d", "q"));
        assert!(copy["spec"]["nodeName"].is_null() && copy["metadata"]["labels"].is_null());
        assert!(copy["spec"]["containers"][0]["livenessProbe"].is_null());
        assert_eq!(list(&copy["spec"]["containers"]).len(), 2);
        let (copy, _) = copy_of(&ctx, &args("debug p --copy-to=q --set-image=c=x"), &pod).unwrap();
        assert_eq!(copy["spec"]["containers"][0]["image"], "x");
    }

    #[test]
    fn invalid_flag_combinations_are_rejected() {
        assert!(
            check(&args("debug p")).unwrap_err().to_string().contains("you must specify --image")
        );
        assert!(check(&args("debug p --image=x --replace")).is_err());
        assert!(
            check(&args("debug p --image=x --profile=no"))
                .unwrap_err()
                .to_string()
                .contains("unknown profile")
        );
    }
}
