//! Serves the plugin's socket and both ways of registering with the kubelet.

use crate::{RESOURCE, RpcResult, Widgets};
use rkube_proto::devices::RegisterRequest;
use rkube_proto::devices::device_plugin_server::DevicePluginServer;
use rkube_proto::devices::registration_client::RegistrationClient;
use rkube_proto::plugins::registration_server::{Registration, RegistrationServer};
use rkube_proto::plugins::{
    InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse,
};
use std::error::Error;
use std::path::Path;
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::runtime::{Builder, Runtime};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response};

const SOCKET: &str = "widgets.sock";
const VERSION: &str = "v1beta1";
/// How often the plugin checks that its socket still exists.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A running plugin. Dropping it acts like killing the process.
pub struct Serving(Option<Runtime>);

impl Serving {
    pub(crate) fn start(work: impl Future<Output = ()> + Send + 'static) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        runtime.spawn(work);
        Self(Some(runtime))
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl Widgets {
    /// Serves in a kubelet directory: in `device-plugins` the plugin registers itself, in `plugins_registry` it waits
    /// to be discovered. It restarts whenever its socket is removed.
    pub fn serve(&self, dir: &Path) -> Serving {
        let plugin = self.clone();
        let dir = dir.to_owned();
        Serving::start(async move {
            loop {
                // An error means that the agent is not running yet.
                let _ = plugin.serve_once(&dir).await;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        })
    }

    async fn serve_once(&self, dir: &Path) -> Result<(), Box<dyn Error>> {
        let socket = dir.join(SOCKET);
        if socket.exists() {
            std::fs::remove_file(&socket)?;
        }
        let calls = UnixListenerStream::new(UnixListener::bind(&socket)?);
        if dir.ends_with("device-plugins") {
            let kubelet = format!("unix:{}/kubelet.sock", dir.display());
            let request = RegisterRequest {
                version: VERSION.into(),
                endpoint: SOCKET.into(),
                resource_name: RESOURCE.into(),
            };
            let mut kubelet = RegistrationClient::connect(kubelet).await?;
            kubelet.register(request).await?;
        }
        let server = Server::builder()
            .add_service(DevicePluginServer::new(self.clone()))
            .add_service(RegistrationServer::new(self.clone()));
        let server = tokio::spawn(server.serve_with_incoming(calls));
        while socket.exists() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        server.abort();
        Ok(())
    }
}

#[tonic::async_trait]
impl Registration for Widgets {
    async fn get_info(&self, _: Request<InfoRequest>) -> RpcResult<PluginInfo> {
        Ok(Response::new(PluginInfo {
            r#type: "DevicePlugin".into(),
            name: RESOURCE.into(),
            endpoint: String::new(),
            supported_versions: vec![VERSION.into()],
        }))
    }

    async fn notify_registration_status(
        &self,
        _: Request<RegistrationStatus>,
    ) -> RpcResult<RegistrationStatusResponse> {
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}
