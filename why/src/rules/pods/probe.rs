//! Explains a failing probe by comparing it with the addresses on which the container listens.

use super::case::{Case, Container};
use super::logs::pattern;
use super::{crash, sockets};
use crate::finding::{Diagnosis, Finding};
use crate::object::{duration_text, joined, last_seen, plain, time};
use crate::remedy::Remedy;
use rkube_api::extensions::compose::{HTTP_PROBE, OTHER_PROTOCOL};
use rkube_api::object::{list, number, text};
use rkube_api::text::capitalized;
use serde_json::{Value, json};
use std::cell::OnceCell;
use std::fmt;
use std::net::SocketAddr;

/// How long after the initial delay a failure that looks like a mistake is reported, in seconds.
const MISTAKE_DELAY_SECONDS: i64 = 5;
/// How long after the initial delay any other failure is still taken for a slow start, in seconds.
const MIN_START_SECONDS: i64 = 30;
const FIELDS: [&str; 3] = ["startupProbe", "readinessProbe", "livenessProbe"];
const NETWORK_HANDLERS: [&str; 3] = ["httpGet", "tcpSocket", "grpc"];
const CORRECT: &str =
    "correct what keeps the application from passing the probe, or the probe itself";

/// A probe of a container, and its last failure.
struct Probe<'c, 'a> {
    case: &'c Case<'c, 'a>,
    container: Container<'a>,
    field: &'static str,
    spec: &'a Value,
    /// Read on first use, so that a container that is only starting causes no request to its node.
    failure: OnceCell<String>,
}

/// Explains a running container that is not ready.
pub fn unready<'a>(
    case: &Case<'_, 'a>,
    container: Container<'a>,
    diagnosis: &mut Diagnosis,
) -> Option<Finding> {
    let is_starting =
        container.status["started"] != true && !container.spec["startupProbe"].is_null();
    let probe =
        Probe::new(case, container, if is_starting { "startupProbe" } else { "readinessProbe" });
    if probe.spec.is_null() {
        return None;
    }
    let running = case.cluster.age(&container.state("running")["startedAt"]);
    let probed = running.as_secs() - number(&probe.spec["initialDelaySeconds"]);
    let is_overdue = probed >= probe.window().max(MIN_START_SECONDS);
    // An application may open another port first, and a startup probe states how long that can take.
    let is_decidable =
        is_overdue || probed >= MISTAKE_DELAY_SECONDS && !(is_starting && probe.is_port_declared());
    let finding = is_decidable
        .then(|| probe.mistake())
        .flatten()
        .or_else(|| is_overdue.then(|| probe.failing()));
    if finding.is_none() {
        diagnosis.in_progress = true;
        diagnosis.details.push(format!(
            "{container} started {} ago, and its {probe} has not succeeded yet",
            duration_text(running)
        ));
    }
    finding.map(|finding| quoting_probes(finding, container))
}

/// Explains a container that the kubelet restarts because of its liveness or startup probe.
pub fn killed<'a>(case: &Case<'_, 'a>, container: Container<'a>, is_startup: bool) -> Finding {
    quoting_probes(explain_kill(case, container, is_startup), container)
}

fn explain_kill<'a>(case: &Case<'_, 'a>, container: Container<'a>, is_startup: bool) -> Finding {
    let probe =
        Probe::new(case, container, if is_startup { "startupProbe" } else { "livenessProbe" });
    let allowed = number(&probe.spec["initialDelaySeconds"]) + probe.window();
    if let Some(finding) = probe.mistake() {
        // An application may open another port long before the one that it declares.
        let may_be_slow = finding.code == "ProbeWrongPort" && probe.is_port_declared();
        return finding
            .evidence("the node restarts the container each time the probe gives up")
            .remedy(may_be_slow.then(|| probe.longer_start(allowed)));
    }
    let grace = case.pod["spec"]["terminationGracePeriodSeconds"].as_i64().unwrap_or(30);
    let ran = match container.last_exit() {
        Value::Null => case.cluster.age(&container.state("running")["startedAt"]),
        exit => crash::run_time(exit),
    };
    let never_succeeded =
        ran.as_secs() <= (allowed + probe.period()).saturating_add(grace) + MISTAKE_DELAY_SECONDS;
    let has_startup = !container.spec["startupProbe"].is_null();
    if !is_startup && (has_startup || !never_succeeded || probe.is_timeout()) {
        return probe
            .failing()
            .evidence("the node restarts the container each time the probe gives up");
    }
    let cause = format!(
        "the {probe} restarts {container}, which has not passed it within {allowed}s of its start"
    );
    Finding::error("ProbeKillsSlowStart", &case.workload, cause)
        .evidence(probe.failure())
        .all_evidence(probe.listeners_text())
        .log(container.excerpt(case, container.exit_log(case)))
        .remedy(probe.longer_start(allowed))
        .remedy(case.workload.edit(CORRECT))
}

/// Reports a liveness probe that the node cannot run. Such a probe counts as neither a success nor a failure.
pub fn inoperative<'a>(case: &Case<'_, 'a>, container: Container<'a>) -> Option<Finding> {
    let started = time(&container.state("running")["startedAt"]);
    container
        .event(case, "Unhealthy", "Liveness probe errored")
        .filter(|e| last_seen(e) >= started)?;
    let finding = Probe::new(case, container, "livenessProbe").mistake()?;
    Some(
        quoting_probes(finding, container)
            .evidence("the node cannot run the probe, so it never restarts the container")
            .warning_if(true),
    )
}

/// Infers a kill by a probe whose event is gone, from the signal and the time at which it came. Returns whether it was
/// the startup probe.
pub fn likely_killer(container: Container) -> Option<bool> {
    let exit = container.last_exit();
    let earliest_kill = |field: &str| {
        let probe = container.spec.get(field).filter(|probe| !probe.is_null())?;
        let retries = probe["failureThreshold"].as_i64().unwrap_or(3) - 1;
        let period = probe["periodSeconds"].as_i64().unwrap_or(10);
        Some(number(&probe["initialDelaySeconds"]) + retries.saturating_mul(period))
    };
    let is_late =
        |field| earliest_kill(field).is_some_and(|at| crash::run_time(exit).as_secs() >= at);
    let is_signaled = matches!(number(&exit["exitCode"]), 137 | 143) && container.restarts() > 0;
    let field =
        ["startupProbe", "livenessProbe"].into_iter().find(|field| is_signaled && is_late(field));
    field.map(|field| field == "startupProbe")
}

impl<'c, 'a> Probe<'c, 'a> {
    fn new(case: &'c Case<'c, 'a>, container: Container<'a>, field: &'static str) -> Self {
        Probe { case, container, field, spec: &container.spec[field], failure: OnceCell::new() }
    }

    fn kind(&self) -> &'static str {
        self.field.trim_end_matches("Probe")
    }

    /// The message of the last failure, or `""`. Events are rate-limited, so they are only the fallback.
    fn failure(&self) -> &str {
        let case = self.case;
        let container = self.container;
        let find = || {
            // The message starts with `Readiness probe`, for example.
            let start = format!("{} probe ", capitalized(self.kind()));
            let report = case.cluster.pod_diagnostics(case.pod);
            let failures = report.and_then(|mut r| r.probe_failures.remove(container.name()));
            let of_node = failures.into_iter().flatten().find(|text| text.starts_with(&start));
            let event = container.event(case, "Unhealthy", &start);
            of_node.unwrap_or_else(|| event.map_or("", |e| text(&e["message"])).into())
        };
        self.failure.get_or_init(find).trim()
    }

    fn period(&self) -> i64 {
        self.spec["periodSeconds"].as_i64().unwrap_or(10).max(1)
    }

    /// The seconds for which the probe may fail.
    fn window(&self) -> i64 {
        self.period().saturating_mul(self.spec["failureThreshold"].as_i64().unwrap_or(3))
    }

    fn is_timeout(&self) -> bool {
        pattern!("(?i)timed out|timeout|deadline exceeded").is_match(self.failure())
    }

    /// The port as the probe gives it: a number, a name, or null.
    fn port(&self) -> &'a Value {
        NETWORK_HANDLERS
            .iter()
            .map(|h| &self.spec[h]["port"])
            .find(|p| !p.is_null())
            .unwrap_or(&Value::Null)
    }

    fn port_number(&self) -> Option<u16> {
        let named = list(&self.container.spec["ports"])
            .iter()
            .find(|p| p["name"].is_string() && p["name"] == *self.port());
        named.map_or(self.port(), |port| &port["containerPort"]).as_u64()?.try_into().ok()
    }

    fn declared_ports(&self) -> Vec<u16> {
        let tcp = list(&self.container.spec["ports"]).iter().filter(|p| p["protocol"] != "UDP");
        tcp.filter_map(|port| port["containerPort"].as_u64()?.try_into().ok()).collect()
    }

    fn is_port_declared(&self) -> bool {
        self.port_number().is_some_and(|port| self.declared_ports().contains(&port))
    }

    /// The handler that connects to another host than the pod, and that host.
    fn host(&self) -> Option<(&'static str, &'a str)> {
        NETWORK_HANDLERS
            .into_iter()
            .find_map(|handler| Some((handler, self.spec[handler]["host"].as_str()?)))
    }

    fn listeners(&self) -> Option<Vec<SocketAddr>> {
        if self.host().is_some() || self.port().is_null() {
            return None;
        }
        let cluster = self.case.cluster;
        let pod = self.case.pod;
        let container = self.container;
        // A container that has just been restarted may not listen yet.
        let at_kill = || sockets::listeners_at_kill(cluster, pod, container.name());
        let at_kill = (self.field != "readinessProbe").then(at_kill).flatten();
        at_kill.or_else(|| container.is_running().then(|| sockets::listeners(cluster, pod))?)
    }

    fn listeners_text(&self) -> Option<String> {
        self.listeners().map(|listeners| match listeners.as_slice() {
            [] => "the pod listens on no TCP port".into(),
            addresses => format!("the pod listens on {}", joined(addresses)),
        })
    }

    /// The remedy for an application that needs more than `allowed` seconds to start.
    fn longer_start(&self, allowed: i64) -> Remedy {
        let seconds = allowed.saturating_mul(4).max(300);
        let mut startup =
            json!({"periodSeconds": self.period(), "failureThreshold": seconds / self.period()});
        for field in NETWORK_HANDLERS.into_iter().chain(["exec", "timeoutSeconds"]) {
            if self.field != "startupProbe" && !self.spec[field].is_null() {
                startup[field] = self.spec[field].clone();
            }
        }
        let action = format!(
            "if the application needs longer to start, allow it {seconds}s with a startup probe"
        );
        self.case.workload.patch_container(
            action,
            self.container.name(),
            json!({"startupProbe": startup}),
        )
    }

    /// A remedy that patches a handler of this probe, and of each other probe with the same handler.
    fn patch_alike(&self, action: impl Into<String>, handler: &str, patch: Value) -> Remedy {
        let same =
            FIELDS.iter().filter(|field| self.container.spec[field][handler] == self.spec[handler]);
        let patch = same.map(|field| (*field, patch.clone())).collect();
        self.case.workload.patch_container(action, self.container.name(), patch)
    }

    /// Recognizes a probe that can never succeed.
    fn mistake(&self) -> Option<Finding> {
        let workload = &self.case.workload;
        let container = self.container;
        if let Some(finding) = self.wrong_address() {
            return Some(finding);
        }
        let status = pattern!(r"statuscode: (40[0-5])").captures(self.failure());
        let (cause, remedy) = if let Some(status) = status {
            let passing =
                FIELDS.iter().map(|field| &container.spec[field]["httpGet"]).find(|other| {
                    other["port"] == *self.port() && other["path"] != self.spec["httpGet"]["path"]
                });
            let (action, patch) = match passing {
                Some(other) => (
                    format!("probe a path that the application serves, such as {} of the other probe", text(&other["path"])),
                    json!({"httpGet": {"path": other["path"]}}),
                ),
                None => (
                    "probe a path that the application serves without authentication, or only check the port".into(),
                    json!({"httpGet": null, "tcpSocket": {"port": self.port()}}),
                ),
            };
            let cause = format!("the {self} of {container} gets status {}", &status[1]);
            let finding = Finding::error("ProbeWrongPath", workload, cause);
            return Some(finding.remedy(self.patch_alike(action, "httpGet", patch)));
        } else if let [line] = list(&self.spec["exec"]["command"])
            && text(line).contains(' ')
            && pattern!("not found|no such file").is_match(self.failure())
        {
            let patch = json!({"exec": {"command": ["sh", "-c", line]}});
            (
                format!(
                    "the {self} of {container} cannot run, because `command` is not split at spaces"
                ),
                self.patch_alike("run the command line in a shell", "exec", patch),
            )
        } else if pattern!(
            r"executable file (`.*` )?not found|sh: (line )?(\d+: )?\S+: (command )?not found"
        )
        .is_match(self.failure())
        {
            (
                format!("the {self} of {container} needs a program that the image lacks"),
                workload.edit("probe with httpGet or tcpSocket, or add the program to the image"),
            )
        } else if self.failure().contains("HTTP response to HTTPS client") {
            (
                format!("the {self} of {container} uses HTTPS, but the port serves HTTP"),
                self.patch_alike(
                    "probe with HTTP",
                    "httpGet",
                    json!({"httpGet": {"scheme": "HTTP"}}),
                ),
            )
        } else if self.failure().contains(OTHER_PROTOCOL) {
            (
                format!("{container} responds to the {self} in another protocol than HTTP/1"),
                Remedy::new(
                    "set `x-rkube.protocol` in the Compose file: `h2c` for gRPC, or `https` for TLS",
                ),
            )
        } else if let Some((handler, host @ ("localhost" | "127.0.0.1" | "::1"))) = self.host()
            && self.case.pod["spec"]["hostNetwork"] != true
        {
            (
                format!("the {self} of {container} connects to {host} of the node, not of the pod"),
                self.patch_alike(
                    "probe the pod's address",
                    handler,
                    json!({handler: {"host": null}}),
                ),
            )
        } else if self.failure().contains("refused")
            && !self.is_port_declared()
            && list(&container.spec["ports"])
                .iter()
                .any(|p| p["containerPort"].as_u64() == self.port_number().map(u64::from))
        {
            (
                format!("the {self} of {container} uses TCP, but the port is declared for UDP"),
                workload.edit("probe with a command, or on a TCP port"),
            )
        } else {
            return None;
        };
        Some(
            Finding::error("ProbeFailing", workload, cause).evidence(self.failure()).remedy(remedy),
        )
    }

    fn wrong_address(&self) -> Option<Finding> {
        let workload = &self.case.workload;
        let container = self.container;
        let port = self.port_number();
        if self.port().is_null() {
            return None;
        }
        let listeners = self.listeners().unwrap_or_default();
        let declared = self.declared_ports();
        let on_port = Vec::from_iter(listeners.iter().filter(|a| Some(a.port()) == port));
        if let Some(address) = on_port.first() {
            let is_local = on_port.iter().all(|address| address.ip().is_loopback());
            let finding = || sockets::loopback(workload, container.name(), **address);
            return is_local.then(|| {
                finding().evidence(format!("the {self} connects to the pod's IP address"))
            });
        }
        // The ports of other containers are no candidates.
        let foreign =
            Container::all(self.case.pod).filter(|other| other.name() != container.name());
        let foreign = Vec::from_iter(
            foreign
                .flat_map(|other| list(&other.spec["ports"]))
                .map(|p| number(&p["containerPort"])),
        );
        let open = listeners
            .iter()
            .filter(|a| !a.ip().is_loopback() && !foreign.contains(&a.port().into()));
        let (actual, fact) = match open.min_by_key(|address| !declared.contains(&address.port())) {
            Some(address) => (address.port(), format!("listens on {}", joined(&listeners))),
            None if port.is_none()
                || self.failure().contains("refused") && !self.is_port_declared() =>
            {
                (*declared.first()?, format!("declares only port {}", joined(&declared)))
            }
            None => return None,
        };
        let patch = match (self.port().as_str(), port) {
            // A Service may use the name too.
            (Some(name), Some(old)) => {
                json!({"ports": [{"containerPort": old, "$patch": "delete"}, {"containerPort": actual, "name": name}]})
            }
            _ => {
                let handlers = FIELDS
                    .iter()
                    .flat_map(|field| NETWORK_HANDLERS.map(|handler| (*field, handler)));
                let same = handlers.filter(|(field, handler)| {
                    container.spec[field][handler]["port"] == *self.port()
                });
                same.map(|(field, handler)| (field, json!({handler: {"port": actual}}))).collect()
            }
        };
        let shown = port.map_or_else(|| plain(self.port()), |port| port.to_string());
        let kind = self.kind();
        let cause = format!("the {kind} probe checks port {shown}, but {container} {fact}");
        // A health check of Compose is a command, so this probe stems from a route or a published port.
        let remedy = if workload.is_compose() {
            let has_http_probe = self.case.pod["metadata"]["annotations"][HTTP_PROBE].is_string();
            workload.correct_compose_port(has_http_probe || !self.is_port_declared(), actual)
        } else {
            workload.patch_container(format!("probe port {actual}"), container.name(), patch)
        };
        Some(
            Finding::error("ProbeWrongPort", workload, cause)
                .evidence(self.failure())
                .remedy(remedy),
        )
    }

    /// The finding for a probe that looks right and fails.
    fn failing(&self) -> Finding {
        let case = self.case;
        let container = self.container;
        let timeout = self.spec["timeoutSeconds"].as_i64().unwrap_or(1);
        let log = container.excerpt(case, container.log(case));
        if self.is_timeout() {
            let raised = timeout.saturating_mul(5);
            let patch = json!({self.field: {"timeoutSeconds": raised}});
            let action = format!("raise the timeout to {raised}s, unless the application hangs");
            let cpu = container
                .limit("cpu")
                .as_str()
                .map(|limit| format!("its CPU limit of {limit} may slow it down"));
            let cause = format!("the {self} of {container} gets no response within {timeout}s");
            let remedy = case.workload.patch_container(action, container.name(), patch);
            return Finding::error("ProbeTimeout", &case.workload, cause)
                .all_evidence(cpu)
                .log(log)
                .remedy(remedy);
        }
        Finding::error("ProbeFailing", &case.workload, format!("the {self} of {container} fails"))
            .evidence(self.failure())
            .all_evidence(self.listeners_text())
            .log(log)
            .remedy(case.workload.edit(CORRECT))
    }
}

impl fmt::Display for Probe<'_, '_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} probe ", self.kind())?;
        let port = plain(self.port());
        match NETWORK_HANDLERS.into_iter().find(|handler| !self.spec[handler].is_null()) {
            Some("httpGet") => {
                write!(f, "(GET {} on port {port})", text(&self.spec["httpGet"]["path"]))
            }
            Some("tcpSocket") => write!(f, "(connection to port {port})"),
            Some(_) => write!(f, "(gRPC on port {port})"),
            None => write!(f, "(command {})", command_line(self.spec)),
        }
    }
}

/// The command of a probe, in quotes.
fn command_line(probe: &Value) -> String {
    let words = Vec::from_iter(list(&probe["exec"]["command"]).iter().map(text));
    format!("{:?}", words.join(" "))
}

/// Marks the commands and the queries of a container's probes as quotations.
fn quoting_probes(mut finding: Finding, container: Container) -> Finding {
    for field in FIELDS {
        let probe = &container.spec[field];
        let path = text(&probe["httpGet"]["path"]);
        let query = path.find('?').map_or("", |start| &path[start..]);
        finding = finding.quoting(query).quoting(command_line(probe));
    }
    finding
}
