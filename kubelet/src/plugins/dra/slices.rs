//! Deletes the ResourceSlices of drivers that are no longer registered. A removed driver cannot do that itself, and
//! pods would be scheduled here for devices that no driver prepares.

use super::drivers::Driver;
use k8s_openapi::api::resource::v1::ResourceSlice;
use kube::api::{DeleteParams, ListParams};
use kube::{Api, Client};
use std::time::Duration;
use tokio::sync::watch;

/// A driver that registers again within this time keeps its slices, as upstream.
pub const WIPING_DELAY: Duration = Duration::from_secs(30);

/// Deletes the node's slices of unregistered drivers, at startup and whenever the set of drivers changes. Runs until
/// dropped.
pub async fn withdraw(
    client: Client,
    node: String,
    mut drivers: watch::Receiver<Vec<Driver>>,
    grace: Duration,
) {
    let api: Api<ResourceSlice> = Api::all(client);
    loop {
        while let Ok(Ok(())) = tokio::time::timeout(grace, drivers.changed()).await {}
        let absent = absent_drivers_selector(&node, &drivers.borrow());
        if let Err(error) = api.delete_collection(&DeleteParams::default(), &absent).await {
            tracing::warn!(%error, "failed to delete ResourceSlices of unregistered drivers, will retry");
        } else if drivers.changed().await.is_err() {
            return;
        }
    }
}

fn absent_drivers_selector(node: &str, present: &[Driver]) -> ListParams {
    let others: String = present.iter().flat_map(|one| [",spec.driver!=", &one.name]).collect();
    ListParams::default().fields(&format!("spec.nodeName={node}{others}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plugins::dra::drivers::Drivers;
    use http::{Request, Response};
    use kube::client::Body;
    use rkube_proto::plugins::PluginInfo;
    use std::path::Path;
    use tokio::time::Instant;

    #[tokio::test]
    async fn slices_are_deleted_a_grace_period_after_their_driver_unregisters() {
        let (sender, mut requests) = tokio::sync::mpsc::channel(1);
        let api = tower::service_fn(move |request: Request<Body>| {
            sender.try_send(request.uri().to_string()).unwrap();
            let list = br#"{"kind": "ResourceSliceList", "metadata": {}, "items": []}"#;
            async { Ok::<_, !>(Response::new(Body::from(list.to_vec()))) }
        });
        let drivers = Drivers::default();
        let supported_versions = vec!["v1.DRAPlugin".into()];
        let grace = Duration::from_millis(20);
        tokio::spawn(withdraw(Client::new(api, ""), "n1".into(), drivers.watch(), grace));
        let info = PluginInfo { name: "d".into(), supported_versions, ..PluginInfo::default() };
        drivers.register(Path::new("d"), Path::new("d"), &info).unwrap();
        assert!(
            requests.recv().await.unwrap().ends_with("=spec.nodeName%3Dn1%2Cspec.driver%21%3Dd")
        );

        let left = Instant::now();
        drivers.forget(|_| true);
        assert!(requests.recv().await.unwrap().ends_with("=spec.nodeName%3Dn1"));
        assert!(left.elapsed() >= grace);
    }
}
