//! Explains each container of a pod by its state, and the failures that come before a container starts.

use super::case::{Case, Container, UNPRIVILEGED_USER};
use super::logs::pattern;
use super::{crash, image, probe, references};
use crate::finding::{Diagnosis, Finding};
use crate::nearest::nearest;
use crate::object::{counted, data_keys, duration_text, last_seen, time};
use crate::remedy::Remedy;
use jiff::SignedDuration;
use rkube_api::extensions::kept::Rest;
use rkube_api::object::{condition, is_finished, list, name, text};
use rkube_wire::diagnostics::{STOPPED_BY_NODE_REASON, is_runtime_unanswered};
use serde_json::{Value, json};

/// How long an init container may run before it is suspected of waiting in vain.
const INIT_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);
/// How long a kubelet may fail to set up a pod. A first attempt often fails for a transient reason.
const SETUP_TIMEOUT: SignedDuration = SignedDuration::from_secs(10);
/// How long after its event a node has stopped a container.
const NODE_STOP_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);

/// Examines the containers of a pod that has a node.
pub fn diagnose_all(case: &Case, diagnosis: &mut Diagnosis) {
    let containers = Vec::from_iter(Container::all(case.pod));
    let is_blocked = |c: &Container| c.waiting_reason() == "CreateContainerConfigError";
    let is_unprepared = containers.iter().all(|c| c.is_being_created());
    if is_unprepared || containers.iter().any(is_blocked) {
        let mount = case.event(&["FailedMount"]).map(|event| text(&event["message"]));
        let messages = Vec::from_iter(containers.iter().map(|c| c.waiting_message()).chain(mount));
        diagnosis.findings.extend(references::missing(case, &messages));
    }
    if is_unprepared {
        if diagnosis.findings.is_empty() {
            diagnosis.findings.extend(setup_failure(case));
        }
        if let Some(pull) = case.event(&["Pulling", "Pulled"]).filter(|e| e["reason"] == "Pulling")
        {
            diagnosis.in_progress = true;
            diagnosis.details.push(text(&pull["message"]).into());
        }
        if let Some(wait) = case.event(&["WaitingForPredecessor"])
            && diagnosis.findings.is_empty()
        {
            diagnosis.in_progress = true;
            diagnosis.details.push(text(&wait["message"]).into());
        }
        return;
    }
    for container in containers {
        let found = diagnose(case, container, diagnosis);
        let named = |f: Finding| if f.part.is_empty() { f.part(container.name()) } else { f };
        diagnosis.findings.extend(found.map(named));
    }
}

/// Explains a kept container that its node has stopped in place of an eviction.
fn stopped_by_node(case: &Case, container: Container) -> Option<Finding> {
    let (message, remedy) = if container.waiting_reason() == STOPPED_BY_NODE_REASON {
        let remedy = "free the resource; the container starts again when the shortage ends, or when you restart it";
        (container.waiting_message(), remedy)
    } else {
        let event = case.event(&[STOPPED_BY_NODE_REASON])?;
        let finished = time(&container.state("terminated")["finishedAt"])?;
        if finished.duration_since(last_seen(event)?).abs() > NODE_STOP_TIMEOUT {
            return None;
        }
        (text(&event["message"]), "free the resource, and start the container again")
    };
    let node = text(&case.pod["spec"]["nodeName"]);
    let cause = format!("node {node} stopped {container} for a shortage, and keeps its files");
    let finding = Finding::error("StoppedByNode", &case.workload, cause).evidence(message.trim());
    Some(finding.remedy(Remedy::new(remedy)))
}

fn diagnose<'a>(
    case: &Case<'_, 'a>,
    container: Container<'a>,
    diagnosis: &mut Diagnosis,
) -> Option<Finding> {
    let policy = [&container.spec["restartPolicy"], &case.pod["spec"]["restartPolicy"]];
    let policy = policy.into_iter().find_map(Value::as_str).unwrap_or("Always");
    let may_finish = container.is_init || policy != "Always";
    if Rest::of_container(case.pod, container.name()) == Some(Rest::Stopped) {
        return None;
    }
    if let Some(finding) = stopped_by_node(case, container) {
        return Some(finding);
    }
    // A sidecar is stopped when its pod finishes.
    if container.has_succeeded() && may_finish || is_finished(case.pod) && !may_finish {
        return None;
    }
    match container.waiting_reason() {
        "ErrImagePull" | "ImagePullBackOff" | "InvalidImageName" | "ErrImageNeverPull"
        | "ImageInspectError" => {
            return Some(image::diagnose(case, container));
        }
        "CreateContainerConfigError" | "CreateContainerError" | "RunContainerError" => {
            return start_failure(case, container, container.waiting_message());
        }
        _ => {}
    }
    if let Some(finding) = crash::diagnose(case, container) {
        return Some(finding);
    }
    if container.restarts() > 0 && !container.last_exit().is_null() {
        diagnosis.in_progress |= !crash::is_serving(case, container);
        let exit = container.last_exit();
        let restarts = counted(container.restarts(), "time");
        let age = duration_text(case.cluster.age(&exit["finishedAt"]));
        let code = &exit["exitCode"];
        diagnosis.details.push(format!(
            "{container} restarted {restarts}, last {age} ago after exit code {code}"
        ));
    }
    if !container.is_running() {
        return None;
    }
    if container.is_ready() && !container.is_init {
        return probe::inoperative(case, container);
    }
    if !container.is_init {
        return probe::unready(case, container, diagnosis);
    }
    let running = case.cluster.age(&container.state("running")["startedAt"]);
    let state = format!("{container} has been running for {}", duration_text(running));
    if running < INIT_TIMEOUT {
        diagnosis.in_progress = true;
        diagnosis.details.push(state);
        return None;
    }
    let follow = Remedy::new("provide what the init container waits for; follow its log").run(
        case.namespace(),
        "logs -f {} -c {}",
        &[name(case.pod), container.name()],
    );
    let cause = format!("{state}, and the other containers wait for it");
    let finding = Finding::warning("InitContainerWaits", &case.workload, cause);
    Some(finding.log(container.excerpt(case, container.log(case))).remedy(follow))
}

/// Whether a message is about an object or key that [`references::missing`] checks. If that rule finds nothing, the
/// object has been created since.
fn is_about_reference(message: &str) -> bool {
    pattern!(r#"(?i)(configmap|secret)s? "[^"]*" not found|couldn't find key|non-existent \w+ key"#)
        .is_match(message)
}

/// Explains why the volumes, devices or network of a pod cannot be set up.
fn setup_failure(case: &Case) -> Option<Finding> {
    let is_progress = |e: &Value| matches!(text(&e["reason"]), "Pulling" | "Pulled" | "Created");
    let event = case
        .events
        .iter()
        .find(|e| e["type"] == "Warning" && e["reason"] != "FailedScheduling" || is_progress(e))?;
    let message = text(&event["message"]);
    let workload = &case.workload;
    if let Some(finding) = rejected_field(case, message) {
        return Some(finding);
    }
    let scheduled = &condition(case.pod, "PodScheduled")["lastTransitionTime"];
    let is_young = !scheduled.is_null() && case.cluster.age(scheduled) < SETUP_TIMEOUT;
    let is_unsupported = message.ends_with("is not supported");
    let is_lasting = is_unsupported || message.contains("hostPath");
    if is_progress(event) || is_about_reference(message) || is_young && !is_lasting {
        return None;
    }
    let node = text(&case.pod["spec"]["nodeName"]);
    let check_node =
        Remedy::new("check the node, and its agent's log").run("", "why node/{}", &[node]);
    if !matches!(text(&event["reason"]), "FailedMount" | "FailedAttachVolume" | "FailedMapVolume") {
        let cause = format!("node {node} cannot set up the pod ({})", text(&event["reason"]));
        return Some(
            Finding::error("PodSetupFailed", workload, cause).evidence(message).remedy(check_node),
        );
    }
    let mut volumes = list(&case.pod["spec"]["volumes"]).iter();
    let volume = volumes
        .find(|v| message.contains(&format!("volume {}", v["name"])))
        .unwrap_or(&Value::Null);
    let name = text(&volume["name"]);
    let host_path = &volume["hostPath"];
    let what = if name.is_empty() { "a volume".into() } else { format!("volume {name}") };
    let cause = format!("{what} cannot be mounted on node {node}");
    let finding = Finding::error("MountFailed", workload, cause).part(name).evidence(message);
    let lacks_data = message.contains("is not on this node") && !message.contains(", but on ");
    if lacks_data && let Some(claim) = volume["persistentVolumeClaim"]["claimName"].as_str() {
        return Some(lost_data(case, claim, finding));
    }
    let remedy = match text(&host_path["type"]) {
        kind @ ("Directory" | "File") => {
            let path = text(&host_path["path"]);
            let patch = json!({"volumes": [{"name": name, "hostPath": {"type": format!("{kind}OrCreate")}}]});
            workload
                .patch_spec(format!("correct the path {path}, or let the node create it"), patch)
        }
        _ if is_unsupported => workload.edit("remove what the message names from the volume"),
        _ if message.contains("Multi-Attach") => Remedy::new(
            "stop the pod that uses the volume on the other node; give a Deployment the strategy Recreate",
        ),
        _ if message.contains("is not installed") => {
            Remedy::new("install the package that the message names on each node")
        }
        _ => workload.edit("correct the volume, or repair the storage behind it"),
    };
    Some(finding.remedy(remedy))
}

/// Adds the remedies for a claim whose node does not have its data.
fn lost_data(case: &Case, claim: &str, finding: Finding) -> Finding {
    let within = case.namespace();
    let restore = Remedy::new(
        "if the data is permanently gone, restore its newest backup; later changes are lost",
    )
    .run(within, "volume restore --lost {}", &[claim]);
    let give_up =
        Remedy::new("if it has no backup, give the data up: delete the claim, and create it again")
            .run(within, "delete persistentvolumeclaim/{} --wait=false", &[claim])
            .run(within, "delete pod {}", &[rkube_api::object::name(case.pod)]);
    finding
        .remedy(Remedy::new("mount the disk that has the node's volumes"))
        .remedy(restore)
        .remedy(give_up)
}

/// Explains the message with which a node rejects a field of the pod's spec.
fn rejected_field(case: &Case, message: &str) -> Option<Finding> {
    let parts = pattern!(r"(spec\.\S+) cannot be applied: (.*)").captures(message)?;
    let field = &parts[1];
    let why = &parts[2];
    let workload = &case.workload;
    let cause = format!("node {} cannot apply {field}", text(&case.pod["spec"]["nodeName"]));
    let finding = Finding::error("PodRejected", workload, cause).evidence(why);
    if field != "spec.hostUsers" {
        return Some(finding.remedy(workload.edit("change the field or the node")));
    }
    let columns = "custom-columns=NAME:.metadata.name,HANDLERS:.status.runtimeHandlers[*].name,\
        USER-NAMESPACES:.status.runtimeHandlers[*].features.userNamespaces";
    let action = "correct what the message names, or select a node with user namespaces";
    Some(finding.remedy(Remedy::new(action).run("", "get nodes -o {}", &[columns])))
}

/// Explains an error with which the kubelet or the runtime failed to start a container.
pub fn start_failure(case: &Case, container: Container, message: &str) -> Option<Finding> {
    let workload = &case.workload;
    let name = container.name();
    if is_about_reference(message) {
        return None;
    }
    if let Some(finding) = rejected_field(case, message) {
        return Some(finding);
    }
    // runc's form, then crun's. crun 1.8 does not name a file that it cannot execute.
    let executable = (pattern!(r#"exec:? \\?"([^"\\]+)\\?": (.*)"#).captures(message))
        .or_else(|| pattern!("(?:executable file|the path) `([^`]+)` (.*)").captures(message));
    let (program, error) = match &executable {
        Some(found) => (&found[1], &found[2]),
        None if message.contains("open executable: ") => {
            (text(&container.spec["command"][0]), message)
        }
        None => ("", ""),
    };
    let is_denied = pattern!("(?i)permission denied|is a directory|not permitted").is_match(error);
    let finding = if message.contains("runAsNonRoot") || message.contains("non-root policy") {
        let cause =
            format!("{container} must run as non-root, but its user is root or is not numeric");
        let action = format!(
            "run it as user {UNPRIVILEGED_USER}, or as the numeric user that the image expects"
        );
        let patch = json!({"securityContext": {"runAsUser": UNPRIVILEGED_USER}});
        Finding::error("RunsAsRoot", workload, cause)
            .remedy(workload.patch_container(action, name, patch))
    } else if message.contains("exec format error") {
        crash::wrong_format(case, container)
    } else if is_denied && !program.is_empty() {
        not_executable(case, container, program)
    } else if !program.is_empty() {
        not_found(case, container, program)
    } else if message.contains("no command specified") {
        let cause = format!("{container} has no command, and neither has its image");
        Finding::error("CommandNotFound", workload, cause)
            .remedy(workload.edit("set the container's command"))
    } else if pattern!("subPath|error mounting|mount `").is_match(message) {
        bad_mount(case, container, message)
    } else if is_runtime_unanswered(message) {
        let node = text(&case.pod["spec"]["nodeName"]);
        let cause = format!(
            "the container runtime of node {node} did not respond to the start of {container}"
        );
        let check = Remedy::new("wait for the next attempt, or check the node");
        Finding::error("ContainerNotStarted", workload, cause).remedy(check.run(
            "",
            "why node/{}",
            &[node],
        ))
    } else {
        Finding::error(
            "ContainerNotStarted",
            workload,
            format!("the node cannot start {container}"),
        )
        .remedy(workload.edit("correct what the message names"))
    };
    // The runtime's own prefixes say nothing.
    Some(finding.evidence(message.rsplit("container process: ").next().unwrap_or(message)))
}

fn not_found(case: &Case, container: Container, program: &str) -> Finding {
    let workload = &case.workload;
    let image = text(&container.spec["image"]);
    if let Some(volume) = mounted_volume(case.pod, container, program)
        && !program.contains(' ')
    {
        let cause = format!(
            "the command {program:?} of {container} does not exist in volume {}, which hides the image's files there",
            text(&volume["name"])
        );
        let action = "mount the volume elsewhere, or mount single files with subPath, or correct the command";
        let finding = Finding::error("CommandNotFound", workload, cause);
        return finding.quoting(format!("{program:?}")).remedy(workload.edit(action));
    }
    let remedy = match list(&container.spec["command"]) {
        [only] if program.contains(' ') => {
            let action =
                "run the command line in a shell, because `command` is not split at spaces";
            workload.patch_container(
                action,
                container.name(),
                json!({"command": ["sh", "-c", only]}),
            )
        }
        [_, rest @ ..] if program.ends_with("bash") => {
            let command = [&[json!("sh")], rest].concat();
            workload.patch_container(
                "use sh, or an image with bash",
                container.name(),
                json!({"command": command}),
            )
        }
        _ => workload.edit("correct the command, or use an image that has it"),
    };
    let cause = format!("the command {program:?} of {container} does not exist in image {image}");
    let finding = Finding::error("CommandNotFound", workload, cause);
    finding.quoting(format!("{program:?}")).remedy(remedy)
}

pub fn not_executable(case: &Case, container: Container, program: &str) -> Finding {
    let workload = &case.workload;
    let remedy = mounted_volume(case.pod, container, program).and_then(|volume| {
        let source =
            ["configMap", "secret", "projected"].into_iter().find(|s| !volume[s].is_null())?;
        let patch = json!({"volumes": [{"name": volume["name"], source: {"defaultMode": 0o755}}]});
        Some(workload.patch_spec("mount the volume's files with mode 0755", patch))
    });
    let remedy = remedy.unwrap_or_else(|| {
        workload.edit("correct the command, or make the file executable in the image")
    });
    let cause = format!("the command {program:?} of {container} is not executable");
    let finding = Finding::error("CommandNotExecutable", workload, cause);
    finding.quoting(format!("{program:?}")).remedy(remedy)
}

/// The volume that provides a path in a container.
pub fn mounted_volume<'a>(pod: &'a Value, container: Container, path: &str) -> Option<&'a Value> {
    let covers = |mount: &&Value| {
        let rest = path.strip_prefix(text(&mount["mountPath"]).trim_end_matches('/'));
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let mounts = list(&container.spec["volumeMounts"]).iter().filter(covers);
    let mount = mounts.max_by_key(|mount| text(&mount["mountPath"]).len())?;
    list(&pod["spec"]["volumes"]).iter().find(|volume| volume["name"] == mount["name"])
}

fn bad_mount(case: &Case, container: Container, message: &str) -> Finding {
    let workload = &case.workload;
    let is_on_file = message.to_lowercase().contains("not a directory");
    let as_directory = || is_on_file.then(|| missing_sub_path(case, container))?;
    if let Some(finding) = unknown_sub_path(case, container).or_else(as_directory) {
        return finding;
    }
    let action = if is_on_file {
        "mount a single file with subPath, and a directory without it"
    } else {
        "correct the container's volumeMounts"
    };
    let cause = format!("a volume cannot be mounted in {container}");
    Finding::error("MountFailed", workload, cause).remedy(workload.edit(action))
}

/// The ConfigMap or Secret that is mounted at a path, and the files of its volume.
fn files_at<'a>(
    case: &Case<'_, 'a>,
    container: Container,
    path: &str,
) -> Option<(&'a Value, Vec<&'a str>)> {
    let volume = mounted_volume(case.pod, container, path)?;
    let (kind, source, field) = match &volume["configMap"] {
        Value::Null => (rkube_api::kinds::SECRET, &volume["secret"], "secretName"),
        source => (rkube_api::kinds::CONFIG_MAP, source, "name"),
    };
    let object = case.cluster.get(kind, case.namespace(), source[field].as_str()?).found()?;
    let files = match list(&source["items"]) {
        [] => data_keys(object),
        items => items.iter().map(|item| text(&item["path"])).collect(),
    };
    Some((object, files))
}

/// Finds a ConfigMap or Secret that is mounted as a directory at the path that one of its files should have.
pub fn missing_sub_path(case: &Case, container: Container) -> Option<Finding> {
    let mut whole =
        list(&container.spec["volumeMounts"]).iter().filter(|mount| mount["subPath"].is_null());
    whole.find_map(|mount| {
        let path = text(&mount["mountPath"]);
        let (object, files) = files_at(case, container, path)?;
        let file = path.rsplit('/').next()?;
        let source = crate::object::shown(object);
        let cause =
            format!("{container} mounts all of {source} at {path}, which is therefore a directory");
        let patch = json!({"volumeMounts": [{"mountPath": path, "subPath": file}]});
        let remedy =
            case.workload.patch_container(format!("mount only {file}"), container.name(), patch);
        files
            .contains(&file)
            .then(|| Finding::error("MountFailed", &case.workload, cause).remedy(remedy))
    })
}

/// Finds a `subPath` that names no key of its ConfigMap or Secret. The kubelet mounts an empty directory for it.
pub fn unknown_sub_path(case: &Case, container: Container) -> Option<Finding> {
    list(&container.spec["volumeMounts"]).iter().find_map(|mount| {
        let wanted = mount["subPath"].as_str()?;
        let path = text(&mount["mountPath"]);
        let (object, files) = files_at(case, container, path)?;
        if wanted.is_empty()
            || files.iter().any(|file| std::path::Path::new(file).starts_with(wanted))
        {
            return None;
        }
        let similar = nearest(wanted, files.iter().copied());
        let remedy = match similar {
            Some(file) => {
                let patch = json!({"volumeMounts": [{"mountPath": path, "subPath": file}]});
                case.workload.patch_container(format!("mount {file}"), container.name(), patch)
            }
            None => case.workload.edit("set subPath to one of the files"),
        };
        let source = crate::object::shown(object);
        let hint = references::suggestion(similar);
        let cause =
            format!("{container} mounts subPath {wanted}, which {source} does not have{hint}");
        let finding = Finding::error("SubPathNotFound", &case.workload, cause);
        Some(
            finding.evidence(format!("its files: {}", crate::object::joined(files))).remedy(remedy),
        )
    })
}
