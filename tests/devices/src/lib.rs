//! A minimal device plugin. Its devices are files in a directory on the node: a container finds its devices in `/dev`
//! and their names in `WIDGETS`. It prefers the last devices and records its calls. [`dra`] has a DRA driver.

pub mod dra;
mod serve;

pub use serve::Serving;

use rkube_proto::devices::device_plugin_server::DevicePlugin;
use rkube_proto::devices::*;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use tokio::sync::watch;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::WatchStream;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

/// The extended resource that pods request.
pub const RESOURCE: &str = "test.rkube.io/widget";

type RpcResult<T> = Result<Response<T>, Status>;

/// The plugin; clones share the devices and the call log.
#[derive(Clone, Default)]
pub struct Widgets {
    /// The directory of the device files; without it, devices are allocated by CDI name only.
    dir: Option<PathBuf>,
    devices: watch::Sender<Vec<Device>>,
    calls: Arc<Mutex<Vec<String>>>,
}

impl Widgets {
    /// A plugin whose devices are files in `dir`.
    pub fn of(dir: impl Into<PathBuf>) -> Self {
        Self { dir: Some(dir.into()), ..Self::default() }
    }

    /// Sets the devices that the plugin advertises.
    pub fn offer(&self, healthy: &[&str], unhealthy: &[&str]) {
        let with = |health: &'static str| {
            move |id: &&str| Device { id: (*id).into(), health: health.into() }
        };
        let all =
            healthy.iter().map(with("Healthy")).chain(unhealthy.iter().map(with("Unhealthy")));
        self.devices.send_replace(all.collect());
    }

    /// The calls so far, as `Allocate a,b`.
    pub fn calls(&self) -> Vec<String> {
        self.calls.lock().unwrap().clone()
    }

    fn note(&self, call: &str, ids: &[String]) {
        self.calls.lock().unwrap().push(format!("{call} {}", ids.join(",")));
    }

    fn allocation(&self, ids: &[String]) -> ContainerAllocateResponse {
        self.note("Allocate", ids);
        let file = |id: &String| {
            let host_path = self.dir.as_ref()?.join(id).display().to_string();
            Some(DeviceSpec {
                container_path: format!("/dev/{id}"),
                host_path,
                permissions: "r".into(),
            })
        };
        let mount = |dir: &PathBuf| Mount {
            container_path: "/widgets".into(),
            host_path: dir.display().to_string(),
            read_only: true,
        };
        let cdi_device = |id: &String| CdiDevice { name: format!("{RESOURCE}={id}") };
        let uses_cdi = self.dir.is_none();
        let cdi_devices = if uses_cdi { ids.iter().map(cdi_device).collect() } else { Vec::new() };
        ContainerAllocateResponse {
            envs: [("WIDGETS".into(), ids.join(","))].into(),
            annotations: [(RESOURCE.into(), ids.join(","))].into(),
            mounts: self.dir.iter().map(mount).collect(),
            devices: ids.iter().filter_map(file).collect(),
            cdi_devices,
        }
    }
}

#[tonic::async_trait]
impl DevicePlugin for Widgets {
    type ListAndWatchStream = BoxStream<ListAndWatchResponse>;

    async fn get_device_plugin_options(&self, _: Request<Empty>) -> RpcResult<DevicePluginOptions> {
        Ok(Response::new(DevicePluginOptions {
            pre_start_required: true,
            get_preferred_allocation_available: true,
        }))
    }

    async fn list_and_watch(&self, _: Request<Empty>) -> RpcResult<Self::ListAndWatchStream> {
        let lists = WatchStream::new(self.devices.subscribe());
        Ok(Response::new(Box::pin(lists.map(|devices| Ok(ListAndWatchResponse { devices })))))
    }

    async fn get_preferred_allocation(
        &self,
        request: Request<PreferredAllocationRequest>,
    ) -> RpcResult<PreferredAllocationResponse> {
        let prefer = |container: ContainerPreferredAllocationRequest| {
            let must = &container.must_include_device_ids;
            let others =
                container.available_device_ids.iter().rev().filter(|id| !must.contains(id));
            let chosen = must.iter().chain(others).take(container.allocation_size as usize);
            ContainerPreferredAllocationResponse { device_ids: chosen.cloned().collect() }
        };
        let containers = request.into_inner().container_requests.into_iter();
        Ok(Response::new(PreferredAllocationResponse {
            container_responses: containers.map(prefer).collect(),
        }))
    }

    async fn allocate(&self, request: Request<AllocateRequest>) -> RpcResult<AllocateResponse> {
        let containers = request.get_ref().container_requests.iter();
        let container_responses = containers.map(|one| self.allocation(&one.devices_ids)).collect();
        Ok(Response::new(AllocateResponse { container_responses }))
    }

    async fn pre_start_container(
        &self,
        request: Request<PreStartContainerRequest>,
    ) -> RpcResult<PreStartContainerResponse> {
        self.note("PreStart", &request.get_ref().devices_ids);
        Ok(Response::new(PreStartContainerResponse {}))
    }
}
