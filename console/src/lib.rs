//! The web console that `rkubectl console` serves. README.md describes the design.
//!
//! A browser tab loads a static page from [`server`] and opens a WebSocket, which [`login`] authenticates. For each
//! [`tab`], one of the [`views`] renders HTML from the data of its [`source`]s whenever that data or the URL changes.

pub mod action;
mod ansi;
pub mod app;
mod assets;
pub mod command;
pub mod console;
pub mod diff;
pub mod events;
pub mod findings;
pub mod icons;
mod launch;
mod layout;
mod login;
pub mod page;
mod peer;
pub mod plan;
pub mod route;
pub mod secret;
mod server;
pub mod source;
mod tab;
#[cfg(test)]
pub mod testing;
pub mod ui;
pub mod usage;
pub mod views;
pub mod watch;

pub use launch::run;
