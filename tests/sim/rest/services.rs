//! Convergence of Services: their Endpoints and EndpointSlices list the ready pods, or the slices mirror user-written
//! Endpoints.

use super::{State, is_active, is_ready};
use crate::history::name_of;
use serde_json::Value;
use std::collections::BTreeSet;

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub(super) fn service(state: &State, service: &Value) -> Option<String> {
    let (namespace, name) = name_of(service);
    if !namespace.starts_with("sim-") {
        return None;
    }
    let labelled = |kind: &'static str, key: &'static str, value: Value| {
        let here = state.kind(kind).filter(|(name, _)| name.0 == namespace);
        here.map(|(_, object)| object).filter(move |o| o["metadata"]["labels"][key] == value)
    };
    let endpoints = state.0["Endpoints"].get(&name_of(service));
    let subsets = endpoints.into_iter().flat_map(|endpoints| items(&endpoints["subsets"]));
    let addresses = subsets.flat_map(|subset| items(&subset["addresses"]));
    let listed: BTreeSet<&str> = addresses.filter_map(|address| address["ip"].as_str()).collect();
    let slices = labelled("EndpointSlice", "kubernetes.io/service-name", name.into());
    let ready =
        slices.flat_map(|s| items(&s["endpoints"])).filter(|e| e["conditions"]["ready"] == true);
    let sliced: BTreeSet<&str> = ready.filter_map(|e| e["addresses"][0].as_str()).collect();
    let wanted = match &service["spec"]["selector"]["app"] {
        Value::Null => listed.clone(),
        app => {
            let pods = labelled("Pod", "app", app.clone()).filter(|p| is_active(p) && is_ready(p));
            pods.filter_map(|pod| pod["status"]["podIP"].as_str()).collect()
        }
    };
    let right = listed == wanted && sliced == wanted;
    (!right).then(|| format!("Endpoints {listed:?}, slices {sliced:?}, wanted {wanted:?}"))
}
