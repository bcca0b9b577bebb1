//! The subcommands of `rkubectl compose`. Related subcommands share a module.

pub mod attach;
pub mod build_order;
pub mod config;
pub mod control;
pub mod cp;
pub mod down;
pub mod exec;
pub mod images;
pub mod inspect;
pub mod logs;
pub mod ps;
pub mod releases;
pub mod run;
pub mod stats;
pub mod up;
pub mod watch;
