//! The drivers that have registered, and the two calls that they answer.

use super::claim::{Claim, Device};
use crate::calls::answer_within;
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

/// How long a driver may take over one call, as upstream.
const LIMIT: Duration = Duration::from_secs(45);
const SERVICES: [&str; 2] = ["v1.DRAPlugin", "v1beta1.DRAPlugin"];
const LEFT_OUT: &str = "the response has no result for the claim";

/// In the order of their coming. While a driver is upgraded two may have one name: the later is asked.
#[derive(Default)]
pub struct Drivers(watch::Sender<Vec<Driver>>);

#[derive(Clone)]
pub struct Driver {
    pub name: String,
    /// By which it has registered.
    socket: PathBuf,
    service: Service,
}

#[derive(Clone)]
enum Service {
    V1(V1<Channel>),
    V1beta1(V1beta1<Channel>),
}

impl Drivers {
    /// Uses the driver at `endpoint` for as long as its `socket` is there.
    ///
    /// # Errors
    /// What the driver is to be told.
    pub fn register(
        &self,
        socket: &Path,
        endpoint: &Path,
        info: &PluginInfo,
    ) -> Result<(), String> {
        if info.name.is_empty() {
            return Err("the plugin has no name".into());
        }
        let (channel, offered) =
            (rkube_cri::channel(endpoint.to_owned()), &info.supported_versions);
        let service = match SERVICES.map(|known| offered.iter().any(|name| name == known)) {
            [true, _] => Service::V1(V1::new(channel)),
            [_, true] => Service::V1beta1(V1beta1::new(channel)),
            _ => {
                return Err(format!(
                    "unsupported services {offered:?}; supported services are {SERVICES:?}"
                ));
            }
        };
        self.0.send_modify(|all| {
            all.retain(|driver| driver.socket != socket);
            all.push(Driver { name: info.name.clone(), socket: socket.to_owned(), service });
        });
        Ok(())
    }

    /// Forgets drivers by their sockets.
    pub fn forget(&self, is_gone: impl Fn(&Path) -> bool) {
        self.0.send_if_modified(|all| all.extract_if(.., |one| is_gone(&one.socket)).count() > 0);
    }

    /// Tells when one comes or goes.
    pub fn watch(&self) -> watch::Receiver<Vec<Driver>> {
        self.0.subscribe()
    }

    /// Those whose devices a claim has.
    ///
    /// # Errors
    /// One is not there.
    pub fn of(&self, claim: &Claim) -> Result<Vec<Driver>, String> {
        let all = self.0.borrow();
        let named = |name: &String| {
            let found = all.iter().rfind(|driver| driver.name == *name).cloned();
            found.ok_or_else(|| format!("DRA driver {name} is not registered"))
        };
        claim.drivers.iter().map(named).collect()
    }
}

impl Driver {
    pub async fn prepare(&self, claim: &Claim) -> Result<Vec<Device>, String> {
        let request = NodePrepareResourcesRequest { claims: vec![reference(claim)] };
        let call = async {
            match self.service.clone() {
                Service::V1(mut client) => client.node_prepare_resources(request).await,
                Service::V1beta1(mut client) => client.node_prepare_resources(request).await,
            }
        };
        let answer = answer_within(LIMIT, "NodePrepareResources", call).await;
        let result = answer.map_err(|error| self.failed(error))?.claims.remove(&claim.uid);
        let result = result.ok_or_else(|| self.failed(LEFT_OUT))?;
        if !result.error.is_empty() {
            return Err(self.failed(result.error));
        }
        let device = |d: wire::Device| Device { requests: d.request_names, cdi: d.cdi_device_ids };
        Ok(result.devices.into_iter().map(device).collect())
    }

    pub async fn unprepare(&self, claim: &Claim) -> Result<(), String> {
        let request = NodeUnprepareResourcesRequest { claims: vec![reference(claim)] };
        let call = async {
            match self.service.clone() {
                Service::V1(mut client) => client.node_unprepare_resources(request).await,
                Service::V1beta1(mut client) => client.node_unprepare_resources(request).await,
            }
        };
        let answer = answer_within(LIMIT, "NodeUnprepareResources", call).await;
        let result = answer.map_err(|error| self.failed(error))?.claims.remove(&claim.uid);
        let result = result.ok_or_else(|| self.failed(LEFT_OUT))?;
        if result.error.is_empty() { Ok(()) } else { Err(self.failed(result.error)) }
    }

    fn failed(&self, why: impl Display) -> String {
        format!("DRA driver {}: {why}", self.name)
    }
}

fn reference(claim: &Claim) -> wire::Claim {
    let Claim { namespace, name, uid, .. } = claim.clone();
    wire::Claim { namespace, uid, name }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn another_service_is_refused_by_its_name() {
        let supported_versions = vec!["v1alpha4.Node".into()];
        let info = PluginInfo { name: "d".into(), supported_versions, ..PluginInfo::default() };
        let why = Drivers::default().register(Path::new("d"), Path::new("d"), &info).unwrap_err();
        assert!(why.starts_with("unsupported services [\"v1alpha4.Node\"]"), "{why}");
    }
}
