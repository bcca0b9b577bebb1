//! Acts on the running containers of a service: copies files, runs a command, restarts.

use crate::binds::wait_for;
use crate::file_sync::{self, Route, Transfer};
use crate::state::container_status as status;
use http::Method;
use rkube_api::object::{is_finished, name, text};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::stream::{self, Streams};
use serde_json::Value;
use std::time::Duration;

/// How long a container may take to start, after the previous one has stopped.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The containers of a service.
pub struct Containers<'a> {
    pub namespace: &'a str,
    /// The label selector of their pods.
    pub selector: String,
    /// The container's name in each pod.
    pub name: &'a str,
}

/// The state of a service's pods.
#[derive(Debug, PartialEq)]
pub enum Pods {
    Running(Vec<Value>),
    /// The container has exited in a pod, so it cannot receive files.
    Exited,
    Absent,
}

/// Classifies the pods of a service; `None` while a container is starting.
fn classify(pods: &[Value], container: &str) -> Option<Pods> {
    let mut running = Vec::new();
    let mut has_exited = false;
    let mut has_finished = false;
    for pod in pods.iter().filter(|pod| pod["metadata"]["deletionTimestamp"].is_null()) {
        let state = &status(pod, container)["state"];
        let waiting = text(&state["waiting"]["reason"]);
        if is_finished(pod) {
            has_finished = true;
        } else if state["running"].is_object() {
            running.push(pod.clone());
        } else if state["terminated"].is_object()
            || matches!(waiting, "CrashLoopBackOff" | "Stopped")
        {
            has_exited = true;
        } else {
            return None;
        }
    }
    if has_exited {
        return Some(Pods::Exited);
    }
    // A Job keeps the pods of its earlier attempts, so finished pods count only if none runs.
    if !running.is_empty() {
        return Some(Pods::Running(running));
    }
    Some(if has_finished { Pods::Exited } else { Pods::Absent })
}

impl Containers<'_> {
    fn collection(&self) -> String {
        format!("/api/v1/namespaces/{}/pods", self.namespace)
    }

    async fn wait<T>(
        &self,
        ctx: &Context,
        limit: Duration,
        decide: impl Fn(&[Value]) -> Option<T>,
    ) -> Result<T> {
        let collection = self.collection();
        let waiting = wait_for(ctx.http().await?, &collection, &self.selector, decide);
        tokio::time::timeout(limit, waiting).await.unwrap_or_else(|_| {
            Err(Error::msg(format!("the container did not start within {} s", limit.as_secs())))
        })
    }

    /// The pods, once none is starting. If `are_expected`, it also waits for them to be created.
    pub async fn pods(&self, ctx: &Context, are_expected: bool) -> Result<Pods> {
        let decide = |pods: &[Value]| {
            classify(pods, self.name).filter(|pods| !are_expected || *pods != Pods::Absent)
        };
        self.wait(ctx, START_TIMEOUT, decide).await
    }

    async fn route(&self, ctx: &Context, pod: &Value, prefix: &[&str]) -> Result<Route> {
        let segments = [prefix, &[self.namespace, name(pod), self.name]].concat();
        Route::new(text(&pod["spec"]["nodeName"]), &segments).scoped(ctx, self.namespace).await
    }

    pub async fn copy(&self, ctx: &Context, pod: &Value, transfers: &[Transfer]) -> Result<()> {
        let route = self.route(ctx, pod, &["files", "containers"]).await?;
        file_sync::send(ctx, &route, transfers, |_, _| {}).await
    }

    /// Restarts the container in its pod, with its writable layer, and waits until it has started.
    pub async fn restart(&self, ctx: &Context, pod: &Value) -> Result<()> {
        let route = self.route(ctx, pod, &["restart"]).await?;
        route.send(ctx.http().await?, Method::POST, Vec::new()).await?;
        let count = |pod: &Value| status(pod, self.name)["restartCount"].as_u64();
        let is_restarted = |pods: &[Value]| {
            let current = pods.iter().find(|current| name(current) == name(pod));
            current.is_none_or(|current| count(current) > count(pod)).then_some(())
        };
        let grace = pod["spec"]["terminationGracePeriodSeconds"].as_u64().unwrap_or_default();
        self.wait(ctx, START_TIMEOUT + Duration::from_secs(grace), is_restarted).await
    }

    /// Runs a command and prints its output.
    pub async fn exec(&self, ctx: &Context, pod: &Value, command: &[String]) -> Result<()> {
        let mut info =
            rkube_cli::resource::bare(ctx, ctx.resource("pods").await?, name(pod)).await?;
        info.namespace = Some(self.namespace.to_owned());
        let streams =
            Streams { container: self.name.to_owned(), quiet: true, ..Streams::default() };
        stream::join(ctx, stream::start(ctx, &info, Some(command), &streams).await?, &streams).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn service_is_running_unless_a_container_is_starting_or_has_exited() {
        let pod = |phase: &str, state: Value| json!({"status": {"phase": phase, "containerStatuses": [{"name": "c", "state": state}]}});
        let running = pod("Running", json!({"running": {}}));
        let crashing = pod("Running", json!({"waiting": {"reason": "CrashLoopBackOff"}}));
        let failed = pod("Failed", json!({"terminated": {}}));
        let classify =
            |pods: &[&Value]| classify(&Vec::from_iter(pods.iter().copied().cloned()), "c");
        assert_eq!(classify(&[]), Some(Pods::Absent));
        assert_eq!(classify(&[&running, &pod("Pending", Value::Null)]), None);
        assert_eq!(classify(&[&failed, &running]), Some(Pods::Running(vec![running.clone()])));
        assert_eq!(classify(&[&running, &crashing]), Some(Pods::Exited));
        assert_eq!(classify(&[&failed]), Some(Pods::Exited));
    }
}
