//! Additional processes in a running container, through containerd's task API. The CRI's streaming server is no
//! alternative, because it ends a process's input together with its output.

use super::{Store, call};
use crate::{Code, CriError, Result};
use rkube_proto::containerd::tasks::{self as wire, tasks_client::TasksClient};
use serde_json::{Value, json};
use std::path::Path;

const PROCESS_TYPE: &str = "types.containerd.io/opencontainers/runtime-spec/1/Process";

/// What distinguishes a process from the container's main one.
#[derive(Debug)]
pub struct ProcessOptions<'a> {
    pub command: &'a [String],
    /// By default that of the container.
    pub user: Option<ProcessUser<'a>>,
    pub tty: bool,
    /// The FIFOs for stdin, stdout and stderr.
    pub fifos: [Option<&'a Path>; 3],
}

#[derive(Clone, Copy, Debug)]
pub struct ProcessUser<'a> {
    pub uid: u32,
    pub gid: u32,
    pub groups: &'a [u32],
}

/// A process that containerd knows until [`Process::delete`].
pub struct Process {
    store: Store,
    container_id: String,
    exec_id: String,
}

impl Store {
    /// A process that [`Self::exec`] has started under this name.
    pub fn process(&self, id: &str, name: &str) -> Process {
        Process { store: self.clone(), container_id: id.into(), exec_id: name.into() }
    }

    /// The process that a container has started with.
    pub fn main_process(&self, id: &str) -> Process {
        self.process(id, "")
    }

    /// Starts a process with the environment and the confinement of a container's main process.
    pub async fn exec(
        &self,
        id: &str,
        name: &str,
        options: &ProcessOptions<'_>,
    ) -> Result<Process> {
        let ProcessOptions { command, user, tty, fifos } = *options;
        let mut spec: Value = serde_json::from_slice(&self.container(id).await?.spec.value)
            .map_err(|error| CriError::new("GetContainer", id, Code::Other, error.to_string()))?;
        let spec = &mut spec["process"];
        spec["args"] = json!(command);
        spec["terminal"] = json!(tty);
        if let Some(ProcessUser { uid, gid, groups }) = user {
            spec["user"] = json!({"uid": uid, "gid": gid, "additionalGids": groups});
        }
        if let Some(variables) = spec["env"].as_array_mut()
            && tty
        {
            variables.insert(0, "TERM=xterm".into());
        }
        let spec =
            prost_types::Any { type_url: PROCESS_TYPE.into(), value: spec.to_string().into() };
        let [stdin, stdout, stderr] =
            fifos.map(|path| path.map(|path| path.display().to_string()).unwrap_or_default());
        let process = self.process(id, name);
        let wire::ProcessRequest { container_id, exec_id } = process.request();
        let terminal = tty;
        let spec = Some(spec);
        let exec = wire::ExecProcessRequest {
            container_id,
            stdin,
            stdout,
            stderr,
            terminal,
            spec,
            exec_id,
        };
        call("Exec", id, process.client().exec(self.unary(exec))).await?;
        if let Err(error) =
            call("Start", id, process.client().start(self.unary(process.request()))).await
        {
            // The first error is the cause.
            let _ = process.delete().await;
            return Err(error);
        }
        Ok(process)
    }
}

impl Process {
    fn client(&self) -> TasksClient<tonic::transport::Channel> {
        TasksClient::new(self.store.channel())
    }

    fn request(&self) -> wire::ProcessRequest {
        wire::ProcessRequest {
            container_id: self.container_id.clone(),
            exec_id: self.exec_id.clone(),
        }
    }

    pub async fn resize(&self, width: u32, height: u32) -> Result<()> {
        let wire::ProcessRequest { container_id, exec_id } = self.request();
        let request =
            self.store.unary(wire::ResizePtyRequest { container_id, exec_id, width, height });
        call("ResizePty", &self.container_id, self.client().resize_pty(request)).await.map(drop)
    }

    /// Closes the shim's own writer of the FIFO for stdin.
    pub async fn close_stdin(&self) -> Result<()> {
        let wire::ProcessRequest { container_id, exec_id } = self.request();
        let request = self.store.unary(wire::CloseIoRequest { container_id, exec_id, stdin: true });
        call("CloseIO", &self.container_id, self.client().close_io(request)).await.map(drop)
    }

    pub async fn signal(&self, signal: u32) -> Result<()> {
        let wire::ProcessRequest { container_id, exec_id } = self.request();
        let request =
            self.store.unary(wire::KillRequest { container_id, exec_id, signal, all: false });
        call("Kill", &self.container_id, self.client().kill(request)).await.map(drop)
    }

    /// Waits for the exit code, without a time limit.
    pub async fn wait(&self) -> Result<u32> {
        let wire::ProcessRequest { container_id, exec_id } = self.request();
        let mut request = self.store.unary(wire::WaitRequest { container_id, exec_id });
        request.metadata_mut().remove("grpc-timeout");
        let response = self.client().wait(request).await;
        let failed = |status| CriError::from_status("Wait", &self.container_id, &status);
        Ok(response.map_err(failed)?.into_inner().exit_status)
    }

    /// Removes the record of a process that has exited.
    pub async fn delete(&self) -> Result<()> {
        let request = self.store.unary(self.request());
        call("DeleteProcess", &self.container_id, self.client().delete_process(request))
            .await
            .map(drop)
    }
}
