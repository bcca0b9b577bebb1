//! `compose config` and `convert`, which need no cluster.

use crate::args::{ConfigArgs, ConvertArgs, DocumentFlags, ProjectFlags};
use crate::objects::needs_storage_class;
use crate::project::{self, Checked, invalid};
use crate::session::namespace_of;
use rkube_api::object::{list, text};
use rkube_api::terminal::printable;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::printers::output::list_of;
use rkube_cli::printers::{json, yaml};
use rkube_compose_loader::{Disk, load_as_written};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The sections in the order in which Docker Compose prints them. Others follow.
const SECTIONS: [&str; 6] = ["name", "services", "networks", "volumes", "secrets", "configs"];

pub fn config(ctx: &Context, flags: &ProjectFlags, args: &ConfigArgs) -> Result<()> {
    if args.no_interpolate {
        let model = load_as_written(&project::options(flags, &[])?, &Disk).map_err(invalid)?;
        let is_json = args.output.format == "json";
        let text = if is_json { json::pretty(&model) } else { project_yaml(&model) };
        return write(ctx, &args.output, text);
    }
    let project = project::load(ctx, flags, &args.selected.names)?;
    let mut model = project.printable();
    if !args.selected.names.is_empty() {
        restrict(&mut model, &args.selected.names);
    }
    let lists_names =
        args.services || args.volumes || args.networks || args.images || args.profiles;
    if !lists_names {
        keys(&model["services"])
            .try_for_each(|name| project.require_environment(name))
            .map_err(invalid)?;
    }
    let services = || model["services"].as_object().into_iter().flatten();
    let names: BTreeSet<String> = if args.quiet {
        return Ok(());
    } else if args.services || args.volumes || args.networks {
        let section = if args.services {
            "services"
        } else if args.volumes {
            "volumes"
        } else {
            "networks"
        };
        keys(&model[section]).map(Into::into).collect()
    } else if args.images {
        let default = |name| format!("{}-{name}", project.name);
        services()
            .map(|(name, service)| {
                service["image"].as_str().map_or_else(|| default(name), Into::into)
            })
            .collect()
    } else if args.profiles {
        let defined =
            services().map(|(_, service)| service).chain(project.disabled_services.values());
        defined
            .flat_map(|service| list(&service["profiles"]))
            .map(|profile| text(profile).into())
            .collect()
    } else if args.output.format == "json" {
        return write(ctx, &args.output, json::pretty(&model));
    } else {
        return write(ctx, &args.output, project_yaml(&without_unset(model)));
    };
    write(ctx, &args.output, names.iter().map(|name| printable(name) + "\n").collect())
}

/// Removes the keys that Docker Compose prints only in JSON while they are not set.
fn without_unset(mut model: Value) -> Value {
    let unset = [
        ("services", "command", Value::Null),
        ("services", "entrypoint", Value::Null),
        ("networks", "ipam", json!({})),
    ];
    for (section, key, value) in unset {
        let entries = model.get_mut(section).and_then(Value::as_object_mut).into_iter().flatten();
        for entry in entries.filter_map(|(_, entry)| entry.as_object_mut()) {
            entry.retain(|name, actual| name != key || *actual != value);
        }
    }
    model
}

/// A project as YAML, with its sections in the usual order.
pub fn project_yaml(model: &Value) -> String {
    let mut sections = Vec::from_iter(keys(model));
    sections.sort_by_key(|key| {
        SECTIONS.iter().position(|known| known == key).unwrap_or(SECTIONS.len())
    });
    sections.into_iter().map(|key| yaml::to_string(&json!({key: model[key]}))).collect()
}

fn keys(map: &Value) -> impl Iterator<Item = &str> {
    map.as_object().into_iter().flatten().map(|(key, _)| key.as_str())
}

/// Keeps only the named services, their dependencies, and the resources that these use.
fn restrict(model: &mut Value, names: &[String]) {
    let mut kept = BTreeSet::new();
    let mut pending = names.to_vec();
    while let Some(name) = pending.pop() {
        let service = &model["services"][&name];
        if !kept.insert(("services", name)) {
            continue;
        }
        pending.extend(keys(&service["depends_on"]).map(String::from));
        kept.extend(keys(&service["networks"]).map(|network| ("networks", network.to_owned())));
        for section in ["volumes", "secrets", "configs"] {
            let uses = list(&service[section]).iter().chain(list(&service["build"][section]));
            kept.extend(uses.map(|entry| (section, text(&entry["source"]).to_owned())));
        }
    }
    let Some(sections) = model.as_object_mut() else { return };
    sections.retain(|section, entries| {
        if !SECTIONS.contains(&section.as_str()) {
            return true;
        }
        let Some(entries) = entries.as_object_mut() else { return true };
        entries.retain(|key, _| kept.iter().any(|(kind, name)| kind == section && name == key));
        !entries.is_empty()
    });
}

pub fn convert(ctx: &Context, flags: &ProjectFlags, args: &ConvertArgs) -> Result<()> {
    let checked = Checked::load(ctx, flags, &args.services.names)?;
    let services = checked.select(&args.services.names, true);
    let mut inputs = checked.inputs(&services)?;
    inputs.namespace = Some(namespace_of(ctx, &checked.project.name));
    let plan = rkube_compose_planner::plan(&checked.project, &inputs).map_err(invalid)?;
    let printed = &checked.warnings;
    for warning in
        plan.warnings.iter().filter(|new| printed.iter().all(|old| old.message != new.message))
    {
        ctx.io.warn(&warning.to_string());
    }
    // A namespace that the user names is not the project's own.
    let objects = plan
        .all_objects()
        .into_iter()
        .filter(|object| ctx.flags.namespace.is_none() || object["kind"] != "Namespace");
    let mut objects = Vec::from_iter(objects.cloned());
    if objects.iter().any(needs_storage_class) {
        objects.insert(0, rkube_api::extensions::docker::directory_class());
    }
    ctx.io.note("Note: the manifests omit the order of depends_on, and each image's HEALTHCHECK and VOLUME.");
    if services.iter().any(|service| checked.model.services[service].build.is_some()) {
        ctx.io.note("Note: run `rkubectl compose build` before you apply them.");
    }
    if checked.model.bind_sources().any(|source| services.contains(source.service)) {
        ctx.io.note("Note: bind mounts are hostPath volumes, so each node needs the files.");
    }
    let document = match args.output.format.as_str() {
        "json" => json::pretty(&list_of(objects)),
        _ => Vec::from_iter(objects.iter().map(yaml::to_string)).join("---\n"),
    };
    write(ctx, &args.output, document)
}

fn write(ctx: &Context, flags: &DocumentFlags, text: String) -> Result<()> {
    let Some(path) = &flags.output else {
        ctx.io.print_raw(text);
        return Ok(());
    };
    std::fs::write(path, text)
        .map_err(|error| Error::msg(format!("failed to write {}: {error}", path.display())))
}
