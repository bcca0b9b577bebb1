//! Starts, supervises and stops the processes of `rkube up`.

use crate::args::UpArgs;
use crate::control::{Call, Control, Request, Verb};
use crate::host::Host;
use crate::localhost;
use crate::names::Names;
use crate::node::{AgentSettings, Node};
use crate::process::{ParentDeathSignal, Process, StartRequest, own_program};
use crate::progress::Progress;
use crate::registry::Registry;
use crate::welcome::Welcome;
use anyhow::{Context, Result, bail};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node as NodeObject, NodeCondition};
use kube::{Api, Client, ResourceExt};
use rkube_admin::args::DATA_DIR;
use rkube_admin::{client, token};
use rkube_api::family::pod_cidrs;
use rkube_runtime::ListWatch;
use serde_json::json;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// The timeout for each startup step.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const CONTROL_PLANE: &str = "control-plane";

/// The running processes and host resources.
pub struct Cluster {
    args: UpArgs,
    names: Names,
    host: Option<Host>,
    registry: Option<Registry>,
    server: Option<Process>,
    server_start_request: StartRequest,
    nodes: Vec<Node>,
    settings: Option<AgentSettings>,
    client: Option<Client>,
    began: Timestamp,
}

impl Cluster {
    pub fn new(args: UpArgs, names: Names) -> Self {
        let nodes = (1..=args.nodes).map(|index| Node::new(&names, index)).collect();
        Cluster {
            args,
            names,
            host: None,
            registry: None,
            server: None,
            server_start_request: StartRequest::default(),
            nodes,
            settings: None,
            client: None,
            began: Timestamp::now(),
        }
    }

    /// Starts everything and returns once every node is Ready.
    pub async fn start(&mut self, progress: &mut Progress) -> Result<()> {
        progress.step("network");
        self.host = Some(Host::set_up(&self.names, self.args.network.cluster_cidr).await?);
        progress.done(&format!("network {} on {}", self.names.subnet, self.names.bridge()));

        progress.step("control plane");
        self.start_server().await?;
        progress.done(&format!("control plane at {}", self.url()));

        let mut mirrors = self.args.registry_mirrors.clone();
        if let Some(images) = self.args.registry_images.clone() {
            progress.step("registry");
            let dir = self.args.data.data_dir.clone();
            let registry = Registry::start(&self.names, &dir, &images).await?;
            mirrors.push(registry.mirror());
            self.registry = Some(registry);
            progress.done(&format!("registry {}", crate::registry::HOST));
        }

        progress.step("nodes");
        self.start_nodes(mirrors).await?;
        let names: Vec<&str> = self.nodes.iter().map(|n| n.name.as_str()).collect();
        progress.done(&format!("nodes {} started", names.join(", ")));

        progress.step("waiting until every node is Ready");
        self.wait_for_nodes().await?;
        progress.done("every node is Ready");
        Ok(())
    }

    /// The API server's URL on this machine.
    fn url(&self) -> String {
        format!("https://127.0.0.1:{}", self.args.secure_port)
    }

    fn kubeconfig(&self) -> PathBuf {
        self.args.data.data_dir.join("admin.kubeconfig")
    }

    async fn start_server(&mut self) -> Result<()> {
        let toleration = self.args.default_toleration_seconds;
        let mut command = vec![own_program().display().to_string(), "server".into()];
        command.push("--no-agent".into());
        for (flag, value) in [
            ("--data-dir", self.args.data.data_dir.display().to_string()),
            ("--secure-port", self.args.secure_port.to_string()),
            ("--advertise-address", self.names.gateway().primary().to_string()),
            ("--cluster-cidr", self.args.network.cluster_cidr.to_string()),
            ("--service-cidr", self.args.network.service_cidr.to_string()),
            ("--node-monitor-grace-period", self.args.node_monitor_grace_period.to_string()),
            ("--default-not-ready-toleration-seconds", toleration.to_string()),
            ("--default-unreachable-toleration-seconds", toleration.to_string()),
        ] {
            command.push(format!("{flag}={value}"));
        }
        command.extend(self.args.history.flags());
        if let Some(file) = &self.args.scheduler.scheduler_config {
            command.push(format!("--scheduler-config={}", file.display()));
        }
        let log = self.names.log(CONTROL_PLANE);
        let tie = ParentDeathSignal::Terminate;
        let server = Process::start("the control plane", tie, &command, &[], &log, false)?;
        let server = self.server.insert(server);
        let kubeconfig = self.args.data.data_dir.join("admin.kubeconfig");
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            if let Some(status) = server.ended() {
                bail!("the control plane exited during startup ({status}):\n{}", server.log_tail());
            }
            match client::ready(&kubeconfig).await {
                Ok(client) => {
                    self.client = Some(client);
                    return Ok(());
                }
                Err(error) if Instant::now() > deadline => {
                    return Err(
                        error.context("timed out waiting for the control plane to become ready")
                    );
                }
                Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    }

    async fn start_nodes(&mut self, mirrors: Vec<String>) -> Result<()> {
        let client = self.client.clone().context("the control plane is not started")?;
        let settings = AgentSettings {
            server: format!(
                "https://{}",
                SocketAddr::new(self.names.gateway().primary(), self.args.secure_port)
            ),
            token: token::create(&client, &json!({"role": "node"})).await?,
            mirrors,
        };
        let host = self.host.as_ref().context("the node network is not set up")?;
        let starts = self.nodes.iter_mut().map(|node| node.start(host, &settings));
        futures::future::try_join_all(starts).await?;
        self.settings = Some(settings);
        Ok(())
    }

    async fn wait_for_nodes(&mut self) -> Result<()> {
        let client = self.client.clone().context("the control plane is not started")?;
        let mut ready: BTreeMap<String, bool> =
            self.nodes.iter().map(|n| (n.name.clone(), false)).collect();
        let mut nodes = ListWatch::<NodeObject>::new(Api::all(client));
        let deadline = Instant::now() + START_TIMEOUT;
        let began = self.began;
        let (mut pressed, mut causes) = (BTreeMap::new(), BTreeMap::new());
        while ready.values().any(|is| !is) {
            tokio::select! {
                event = nodes.next() => for node in event.applied().context("failed to watch nodes")? {
                    self.route_to(&node).await?;
                    if let Some(is) = node.metadata.name.as_ref().and_then(|n| ready.get_mut(n)) {
                        *is = is_ready(&node) && is_fresh(&node, began);
                        pressed.insert(node.name_any(), pressures(&node));
                        causes.insert(node.name_any(), not_ready_cause(&node));
                    }
                },
                () = tokio::time::sleep(Duration::from_millis(200)) => {
                    if let Some(message) = self.nodes.iter_mut().find_map(Node::exit_message) {
                        bail!("{message}");
                    }
                    if Instant::now() > deadline {
                        let late: Vec<&String> =
                            ready.iter().filter(|(_, is)| !**is).map(|(n, _)| n).collect();
                        let causes: String = causes.into_values().flatten().collect();
                        bail!("timed out waiting for nodes to become Ready: {late:?}; see their logs in \
                             {}{causes}",
                            self.names.log("").parent().unwrap_or(&self.names.log("")).display());
                    }
                }
            }
        }
        for (name, why) in pressed.iter().flat_map(|(n, all)| all.iter().map(move |w| (n, w))) {
            println!("  warning: {name} accepts no pods: {why}");
        }
        Ok(())
    }

    /// Makes a node's pods reachable from the host once its pod CIDR is known.
    async fn route_to(&self, node: &NodeObject) -> Result<()> {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let ours = self.nodes.iter().find(|n| n.name == name);
        match (pod_cidrs(node), ours, &self.host) {
            (Some(cidr), Some(node), Some(host)) => host.route(cidr, node.ip).await,
            _ => Ok(()),
        }
    }

    /// Prints the suggested next commands.
    pub fn print_welcome(&self) {
        let found = crate::in_path("rkubectl") && crate::in_path("rkube");
        let demo = std::path::absolute("manifests").ok();
        let demo = demo.filter(|dir| dir.join("ingress.yaml").exists());
        let count = self.nodes.len();
        let welcome = Welcome {
            programs: own_program().parent().filter(|_| !found).map(Path::to_owned),
            kubeconfig: Some(self.kubeconfig()).filter(|own| !is_found(own)),
            demo: demo.filter(|_| self.registry.is_some()),
            port: localhost::local_port(80),
            kill: self.names.command(&format!("node kill node-{count}")),
        };
        println!(
            "{}
A node that sends no heartbeat for {} s becomes NotReady; its pods are replaced {} s later
(Kubernetes waits 300 s). Logs: {}

ready: {count} node{}. Type these in another terminal; Ctrl-C here stops the cluster.",
            welcome.text(),
            self.args.node_monitor_grace_period,
            self.args.default_toleration_seconds,
            self.names.log("*").display(),
            if count == 1 { "" } else { "s" },
        );
    }

    /// Serves `rkube node` requests and reports process exits until `stop` completes.
    pub async fn supervise(&mut self, stop: impl Future<Output = ()>) -> Result<()> {
        let mut control = Control::listen(&self.names.control_socket())?;
        let mut admin =
            client::ReloadingClient::new(self.args.data.data_dir.join("admin.kubeconfig")).await?;
        let client = admin.client();
        let at_localhost = localhost::serve(client.clone(), self.names.clone());
        let _localhost =
            AbortOnDropHandle::new(tokio::spawn(async move { match at_localhost.await {} }));
        let mut nodes = ListWatch::<NodeObject>::new(Api::all(client));
        let mut ticker = tokio::time::interval(Duration::from_millis(500));
        tokio::pin!(stop);
        loop {
            tokio::select! {
                () = &mut stop => return Ok(()),
                call = control.next() => self.handle_call(call?).await,
                event = nodes.next() => for node in event.applied().unwrap_or_default() {
                    if let Err(error) = self.route_to(&node).await {
                        tracing::warn!(%error, "failed to add a route to a node's pod CIDR");
                    }
                },
                _ = ticker.tick() => {
                    admin.refresh().await;
                    self.handle_exits().await;
                }
            }
        }
    }

    async fn handle_call(&mut self, call: Call) {
        let outcome = self.execute(&call.request).await;
        call.respond(outcome).await;
    }

    async fn execute(&mut self, Request { verb, name }: &Request) -> Result<String> {
        if name == CONTROL_PLANE {
            return self.control_plane(*verb).await;
        }
        let known: Vec<String> = self.nodes.iter().map(|n| n.name.clone()).collect();
        let Some(node) = self.nodes.iter_mut().find(|n| n.name == *name) else {
            bail!("no node {name:?}; valid names are {} and {CONTROL_PLANE}", known.join(", "));
        };
        match verb {
            Verb::Stop => {
                node.stop().await;
                Ok(format!("{name} stopped"))
            }
            Verb::Kill => {
                node.kill().await;
                Ok(format!("{name} killed"))
            }
            Verb::Start => {
                let host = self.host.as_ref().context("the node network is not set up")?;
                let settings = self.settings.as_ref().context("the cluster is not started yet")?;
                Ok(format!("{name} {}", node.start(host, settings).await?))
            }
        }
    }

    async fn control_plane(&mut self, verb: Verb) -> Result<String> {
        match verb {
            Verb::Start if self.server.as_mut().is_some_and(|s| s.ended().is_none()) => {
                self.server_start_request.record();
                return Ok(format!("{CONTROL_PLANE} is already running"));
            }
            Verb::Start => self.start_server().await?,
            Verb::Stop => self.stop_server().await,
            Verb::Kill => {
                if let Some(mut server) = self.server.take() {
                    server.kill().await;
                }
            }
        }
        let done = match verb {
            Verb::Start => "started",
            Verb::Stop => "stopped",
            Verb::Kill => "killed",
        };
        Ok(format!("{CONTROL_PLANE} {done}"))
    }

    /// Reports processes that have exited, and restarts those for which a start was requested while they were exiting.
    async fn handle_exits(&mut self) {
        let mut to_restart = Vec::new();
        for node in &mut self.nodes {
            let Some(message) = node.exit_message() else { continue };
            println!("{message}");
            if node.take_start_request() {
                to_restart.push(node.name.clone());
            }
        }
        if let Some(server) = &mut self.server
            && let Some(status) = server.ended()
        {
            println!(
                "the control plane exited ({status}); the nodes keep running; `{}` starts it again\n{}",
                self.names.command(&format!("node start {CONTROL_PLANE}")),
                server.log_tail()
            );
            self.server = None;
            if self.server_start_request.take() {
                to_restart.push(CONTROL_PLANE.into());
            }
        }
        for name in to_restart {
            match self.execute(&Request { verb: Verb::Start, name }).await {
                Ok(done) => println!("{done}, as requested a moment ago"),
                Err(error) => println!("{error:#}"),
            }
        }
    }

    async fn stop_server(&mut self) {
        if let Some(mut server) = self.server.take() {
            server.stop(Duration::from_secs(15)).await;
        }
    }

    /// Stops all processes and reverts the changes to the host.
    pub async fn stop(&mut self) {
        futures::future::join_all(self.nodes.iter_mut().map(Node::stop)).await;
        self.stop_server().await;
        if let Some(mut registry) = self.registry.take() {
            registry.process.stop(Duration::from_secs(5)).await;
        }
        if let Some(host) = self.host.take() {
            host.tear_down().await;
        }
    }
}

/// Whether rkubectl finds this kubeconfig by default: it is at the default path and the user has no other.
fn is_found(kubeconfig: &Path) -> bool {
    let home = std::env::var_os("HOME").map(PathBuf::from).unwrap_or_default();
    kubeconfig == Path::new(DATA_DIR).join("admin.kubeconfig")
        && std::env::var_os("KUBECONFIG").is_none()
        && !home.join(".kube/config").exists()
}

fn conditions(node: &NodeObject) -> impl Iterator<Item = &NodeCondition> {
    node.status.as_ref().and_then(|s| s.conditions.as_ref()).into_iter().flatten()
}

fn is_ready(node: &NodeObject) -> bool {
    conditions(node).any(|c| c.type_ == "Ready" && c.status == "True")
}

/// A line with the message of the Ready condition, if the node is not Ready.
fn not_ready_cause(node: &NodeObject) -> Option<String> {
    let condition = conditions(node).find(|c| c.type_ == "Ready" && c.status != "True")?;
    Some(format!("\n{}: {}", node.name_any(), condition.message.as_ref()?))
}

/// Returns the messages of the node's pressure conditions.
fn pressures(node: &NodeObject) -> Vec<String> {
    let on = conditions(node).filter(|c| c.type_.ends_with("Pressure") && c.status == "True");
    on.map(|c| c.message.clone().unwrap_or_else(|| c.type_.clone())).collect()
}

/// Whether the agent has posted a status since `since`. A Ready condition from an earlier run is stale.
fn is_fresh(node: &NodeObject, since: Timestamp) -> bool {
    let heartbeats = conditions(node).filter_map(|c| c.last_heartbeat_time.as_ref());
    // Heartbeat times have a resolution of one second.
    heartbeats.map(|time| time.0.as_second()).any(|second| second >= since.as_second())
}
