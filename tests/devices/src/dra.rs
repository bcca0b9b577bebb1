//! A minimal DRA driver. It has one device, so it does not read allocations from the API: a container finds the device
//! at `/dev/gadget` and the claim's name in `GADGET_CLAIM`.

use crate::{RpcResult, Serving};
use rkube_proto::dra::v1::dra_plugin_server as v1;
use rkube_proto::dra::v1::*;
use rkube_proto::dra::v1beta1::dra_plugin_server as v1beta1;
use rkube_proto::plugins::registration_server::{Registration, RegistrationServer};
use rkube_proto::plugins::{
    InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse,
};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{fs, io};
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response};

/// The driver's name in slices and allocations.
pub const DRIVER: &str = "gadgets.test.rkube.io";

/// How the driver responds to calls.
#[derive(Clone, Copy, Default)]
pub enum Mode {
    /// Executes them.
    #[default]
    Works,
    /// Responds with an error for the claim.
    Fails,
    /// Never responds.
    Hangs,
}

/// The driver; clones share the mode and the call log.
#[derive(Clone, Default)]
pub struct Gadgets {
    cdi_dir: PathBuf,
    is_beta: bool,
    mode: Arc<Mutex<Mode>>,
    calls: Arc<Mutex<Vec<String>>>,
}

impl Gadgets {
    /// A driver that writes its CDI specs to `cdi_dir`.
    pub fn new(cdi_dir: impl Into<PathBuf>) -> Self {
        Self { cdi_dir: cdi_dir.into(), ..Self::default() }
    }

    /// Serves `v1beta1` instead of `v1`.
    pub fn beta(self) -> Self {
        Self { is_beta: true, ..self }
    }

    /// Sets the mode for subsequent calls.
    pub fn set(&self, mode: Mode) {
        *self.mode.lock().unwrap() = mode;
    }

    /// The calls so far, as `Prepare CLAIM`.
    pub fn calls(&self) -> Vec<String> {
        self.calls.lock().unwrap().clone()
    }

    /// Serves the driver in the `plugins_registry` directory below `kubelet_root`.
    pub fn serve(&self, kubelet_root: &Path) -> Serving {
        let driver = self.clone();
        let dir = kubelet_root.join("plugins_registry");
        Serving::start(async move {
            let socket = dir.join("gadgets.sock");
            fs::create_dir_all(&dir).and_then(|()| remove(&socket)).expect("a place for a socket");
            let calls = UnixListenerStream::new(UnixListener::bind(socket).expect("a socket"));
            let server = Server::builder().add_service(RegistrationServer::new(driver.clone()));
            let server = if driver.is_beta {
                server.add_service(v1beta1::DraPluginServer::new(driver))
            } else {
                server.add_service(v1::DraPluginServer::new(driver))
            };
            server.serve_with_incoming(calls).await.expect("a server");
        })
    }

    /// Runs `work` on the claim's CDI spec file. Returns the error text for the response, empty on success.
    async fn attempt(
        &self,
        call: &str,
        claim: &Claim,
        work: impl FnOnce(&Path) -> io::Result<()>,
    ) -> String {
        let mode = *self.mode.lock().unwrap();
        self.calls.lock().unwrap().push(format!("{call} {}", claim.name));
        let file = self.cdi_dir.join(format!("{DRIVER}-{}.yaml", claim.uid));
        match mode {
            Mode::Works => work(&file).err().map(|error| error.to_string()).unwrap_or_default(),
            Mode::Fails => format!("{call} is jammed"),
            Mode::Hangs => std::future::pending().await,
        }
    }
}

fn spec(Claim { uid, name, .. }: &Claim) -> String {
    format!(
        "cdiVersion: 0.5.0
kind: {DRIVER}/gadget
devices:
- name: '{uid}'
  containerEdits:
    env: [GADGET_CLAIM={name}]
    deviceNodes:
    - path: /dev/gadget
      hostPath: /dev/zero
"
    )
}

fn remove(file: &Path) -> io::Result<()> {
    if file.exists() { fs::remove_file(file) } else { Ok(()) }
}

#[tonic::async_trait]
impl v1::DraPlugin for Gadgets {
    async fn node_prepare_resources(
        &self,
        request: Request<NodePrepareResourcesRequest>,
    ) -> RpcResult<NodePrepareResourcesResponse> {
        fs::create_dir_all(&self.cdi_dir)?;
        let mut response = NodePrepareResourcesResponse::default();
        for claim in request.into_inner().claims {
            let error = self.attempt("Prepare", &claim, |file| fs::write(file, spec(&claim))).await;
            let cdi_device_ids = vec![format!("{DRIVER}/gadget={}", claim.uid)];
            let devices = vec![Device { request_names: Vec::new(), cdi_device_ids }];
            response.claims.insert(claim.uid, NodePrepareResourceResponse { devices, error });
        }
        Ok(Response::new(response))
    }

    async fn node_unprepare_resources(
        &self,
        request: Request<NodeUnprepareResourcesRequest>,
    ) -> RpcResult<NodeUnprepareResourcesResponse> {
        let mut response = NodeUnprepareResourcesResponse::default();
        for claim in request.into_inner().claims {
            let error = self.attempt("Unprepare", &claim, remove).await;
            response.claims.insert(claim.uid, NodeUnprepareResourceResponse { error });
        }
        Ok(Response::new(response))
    }
}

#[tonic::async_trait]
impl v1beta1::DraPlugin for Gadgets {
    async fn node_prepare_resources(
        &self,
        request: Request<NodePrepareResourcesRequest>,
    ) -> RpcResult<NodePrepareResourcesResponse> {
        v1::DraPlugin::node_prepare_resources(self, request).await
    }

    async fn node_unprepare_resources(
        &self,
        request: Request<NodeUnprepareResourcesRequest>,
    ) -> RpcResult<NodeUnprepareResourcesResponse> {
        v1::DraPlugin::node_unprepare_resources(self, request).await
    }
}

#[tonic::async_trait]
impl Registration for Gadgets {
    async fn get_info(&self, _: Request<InfoRequest>) -> RpcResult<PluginInfo> {
        let service = if self.is_beta { "v1beta1.DRAPlugin" } else { "v1.DRAPlugin" };
        Ok(Response::new(PluginInfo {
            r#type: "DRAPlugin".into(),
            name: DRIVER.into(),
            endpoint: String::new(),
            supported_versions: vec![service.into()],
        }))
    }

    async fn notify_registration_status(
        &self,
        _: Request<RegistrationStatus>,
    ) -> RpcResult<RegistrationStatusResponse> {
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}
