//! The built-in load balancer controller, for Services of type LoadBalancer.
//!
//! If the cluster has an address pool ([`rkube_api::extensions::balancer`]), each Service gets a virtual IP, which one node at a
//! time holds ([`pool`]). Otherwise the Service is exposed on the node addresses, each with `ipMode: Proxy`: traffic
//! must go to that node, whose agent forwards it unless a host process has the port. A Service keeps a port that it
//! holds; another one that needs the port waits. The Ingress proxy shares its ports with most Services.
//! The condition [`rkube_api::extensions::balancer::CONDITION`] reports the outcome.
//! A status written by another controller is left alone.

mod controller;
mod plan;
mod pool;
mod service;

pub(crate) use controller::{settings, settings_store, start};
pub use plan::{Action, Reconciler, View};
