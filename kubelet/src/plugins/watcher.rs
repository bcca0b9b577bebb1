//! The plugin watcher. Each running plugin has a registration socket in the `plugins_registry` directory.

use crate::context::Context;
use crate::host::inotify::DirWatcher;
use crate::plugins::calls::await_response;
use crate::storage::csi::{self, Failure};
use anyhow::{Result, anyhow, bail};
use rkube_cri::channel;
use rkube_proto::plugins::registration_client::RegistrationClient;
use rkube_proto::plugins::{InfoRequest, PluginInfo, RegistrationStatus};
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

/// The delay between attempts to register a plugin; doubles each time, up to the maximum.
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Distinguishes a socket from an earlier one of the same name: its inode and its ctime.
type SocketId = (u64, i64, i64);

fn list_sockets(dir: &Path) -> io::Result<BTreeMap<PathBuf, SocketId>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        // The socket may have been removed since the listing.
        let Ok(meta) = entry.metadata() else { continue };
        let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
        if meta.file_type().is_socket() && !is_hidden {
            found.insert(entry.path(), (meta.ino(), meta.ctime(), meta.ctime_nsec()));
        }
    }
    Ok(found)
}

/// Watches the sockets until dropped. Returns if the directory is unusable, and is then restarted.
pub async fn follow(context: Arc<Context>) {
    let dir = context.csi.registry();
    let Err(error) = try_follow(&context, &dir).await;
    tracing::warn!(%error, dir = %dir.display(), "failed to watch the plugin registration directory, will retry");
}

/// Each socket gets a task that registers its plugin.
async fn try_follow(context: &Arc<Context>, dir: &Path) -> io::Result<!> {
    fs::create_dir_all(dir)?;
    let watcher = DirWatcher::new(dir)?;
    let mut known: BTreeMap<PathBuf, (SocketId, AbortOnDropHandle<()>)> = BTreeMap::new();
    let mut withdrawals = JoinSet::new();
    loop {
        let sockets = list_sockets(dir)?;
        for driver in context.csi.forget(|socket| !sockets.contains_key(socket)) {
            withdrawals.spawn(context.csi.clone().withdraw(driver));
        }
        context.dra.drivers.forget(|socket| !sockets.contains_key(socket));
        known.retain(|socket, (sign, _)| sockets.get(socket) == Some(sign));
        for (socket, sign) in sockets {
            let work = (context.clone(), socket.clone());
            known.entry(socket).or_insert_with(|| {
                (sign, AbortOnDropHandle::new(tokio::spawn(register_with_retries(work.0, work.1))))
            });
        }
        while withdrawals.try_join_next().is_some() {}
        watcher.wait().await;
    }
}

/// Registers the plugin at a socket, retrying until it is accepted or rejected.
async fn register_with_retries(context: Arc<Context>, socket: PathBuf) {
    let mut delay = INITIAL_RETRY_DELAY;
    while let Err(error) = register(&context, &socket).await {
        tracing::warn!(error = format!("{error:#}"), socket = %socket.display(), "failed to register plugin, will retry");
        tokio::time::sleep(delay).await;
        delay = (delay * 2).min(MAX_RETRY_DELAY);
    }
}

/// Queries the plugin's info, installs the plugin and notifies it of the result.
async fn register(context: &Context, socket: &Path) -> Result<()> {
    let mut plugin = RegistrationClient::new(channel(socket.to_owned()));
    let info = await_response("GetInfo", plugin.get_info(InfoRequest {})).await?;
    let outcome = install(context, socket, &info).await;
    let error = match &outcome {
        Ok(()) => String::new(),
        Err(Failure::Retryable(why)) => bail!("{why}"),
        Err(Failure::Rejected(why)) => why.clone(),
    };
    let status = RegistrationStatus { plugin_registered: outcome.is_ok(), error: error.clone() };
    await_response("NotifyRegistrationStatus", plugin.notify_registration_status(status)).await?;
    // A rejected plugin is not retried: it fixes the problem itself and creates a new socket.
    match outcome {
        Ok(()) => tracing::info!(plugin = info.name, kind = info.r#type, "plugin registered"),
        Err(_) => tracing::warn!(
            error,
            plugin = info.name,
            "failed to register plugin; the plugin was rejected"
        ),
    }
    Ok(())
}

async fn install(context: &Context, socket: &Path, info: &PluginInfo) -> Result<(), Failure> {
    let endpoint = if info.endpoint.is_empty() { socket } else { Path::new(&info.endpoint) };
    match Kind::parse(&info.r#type).map_err(Failure::rejected)? {
        Kind::Storage => csi::install(&context.csi, socket, endpoint, info).await,
        Kind::Claims => {
            context.dra.drivers.register(socket, endpoint, info).map_err(Failure::rejected)
        }
        Kind::Devices => {
            let versions = &info.supported_versions;
            context.devices.register(&info.name, versions, endpoint).map_err(Failure::rejected)
        }
    }
}

/// The type of a plugin.
enum Kind {
    Storage,
    Devices,
    Claims,
}

impl Kind {
    fn parse(name: &str) -> Result<Self> {
        match name {
            "CSIPlugin" => Ok(Kind::Storage),
            "DevicePlugin" => Ok(Kind::Devices),
            "DRAPlugin" => Ok(Kind::Claims),
            other => Err(anyhow!(
                "unsupported plugin type {other:?}; supported types are CSIPlugin, DevicePlugin and DRAPlugin"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;

    #[test]
    fn unsupported_plugin_type_is_rejected_by_name() {
        let why = "unsupported plugin type \"Other\"; supported types are CSIPlugin, DevicePlugin and DRAPlugin";
        assert_eq!(Kind::parse("Other").error_text(), why);
    }
}
