//! Manages rkube as a system service: `rkube install`, `upgrade`, `stop` and `uninstall`.
//!
//! The unit file records the installed role, so it is also written on machines without systemd.

pub mod args;
mod cleanup;
mod processes;
mod programs;
mod systemd;

pub use systemd::service_directory_and_role;

use anyhow::{Context, Error, Result, bail, ensure};
use args::{CleanupArgs, InstallArgs, Role, StopArgs};
use cleanup::Cleanup;
use rkube_admin::args::DataDir;
use rkube_admin::data_dir::Owner;
use rkube_admin::{client, member, token};
use rkube_doctor::{Nodes, Setup};
use rkube_node::NodeArgs;
use rkube_process::dir;
use rkube_process::file::{self, PRIVATE, PUBLIC};
use serde_json::json;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use systemd::{ENVIRONMENT_FILE, UNIT_FILE, systemctl};
use tokio::net::TcpStream;

const CONFIG_DIR: &str = "/etc/rkube";
const CONFIG_FILE: &str = rkube_admin::config_file::SERVICE_FILE;
/// The configuration of a new installation. Making this the flag's default would break pods on existing nodes.
const INITIAL_CONFIG: &str = "seccomp-default: true";
/// Settings that are valid only together.
const NETWORK_VARIABLES: [&str; 3] =
    ["RKUBE_IP_FAMILY", "RKUBE_CLUSTER_CIDR", "RKUBE_SERVICE_CIDR"];
const READY_TIMEOUT: Duration = Duration::from_secs(180);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The service, as its configuration describes it.
pub struct Service {
    /// Whether the service is a server or an agent.
    pub role: Role,
    /// The text of the configuration file, with the flags of this command added.
    pub config: String,
    pub data: DataDir,
    /// The flags of the node.
    pub node: NodeArgs,
    /// The files that the service reads at its start, each with its setting.
    pub files: Vec<(String, PathBuf)>,
    /// The flags of a server; `None` for an agent.
    pub server: Option<Server>,
}

/// The flags of `rkube server` that the installer needs.
pub struct Server {
    /// The address on which the API server listens.
    pub address: SocketAddr,
    /// Whether the server joins an existing control plane.
    pub joins: bool,
    /// Whether the server runs without a node.
    pub no_agent: bool,
    /// Why the server would exit with these settings. It can still be stopped and uninstalled.
    pub invalid: Option<Error>,
}

/// Parses the text of a configuration file, followed by flags, as `rkube server` or `rkube agent` would.
pub type ParseService = fn(Role, &str, &[String]) -> Result<Service>;

/// `rkube install`. Running it again changes the given settings and keeps the others.
pub async fn install(args: &InstallArgs, parse: ParseService) -> Result<()> {
    let installed = systemd::role();
    if let Some(other) = installed.filter(|role| *role != args.role) {
        bail!("`rkube {}` is already installed; remove it with `rkube uninstall`", other.name());
    }
    let service = Service::new(args.role, &with_token(&args.flags)?, parse)?.validated()?;
    let setup = service.setup(installed.is_some());
    // Without a running systemd, this may be an image for other machines.
    let has_systemd = systemd::is_running();
    let report = if args.skip_programs {
        rkube_doctor::examine(&setup).await.without_programs()
    } else if has_systemd {
        rkube_doctor::examine(&setup).await
    } else {
        rkube_doctor::examine_programs(&setup).await
    };
    report.ensure_no_errors(&format!("`rkube {}`", args.role.name()))?;
    report.print_warnings();
    if let Err(error) = service.check_files() {
        // Until the service starts, the files can still be provided.
        ensure!(args.dry_run || !systemd::is_running(), error);
        eprintln!("warning: {error}");
    }
    if args.dry_run {
        println!("this machine can run `rkube {}`", args.role.name());
        return Ok(());
    }
    let file = Path::new(CONFIG_FILE);
    if !args.flags.is_empty() || !file.exists() {
        dir::make_private(Path::new(CONFIG_DIR))?;
        if let Ok(before) = std::fs::read(file) {
            write_file(&file.with_extension("yaml.old"), &before, PRIVATE)?;
        }
        write_file(file, service.config.as_bytes(), PRIVATE)?;
    }
    service.start(true).await?;
    match &service.server {
        Some(server) if installed.is_none() && !server.joins && systemd::is_running() => {
            print_join_commands(&service.kubeconfig(), server.address.port()).await
        }
        _ => Ok(()),
    }
}

/// Reads the token of `--token=-`, which other users of the machine would see in a command line.
fn with_token(flags: &[String]) -> Result<Vec<String>> {
    let resolve = |flag: &String| {
        if flag != "--token=-" {
            return Ok(flag.clone());
        }
        let line = std::io::stdin().lines().next().context("stdin has no token")??;
        Ok(format!("--token={}", line.trim()))
    };
    flags.iter().map(resolve).collect()
}

/// What `rkube doctor` checks for the installed service, if there is one and this user may read its settings.
pub fn installed_setup(parse: ParseService) -> Result<Option<Setup>> {
    if !nix::unistd::geteuid().is_root() {
        return Ok(None);
    }
    let Some(role) = systemd::role() else { return Ok(None) };
    Ok(Some(Service::new(role, &[], parse)?.setup(true)))
}

/// `rkube upgrade`. Changes nothing if this version rejects the configuration.
pub async fn upgrade(parse: ParseService) -> Result<()> {
    let service = Service::installed(parse)?.validated()?;
    if systemd::is_running() {
        service.check_files()?;
    }
    service.start(false).await
}

/// Runs `rkube stop`, with `--all` if `all` is set.
pub async fn stop(all: Option<StopArgs>, parse: ParseService) -> Result<()> {
    installed_role()?;
    if let Some(args) = all {
        return Service::installed(parse)?.cleanup(args)?.run(false).await;
    }
    systemctl(&["stop", "rkube"])?;
    ensure!(
        systemd::is_running(),
        "this machine has no systemd: stop rkube with the init system or shell that started it"
    );
    println!(
        "stopped; containers keep running (--all stops them). To start again: systemctl start rkube"
    );
    Ok(())
}

/// Runs `rkube uninstall`.
pub async fn uninstall(delete_data: bool, args: StopArgs, parse: ParseService) -> Result<()> {
    ensure!(
        !delete_data || systemd::role().is_some(),
        "rkube is not installed here; `rkube cleanup --delete-data --yes` deletes the data that an earlier installation has left"
    );
    let service = Service::installed(parse)?;
    systemctl(&["disable", "rkube"])?;
    service.cleanup(args)?.run(delete_data).await?;
    remove_empty_dirs(&service.node.kubelet.kubelet_root_dir);
    for file in
        [UNIT_FILE.into()].into_iter().chain(programs::copies()).filter(|file| file.exists())
    {
        std::fs::remove_file(&file)
            .with_context(|| format!("failed to remove {}", file.display()))?;
        println!("removed {}", file.display());
    }
    systemctl(&["daemon-reload"])?;
    if delete_data {
        // Remove only the files that rkube wrote: the directory may also hold the backup passphrase.
        for file in [CONFIG_FILE.into(), format!("{CONFIG_FILE}.old")] {
            if std::fs::remove_file(&file).is_ok() {
                println!("removed {file}");
            }
        }
        let _ = std::fs::remove_dir(CONFIG_DIR);
    }
    Ok(())
}

/// Runs `rkube cleanup`.
pub async fn cleanup(args: CleanupArgs, parse: ParseService) -> Result<()> {
    let cleanup = Cleanup::new(&args.data.data_dir, &args.cgroup_root, args.stop)?;
    let dir = cleanup.dir.display();
    if cleanup.owner == Owner::Machine {
        if nix::unistd::geteuid().is_root() && systemd::is_running() && systemd::role().is_some() {
            ensure!(
                Service::installed(parse)?.cleanup(args.stop)?.dir != cleanup.dir,
                "{dir} belongs to the installed service; nothing was changed. Use `rkube stop --all` or `rkube uninstall`"
            );
        }
        ensure!(
            args.yes || !args.delete_data,
            "{dir} holds the data of `rkube server` or `rkube agent`, not of `rkube up`; nothing was changed. To delete \
             its cluster state and volumes, add --yes"
        );
    }
    cleanup.run(args.delete_data).await
}

/// Removes the directories that a node shares with plugins and other runtimes, if they are empty.
fn remove_empty_dirs(kubelet_root: &Path) {
    let socket = kubelet_root.join("device-plugins/kubelet.sock");
    if std::os::unix::net::UnixStream::connect(&socket).is_ok() {
        // Another kubelet is using the directory.
        return;
    }
    let _ = std::fs::remove_file(socket);
    for root in [kubelet_root, Path::new("/var/lib/cni")] {
        for entry in std::fs::read_dir(root).into_iter().flatten().flatten() {
            let _ = std::fs::remove_dir(entry.path());
        }
        let _ = std::fs::remove_dir(root);
    }
}

fn installed_role() -> Result<Role> {
    systemd::role()
        .context("rkube is not installed here; use `rkube cleanup` to stop an instance that was started manually")
}

impl Service {
    fn installed(parse: ParseService) -> Result<Self> {
        Self::new(installed_role()?, &[], parse)
    }

    fn new(role: Role, flags: &[String], parse: ParseService) -> Result<Self> {
        ensure!(
            nix::unistd::geteuid().is_root(),
            "managing the service requires privileges: run this as root"
        );
        let service = match std::fs::read(CONFIG_FILE) {
            Err(error) if error.kind() == ErrorKind::NotFound => parse(role, INITIAL_CONFIG, flags),
            file => {
                let read = || parse(role, &rkube_api::text::decode(&file?)?, flags);
                let headline = |error: &Error| error.to_string().lines().next().map(String::from);
                read().map_err(|error| match parse(role, "", flags) {
                    // The flags cause the same error without the file.
                    Err(own) if !flags.is_empty() && headline(&own) == headline(&error) => own,
                    _ => error.context(format!("failed to load the settings in {CONFIG_FILE}")),
                })
            }
        };
        service.inspect_err(|error| {
            if let Some(help) =
                error.downcast_ref::<clap::Error>().filter(|error| !error.use_stderr())
            {
                help.exit();
            }
        })
    }

    /// Fails if the server would reject its settings. Only warns if the service's environment may complete them.
    fn validated(mut self) -> Result<Self> {
        if let Some(error) = self.server.as_mut().and_then(|server| server.invalid.take()) {
            let variables = std::fs::read_to_string(ENVIRONMENT_FILE).unwrap_or_default();
            let is_network =
                |line: &str| NETWORK_VARIABLES.iter().any(|name| line.starts_with(name));
            ensure!(variables.lines().any(is_network), error);
            eprintln!("warning: without {ENVIRONMENT_FILE}, the settings are invalid: {error:#}");
        }
        Ok(self)
    }

    fn check_files(&self) -> Result<()> {
        for (setting, file) in &self.files {
            // The service's working directory is the root.
            let is_present = Path::new("/").join(file).exists();
            ensure!(
                is_present,
                "the file {} of the setting {setting} does not exist",
                file.display()
            );
        }
        Ok(())
    }

    fn has_node(&self) -> bool {
        self.server.as_ref().is_none_or(|server| !server.no_agent)
    }

    /// What the service needs from the machine.
    pub fn setup(&self, may_be_running: bool) -> Setup {
        let mut nodes = Nodes::None;
        let kubelet = &self.node.kubelet;
        let mut ports = Vec::from_iter(self.server.iter().map(|s| (s.address, "--secure-port")));
        if self.has_node() {
            nodes = Nodes::Host {
                has_external_runtime: self.node.container_runtime_endpoint.is_some(),
            };
            ports.push(((kubelet.kubelet_address, kubelet.kubelet_port).into(), "--kubelet-port"));
        }
        let path = programs::SERVICE_PATH.into();
        let oci_runtime = self.node.oci_runtime;
        let ingress = &self.node.ingress;
        let mut proxy_ports = vec![ingress.ingress_http_port, ingress.ingress_https_port];
        proxy_ports.retain(|port| *port != 0 && self.has_node());
        Setup {
            may_be_running,
            path,
            oci_runtime,
            proxy_ports,
            ..Setup::new(nodes, &self.data.data_dir, ports)
        }
    }

    fn kubeconfig(&self) -> PathBuf {
        self.data.data_dir.join("admin.kubeconfig")
    }

    /// Installs this executable as the service, restarts the service, and waits until it is ready.
    async fn start(&self, at_boot: bool) -> Result<()> {
        let role = self.role.name();
        let command = format!("{} {role} --config {CONFIG_FILE}", programs::install()?.display());
        let unit = Path::new(UNIT_FILE);
        unit.parent().map(std::fs::create_dir_all).transpose()?;
        write_file(unit, systemd::unit(&command).as_bytes(), PUBLIC)?;
        if !systemd::is_running() {
            println!(
                "This machine has no systemd. Configure its init system to keep this command running, and \
                 to stop it by sending SIGTERM to the main process only:\n\n  {command}"
            );
            return Ok(());
        }
        systemctl(if at_boot { &["enable", "rkube"] } else { &["daemon-reload"] })?;
        // `restart` would keep the count of earlier failures, and so does `stop` during the delay before a restart.
        systemctl(&["stop", "rkube"])?;
        // This fails for a unit that is not loaded, which has no count.
        let _ = systemctl(&["reset-failed", "rkube"]);
        systemctl(&["start", "rkube"])?;
        let began = Instant::now();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let ready = self.check_ready().await;
            systemd::check_alive()?;
            let Err(why) = ready else { break };
            ensure!(
                began.elapsed() < READY_TIMEOUT,
                "the service is not ready: {why:#}\n{}",
                systemd::log_tail()?
            );
        }
        println!(
            "rkube {role} {} is running. Settings: {CONFIG_FILE}. Log: journalctl -u rkube",
            rkube_process::version::for_people()
        );
        Ok(())
    }

    async fn check_ready(&self) -> Result<()> {
        if self.server.is_some() {
            tokio::time::timeout(REQUEST_TIMEOUT, client::ready(&self.kubeconfig())).await??;
        }
        if self.has_node() {
            // The kubelet listens once the node has joined and has a container runtime.
            let kubelet = &self.node.kubelet;
            TcpStream::connect((kubelet.kubelet_address, kubelet.kubelet_port))
                .await
                .context("failed to connect to the kubelet")?;
        }
        Ok(())
    }

    fn cleanup(&self, args: StopArgs) -> Result<Cleanup> {
        let cleanup = Cleanup::new(&self.data.data_dir, &self.node.kubelet.cgroup_root, args)?;
        Ok(cleanup.of_service())
    }
}

/// Prints the commands that join further machines.
async fn print_join_commands(kubeconfig: &Path, port: u16) -> Result<()> {
    let client = client::from_kubeconfig(kubeconfig).await?;
    let (_, peer) =
        member::peer_addresses(&client).await?.pop_first().context("the cluster has no members")?;
    let url = format!("https://{}", SocketAddr::new(peer.parse::<SocketAddr>()?.ip(), port));
    for (what, command, role) in [
        ("a node", "agent --server", "node"),
        ("a control plane member (three members tolerate one failure)", "server --join", "any"),
    ] {
        let token =
            token::create(&client, &json!({"role": role, "description": "rkube install"})).await?;
        println!(
            "\nTo add {what}, run this within 24 hours:\n  rkube install {command} {url} --token {token}"
        );
    }
    Ok(())
}

fn write_file(path: &Path, content: &[u8], mode: u32) -> Result<()> {
    file::update(path, content, mode).with_context(|| format!("failed to write {}", path.display()))
}
