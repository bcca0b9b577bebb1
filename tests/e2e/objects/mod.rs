//! Tests of the API and its controllers: workloads, custom resources and an example application.

pub mod control_plane;
pub mod custom;
pub mod definitions;
pub mod kinds;
pub mod shop;
pub mod workloads;
