//! Which Ingresses and routes the nodes' proxy serves.

use super::backend::{Backend, backends};
use crate::cluster::Cluster;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use rkube_api::gateway::CONTROLLER;
use rkube_api::ingress::Classes;
use rkube_api::kinds;
use rkube_api::object::{list, name, namespace};
use serde::Deserialize;
use serde_json::Value;

/// The Ingresses and routes of a namespace.
pub fn routers<'a>(cluster: &Cluster<'a>, namespace: &str) -> impl Iterator<Item = &'a Value> {
    let kinds = [kinds::INGRESS, kinds::HTTP_ROUTE, kinds::GRPC_ROUTE];
    kinds.map(|kind| cluster.list(kind, namespace).unwrap_or_default()).into_iter().flatten()
}

/// Whether the nodes serve an Ingress or a route. A user who may not list the classes gets the result for the usual ones.
pub fn is_served_by_nodes(cluster: &Cluster<'_>, object: &Value) -> bool {
    if object["kind"] != "Ingress" {
        return list(&object["status"]["parents"])
            .iter()
            .any(|parent| parent["controllerName"] == CONTROLLER);
    }
    let mut classes = Classes::default();
    match cluster.list(kinds::INGRESS_CLASS, "") {
        Some(all) => {
            all.iter().flat_map(IngressClass::deserialize).for_each(|c| classes.insert(&c))
        }
        None => drop(classes.0.insert(rkube_api::ingress::CLASS.into(), true)),
    }
    Ingress::deserialize(object).is_ok_and(|ingress| classes.serve(&ingress))
}

/// Whether the nodes' proxy forwards requests to a port of a Service.
pub fn is_proxied(cluster: &Cluster<'_>, service: &Value, port: &Value) -> bool {
    let is_target =
        |to: &Backend<'_>| to.service == name(service) && to.port_of(service) == Some(port);
    routers(cluster, namespace(service))
        .any(|router| backends(router).iter().any(is_target) && is_served_by_nodes(cluster, router))
}
