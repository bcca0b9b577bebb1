//! The driver's sidecars: the API calls of external-provisioner, -attacher, -resizer and -snapshotter, in the same
//! order and with the same names.
//!
//! Each is a loop that reconciles all objects whenever one changes.

mod attacher;
mod provisioner;
mod resizer;
mod snapshotter;

use crate::serve::dial;
use crate::{Driver, serve_controller};
use futures::stream::{BoxStream, select_all};
use futures::{FutureExt, StreamExt};
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, Secret, SecretReference};
use kube::api::Api;
use kube::{Client, Resource};
use kube_runtime::events::{Event, EventType, Recorder, Reporter};
use kube_runtime::{WatchStreamExt, watcher};
use rkube_proto::csi::controller_client::ControllerClient;
use rkube_proto::csi::volume_capability::{
    AccessMode, AccessType, BlockVolume, MountVolume, access_mode::Mode,
};
use rkube_proto::csi::{VolumeCapability, controller_service_capability::rpc::Type as Offer};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Debug;
use std::path::Path;
use std::time::Duration;
use tonic::transport::Channel;

type Failure = Box<dyn Error + Send + Sync>;

/// Delay before a failed pass is retried.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// State shared by all sidecars.
#[derive(Clone)]
struct Sidecar {
    client: Client,
    /// The driver's name.
    driver: String,
    controller: ControllerClient<Channel>,
    has_zones: bool,
    attaches: bool,
    events: Recorder,
}

/// Serves the controller plugin on a socket and runs the sidecars forever.
///
/// # Errors
/// The driver is unreachable.
pub async fn run(client: Client, driver: &Driver, socket: &Path) -> Result<(), Failure> {
    let _serving = serve_controller(driver, socket)?;
    let mut controller = ControllerClient::new(dial(socket)?);
    let response = controller
        .controller_get_capabilities(rkube_proto::csi::ControllerGetCapabilitiesRequest {});
    let offers = response.await?.into_inner().capabilities;
    let attaches = offers.iter().any(|offer| {
        use rkube_proto::csi::controller_service_capability::Type;
        matches!(&offer.r#type, Some(Type::Rpc(rpc)) if rpc.r#type() == Offer::PublishUnpublishVolume)
    });
    let name = driver.options.name.clone();
    let reporter = Reporter { controller: name.clone(), instance: None };
    let sidecar = Sidecar {
        events: Recorder::new(client.clone(), reporter),
        client,
        driver: name,
        controller,
        has_zones: driver.options.zone.is_some(),
        attaches,
    };
    tokio::join!(
        provisioner::run(&sidecar),
        attacher::run(&sidecar),
        resizer::run(&sidecar),
        snapshotter::run(&sidecar),
    );
    Ok(())
}

/// A stream that yields whenever an object of this kind changes.
fn changes<K>(api: Api<K>) -> BoxStream<'static, ()>
where
    K: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
{
    watcher(api, watcher::Config::default()).default_backoff().map(drop).boxed()
}

/// Runs `pass` now, after every change, and after a delay if it failed.
async fn follow(
    name: &str,
    changes: Vec<BoxStream<'static, ()>>,
    mut pass: impl AsyncFnMut() -> Result<Vec<Failure>, Failure>,
) {
    let mut changes = select_all(changes);
    loop {
        let failures = pass().await.unwrap_or_else(|failure| vec![failure]);
        for failure in &failures {
            eprintln!("{name}: {failure}");
        }
        if failures.is_empty() {
            changes.next().await;
        } else {
            let _ = tokio::time::timeout(RETRY_DELAY, changes.next()).await;
        }
        while changes.next().now_or_never().is_some() {}
    }
}

impl Sidecar {
    async fn emit_event<K: Resource<DynamicType = ()>>(
        &self,
        object: &K,
        is_good: bool,
        reason: &str,
        note: String,
    ) {
        let event = Event {
            type_: if is_good { EventType::Normal } else { EventType::Warning },
            reason: reason.to_owned(),
            note: Some(note),
            action: reason.to_owned(),
            secondary: None,
        };
        // Events are best effort.
        let _ = self.events.publish(&event, &object.object_ref(&())).await;
    }

    /// The data of a Secret; empty if there is no reference.
    async fn secret(
        &self,
        reference: Option<&SecretReference>,
    ) -> Result<BTreeMap<String, String>, Failure> {
        let Some(reference) = reference else { return Ok(BTreeMap::new()) };
        let text = |text: &Option<String>| text.clone().unwrap_or_default();
        let api: Api<Secret> = Api::namespaced(self.client.clone(), &text(&reference.namespace));
        let data = api.get(&text(&reference.name)).await?.data.unwrap_or_default();
        let text = |value: Vec<u8>| String::from_utf8(value);
        data.into_iter().map(|(key, value)| Ok((key, text(value.0)?))).collect()
    }

    /// The volume's CSI source, if it belongs to this driver.
    fn source<'a>(
        &self,
        volume: &'a PersistentVolume,
    ) -> Option<&'a k8s_openapi::api::core::v1::CSIPersistentVolumeSource> {
        let source = volume.spec.as_ref()?.csi.as_ref()?;
        (source.driver == self.driver).then_some(source)
    }
}

/// Converts access modes and volume mode to a CSI capability.
fn capability(
    modes: Option<&Vec<String>>,
    volume_mode: Option<&String>,
    fs_type: &str,
) -> VolumeCapability {
    let has = |mode: &str| modes.into_iter().flatten().any(|other| other == mode);
    let mode = match () {
        () if has("ReadWriteMany") => Mode::MultiNodeMultiWriter,
        () if has("ReadOnlyMany") => Mode::MultiNodeReaderOnly,
        () if has("ReadWriteOncePod") => Mode::SingleNodeSingleWriter,
        () => Mode::SingleNodeMultiWriter,
    };
    let access = if volume_mode.is_some_and(|mode| mode == "Block") {
        AccessType::Block(BlockVolume {})
    } else {
        let fs_type = fs_type.to_owned();
        AccessType::Mount(MountVolume { fs_type, ..MountVolume::default() })
    };
    VolumeCapability {
        access_type: Some(access),
        access_mode: Some(AccessMode { mode: mode.into() }),
    }
}

fn has_finalizer<K: Resource>(object: &K, finalizer: &str) -> bool {
    object.meta().finalizers.iter().flatten().any(|other| other == finalizer)
}

/// A patch that adds or removes a finalizer, conditional on the object's resource version.
fn finalizers<K: Resource>(object: &K, finalizer: &str, is_held: bool) -> serde_json::Value {
    let meta = object.meta();
    let mut all = meta.finalizers.clone().unwrap_or_default();
    all.retain(|other| other != finalizer);
    if is_held {
        all.push(finalizer.to_owned());
    }
    serde_json::json!({"metadata": {"finalizers": all, "resourceVersion": meta.resource_version}})
}

fn reference(name: &str, namespace: &str) -> SecretReference {
    SecretReference { name: Some(name.to_owned()), namespace: Some(namespace.to_owned()) }
}

/// The `claimRef` of a volume.
fn claim_of(volume: &PersistentVolume) -> Option<&ObjectReference> {
    volume.spec.as_ref()?.claim_ref.as_ref()
}
