//! Connections that the server opens: to kubelets, webhooks, aggregated servers and other members.

pub(crate) mod aggregated;
pub(crate) mod dial;
pub(crate) mod front_proxy;
pub(crate) mod kubelets;
pub(crate) mod peers;
pub mod webhook_client;
pub(crate) mod webhook_file;
pub(crate) mod webhook_pool;
