//! Tests of the pod network, DNS, policies, load balancers, Ingresses, Gateways and certificates.

pub mod acme;
pub mod addresses;
pub mod balancers;
pub mod dns;
pub mod families;
pub mod firewalls;
pub mod gateway;
pub mod ingress;
pub mod ingress_load;
pub mod isolation;
pub mod pod_network;
pub mod policies;
pub mod pool;
pub mod subnets;
