//! Starts, supervises and stops the processes of `rkube up`.

use crate::args::UpArgs;
use crate::control::{Call, Control, Request, Verb};
use crate::control_plane::{self, ControlPlane};
use crate::ended_containers::EndedContainers;
use crate::host::Host;
use crate::localhost::{self, Publisher};
use crate::names::Names;
use crate::node::{AgentSettings, Node};
use crate::outside::Outside;
use crate::process::{Process, own_program};
use crate::progress::{self, Progress};
use crate::registry::Registry;
use crate::resolver::Resolver;
use crate::rootless;
use crate::simulation::Simulation;
use crate::welcome::{Welcome, Workload};
use anyhow::{Context, Result, anyhow, bail};
use futures::future::join_all;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node as NodeObject, NodeCondition};
use kube::{Api, Client, ResourceExt};
use rkube_admin::client::ReloadingClient;
use rkube_admin::token;
use rkube_api::family::pod_cidrs;
use rkube_api::object::typed::is_node_ready;
use rkube_kubelet::Cgroups;
use rkube_runtime::ListWatch;
use serde_json::json;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// How long the nodes may take to become Ready.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const TOKEN_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The running processes and host resources.
pub struct Cluster {
    args: UpArgs,
    names: Names,
    publisher: Publisher,
    host: Option<Host>,
    /// slirp4netns, and the task that publishes the API's port, in a rootless cluster.
    rootless: Option<(Process, AbortOnDropHandle<()>)>,
    resolver: Option<Resolver>,
    registry: Option<Registry>,
    control_plane: ControlPlane,
    /// In a simulated cluster, these have no processes.
    nodes: Vec<Node>,
    simulation: Option<Simulation>,
    settings: Option<AgentSettings>,
    admin: Option<ReloadingClient>,
    began: Timestamp,
}

impl Cluster {
    pub fn new(args: UpArgs, names: Names, outside: Outside) -> Result<Self> {
        Ok(Cluster {
            publisher: Publisher { outside, is_exposed: args.expose },
            host: None,
            rootless: None,
            resolver: None,
            registry: None,
            control_plane: ControlPlane::new(&args, &names)?,
            nodes: (1..=args.nodes).map(|index| Node::new(&names, index)).collect(),
            simulation: None,
            settings: None,
            admin: None,
            began: Timestamp::now(),
            args,
            names,
        })
    }

    /// Starts everything and returns once every node is Ready and has reported the state of its pods.
    pub async fn start(&mut self, progress: &mut Progress) -> Result<()> {
        if !self.args.simulate {
            progress.step("network");
            self.set_up_host().await?;
            let rootless = if self.rootless.is_some() { " in a user namespace" } else { "" };
            let subnet = self.names.subnet;
            let bridge = self.names.bridge();
            progress.done(&format!("network {subnet} on {bridge}{rootless}"));
        }

        progress.step("control plane");
        self.control_plane.start().await?;
        self.admin = Some(ReloadingClient::new(self.names.kubeconfig()).await?);
        progress.done(&format!("control plane at https://127.0.0.1:{}", self.args.secure_port));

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
        let names: Vec<String> = self.nodes.iter().map(|n| n.name.clone()).collect();
        // A simulated node continues to report the containers of its pods.
        let real_nodes = if self.args.simulate { Vec::new() } else { names.clone() };
        let ended = EndedContainers::find(self.client()?, real_nodes).await?;
        self.start_nodes(mirrors).await?;
        let how = if self.args.simulate { "simulated" } else { "started" };
        progress.done(&format!("nodes {} {how}", names.join(", ")));

        progress.step("waiting until every node is Ready");
        self.wait_for_nodes().await?;
        for pod in ended.wait_until_reported().await? {
            println!("  warning: the status of pod {pod} is still that of the previous run");
        }
        progress.done("every node is Ready");
        Ok(())
    }

    /// Prepares the cgroups and the network for real nodes.
    async fn set_up_host(&mut self) -> Result<()> {
        // An agent cannot do this, because this process is outside of its PID namespace.
        Cgroups::detect()?.vacate_root().map_err(|error| anyhow!(error))?;
        if self.publisher.outside.is_separate() {
            let port = self.args.secure_port;
            let api = self.publisher.publish_loopback(port);
            let api = api.with_context(|| format!("failed to listen on port {port}"))?;
            let slirp = rootless::outbound::start(&self.names, &self.publisher.outside).await?;
            self.rootless = Some((slirp, api));
        }
        self.host = Some(Host::set_up(&self.names, self.args.network.cluster_cidr).await?);
        self.resolver = Resolver::start(&self.names).unwrap_or_else(|error| {
            println!("  warning: nodes may be unable to resolve names: {error:#}");
            None
        });
        Ok(())
    }

    fn client(&self) -> Result<Client> {
        self.admin.as_ref().map(ReloadingClient::client).context("the control plane is not started")
    }

    async fn start_nodes(&mut self, mirrors: Vec<String>) -> Result<()> {
        let client = self.client()?;
        if self.args.simulate {
            self.simulation = Some(Simulation::start(client, self.args.nodes).await?);
            return Ok(());
        }
        let settings = AgentSettings {
            server: format!(
                "https://{}",
                SocketAddr::new(self.names.gateway().primary(), self.args.secure_port)
            ),
            token: create_token(&client).await?,
            mirrors,
            oci_runtime: self.args.oci_runtime,
            resolv_conf: self.resolver.as_ref().map(|resolver| resolver.file.clone()),
        };
        let host = self.host.as_ref().context("the node network is not set up")?;
        let starts = self.nodes.iter_mut().map(|node| node.start(host, &settings));
        futures::future::try_join_all(starts).await?;
        self.settings = Some(settings);
        Ok(())
    }

    async fn wait_for_nodes(&mut self) -> Result<()> {
        let client = self.client()?;
        let mut ready: BTreeMap<String, bool> =
            self.nodes.iter().map(|n| (n.name.clone(), false)).collect();
        let mut nodes = ListWatch::<NodeObject>::new(Api::all(client));
        let deadline = Instant::now() + START_TIMEOUT;
        let began = self.began;
        let mut pressed = BTreeMap::new();
        let mut causes = BTreeMap::new();
        while ready.values().any(|is| !is) {
            tokio::select! {
                event = nodes.next() => for node in event.applied().context("failed to watch nodes")? {
                    self.route_to(&node).await?;
                    if let Some(is) = node.metadata.name.as_ref().and_then(|n| ready.get_mut(n)) {
                        *is = is_node_ready(&node) && is_fresh(&node, began);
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
        let are_in_path = ["rkubectl", "rkube"].into_iter().all(rkube_process::programs::exists);
        let programs = if are_in_path { None } else { own_program().parent().map(Path::to_owned) };
        let mut demo = None;
        if self.registry.is_some()
            && let Ok(dir) = std::path::absolute("manifests")
            && dir.join("ingress.yaml").exists()
        {
            demo = Some(dir);
        }
        let count = self.nodes.len();
        let welcome = Welcome {
            programs,
            kubeconfig: (!is_kubeconfig_found(&self.names)).then(|| self.names.kubeconfig()),
            workload: if self.args.simulate {
                Workload::Simulated
            } else {
                Workload::Real { demo, port: self.publisher.local_port(80) }
            },
            kill: self.names.command(&format!("node kill node-{count}")),
        };
        // The probes of two other nodes shorten the default.
        let default = if count > 2 && !self.args.simulate { "11 to 50" } else { "50" };
        let grace_period =
            self.args.node_monitor_grace_period.map_or(default.into(), |s| s.to_string());
        println!(
            "{}
A node that sends no heartbeat for {grace_period} s becomes NotReady; its pods are replaced {} s later
(Kubernetes waits 300 s). Logs: {}

ready: {count} {}node{}. Type these in another terminal; Ctrl-C here stops the cluster.",
            welcome.text(),
            self.args.unreachable_toleration_seconds(),
            self.names.log("*").display(),
            if self.args.simulate { "simulated " } else { "" },
            if count == 1 { "" } else { "s" },
        );
    }

    /// Serves `rkube node` requests and reports process exits until it is dropped.
    pub async fn supervise(&mut self) -> Result<!> {
        let mut control = Control::listen(&self.names.control_socket())?;
        let client = self.client()?;
        let _localhost = (!self.args.simulate).then(|| {
            let serve =
                localhost::serve(client.clone(), self.names.clone(), self.publisher.clone());
            AbortOnDropHandle::new(tokio::spawn(async move { match serve.await {} }))
        });
        let mut nodes = ListWatch::<NodeObject>::new(Api::all(client));
        let mut ticker = tokio::time::interval(Duration::from_millis(500));
        loop {
            tokio::select! {
                call = control.next() => self.handle_call(call?).await,
                event = nodes.next() => for node in event.applied().unwrap_or_default() {
                    if let Err(error) = self.route_to(&node).await {
                        tracing::warn!(%error, "failed to add a route to a node's pod CIDR");
                    }
                },
                _ = ticker.tick() => {
                    if let Some(admin) = &mut self.admin {
                        admin.refresh().await;
                    }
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
        if name == control_plane::NAME {
            return Ok(format!("{name} {}", self.control_plane.execute(*verb).await?));
        }
        let client = self.client()?;
        let known = Vec::from_iter(self.nodes.iter().map(|n| n.name.clone()));
        let Some(node) = self.nodes.iter_mut().find(|n| n.name == *name) else {
            bail!(
                "no node {name:?}; valid names are {} and {}",
                known.join(", "),
                control_plane::NAME
            );
        };
        if let Some(simulation) = &mut self.simulation {
            return Ok(format!("{name} {}", simulation.execute(client, *verb, node.index).await?));
        }
        match verb {
            Verb::Stop => {
                node.halt(progress::print).await?;
                node.power_off().await;
            }
            Verb::Kill => node.kill().await,
            Verb::Start => {
                let host = self.host.as_ref().context("the node network is not set up")?;
                let settings = self.settings.as_ref().context("the cluster is not started yet")?;
                return Ok(format!("{name} {}", node.start(host, settings).await?));
            }
        }
        Ok(format!("{name} {}", verb.participle()))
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
        if let Some(message) = self.control_plane.exit_message() {
            println!("{message}");
            if self.control_plane.take_start_request() {
                to_restart.push(control_plane::NAME.into());
            }
        }
        if let Some((slirp, _)) = &mut self.rootless
            && slirp.id().is_some()
            && let Some(status) = slirp.ended()
        {
            let tail = slirp.log_tail();
            println!(
                "slirp4netns exited ({status}); restart `rkube up` to restore outbound traffic\n{tail}"
            );
        }
        for name in to_restart {
            match self.execute(&Request { verb: Verb::Start, name }).await {
                Ok(done) => println!("{done}, as requested a moment ago"),
                Err(error) => println!("{error:#}"),
            }
        }
    }

    /// Stops all processes and reverts the changes to the host.
    pub async fn stop(&mut self) {
        self.simulation = None;
        // The control plane would evict the pods of the nodes that have stopped, while it waits for the others.
        self.control_plane.stop().await;
        if self.host.is_some() {
            self.stop_nodes().await;
        }
        if let Some(mut registry) = self.registry.take() {
            registry.process.stop(Duration::from_secs(5)).await;
        }
        if let Some(host) = self.host.take() {
            host.tear_down().await;
        }
        if let Some((mut slirp, _)) = self.rootless.take() {
            slirp.kill().await;
        }
    }

    /// Gives all containers their grace periods, unless the user presses Ctrl-C again.
    async fn stop_nodes(&mut self) {
        let notify = |waiting: &str| progress::print(&format!("{waiting}; Ctrl-C kills them"));
        let halts = self.nodes.iter_mut().map(|node| node.halt(notify));
        tokio::select! {
            outcomes = join_all(halts) => {
                for error in outcomes.into_iter().filter_map(Result::err) {
                    progress::print(&format!("warning: {error:#}"));
                }
                join_all(self.nodes.iter_mut().map(Node::power_off)).await;
            }
            Some(()) = async { signal(SignalKind::interrupt()).ok()?.recv().await } => {
                progress::print("\nkilling the containers");
                join_all(self.nodes.iter_mut().map(Node::kill)).await;
            }
        }
    }
}

/// Whether rkubectl finds the kubeconfig by default: it is at the default path and the user has no other.
fn is_kubeconfig_found(names: &Names) -> bool {
    let home = std::env::var_os("HOME").map(PathBuf::from).unwrap_or_default();
    names.is_default
        && std::env::var_os("KUBECONFIG").is_none()
        && !home.join(".kube/config").exists()
}

fn conditions(node: &NodeObject) -> impl Iterator<Item = &NodeCondition> {
    node.status.as_ref().and_then(|s| s.conditions.as_ref()).into_iter().flatten()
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

/// Creates the nodes' join token. On a busy machine, the request may time out; an unused token does no harm.
async fn create_token(client: &Client) -> Result<String> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match token::create(client, &json!({"role": "node"})).await {
            Err(error) if Instant::now() < deadline => tracing::warn!(
                error = format!("{error:#}"),
                "failed to create the token for the nodes, will retry"
            ),
            result => return result,
        }
        tokio::time::sleep(TOKEN_RETRY_DELAY).await;
    }
}
