//! The node's managed containerd: configuration, startup and the pause image.
//!
//! containerd is started detached and outlives the agent, so that an agent restart does not affect containers. An agent
//! reuses a containerd that already listens on the socket, and restarts one that dies or whose program was
//! replaced; containers keep running meanwhile.

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;
use rkube_cri::oci::Platform;
use rkube_kubelet::host::oci_runtime::{self, Choice, OciRuntime, RUNC_HANDLER};
use rkube_kubelet::host::processes::Process;
use rkube_kubelet::host::{overlay, processes};
use rkube_kubelet::images::pause;
use rkube_net::cni;
use rkube_process::{descriptors, file, host, programs};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::process::Command;
use tokio::sync::Notify;
use tokio::time::Instant;

/// How long containerd may take to start listening. It typically takes 0.1 s.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The back-off between restarts of a containerd that keeps exiting. It doubles up to a low maximum, because no pod can
/// start or stop meanwhile.
const MIN_RESTART_DELAY: Duration = Duration::from_millis(500);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(5);
/// A containerd that ran for this long is restarted without delay.
const STABLE_UPTIME: Duration = Duration::from_secs(5);
/// Has the [`installed_program`] from which a containerd was started. `/proc` would show only a wrapper's last program.
const PROGRAM_VARIABLE: &str = "RKUBE_CONTAINERD_PROGRAM";
/// The start of an HTTP/2 connection: the preface, and empty settings.
const HTTP2_GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The Node Resource Interface plugin, which is enabled by default since containerd 2.
const NRI: &str = "io.containerd.nri.v1.nri";
/// The runtime handler for crun. A drop-in file may define the handler `crun`, and TOML allows each table only once.
const CRUN_HANDLER: &str = "rkube-crun";

/// A containerd that keeps all its files in one directory.
pub struct Containerd {
    dir: PathBuf,
    /// Registry mirrors as `(host, url)`. Plain HTTP is allowed.
    mirrors: Vec<(String, String)>,
    selinux: bool,
    /// Entries to add to containerd's `NO_PROXY`.
    direct: String,
    /// The file of crun, if crun is the default runtime.
    crun: Option<PathBuf>,
    /// The [`installed_program`] that the running containerd was last found to be.
    verified_program: Mutex<Option<String>>,
    /// Requests a restart from [`Containerd::supervise`].
    restart: Notify,
}

impl Containerd {
    pub fn new(dir: PathBuf, mirrors: Vec<(String, String)>) -> Self {
        Containerd {
            dir,
            mirrors,
            selinux: false,
            direct: String::new(),
            crun: None,
            verified_program: Mutex::default(),
            restart: Notify::new(),
        }
    }

    /// Sets whether containerd labels containers for SELinux.
    pub fn with_selinux(self, selinux: bool) -> Self {
        Containerd { selinux, ..self }
    }

    /// Bypasses the proxy for pulls from these comma-separated domains and addresses.
    pub fn with_no_proxy(self, direct: String) -> Self {
        Containerd { direct, ..self }
    }

    /// Chooses the default OCI runtime, and logs the choice. A trial container gets a cgroup below `cgroup_root`.
    pub async fn with_oci_runtime(self, setting: OciRuntime, cgroup_root: &str) -> Result<Self> {
        let working_crun = async {
            let crun =
                oci_runtime::find_crun(&std::env::var_os("PATH").unwrap_or_default()).await?;
            oci_runtime::try_crun(&crun, &self.dir.join("trial"), cgroup_root).await?;
            Ok(crun)
        };
        let crun = match setting.choose(working_crun).await? {
            Choice::Crun(file) => {
                let reason = "it created a trial container";
                tracing::info!(reason, file = %file.display(), "the default OCI runtime is crun");
                Some(file)
            }
            Choice::Runc(reason) => {
                tracing::info!(reason, "the default OCI runtime is runc");
                None
            }
        };
        Ok(Containerd { crun, ..self })
    }

    /// The file of crun, if crun is the default runtime.
    pub fn crun(&self) -> Option<&Path> {
        self.crun.as_deref()
    }

    /// Whether containerd runs another program than the installed one. It starts the installed shim for each pod, and
    /// does not understand that of a later release.
    pub fn is_outdated(&self) -> bool {
        let Some(installed) = installed_program() else { return false };
        let mut verified = self.verified_program.lock();
        if verified.as_ref() == Some(&installed) {
            return false;
        }
        let Ok(processes) = self.processes() else { return false };
        let is_outdated = processes.iter().any(|process| {
            process.variable(PROGRAM_VARIABLE).is_some_and(|started| started != installed)
        });
        *verified = (!is_outdated).then_some(installed);
        is_outdated
    }

    /// Whether containerd runs, but its socket has been deleted.
    pub fn lacks_socket(&self) -> bool {
        let is_deleted = self.socket().try_exists().is_ok_and(|exists| !exists);
        is_deleted && self.present().is_ok_and(|pids| !pids.is_empty())
    }

    /// Makes [`Containerd::supervise`] restart containerd, unless the installed program would fail.
    pub async fn request_restart(&self) -> Result<()> {
        self.check_installed().await?;
        self.restart.notify_one();
        Ok(())
    }

    /// Checks that the installed program runs, and accepts the configuration.
    async fn check_installed(&self) -> Result<()> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let config = self.config_file();
        let arguments = ["--config", &*config.to_string_lossy(), "config", "dump"];
        let dumped = programs::run(&path, "containerd", &arguments).await;
        dumped.map(drop).context("the installed containerd fails")
    }

    /// The path of the gRPC socket.
    pub fn socket(&self) -> PathBuf {
        self.dir.join("containerd.sock")
    }

    /// The directory of the CNI configuration.
    pub fn cni_conf_dir(&self) -> PathBuf {
        self.dir.join("cni")
    }

    /// The directory in which the IPAM plugin keeps its leases.
    pub fn ipam_dir(&self) -> PathBuf {
        self.dir.join("ipam")
    }

    /// The directory for the administrator's drop-in configuration files.
    fn additions_dir(&self) -> PathBuf {
        self.dir.join("conf.d")
    }

    /// Starts containerd unless it is running, and returns once it can create sandboxes. Restarts it if it exits
    /// meanwhile.
    pub async fn ready(&self) -> Result<()> {
        let began = Instant::now();
        loop {
            let outcome = async {
                self.ensure().await?;
                self.while_running(self.import_pause()).await
            };
            match outcome.await {
                Err(error) if began.elapsed() < START_TIMEOUT && !is_missing(&error) => {
                    tracing::warn!("failed to set up containerd, will retry: {error:#}");
                    tokio::time::sleep(MIN_RESTART_DELAY).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Starts containerd unless it is running, and returns once it listens. Restarts it if its configuration has
    /// changed, or a working program has replaced it.
    async fn ensure(&self) -> Result<()> {
        let is_changed = self.write_config()?;
        if self.wait_for_present().await? {
            if is_changed {
                self.stop("its configuration has changed").await?;
            } else if self.is_outdated() && self.check_installed().await.is_ok() {
                self.stop("its program was replaced").await?;
            } else {
                return Ok(());
            }
        }
        let log = self.dir.join("containerd.log");
        if log.exists() {
            // Keep the previous process's log.
            std::fs::rename(&log, self.dir.join("containerd.log.1"))?;
        }
        let out = std::fs::File::create(&log)
            .with_context(|| format!("failed to create containerd's log {}", log.display()))?;
        let mut child = Command::from(descriptors::command("containerd"))
            .arg("--config")
            .arg(self.config_file())
            .env(PROGRAM_VARIABLE, installed_program().unwrap_or_default())
            .env("NO_PROXY", rkube_transport::proxy::no_proxy_with(&self.direct))
            // Shims write the spec of each exec there, including the container's environment. The default is
            // /tmp, and an inherited directory disappears at logout. A longer path could exceed the limit
            // for terminal sockets.
            .env("XDG_RUNTIME_DIR", &self.dir)
            .stdin(Stdio::null())
            .stdout(out.try_clone()?)
            .stderr(out)
            .process_group(0)
            .spawn()
            .context("failed to start containerd (is the package containerd installed?)")?;
        let deadline = Instant::now() + START_TIMEOUT;
        while !self.listens().await {
            if let Some(status) = child.try_wait()? {
                bail!("containerd exited during startup ({status}); see {}", log.display());
            }
            if Instant::now() > deadline {
                child
                    .kill()
                    .await
                    .context("failed to kill containerd, which is not listening on its socket")?;
                bail!(
                    "timed out waiting for containerd to listen on its socket; see {}",
                    log.display()
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Stops the running containerd. Containers keep running.
    async fn stop(&self, reason: &str) -> Result<()> {
        let present = self.present()?;
        tracing::info!(?present, reason, "restarting containerd");
        for pid in present {
            kill(Pid::from_raw(pid), Signal::SIGTERM).context("failed to stop containerd")?;
        }
        let gone = async {
            while !self.present().is_ok_and(|pids| pids.is_empty()) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(START_TIMEOUT, gone)
            .await
            .context("timed out waiting for containerd to exit")
    }

    /// Whether a containerd that was started earlier is listening. A process that runs but does not listen is starting
    /// or exiting, so this waits for it: two would conflict over the same files.
    async fn wait_for_present(&self) -> Result<bool> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            if self.listens().await {
                return Ok(true);
            }
            let present = self.present()?;
            if present.is_empty() {
                return Ok(false);
            }
            if Instant::now() > deadline {
                tracing::warn!(?present, "containerd is not listening on its socket, killing it");
                processes::kill_and_wait(&present);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The PIDs of the processes that run with this configuration file.
    fn present(&self) -> Result<Vec<i32>> {
        Ok(self.processes()?.iter().map(|process| process.pid).collect())
    }

    fn processes(&self) -> Result<Vec<Process>> {
        let config = self.config_file();
        let mut all = processes::all().context("failed to list processes")?;
        // That is the command line of `check_installed`.
        all.retain(|process| {
            process.is_containerd(&config) && process.value_of("config").is_none()
        });
        Ok(all)
    }

    async fn listens(&self) -> bool {
        UnixStream::connect(self.socket()).await.is_ok()
    }

    fn config_file(&self) -> PathBuf {
        self.dir.join("config.toml")
    }

    /// Restarts containerd whenever it exits or that is requested, for as long as this is polled.
    pub async fn supervise(&self) {
        let mut last = None;
        loop {
            tokio::select! {
                ran = self.wait_for_exit() => {
                    let pause = next_delay(last, ran);
                    last = Some(pause);
                    tracing::warn!(?ran, ?pause, "containerd exited, restarting it");
                    tokio::time::sleep(pause).await;
                }
                () = self.restart.notified() => {
                    // It may have been restarted since the request.
                    if (self.is_outdated() || self.lacks_socket())
                        && let Err(error) = self.stop("its program or its socket was replaced").await
                    {
                        tracing::warn!("failed to stop containerd: {error:#}");
                    }
                }
            }
            if let Err(error) = self.ready().await {
                tracing::error!("failed to restart containerd: {error:#}");
            }
        }
    }

    /// Runs `work`, and fails if containerd exits first. Some clients would wait forever for the next containerd, which
    /// nothing starts meanwhile.
    async fn while_running<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            done = work => done,
            ran = self.wait_for_exit() => bail!("containerd exited {ran:?} after it started"),
        }
    }

    /// Returns once nothing listens on the socket, with the time that this took.
    ///
    /// An open connection detects an exit immediately, regardless of which process started containerd. containerd may
    /// also close an idle connection, so a new connection must fail as well.
    async fn wait_for_exit(&self) -> Duration {
        let began = Instant::now();
        while let Ok(mut connection) = UnixStream::connect(self.socket()).await {
            // After SIGTERM, containerd would wait two minutes for an incomplete handshake. A failure ends the read too.
            let _ = connection.write_all(HTTP2_GREETING).await;
            let mut greeting = [0; 256];
            while connection.read(&mut greeting).await.is_ok_and(|read| read > 0) {}
        }
        began.elapsed()
    }

    /// Imports the pause image if it is missing.
    async fn import_pause(&self) -> Result<()> {
        let runtime = rkube_cri::Containerd::new(&self.socket().to_string_lossy());
        pause::import(&runtime, &self.socket()).await
    }

    /// Writes the configuration files. Returns whether the main file existed with different content.
    fn write_config(&self) -> Result<bool> {
        let write = |path: PathBuf, text: &str| -> Result<()> {
            if let Some(parent) = path.parent() {
                std::fs::create_dir_all(parent)
                    .with_context(|| format!("failed to create {}", parent.display()))?;
            }
            file::write(&path, text.as_bytes(), file::PUBLIC)
                .with_context(|| format!("failed to write {}", path.display()))
        };
        std::fs::create_dir_all(self.cni_conf_dir())?;
        std::fs::create_dir_all(self.dir.join("root"))?;
        std::fs::create_dir_all(self.additions_dir())?;
        let path = self.config_file();
        let text = self.config()?;
        let before = std::fs::read_to_string(&path).ok();
        write(path, &text)?;
        self.remove_stale_mirrors()?;
        for (host, url) in &self.mirrors {
            write(self.dir.join("certs.d").join(host).join("hosts.toml"), &mirror_config(url))?;
        }
        Ok(before.is_some_and(|before| before != text))
    }

    /// Removes the files of mirrors that are no longer configured. A file that the administrator wrote or edited stays.
    fn remove_stale_mirrors(&self) -> Result<()> {
        for entry in std::fs::read_dir(self.dir.join("certs.d")).into_iter().flatten().flatten() {
            let file = entry.path().join("hosts.toml");
            let text = std::fs::read_to_string(&file).unwrap_or_default();
            let is_generated = text.split('"').nth(1).is_some_and(|url| text == mirror_config(url));
            if is_generated && !self.mirrors.iter().any(|(host, _)| entry.file_name() == **host) {
                tracing::info!(file = %file.display(), "removing a registry mirror that is no longer configured");
                std::fs::remove_file(&file)
                    .with_context(|| format!("failed to remove {}", file.display()))?;
            }
        }
        Ok(())
    }

    /// The generated configuration, followed by the tables of the drop-in files in name order.
    fn config(&self) -> Result<String> {
        let dir = self.additions_dir();
        let reading = || format!("failed to read {}", dir.display());
        let entries: std::io::Result<Vec<_>> =
            std::fs::read_dir(&dir).with_context(reading)?.collect();
        let files = entries.with_context(reading)?.into_iter().map(|entry| entry.path());
        let mut files: Vec<_> =
            files.filter(|f| f.extension().is_some_and(|e| e == "toml")).collect();
        files.sort();
        let mut added = String::new();
        for file in files {
            let text = std::fs::read_to_string(&file)
                .with_context(|| format!("failed to read {}", file.display()))?;
            added += tables(&text).with_context(|| format!("{}", file.display()))?;
        }
        // TOML allows each table only once.
        let nri = if added.contains(NRI) { String::new() } else { nri(&self.dir) };
        let (snapshotter, unpacking) = if self.supports_overlays() {
            ("", String::new())
        } else {
            (NATIVE_SNAPSHOTTER, native_unpacking())
        };
        let general = config(&self.dir, self.selinux, snapshotter);
        Ok(format!("{general}{}{nri}{unpacking}{added}", self.runtimes()))
    }

    /// The name of the default runtime handler, followed by the tables of the handlers.
    fn runtimes(&self) -> String {
        let handler = |name: &str, program: &str| {
            let table = format!("plugins.\"io.containerd.grpc.v1.cri\".containerd.runtimes.{name}");
            let d = self.dir.display();
            format!(
                r#"    [{table}]
      runtime_type = "io.containerd.runc.v2"
      [{table}.options]
        Root = "{d}/run/{program}"
"#
            )
        };
        let (default, crun) = match &self.crun {
            Some(file) => {
                let binary = format!("        BinaryName = \"{}\"\n", file.display());
                (CRUN_HANDLER, handler(CRUN_HANDLER, "crun") + &binary)
            }
            None => (RUNC_HANDLER, String::new()),
        };
        format!("    default_runtime_name = \"{default}\"\n{}{crun}", handler(RUNC_HANDLER, "runc"))
    }

    /// Whether the default snapshotter works on the file system of containerd's directory. The kubelet reports any other
    /// obstacle to overlayfs.
    fn supports_overlays(&self) -> bool {
        if overlay::is_supported_in(&self.dir.join("root")).unwrap_or(true) {
            return true;
        }
        tracing::warn!(
            dir = %self.dir.display(),
            "overlayfs does not support this file system, so each container gets a copy of its \
             image; put the data directory on ext4, XFS or a container volume to avoid that"
        );
        false
    }
}

const NATIVE_SNAPSHOTTER: &str = "    snapshotter = \"native\"\n";

/// From containerd 2.1 on, the transfer service pulls, and unpacks only for the snapshotters that it lists.
fn native_unpacking() -> String {
    let Platform { os, architecture } = Platform::host();
    format!(
        "[[plugins.\"io.containerd.transfer.v1.local\".unpack_config]]\n    platform = \"{os}/{architecture}\"\n{NATIVE_SNAPSHOTTER}"
    )
}

/// Identifies the file of containerd in `PATH`, and its version.
fn installed_program() -> Option<String> {
    let file = programs::find(&std::env::var_os("PATH")?, "containerd")?;
    let metadata = file.metadata().ok()?;
    Some(format!("{}:{}:{}", metadata.ino(), metadata.size(), metadata.mtime()))
}

/// The tables of a drop-in file, without its `version` key, which the generated configuration sets.
fn tables(text: &str) -> Result<&str> {
    let mut at = 0;
    for line in text.split_inclusive('\n') {
        let plain = line.trim();
        if plain.starts_with('[') {
            break;
        }
        let key = plain.split('=').next().unwrap_or_default().trim();
        ensure!(
            plain.is_empty() || plain.starts_with('#') || key == "version",
            "{plain:?} is outside of any TOML table; the table for a runtime is \
             [plugins.\"io.containerd.grpc.v1.cri\".containerd.runtimes.NAME]"
        );
        at += line.len();
    }
    Ok(&text[at..])
}

/// Whether the error is a missing binary, which a retry cannot fix.
fn is_missing(error: &anyhow::Error) -> bool {
    let source = error.root_cause().downcast_ref::<std::io::Error>();
    source.is_some_and(|error| error.kind() == std::io::ErrorKind::NotFound)
}

/// The delay before the next restart, given the previous delay and how long the process ran.
fn next_delay(last: Option<Duration>, ran: Duration) -> Duration {
    match last {
        Some(last) if ran < STABLE_UPTIME => (last * 2).clamp(MIN_RESTART_DELAY, MAX_RESTART_DELAY),
        _ => Duration::ZERO,
    }
}

/// Moves the NRI socket. By default containerd would take over the socket of the machine's own containerd.
fn nri(dir: &Path) -> String {
    format!("[plugins.\"{NRI}\"]\n  socket_path = \"{}/nri/nri.sock\"\n", dir.display())
}

/// The directory in which containerd looks for CNI plugins.
pub fn plugin_dir() -> &'static str {
    cni::plugin_dir().unwrap_or(cni::PLUGIN_DIRS[0])
}

/// The configuration file up to the runtimes. Nothing is shared with another containerd on the machine.
///
/// `restrict_oom_score_adj` keeps containers at or above containerd's own score, which is `oom_score` unless the node
/// lacks CAP_SYS_RESOURCE. `ip_pref` makes a pod's first IP one of the cluster's primary IP family. AppArmor profiles
/// cannot be loaded from a user namespace.
fn config(dir: &Path, selinux: bool, snapshotter: &str) -> String {
    let apparmor = if host::in_user_namespace() { "  disable_apparmor = true\n" } else { "" };
    let d = dir.display();
    let pause = rkube_api::extensions::images::PAUSE_IMAGE;
    let plugins = plugin_dir();
    format!(
        r#"version = 2
root = "{d}/root"
state = "{d}/run"
oom_score = -999
[grpc]
  address = "{d}/containerd.sock"
[ttrpc]
  address = "{d}/containerd.sock.ttrpc"
[plugins."io.containerd.internal.v1.opt"]
  path = "{d}/root/opt"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{pause}"
  restrict_oom_score_adj = true
  enable_cdi = true
  enable_selinux = {selinux}
{apparmor}  netns_mounts_under_state_dir = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "{plugins}"
    ip_pref = "cni"
    conf_dir = "{d}/cni"
  [plugins."io.containerd.grpc.v1.cri".registry]
    config_path = "{d}/certs.d"
  [plugins."io.containerd.grpc.v1.cri".containerd]
{snapshotter}"#
    )
}

/// The `hosts.toml` of a registry that is replaced by the mirror at `url`.
fn mirror_config(url: &str) -> String {
    // containerd 1.6 requires the table, and cannot parse IPv6 brackets in a table name.
    format!("server = \"{url}\"\ncapabilities = [\"pull\", \"resolve\"]\n[host]\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::CommandExt;

    #[test]
    fn restart_delay_doubles_until_a_stable_run() {
        let second = Duration::from_secs(1);
        let mut last = None;
        let mut pause = || {
            last = Some(next_delay(last, second));
            last.unwrap().as_millis()
        };
        let pauses: Vec<u128> = (0..10).map(|_| pause()).collect();
        assert_eq!(pauses, [0, 500, 1000, 2000, 4000, 5000, 5000, 5000, 5000, 5000]);
        assert_eq!(next_delay(Some(second), STABLE_UPTIME + second), Duration::ZERO);
    }

    #[test]
    fn a_mirror_ends_with_its_flag_unless_its_file_was_edited() {
        let dir = tempfile::tempdir().unwrap();
        let file = |host: &str| dir.path().join("certs.d").join(host).join("hosts.toml");
        let start = |hosts: &[&str]| {
            let mirrors = hosts.iter().map(|host| ((*host).into(), "http://mirror".into()));
            Containerd::new(dir.path().to_owned(), mirrors.collect()).write_config().unwrap();
        };
        start(&["kept", "dropped", "edited"]);
        std::fs::write(file("edited"), mirror_config("http://mirror") + "# mine\n").unwrap();
        start(&["kept"]);
        assert_eq!(
            ["kept", "dropped", "edited"].map(|host| file(host).exists()),
            [true, false, true]
        );
    }

    #[test]
    fn drop_in_files_are_appended_to_the_config() {
        let dir = tempfile::tempdir().unwrap();
        let containerd = Containerd::new(dir.path().to_owned(), Vec::new());
        assert!(!containerd.write_config().unwrap(), "a first configuration replaces none");
        assert!(!containerd.write_config().unwrap());
        let add = |text: &str| std::fs::write(dir.path().join("conf.d/vm.toml"), text).unwrap();
        add("# mine\nversion = 2\n\n[plugins.x]\n  a = 1\n");
        assert!(containerd.write_config().unwrap());
        let written = std::fs::read_to_string(dir.path().join("config.toml")).unwrap();
        assert!(written.ends_with("/nri/nri.sock\"\n[plugins.x]\n  a = 1\n"), "{written}");
        add(&format!("[plugins.'{NRI}']\n  disable = true\n"));
        assert_eq!(containerd.config().unwrap().matches(NRI).count(), 1, "it replaces ours");
        add("root = '/'\n[x]\n");
        let message = format!("{:#}", containerd.write_config().unwrap_err());
        assert!(
            message.contains("vm.toml: \"root = '/'\" is outside of any TOML table"),
            "{message}"
        );
    }

    #[tokio::test]
    async fn starting_containerd_is_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let containerd = Containerd::new(dir.path().to_owned(), Vec::new());
        assert!(!containerd.wait_for_present().await.unwrap(), "none runs");
        let mut command = std::process::Command::new("sh");
        command.arg0("containerd").args(["-c", "read line", "--config"]).stdin(Stdio::piped());
        let mut other = command.arg(containerd.config_file()).spawn().unwrap();
        // A process that has only just started shows no arguments yet.
        while containerd.present().unwrap().is_empty() {
            tokio::task::yield_now().await;
        }
        let waiting = containerd.wait_for_present();
        tokio::pin!(waiting);
        assert!(futures::poll!(&mut waiting).is_pending());
        let _listener = tokio::net::UnixListener::bind(containerd.socket()).unwrap();
        assert!(waiting.await.unwrap());
        other.kill().unwrap();
        other.wait().unwrap();
    }

    #[tokio::test]
    async fn work_fails_when_containerd_exits() {
        let dir = tempfile::tempdir().unwrap();
        let containerd = Containerd::new(dir.path().to_owned(), Vec::new());
        let listener = tokio::net::UnixListener::bind(containerd.socket()).unwrap();
        let for_ever = std::future::pending::<Result<()>>();
        let working = tokio::spawn(async move { containerd.while_running(for_ever).await });
        let (connection, _) = listener.accept().await.unwrap();
        assert!(!working.is_finished());
        drop(listener);
        drop(connection);
        let message = working.await.unwrap().unwrap_err().to_string();
        assert!(message.starts_with("containerd exited"), "{message}");
    }
}
