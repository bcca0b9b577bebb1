//! Tests of whole loads. Docker Compose 5 gives the same models and rejects the same inputs, except where a test says
//! otherwise.

mod combining;
mod discovery;
mod errors;
mod limits;
mod syntax;
mod variables;
mod written;

use crate::{Error, Memory, Options, Project, load};
use serde_json::Value;

type Texts<'a> = &'a [(&'a str, &'a str)];

/// Options for the working directory `/app` with some variables.
fn options(environment: Texts) -> Options {
    let variables = [("HOME", "/home/u")].iter().chain(environment);
    let environment =
        variables.map(|(name, value)| (name.to_string(), value.to_string())).collect();
    Options { working_dir: "/app".into(), environment, ..Options::default() }
}

fn memory(files: Texts) -> Memory {
    Memory::new(files.iter().map(|(path, text)| (format!("/app/{path}"), *text)))
}

fn load_with(options: &Options, files: Texts) -> Result<Project, Error> {
    load(options, &memory(files))
}

fn project(files: Texts) -> Project {
    load_with(&options(&[]), files).unwrap()
}

fn error(files: Texts) -> String {
    load_with(&options(&[]), files).unwrap_err().to_string()
}

/// A Compose file in which these lines, starting at line 4, belong to the service `web`.
fn web(lines: &str) -> String {
    format!("services:\n  web:\n    image: web\n    {}\n", lines.replace('\n', "\n    "))
}

/// The model of the service `web` with these lines.
fn service(lines: &str) -> Value {
    project(&[("compose.yaml", &web(lines))]).model["services"]["web"].take()
}
