//! The printers for the `-o` output formats.

pub mod custom_columns;
pub mod gotemplate;
pub mod json;
pub mod output;
pub mod table;
pub mod tabwriter;
pub mod text;

pub use rkube_api::yaml_text as yaml;

pub use output::{Format, OutputFlags};
