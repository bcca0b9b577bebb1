//! The container runtime interface: containerd over gRPC, and a recording fake for tests.
//!
//! [`Runtime`] is the kubelet's only interface to a runtime. Inputs (sandbox and container configurations) use CRI's
//! own types, [`config`]. Outputs are converted to the small types of [`types`], so that no generated enum or status
//! code leaves this crate.

mod containerd;
mod error;
mod fake;
pub mod layout;
pub mod oci;
mod socket;
pub mod store;
pub mod types;
mod views;

use async_trait::async_trait;
use futures::stream::BoxStream;
use std::path::PathBuf;
use std::time::Duration;

pub use containerd::Containerd;
pub use error::{Code, CriError};
pub use fake::{Call, FakeRuntime, Script};
/// The CRI configuration messages.
pub use rkube_proto::cri as config;
pub use socket::channel;
pub use store::Store;
pub use types::*;

use config::{AuthConfig, ContainerConfig, LinuxContainerResources, PodSandboxConfig};

/// The result of a call to the runtime.
pub type Result<T> = std::result::Result<T, CriError>;

/// A metrics hook that receives the method, the duration and a failure flag for each call to containerd.
pub static OBSERVER: std::sync::OnceLock<fn(&'static str, Duration, bool)> =
    std::sync::OnceLock::new();

/// The container runtime operations that the kubelet uses.
///
/// Every call is safe to retry; stopping or removing something that does not exist succeeds.
#[async_trait]
pub trait Runtime: Send + Sync + 'static {
    /// The runtime's name and version; also serves as a reachability check.
    async fn version(&self) -> Result<Version>;
    /// Whether the runtime and its network are ready.
    async fn status(&self) -> Result<RuntimeStatus>;

    /// The optional features that the runtime supports for this handler.
    async fn features(&self, handler: &str) -> Result<Features>;

    /// Creates and starts a pod's sandbox with its network, and returns the sandbox's ID. An empty handler selects the
    /// default one.
    async fn run_sandbox(&self, config: &PodSandboxConfig, handler: &str) -> Result<String>;
    /// Kills the sandbox's processes and tears down its network.
    async fn stop_sandbox(&self, id: &str) -> Result<()>;
    /// Removes a sandbox and all its containers.
    async fn remove_sandbox(&self, id: &str) -> Result<()>;
    /// Returns a sandbox, including its IPs.
    async fn sandbox_status(&self, id: &str) -> Result<Sandbox>;
    /// The path of the network namespace of a running sandbox that has one.
    async fn sandbox_netns(&self, id: &str) -> Result<std::path::PathBuf>;
    /// Lists all sandboxes, without their IPs.
    async fn list_sandboxes(&self) -> Result<Vec<Sandbox>>;

    /// Creates a container in a sandbox and returns the container's ID.
    async fn create_container(
        &self,
        sandbox: &str,
        config: &ContainerConfig,
        sandbox_config: &PodSandboxConfig,
    ) -> Result<String>;
    /// Changes what the CRI has no field for in a created container.
    async fn amend_container(&self, id: &str, amendments: &Amendments<'_>) -> Result<()>;
    /// The paths that the runtime uses for the FIFOs of a created or running container's stdin, stdout and stderr.
    async fn stream_fifos(&self, id: &str) -> Result<[Option<PathBuf>; 3]>;
    /// Starts a created container.
    async fn start_container(&self, id: &str) -> Result<()>;
    /// Updates the CPU and memory of a running container.
    async fn update_container(&self, id: &str, amounts: &LinuxContainerResources) -> Result<()>;
    /// Sends a signal to a container's main process. It is not an error if that has exited.
    async fn signal(&self, id: &str, signal: u32) -> Result<()>;
    /// Sends a signal, then SIGKILL after `grace_seconds`, and returns when the container has exited. The default
    /// signal is the image's stop signal, or SIGTERM.
    async fn stop_container(&self, id: &str, signal: Option<u32>, grace_seconds: i64)
    -> Result<()>;
    /// Removes a container and its writable layer, but not its log files.
    async fn remove_container(&self, id: &str) -> Result<()>;
    /// One container's status, including its exit details.
    async fn container_status(&self, id: &str) -> Result<Container>;
    /// Lists all containers, without exit codes or start and finish times.
    async fn list_containers(&self) -> Result<Vec<Container>>;
    /// The ID of a running container's main process.
    async fn container_pid(&self, id: &str) -> Result<u32>;
    /// The directory of a container's writable layer. Only the snapshotters `overlayfs` and `native` have one.
    async fn writable_layer(&self, id: &str) -> Result<Option<PathBuf>>;
    /// Reopens a container's log file after a rotation.
    async fn reopen_log(&self, id: &str) -> Result<()>;

    /// Runs a command in a container to completion.
    ///
    /// # Errors
    /// [`Code::DeadlineExceeded`] after `timeout`.
    async fn exec_sync(
        &self,
        id: &str,
        command: &[String],
        timeout: Duration,
    ) -> Result<ExecOutput>;
    /// A single-use streaming URL for attaching to a container's main process.
    async fn attach_url(&self, options: &AttachOptions) -> Result<String>;
    /// A single-use streaming URL for forwarding a sandbox's ports.
    async fn port_forward_url(&self, sandbox: &str, ports: &[i32]) -> Result<String>;

    /// Looks up an image by name; `None` if it is not on the node.
    async fn image_status(&self, image: &str) -> Result<Option<Image>>;
    /// Pulls an image and returns the reference that containers are created from.
    async fn pull_image(&self, image: &str, auth: Option<AuthConfig>) -> Result<String>;
    /// Lists the images on the node.
    async fn list_images(&self) -> Result<Vec<Image>>;
    async fn remove_image(&self, image: &str) -> Result<()>;
    /// Makes the files of a present image available under the caller's key, until [`Runtime::remove_view`] is called.
    /// Returns the mount.
    async fn view_image(&self, image: &str, key: &str) -> Result<View>;
    /// Like [`Runtime::view_image`], with a layer on top that [`Runtime::writable_layer`] finds under the key.
    async fn create_layer(&self, image: &str, key: &str) -> Result<View>;
    /// The mount of a container's root file system.
    async fn root_mount(&self, id: &str) -> Result<View>;
    /// Releases an image view that is no longer mounted.
    async fn remove_view(&self, key: &str) -> Result<()>;
    /// The usage and mount point of the image filesystem.
    async fn image_fs(&self) -> Result<Option<FsUsage>>;

    /// Returns the CPU and memory usage of all running containers.
    async fn stats(&self) -> Result<Vec<Stats>>;

    /// A stream of process exits and OOM kills. It ends when the runtime becomes unavailable.
    async fn events(&self) -> Result<BoxStream<'static, Event>>;
}
