//! The server as its clients meet it: over TLS, or in the same process. One binary, since every
//! further one would link the whole server again.

mod access;
mod addresses;
mod aggregation;
mod audit;
mod autoscalers;
mod balancers;
mod cel_policies;
mod certificates;
mod claims;
mod common;
mod conversion;
mod daemon_sets;
mod definitions;
mod endpoints;
mod families;
mod gateways;
mod jobs;
mod joining;
mod kubectl;
mod limits;
mod local;
mod membership;
mod objects;
mod policies;
mod proxy;
mod rbac;
mod reads;
mod requests;
mod resource_proxy;
mod security;
mod stateful_sets;
mod tokens;
mod usage;
mod watches;
mod webhooks;
