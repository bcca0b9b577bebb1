//! An in-memory runtime for tests: it records every mutating call and behaves as scripted.
//!
//! Sandboxes and containers exist until they are removed. A container runs until it is stopped, until the test calls
//! [`FakeRuntime::exit`], or as [`Script::exits`] specifies. It keeps running while the runtime is unavailable
//! ([`FakeRuntime::go_down`]). IDs are `s1`, `c2`, …; times come from the system clock.

use crate::config::{AuthConfig, ContainerConfig, LinuxContainerResources, PodSandboxConfig};
use crate::{
    AttachOptions, Code, Container, ContainerState, CriError, Event, ExecOutput, Features, FsUsage,
    HandlerFeatures, Image, Readiness, Result, Runtime, RuntimeStatus, Sandbox, Stats, Version,
    View,
};
use async_trait::async_trait;
use futures::{StreamExt, stream::BoxStream};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::broadcast;
use tokio_stream::wrappers::BroadcastStream;

/// More events than any test leaves unread.
const EVENT_CAPACITY: usize = 1024;

/// A mutating call, whether it succeeded or not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    /// `RunPodSandbox`: pod name, attempt.
    RunSandbox(String, u32),
    /// `StopPodSandbox`: sandbox ID.
    StopSandbox(String),
    /// `RemovePodSandbox`: sandbox ID.
    RemoveSandbox(String),
    /// `CreateContainer`: container name, attempt.
    Create(String, u32),
    /// `StartContainer`: container name.
    Start(String),
    /// `UpdateContainerResources`: container name, memory limit in bytes.
    Update(String, i64),
    /// A signal sent before stopping a container: container name, signal number.
    Signal(String, u32),
    /// `StopContainer`: container name, grace period in seconds.
    Stop(String, i64),
    /// `RemoveContainer`: container ID.
    Remove(String),
    /// `ExecSync`: container name, command.
    Exec(String, Vec<String>),
    /// `PullImage`: image name.
    Pull(String),
    /// `RemoveImage`: image name.
    RemoveImage(String),
    /// Creation of a snapshot view: image, snapshot key.
    View(String, String),
    /// The removal of the view with this key.
    RemoveView(String),
}

/// The scripted behaviour of the fake.
#[derive(Debug, Clone, Default)]
pub struct Script {
    /// Queued failures by CRI method name. Each call consumes the first.
    pub failures: BTreeMap<&'static str, Vec<CriError>>,
    /// Simulated latency by CRI method name.
    pub delays: BTreeMap<&'static str, Duration>,
    /// Images that no registry has: a pull returns `NotFound`.
    pub missing_images: BTreeSet<String>,
    /// Containers, by name, that exit with this code as soon as they have started.
    pub exits: BTreeMap<String, i32>,
    /// Containers, by name, whose stop blocks until the test makes them exit.
    pub slow_to_stop: BTreeSet<String>,
    /// Exit codes of exec commands, by their first word. Other commands succeed.
    pub exec_codes: BTreeMap<String, i32>,
    /// Whether the network is reported as not ready.
    pub network_down: bool,
    /// Runtime handlers besides the default one.
    pub handlers: BTreeSet<String>,
    /// The optional features that the runtime reports.
    pub features: Features,
    /// The features of particular handlers, which replace `features` and appear in the runtime's status.
    pub handler_features: BTreeMap<String, HandlerFeatures>,
    /// The view returned for any image.
    pub view: View,
    /// The directory for the containers' writable layers, which they lack otherwise.
    pub layers: Option<std::path::PathBuf>,
    /// Whether the runtime is unavailable.
    pub is_down: bool,
}

#[derive(Default)]
struct State {
    script: Script,
    calls: Vec<Call>,
    call_counts: BTreeMap<&'static str, usize>,
    sandboxes: BTreeMap<String, Sandbox>,
    containers: BTreeMap<String, Container>,
    configs: BTreeMap<String, ContainerConfig>,
    sandbox_configs: BTreeMap<String, PodSandboxConfig>,
    pulled_by: Vec<String>,
    images: BTreeMap<String, Image>,
    count: u64,
}

/// An in-memory runtime that records calls. Share it in an `Arc` and keep a handle in the test.
pub struct FakeRuntime {
    state: Mutex<State>,
    events: Mutex<broadcast::Sender<Event>>,
}

impl Default for FakeRuntime {
    fn default() -> Self {
        Self::new(Script::default())
    }
}

impl FakeRuntime {
    /// Creates a runtime without sandboxes, containers or images.
    pub fn new(script: Script) -> Self {
        let state = Mutex::new(State { script, ..State::default() });
        Self { state, events: Mutex::new(broadcast::channel(EVENT_CAPACITY).0) }
    }

    /// Modifies the script of a runtime that is in use.
    pub fn script(&self, change: impl FnOnce(&mut Script)) {
        change(&mut self.lock().script);
    }

    /// Every mutating call so far, in order of arrival.
    pub fn calls(&self) -> Vec<Call> {
        self.lock().calls.clone()
    }

    /// How often an operation was called, by its CRI name, including calls while the runtime was down.
    pub fn call_count(&self, operation: &str) -> usize {
        self.lock().call_counts.get(operation).copied().unwrap_or_default()
    }

    /// The configuration that a container was created with.
    pub fn config_of(&self, id: &str) -> Option<ContainerConfig> {
        self.lock().configs.get(id).cloned()
    }

    /// The configuration that a sandbox was created with, or that came with the creation of a container.
    pub fn sandbox_config_of(&self, id: &str) -> Option<PodSandboxConfig> {
        self.lock().sandbox_configs.get(id).cloned()
    }

    /// The username of each pull; empty for an anonymous pull.
    pub fn pulled_by(&self) -> Vec<String> {
        self.lock().pulled_by.clone()
    }

    /// Adds an image as if it had been pulled.
    pub fn add_image(&self, name: &str) {
        self.lock().add_image(name);
    }

    /// Makes a running container exit.
    pub fn exit(&self, id: &str, code: i32, reason: &str) {
        if self.exit_without_event(id, code, reason) {
            self.send_exit_event(id);
        }
    }

    /// Makes a running container exit without an event. Returns false if it is not running.
    pub fn exit_without_event(&self, id: &str, code: i32, reason: &str) -> bool {
        self.lock().end(id, code, reason)
    }

    /// Sends an exit event for a container or sandbox, regardless of its current status.
    pub fn send_exit_event(&self, id: &str) {
        // It is not an error if there is no subscriber.
        let _ = self.listeners().send(Event::Exited { id: id.to_owned() });
    }

    /// Simulates a crash of the runtime: calls and streams fail, and containers keep running.
    pub fn go_down(&self) {
        self.lock().script.is_down = true;
        *self.listeners() = broadcast::channel(EVENT_CAPACITY).0;
    }

    /// Makes the runtime available again.
    pub fn come_up(&self) {
        self.lock().script.is_down = false;
    }

    /// Kills a sandbox and all its containers, as when its shim is killed.
    pub fn kill_sandbox(&self, id: &str) {
        for ended in self.lock().end_sandbox(id) {
            self.send_exit_event(&ended);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn listeners(&self) -> MutexGuard<'_, broadcast::Sender<Event>> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns once the runtime goes down.
    async fn wait_until_down(&self) {
        let mut events = self.listeners().subscribe();
        while !matches!(events.recv().await, Err(broadcast::error::RecvError::Closed)) {}
    }

    async fn enter(&self, operation: &'static str, call: Option<Call>) -> Result<()> {
        let (delay, failure) = self.lock().enter(operation, call);
        if let Some(delay) = delay {
            tokio::select! {
                () = tokio::time::sleep(delay) => {}
                () = self.wait_until_down() => {}
            }
        }
        if self.lock().script.is_down {
            return Err(CriError::new(operation, "", Code::Unavailable, "connection refused"));
        }
        failure.map_or(Ok(()), Err)
    }
}

impl State {
    fn enter(
        &mut self,
        operation: &'static str,
        call: Option<Call>,
    ) -> (Option<Duration>, Option<CriError>) {
        *self.call_counts.entry(operation).or_default() += 1;
        if self.script.is_down {
            return (None, None);
        }
        self.calls.extend(call);
        let failures = self.script.failures.get_mut(operation);
        let failure = failures.filter(|list| !list.is_empty()).map(|list| list.remove(0));
        (self.script.delays.get(operation).copied(), failure)
    }

    fn next(&mut self) -> u64 {
        self.count += 1;
        self.count
    }

    fn add_image(&mut self, name: &str) {
        let id = format!("sha256:{name}");
        let tags = vec![name.to_owned()];
        let image = Image { digests: vec![format!("{name}@{id}")], id, tags, ..Image::default() };
        self.images.insert(name.to_owned(), image);
    }

    fn name_of(&self, id: &str) -> String {
        self.containers.get(id).map_or_else(|| id.to_owned(), |c| c.name.clone())
    }

    fn end(&mut self, id: &str, code: i32, reason: &str) -> bool {
        match self.containers.get_mut(id) {
            Some(container) if container.state != ContainerState::Exited => {
                container.state = ContainerState::Exited;
                container.exit_code = code;
                container.finished_at = now();
                container.reason = reason.to_owned();
                true
            }
            _ => false,
        }
    }

    fn end_sandbox(&mut self, id: &str) -> Vec<String> {
        if let Some(sandbox) = self.sandboxes.get_mut(id) {
            sandbox.ready = false;
        }
        let inside = self.containers.values().filter(|c| c.sandbox == id);
        let inside: Vec<String> = inside.map(|c| c.id.clone()).collect();
        let mut ended: Vec<String> =
            inside.into_iter().filter(|c| self.end(c, 137, "Error")).collect();
        ended.push(id.to_owned());
        ended
    }

    fn run_sandbox(&mut self, config: &PodSandboxConfig, handler: &str) -> String {
        let number = self.next();
        let meta = config.metadata.clone().unwrap_or_default();
        let id = format!("s{number}");
        let sandbox = Sandbox {
            id: id.clone(),
            uid: meta.uid,
            namespace: meta.namespace,
            name: meta.name,
            attempt: meta.attempt,
            ready: true,
            created_at: now(),
            ips: vec![format!("10.42.0.{number}")],
            handler: handler.to_owned(),
            labels: config.labels.clone(),
            annotations: config.annotations.clone(),
        };
        self.sandboxes.insert(id.clone(), sandbox);
        self.sandbox_configs.insert(id.clone(), config.clone());
        id
    }

    fn create(&mut self, sandbox: &str, config: &ContainerConfig) -> String {
        let number = self.next();
        let meta = config.metadata.clone().unwrap_or_default();
        let id = format!("c{number}");
        let image = config.image.clone().unwrap_or_default().image;
        let container = Container {
            id: id.clone(),
            name: meta.name,
            attempt: meta.attempt,
            sandbox: sandbox.to_owned(),
            created_at: now(),
            image_ref: image.clone(),
            image,
            labels: config.labels.clone(),
            annotations: config.annotations.clone(),
            log_path: config.log_path.clone(),
            ..Container::default()
        };
        self.containers.insert(id.clone(), container);
        self.configs.insert(id.clone(), config.clone());
        id
    }

    fn start(&mut self, id: &str) -> Result<Option<i32>> {
        let container = self.containers.get_mut(id).ok_or_else(|| gone("StartContainer", id))?;
        container.state = ContainerState::Running;
        container.started_at = now();
        Ok(self.script.exits.get(&container.name).copied())
    }
}

/// The current Unix time in nanoseconds.
fn now() -> i64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| i64::try_from(since.as_nanos()).unwrap_or(i64::MAX))
}

fn gone(operation: &'static str, id: &str) -> CriError {
    CriError::new(operation, id, Code::NotFound, format!("{id} not found"))
}

#[async_trait]
impl Runtime for FakeRuntime {
    async fn version(&self) -> Result<Version> {
        self.enter("Version", None).await?;
        Ok(Version { name: "fake".into(), version: "1.0.0".into() })
    }

    async fn status(&self) -> Result<RuntimeStatus> {
        self.enter("Status", None).await?;
        let is_network_down = self.lock().script.network_down;
        let network = if is_network_down {
            Readiness::NotReady("cni config uninitialized".into())
        } else {
            Readiness::Ready
        };
        let handlers = self.lock().script.handler_features.clone();
        Ok(RuntimeStatus { runtime: Readiness::Ready, network, handlers })
    }

    async fn features(&self, handler: &str) -> Result<Features> {
        self.enter("Status", None).await?;
        let script = &self.lock().script;
        Ok(match script.handler_features.get(handler) {
            Some(&HandlerFeatures { recursive_read_only, user_namespaces }) => {
                Features { recursive_read_only, user_namespaces, ..script.features }
            }
            None => script.features,
        })
    }

    async fn run_sandbox(&self, config: &PodSandboxConfig, handler: &str) -> Result<String> {
        let meta = config.metadata.clone().unwrap_or_default();
        self.enter("RunPodSandbox", Some(Call::RunSandbox(meta.name, meta.attempt))).await?;
        let mut state = self.lock();
        if !handler.is_empty() && !state.script.handlers.contains(handler) {
            let text = format!(
                "failed to get sandbox runtime: no runtime for \"{handler}\" is configured"
            );
            return Err(CriError::new("RunPodSandbox", handler, Code::Other, text));
        }
        Ok(state.run_sandbox(config, handler))
    }

    async fn stop_sandbox(&self, id: &str) -> Result<()> {
        self.enter("StopPodSandbox", Some(Call::StopSandbox(id.to_owned()))).await?;
        self.kill_sandbox(id);
        Ok(())
    }

    async fn remove_sandbox(&self, id: &str) -> Result<()> {
        self.enter("RemovePodSandbox", Some(Call::RemoveSandbox(id.to_owned()))).await?;
        let mut state = self.lock();
        state.sandboxes.remove(id);
        state.containers.retain(|_, container| container.sandbox != id);
        Ok(())
    }

    async fn sandbox_status(&self, id: &str) -> Result<Sandbox> {
        self.enter("PodSandboxStatus", None).await?;
        self.lock().sandboxes.get(id).cloned().ok_or_else(|| gone("PodSandboxStatus", id))
    }

    async fn sandbox_netns(&self, id: &str) -> Result<std::path::PathBuf> {
        self.sandbox_status(id).await.map(|_| format!("/netns/{id}").into())
    }

    async fn list_sandboxes(&self) -> Result<Vec<Sandbox>> {
        self.enter("ListPodSandbox", None).await?;
        Ok(self.lock().sandboxes.values().cloned().collect())
    }

    async fn create_container(
        &self,
        sandbox: &str,
        config: &ContainerConfig,
        sandbox_config: &PodSandboxConfig,
    ) -> Result<String> {
        let meta = config.metadata.clone().unwrap_or_default();
        self.enter("CreateContainer", Some(Call::Create(meta.name, meta.attempt))).await?;
        let mut state = self.lock();
        let id = state.create(sandbox, config);
        state.sandbox_configs.insert(id.clone(), sandbox_config.clone());
        Ok(id)
    }

    async fn start_container(&self, id: &str) -> Result<()> {
        let name = self.lock().name_of(id);
        if let Err(error) = self.enter("StartContainer", Some(Call::Start(name))).await {
            if !error.is_unanswered() {
                self.lock().end(id, 128, "StartError");
            }
            return Err(error);
        }
        let exits = self.lock().start(id)?;
        if let Some(code) = exits {
            self.exit(id, code, if code == 0 { "Completed" } else { "Error" });
        }
        Ok(())
    }

    async fn update_container(&self, id: &str, amounts: &LinuxContainerResources) -> Result<()> {
        let call = Call::Update(self.lock().name_of(id), amounts.memory_limit_in_bytes);
        self.enter("UpdateContainerResources", Some(call)).await
    }

    async fn stop_container(
        &self,
        id: &str,
        signal: Option<u32>,
        grace_seconds: i64,
    ) -> Result<()> {
        let name = self.lock().name_of(id);
        if let Some(signal) = signal {
            self.lock().calls.push(Call::Signal(name.clone(), signal));
        }
        let is_slow = self.lock().script.slow_to_stop.contains(&name);
        self.enter("StopContainer", Some(Call::Stop(name, grace_seconds))).await?;
        let mut events = self.listeners().subscribe();
        let runs =
            || self.lock().containers.get(id).is_some_and(|c| c.state == ContainerState::Running);
        while is_slow && runs() && events.recv().await.is_ok() {}
        self.exit(id, 143, "Error");
        Ok(())
    }

    async fn remove_container(&self, id: &str) -> Result<()> {
        self.enter("RemoveContainer", Some(Call::Remove(id.to_owned()))).await?;
        self.lock().containers.remove(id);
        Ok(())
    }

    async fn container_status(&self, id: &str) -> Result<Container> {
        self.enter("ContainerStatus", None).await?;
        self.lock().containers.get(id).cloned().ok_or_else(|| gone("ContainerStatus", id))
    }

    async fn list_containers(&self) -> Result<Vec<Container>> {
        self.enter("ListContainers", None).await?;
        Ok(self.lock().containers.values().cloned().collect())
    }

    async fn container_pid(&self, id: &str) -> Result<u32> {
        Err(CriError::new("ContainerStatus", id, Code::Other, "a fake container has no process"))
    }

    async fn stream_fifos(&self, _id: &str) -> Result<[Option<std::path::PathBuf>; 3]> {
        Ok([None, None, None])
    }

    async fn signal(&self, _id: &str, _signal: u32) -> Result<()> {
        self.enter("Kill", None).await
    }

    async fn amend_container(&self, _id: &str, _amendments: &crate::Amendments<'_>) -> Result<()> {
        self.enter("UpdateContainer", None).await
    }

    async fn writable_layer(&self, id: &str) -> Result<Option<std::path::PathBuf>> {
        self.enter("Mounts", None).await?;
        let state = self.lock();
        state.containers.get(id).ok_or_else(|| gone("Mounts", id))?;
        let Some(layers) = &state.script.layers else { return Ok(None) };
        let layer = layers.join(id);
        std::fs::create_dir_all(&layer)
            .map_err(|error| CriError::new("Mounts", id, Code::Other, error.to_string()))?;
        Ok(Some(layer))
    }

    async fn reopen_log(&self, _id: &str) -> Result<()> {
        self.enter("ReopenContainerLog", None).await
    }

    async fn exec_sync(
        &self,
        id: &str,
        command: &[String],
        _timeout: Duration,
    ) -> Result<ExecOutput> {
        let name = self.lock().name_of(id);
        self.enter("ExecSync", Some(Call::Exec(name, command.to_vec()))).await?;
        let first = command.first().map(String::as_str).unwrap_or_default();
        let exit_code = self.lock().script.exec_codes.get(first).copied().unwrap_or_default();
        Ok(ExecOutput { exit_code, ..ExecOutput::default() })
    }

    async fn attach_url(&self, options: &AttachOptions) -> Result<String> {
        self.enter("Attach", None).await?;
        Ok(format!("http://127.0.0.1:1/attach/{}", options.container))
    }

    async fn port_forward_url(&self, sandbox: &str, _ports: &[i32]) -> Result<String> {
        self.enter("PortForward", None).await?;
        Ok(format!("http://127.0.0.1:1/portforward/{sandbox}"))
    }

    async fn image_status(&self, image: &str) -> Result<Option<Image>> {
        self.enter("ImageStatus", None).await?;
        Ok(self.lock().images.get(image).cloned())
    }

    async fn pull_image(&self, image: &str, auth: Option<AuthConfig>) -> Result<String> {
        self.lock().pulled_by.push(auth.unwrap_or_default().username);
        self.enter("PullImage", Some(Call::Pull(image.to_owned()))).await?;
        let mut state = self.lock();
        if state.script.missing_images.contains(image) {
            let text = format!("failed to resolve reference \"{image}\": {image}: not found");
            return Err(CriError::new("PullImage", image, Code::NotFound, text));
        }
        state.add_image(image);
        Ok(format!("sha256:{image}"))
    }

    async fn list_images(&self) -> Result<Vec<Image>> {
        self.enter("ListImages", None).await?;
        Ok(self.lock().images.values().cloned().collect())
    }

    async fn remove_image(&self, image: &str) -> Result<()> {
        self.enter("RemoveImage", Some(Call::RemoveImage(image.to_owned()))).await?;
        self.lock().images.retain(|name, held| name != image && held.id != image);
        Ok(())
    }

    async fn view_image(&self, image: &str, key: &str) -> Result<View> {
        self.enter("View", Some(Call::View(image.to_owned(), key.to_owned()))).await?;
        Ok(self.lock().script.view.clone())
    }

    async fn create_layer(&self, image: &str, key: &str) -> Result<View> {
        self.view_image(image, key).await
    }

    async fn root_mount(&self, _id: &str) -> Result<View> {
        self.enter("Mounts", None).await?;
        Ok(self.lock().script.view.clone())
    }

    async fn remove_view(&self, key: &str) -> Result<()> {
        self.enter("Remove", Some(Call::RemoveView(key.to_owned()))).await
    }

    async fn image_fs(&self) -> Result<Option<FsUsage>> {
        self.enter("ImageFsInfo", None).await?;
        Ok(None)
    }

    async fn stats(&self) -> Result<Vec<Stats>> {
        self.enter("ListContainerStats", None).await?;
        let state = self.lock();
        let running = state.containers.values().filter(|c| c.state == ContainerState::Running);
        Ok(running
            .map(|c| Stats {
                container: c.id.clone(),
                labels: c.labels.clone(),
                cpu_nanoseconds: 1_500_000_000,
                working_set_bytes: 3 << 20,
                ..Stats::default()
            })
            .collect())
    }

    async fn events(&self) -> Result<BoxStream<'static, Event>> {
        self.enter("Subscribe", None).await?;
        let stream = BroadcastStream::new(self.listeners().subscribe());
        Ok(stream.filter_map(|item| async move { item.ok() }).boxed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ContainerMetadata;

    #[tokio::test]
    async fn scripted_exit_sends_an_event_and_calls_are_recorded() {
        let fake = FakeRuntime::default();
        fake.script(|script| {
            script.exits.insert("app".into(), 3);
        });
        let mut events = fake.events().await.unwrap();
        let sandbox = fake.run_sandbox(&PodSandboxConfig::default(), "").await.unwrap();
        let config = ContainerConfig {
            metadata: Some(ContainerMetadata { name: "app".into(), attempt: 0 }),
            ..ContainerConfig::default()
        };
        let id =
            fake.create_container(&sandbox, &config, &PodSandboxConfig::default()).await.unwrap();
        fake.start_container(&id).await.unwrap();
        assert_eq!(events.next().await, Some(Event::Exited { id: id.clone() }));
        let status = fake.container_status(&id).await.unwrap();
        assert_eq!((status.state, status.exit_code), (ContainerState::Exited, 3));
        assert_eq!(
            fake.calls(),
            [
                Call::RunSandbox(String::new(), 0),
                Call::Create("app".into(), 0),
                Call::Start("app".into()),
            ]
        );
    }

    #[tokio::test]
    async fn calls_and_streams_fail_while_the_runtime_is_down() {
        let fake = FakeRuntime::default();
        let mut events = fake.events().await.unwrap();
        let sandbox = fake.run_sandbox(&PodSandboxConfig::default(), "").await.unwrap();
        fake.go_down();
        assert_eq!(events.next().await, None);
        let code = fake.sandbox_status(&sandbox).await.map_err(|error| error.code);
        assert_eq!(code, Err(Code::Unavailable));
        fake.come_up();
        assert!(fake.sandbox_status(&sandbox).await.unwrap().ready);
    }

    #[tokio::test]
    async fn scripted_failure_applies_to_one_call() {
        let fake = FakeRuntime::default();
        let error = CriError::new("PullImage", "x", Code::Unavailable, "down");
        fake.script(|script| {
            script.failures.insert("PullImage", vec![error.clone()]);
        });
        assert_eq!(fake.pull_image("x", None).await, Err(error));
        assert_eq!(fake.pull_image("x", None).await, Ok("sha256:x".to_owned()));
    }
}
