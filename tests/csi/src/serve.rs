//! Serves the driver's socket and its kubelet registration socket.

use crate::Driver;
use crate::pool::NodeRecord;
use rkube_proto::csi::controller_server::ControllerServer;
use rkube_proto::csi::identity_server::IdentityServer;
use rkube_proto::csi::node_server::NodeServer;
use rkube_proto::plugins::registration_server::{self, RegistrationServer};
use rkube_proto::plugins::{
    InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse,
};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use tokio::net::UnixListener;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::transport::server::Router;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status};

/// The registration result from the kubelet; `None` until it arrives.
type RegistrationResult = Option<Result<(), String>>;

/// A running plugin. Dropping it acts like killing the process: in-flight calls are aborted.
pub struct Serving {
    runtime: Option<Runtime>,
    registered: watch::Receiver<RegistrationResult>,
}

impl Serving {
    /// Waits until the agent has registered the driver.
    ///
    /// # Errors
    /// The agent rejected the driver; the error is its reason.
    pub async fn registered(&mut self) -> Result<(), String> {
        let result = self.registered.wait_for(Option::is_some).await;
        let result = result.map_err(|_| "this plugin does not register".to_owned())?;
        result.clone().unwrap_or(Ok(()))
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        // The server has a separate runtime, because tonic's connections outlive the task that accepted them.
        // Dropping it waits for running calls, which Tokio allows only outside of a runtime.
        let runtime = self.runtime.take();
        let _ = std::thread::spawn(move || drop(runtime)).join();
    }
}

/// The settings for registering the driver with the node's agent.
#[derive(Clone, Debug)]
pub struct Registration {
    /// A socket in the kubelet's `plugins_registry` directory.
    pub socket: PathBuf,
    /// The path of the driver's socket as the agent sees it, which may differ from that in the container.
    pub endpoint: PathBuf,
}

/// Runs the node plugin on `socket` and, if `registration` is given, serves plugin registration.
///
/// # Errors
/// A socket cannot be created.
pub fn serve_node(
    driver: &Driver,
    socket: &Path,
    registration: Option<&Registration>,
) -> io::Result<Serving> {
    let options = &driver.options;
    let record = NodeRecord { zone: options.zone.clone(), max_volumes: options.max_volumes };
    driver.pool.register_node(&options.node_id(), &record)?;
    let runtime = runtime()?;
    let router = Server::builder()
        .add_service(IdentityServer::new(driver.clone()))
        .add_service(NodeServer::new(driver.clone()));
    listen(&runtime, router, socket)?;
    let (result_sender, registered) = watch::channel(None);
    if let Some(registration) = registration {
        let name = options.name.clone();
        let endpoint = registration.endpoint.display().to_string();
        let registrar = Registrar { name, endpoint, result_sender };
        let router = Server::builder().add_service(RegistrationServer::new(registrar));
        listen(&runtime, router, &registration.socket)?;
    }
    Ok(Serving { runtime: Some(runtime), registered })
}

/// Runs the controller plugin on `socket`.
///
/// # Errors
/// The socket cannot be created.
pub fn serve_controller(driver: &Driver, socket: &Path) -> io::Result<Serving> {
    let runtime = runtime()?;
    let router = Server::builder()
        .add_service(IdentityServer::new(driver.clone()))
        .add_service(ControllerServer::new(driver.clone()));
    listen(&runtime, router, socket)?;
    Ok(Serving { runtime: Some(runtime), registered: watch::channel(None).1 })
}

/// A lazy connection to a driver's socket.
pub(crate) fn dial(socket: &Path) -> Result<Channel, tonic::transport::Error> {
    Ok(Endpoint::try_from(format!("unix:{}", socket.display()))?.connect_lazy())
}

fn runtime() -> io::Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()
}

fn listen(runtime: &Runtime, router: Router, socket: &Path) -> io::Result<()> {
    if let Some(dir) = socket.parent() {
        fs::create_dir_all(dir)?;
    }
    // Remove a stale socket.
    match fs::remove_file(socket) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let _entered = runtime.enter();
    let calls = UnixListenerStream::new(UnixListener::bind(socket)?);
    runtime.spawn(router.serve_with_incoming(calls));
    Ok(())
}

/// The equivalent of node-driver-registrar.
struct Registrar {
    name: String,
    endpoint: String,
    result_sender: watch::Sender<RegistrationResult>,
}

#[tonic::async_trait]
impl registration_server::Registration for Registrar {
    async fn get_info(&self, _: Request<InfoRequest>) -> Result<Response<PluginInfo>, Status> {
        Ok(Response::new(PluginInfo {
            r#type: "CSIPlugin".to_owned(),
            name: self.name.clone(),
            endpoint: self.endpoint.clone(),
            supported_versions: vec!["1.0.0".to_owned()],
        }))
    }

    async fn notify_registration_status(
        &self,
        request: Request<RegistrationStatus>,
    ) -> Result<Response<RegistrationStatusResponse>, Status> {
        let RegistrationStatus { plugin_registered, error } = request.into_inner();
        self.result_sender.send_replace(Some(if plugin_registered { Ok(()) } else { Err(error) }));
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}
