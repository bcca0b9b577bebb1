//! The time from a node receiving Services until their rules are in the kernel: for a whole large cluster, and for one
//! change of each kind.

use crate::process::{block_on, median};
use crate::{Measurement, Target};
use futures::future::{Either, select};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use parking_lot::RwLock;
use rkube_api::family::nth;
use rkube_net::notices::{Notice, Notices};
use rkube_net::services::proxy::{Proxy, Ranges};
use rkube_net::services::{NodeInfo, Services};
use serde_json::{Value, json};
use std::ops::Range;
use std::pin::pin;
use std::time::Instant;

const SERVICES: u32 = 10_000;
const ENDPOINTS: u32 = 3;
const ROUNDS: u32 = 20;
const CHANGE_LIMIT_MS: f64 = 10.0;

/// Service number `n`, with these fields in its spec and its port.
fn service(ranges: Ranges, n: u32, mut spec: Value, mut port: Value) -> Service {
    port["port"] = 80.into();
    spec["ports"] = json!([port]);
    spec["clusterIP"] = json!(nth(ranges.services, 256 + n));
    let object = json!({"metadata": {"namespace": "shop", "name": format!("s{n}")}, "spec": spec});
    serde_json::from_value(object).expect("a Service")
}

fn slice(ranges: Ranges, n: u32, endpoints: Range<u32>) -> EndpointSlice {
    let name = format!("s{n}");
    let endpoints = endpoints.map(|i| json!({"addresses": [nth(ranges.pods, 4 * n + i)]}));
    let object = json!({
        "metadata": {"namespace": "shop", "name": name, "labels": {"kubernetes.io/service-name": name}},
        "addressType": "IPv4", "endpoints": Vec::from_iter(endpoints), "ports": [{"port": 8080}],
    });
    serde_json::from_value(object).expect("a slice")
}

struct Node {
    known: RwLock<Services>,
    proxy: Proxy,
}

impl Node {
    /// Updates the cache and syncs the rules as the agent does. Returns the milliseconds until the kernel has the
    /// rules, and until the sync returns. The two differ if `nft` runs, which exits an RCU grace period after its commit.
    async fn time(&mut self, update: impl FnOnce(&mut Services)) -> (f64, f64) {
        let mut notices = Notices::open().expect("notifications");
        let here = NodeInfo::default();
        let began = Instant::now();
        let elapsed = || began.elapsed().as_secs_f64() * 1e3;
        update(&mut self.known.write());
        self.proxy.mark_changed(&self.known.write().take_changed());
        let sync = async { self.proxy.sync(&self.known, &here).await.expect("rules") };
        let commit = async {
            let changed = Notice::Changed("ip rkube-services".into());
            while !notices.next().await.expect("a notification").contains(&changed) {}
        };
        match select(pin!(sync), pin!(commit)).await {
            Either::Left(_) => (elapsed(), elapsed()),
            Either::Right(((), sync)) => {
                let committed = elapsed();
                sync.await;
                (committed, elapsed())
            }
        }
    }

    /// The median times of an update, which receives the number of the round.
    async fn change(
        &mut self,
        name: &'static str,
        update: impl Fn(&mut Services, u32),
    ) -> Measurement {
        let mut times = Vec::new();
        for n in 0..ROUNDS {
            times.push(self.time(|known| update(known, n)).await);
        }
        let (committed, returned) = times.into_iter().unzip();
        let note = format!("ready for the next change after {:.1} ms", median(returned));
        Measurement {
            name,
            value: median(committed),
            unit: "ms",
            target: Target::Below(CHANGE_LIMIT_MS),
            note,
        }
    }
}

pub fn programmed() -> Vec<Measurement> {
    block_on(measure())
}

async fn measure() -> Vec<Measurement> {
    let [services, pods] = ["10.43.0.0/16", "10.42.0.0/16"].map(|r| r.parse().expect("a range"));
    let ranges = Ranges { services, pods, dns: nth(services, 10) };
    let mut node = Node { known: RwLock::default(), proxy: Proxy::new(ranges) };
    let plain = |n| service(ranges, n, json!({}), json!({}));
    let all = Vec::from_iter((0..SERVICES).map(plain));
    let slices = Vec::from_iter((0..SERVICES).map(|n| slice(ranges, n, 0..ENDPOINTS)));
    let first = node.time(|known| {
        known.set_services(&all, |_| false);
        known.set_slices(&slices, "", |_| false);
    });
    let mut figures = vec![Measurement {
        name: "10,000 Services programmed",
        value: first.await.1,
        unit: "ms",
        target: Target::Below(3000.0),
        note: format!("{ENDPOINTS} endpoints each"),
    }];

    let set = |endpoints: Range<u32>| {
        move |known: &mut Services, n| known.apply_slice(&slice(ranges, n, endpoints.clone()), "")
    };
    figures.push(node.change("  one more endpoint", set(0..ENDPOINTS + 1)).await);
    figures.push(node.change("  one endpoint fewer", set(1..ENDPOINTS + 1)).await);
    figures.push(node.change("  one endpoint replaced", set(0..ENDPOINTS)).await);
    let create = |known: &mut Services, n| {
        known.apply_service(&plain(SERVICES + n));
        set(0..ENDPOINTS)(known, SERVICES + n);
    };
    figures.push(node.change("  a new Service", create).await);
    let delete = |known: &mut Services, n| known.delete_service(&plain(SERVICES + n));
    figures.push(node.change("  a deleted Service", delete).await);

    for (name, spec, endpoints) in [
        ("  one more endpoint of a node port", json!({}), ENDPOINTS),
        ("  the same with a Local policy", json!({"externalTrafficPolicy": "Local"}), ENDPOINTS),
        ("  the same with session affinity", json!({"sessionAffinity": "ClientIP"}), ENDPOINTS),
        ("  the same with 100 endpoints", json!({}), 100),
    ] {
        let prepare = |known: &mut Services| {
            for n in 0..ROUNDS {
                known.apply_service(&service(
                    ranges,
                    n,
                    spec.clone(),
                    json!({"nodePort": 30_000 + n}),
                ));
                set(0..endpoints)(known, n);
            }
        };
        node.time(prepare).await;
        figures.push(node.change(name, set(0..endpoints + 1)).await);
    }
    figures
}
