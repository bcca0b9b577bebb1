//! The web console that `rkubectl console` serves. README.md describes the design.
//!
//! A browser tab loads a static page from [`server`] and opens a WebSocket, which [`login`] authenticates. For each
//! [`tab`], one of the [`views`] renders HTML from the data of its [`source`]s whenever that data or the URL changes.

mod action;
mod ansi;
mod app;
mod assets;
mod command;
mod console;
mod diff;
mod events;
mod findings;
mod icons;
mod launch;
mod layout;
mod login;
mod page;
mod peer;
mod permissions;
mod plan;
mod route;
mod secret;
mod server;
mod source;
mod tab;
#[cfg(test)]
mod testing;
mod ui;
mod usage;
mod views;
mod watch;

pub use launch::run;
