//! The control plane of `rkube up`: one `rkube server` without a node.

use crate::args::UpArgs;
use crate::control::Verb;
use crate::names::Names;
use crate::process::{ParentDeathSignal, Process, StartRequest, own_program};
use anyhow::{Result, bail};
use rkube_admin::client;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::time::Instant;

/// The name by which `rkube node` selects the control plane.
pub const NAME: &str = "control-plane";
const START_TIMEOUT: Duration = Duration::from_secs(60);
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub struct ControlPlane {
    command: Vec<String>,
    names: Names,
    process: Option<Process>,
    start_request: StartRequest,
}

impl ControlPlane {
    pub fn new(args: &UpArgs, names: &Names) -> Result<Self> {
        let address =
            if args.simulate { Ipv4Addr::LOCALHOST.into() } else { names.gateway().primary() };
        let mut flags = vec![
            ("--data-dir", args.data.data_dir.display().to_string()),
            ("--secure-port", args.secure_port.to_string()),
            ("--advertise-address", address.to_string()),
            ("--cluster-cidr", args.network.cluster_cidr.to_string()),
            ("--service-cidr", args.network.service_cidr.to_string()),
            (
                "--default-not-ready-toleration-seconds",
                args.not_ready_toleration_seconds().to_string(),
            ),
            (
                "--default-unreachable-toleration-seconds",
                args.unreachable_toleration_seconds().to_string(),
            ),
        ];
        let grace_period = args.node_monitor_grace_period;
        flags.extend(
            grace_period.map(|seconds| ("--node-monitor-grace-period", seconds.to_string())),
        );
        if args.simulate {
            // Several simulated clusters may run at once, and only this machine needs to reach them.
            flags.push(("--peer-port", crate::localhost::free_port()?.to_string()));
            flags.extend(
                (!args.expose).then(|| ("--bind-address", Ipv4Addr::LOCALHOST.to_string())),
            );
        }
        let scheduler = args.scheduler.scheduler_config.as_ref();
        flags.extend(scheduler.map(|file| ("--scheduler-config", file.display().to_string())));
        let mut command = vec![own_program().display().to_string(), "server".into()];
        command.push("--no-agent".into());
        command.extend(flags.iter().map(|(flag, value)| format!("{flag}={value}")));
        command.extend(args.history.flags());
        command.extend(args.backup.flags());
        let start_request = StartRequest::default();
        Ok(ControlPlane { command, names: names.clone(), process: None, start_request })
    }

    /// Starts the server, and returns once the API is ready.
    pub async fn start(&mut self) -> Result<()> {
        let log = self.names.log(NAME);
        let signal = ParentDeathSignal::Terminate;
        let server = Process::start("the control plane", signal, &self.command, &[], &log, false)?;
        let server = self.process.insert(server);
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            if let Some(status) = server.ended() {
                bail!("the control plane exited during startup ({status}):\n{}", server.log_tail());
            }
            match client::ready(&self.names.kubeconfig()).await {
                Ok(_) => return Ok(()),
                Err(error) if Instant::now() > deadline => {
                    let context = "timed out waiting for the control plane to become ready";
                    return Err(error.context(context));
                }
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Executes a request of `rkube node`, and returns the new state.
    pub async fn execute(&mut self, verb: Verb) -> Result<&'static str> {
        match verb {
            Verb::Start if self.process.as_mut().is_some_and(|s| s.ended().is_none()) => {
                self.start_request.record();
                return Ok("is already running");
            }
            Verb::Start => self.start().await?,
            Verb::Stop => self.stop().await,
            Verb::Kill => {
                if let Some(mut server) = self.process.take() {
                    server.kill().await;
                }
            }
        }
        Ok(verb.participle())
    }

    pub async fn stop(&mut self) {
        if let Some(mut server) = self.process.take() {
            server.stop(STOP_TIMEOUT).await;
        }
    }

    /// Whether a start was requested shortly before the exit. Clears the request.
    pub fn take_start_request(&mut self) -> bool {
        self.start_request.take()
    }

    /// Returns a message if the server has exited since the last call.
    pub fn exit_message(&mut self) -> Option<String> {
        let status = self.process.as_mut()?.ended()?;
        Some(format!(
            "the control plane exited ({status}); the nodes keep running; `{}` starts it again\n{}",
            self.names.command(&format!("node start {NAME}")),
            self.process.take()?.log_tail()
        ))
    }
}
