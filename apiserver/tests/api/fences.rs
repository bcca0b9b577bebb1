//! A write with a fence takes effect only while its client holds the Lease.

use crate::common::{Harness, config_map};
use http::Method;
use rkube_api::extensions::fence::HEADER;
use serde_json::json;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";

#[tokio::test]
async fn former_holder_of_a_lease_can_read_but_not_write() {
    let h = Harness::start().await;
    let ada = h.user("ada", Some("system:masters"));
    let lease = |holder: &str| {
        let metadata = json!({"name": "lock"});
        let spec = json!({"holderIdentity": holder});
        json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": metadata, "spec": spec}).to_string()
    };
    let fence = [(HEADER, "default/lock/first")];
    let kept = format!("{MAPS}/kept");
    ada.send(Method::POST, MAPS, &fence, config_map("kept").to_string()).await.expect(410);
    ada.send(Method::POST, LEASES, &[], lease("first")).await.expect(201);
    ada.send(Method::POST, MAPS, &fence, config_map("kept").to_string()).await.expect(201);

    ada.send(Method::DELETE, &format!("{LEASES}/lock"), &[], "").await.expect(200);
    ada.send(Method::POST, LEASES, &[], lease("second")).await.expect(201);
    let mut changed = config_map("kept");
    changed["data"] = json!({"other": "value"});
    for fence in [fence, [(HEADER, "malformed")]] {
        ada.send(Method::POST, MAPS, &fence, config_map("late").to_string()).await.expect(410);
        ada.send(Method::PUT, &kept, &fence, changed.to_string()).await.expect(410);
        ada.send(Method::DELETE, &kept, &fence, "").await.expect(410);
        ada.send(Method::GET, &kept, &fence, "").await.expect(200);
    }
    ada.send(Method::GET, &format!("{MAPS}/late"), &[], "").await.expect(404);
    h.stop().await;
}
