//! Turns a Dockerfile into build steps, without I/O. BuildKit's Dockerfile front end is the reference.
//!
//! 1. [`Dockerfile::parse`] reads every stage.
//! 2. [`Dockerfile::select`] finds the stages that the target needs and rejects what they use that is unsupported.
//! 3. The caller fetches [`Build::images`].
//! 4. [`Build::plan`] expands the variables and returns the steps and the image configuration of each stage.
//!
//! A client uses [`Build::context_filter`] and [`ignore::Ignore`] to decide which files to send.

mod arguments;
mod build;
mod chmod;
mod copy;
mod error;
mod expand;
mod filter;
mod flags;
pub mod ignore;
mod image;
mod limits;
mod lines;
mod metadata;
mod mount;
mod options;
pub mod path;
pub mod pattern;
mod plan;
pub mod protocol;
mod run;
mod stage;
mod syntax;
#[cfg(test)]
mod tests;

pub use build::{Build, ImageUse};
pub use chmod::Chmod;
pub use error::Error;
pub use filter::ContextFilter;
pub use image::{Config, Empty, Healthcheck, History, Image};
pub use limits::MAX_CONFIG_BYTES;
pub use options::{NamedContext, Options, Platform};
pub use plan::{
    Copy, CopySource, ImageName, Mkdir, Mount, Network, Operation, Plan, Root, Run, Sharing, Stage,
    Step,
};
pub use syntax::{Dockerfile, MAX_DOCKERFILE_BYTES};
