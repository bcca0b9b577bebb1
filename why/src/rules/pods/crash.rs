//! Explains why a container terminated: its memory, a probe, a hook, or its exit code and log.

use super::case::{Case, Container};
use super::container::{self, mounted_volume};
use super::logs::pattern;
use super::probe;
use crate::finding::Finding;
use crate::object::{amount, counted, duration_text, last_seen, plain, time};
use crate::remedy::{Remedy, Workload};
use crate::rules::capacity::shared_volume;
use jiff::SignedDuration;
use rkube_api::kinds;
use rkube_api::object::{list, name, number, text};
use rkube_api::quantity::Quantity;
use rkube_wire::diagnostics::{OomCause, OomKill};
use serde_json::{Value, json};

/// How long an OOM kill is reported after the container has restarted.
const OOM_REPORT_DURATION: SignedDuration = SignedDuration::from_hours(1);
/// A container that ran longer did not terminate as part of a loop.
const MAX_LOOP_RUN: SignedDuration = SignedDuration::from_hours(6);
/// From this number of restarts, a container must run for [`LONG_PROBATION`] in order to count as recovered.
const MANY_RESTARTS: i64 = 4;
const SHORT_PROBATION: SignedDuration = SignedDuration::from_secs(10);
const LONG_PROBATION: SignedDuration = SignedDuration::from_mins(2);
/// The number of lines at the end of a log in which a known error is taken for the cause.
const DECISIVE_LINES: usize = 6;
const MIN_MEMORY_LIMIT_BYTES: i64 = 64 << 20;
/// Directories that hold no files of an image, so that an empty volume can replace them.
const SCRATCH_DIRECTORIES: [&str; 7] =
    ["/tmp", "/run", "/var/run", "/var/tmp", "/var/cache", "/var/log", "/data"];

/// Explains a container's last termination, unless the container has recovered from it.
pub fn diagnose<'a>(case: &Case<'_, 'a>, container: Container<'a>) -> Option<Finding> {
    let exit = container.last_exit();
    let running = &container.state("running")["startedAt"];
    let uptime = case.cluster.age(running);
    let probation =
        if container.restarts() < MANY_RESTARTS { SHORT_PROBATION } else { LONG_PROBATION };
    let is_recent = !container.is_running()
        || run_time(exit) < MAX_LOOP_RUN && uptime < probation.max(run_time(exit) * 2);
    // Events are rate-limited, so in a loop the newest one may be of an earlier run. It then counts only if the exit
    // code is that of a container that was told to stop.
    let is_looping = !exit.is_null() && is_recent;
    let was_stopped = is_looping && matches!(number(&exit["exitCode"]), 0 | 137 | 143);
    let start = time(if is_looping { &exit["startedAt"] } else { running });
    let current = |reason, part| {
        container.event(case, reason, part).filter(|e| was_stopped || last_seen(e) >= start)
    };
    let finding = if exit["reason"] == "OOMKilled" && uptime < OOM_REPORT_DURATION {
        out_of_memory(case, container)
    } else if let Some(event) = current("FailedPostStartHook", "") {
        Finding::error(
            "HookFailed",
            &case.workload,
            format!("the postStart hook of {container} fails, so the node stops the container"),
        )
        .evidence(text(&event["message"]))
        .evidence(format!("hook: {}", container.spec["lifecycle"]["postStart"]))
        .remedy(case.workload.patch_container(
            "correct the hook, or remove it",
            container.name(),
            json!({"lifecycle": {"postStart": null}}),
        ))
    } else if let Some(event) = current("Killing", " probe, will be restarted") {
        probe::killed(case, container, text(&event["message"]).contains("startup probe"))
    } else if exit.is_null() || !is_recent || container.is_running() && container.restarts() < 2 {
        return None;
    } else if matches!(text(&exit["reason"]), "StartError" | "ContainerCannotRun") {
        return container::start_failure(case, container, text(&exit["message"]));
    } else if exit["reason"] == "Unknown" && exit["exitCode"] == 255 {
        // That is how containerd records a container that it no longer finds when it starts.
        if container.is_running() {
            return None;
        }
        let node = text(&case.pod["spec"]["nodeName"]);
        let cause = format!("{container} ended when node {node} was shut down or restarted");
        let again = Remedy::new("start it again");
        let again = if case.workload.is_compose() {
            case.workload.start_service(again, "compose up -d")
        } else {
            case.workload.restart(again)
        };
        Finding::error("EndedByShutdown", &case.workload, cause).remedy(again)
    } else if let Some(is_startup) = probe::likely_killer(container) {
        probe::killed(case, container, is_startup)
    } else {
        exited(case, container)
    };
    let restarts = (container.restarts() > 0).then(|| {
        let age = duration_text(case.cluster.age(&exit["finishedAt"]));
        format!(
            "restarted {}; the last run ended {age} ago, after {}",
            counted(container.restarts(), "time"),
            duration_text(run_time(exit))
        )
    });
    Some(finding.all_evidence(restarts).warning_if(is_serving(case, container)))
}

/// Whether a container is ready, and not just between two crashes.
pub fn is_serving(case: &Case, container: Container) -> bool {
    let uptime = case.cluster.age(&container.state("running")["startedAt"]);
    container.is_ready() && uptime.max(run_time(container.last_exit())) >= SHORT_PROBATION
}

/// How long a terminated container ran.
pub fn run_time(exit: &Value) -> SignedDuration {
    let times =
        time(&exit["startedAt"]).filter(|t| t.as_second() > 0).zip(time(&exit["finishedAt"]));
    times.map_or(SignedDuration::ZERO, |(start, end)| end.duration_since(start))
}

/// A multiple of a quantity of bytes.
pub fn scaled(quantity: &Value, factor: i64) -> String {
    mebibytes(bytes(quantity).saturating_mul(factor))
}

fn bytes(quantity: &Value) -> i64 {
    Quantity::from_value(quantity).map_or(0, |quantity| quantity.value())
}

fn mebibytes(bytes: i64) -> String {
    match bytes.unsigned_abs().div_ceil(1 << 20) {
        count if count % 1024 == 0 => format!("{}Gi", count / 1024),
        count => format!("{count}Mi"),
    }
}

fn out_of_memory<'a>(case: &Case<'_, 'a>, container: Container<'a>) -> Finding {
    let workload = &case.workload;
    let own = container.limit("memory");
    let report = case.cluster.pod_diagnostics(case.pod);
    let kill: OomKill =
        report.and_then(|mut r| r.oom_kills.remove(container.name())).unwrap_or_default();
    let shared = &case.pod["spec"]["resources"]["limits"]["memory"];
    let is_shared = !shared.is_null() && (own.is_null() || kill.cause == OomCause::PodLimit);
    let limit = if is_shared { shared } else { own };
    let peak = kill.peak_bytes.and_then(|peak| i64::try_from(peak).ok());
    let usage = peak.map(|peak| {
        let whose = if kill.peak_is_of_pod { "the pod's" } else { "its" };
        format!("{whose} memory usage peaked at {}", amount("memory", peak.saturating_mul(1000)))
    });
    let (cause, remedy) = if limit.is_null() || kill.cause == OomCause::Node {
        let cause = format!(
            "{container} was OOMKilled because node {} ran out of memory",
            text(&case.pod["spec"]["nodeName"])
        );
        let request = peak.map_or_else(|| "AMOUNT".into(), |peak| mebibytes(peak.max(1)));
        let patch = json!({"resources": {"requests": {"memory": request}}});
        (
            cause,
            workload.patch_container("request as much memory as it uses", container.name(), patch),
        )
    } else {
        let raised = mebibytes(bytes(limit).saturating_mul(2).max(MIN_MEMORY_LIMIT_BYTES));
        let action =
            format!("raise the limit to {raised}, or further if the application needs more");
        let patch = json!({"resources": {"limits": {"memory": raised}}});
        let (whose, remedy) = if is_shared {
            ("the pod's", workload.patch_spec(action, patch))
        } else {
            ("its", workload.patch_container(action, container.name(), patch))
        };
        (format!("{container} was OOMKilled at {whose} memory limit of {}", plain(limit)), remedy)
    };
    Finding::error("OutOfMemory", workload, cause)
        .all_evidence(usage)
        .log(container.excerpt(case, container.exit_log(case)))
        .remedy(remedy)
}

/// Explains a termination by its exit code and the end of the log.
fn exited<'a>(case: &Case<'_, 'a>, container: Container<'a>) -> Finding {
    let workload = &case.workload;
    let exit = container.last_exit();
    let code = number(&exit["exitCode"]);
    let log = container.exit_log(case);
    let mut last_lines = log.unwrap_or_default().lines().rev().take(DECISIVE_LINES);
    let recognize = |line| Some(known_error(case, container, line, code)?.quoting(path_in(line)));
    let known = || last_lines.find_map(recognize);
    let known =
        (code != 0).then(known).flatten().or_else(|| container::unknown_sub_path(case, container));
    let finding = known.unwrap_or_else(|| {
        let logs =
            if container.is_running() { "logs {} -c {} --previous" } else { "logs {} -c {}" };
        let read =
            Remedy::new("correct the error that the application reports; read its whole log");
        let read = match workload.compose_service(Some(container.name())) {
            Some(name) if workload.is_docker() => {
                read.run(case.namespace(), "docker logs {}", &[&name])
            }
            Some(service) => read.run(case.namespace(), "compose logs {}", &[&service]),
            None => read.run(case.namespace(), logs, &[name(case.pod), container.name()]),
        };
        let code_text = format!("exit code {code}{}", meaning(code));
        if code == 0 {
            let cause =
                format!("{container} exits with code 0, and restartPolicy Always restarts it");
            let other = if workload.is_compose() { "remove `restart`" } else { "use a Job" };
            let action = format!(
                "keep the command running in the foreground, or {other} for a task that ends"
            );
            Finding::error("ContainerExits", workload, cause).remedy(workload.edit(action))
        } else if is_serving(case, container) {
            let cause = format!("{container} is ready now, but keeps terminating with {code_text}");
            Finding::warning("FrequentRestarts", workload, cause).remedy(read)
        } else {
            Finding::error(
                "ContainerCrashed",
                workload,
                format!("{container} fails with {code_text}"),
            )
            .remedy(read)
        }
    });
    let excerpt = container.excerpt(case, log);
    let absent = (excerpt.is_none() && case.cluster.is_live())
        .then(|| "its log is empty or unavailable".into());
    let message = text(&exit["message"]).trim();
    let message = (!message.is_empty()).then(|| format!("termination message: {message}"));
    finding.all_evidence(message.or(absent)).log(excerpt)
}

fn meaning(code: i64) -> &'static str {
    match code {
        126 => " (a command is not executable)",
        127 => " (a command was not found)",
        132 => " (SIGILL: the CPU lacks an instruction)",
        134 => " (SIGABRT: the program aborted)",
        135 => " (SIGBUS: often a full /dev/shm)",
        137 => " (SIGKILL)",
        139 => " (SIGSEGV: segmentation fault)",
        143 => " (SIGTERM)",
        159 => " (SIGSYS: seccomp denied a system call)",
        _ => "",
    }
}

/// The last absolute path in a line of a log, or `""`.
fn path_in(line: &str) -> &str {
    let found = pattern!(r#"(?:^|[ '"(‘`])(/[\w.@+/-]+)"#).captures_iter(line).last();
    found.and_then(|found| found.get(1)).map_or("", |path| path.as_str())
}

/// Recognizes an error of the operating system in a line of a log.
fn known_error<'a>(
    case: &Case<'_, 'a>,
    container: Container<'a>,
    line: &str,
    code: i64,
) -> Option<Finding> {
    let workload = &case.workload;
    let lower = line.to_lowercase();
    let path = path_in(line);
    if lower.contains("exec format error") {
        Some(wrong_format(case, container))
    } else if lower.contains("read-only file system") {
        Some(read_only(case, container, path))
    } else if lower.contains("permission denied") && code == 126 {
        Some(container::not_executable(case, container, path))
    } else if lower.contains("permission denied") && (!path.is_empty() || lower.contains("bind")) {
        Some(denied(case, container, path, lower.contains("bind")))
    } else if pattern!("(chown|chmod|changing (ownership|permissions)).*operation not permitted")
        .is_match(&lower)
    {
        Some(not_owner(case, container, path))
    } else if lower.contains("is a directory") || lower.contains("eisdir") {
        container::missing_sub_path(case, container)
    } else if lower.contains("refused")
        && pattern!(r"\b127\.0\.0\.1\b|\blocalhost\b|\[::1]").is_match(&lower)
    {
        connects_to_itself(case, container)
    } else if lower.starts_with("exec /") && lower.ends_with("no such file or directory")
        || lower.contains("exec container process (missing dynamic library?)")
    {
        let cause = format!(
            "the interpreter or dynamic loader of {path} does not exist in the image of {container}"
        );
        let action = "correct the script's first line and its CRLF line endings, or build the program for the image's libc";
        Some(Finding::error("CommandNotFound", workload, cause).remedy(Remedy::new(action)))
    } else if code == 127 {
        let command = &pattern!(r"([^\s:]+): (?:command )?not found").captures(line)?[1];
        let cause = format!(
            "{container} fails with exit code 127, because the command {command:?} does not exist in its image"
        );
        Some(
            Finding::error("CommandNotFound", workload, cause)
                .quoting(format!("{command:?}"))
                .remedy(workload.edit("correct the command, or use an image that has it")),
        )
    } else if lower.contains("no space left on device") || lower.contains("disk quota exceeded") {
        volume_full(case, container, path).or_else(|| scratch_full(case, container, path))
    } else if pattern!(r"\block(ed|file)?\b|postmaster\.pid").is_match(&lower) {
        shared_volume(
            workload,
            &format!("{container} fails with exit code {code}, and reports a lock"),
        )
    } else if let Some(address) = pattern!(r"tcp://\[?([0-9a-f.:]+?)\]?:[0-9]+\b").captures(line) {
        service_link(case, container, &address[1])
    } else if lower.contains("address already in use") || lower.contains("address in use") {
        let cause = format!("{container} cannot listen, because its port is already in use");
        let action = "use another port: the containers of a pod share their ports, and with hostNetwork those of the node";
        Some(Finding::error("AddressInUse", workload, cause).remedy(workload.edit(action)))
    } else {
        None
    }
}

/// Reports the claim that has the path, or the container's only claim if the log names no path.
fn volume_full(case: &Case, container: Container, path: &str) -> Option<Finding> {
    let claim_at = |path| {
        mounted_volume(case.pod, container, path)?["persistentVolumeClaim"]["claimName"].as_str()
    };
    let mounts =
        list(&container.spec["volumeMounts"]).iter().map(|mount| text(&mount["mountPath"]));
    let wanted = match Vec::from_iter(mounts.filter_map(claim_at))[..] {
        [only] if path.is_empty() => only,
        _ => claim_at(path)?,
    };
    let claim = case.cluster.get(kinds::CLAIM, case.namespace(), wanted).found()?;
    let size = &claim["status"]["capacity"]["storage"];
    let (state, remedy) =
        if claim["spec"]["storageClassName"] == rkube_api::extensions::docker::DIRECTORY_CLASS {
            ("the disk of its node is full".into(), Remedy::new("free space on that node"))
        } else {
            (format!("the volume is full at {}", plain(size)), expand(claim))
        };
    let cause = format!("{container} of {} fails, because {state}", case.workload.reference);
    Some(Finding::error("VolumeFull", claim, cause).remedy(remedy))
}

/// The remedy that doubles a claim's size.
pub fn expand(claim: &Value) -> Remedy {
    let size = scaled(&claim["status"]["capacity"]["storage"], 2);
    let action =
        format!("expand it to {size} or more; if it does not grow, run `why` for the claim again");
    Remedy::new(action)
        .patch(claim, &json!({"spec": {"resources": {"requests": {"storage": size}}}}))
}

/// Reports a full `emptyDir` volume or `/dev/shm`.
fn scratch_full(case: &Case, container: Container, path: &str) -> Option<Finding> {
    let workload = &case.workload;
    let (state, remedy) = match mounted_volume(case.pod, container, path) {
        Some(volume) => {
            let limit = volume["emptyDir"].get("sizeLimit")?;
            (
                format!("volume {} is full at {}", text(&volume["name"]), plain(limit)),
                raise_size_limit(workload, volume),
            )
        }
        None if path.starts_with("/dev/shm/") => {
            let action = "mount 256Mi of memory there";
            let source = json!({"medium": "Memory", "sizeLimit": "256Mi"});
            (
                "/dev/shm is full at 64Mi".into(),
                workload.mount_empty_dir(action, container.name(), "shm", "/dev/shm", source),
            )
        }
        None => return None,
    };
    Some(
        Finding::error("VolumeFull", workload, format!("{container} fails, because {state}"))
            .remedy(remedy),
    )
}

/// The remedy for an `emptyDir` volume that has reached its `sizeLimit`.
pub fn raise_size_limit(workload: &Workload<'_>, volume: &Value) -> Remedy {
    let limit = scaled(&volume["emptyDir"]["sizeLimit"], 4);
    let patch = json!({"volumes": [{"name": volume["name"], "emptyDir": {"sizeLimit": limit}}]});
    workload.patch_spec(format!("write less, or raise the limit to {limit}"), patch)
}

/// Reports an application that expects another one at `localhost`, unless a further container could be that one.
fn connects_to_itself(case: &Case, container: Container) -> Option<Finding> {
    let is_alone = Container::all(case.pod).filter(|other| !other.is_init).count() == 1;
    let cause = format!(
        "{container} connects to localhost, which is its own pod, and nothing listens there"
    );
    let remedy = case.workload.edit("set the name of the server's Service as the host");
    (is_alone && case.pod["spec"]["hostNetwork"] != true)
        .then(|| Finding::error("ConnectsToLocalhost", &case.workload, cause).remedy(remedy))
}

/// Reports a failed `chown` or `chmod`. `fsGroup` does not help, because it leaves the owner as it is.
fn not_owner<'a>(case: &Case<'_, 'a>, container: Container<'a>, path: &str) -> Finding {
    let target = if path.is_empty() { "a file" } else { path };
    let cause = format!(
        "{container} runs as {}, who may not change the owner or mode of {target}",
        user_text(user(case, container))
    );
    let action = "let the application create a subdirectory for its data, or run it as root with the capabilities CHOWN and FOWNER";
    Finding::error("PermissionDenied", &case.workload, cause).remedy(case.workload.edit(action))
}

fn user<'a>(case: &Case<'_, 'a>, container: Container<'a>) -> Option<i64> {
    let set = container.security(case.pod, "runAsUser").as_i64();
    set.or(container.status["user"]["linux"]["uid"].as_i64())
}

fn user_text(user: Option<i64>) -> String {
    user.map_or_else(|| "the image's user".into(), |user| format!("user {user}"))
}

/// Reports an application that takes a variable such as `NOTES_PORT=tcp://IP:PORT` of a Service for its own setting.
fn service_link(case: &Case, container: Container, ip: &str) -> Option<Finding> {
    let services = case.cluster.list(kinds::SERVICE, case.namespace())?;
    let service = services.iter().find(|service| service["spec"]["clusterIP"] == ip)?;
    let variable = name(service).to_uppercase().replace('-', "_") + "_PORT";
    let cause = format!(
        "{container} fails on the variable {variable}, which is set to a URL because of service/{}",
        name(service)
    );
    let remedy = case
        .workload
        .patch_spec("omit the variables of Services", json!({"enableServiceLinks": false}));
    let finding = Finding::error("ServiceLinkConflict", &case.workload, cause).remedy(remedy);
    (case.pod["spec"]["enableServiceLinks"] != false).then_some(finding)
}

pub fn wrong_format(case: &Case, container: Container) -> Finding {
    let cluster = case.cluster;
    let image = text(&container.spec["image"]);
    let node = cluster
        .quietly(|| cluster.get(kinds::NODE, "", text(&case.pod["spec"]["nodeName"])))
        .found();
    let architecture = node.and_then(|node| node["status"]["nodeInfo"]["architecture"].as_str());
    let platform = architecture
        .map_or_else(|| "the node's architecture".into(), |name| format!("linux/{name}"));
    let cause = format!(
        "the command of {container} is built for another CPU architecture, or is a script without #!"
    );
    let action = format!("build {image} for {platform}, or start the script with #!/bin/sh");
    Finding::error("ExecFormatError", &case.workload, cause).remedy(Remedy::new(action))
}

fn read_only(case: &Case, container: Container, path: &str) -> Finding {
    let workload = &case.workload;
    let name = container.name();
    let target = if path.is_empty() { "a file" } else { path };
    let finding = |place: &str| {
        let cause = format!("{container} cannot write {target}, because {place} is read-only");
        Finding::error("ReadOnlyFileSystem", workload, cause)
    };
    if let Some(volume) = mounted_volume(case.pod, container, path) {
        let action = "write to another volume, or remove readOnly; ConfigMaps and Secrets are always read-only";
        return finding(&format!("volume {}", text(&volume["name"]))).remedy(workload.edit(action));
    }
    if container.spec["securityContext"]["readOnlyRootFilesystem"] != true {
        return finding("its file system").remedy(workload.edit("mount a writable volume there"));
    }
    let scratch =
        SCRATCH_DIRECTORIES.into_iter().find(|d| std::path::Path::new(path).starts_with(d));
    let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
    let mount = scratch.map(|root| {
        // Only the directory that is written is replaced, because the application may expect it to exist.
        let directory = if parent.len() > root.len() { parent } else { root };
        let volume = format!("scratch{}", root.replace('/', "-"));
        let action = format!("mount an emptyDir volume at {directory}");
        workload.mount_empty_dir(action, name, &volume, directory, json!({}))
    });
    let writable = json!({"securityContext": {"readOnlyRootFilesystem": false}});
    let remedy = mount.unwrap_or_else(|| {
        workload.patch_container(
            "mount a volume there, or allow writes to the root file system",
            name,
            writable,
        )
    });
    finding("its root file system").quoting(parent).remedy(remedy)
}

fn denied<'a>(case: &Case<'_, 'a>, container: Container<'a>, path: &str, is_bind: bool) -> Finding {
    let workload = &case.workload;
    let user = user(case, container);
    let who = user_text(user);
    let has_group = !case.pod["spec"]["securityContext"]["fsGroup"].is_null();
    let volume =
        mounted_volume(case.pod, container, path).filter(|v| !has_group && v["hostPath"].is_null());
    let (what, remedy) = match volume {
        _ if is_bind && path.is_empty() => {
            let sysctl = json!({"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"});
            let sysctls =
                [list(&workload.pod_spec()["securityContext"]["sysctls"]), &[sysctl]].concat();
            let patch = json!({"securityContext": {"sysctls": sysctls}});
            (
                "listen on a port below 1024".into(),
                workload.patch_spec("allow any user to use such ports", patch),
            )
        }
        Some(volume) => {
            let action = format!("give the pod's group access to volume {}", text(&volume["name"]));
            let patch = json!({"securityContext": {"fsGroup": user.unwrap_or(1000)}});
            (format!("access {path}"), workload.patch_spec(action, patch))
        }
        None => (
            format!("access {path}"),
            workload.edit("run as the user who owns that path, or mount a writable volume there"),
        ),
    };
    Finding::error(
        "PermissionDenied",
        workload,
        format!("{container} runs as {who}, who may not {what}"),
    )
    .remedy(remedy)
}
