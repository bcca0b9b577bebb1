//! Serves device plugin registration on `device-plugins/kubelet.sock`.

use super::Devices;
use super::relay::relay;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use rkube_process::backoff::RECONNECT;
use rkube_proto::devices::registration_server::{Registration, RegistrationServer};
use rkube_proto::devices::{Empty, RegisterRequest};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use tonic::{Request, Response, Status};

/// Large enough for a complete registration request.
const BUFFER_BYTES: usize = 4096;

/// Serves registrations until dropped. If that fails, it keeps retrying and the node stays healthy.
pub async fn serve(devices: Arc<Devices>, kubelet_root: PathBuf) {
    let registrar = Registrar { devices, dir: kubelet_root.join("device-plugins") };
    for failures in 1..=u32::MAX {
        let Err(error) = registrar.listen().await;
        if failures == 1 {
            tracing::warn!(%error, dir = %registrar.dir.display(), "failed to serve the device plugin registration socket, will retry");
        }
        tokio::time::sleep(RECONNECT.delay(failures)).await;
    }
}

#[derive(Clone)]
struct Registrar {
    devices: Arc<Devices>,
    dir: PathBuf,
}

impl Registrar {
    async fn listen(&self) -> io::Result<!> {
        let listener = self.bind().await?;
        let mut connections = JoinSet::new();
        loop {
            connections.spawn(self.clone().handle_connection(listener.accept().await?.0));
            while connections.try_join_next().is_some() {}
        }
    }

    async fn bind(&self) -> io::Result<UnixListener> {
        let path = self.dir.join("kubelet.sock");
        if UnixStream::connect(&path).await.is_ok() {
            return Err(io::Error::other("another kubelet is listening on kubelet.sock"));
        }
        fs::create_dir_all(&self.dir)?;
        // A process that registers can have any file of the node mounted in pods.
        fs::set_permissions(&self.dir, fs::Permissions::from_mode(0o750))?;
        // Plugins register again when their socket is removed or the kubelet's is recreated.
        for entry in fs::read_dir(&self.dir)?.flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_socket()) {
                fs::remove_file(entry.path())?;
            }
        }
        UnixListener::bind(path)
    }

    async fn handle_connection(self, mut connection: UnixStream) {
        let (mut from, back) = connection.split();
        let (mut to, relayed) = tokio_util::io::simplex::new(BUFFER_BYTES);
        let io = TokioIo::new(tokio::io::join(relayed, back));
        let service = TowerToHyperService::new(RegistrationServer::new(self));
        // A plugin retries an interrupted call.
        tokio::select! {
            _ = relay(&mut from, &mut to) => {}
            _ = http2::Builder::new(TokioExecutor::new()).serve_connection(io, service) => {}
        }
    }
}

#[tonic::async_trait]
impl Registration for Registrar {
    async fn register(&self, request: Request<RegisterRequest>) -> Result<Response<Empty>, Status> {
        let RegisterRequest { version, endpoint, resource_name } = request.into_inner();
        let name = Path::new(endpoint.trim_start_matches('/'));
        let escapes_dir = name.components().any(|part| part == Component::ParentDir);
        let outcome = if escapes_dir || name.file_name().is_none() {
            Err(anyhow::anyhow!(
                "endpoint {endpoint:?} is not a socket path inside {}",
                self.dir.display()
            ))
        } else {
            self.devices.register(&resource_name, &[version], &self.dir.join(name))
        };
        outcome.map(|()| Response::new(Empty {})).map_err(|error| {
            let error = format!("{error:#}");
            tracing::warn!(error, "failed to register device plugin");
            Status::invalid_argument(error)
        })
    }
}
