//! What rkube adds to the Kubernetes API: the annotations, labels, ConfigMaps and node routes on which its components
//! and clients must agree.

pub mod acme;
pub mod annotations;
pub mod attached_run;
pub mod balancer;
pub mod compose;
pub mod coredns;
pub mod deletion;
pub mod docker;
pub mod fence;
pub mod file_sync;
pub mod images;
pub mod kept;
pub mod linked_paths;
pub mod names;
pub mod ownership;
pub mod pod_network;
pub mod provisioning;
pub mod reachability;
pub mod standby;
pub mod temporary;
pub mod tenancy;
