//! The Endpoints and EndpointSlices that the control plane writes for Services.

use crate::steps::IMAGE;
use crate::wire::{Rest, until};
use crate::world::{Test, TestContext, tests};
use anyhow::Result;
use serde_json::{Value, json};

pub const TESTS: &[Test] = tests! {
    "[sig-network]", "[Conformance]";
    "EndpointSlice should create Endpoints and EndpointSlices for Pods matching a Service" => matching;
    "EndpointsController should create Endpoints for Pods matching a Service" => matching;
    "EndpointSlice should create and delete EndpointSlices for a Service with a selector that matches no pods" => matching_none;
    "EndpointsController should create and delete Endpoints for a Service with a selector that matches no pods" => matching_none;
};

struct EndpointsApi {
    rest: Rest,
    services: String,
    endpoints: String,
    slices: String,
}

impl EndpointsApi {
    fn new(ctx: &TestContext<'_>) -> Self {
        EndpointsApi {
            rest: ctx.rest(),
            services: ctx.path("v1", "services"),
            endpoints: ctx.path("v1", "endpoints"),
            slices: ctx.path("discovery.k8s.io/v1", "endpointslices"),
        }
    }

    async fn service(&self, name: &str, spec: Value) -> Result<Value> {
        self.rest.create(&self.services, &json!({"metadata": {"name": name}, "spec": spec})).await
    }

    /// Returns the first port and the addresses of each EndpointSlice of a Service, sorted.
    async fn slices(&self, service: &str) -> Result<Vec<(u64, Vec<String>)>> {
        let selector = format!("labelSelector=kubernetes.io/service-name%3D{service}");
        let slices = self.rest.items(&format!("{}?{selector}", self.slices)).await?;
        let groups = slices.iter().map(|slice| {
            let endpoints = slice["endpoints"].as_array().into_iter().flatten();
            let addresses = endpoints.filter_map(|e| e["addresses"][0].as_str().map(str::to_owned));
            (slice["ports"][0]["port"].as_u64().unwrap_or(0), sorted(addresses))
        });
        Ok(sorted(groups))
    }

    /// The subsets of a Service's Endpoints in the same form, or `None` if the object does not exist.
    async fn subsets(&self, service: &str) -> Result<Option<Vec<(u64, Vec<String>)>>> {
        let all = self.rest.items(&self.endpoints).await?;
        let found = all.iter().find(|endpoints| endpoints["metadata"]["name"] == service);
        let groups = |endpoints: &Value| {
            let subsets = endpoints["subsets"].as_array().into_iter().flatten();
            sorted(subsets.map(|subset| {
                let addresses = subset["addresses"].as_array().into_iter().flatten();
                let ips = addresses.filter_map(|a| a["ip"].as_str().map(str::to_owned));
                (subset["ports"][0]["port"].as_u64().unwrap_or(0), sorted(ips))
            }))
        };
        Ok(found.map(groups))
    }
}

fn sorted<T: Ord>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut items: Vec<T> = items.collect();
    items.sort();
    items
}

/// Two pods use the same port name for different ports, so a Service that selects both has two groups of endpoints.
async fn matching(ctx: &TestContext<'_>) -> Result<()> {
    let (written, pods) = (EndpointsApi::new(ctx), ctx.path("v1", "pods"));
    let port = |target: Value| json!([{"name": "web", "port": 80, "targetPort": target}]);
    for (name, selector, target) in [
        ("both", json!({"group": "one"}), "example".into()),
        ("second", json!({"pod": "second"}), json!(3002)),
    ] {
        let spec = json!({"selector": selector, "publishNotReadyAddresses": true,
            "ports": port(target)});
        written.service(name, spec).await?;
    }
    let mut addresses = Vec::new();
    for (name, number) in [("first", 3000), ("second", 3001)] {
        let container = json!({"name": "web", "image": IMAGE,
            "ports": [{"name": "example", "containerPort": number}]});
        let pod = json!({"metadata": {"name": name, "labels": {"group": "one", "pod": name}},
            "spec": {"terminationGracePeriodSeconds": 0, "containers": [container]}});
        written.rest.create(&pods, &pod).await?;
        let has_address = |pod: &Value| pod["status"]["podIP"].is_string();
        let pod = written.rest.wait(&format!("{pods}/{name}"), has_address).await?;
        addresses.push(pod["status"]["podIP"].as_str().unwrap_or_default().to_owned());
    }
    let group = |port: u64, pod: usize| (port, vec![addresses[pod].clone()]);
    for (service, wanted) in
        [("both", vec![group(3000, 0), group(3001, 1)]), ("second", vec![group(3002, 1)])]
    {
        until(async || {
            Ok(written.slices(service).await? == wanted
                && written.subsets(service).await?.as_ref() == Some(&wanted))
        })
        .await?;
    }
    Ok(())
}

async fn matching_none(ctx: &TestContext<'_>) -> Result<()> {
    let written = EndpointsApi::new(ctx);
    let ports = json!([{"name": "web", "port": 80}]);
    written.service("empty", json!({"selector": {"no": "pod"}, "ports": ports})).await?;
    let empty = vec![(0, Vec::new())];
    until(async || {
        Ok(written.subsets("empty").await? == Some(Vec::new())
            && written.slices("empty").await? == empty)
    })
    .await?;
    written.rest.delete(&format!("{}/empty", written.services), &Value::Null).await?;
    until(async || {
        Ok(written.subsets("empty").await?.is_none() && written.slices("empty").await?.is_empty())
    })
    .await
}
