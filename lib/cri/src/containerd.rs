//! The containerd client, over its unix socket: CRI v1, and containerd's own event service for process exits.

use crate::config::{
    self as wire, AuthConfig, ContainerConfig, LinuxContainerResources, PodSandboxConfig,
    image_service_client::ImageServiceClient, runtime_service_client::RuntimeServiceClient,
};
use crate::socket::channel;
use crate::{
    Amendments, AttachOptions, Code, Container, CriError, Event, ExecOutput, Features, FsUsage,
    HandlerFeatures, Image, Map, Readiness, Result, Runtime, RuntimeStatus, Sandbox, Stats,
    Version, View,
};
use async_trait::async_trait;
use futures::{StreamExt, stream::BoxStream};
use prost::Message;
use rkube_proto::containerd::{
    Envelope, SubscribeRequest, events_client::EventsClient,
    snapshots::snapshots_client::SnapshotsClient, task::TaskExit, task::TaskOom, tasks,
    tasks::tasks_client::TasksClient,
};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tonic::transport::Channel;

/// The namespace in which containerd's CRI plugin keeps its containers.
const NAMESPACE: &str = "k8s.io";
/// The gRPC message size limit. Listing all containers of a full node stays far below it.
pub(crate) const MAX_MESSAGE_BYTES: usize = 16 << 20;
/// The timeout of read-only calls; a healthy runtime responds in a millisecond.
pub(crate) const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of create, start and remove calls; a longer call means that the runtime hangs.
pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(120);
/// Added to a grace period or a command's timeout before the call itself times out.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(10);
/// The timeout of a pull of any size, after which it is retried.
const PULL_TIMEOUT: Duration = Duration::from_secs(3600);

/// A CRI client for containerd.
#[derive(Clone)]
pub struct Containerd {
    runtime: RuntimeServiceClient<Channel>,
    image: ImageServiceClient<Channel>,
    events: EventsClient<Channel>,
    tasks: TasksClient<Channel>,
    store: crate::Store,
    /// The CRI plugin's directory for volatile state.
    state_dir: Arc<OnceCell<Option<PathBuf>>>,
    pub(crate) snapshots: SnapshotsClient<Channel>,
}

impl Containerd {
    /// Creates a client for `endpoint`, a path or a `unix://` URL. Must be called within a tokio runtime.
    ///
    /// Connects on first use and reconnects when the connection is lost, so containerd may start later.
    pub fn new(endpoint: &str) -> Self {
        let channel = channel(PathBuf::from(endpoint.strip_prefix("unix://").unwrap_or(endpoint)));
        Self {
            runtime: RuntimeServiceClient::new(channel.clone())
                .max_decoding_message_size(MAX_MESSAGE_BYTES),
            image: ImageServiceClient::new(channel.clone())
                .max_decoding_message_size(MAX_MESSAGE_BYTES),
            events: EventsClient::new(channel.clone()),
            tasks: TasksClient::new(channel.clone()),
            state_dir: Arc::default(),
            store: crate::Store::over(channel.clone()),
            snapshots: SnapshotsClient::new(channel),
        }
    }
}

impl Containerd {
    /// Waits until a container's init process has exited, or until `limit`.
    async fn wait_for_exit(&self, id: &str, limit: Duration) {
        let message = tasks::WaitRequest { container_id: id.to_owned(), ..Default::default() };
        let mut tasks = self.tasks.clone();
        // Whatever the result, the stop call that follows handles what is left.
        let _ = tokio::time::timeout(limit, tasks.wait(in_namespace(message, limit))).await;
    }
}

/// A request to one of containerd's native services, which separate their clients' containers by namespace.
pub(crate) fn in_namespace<T>(message: T, timeout: Duration) -> tonic::Request<T> {
    let mut request = request(message, timeout);
    let namespace = tonic::metadata::MetadataValue::from_static(NAMESPACE);
    request.metadata_mut().insert("containerd-namespace", namespace);
    request
}

fn request<T>(message: T, timeout: Duration) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(timeout);
    request
}

fn seconds(count: i64) -> Duration {
    Duration::from_secs(u64::try_from(count).unwrap_or(0))
}

/// Makes one call, turning a failure into an error that names the call and its subject. The deadline is also enforced
/// on the client side, because a runtime that hangs does not read the header.
macro_rules! call {
    ($client:expr, $method:ident, $name:expr, $subject:expr, $timeout:expr, $message:expr) => {{
        let mut client = $client.clone();
        let limit = $timeout;
        let began = std::time::Instant::now();
        let call = client.$method(request($message, limit));
        let response = tokio::time::timeout(limit + TIMEOUT_MARGIN, call).await;
        if let Some(observe) = $crate::OBSERVER.get() {
            observe(stringify!($method), began.elapsed(), !matches!(response, Ok(Ok(_))));
        }
        match response {
            Ok(response) => response
                .map(tonic::Response::into_inner)
                .map_err(|status| CriError::from_status($name, $subject, &status)),
            Err(_) => Err(CriError::new(
                $name,
                $subject,
                Code::DeadlineExceeded,
                format!("no response within {} s", (limit + TIMEOUT_MARGIN).as_secs()),
            )),
        }
    }};
}

/// Treats NotFound as success, for stop and remove calls.
pub(crate) fn ignore_not_found<T>(result: Result<T>) -> Result<()> {
    match result {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}

fn missing(operation: &'static str, subject: &str) -> CriError {
    CriError::new(
        operation,
        subject,
        Code::Other,
        "the container runtime returned an empty response",
    )
}

fn spec(image: &str) -> wire::ImageSpec {
    wire::ImageSpec { image: image.to_owned(), ..wire::ImageSpec::default() }
}

fn readiness(conditions: &[wire::RuntimeCondition], kind: &str) -> Readiness {
    match conditions.iter().find(|condition| condition.r#type == kind) {
        None => Readiness::NotReady(format!("{kind} is not reported")),
        Some(condition) if condition.status => Readiness::Ready,
        Some(condition) => Readiness::NotReady(format!(
            "container runtime {}not ready: {kind}=false reason:{} message:{}",
            if kind == "NetworkReady" { "network " } else { "" },
            condition.reason,
            condition.message
        )),
    }
}

/// The runtime's configuration from its verbose status; null if absent.
pub(crate) fn configuration(info: &Map) -> serde_json::Value {
    info.get("config").and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

fn systemd_cgroups(info: &Map) -> bool {
    let config = &configuration(info)["containerd"];
    let default_name = config["defaultRuntimeName"].as_str().unwrap_or_default();
    config["runtimes"][default_name]["options"]["SystemdCgroup"] == true
}

/// The sandbox image in the runtime's configuration.
fn sandbox_image(info: &BTreeMap<String, String>) -> Option<String> {
    configuration(info)["sandboxImage"].as_str().map(str::to_owned)
}

/// The path of the network namespace in a sandbox's verbose status.
fn netns(info: &Map) -> Option<PathBuf> {
    let info: serde_json::Value = serde_json::from_str(info.get("info")?).ok()?;
    let namespaces = info["runtimeSpec"]["linux"]["namespaces"].as_array()?;
    let network = namespaces.iter().find(|namespace| namespace["type"] == "network")?;
    network["path"].as_str().map(PathBuf::from)
}

/// Applies amendments to an OCI runtime specification.
fn amended(spec: &[u8], amendments: &Amendments<'_>) -> serde_json::Result<Vec<u8>> {
    let mut spec: serde_json::Value = serde_json::from_slice(spec)?;
    for (path, option) in &amendments.mount_options {
        let mounts = spec["mounts"].as_array_mut().into_iter().flatten();
        let at_path = mounts.filter(|mount| mount["destination"] == *path);
        for options in at_path.filter_map(|mount| mount["options"].as_array_mut()) {
            options.push((*option).into());
        }
    }
    if let Some(limit) = amendments.max_processes {
        spec["linux"]["resources"]["pids"]["limit"] = limit.into();
    }
    if amendments.has_cgroup_namespace
        && let Some(namespaces) = spec["linux"]["namespaces"].as_array_mut()
    {
        namespaces.retain(|namespace| namespace["type"] != "cgroup");
        namespaces.push(serde_json::json!({"type": "cgroup"}));
    }
    for (name, soft, hard) in &amendments.rlimits {
        let all = &mut spec["process"]["rlimits"];
        let kind = format!("RLIMIT_{}", name.to_uppercase());
        let others = all.as_array().into_iter().flatten().filter(|other| other["type"] != *kind);
        *all = others
            .cloned()
            .chain([serde_json::json!({"type": kind, "soft": soft, "hard": hard})])
            .collect();
    }
    serde_json::to_vec(&spec)
}

fn handlers(reported: Vec<wire::RuntimeHandler>) -> BTreeMap<String, HandlerFeatures> {
    let convert = |handler: wire::RuntimeHandler| {
        let features = handler.features.unwrap_or_default();
        let features = HandlerFeatures {
            recursive_read_only: features.recursive_read_only_mounts,
            user_namespaces: features.user_namespaces,
        };
        (handler.name, features)
    };
    reported.into_iter().map(convert).collect()
}

fn features(status: wire::StatusResponse, handler: &str) -> Features {
    let config = configuration(&status.info);
    let of_handler = handlers(status.runtime_handlers).remove(handler).unwrap_or_default();
    Features {
        cdi: config["enableCDI"] == true,
        selinux: config["enableSelinux"] == true,
        recursive_read_only: of_handler.recursive_read_only,
        user_namespaces: of_handler.user_namespaces,
        strict_groups: status.features.unwrap_or_default().supplemental_groups_policy,
    }
}

/// Decodes one of containerd's events. Exits of exec processes are ignored.
fn event(envelope: Envelope) -> Option<Event> {
    let body = envelope.event?;
    match envelope.topic.as_str() {
        "/tasks/exit" => {
            let exit = TaskExit::decode(body.value.as_slice()).ok()?;
            (exit.id == exit.container_id).then_some(Event::Exited { id: exit.container_id })
        }
        "/tasks/oom" => {
            let oom = TaskOom::decode(body.value.as_slice()).ok()?;
            Some(Event::OutOfMemory { id: oom.container_id })
        }
        _ => None,
    }
}

impl Containerd {
    /// Whether the default runtime handler uses the systemd cgroup driver. CRI's call for this needs containerd 2.
    ///
    /// # Errors
    /// containerd does not respond.
    pub async fn has_systemd_cgroups(&self) -> Result<bool> {
        Ok(systemd_cgroups(&self.runtime_info().await?))
    }

    /// The `info` map of the runtime's verbose status.
    pub(crate) async fn runtime_info(&self) -> Result<Map> {
        let message = wire::StatusRequest { verbose: true };
        let response = call!(self.runtime, status, "Status", "", QUERY_TIMEOUT, message)?;
        Ok(response.info)
    }

    /// The `info` map of an image's verbose status.
    pub(crate) async fn image_info(&self, image: &str) -> Result<Map> {
        let message = wire::ImageStatusRequest { image: Some(spec(image)), verbose: true };
        let response =
            call!(self.image, image_status, "ImageStatus", image, QUERY_TIMEOUT, message)?;
        match response.image {
            Some(_) => Ok(response.info),
            None => Err(CriError::new("ImageStatus", image, Code::NotFound, "no such image")),
        }
    }
}

#[async_trait]
impl Runtime for Containerd {
    async fn version(&self) -> Result<Version> {
        let message = wire::VersionRequest::default();
        let response = call!(self.runtime, version, "Version", "", QUERY_TIMEOUT, message)?;
        let version = response.runtime_version.trim_start_matches('v').to_owned();
        Ok(Version { name: response.runtime_name, version })
    }

    async fn status(&self) -> Result<RuntimeStatus> {
        let message = wire::StatusRequest::default();
        let response = call!(self.runtime, status, "Status", "", QUERY_TIMEOUT, message)?;
        let conditions = response.status.unwrap_or_default().conditions;
        Ok(RuntimeStatus {
            runtime: readiness(&conditions, "RuntimeReady"),
            network: readiness(&conditions, "NetworkReady"),
            handlers: handlers(response.runtime_handlers),
        })
    }

    async fn features(&self, handler: &str) -> Result<Features> {
        let message = wire::StatusRequest { verbose: true };
        let response = call!(self.runtime, status, "Status", "", QUERY_TIMEOUT, message)?;
        Ok(features(response, handler))
    }

    async fn run_sandbox(&self, config: &PodSandboxConfig, handler: &str) -> Result<String> {
        let name = config.metadata.as_ref().map(|m| m.name.as_str()).unwrap_or_default();
        let message = wire::RunPodSandboxRequest {
            config: Some(config.clone()),
            runtime_handler: handler.to_owned(),
        };
        call!(self.runtime, run_pod_sandbox, "RunPodSandbox", name, CHANGE_TIMEOUT, message)
            .map(|response| response.pod_sandbox_id)
    }

    async fn stop_sandbox(&self, id: &str) -> Result<()> {
        let message = wire::StopPodSandboxRequest { pod_sandbox_id: id.to_owned() };
        ignore_not_found(call!(
            self.runtime,
            stop_pod_sandbox,
            "StopPodSandbox",
            id,
            CHANGE_TIMEOUT,
            message
        ))
    }

    async fn remove_sandbox(&self, id: &str) -> Result<()> {
        let message = wire::RemovePodSandboxRequest { pod_sandbox_id: id.to_owned() };
        ignore_not_found(call!(
            self.runtime,
            remove_pod_sandbox,
            "RemovePodSandbox",
            id,
            CHANGE_TIMEOUT,
            message
        ))
    }

    async fn sandbox_status(&self, id: &str) -> Result<Sandbox> {
        let message =
            wire::PodSandboxStatusRequest { pod_sandbox_id: id.to_owned(), verbose: false };
        call!(self.runtime, pod_sandbox_status, "PodSandboxStatus", id, QUERY_TIMEOUT, message)?
            .status
            .map(Sandbox::from)
            .ok_or_else(|| missing("PodSandboxStatus", id))
    }

    async fn sandbox_netns(&self, id: &str) -> Result<PathBuf> {
        let message =
            wire::PodSandboxStatusRequest { pod_sandbox_id: id.to_owned(), verbose: true };
        let status = call!(
            self.runtime,
            pod_sandbox_status,
            "PodSandboxStatus",
            id,
            QUERY_TIMEOUT,
            message
        )?;
        netns(&status.info).ok_or_else(|| {
            let message = "the runtime reports no network namespace";
            CriError::new("PodSandboxStatus", id, Code::NotFound, message)
        })
    }

    async fn list_sandboxes(&self) -> Result<Vec<Sandbox>> {
        let message = wire::ListPodSandboxRequest::default();
        let response =
            call!(self.runtime, list_pod_sandbox, "ListPodSandbox", "", QUERY_TIMEOUT, message)?;
        Ok(response.items.into_iter().map(Sandbox::from).collect())
    }

    async fn create_container(
        &self,
        sandbox: &str,
        config: &ContainerConfig,
        sandbox_config: &PodSandboxConfig,
    ) -> Result<String> {
        let name = config.metadata.as_ref().map(|m| m.name.as_str()).unwrap_or_default();
        let message = wire::CreateContainerRequest {
            pod_sandbox_id: sandbox.to_owned(),
            config: Some(config.clone()),
            sandbox_config: Some(sandbox_config.clone()),
        };
        call!(self.runtime, create_container, "CreateContainer", name, CHANGE_TIMEOUT, message)
            .map(|response| response.container_id)
    }

    async fn amend_container(&self, id: &str, amendments: &Amendments<'_>) -> Result<()> {
        let mut record = self.store.container(id).await?;
        record.spec.value = amended(&record.spec.value, amendments).map_err(|error| {
            CriError::new("UpdateContainer", id, Code::Other, error.to_string())
        })?;
        self.store.update_container(record).await
    }

    async fn start_container(&self, id: &str) -> Result<()> {
        let message = wire::StartContainerRequest { container_id: id.to_owned() };
        call!(self.runtime, start_container, "StartContainer", id, CHANGE_TIMEOUT, message)?;
        Ok(())
    }

    async fn update_container(&self, id: &str, amounts: &LinuxContainerResources) -> Result<()> {
        let message = wire::UpdateContainerResourcesRequest {
            container_id: id.to_owned(),
            linux: Some(amounts.clone()),
        };
        let name = "UpdateContainerResources";
        call!(self.runtime, update_container_resources, name, id, CHANGE_TIMEOUT, message).map(drop)
    }

    async fn signal(&self, id: &str, signal: u32) -> Result<()> {
        let message =
            tasks::KillRequest { container_id: id.to_owned(), signal, ..Default::default() };
        let mut tasks = self.tasks.clone();
        let sent = tasks.kill(in_namespace(message, QUERY_TIMEOUT)).await;
        ignore_not_found(sent.map_err(|status| CriError::from_status("Kill", id, &status)))
    }

    async fn stream_fifos(&self, id: &str) -> Result<[Option<PathBuf>; 3]> {
        let state_dir = self.state_dir.get_or_try_init(async || {
            let config = configuration(&self.runtime_info().await?);
            Ok::<_, CriError>(config["stateDir"].as_str().map(PathBuf::from))
        });
        let io = state_dir.await?.iter().map(|dir| dir.join("containers").join(id).join("io"));
        // The FIFOs are in the only subdirectory, whose name is random.
        let dir = io.flat_map(std::fs::read_dir).flatten().flatten().next();
        Ok(["stdin", "stdout", "stderr"]
            .map(|name| Some(dir.as_ref()?.path().join(format!("{id}-{name}")))))
    }

    async fn stop_container(
        &self,
        id: &str,
        signal: Option<u32>,
        grace_seconds: i64,
    ) -> Result<()> {
        let mut timeout = grace_seconds.max(0);
        if let Some(signal) = signal
            && timeout > 0
        {
            self.signal(id, signal).await?;
            self.wait_for_exit(id, seconds(timeout)).await;
            // A container that has not exited by now gets SIGKILL.
            timeout = 0;
        }
        let message = wire::StopContainerRequest { container_id: id.to_owned(), timeout };
        let limit = seconds(timeout) + CHANGE_TIMEOUT;
        ignore_not_found(call!(self.runtime, stop_container, "StopContainer", id, limit, message))
    }

    async fn remove_container(&self, id: &str) -> Result<()> {
        let message = wire::RemoveContainerRequest { container_id: id.to_owned() };
        ignore_not_found(call!(
            self.runtime,
            remove_container,
            "RemoveContainer",
            id,
            CHANGE_TIMEOUT,
            message
        ))
    }

    async fn container_status(&self, id: &str) -> Result<Container> {
        let message = wire::ContainerStatusRequest { container_id: id.to_owned(), verbose: false };
        call!(self.runtime, container_status, "ContainerStatus", id, QUERY_TIMEOUT, message)?
            .status
            .map(Container::from)
            .ok_or_else(|| missing("ContainerStatus", id))
    }

    async fn list_containers(&self) -> Result<Vec<Container>> {
        let message = wire::ListContainersRequest::default();
        let response =
            call!(self.runtime, list_containers, "ListContainers", "", QUERY_TIMEOUT, message)?;
        Ok(response.containers.into_iter().map(Container::from).collect())
    }

    async fn container_pid(&self, id: &str) -> Result<u32> {
        let message = wire::ContainerStatusRequest { container_id: id.to_owned(), verbose: true };
        let status =
            call!(self.runtime, container_status, "ContainerStatus", id, QUERY_TIMEOUT, message)?;
        let info = status.info.get("info").and_then(|text| serde_json::from_str(text).ok());
        let pid = info.and_then(|info: serde_json::Value| info["pid"].as_u64()?.try_into().ok());
        pid.filter(|pid| *pid > 0).ok_or_else(|| {
            CriError::new("ContainerStatus", id, Code::NotFound, "the container is not running")
        })
    }

    async fn writable_layer(&self, id: &str) -> Result<Option<std::path::PathBuf>> {
        self.upper_dir(id).await
    }

    async fn reopen_log(&self, id: &str) -> Result<()> {
        let message = wire::ReopenContainerLogRequest { container_id: id.to_owned() };
        call!(
            self.runtime,
            reopen_container_log,
            "ReopenContainerLog",
            id,
            QUERY_TIMEOUT,
            message
        )?;
        Ok(())
    }

    async fn exec_sync(
        &self,
        id: &str,
        command: &[String],
        timeout: Duration,
    ) -> Result<ExecOutput> {
        let message = wire::ExecSyncRequest {
            container_id: id.to_owned(),
            cmd: command.to_vec(),
            timeout: i64::try_from(timeout.as_secs()).unwrap_or(i64::MAX),
        };
        let limit = timeout + TIMEOUT_MARGIN;
        let response = call!(self.runtime, exec_sync, "ExecSync", id, limit, message)?;
        Ok(ExecOutput {
            exit_code: response.exit_code,
            stdout: response.stdout,
            stderr: response.stderr,
        })
    }

    async fn attach_url(&self, options: &AttachOptions) -> Result<String> {
        let message = wire::AttachRequest {
            container_id: options.container.clone(),
            stdin: options.stdin,
            tty: options.tty,
            stdout: options.stdout,
            stderr: options.stderr,
        };
        call!(self.runtime, attach, "Attach", &options.container, QUERY_TIMEOUT, message)
            .map(|response| response.url)
    }

    async fn port_forward_url(&self, sandbox: &str, ports: &[i32]) -> Result<String> {
        let message =
            wire::PortForwardRequest { pod_sandbox_id: sandbox.to_owned(), port: ports.to_vec() };
        call!(self.runtime, port_forward, "PortForward", sandbox, QUERY_TIMEOUT, message)
            .map(|response| response.url)
    }

    async fn image_status(&self, image: &str) -> Result<Option<Image>> {
        let message = wire::ImageStatusRequest { image: Some(spec(image)), verbose: false };
        let response =
            call!(self.image, image_status, "ImageStatus", image, QUERY_TIMEOUT, message)?;
        Ok(response.image.map(Image::from))
    }

    async fn pull_image(&self, image: &str, auth: Option<AuthConfig>) -> Result<String> {
        let auth = auth.map(prefer_identity_token);
        let message =
            wire::PullImageRequest { image: Some(spec(image)), auth, sandbox_config: None };
        call!(self.image, pull_image, "PullImage", image, PULL_TIMEOUT, message)
            .map(|response| response.image_ref)
    }

    async fn list_images(&self) -> Result<Vec<Image>> {
        let message = wire::ListImagesRequest::default();
        let response = call!(self.image, list_images, "ListImages", "", QUERY_TIMEOUT, message)?;
        let mut images: Vec<Image> = response.images.into_iter().map(Image::from).collect();
        // containerd before 1.7 pins no image, and no pod starts without the sandbox image.
        let own = sandbox_image(&self.runtime_info().await?);
        for image in &mut images {
            image.pinned |= own.as_ref().is_some_and(|own| image.tags.contains(own));
        }
        Ok(images)
    }

    async fn remove_image(&self, image: &str) -> Result<()> {
        let message = wire::RemoveImageRequest { image: Some(spec(image)) };
        ignore_not_found(call!(
            self.image,
            remove_image,
            "RemoveImage",
            image,
            CHANGE_TIMEOUT,
            message
        ))
    }

    async fn view_image(&self, image: &str, key: &str) -> Result<View> {
        self.create_view(image, key, crate::views::Access::ReadOnly).await
    }

    async fn create_layer(&self, image: &str, key: &str) -> Result<View> {
        self.create_view(image, key, crate::views::Access::Writable).await
    }

    async fn root_mount(&self, id: &str) -> Result<View> {
        self.mount_of(id).await
    }

    async fn remove_view(&self, key: &str) -> Result<()> {
        self.drop_view(key).await
    }

    async fn image_fs(&self) -> Result<Option<FsUsage>> {
        let message = wire::ImageFsInfoRequest::default();
        let response = call!(self.image, image_fs_info, "ImageFsInfo", "", QUERY_TIMEOUT, message)?;
        let value = |v: Option<wire::UInt64Value>| v.map(|v| v.value).unwrap_or_default();
        Ok(response.image_filesystems.into_iter().next().map(|usage| FsUsage {
            mountpoint: usage.fs_id.unwrap_or_default().mountpoint,
            used_bytes: value(usage.used_bytes),
            inodes_used: value(usage.inodes_used),
        }))
    }

    async fn stats(&self) -> Result<Vec<Stats>> {
        let message = wire::ListContainerStatsRequest::default();
        let response = call!(
            self.runtime,
            list_container_stats,
            "ListContainerStats",
            "",
            QUERY_TIMEOUT,
            message
        )?;
        Ok(response.stats.into_iter().map(Stats::from).collect())
    }

    async fn events(&self) -> Result<BoxStream<'static, Event>> {
        let filters = ["exit", "oom"]
            .map(|what| format!("topic==\"/tasks/{what}\",namespace=={NAMESPACE}"))
            .to_vec();
        // No deadline: the stream lasts as long as the connection.
        let stream = self
            .events
            .clone()
            .subscribe(SubscribeRequest { filters })
            .await
            .map_err(|status| CriError::from_status("Subscribe", "", &status))?
            .into_inner();
        let ended = stream.take_while(|item| futures::future::ready(item.is_ok()));
        Ok(ended.filter_map(|item| async move { item.ok().and_then(event) }).boxed())
    }
}

/// `docker login` keeps the user's name beside an identity token, and containerd would then ignore the token.
fn prefer_identity_token(mut auth: AuthConfig) -> AuthConfig {
    if !auth.identity_token.is_empty() && auth.password.is_empty() {
        auth.username.clear();
    }
    auth
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_without_a_password_does_not_hide_an_identity_token() {
        let sent_name = |password: &str, token: &str| {
            let auth = AuthConfig {
                username: "ann".into(),
                password: password.into(),
                identity_token: token.into(),
                ..AuthConfig::default()
            };
            prefer_identity_token(auth).username
        };
        assert_eq!(sent_name("", "token"), "");
        assert_eq!(sent_name("secret", "token"), "ann");
        assert_eq!(sent_name("", ""), "ann");
    }

    fn envelope(topic: &str, body: Vec<u8>) -> Envelope {
        let event = prost_types::Any { type_url: String::new(), value: body };
        Envelope { topic: topic.into(), event: Some(event), ..Envelope::default() }
    }

    #[test]
    fn only_init_processes_count_as_exits() {
        let exit =
            |id: &str| TaskExit { container_id: "c1".into(), id: id.into(), ..TaskExit::default() };
        let own = envelope("/tasks/exit", exit("c1").encode_to_vec());
        let exec = envelope("/tasks/exit", exit("probe-1").encode_to_vec());
        let oom = envelope("/tasks/oom", TaskOom { container_id: "c2".into() }.encode_to_vec());
        assert_eq!(event(own), Some(Event::Exited { id: "c1".into() }));
        assert_eq!(event(exec), None);
        assert_eq!(event(oom), Some(Event::OutOfMemory { id: "c2".into() }));
        assert_eq!(event(envelope("/tasks/create", Vec::new())), None);
    }

    #[test]
    fn sandbox_image_is_read_from_the_runtime_config() {
        let info = |text: &str| BTreeMap::from([("config".to_owned(), text.to_owned())]);
        let own = sandbox_image(&info(r#"{"sandboxImage": "a/pause:1", "x": 2}"#));
        assert_eq!(own.as_deref(), Some("a/pause:1"));
        for silent in [info("{}"), info("no JSON"), BTreeMap::new()] {
            assert_eq!(sandbox_image(&silent), None);
        }
    }

    #[test]
    fn cgroup_driver_is_that_of_the_default_handler() {
        let with = |usual: &str| {
            let config = serde_json::json!({"containerd": {"defaultRuntimeName": usual,
                "runtimes": {"crun": {"options": {"SystemdCgroup": true}}, "runc": {}}}});
            systemd_cgroups(&Map::from([("config".to_owned(), config.to_string())]))
        };
        assert_eq!([with("crun"), with("runc")], [true, false]);
    }

    #[test]
    fn features_depend_on_the_runtime_handler() {
        let handler = |name: &str, is_capable| wire::RuntimeHandler {
            name: name.into(),
            features: Some(wire::RuntimeHandlerFeatures {
                recursive_read_only_mounts: is_capable,
                user_namespaces: is_capable,
            }),
        };
        let status = wire::StatusResponse {
            info: BTreeMap::from([(
                "config".into(),
                r#"{"enableSelinux": true, "enableCDI": true}"#.into(),
            )]),
            runtime_handlers: vec![handler("", true), handler("vm", false)],
            features: Some(wire::RuntimeFeatures { supplemental_groups_policy: true }),
            ..wire::StatusResponse::default()
        };
        let all = Features {
            selinux: true,
            recursive_read_only: true,
            strict_groups: true,
            cdi: true,
            user_namespaces: true,
        };
        assert_eq!(features(status.clone(), ""), all);
        let without = Features { recursive_read_only: false, user_namespaces: false, ..all };
        assert_eq!(features(status.clone(), "vm"), without);
        assert_eq!(features(status, "unknown"), without);
        // containerd 1.6 reports no features.
        assert_eq!(features(wire::StatusResponse::default(), ""), Features::default());
    }

    #[tokio::test]
    async fn missing_socket_is_reported_as_unavailable() {
        let dir = tempfile::tempdir().unwrap();
        let runtime = Containerd::new(dir.path().join("none.sock").to_str().unwrap());
        assert_eq!(runtime.version().await.unwrap_err().code, Code::Unavailable);
    }
}
