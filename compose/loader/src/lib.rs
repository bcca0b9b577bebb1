//! Loads Compose files as Docker Compose does: [`load`] gives the model that `docker compose config` prints.
//!
//! All input comes through [`Options`] and [`Files`]. The stages work on a tree in which every node has its file and
//! line, and one table (`schema`) describes the keys for all of them:
//!
//! 1. `discover` finds the files, the variables and the project's name.
//! 2. `assemble` parses (`yaml`), substitutes variables (`interpolate`), converts to the long syntax (`expand`) and
//!    combines (`merge`) each file, with what it includes and extends.
//! 3. `defaults` and `environment` add what the files leave implicit, and `check` validates the references.
//! 4. `render` produces the JSON model.

mod assemble;
mod check;
mod context;
mod defaults;
mod discover;
mod dotenv;
mod environment;
mod error;
mod expand;
mod extends;
mod extension;
mod files;
mod interpolate;
mod merge;
mod paths;
mod project;
mod render;
mod schema;
mod settings;
mod shell;
mod short;
#[cfg(test)]
mod tests;
mod tree;
mod units;
mod written;
mod yaml;

pub use error::{Error, Location, suggestion};
pub use files::{Disk, Entry, Files, Memory};
pub use paths::{clean_target, join as join_paths};
pub use project::{Options, Project, load, project_name};
pub use settings::{Setting, Syntax, parse_settings};
pub use written::load_as_written;

/// Variables by name.
type Environment = std::collections::BTreeMap<String, String>;
