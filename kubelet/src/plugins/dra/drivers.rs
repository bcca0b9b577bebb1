//! Registered DRA drivers, and the NodePrepareResources and NodeUnprepareResources calls.

use super::claim::{Claim, Device};
use crate::plugins::calls::await_response_within;
use anyhow::{Context as _, Result, anyhow, bail};
use rkube_proto::dra::v1::dra_plugin_client::DraPluginClient as V1;
use rkube_proto::dra::v1::{
    self as wire, NodePrepareResourcesRequest, NodeUnprepareResourcesRequest,
};
use rkube_proto::dra::v1beta1::dra_plugin_client::DraPluginClient as V1beta1;
use rkube_proto::plugins::PluginInfo;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::watch;
use tonic::transport::Channel;

/// The timeout of one call to a driver, as upstream.
const CALL_TIMEOUT: Duration = Duration::from_secs(45);
const SERVICES: [&str; 2] = ["v1.DRAPlugin", "v1beta1.DRAPlugin"];
const MISSING_CLAIM: &str = "the response has no result for the claim";

/// Drivers in order of registration. During an upgrade two may have the same name; the later one is used.
#[derive(Default)]
pub struct Drivers(watch::Sender<Vec<Driver>>);

#[derive(Clone)]
pub struct Driver {
    pub name: String,
    /// The driver's registration socket.
    socket: PathBuf,
    service: Service,
}

#[derive(Clone)]
enum Service {
    V1(V1<Channel>),
    V1beta1(V1beta1<Channel>),
}

impl Drivers {
    /// Registers the driver at `endpoint`. It stays registered while its `socket` exists.
    ///
    /// # Errors
    /// The message to return to the driver.
    pub fn register(&self, socket: &Path, endpoint: &Path, info: &PluginInfo) -> Result<()> {
        if info.name.is_empty() {
            bail!("the plugin has no name");
        }
        let channel = rkube_cri::channel(endpoint.to_owned());
        let offered = &info.supported_versions;
        let service = match SERVICES.map(|known| offered.iter().any(|name| name == known)) {
            [true, _] => Service::V1(V1::new(channel)),
            [_, true] => Service::V1beta1(V1beta1::new(channel)),
            _ => {
                bail!("unsupported services {offered:?}; supported services are {SERVICES:?}");
            }
        };
        self.0.send_modify(|all| {
            all.retain(|driver| driver.socket != socket);
            all.push(Driver { name: info.name.clone(), socket: socket.to_owned(), service });
        });
        Ok(())
    }

    /// Unregisters the drivers whose sockets are gone.
    pub fn forget(&self, is_gone: impl Fn(&Path) -> bool) {
        self.0.send_if_modified(|all| all.extract_if(.., |one| is_gone(&one.socket)).count() > 0);
    }

    /// Signals when a driver registers or unregisters.
    pub fn watch(&self) -> watch::Receiver<Vec<Driver>> {
        self.0.subscribe()
    }

    /// The drivers of a claim's devices.
    ///
    /// # Errors
    /// A driver is not registered.
    pub fn of(&self, claim: &Claim) -> Result<Vec<Driver>> {
        let all = self.0.borrow();
        let named = |name: &String| {
            let found = all.iter().rfind(|driver| driver.name == *name).cloned();
            found.with_context(|| format!("DRA driver {name} is not registered"))
        };
        claim.drivers.iter().map(named).collect()
    }
}

impl Driver {
    pub async fn prepare(&self, claim: &Claim) -> Result<Vec<Device>> {
        let request = NodePrepareResourcesRequest { claims: vec![reference(claim)] };
        let call = async {
            match self.service.clone() {
                Service::V1(mut client) => client.node_prepare_resources(request).await,
                Service::V1beta1(mut client) => client.node_prepare_resources(request).await,
            }
        };
        let response = await_response_within(CALL_TIMEOUT, "NodePrepareResources", call).await;
        let result = response.map_err(|error| self.failed(error))?.claims.remove(&claim.uid);
        let result = result.ok_or_else(|| self.failed(MISSING_CLAIM))?;
        if !result.error.is_empty() {
            return Err(self.failed(result.error));
        }
        let device = |d: wire::Device| Device { requests: d.request_names, cdi: d.cdi_device_ids };
        Ok(result.devices.into_iter().map(device).collect())
    }

    pub async fn unprepare(&self, claim: &Claim) -> Result<()> {
        let request = NodeUnprepareResourcesRequest { claims: vec![reference(claim)] };
        let call = async {
            match self.service.clone() {
                Service::V1(mut client) => client.node_unprepare_resources(request).await,
                Service::V1beta1(mut client) => client.node_unprepare_resources(request).await,
            }
        };
        let response = await_response_within(CALL_TIMEOUT, "NodeUnprepareResources", call).await;
        let result = response.map_err(|error| self.failed(error))?.claims.remove(&claim.uid);
        let result = result.ok_or_else(|| self.failed(MISSING_CLAIM))?;
        if result.error.is_empty() { Ok(()) } else { Err(self.failed(result.error)) }
    }

    fn failed(&self, why: impl Display) -> anyhow::Error {
        anyhow!("DRA driver {}: {why:#}", self.name)
    }
}

fn reference(claim: &Claim) -> wire::Claim {
    let Claim { namespace, name, uid, .. } = claim.clone();
    wire::Claim { namespace, uid, name }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;

    #[tokio::test]
    async fn unsupported_service_is_rejected_by_name() {
        let supported_versions = vec!["v1alpha4.Node".into()];
        let info = PluginInfo { name: "d".into(), supported_versions, ..PluginInfo::default() };
        let why = Drivers::default().register(Path::new("d"), Path::new("d"), &info).error_text();
        assert!(why.starts_with("unsupported services [\"v1alpha4.Node\"]"), "{why}");
    }
}
