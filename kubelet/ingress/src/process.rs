//! The proxy's process. Its standard input is the listening socket on which it serves the [agent](crate::control).
//!
//! # Guarantees
//!
//! - It reads nothing from a client while it has privileges. The agent binds the ports.
//! - It keeps serving without an agent, but not for longer than [`ORPHAN_TIMEOUT`], because its endpoints become outdated.
//! - After SIGTERM it accepts no connection, and finishes the requests in flight.

use crate::control::{self, Greeting, Request, Update};
use crate::proxy::Proxy;
use crate::settings::Settings;
use crate::shares::Capacity;
use crate::sources::Keyring;
use crate::table::Table;
use crate::workers::DRAIN_TIMEOUT;
use nix::sys::prctl;
use nix::unistd::{Gid, Uid, getpid, setgid, setgroups, setuid};
use parking_lot::Mutex;
use rkube_net::policy::kernel::PROXY_UID;
use std::collections::HashMap;
use std::io::{self, Result};
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

const ORPHAN_TIMEOUT: Duration = Duration::from_secs(300);
/// Above that of the agent, so that the kernel kills the proxy first, and below that of most pods.
const OOM_SCORE_ADJUSTMENT: &str = "0";

/// Gives up all privileges. The process must still have one thread.
pub fn confine() -> Result<()> {
    prctl::set_name(c"rkube-proxy")?;
    let score = "/proc/self/oom_score_adj";
    if std::fs::read_to_string(score)?.starts_with('-') {
        std::fs::write(score, OOM_SCORE_ADJUSTMENT)?;
    }
    setgroups(&[])?;
    setgid(Gid::from_raw(PROXY_UID))?;
    setuid(Uid::from_raw(PROXY_UID))?;
    Ok(prctl::set_no_new_privs()?)
}

struct Server {
    state: Mutex<State>,
    /// Each attached agent holds a receiver.
    agents: watch::Sender<()>,
    attachments: tokio::sync::Notify,
}

struct State {
    proxy: Proxy,
    table: Arc<Table>,
    keyring: Keyring,
}

/// Serves until SIGTERM, or until no agent has been attached for too long.
pub async fn run(settings_json: &str) -> Result<()> {
    let settings: Settings = serde_json::from_str(settings_json)?;
    let mut terminations = signal(SignalKind::terminate())?;
    let listener = UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    let proxy = Proxy::new(&settings, Capacity::of_machine()?)?;
    let connections = proxy.connections.clone();
    let server = Arc::new(Server {
        state: Mutex::new(State { proxy, table: Arc::default(), keyring: Keyring::default() }),
        agents: watch::Sender::default(),
        attachments: tokio::sync::Notify::new(),
    });
    let accepting = server.clone();
    let runtime = Handle::current();
    std::thread::Builder::new().spawn(move || accepting.accept(&listener, &runtime))?;
    tokio::select! {
        _ = terminations.recv() => {}
        () = server.until_orphaned() => tracing::warn!("the Ingress proxy stops, because no agent runs"),
    }
    server.state.lock().proxy.ports.clear();
    connections.close();
    if tokio::time::timeout(DRAIN_TIMEOUT, connections.wait()).await.is_err() {
        let count = connections.len();
        tracing::warn!(count, "closing Ingress connections that are still in use");
    }
    Ok(())
}

impl Server {
    async fn until_orphaned(&self) {
        loop {
            self.agents.closed().await;
            if tokio::time::timeout(ORPHAN_TIMEOUT, self.attachments.notified()).await.is_err() {
                return;
            }
        }
    }

    fn accept(self: Arc<Self>, listener: &UnixListener, runtime: &Handle) {
        for stream in listener.incoming() {
            let server = self.clone();
            let runtime = runtime.clone();
            let serve = |stream: UnixStream| {
                std::thread::Builder::new().spawn(move || {
                    if let Err(error) = server.serve(&stream, &runtime) {
                        tracing::warn!(%error, "failed to serve a request of the agent");
                    }
                })
            };
            if let Err(error) = stream.and_then(serve) {
                tracing::warn!(%error, "failed to accept a connection of the agent");
                std::thread::sleep(Duration::from_secs(1));
            }
        }
    }

    fn serve(&self, mut stream: &UnixStream, runtime: &Handle) -> Result<()> {
        let (request, listeners) = control::receive(stream, u32::MAX)?;
        match request {
            Request::Attach => {
                let _attached = self.agents.subscribe();
                self.attachments.notify_one();
                self.greet(stream)?;
                io::copy(&mut stream, &mut io::sink()).map(drop)
            }
            Request::Update(update) => {
                self.state.lock().update(*update);
                control::send(stream, &(), [])
            }
            Request::Listen(sockets) => {
                self.state.lock().proxy.listen(sockets.into_iter().zip(listeners).collect())?;
                control::send(stream, &(), [])
            }
            Request::Test(namespace, test) => {
                let tester = self.state.lock().proxy.tester();
                control::send(stream, &runtime.block_on(tester.test(namespace, test)), [])
            }
            Request::Counts => {
                let counts = self.state.lock().proxy.counts();
                control::send(stream, &counts, [])
            }
            Request::LoggedRequests(site) => {
                let requests = self.state.lock().proxy.logged_requests(&site);
                control::send(stream, &requests, [])
            }
        }
    }

    fn greet(&self, stream: &UnixStream) -> Result<()> {
        let ports = &self.state.lock().proxy.ports;
        let numbers = ports.keys().map(|socket| socket.port).collect();
        let greeting = Greeting { pid: getpid().as_raw(), ports: numbers };
        control::send(stream, &greeting, ports.values().map(|port| &port.listener))
    }
}

impl State {
    fn update(&mut self, Update { routes, keys, upstreams }: Update) {
        if let Some(routes) = routes {
            self.table = Arc::new(routes.table());
        }
        if let Some(keys) = keys {
            self.keyring.update(keys);
        }
        let mut by_backend = HashMap::<_, _>::from_iter(upstreams);
        let backends = self.table.backends.iter();
        let upstreams = backends.map(|backend| by_backend.remove(backend).unwrap_or_default());
        let certificates = self.keyring.certificates(&self.table);
        self.proxy.update(self.table.clone(), upstreams.collect(), certificates);
    }
}
