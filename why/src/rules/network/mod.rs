//! Rules for the path of a request: Ingresses and routes, Services, and NetworkPolicies.

mod backend;
mod balancer;
mod certificates;
pub mod clients;
pub mod front;
pub mod gateway;
pub mod ingress;
mod ingress_secrets;
pub mod policy;
mod ports;
mod proxy;
mod requests;
pub mod selection;
pub mod service;
mod traffic;
