//! Node startup: joins the cluster, starts containerd, sets up the pod network and runs the kubelet.

use crate::certificate::Certificate;
use crate::clear::clear_node;
use crate::conditions::Conditions;
use crate::containerd::{Containerd, plugin_dir};
use crate::files::{Membership, NodeFiles};
use crate::host::Host;
use crate::host::keeper::Keeper;
use crate::ingress::IngressArgs;
use crate::network::{self, NodeNetwork, PodNetworkArgs};
use crate::other_cluster::OtherCluster;
use crate::own_address::{self, OwnAddress};
use crate::renewal::Renewal;
use crate::self_test::SelfTest;
use crate::{
    clock, clone, cluster_dns, external_runtime, join, pod_network, policies, servers, services,
};
use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use futures::FutureExt;
use futures::future::BoxFuture;
use rkube_api::family::{Dual, Family};
use rkube_client::Endpoints;
use rkube_kubelet::KubeletConfig;
use rkube_kubelet::host::oci_runtime::OciRuntime;
use rkube_kubelet::images::image_archives;
use rkube_kubelet::logs::var_log;
use rkube_net::{cni, devices};
use rkube_process::{Tasks, dir, host};
use rkube_runtime::Recorder;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The flags of a node, shared by `rkube server` and `rkube agent`.
#[derive(Clone, Debug, Args)]
pub struct NodeArgs {
    #[command(flatten)]
    pub kubelet: KubeletConfig,
    /// Socket of an external container runtime to use instead of the node's dedicated containerd;
    /// the node writes the pod network's CNI configuration to /etc/cni/net.d
    #[arg(long, env = "RKUBE_CONTAINER_RUNTIME_ENDPOINT", value_name = "SOCKET")]
    #[arg(help_heading = "Container runtime")]
    pub container_runtime_endpoint: Option<String>,
    /// Registry mirror: images of HOST are pulled from URL, which may use plain HTTP; may be
    /// repeated
    #[arg(long = "registry-mirror", env = "RKUBE_REGISTRY_MIRROR", value_delimiter = ',')]
    #[arg(value_name = "HOST=URL", help_heading = "Images")]
    pub registry_mirrors: Vec<String>,
    /// Default OCI runtime of the node's dedicated containerd; `auto` selects crun if it is
    /// installed and works, and otherwise runc
    #[arg(long, env = "RKUBE_OCI_RUNTIME", default_value_t, value_name = "RUNTIME")]
    #[arg(help_heading = "Container runtime")]
    pub oci_runtime: OciRuntime,
    /// Enable SELinux in the node's dedicated containerd; the machine needs an SELinux policy for
    /// containers
    #[arg(long, env = "RKUBE_SELINUX")]
    #[arg(help_heading = "Container runtime")]
    pub selinux: bool,
    /// Do not mount container logs at /var/log/pods and /var/log/containers
    #[arg(long, env = "RKUBE_NO_LOG_MOUNTS")]
    #[arg(help_heading = "Container logs")]
    pub no_log_mounts: bool,
    /// Use the timings of Kubernetes: only leases detect a failed node, and a terminating pod gets
    /// its stop signal at once
    #[arg(long, env = "RKUBE_UPSTREAM_TIMINGS", help_heading = "Node failures")]
    pub upstream_timings: bool,
    #[command(flatten)]
    pub pod_network: PodNetworkArgs,
    #[command(flatten)]
    pub ingress: IngressArgs,
}

/// A node, and the API servers through which it joins.
pub struct Node {
    args: NodeArgs,
    servers: Vec<String>,
    name: String,
    /// The configured node IPs, or the source address of the route to the server.
    ips: Dual<IpAddr>,
    dir: PathBuf,
    files: NodeFiles,
}

/// The result of joining a cluster.
struct Joined {
    membership: Membership,
    /// The node's address in each of the cluster's IP families.
    ips: Dual<IpAddr>,
}

impl Node {
    /// Creates a node that keeps its data under `data_dir`.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be created or the node's address cannot be determined.
    pub fn new(args: &NodeArgs, data_dir: &Path, servers: Vec<String>) -> Result<Self> {
        let first = servers.first().context("no API server is configured")?;
        let dir = data_dir.join("agent");
        dir::make_private(&dir)?;
        let dir = dir.canonicalize()?;
        let files = NodeFiles::new(&dir);
        let name = match files.membership()? {
            // Keep the joined name even if the hostname has changed, because pods and volumes refer to it.
            Some(joined) if args.kubelet.node_name.is_empty() => {
                Certificate::parse(&joined.certificate)?.node
            }
            _ => host::name(&args.kubelet.node_name),
        };
        let ips = match args.kubelet.node_ip {
            Some(ips) => ips,
            None => own_address::towards(first)?.into(),
        };
        Ok(Node { args: args.clone(), servers, name, ips, dir, files })
    }

    /// Whether the node has joined the cluster of this CA under its current name, and its certificate has not expired.
    pub fn has_joined(&self, ca: &str) -> Result<bool> {
        let Some(joined) = self.files.membership()? else { return Ok(false) };
        let certificate = Certificate::parse(&joined.certificate)?;
        Ok(joined.ca.starts_with(ca)
            && certificate.node == self.name
            && !certificate.is_expired(SystemTime::now()))
    }

    /// Joins with the token if necessary, and runs until `stop` is cancelled. Containers keep running afterwards.
    pub fn run<'a>(
        &'a self,
        token: Option<&'a str>,
        tasks: &'a Tasks,
        stop: CancellationToken,
    ) -> BoxFuture<'a, Result<()>> {
        let run = async move {
            let token = match token {
                Some(token) if join::is_outdated(&self.files, token)? => {
                    tracing::info!("ignoring the token because it pins a retired CA");
                    None
                }
                token => token,
            };
            // Join first: containerd outlives the agent, and a node that is not allowed to join must not leave one
            // behind.
            let joined = self.join(token).await?;
            let containerd = self.containerd(&joined).await?;
            let endpoint = self.start_containerd(&containerd).await?;
            let Some(root) = stop.run_until_cancelled(self.cgroup_root(&endpoint)).await else {
                return Ok(());
            };
            let config = self.kubelet_config(&endpoint, root?, &joined);
            self.update_log_mounts(&config);
            image_archives::import_dir(&endpoint, &self.dir.join("images")).await;
            let servers = servers::connect(&self.servers, &self.files, &joined.membership)?;
            self.work((config, containerd), &joined, servers, token, tasks, stop).await
        };
        run.boxed()
    }

    async fn join(&self, token: Option<&str>) -> Result<Joined> {
        let own = match self.ips.iter().count() {
            1 => devices::with_other_family(self.ips.primary()).await?,
            _ => self.ips,
        };
        let addresses = Vec::from_iter(own.iter());
        let is_new = self.files.membership()?.is_none();
        let membership =
            join::ensure_member(&self.files, &self.servers, token, &self.name, &addresses).await?;
        if let Some(token) = token {
            join::record_token(&self.files, &membership, token)?;
        }
        if is_new {
            self.clear_earlier().await;
        }
        let ips = own.select(membership.cluster_cidr.families()).map_err(|family| {
            anyhow!(
                "the cluster uses {family}, but the interface with {own} has no {family} address; \
                 specify one with --node-ip"
            )
        })?;
        let is_too_small =
            ips.has(Family::V6) && self.args.pod_network.pod_mtu.is_some_and(|mtu| mtu < 1280);
        ensure!(!is_too_small, "--pod-mtu: IPv6 requires at least 1280 bytes");
        self.files.save_address(ips.primary())?;
        clone::record_hardware(&self.files)?;
        Ok(Joined { membership, ips })
    }

    /// Cleans up after a previous node whose data directory was deleted. Nothing else would, and its containerd,
    /// addresses and bridge would conflict with the new node's.
    async fn clear_earlier(&self) {
        match clear_node(&self.dir, &self.args.kubelet.cgroup_root, false).await {
            Ok(done) => done
                .iter()
                .for_each(|what| tracing::info!("cleaning up after a previous node: {what}")),
            Err(error) => tracing::warn!("failed to clean up after a previous node: {error:#}"),
        }
    }

    /// Pods do not need these mounts, so a failure is not fatal.
    fn update_log_mounts(&self, config: &KubeletConfig) {
        let root = Path::new(var_log::ROOT);
        if self.args.no_log_mounts {
            if let Err(error) = var_log::withdraw(config, root) {
                tracing::warn!(%error, "failed to unmount the logs of containers");
            }
        } else if let Err(error) = var_log::publish(config, root) {
            tracing::warn!(%error, "failed to mount the logs of containers for log collectors");
        }
    }

    async fn containerd(&self, joined: &Joined) -> Result<Containerd> {
        let mut mirrors = Vec::new();
        for mirror in &self.args.registry_mirrors {
            let Some((host, url)) = mirror.split_once('=') else {
                bail!("--registry-mirror {mirror:?}: expected HOST=URL");
            };
            mirrors.push((host.into(), url.into()));
        }
        let Membership { cluster_cidr, service_cidr, cluster_domain, .. } = &joined.membership;
        let in_cluster =
            format!("{cluster_cidr},{service_cidr},{},.svc,.{cluster_domain}", joined.ips);
        let containerd = Containerd::new(self.dir.join("containerd"), mirrors);
        let containerd = containerd.with_selinux(self.args.selinux).with_no_proxy(in_cluster);
        let setting = self.args.oci_runtime;
        if self.args.container_runtime_endpoint.is_none() {
            return containerd.with_oci_runtime(setting, &self.args.kubelet.cgroup_root).await;
        }
        ensure!(
            setting == OciRuntime::Auto,
            "--oci-runtime={setting} cannot be applied with --container-runtime-endpoint; \
             select the OCI runtime in the configuration of the external runtime"
        );
        Ok(containerd)
    }

    /// The container runtime's endpoint: the configured one, or that of the managed containerd, which this starts.
    async fn start_containerd(&self, containerd: &Containerd) -> Result<PathBuf> {
        let named = self.args.container_runtime_endpoint.as_deref();
        let named = named.map(|named| Path::new(named.strip_prefix("unix://").unwrap_or(named)));
        external_runtime::record_socket(&self.dir, named)
            .context("failed to record the container runtime endpoint")?;
        if let Some(socket) = named {
            return Ok(socket.to_owned());
        }
        containerd.ready().await?;
        Ok(containerd.socket())
    }

    async fn cgroup_root(&self, endpoint: &Path) -> Result<String> {
        let root = &self.args.kubelet.cgroup_root;
        match self.args.container_runtime_endpoint {
            Some(_) => external_runtime::cgroup_root(endpoint, root).await,
            None => Ok(root.clone()),
        }
    }

    async fn work(
        &self,
        (config, containerd): (KubeletConfig, Containerd),
        joined: &Joined,
        servers: Endpoints,
        token: Option<&str>,
        tasks: &Tasks,
        stop: CancellationToken,
    ) -> Result<()> {
        let client = servers.client();
        let membership = &joined.membership;
        let dns = cluster_dns::new(membership);
        let pods = Arc::new(pod_network::Pods::new(
            dns.clone(),
            &self.dir,
            self.args.container_runtime_endpoint.is_none(),
            !self.args.upstream_timings,
        ));
        let external_conf_dir =
            self.args.container_runtime_endpoint.as_ref().map(|_| cni::DEFAULT_CONF_DIR.into());
        let network = NodeNetwork {
            name: self.name.clone(),
            ips: joined.ips,
            args: self.args.pod_network.clone(),
            cluster_cidr: membership.cluster_cidr,
            conf_dirs: [containerd.cni_conf_dir()].into_iter().chain(external_conf_dir).collect(),
            ipam_dir: containerd.ipam_dir(),
            pods: pods.clone(),
            own_range: watch::Sender::default(),
            here: watch::Sender::default(),
            proxies: watch::Sender::default(),
            paths: watch::Sender::default(),
            neighbors: watch::Sender::default(),
            reported: watch::Sender::default(),
            stored_addresses: watch::Sender::default(),
            conditions: Conditions::default(),
            rivals: watch::Sender::default(),
            probe_pod: watch::Sender::default(),
            resync: Arc::default(),
        };
        let containerd = Arc::new(containerd);
        let host = self.host(&config, &containerd, &network, &servers);
        let recorder = Recorder::alone(client.clone(), "rkube-agent", &self.name);
        let keeper = Keeper::start(host, &pods, &network.conditions, recorder).await;
        let keeper = tokio::sync::Mutex::new(keeper);
        let resolver = dns.resolver.clone();
        let self_test = SelfTest {
            network: &network,
            resolver: &resolver,
            cluster_dns: membership.cluster_dns,
            cluster_domain: &membership.cluster_domain,
            proxy: &pods.proxy,
        };
        let unreachable = watch::Sender::default();
        let runtime = Arc::new(rkube_cri::Containerd::new(&config.container_runtime_endpoint));
        let around = services::NodeState {
            name: self.name.clone(),
            ips: joined.ips,
            here: network.here.subscribe(),
            host_ports: pods.host_ports(),
            unreachable: unreachable.subscribe(),
            proxy: pods.proxy.clone(),
            agent_dir: self.dir.clone(),
            admitted: self.args.pod_network.pod_network_clients.clone(),
        };
        let kubelet = || {
            let client = client.clone();
            let runtime = runtime.clone();
            let pods = pods.clone();
            rkube_kubelet::run(config.clone(), client, runtime, pods, tasks.clone(), stop.clone())
        };
        let keep_runtime = async {
            match self.args.container_runtime_endpoint {
                // An external runtime is not supervised.
                Some(_) => std::future::pending().await,
                None => tasks.supervise("containerd", || containerd.supervise()).await,
            }
        };
        let keep_network = || async { match network.follow(client.clone()).await {} };
        let keep_policies =
            || async { match policies::follow(client.clone(), &network, membership).await {} };
        let keep_firewall =
            || async { match network.keep_firewall_open(membership.cluster_dns).await {} };
        let check_network = || async {
            match network::check(&client, &network, self.args.kubelet.kubelet_port).await {}
        };
        let check_firewall = || async {
            match crate::ingress::firewall::follow(&pods.proxy, &network.conditions).await {}
        };
        let publish_addresses = || async {
            let stored = network.stored_addresses.subscribe();
            let Err(error) = network::machine_addresses::publish(
                client.clone(),
                &self.name,
                network.cluster_cidr,
                stored,
            )
            .await;
            tracing::error!(%error, "failed to read this machine's addresses");
        };
        let keep_host = || async { match keeper.lock().await.run().await {} };
        let test_self = || async { match self_test.run().await {} };
        let publish_conditions =
            || async { match network.conditions.publish(client.clone(), &self.name).await {} };
        let report_rivals = || async {
            match clone::report_rivals(
                joined.ips.primary(),
                network.rivals.subscribe(),
                &network.conditions,
            )
            .await {}
        };
        let probe_nodes = || async {
            let output = (!self.args.upstream_timings).then_some(&unreachable);
            match network::probes::follow(client.clone(), &network, output).await {}
        };
        let follow_servers = || async {
            let other = OtherCluster::new(membership, token);
            match servers::follow(&servers, &self.files, other).await {}
        };
        let keep_certificate = || async {
            let addresses = joined.ips.iter().collect();
            let Err(error) =
                Renewal { servers: &servers, files: &self.files, addresses }.keep().await;
            tracing::error!("failed to keep this node's certificate renewed: {error:#}");
        };
        let follow_address = || async {
            let has_fixed_address = self.args.kubelet.node_ip.is_some();
            let server = if has_fixed_address { None } else { self.servers.first() };
            let server = server.map(String::as_str);
            let Err(error) =
                OwnAddress { conditions: &network.conditions, ips: joined.ips, server }
                    .follow()
                    .await;
            tracing::error!(%error, "failed to watch this machine's addresses");
        };
        let others = async {
            tokio::join!(
                tasks.supervise("api-servers", follow_servers),
                tasks.supervise("address", follow_address),
                tasks.supervise("certificate", keep_certificate),
                tasks.supervise("clock", || async {
                    match clock::watch(&servers, &self.name).await {}
                }),
                tasks.supervise("host", keep_host),
                tasks.supervise("self-test", test_self),
                tasks.supervise("conditions", publish_conditions),
                tasks.supervise("rivals", report_rivals),
                tasks.supervise("pod-network", keep_network),
                tasks.supervise("pod-network-check", check_network),
                tasks.supervise("node-probes", probe_nodes),
                tasks.supervise("policies", keep_policies),
                tasks.supervise("firewall", keep_firewall),
                tasks.supervise("firewall-check", check_firewall),
                tasks.supervise("machine-addresses", publish_addresses),
                services::follow(
                    client.clone(),
                    around,
                    dns,
                    membership,
                    &self.args.ingress,
                    tasks
                ),
                keep_runtime,
            )
        };
        tokio::select! {
            outcome = tasks.finish("kubelet", kubelet) => outcome.context("the kubelet failed"),
            _ = others => bail!("the node's background tasks exited unexpectedly"),
        }
    }

    fn host(
        &self,
        config: &KubeletConfig,
        containerd: &Arc<Containerd>,
        network: &NodeNetwork,
        servers: &Endpoints,
    ) -> Host {
        let is_managed = self.args.container_runtime_endpoint.is_none();
        Host {
            config: config.clone(),
            families: network.cluster_cidr.families(),
            pod_cidrs: network.own_range.subscribe(),
            containerd: is_managed.then(|| containerd.clone()),
            has_log_mounts: var_log::is_published(config, Path::new(var_log::ROOT)),
            data_dir_id: rkube_kubelet::directory_id(&self.dir),
            clock: servers.clock(),
            network_resync: network.resync.clone(),
        }
    }

    fn kubelet_config(
        &self,
        endpoint: &Path,
        cgroup_root: String,
        Joined { membership, ips }: &Joined,
    ) -> KubeletConfig {
        let is_managed = self.args.container_runtime_endpoint.is_none();
        KubeletConfig {
            managed_runtime_cni_dir: is_managed.then(|| plugin_dir().into()),
            node_name: self.name.clone(),
            node_ip: Some(*ips),
            kubelet_address: ips.listen_address(self.args.kubelet.kubelet_address),
            data_dir: self.dir.clone(),
            container_runtime_endpoint: endpoint.display().to_string(),
            cgroup_root,
            tls_cert_file: Some(self.files.certificate()),
            tls_private_key_file: Some(self.files.key()),
            client_ca_file: Some(self.files.ca()),
            cluster_dns: vec![membership.cluster_dns],
            cluster_domain: membership.cluster_domain.clone(),
            cluster_id: membership.cluster_id.clone(),
            ..self.args.kubelet.clone()
        }
    }
}
