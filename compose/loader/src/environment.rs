//! Fills in the variables and labels of services, from the client's environment and from files.

use crate::context::Context;
use crate::error::Error;
use crate::tree::{Kind, Map, Node};
use crate::{Environment, dotenv};
use std::path::Path;

/// The key under which a secret or config holds the value of its `environment` variable. It is never printed.
pub const VALUE_KEY: &str = "x-#value";

/// Gives variables without a value, and secrets and configs with `environment`, the value that the client has.
pub fn inherit(
    context: &mut Context,
    project: &mut Node,
    environment: &Environment,
) -> Result<(), Error> {
    let mut fill = |name: &str, node: &mut Node| {
        if let Some(value) = environment.get(name)
            && node.is_null()
        {
            context.charge(value.len()).map_err(|error| error.or_at(&node.at))?;
            node.kind = value.as_str().into();
        }
        Ok::<_, Error>(())
    };
    for (_, service) in project.entries_mut("services") {
        service.entries_mut("environment").try_for_each(|(name, node)| fill(name, node))?;
        if let Some(build) = service.get_mut("build") {
            build.entries_mut("args").try_for_each(|(name, node)| fill(name, node))?;
            build.section("args").retain(|_, value| !value.is_null());
        }
    }
    for section in ["secrets", "configs"] {
        for (_, resource) in project.entries_mut(section) {
            let name = resource.text("environment").to_owned();
            fill(&name, resource.set_default(VALUE_KEY, Kind::Null))?;
        }
    }
    Ok(())
}

/// Adds the contents of `env_file` to a service. Its own entries win, and then later files.
pub fn read_env_files(
    context: &mut Context,
    service: &mut Node,
    environment: &Environment,
) -> Result<(), Error> {
    let lookup = |name: &str| {
        let of_service = || service.find(&["environment", name])?.as_str().map(String::from);
        environment.get(name).cloned().or_else(of_service)
    };
    let mut variables = Map::new();
    for file in service.items("env_file") {
        let path = Path::new(file.text("path"));
        if file.flag("required") == Some(false) && !context.files.is_file(path) {
            continue;
        }
        let read = if file.text("format") == "raw" { dotenv::read_raw } else { dotenv::read };
        read(context, path, &lookup, &mut variables).map_err(|error| error.or_at(&file.at))?;
    }
    add_defaults(service.section("environment"), variables);
    Ok(())
}

/// Like [`read_env_files`], for `label_file`.
pub fn read_label_files(context: &mut Context, service: &mut Node) -> Result<(), Error> {
    let mut labels = Map::new();
    for file in service.items("label_file") {
        let path = Path::new(file.string()?);
        dotenv::read(context, path, &|_| None, &mut labels).map_err(|e| e.or_at(&file.at))?;
    }
    add_defaults(service.section("labels"), labels);
    Ok(())
}

fn add_defaults(section: &mut Map, mut defaults: Map) {
    defaults.append(section);
    *section = defaults;
}
