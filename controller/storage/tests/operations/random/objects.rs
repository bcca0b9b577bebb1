//! Saves a cluster's objects, and restores them as a new cluster.

use crate::site::Site;
use kube::client::Body;
use rkube_api::object::name;
use rkube_apiserver::ApiServerConfig;
use rkube_apiserver::membership::restoration::Restoration;
use rkube_apiserver::membership::snapshot_file;
use std::fs::{self, File};

pub async fn save(site: &Site) -> Vec<u8> {
    let request = http::Request::get("/rkube/v1/snapshot").body(Body::empty()).unwrap();
    let response = site.client.send(request).await.unwrap();
    response.into_body().collect_bytes().await.unwrap().into()
}

/// The new cluster has the machines and the repositories of `former`.
pub async fn restore(former: &Site, snapshot: &[u8], removes_nodes: bool) -> Site {
    let dir = tempfile::tempdir().unwrap();
    let state = dir.path().join("state");
    snapshot_file::read(&state, snapshot, &mut File::create(&state).unwrap()).unwrap();
    let mut restoration = Restoration::read(&state).unwrap();
    if removes_nodes {
        for node in restoration.list("nodes").unwrap() {
            restoration.remove("nodes", ("", name(&node))).unwrap();
        }
    }
    let config = ApiServerConfig::new(dir.path());
    fs::create_dir(config.store_dir()).unwrap();
    restoration.create(&config.store_dir(), &config).unwrap();
    Site::open(dir, former.nodes.state.clone()).await
}
