//! What a build needs from the node's agent.

use anyhow::Result;
use async_trait::async_trait;
use bytes::Bytes;
use http::Request;
use http_body_util::Empty;
use rkube_cri::Store;
use rkube_cri::config::{LinuxContainerConfig, PodSandboxConfig};
use rkube_cri::oci::Descriptor;
use rkube_cri::store::PlatformImage;
use rkube_dockerfile::Network;
use rkube_transport::proxy::Stream;
use std::path::PathBuf;

/// The agent's services for one build. An error is a message for the user.
#[async_trait]
pub trait Node: Send + Sync + 'static {
    /// Finds or pulls an image, and unpacks it.
    async fn resolve(&self, reference: &str) -> Result<PlatformImage>;
    /// Downloads a layer of an image into `store`.
    async fn fetch_layer(&self, reference: &str, layer: &Descriptor, store: &Store) -> Result<()>;
    /// Whether the node is known to have the image with this manifest.
    async fn is_registered(&self, manifest: &Descriptor) -> bool;
    /// Turns a stored manifest into an image, or renews the time for which the node keeps it unpublished.
    async fn register(&self, manifest: &Descriptor) -> Result<()>;
    /// Connects to the server of a download, and adapts the request to that connection.
    async fn connect(&self, request: &mut Request<Empty<Bytes>>) -> Result<Stream>;
    /// Rejects a command that the build may not run in this network or as this user.
    fn check_command(&self, network: Network, uid: u32) -> Result<()>;
    /// Starts a sandbox in the pod network or in the node's.
    async fn start_sandbox(&self, host_network: bool) -> Result<Sandbox>;
    /// How many processes of a sandbox the OOM killer has terminated, as far as the kernel counts them.
    fn oom_kills(&self, sandbox: &Sandbox) -> u64;
    /// Whether a sandbox has at some time used all the memory that it may.
    fn has_reached_memory_limit(&self, sandbox: &Sandbox) -> bool;
    /// Removes a sandbox with its containers.
    async fn remove_sandbox(&self, sandbox: Sandbox);
    /// Waits until the node needs the build's resources for its pods, and returns the reason.
    async fn preemption(&self) -> anyhow::Error;
}

/// A running sandbox.
pub struct Sandbox {
    pub id: String,
    pub config: PodSandboxConfig,
    /// The resources and the security context of its containers.
    pub container: LinuxContainerConfig,
    /// The file for `/etc/hosts`.
    pub hosts: PathBuf,
    /// The bytes of memory that the node could spare for its commands, if it limits them.
    pub memory_limit: Option<u64>,
}
