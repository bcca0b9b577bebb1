//! Requests that the server forwards: streams to kubelets, and the `proxy` subresources.

pub mod kubelet;
pub mod resource;
mod translation;
