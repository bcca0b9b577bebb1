//! The time from a node receiving Services until their rules are in the kernel: for a whole large cluster, and for one
//! change.

use crate::process::{block_on, median};
use crate::{Measurement, Target};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use rkube_api::family::nth;
use rkube_net::services::proxy::{Proxy, Ranges};
use rkube_net::services::{NodeInfo, Services, rules};
use serde_json::json;
use std::time::Instant;

const SERVICES: u32 = 10_000;
const ENDPOINTS: u32 = 3;
const ROUNDS: u32 = 20;

fn service(ranges: Ranges, n: u32) -> Service {
    let spec = json!({"clusterIP": nth(ranges.services, 256 + n), "ports": [{"port": 80}]});
    let object = json!({"metadata": {"namespace": "shop", "name": format!("s{n}")}, "spec": spec});
    serde_json::from_value(object).expect("a Service")
}

fn slice(ranges: Ranges, n: u32, endpoints: u32) -> EndpointSlice {
    let name = format!("s{n}");
    let endpoints = (0..endpoints).map(|i| json!({"addresses": [nth(ranges.pods, 4 * n + i)]}));
    let object = json!({
        "metadata": {"namespace": "shop", "name": name, "labels": {"kubernetes.io/service-name": name}},
        "addressType": "IPv4", "endpoints": Vec::from_iter(endpoints), "ports": [{"port": 8080}],
    });
    serde_json::from_value(object).expect("a slice")
}

pub fn programmed() -> Vec<Measurement> {
    let [services, pods] = ["10.43.0.0/16", "10.42.0.0/16"].map(|r| r.parse().expect("a range"));
    let ranges = Ranges { services, pods, dns: nth(services, 10) };
    let (mut known, mut proxy) = (Services::default(), Proxy::new(ranges));
    // Returns the total milliseconds and those spent writing the rules.
    let mut time = |update: &dyn Fn(&mut Services)| {
        let began = Instant::now();
        update(&mut known);
        let wanted = rules(&known, &NodeInfo::default(), proxy.family());
        let writing = Instant::now();
        block_on(proxy.sync(wanted, &Default::default())).expect("rules");
        (began.elapsed().as_secs_f64() * 1e3, writing.elapsed().as_secs_f64() * 1e3)
    };
    let all = Vec::from_iter((0..SERVICES).map(|n| service(ranges, n)));
    let slices = Vec::from_iter((0..SERVICES).map(|n| slice(ranges, n, ENDPOINTS)));
    let first = time(&|known| {
        known.set_services(&all, |_| false);
        known.set_slices(&slices, "", |_| false);
    });
    let changes =
        (0..ROUNDS).map(|n| time(&|known| known.apply_slice(&slice(ranges, n, ENDPOINTS + 1), "")));
    let (whole, writing) = changes.unzip();
    let figure = |name, (value, writing): (f64, f64), limit| Measurement {
        name,
        value,
        unit: "ms",
        target: Target::Below(limit),
        note: format!("writing {writing:.0} ms; {ENDPOINTS} endpoints each"),
    };
    vec![
        figure("10,000 Services programmed", first, 3000.0),
        figure("  one more endpoint", (median(whole), median(writing)), 200.0),
    ]
}
