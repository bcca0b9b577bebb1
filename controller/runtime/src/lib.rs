//! The controller runtime: caches, work queue, runner, backoff, events and leader election.
//!
//! A component decides in a pure [`Reconcile`] and performs I/O in a [`Controller`]. [`Caches`] decode each object once
//! per process and hand out `Arc`s of it; a [`WorkQueue`] holds each key once and keeps one plan per key in flight;
//! [`run`] builds a view, plans, executes the actions in order through a [`Client`], stops at the first failure and
//! backs off. A write's response goes straight into the cache, so a controller sees its own writes before the watch
//! delivers them and never repeats them. [`LeaderScope`] bounds work that must run only once in the cluster.
//!
//! Nothing here depends on rkube's API server: a `kube::Client` of any Kubernetes API server will do.

pub mod backoff;
pub mod cache;
pub mod client;
pub mod clock;
pub mod decode;
pub mod disruption;
pub mod event;
pub mod gateway;
pub mod key;
pub mod leader;
pub mod list_watch;
pub mod metrics;
pub mod pod;
pub mod queue;
pub mod reconcile;
pub mod resource_claim;
pub mod runner;
pub mod workqueue;

pub use cache::{Cached, Caches, Change, Delta, Index, MetaSource, Store, Stored, Subscription};
pub use client::{Client, ClientError};
pub use clock::{Clock, ManualClock, SystemClock};
pub use disruption::{disrupted, evict};
pub use event::{EventType, Recorder};
pub use gateway::GatewayWatch;
pub use key::ObjectKey;
pub use leader::{AlwaysLeader, HeldTerm, LeaderScope, LeaseScope, Term, TermScope};
pub use list_watch::ListWatch;
pub use metrics::Metrics;
pub use pod::{Pod, is_terminal};
pub use reconcile::{Plan, Reconcile};
pub use rkube_process::Tasks;
pub use runner::{ActError, Controller, run};
pub use workqueue::WorkQueue;
