//! Tests of scheduling cycles with resource claims.

use super::progress::{self, Step};
use super::*;
use crate::pod::{PodInfo, info};
use crate::snapshot::tests::{node, pod, set};
use crate::{Decision, Planner, Snapshot};
use proptest::prelude::*;
use rkube_api::patch::merge;
use serde_json::{Value, from_value, json};

fn with(mut value: Value, patch: Value) -> Value {
    merge(&mut value, &patch);
    value
}

/// Devices `d0`, `d1`, … on these NUMA nodes.
pub(crate) fn gpus(numa: &[i64]) -> Value {
    let gpu = |(i, n)| json!({"name": format!("d{i}"), "attributes": {"numa": {"int": n}}});
    numa.iter().enumerate().map(gpu).collect()
}

/// A ResourceSlice that holds a node's entire pool.
pub(crate) fn slice(node: &str, devices: Value) -> Value {
    json!({"metadata": {"name": node}, "spec": {"driver": "a.io", "nodeName": node, "devices": devices,
        "pool": {"name": node, "generation": 1, "resourceSliceCount": 1}}})
}

pub(crate) fn class() -> Value {
    json!({"metadata": {"name": "gpu"}, "spec": selecting("device.driver == 'a.io'")})
}

fn selecting(expression: &str) -> Value {
    json!({"selectors": [{"cel": {"expression": expression}}]})
}

fn request(name: &str, more: Value) -> Value {
    json!({"name": name, "exactly": with(json!({"deviceClassName": "gpu"}), more)})
}

/// The `spec.devices` of a claim with one request.
pub(crate) fn one(more: Value) -> Value {
    json!({"requests": [request("r", more)]})
}

pub(crate) fn claim(name: &str, devices: Value) -> Value {
    json!({"metadata": {"name": name, "namespace": "default", "uid": name, "resourceVersion": "1"},
        "spec": {"devices": devices}})
}

pub(crate) fn using(name: &str, claims: &[&str]) -> Value {
    let entries: Value =
        claims.iter().map(|c| json!({"name": c, "resourceClaimName": c})).collect();
    with(pod(name, "1m"), json!({"spec": {"resourceClaims": entries}}))
}

/// Patches an object as the API server does; false if the patch is for another version.
pub(crate) fn write(object: &mut Value, patch: &Value) -> bool {
    let version = object["metadata"]["resourceVersion"].clone();
    if patch.pointer("/metadata/resourceVersion").is_some_and(|named| *named != version) {
        return false;
    }
    merge(object, patch);
    let next = version.as_str().unwrap().parse::<u64>().unwrap() + 1;
    object["metadata"]["resourceVersion"] = next.to_string().into();
    true
}

struct Cluster(Snapshot);

impl Cluster {
    fn of(nodes: &[(&str, Value)]) -> Self {
        let mut cluster = Cluster(Snapshot::default());
        cluster.0.devices_mut().set_class("gpu", Some(&from_value(class()).unwrap()));
        for (name, devices) in nodes {
            set(&mut cluster.0, node(name, "4"));
            cluster.publish(name, slice(name, devices.clone()), json!({}));
        }
        cluster
    }

    fn publish(&mut self, name: &str, slice: Value, spec: Value) {
        let slice = from_value(with(slice, json!({"spec": spec}))).unwrap();
        self.0.devices_mut().set_slice(name, Some(&slice));
    }

    fn show(&mut self, claim: Value) {
        let claim: ResourceClaim = from_value(claim).unwrap();
        self.0.devices_mut().set_claim(&ObjectKey::of(&claim.metadata), Some(claim.into()));
    }

    /// The node and the devices, or the unschedulable message.
    fn decide(&mut self, pod: Value) -> String {
        match Planner::default().cycle(&mut self.0, &[info(pod)]).remove(0) {
            Decision::Unschedulable { fit_error, .. } => fit_error.message(),
            Decision::Bind { pod, node } => {
                let promised = self.0.devices().promised(&pod.uid).iter();
                let results = promised.flat_map(|one| resource_claim::results(&one.allocation));
                results.fold(node.to_string(), |all, r| format!("{all} {}={}", r.request, r.device))
            }
        }
    }

    /// Like `decide`, for a pod and a claim that both have this name.
    fn request(&mut self, name: &str, devices: Value) -> String {
        self.show(claim(name, devices));
        self.decide(using(name, &[name]))
    }

    #[track_caller]
    fn rejects(&mut self, devices: Value, why: &str) {
        let message = self.request("x", devices);
        assert!(message.ends_with(why), "{message}");
    }

    fn allocation(&self, pod: &str) -> Value {
        json!(self.0.devices().promised(pod)[0].allocation)
    }
}

#[test]
fn pods_are_placed_on_nodes_with_free_devices_until_exhausted() {
    let mut c = Cluster::of(&[("m", gpus(&[0])), ("n", gpus(&[0, 1, 1, 1]))]);
    c.publish("other", slice("m", gpus(&[1, 1])), json!({"driver": "b.io"}));
    let two = one(with(selecting("device.attributes['a.io'].numa == 1"), json!({"count": 2})));
    assert_eq!(c.request("a", two.clone()), "n r=d1 r=d2");
    assert_eq!(
        c.request("b", two.clone()),
        "0/2 nodes are available: 2 cannot allocate all claims. \
         m: claim b: request r needs 2 device(s), 0 available (0 of 3 match), \
         n: claim b: request r needs 2 device(s), 1 available (3 of 4 match, 2 in use)"
    );
    assert_eq!(c.decide(using("sharer", &["a", "a"])), "n r=d1 r=d2");
    c.0.devices_mut().end_promise("a");
    c.rejects(two.clone(), "2 in use)");
    c.0.devices_mut().end_promise("sharer");
    assert_eq!(c.request("b", two), "n r=d1 r=d2");
}

#[test]
fn only_the_complete_newest_generation_of_a_pool_is_used() {
    let mut c = Cluster::of(&[("n", gpus(&[0]))]);
    let next = json!({"pool": {"generation": 2, "resourceSliceCount": 2}});
    let all = one(json!({"allocationMode": "All"}));
    c.publish("1", slice("n", json!([{"name": "e"}])), next.clone());
    c.rejects(one(json!({})), "(0 of 0 match, pool n has 1 of 2 slices)");
    c.publish("2", slice("n", json!([{"name": "e"}])), next.clone());
    c.rejects(all.clone(), "needs all devices, but pool n has device e twice");
    c.publish("2", slice("n", json!([{"name": "f"}])), next);
    assert_eq!(c.request("a", all.clone()), "n r=e r=f");
    ["1", "2", "n"].iter().for_each(|name| c.0.devices_mut().set_slice(name, None));
    c.rejects(all, "needs 1 device(s), 0 available (0 of 0 match)");
}

#[test]
fn allocation_selects_the_nodes_that_can_access_its_devices() {
    let selector = |by: &str, key: &str| json!({"nodeSelectorTerms": [{by: [{"key": key, "operator": "In", "values": ["n"]}]}]});
    let by_label = selector("matchExpressions", "kubernetes.io/hostname");
    let by_name = selector("matchFields", "metadata.name");
    let own = json!([{"name": "d0", "nodeSelector": by_label, "bindsToNode": true}]);
    for (spec, node, reach) in [
        (json!({"nodeName": "n"}), "n", &by_name),
        (json!({"nodeSelector": by_label}), "n", &by_label),
        (json!({"perDeviceNodeSelection": true, "devices": own}), "n", &by_name),
        (json!({"allNodes": true}), "m", &Value::Null),
    ] {
        let mut c = Cluster::of(&[("m", gpus(&[])), ("n", gpus(&[]))]);
        c.publish("s", slice("net", gpus(&[0])), with(json!({"nodeName": null}), spec));
        assert_eq!(c.request("a", one(json!({}))), format!("{node} r=d0"));
        assert_eq!(c.allocation("a")["nodeSelector"], *reach);
        c.rejects(one(json!({})), "1 in use)");
    }
}

#[test]
fn admin_access_shares_devices_with_other_claims() {
    let mut c = Cluster::of(&[("n", gpus(&[0, 0]))]);
    assert_eq!(c.request("a", one(json!({}))), "n r=d0");
    c.rejects(one(json!({"allocationMode": "All"})), "1 available (2 of 2 match, 1 in use)");
    assert_eq!(
        c.request("b", one(json!({"allocationMode": "All", "adminAccess": true}))),
        "n r=d0 r=d1"
    );
    assert_eq!(c.request("c", one(json!({}))), "n r=d1");
}

#[test]
fn search_backtracks_for_constraints_and_other_claims() {
    let mut c = Cluster::of(&[("n", gpus(&[0, 1, 1, 2, 2, 3]))]);
    let under = |kind: &str, name: &str, count: i64| {
        with(one(json!({"count": count})), json!({"constraints": [{kind: name}]}))
    };
    c.rejects(under("matchAttribute", "a.io/numa", 3), "fits (constraint on a.io/numa)");
    c.rejects(under("matchAttribute", "b.io/numa", 1), "fits (constraint on b.io/numa)");
    assert_eq!(c.request("a", under("distinctAttribute", "a.io/numa", 3)), "n r=d0 r=d1 r=d3");
    c.0.devices_mut().end_promise("a");
    assert_eq!(c.request("b", under("matchAttribute", "a.io/numa", 2)), "n r=d1 r=d2");
    c.show(claim("any", one(json!({}))));
    c.show(claim("picky", one(selecting("device.attributes['a.io'].numa == 0"))));
    assert_eq!(c.decide(using("p", &["any", "picky"])), "n r=d3 r=d0");
}

#[test]
fn first_available_alternative_is_allocated_with_its_config() {
    let mut c = Cluster::of(&[("n", gpus(&[0, 0, 0]))]);
    let opaque = |n: i64| json!({"driver": "a.io", "parameters": {"n": n}});
    let class = with(class(), json!({"spec": {"config": [{"opaque": opaque(0)}]}}));
    c.0.devices_mut().set_class("gpu", Some(&from_value(class).unwrap()));
    let sub = |name: &str, n: i64| json!({"name": name, "deviceClassName": "gpu", "count": n});
    let devices = json!({
        "requests": [{"name": "r", "firstAvailable": [sub("two", 2), sub("one", 1)]}],
        "config": [{"requests": ["r/one"], "opaque": opaque(1)}, {"requests": ["r"], "opaque": opaque(2)}],
    });
    assert_eq!(c.request("a", devices.clone()), "n r/two=d0 r/two=d1");
    assert_eq!(c.request("b", devices), "n r/one=d2");
    let config = json!([{"source": "FromClass", "requests": ["r/two"], "opaque": opaque(0)},
        {"source": "FromClaim", "requests": ["r"], "opaque": opaque(2)}]);
    assert_eq!(c.allocation("a")["devices"]["config"], config);
}

#[test]
fn taints_of_drivers_and_of_rules_must_be_tolerated() {
    let tainted = |name: &str, effect: &str| json!({"name": name, "taints": [{"key": "hot", "effect": effect}]});
    let mut c = Cluster::of(&[("n", json!([tainted("d0", "NoSchedule"), tainted("d1", "None")]))]);
    let rule = json!({"spec": {"deviceSelector": {"device": "d1"}, "taint": {"key": "old", "effect": "NoExecute"}}});
    c.0.devices_mut().set_taint_rule("r", from_value(rule).unwrap());
    c.rejects(one(json!({})), "1 with untolerated taint hot, 1 with untolerated taint old)");
    let tolerant = one(json!({"tolerations": [{"key": "hot", "operator": "Exists"}]}));
    assert_eq!(c.request("a", tolerant), "n r=d0");
    c.0.devices_mut().set_taint_rule("r", None);
    assert_eq!(c.request("b", one(json!({}))), "n r=d1");
}

#[test]
fn partitions_share_the_counters_of_their_pool() {
    let memory = |size: &str| json!({"memory": {"value": size}});
    let part = |name: &str, size| json!({"name": name, "consumesCounters": [{"counterSet": "card", "counters": memory(size)}]});
    let parts = json!([part("whole", "8Gi"), part("left", "4Gi"), part("right", "4Gi")]);
    let mut c = Cluster::of(&[("n", parts.clone())]);
    c.rejects(one(json!({})), "pool n lacks counter card/memory)");
    let two = json!({"pool": {"resourceSliceCount": 2}});
    let counters = json!({"sharedCounters": [{"name": "card", "counters": memory("8Gi")}]});
    c.publish("n", slice("n", parts), two.clone());
    c.publish("counters", slice("n", json!([])), with(two, counters));
    c.rejects(one(json!({"count": 3})), "fits (shared counters)");
    assert_eq!(c.request("a", one(json!({"count": 2}))), "n r=left r=right");
    c.rejects(one(json!({})), "2 in use, 1 short of shared counters)");
}

#[test]
fn an_unsatisfiable_search_terminates() {
    let mut c = Cluster::of(&[("n", gpus(&[[0; 12], [1; 12]].concat()))]);
    let many = |n| json!({"requests": (0..n).map(|i| request(&format!("r{i}"), json!({}))).collect::<Value>()});
    c.rejects(many(25), "all requests together need 25 devices, 24 available");
    let aligned = with(many(13), json!({"constraints": [{"matchAttribute": "a.io/numa"}]}));
    c.rejects(
        aligned,
        "found in 100000 steps (constraint on a.io/numa, requests compete for the same devices)",
    );
}

#[test]
fn invalid_or_unsupported_request_is_reported() {
    let mut c = Cluster::of(&[("n", json!([{"name": "d", "bindingConditions": ["Attached"]}]))]);
    for (request, why) in [
        (json!({}), "1 with unsupported bindingConditions)"),
        (json!({"capacity": {"requests": {"memory": "1"}}}), "r: capacity is not supported."),
        (json!({"deviceClassName": "tpu"}), "request r: device class tpu does not exist."),
        (json!({"count": 33}), "needs 33 devices, but the limit per claim is 32"),
        (
            selecting("device.attributes['a.io'].big"),
            "of r fails on a.io/n/d: CEL runtime error: no such key: big.",
        ),
    ] {
        c.rejects(one(request), why);
    }
}

#[test]
fn a_selector_that_fails_on_one_node_keeps_the_pod_off_all() {
    let mut c = Cluster::of(&[("good", gpus(&[0])), ("bad", json!([{"name": "d"}]))]);
    c.rejects(
        one(selecting("device.attributes['a.io'].numa == 0")),
        "fails on a.io/bad/d: CEL runtime error: no such key: numa.",
    );
}

#[test]
fn a_claim_from_a_template_must_exist_and_be_owned_by_the_pod() {
    let mut c = Cluster::of(&[("n", gpus(&[0]))]);
    let entry = |name: &str| json!({"name": name, "resourceClaimTemplateName": "t"});
    let made = json!([{"name": "gpu", "resourceClaimName": "c"}, {"name": "needless"}]);
    let pod = with(
        pod("p", "1"),
        json!({"spec": {"resourceClaims": [entry("gpu"), entry("needless")]},
        "status": {"resourceClaimStatuses": made}}),
    );
    assert_eq!(c.decide(pod.clone()), "0/1 nodes are available: resourceclaim \"c\" not found.");
    let owners = json!([{"uid": "p", "controller": true}]);
    let own = with(claim("c", one(json!({}))), json!({"metadata": {"ownerReferences": owners}}));
    for (change, expected) in [
        (json!({"metadata": {"ownerReferences": null}}), "was not created for this pod."),
        (json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}), "is being deleted."),
        (json!({"status": {"reservedFor": vec![json!({"uid": "o"}); 256]}}), "which is the limit."),
        (json!({}), "n r=d0"),
    ] {
        c.show(with(own.clone(), change));
        assert!(c.decide(pod.clone()).ends_with(expected), "{expected}");
    }
}

/// The API server's claims, a scheduler with a stale cache, and writes that arrive late or never.
struct Model {
    cluster: Cluster,
    live: BTreeMap<String, Value>,
    binding: Vec<Arc<PodInfo>>,
    bound: Vec<Arc<PodInfo>>,
    /// Every write ever sent, with its claim: a copy of each may arrive at any time.
    sent: Vec<(String, Value)>,
}

impl Model {
    fn decide(&mut self, pod: Value) {
        if let Decision::Bind { pod, .. } =
            Planner::default().cycle(&mut self.cluster.0, &[info(pod)]).remove(0)
        {
            self.binding.push(pod);
        }
    }

    /// Performs a pod's next write; `outcome` selects whether it is rejected, delayed, applied without a response, or
    /// applied.
    fn proceed(&mut self, index: usize, outcome: usize) {
        let pod = self.binding[index].clone();
        let devices = self.cluster.0.devices();
        let step = |r: &Reservation| {
            (r.uid.clone(), progress::reserve(&pod, r, &devices.claims[&r.claim]))
        };
        match devices.promised(&pod.uid).iter().map(step).find(|(_, step)| *step != Step::Done) {
            None => self.bound.push(pod.clone()),
            Some((name, Step::Patch(patch) | Step::PatchStatus(patch)))
                if outcome > 0 || self.sent.contains(&(name.clone(), patch.clone())) =>
            {
                self.sent.push((name.clone(), patch));
                if outcome > 1 {
                    self.arrive(self.sent.len() - 1);
                }
                if outcome > 2 {
                    self.cluster.show(self.live[&name].clone());
                }
                return;
            }
            Some(_) => {}
        }
        self.binding.remove(index);
        self.cluster.0.remove_pod(&pod.uid);
        self.cluster.0.devices_mut().end_promise(&pod.uid);
    }

    fn arrive(&mut self, index: usize) {
        let (name, patch) = &self.sent[index];
        write(self.live.get_mut(name).unwrap(), patch);
    }

    /// Terminates a pod and simulates the claim controller's cleanup.
    fn end(&mut self, index: usize) {
        let pod = self.bound.remove(index);
        for live in self.live.values_mut() {
            if let Step::PatchStatus(patch) =
                progress::release(&pod, &from_value(live.clone()).unwrap())
            {
                write(live, &patch);
            }
        }
    }

    fn check(&self) {
        let mut owners = HashMap::new();
        for (name, live) in &self.live {
            let live: ResourceClaim = from_value(live.clone()).unwrap();
            for result in
                resource_claim::allocation(&live).into_iter().flat_map(resource_claim::results)
            {
                assert_eq!(owners.insert(DeviceId::of(result), name), None, "{name}: {result:?}");
            }
            let named = claim::ClaimRef::Named(ObjectKey::of(&live.metadata));
            for pod in self.bound.iter().filter(|pod| pod.resource_claims.contains(&named)) {
                assert!(
                    resource_claim::is_reserved_for(&live, &pod.uid)
                        && resource_claim::allocation(&live).is_some()
                );
            }
        }
    }
}

proptest! {
    #[test]
    fn no_device_is_given_twice(moves in prop::collection::vec((0..12, 0..60usize, 0..6usize), 80)) {
        let names = ["a", "b", "c", "d", "e", "f"];
        let mut cluster = Cluster::of(&[("m", gpus(&[0, 0])), ("n", gpus(&[0, 0]))]);
        cluster.publish("net", slice("net", gpus(&[0])), json!({"nodeName": null, "allNodes": true}));
        let sized = |(i, name): (usize, &str)| (name.into(), claim(name, one(json!({"count": 1 + i / 4}))));
        let live: BTreeMap<String, Value> = names.into_iter().enumerate().map(sized).collect();
        live.values().for_each(|claim| cluster.show(claim.clone()));
        let mut m = Model { cluster, live, binding: vec![], bound: vec![], sent: vec![] };
        for (turn, (what, i, k)) in moves.into_iter().enumerate() {
            match what {
                0 | 1 => m.decide(using(&format!("p{turn}"), &[names[i % 6], names[k]])),
                2 if !m.sent.is_empty() => m.arrive(i % m.sent.len()),
                3 if !m.bound.is_empty() => m.end(i % m.bound.len()),
                5.. if !m.binding.is_empty() => m.proceed(i % m.binding.len(), k),
                _ => m.cluster.show(m.live[names[k]].clone()),
            }
            m.check();
        }
        let devices = m.cluster.0.devices_mut();
        m.binding.iter().for_each(|pod| devices.end_promise(&pod.uid));
        names.iter().for_each(|name| devices.set_claim(&ObjectKey::new("default", *name), None));
        prop_assert!(devices.taken.is_empty() && devices.assumed.is_empty(), "a device is lost");
    }
}
