//! gRPC client for a device plugin.

use crate::plugins::calls::await_response_within;
use anyhow::{Context as _, Result, anyhow};
use parking_lot::Mutex;
use rkube_process::backoff::RECONNECT;
use rkube_proto::devices::device_plugin_client::DevicePluginClient;
use rkube_proto::devices::{
    AllocateRequest, ContainerAllocateRequest, ContainerAllocateResponse,
    ContainerPreferredAllocationRequest, DevicePluginOptions, Empty, PreStartContainerRequest,
    PreferredAllocationRequest,
};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::Channel;
use tonic::{Response, Status};

/// The timeout of one call to a plugin. Other pods wait for their devices meanwhile.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A registered plugin. Its device list is watched until this is dropped.
pub struct Plugin {
    pub socket: PathBuf,
    offer: Arc<Mutex<Option<Offer>>>,
    _listening: AbortOnDropHandle<()>,
}

/// The latest device list of a running plugin, and a client for it.
#[derive(Clone)]
pub struct Offer {
    client: DevicePluginClient<Channel>,
    all: usize,
    pub healthy: BTreeSet<String>,
    pub options: DevicePluginOptions,
}

/// The device counts of a resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    pub all: usize,
    pub healthy: usize,
}

impl Plugin {
    /// Runs ListAndWatch and reconnects when it ends. `changed` is signalled for every list and every disconnect.
    pub fn follow(socket: &Path, changed: watch::Sender<()>) -> Self {
        let offer = Arc::new(Mutex::new(None));
        let last = offer.clone();
        let path = socket.to_owned();
        let listening = async move {
            let mut failures = 0u32;
            loop {
                let Err(error) = listen(&path, &last, &changed).await;
                if last.lock().take().is_some() {
                    changed.send_replace(());
                    failures = 0;
                }
                if failures == 0 {
                    tracing::warn!(error = format!("{error:#}"), socket = %path.display(), "cannot reach device plugin, will retry");
                }
                failures = failures.saturating_add(1);
                tokio::time::sleep(RECONNECT.delay(failures)).await;
            }
        };
        let _listening = AbortOnDropHandle::new(tokio::spawn(listening));
        Self { socket: socket.to_owned(), offer, _listening }
    }

    /// `None` while the plugin is unavailable.
    pub fn offer(&self) -> Option<Offer> {
        self.offer.lock().clone()
    }
}

impl Offer {
    pub fn count(&self) -> Count {
        Count { all: self.all, healthy: self.healthy.len() }
    }

    /// The plugin's preferred devices; empty if it has no preferences.
    pub async fn prefer(
        &self,
        container_request: ContainerPreferredAllocationRequest,
    ) -> Result<Vec<String>> {
        if !self.options.get_preferred_allocation_available {
            return Ok(Vec::new());
        }
        let request = PreferredAllocationRequest { container_requests: vec![container_request] };
        let mut client = self.client.clone();
        let response =
            call_plugin("GetPreferredAllocation", client.get_preferred_allocation(request)).await?;
        Ok(response.container_responses.into_iter().flat_map(|one| one.device_ids).collect())
    }

    /// Calls `Allocate`, which returns the container settings for these devices.
    pub async fn allocate(&self, ids: &[String]) -> Result<ContainerAllocateResponse> {
        let container = ContainerAllocateRequest { devices_ids: ids.to_vec() };
        let request = AllocateRequest { container_requests: vec![container] };
        let response = call_plugin("Allocate", self.client.clone().allocate(request)).await?;
        let first = response.container_responses.into_iter().next();
        first.context("Allocate: the response has no container_responses")
    }

    /// Calls PreStartContainer for these devices.
    pub async fn pre_start(&self, ids: &[String]) -> Result<()> {
        let request = PreStartContainerRequest { devices_ids: ids.to_vec() };
        call_plugin("PreStartContainer", self.client.clone().pre_start_container(request))
            .await
            .map(drop)
    }
}

async fn listen(
    socket: &Path,
    last: &Mutex<Option<Offer>>,
    changed: &watch::Sender<()>,
) -> Result<!> {
    let mut client = DevicePluginClient::new(rkube_cri::channel(socket.to_owned()));
    let options =
        call_plugin("GetDevicePluginOptions", client.get_device_plugin_options(Empty {})).await?;
    // No timeout: a plugin sends nothing until it has discovered its devices.
    let broken = |status: Status| anyhow!("ListAndWatch: {}", status.message());
    let mut lists = client.list_and_watch(Empty {}).await.map_err(broken)?.into_inner();
    while let Some(list) = lists.message().await.map_err(broken)? {
        let all = BTreeSet::from_iter(list.devices.iter().map(|device| &device.id)).len();
        let healthy = list.devices.into_iter().filter(|device| device.health == "Healthy");
        let healthy = healthy.map(|device| device.id).collect();
        *last.lock() = Some(Offer { client: client.clone(), all, healthy, options });
        changed.send_replace(());
    }
    Err(anyhow!("the ListAndWatch stream ended"))
}

async fn call_plugin<T>(
    call: &'static str,
    request: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T> {
    Ok(await_response_within(CALL_TIMEOUT, call, request).await?)
}
