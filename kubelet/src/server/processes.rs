//! `/processes/NAMESPACE/POD/CONTAINER`: what Docker can do with a container's processes, and Kubernetes cannot.
//!
//! | Route | Effect |
//! | --- | --- |
//! | `GET` | Lists them. |
//! | `POST /signal?number=N` | Sends a signal to the main one. |
//! | `POST /exec?user=USER` | Like the subresource `exec`, as another user. |

use super::handler::{Body, Query, Shared, json, text};
use super::sessions;
use super::stream::{find, running, runtime_error};
use crate::host::cgroup::names;
use crate::pod::spec::containers::find_any;
use crate::pod::spec::{accounts, security};
use anyhow::{Context as _, Result, anyhow, ensure};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use rkube_api::accounts::User;
use rkube_api::extensions::docker::Account;
use rkube_wire::diagnostics::ContainerProcess;
use std::fs;
use std::path::Path;

/// The unit of the times in `/proc/PID/stat`.
const TICKS_PER_SECOND: u64 = 100;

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
        (Method::POST, ["exec"]) => {
            let named = Query::of(&request).get("user").unwrap_or_default().to_owned();
            let user = resolve(shared, &pod, container, &id, &named).await;
            let user =
                user.map_err(|error| text(StatusCode::BAD_REQUEST, format!("{error:#}\n")))?;
            sessions::exec_as(shared, id, Some(user), request)
        }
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
