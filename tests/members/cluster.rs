//! Runs control plane members as processes, with helpers for requests and fault injection.

use crate::net::Net;
use crate::run::{CommandOutput, eventually, run};
use rkube_client::Endpoints;
use rkube_testing::process::{
    append_to_log, kill_and_reap, print_log_tail, read_log, send_signal, spawn_with_log,
};
use serde_json::Value;
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus};
use std::sync::Mutex;
use std::time::Duration;

pub const RKUBE: &str = env!("CARGO_BIN_EXE_rkube");
pub const RKUBECTL: &str = env!("CARGO_BIN_EXE_rkubectl");

/// In seconds; longer than an election takes on a busy machine.
pub const TIMEOUT_SECS: u64 = 20;

/// Machines for members m1, m2, … on a dedicated network. Member indexes start at 0.
pub struct Cluster {
    dir: tempfile::TempDir,
    pub net: Net,
    processes: Vec<Mutex<Option<Child>>>,
    runtime: tokio::runtime::Runtime,
}

impl Cluster {
    /// Creates the machines without starting any member.
    pub fn machines(count: usize) -> Self {
        let dir = tempfile::Builder::new().prefix("rkube-members-").tempdir().expect("a directory");
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(2).enable_all().build();
        Cluster {
            dir,
            net: Net::new(count),
            processes: (0..count).map(|_| Mutex::new(None)).collect(),
            runtime: runtime.expect("a runtime"),
        }
    }

    /// Starts `count` voters; the first bootstraps the cluster.
    pub fn start(count: usize) -> Self {
        let cluster = Cluster::machines(count);
        cluster.bootstrap(0);
        cluster.join_all(1..count);
        cluster
    }

    /// Starts the first member of a new cluster.
    pub fn bootstrap(&self, member: usize) {
        self.spawn(member, &[]);
        self.await_ready(member);
    }

    /// Joins members through the first one, sequentially, and waits until all are voters.
    pub fn join_all(&self, members: std::ops::Range<usize>) {
        let voters = members.end;
        let token = self.token(0, &["--role=any"]);
        for member in members {
            self.spawn(member, &["--join", &self.url(0), "--token", &token]);
            self.await_ready(member);
        }
        self.await_voters(voters);
    }

    pub fn count(&self) -> usize {
        self.processes.len()
    }

    pub fn name(&self, member: usize) -> String {
        format!("m{}", member + 1)
    }

    pub fn url(&self, member: usize) -> String {
        format!("https://{}:6443", self.net.address(member))
    }

    pub fn data_dir(&self, member: usize) -> PathBuf {
        self.dir.path().join(self.name(member))
    }

    /// A path in this cluster's directory.
    pub fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    pub fn kubeconfig(&self, member: usize) -> String {
        self.data_dir(member).join("admin.kubeconfig").display().to_string()
    }

    /// Builds an `rkube` command that runs in a member's network namespace.
    fn command(&self, member: usize, args: &[&str]) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.net.namespace(member), RKUBE]).args(args);
        command
    }

    fn server(&self, member: usize, more: &[&str]) -> Command {
        let address = self.net.address(member);
        let dir = self.data_dir(member);
        let mut command = self.command(member, &["server", "--no-agent"]);
        command.args(["--node-name", &self.name(member), "--bind-address", &address]);
        command.args(["--advertise-address", &address]).arg("--data-dir").arg(dir).args(more);
        command
    }

    /// Starts a member, appending to its log.
    pub fn spawn(&self, member: usize, more: &[&str]) {
        self.start_process(member, self.server(member, more));
    }

    /// Starts a member with a limit on open file descriptors.
    pub fn spawn_limited(&self, member: usize, descriptors: usize) {
        let server = self.server(member, &[]);
        let mut command = Command::new("prlimit");
        command.arg(format!("--nofile={descriptors}:{descriptors}"));
        command.arg(server.get_program()).args(server.get_args());
        self.start_process(member, command);
    }

    fn start_process(&self, member: usize, mut command: Command) {
        let log = self.log_file(&self.name(member));
        let child = spawn_with_log(&mut command, log);
        let former = self.processes[member].lock().unwrap().replace(child);
        assert!(former.is_none(), "member {member} runs already");
    }

    /// A file `<name>.log` that is shown when a test fails.
    pub fn log_file(&self, name: &str) -> File {
        append_to_log(&self.dir.path().join(format!("{name}.log")))
    }

    /// Starts a server that is expected to exit, and waits for it.
    pub fn server_ends(&self, member: usize, more: &[&str]) -> CommandOutput {
        let before = self.log(member).len();
        self.spawn(member, more);
        let status = self.await_end(member);
        let log = self.log(member);
        let stderr = log[before..].to_owned();
        CommandOutput { code: status.code().unwrap_or(-1), stdout: String::new(), stderr }
    }

    /// A member's complete log.
    pub fn log(&self, member: usize) -> String {
        read_log(&self.dir.path().join(format!("{}.log", self.name(member))))
    }

    /// Waits until a member's process exits.
    #[track_caller]
    pub fn await_end(&self, member: usize) -> ExitStatus {
        let mut process = self.processes[member].lock().unwrap();
        let child = process.as_mut().expect("a running member");
        let status =
            eventually("a member ends", TIMEOUT_SECS, || child.try_wait().expect("a child"));
        *process = None;
        status
    }

    pub fn runs(&self, member: usize) -> bool {
        let mut process = self.processes[member].lock().unwrap();
        process.as_mut().is_some_and(|child| child.try_wait().expect("a child").is_none())
    }

    pub fn signal(&self, member: usize, signal: &str) {
        let process = self.processes[member].lock().unwrap();
        send_signal(process.as_ref().expect("a running member"), signal).ok();
    }

    /// Kills a member with SIGKILL.
    pub fn kill(&self, member: usize) {
        let child = self.processes[member].lock().unwrap().take();
        let mut child = child.expect("a running member");
        child.kill().expect("kill");
        child.wait().expect("wait");
    }

    /// Stops a member gracefully.
    #[track_caller]
    pub fn stop(&self, member: usize) {
        self.signal(member, "TERM");
        let status = self.await_end(member);
        assert!(status.success(), "{status}: {}", self.log(member));
    }

    /// Runs `rkube` for a member's data directory.
    pub fn rkube(&self, member: usize, args: &[&str]) -> CommandOutput {
        let dir = self.data_dir(member).display().to_string();
        run(RKUBE, &[args, &["--data-dir", &dir]].concat())
    }

    /// Runs rkubectl against a single member.
    pub fn rkubectl(&self, member: usize, args: &[&str]) -> CommandOutput {
        self.kubectl(RKUBECTL, member, args)
    }

    /// Runs a kubectl against one member. `--server` keeps rkubectl from failing over to the other members in the
    /// kubeconfig.
    pub fn kubectl(&self, program: &str, member: usize, args: &[&str]) -> CommandOutput {
        let kubeconfig = self.kubeconfig(member);
        let url = self.url(member);
        run(program, &[&["--kubeconfig", &kubeconfig, "--server", &url], args].concat())
    }

    pub fn token(&self, member: usize, args: &[&str]) -> String {
        self.rkube(member, &[&["token", "create"], args].concat()).ok().trim().to_owned()
    }

    /// Runs a future on the cluster's runtime.
    pub fn block_on<F: Future>(&self, work: F) -> F::Output {
        self.runtime.block_on(work)
    }

    pub fn runtime(&self) -> &tokio::runtime::Handle {
        self.runtime.handle()
    }

    /// A client that fails over between these members, with the credentials of `owner`.
    pub fn client(&self, owner: usize, members: &[usize]) -> kube::Client {
        let _context = self.runtime.enter();
        let urls: Vec<String> = members.iter().map(|&member| self.url(member)).collect();
        let text = std::fs::read_to_string(self.kubeconfig(owner)).expect("a kubeconfig");
        let kubeconfig = kube::config::Kubeconfig::from_yaml(&text).expect("a kubeconfig");
        let options = kube::config::KubeConfigOptions::default();
        let config = kube::Config::from_custom_kubeconfig(kubeconfig, &options);
        let config = self.runtime.block_on(config).expect("a configuration");
        Endpoints::new(config, &urls).expect("a client").client()
    }

    /// The response to a GET, or `None` if there is none within `limit`.
    pub fn get(&self, client: &kube::Client, path: &str, limit: Duration) -> Option<ApiResponse> {
        self.block_on(async { tokio::time::timeout(limit, get(client, path)).await.ok()? })
    }

    /// The member list as reported to this client; empty on failure.
    pub fn members_by(&self, client: &kube::Client) -> Vec<Value> {
        let response = self.get(client, "/apis/rkube.dev/v1/members", Duration::from_secs(3));
        let response = response.filter(|a| a.code == 200);
        response.and_then(|a| a.body["items"].as_array().cloned()).unwrap_or_default()
    }

    /// Waits until a member is ready.
    #[track_caller]
    pub fn await_ready(&self, member: usize) {
        let ready = || {
            assert!(self.runs(member), "{} ended:\n{}", self.name(member), self.log(member));
            if !std::path::Path::new(&self.kubeconfig(member)).exists() {
                return None;
            }
            let client = self.client(member, &[member]);
            let response = self.get(&client, "/readyz", Duration::from_secs(1));
            response.filter(|response| response.code == 200)
        };
        eventually("a member serves", TIMEOUT_SECS, ready);
    }

    /// Waits until there are `voters` voters, one leader and no lag. Returns the leader.
    #[track_caller]
    pub fn await_voters(&self, voters: usize) -> usize {
        self.await_members(voters, 0)
    }

    /// Like [`Self::await_voters`], but tolerates the small lag that members have under load.
    #[track_caller]
    pub fn await_health(&self, voters: usize) -> usize {
        self.await_members(voters, 100)
    }

    #[track_caller]
    fn await_members(&self, voters: usize, lag: u64) -> usize {
        let running = (0..self.count()).filter(|&m| self.runs(m));
        let clients: Vec<kube::Client> = running.map(|m| self.client(m, &[m])).collect();
        let mut tries = 0;
        eventually(&format!("{voters} members vote and none lags"), TIMEOUT_SECS, || {
            tries += 1;
            settled(&self.members_by(&clients[tries % clients.len()]), voters, lag)
        })
    }

    /// Prints the tail of every log, for debugging a failure.
    fn show_logs(&self) {
        let entries = std::fs::read_dir(self.dir.path()).into_iter().flatten().flatten();
        let mut logs: Vec<PathBuf> = entries.map(|e| e.path()).collect();
        logs.retain(|path| path.extension().is_some_and(|e| e == "log"));
        logs.sort();
        for path in logs {
            print_log_tail(&path, 60);
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.show_logs();
            if std::env::var_os("RKUBE_KEEP").is_some() {
                self.dir.disable_cleanup(true);
            }
        }
        for process in &self.processes {
            let child = process.lock().map(|mut process| process.take()).unwrap_or_default();
            if let Some(mut child) = child {
                kill_and_reap(&mut child);
            }
        }
    }
}

/// An HTTP response.
#[derive(Debug)]
pub struct ApiResponse {
    pub code: u16,
    pub warning: Option<String>,
    pub body: Value,
}

async fn get(client: &kube::Client, path: &str) -> Option<ApiResponse> {
    use http_body_util::BodyExt;
    let request = http::Request::get(path).body(kube::client::Body::empty()).expect("a request");
    let response = client.send(request).await.ok()?;
    let (head, body) = response.into_parts();
    let body = body.collect().await.ok()?.to_bytes();
    let warning = head.headers.get("warning").and_then(|w| w.to_str().ok()).map(str::to_owned);
    let body = serde_json::from_slice(&body).unwrap_or_default();
    Some(ApiResponse { code: head.status.as_u16(), warning, body })
}

/// The leader, if there are exactly `voters` members, all healthy voters and at most `lag` behind.
fn settled(members: &[Value], voters: usize, lag: u64) -> Option<usize> {
    let good = |m: &Value| {
        let lags = m["status"]["lag"].as_u64().is_none_or(|behind| behind > lag);
        m["spec"]["voter"] == true && m["status"]["health"] == "Ok" && !lags
    };
    if members.len() != voters || !members.iter().all(good) {
        return None;
    }
    leader_in(members)
}

fn leader_in(members: &[Value]) -> Option<usize> {
    let leader = members.iter().find(|m| m["status"]["role"] == "leader")?;
    let number: usize = leader["metadata"]["name"].as_str()?.strip_prefix('m')?.parse().ok()?;
    number.checked_sub(1)
}
