//! `/processes/NAMESPACE/POD/CONTAINER`: what Docker can do with a container's processes, and Kubernetes cannot.
//!
//! | Route | Effect |
//! | --- | --- |
//! | `GET` | Lists them. |
//! | `POST /signal?number=N` | Sends a signal to the main one. |
//! | `POST /exec?user=USER` | Like the subresource `exec` over SPDY, as another user. |

use super::handler::{Body, Query, Shared, json, text};
use super::stream::{find, is_spdy, running, runtime_error, streams, switching_to};
use crate::host::cgroup::names;
use crate::pod::spec::containers::find_any;
use crate::pod::spec::{accounts, security};
use anyhow::{Context as _, Result, anyhow, ensure};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use nix::sys::signal::Signal;
use nix::sys::stat::Mode;
use rkube_api::accounts::User;
use rkube_api::extensions::docker::Account;
use rkube_cri::Store;
use rkube_cri::store::{Process, ProcessOptions};
use rkube_streaming::spdy::server::{Input, status_frame};
use rkube_streaming::spdy::{self, StreamOptions};
use rkube_wire::diagnostics::ContainerProcess;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::sync::Mutex;

/// The unit of the times in `/proc/PID/stat`.
const TICKS_PER_SECOND: u64 = 100;
/// How long a client may take to close the connection after the last frame.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);

pub async fn serve(
    shared: &Shared,
    [namespace, name, container]: [&str; 3],
    path: &[&str],
    request: Request<Incoming>,
) -> Result<Response<Body>, Response<Body>> {
    let context = &shared.context;
    let pod = find(shared, namespace, name)?;
    let id = running(shared, namespace, name, container).await?.id;
    match (request.method().clone(), path) {
        (Method::GET, []) => {
            let of_pod = context.config.cgroup_of(&pod.uid().unwrap_or_default());
            let pids = context.cgroups.processes(&names::of_container(&of_pod, &id));
            let pids = pids.map_err(|error| {
                text(
                    StatusCode::INTERNAL_SERVER_ERROR,
                    format!("failed to list processes: {error}\n"),
                )
            })?;
            Ok(json(&Vec::from_iter(pids.into_iter().filter_map(describe))))
        }
        (Method::POST, ["signal"]) => {
            let number = Query::of(&request).get("number").and_then(|text| text.parse().ok());
            let number = number.ok_or_else(|| text(StatusCode::BAD_REQUEST, "invalid signal\n"))?;
            context.runtime.signal(&id, number).await.map_err(runtime_error)?;
            Ok(text(StatusCode::OK, ""))
        }
        (Method::POST, ["exec"]) => exec(shared, &pod, container, &id, request)
            .await
            .map_err(|error| text(StatusCode::BAD_REQUEST, format!("{error:#}\n"))),
        _ => Err(text(StatusCode::NOT_FOUND, "404 page not found\n")),
    }
}

/// `None` if the process has exited.
fn describe(pid: i32) -> Option<ContainerProcess> {
    let read = |name| fs::read(format!("/proc/{pid}/{name}")).ok();
    let read = |name| Some(String::from_utf8_lossy(&read(name)?).into_owned());
    let stat = read("stat")?;
    let status = read("status")?;
    let field = |index| crate::host::processes::stat_field::<u64>(&stat, index);
    let uids = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
    Some(ContainerProcess {
        uid: uids.split_whitespace().nth(1)?.parse().ok()?,
        pid: pid.try_into().ok()?,
        parent: field(1)?,
        cpu_seconds: (field(11)? + field(12)?) / TICKS_PER_SECOND,
        command: read("cmdline")?.trim_end_matches('\0').replace('\0', " "),
    })
}

/// Resolves `USER[:GROUP]` with the container's current files.
async fn resolve(
    shared: &Shared,
    pod: &Pod,
    container: &str,
    id: &str,
    text: &str,
) -> Result<User> {
    let (user, group) = Account::parse_user(text).map_err(|why| anyhow!("user {text:?} {why}"))?;
    let pid = shared.context.runtime.container_pid(id).await?;
    let accounts = accounts::read(Path::new(&format!("/proc/{pid}/root")))?;
    let user = accounts.user(user, group).context("no such user or group")?;
    let (spec, _) = find_any(pod, container).context("the pod has no such container")?;
    ensure!(
        user.uid != 0 || !security::must_be_non_root(pod, &spec),
        "user {text:?} is root, and the container has runAsNonRoot"
    );
    Ok(user)
}

/// A directory that is removed on drop.
struct Fifos(PathBuf);

impl Drop for Fifos {
    fn drop(&mut self) {
        // The cleanup of the pod removes what is left.
        let _ = fs::remove_dir_all(&self.0);
    }
}

async fn exec(
    shared: &Shared,
    pod: &Pod,
    container: &str,
    id: &str,
    mut request: Request<Incoming>,
) -> Result<Response<Body>> {
    let config = &shared.context.config;
    let query = Query::of(&request);
    let command = query.all("command");
    let (tty, stdin, ..) = streams(&query);
    ensure!(
        is_spdy(&request) && !command.is_empty(),
        "a command and an upgrade to SPDY are required"
    );
    let user = resolve(shared, pod, container, id, query.get("user").unwrap_or_default()).await?;

    let name = format!("exec-{}", jiff::Timestamp::now().as_nanosecond());
    let dir = Fifos(config.pod_dir(&pod.uid().unwrap_or_default()).join(&name));
    fs::create_dir(&dir.0)?;
    let paths = ["stdin", "stdout", "stderr"].map(|name| dir.0.join(name));
    paths.iter().try_for_each(|path| nix::unistd::mkfifo(path, Mode::S_IRUSR | Mode::S_IWUSR))?;
    // Reading the FIFO of stdin is left to the shim. The receiver only keeps its data if the client closes it early.
    let [held, stdout, stderr] =
        paths.each_ref().map(|path| pipe::OpenOptions::new().open_receiver(path));
    let held = held?;
    let stdout = stdout?;
    let stderr = stderr?;
    // A terminal merges the standard error into the standard output.
    let outputs = if tty {
        drop(stderr);
        [Some(stdout), None]
    } else {
        [Some(stdout), Some(stderr)]
    };
    let input = pipe::OpenOptions::new().open_sender(&paths[0])?;
    let fifos = [stdin.then_some(&*paths[0]), Some(&*paths[1]), (!tty).then_some(&*paths[2])];
    let options = ProcessOptions {
        command: &command,
        uid: user.uid,
        gid: user.gid,
        groups: &user.groups,
        tty,
        fifos,
    };
    let process = Store::new(&config.container_runtime_endpoint).exec(id, &name, &options).await?;

    let client = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        let _kept = (dir, held);
        let options = StreamOptions { stdin, stdout: true, stderr: !tty, tty };
        let has_exited = match client.await {
            Ok(client) => relay(TokioIo::new(client), options, &process, input, outputs).await,
            Err(_) => false,
        };
        // These calls fail if the container has exited, which also removes the process.
        if !has_exited && process.signal(Signal::SIGKILL as u32).await.is_ok() {
            let _ = process.wait().await;
        }
        let _ = process.delete().await;
    });
    Ok(switching_to(spdy::UPGRADE))
}

/// Copies the streams. Returns false if the client disconnects before the process exits.
async fn relay(
    client: impl AsyncRead + AsyncWrite,
    options: StreamOptions,
    process: &Process,
    stdin: pipe::Sender,
    [stdout, stderr]: [Option<pipe::Receiver>; 2],
) -> bool {
    let (mut from, to) = tokio::io::split(client);
    let to = Mutex::new(to);
    let send = async |frame: Vec<u8>| {
        let mut to = to.lock().await;
        to.write_all(&frame).await.and(to.flush().await)
    };
    let mut input = std::pin::pin!(async {
        let mut stdin = Some(stdin);
        // A process may exit without reading its input, so errors are ignored.
        while let Ok(input) = options.read_input(&mut from).await {
            match (input, &mut stdin) {
                (Input::Data(bytes), Some(stdin)) => drop(stdin.write_all(&bytes).await),
                (Input::Size(width, height), _) => drop(process.resize(width, height).await),
                _ => drop((stdin.take(), process.close_stdin().await)),
            }
        }
    });
    let copy = async |stream: usize, fifo: Option<pipe::Receiver>| {
        let (Some(mut fifo), mut buffer) = (fifo, vec![0; 32 << 10]) else { return Ok(()) };
        loop {
            let count = fifo.read(&mut buffer).await?;
            send(options.output_frame(stream, &buffer[..count])).await?;
            if count == 0 {
                return std::io::Result::Ok(());
            }
        }
    };
    let output = async {
        tokio::try_join!(copy(0, stdout), copy(1, stderr))?;
        let exit = process.wait().await;
        let frame = status_frame(exit.as_ref().copied().map_err(|error| error.message.as_str()));
        send(frame).await
    };
    let has_exited = tokio::select! {
        sent = output => sent.is_ok(),
        () = &mut input => return false,
    };
    // Closing with unread input would reset the connection, and discard output.
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, input).await;
    has_exited
}
