//! Probes: counting results (pure) and running checks (I/O).
//!
//! The probes of a container instance run from its start to its exit. A startup probe comes first; the others do not
//! run until it has succeeded. A probe's first result counts towards the thresholds like any later one. A probe that
//! could not be run has no result and counts neither as a success nor as a failure.

use super::prober::{NotSent, Prober, Refused};
use anyhow::{Context as _, Result, anyhow};
use k8s_openapi::api::core::v1::{
    Container, ExecAction, GRPCAction, HTTPGetAction, Pod, Probe, TCPSocketAction,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;
use rkube_api::extensions::compose::HTTP_PROBE;
use rkube_wire::routes::RESPONSE_TIMEOUT;
use std::time::Duration;

/// The time that the runtime has to respond after a command's timeout.
const EXEC_TIMEOUT_MARGIN: Duration = Duration::from_secs(2);

/// The type of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// Delays the other probes until the application is up; restarts the container if that takes too long.
    Startup,
    /// Restarts the container on failure.
    Liveness,
    /// Removes the pod from the endpoints of its Services.
    Readiness,
}

impl Kind {
    pub const ALL: [Kind; 3] = [Kind::Startup, Kind::Liveness, Kind::Readiness];

    /// The probe type's name in events and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Startup => "Startup",
            Kind::Liveness => "Liveness",
            Kind::Readiness => "Readiness",
        }
    }

    /// The container's probe of this kind.
    pub fn of(self, container: &Container) -> Option<&Probe> {
        match self {
            Kind::Startup => container.startup_probe.as_ref(),
            Kind::Liveness => container.liveness_probe.as_ref(),
            Kind::Readiness => container.readiness_probe.as_ref(),
        }
    }
}

/// Consecutive results of one probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Count {
    success: bool,
    run: i32,
}

impl Count {
    /// Records a result, and returns it once its success or failure threshold is reached.
    pub fn add(&mut self, success: bool, probe: &Probe) -> Option<bool> {
        self.run =
            if self.run > 0 && self.success == success { self.run.saturating_add(1) } else { 1 };
        self.success = success;
        let threshold = if success {
            probe.success_threshold.unwrap_or(1)
        } else {
            probe.failure_threshold.unwrap_or(3)
        };
        (self.run >= threshold.max(1)).then_some(success)
    }
}

/// A probe's action, with host and port resolved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Check {
    /// Run a command in the container.
    Exec(Vec<String>),
    /// Send an HTTP GET request.
    Http {
        host: String,
        port: u16,
        /// Use TLS, without verifying the certificate.
        https: bool,
        /// Path and query.
        path: String,
        headers: Vec<(String, String)>,
    },
    /// Open a TCP connection.
    Tcp { host: String, port: u16 },
    /// Send an HTTP request, and accept any response.
    AnyResponse {
        host: String,
        port: u16,
        /// The value of the header `Host`, unless it is empty.
        site: String,
    },
    /// Call the gRPC health service.
    Grpc {
        host: String,
        port: u16,
        /// The gRPC service name.
        service: String,
    },
}

impl Check {
    /// Applies the annotation [`HTTP_PROBE`] of a pod to the check of its startup probe.
    pub fn of_startup(self, pod: &Pod) -> Check {
        match (self, pod.annotations().get(HTTP_PROBE)) {
            (Check::Tcp { host, port }, Some(site)) => {
                Check::AnyResponse { host, port, site: site.clone() }
            }
            (check, _) => check,
        }
    }
}

/// Resolves `probe` of `container` for a pod with address `ip`. The error describes an invalid probe.
pub fn check(probe: &Probe, container: &Container, ip: &str) -> Result<Check> {
    if let Some(ExecAction { command }) = &probe.exec {
        return Ok(Check::Exec(command.clone().unwrap_or_default()));
    }
    if let Some(http) = &probe.http_get {
        return http_check(http, container, ip);
    }
    if let Some(TCPSocketAction { host, port }) = &probe.tcp_socket {
        let host = host.clone().filter(|h| !h.is_empty()).unwrap_or_else(|| ip.to_owned());
        return Ok(Check::Tcp { host, port: port_of(port, container)? });
    }
    if let Some(GRPCAction { port, service, .. }) = &probe.grpc {
        let port = u16::try_from(*port).map_err(|_| anyhow!("invalid port number: {port}"))?;
        let service = service.clone().unwrap_or_default();
        return Ok(Check::Grpc { host: ip.to_owned(), port, service });
    }
    Err(anyhow!("missing probe handler"))
}

/// Resolves an `httpGet` action.
pub fn http_check(http: &HTTPGetAction, container: &Container, ip: &str) -> Result<Check> {
    let headers = http.http_headers.iter().flatten();
    let path = http.path.clone().unwrap_or_default();
    Ok(Check::Http {
        host: http.host.clone().filter(|h| !h.is_empty()).unwrap_or_else(|| ip.to_owned()),
        port: port_of(&http.port, container)?,
        https: http.scheme.as_deref().is_some_and(|s| s.eq_ignore_ascii_case("https")),
        path: if path.starts_with('/') { path } else { format!("/{path}") },
        headers: headers.map(|h| (h.name.clone(), h.value.clone())).collect(),
    })
}

/// Resolves a port number or the name of a container port.
pub fn port_of(port: &IntOrString, container: &Container) -> Result<u16> {
    let number = match port {
        IntOrString::Int(number) => *number,
        IntOrString::String(name) => match name.parse() {
            Ok(number) => number,
            Err(_) => named_port(name, container)?,
        },
    };
    u16::try_from(number)
        .ok()
        .filter(|p| *p > 0)
        .with_context(|| format!("invalid port number: {number}"))
}

fn named_port(name: &str, container: &Container) -> Result<i32> {
    let mut ports = container.ports.iter().flatten();
    ports
        .find(|port| port.name.as_deref() == Some(name))
        .map(|port| port.container_port)
        .with_context(|| format!("couldn't find port: {name}"))
}

/// Runs a check once.
pub async fn run_check(
    prober: &Prober,
    check: &Check,
    container_id: &str,
    timeout: Duration,
) -> Result<Success, Failure> {
    // The probe's own timeout is meant for a connection, which the kernel accepts at once.
    let timeout = match check {
        Check::AnyResponse { .. } => RESPONSE_TIMEOUT,
        _ => timeout,
    };
    let attempt = async {
        let passed = match check {
            Check::Exec(command) => prober.exec(container_id, command, timeout).await,
            Check::Http { host: to, port, https, path, headers } => {
                let response = prober.http_get(to, *port, *https, path, headers).await;
                return response.map_err(Failure::from);
            }
            Check::Tcp { host: to, port } => prober.connect(to, *port).await.map_err(Failure::from),
            Check::AnyResponse { host: to, port, site } => {
                prober.any_response(to, *port, site).await.map_err(Failure::from)
            }
            Check::Grpc { host: to, port, service } => {
                prober.grpc_health(to, *port, service).await.map_err(Failure::from)
            }
        };
        passed.map(|()| Success::default())
    };
    // The runtime enforces a command's timeout, except while a child keeps its output open.
    let is_command = matches!(check, Check::Exec(_));
    let limit = if is_command { timeout + EXEC_TIMEOUT_MARGIN } else { timeout };
    match tokio::time::timeout(limit, attempt).await {
        Ok(result) => result,
        Err(_)
            if is_command && !prober.runtime_responds(container_id, EXEC_TIMEOUT_MARGIN).await =>
        {
            Err(Failure::Unanswered("the container runtime does not respond".to_owned()))
        }
        Err(_) => Err(Failure::Failed(format!("timed out after {} s", timeout.as_secs()))),
    }
}

/// A check that passed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Success {
    /// The text of a `ProbeWarning` event.
    pub warning: Option<String>,
}

/// Why a check did not succeed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// The application reported a failure or timed out.
    Failed(String),
    /// Nothing listened on the check's port.
    Refused(String),
    /// The check cannot be run: the port or the command does not exist.
    Unable(String),
    /// The node could not send the check, or the runtime did not respond. The application's state is unknown.
    Unanswered(String),
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        let text = format!("{error:#}");
        if error.is::<Refused>() {
            Self::Refused(text)
        } else if error.is::<NotSent>() {
            Self::Unanswered(text)
        } else {
            Self::Failed(text)
        }
    }
}

impl Failure {
    /// The check's output, or why there is none.
    pub fn text(&self) -> &str {
        match self {
            Self::Failed(text)
            | Self::Refused(text)
            | Self::Unable(text)
            | Self::Unanswered(text) => text,
        }
    }
}

/// A probe's timings with the API's defaults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// The delay before the first check.
    pub initial_delay: Duration,
    /// The interval between checks.
    pub period: Duration,
    /// The timeout of one check.
    pub timeout: Duration,
}

impl From<&Probe> for Timing {
    fn from(probe: &Probe) -> Self {
        let seconds = |value: Option<i32>, least: i32, default: i32| {
            let value = value.unwrap_or(default).max(least);
            Duration::from_secs(u64::try_from(value).unwrap_or(1))
        };
        Self {
            initial_delay: seconds(probe.initial_delay_seconds, 0, 0),
            period: seconds(probe.period_seconds, 1, 10),
            timeout: seconds(probe.timeout_seconds, 1, 1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::ContainerPort;
    use rkube_testing::ErrorText;

    #[test]
    fn thresholds_count_consecutive_results() {
        let probe =
            Probe { success_threshold: Some(2), failure_threshold: Some(3), ..Probe::default() };
        let mut count = Count::default();
        let results = [true, true, false, true, false, false, false, false];
        let verdicts: Vec<_> = results.iter().map(|r| count.add(*r, &probe)).collect();
        let none = None;
        assert_eq!(verdicts, [none, Some(true), none, none, none, none, Some(false), Some(false)]);
    }

    #[test]
    fn ports_are_resolved_by_number_and_name() {
        let port =
            ContainerPort { name: Some("web".into()), container_port: 80, ..Default::default() };
        let container = Container { ports: Some(vec![port]), ..Container::default() };
        let named = |n: &str| port_of(&IntOrString::String(n.into()), &container);
        assert_eq!(named("web").unwrap(), 80);
        assert_eq!(named("8080").unwrap(), 8080);
        assert_eq!(named("api").error_text(), "couldn't find port: api");
        assert!(port_of(&IntOrString::Int(70_000), &container).is_err());
    }
}
