//! Finds everything that rkube rejects or ignores in a project, before any image is built or any object changes.

use crate::model::{Build, FileSource, Service};
use crate::planner::Planner;
use crate::report::{Key, Report};
use crate::{Diagnostic, Image, Inputs, Model, Rejections, keys, routes};
use rkube_compose_loader::{Entry, Files, Project};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// A project that can run.
#[derive(Clone, Debug)]
pub struct Checked {
    pub model: Model,
    pub warnings: Vec<Diagnostic>,
}

/// Checks a project's keys against the table, and their values by planning it with placeholders for the inputs.
///
/// It adds to the project the files that configure a proxy which is left out. One of them can name others, so their
/// translation is repeated until it needs no further one.
///
/// # Errors
/// All keys and values that are rejected.
pub fn check(project: &mut Project, files: &dyn Files) -> Result<Checked, Rejections> {
    check_services(project, files, &[])
}

/// Like [`check`]. If there are `names`, it accepts problems of other services than those and their dependencies.
///
/// # Errors
/// All keys and values that are rejected.
pub fn check_services(
    project: &mut Project,
    files: &dyn Files,
    names: &[String],
) -> Result<Checked, Rejections> {
    loop {
        let report = Report::new(project);
        let model = model(project, &Inputs::default(), &report);
        let unread = report.unread_paths();
        if unread.is_empty() {
            if let Some(model) = &model {
                Planner::new(project, model, &placeholders(model), &report).project();
                let selected = model.select(names.iter().map(String::as_str), true);
                let is_selected = |service: &str| names.is_empty() || selected.contains(service);
                spare_unselected(model, is_selected, &report);
            }
            return report.finish(model).map(|(model, warnings)| Checked { model, warnings });
        }
        project.mounted.extend(unread.iter().map(|path| (path.clone(), Entry::read(files, path))));
    }
}

/// Withdraws the problems of the services that are not selected. Those of their routes remain, because a route may guard
/// a path of another service.
pub(crate) fn spare_unselected(model: &Model, is_selected: impl Fn(&str) -> bool, report: &Report) {
    report.withdraw_where(|path| match path {
        [section, service, keys @ ..] if section == "services" => {
            let is_of_route =
                keys.iter().take(2).any(|key| matches!(key.as_str(), "labels" | "x-rkube"));
            model.services.contains_key(service) && !is_selected(service) && !is_of_route
        }
        _ => false,
    });
}

fn placeholders(model: &Model) -> Inputs {
    let empty = |files: &BTreeMap<String, FileSource>| {
        files.keys().map(|name| (name.clone(), Vec::new())).collect()
    };
    let image = |service: &String| {
        let config = json!({"config": {"Cmd": ["sh"], "ExposedPorts": {"80/tcp": {}}}});
        (
            service.clone(),
            Image { reference: model.image_name(service), config, ..Image::default() },
        )
    };
    Inputs {
        images: model.services.keys().map(image).collect(),
        secrets: empty(&model.secrets),
        configs: empty(&model.configs),
        allows_alternatives: true,
        ..Inputs::default()
    }
}

/// The typed model of a project, whose keys are checked on the way. `None` if a value has the wrong type.
pub(crate) fn model<'a>(
    project: &Project,
    inputs: &Inputs,
    report: &'a Report<'a>,
) -> Option<Model> {
    let root = report.root();
    keys::check(&project.model, &root);
    let mut model = Model::deserialize(&project.model)
        .inspect_err(|error| report_malformed(&project.model, error, &root))
        .ok()?;
    // An inactive service is checked when its profile is activated.
    let inactive = project.disabled_services.iter();
    model.inactive.extend(
        inactive.filter_map(|(name, s)| Some((name.clone(), Service::deserialize(s).ok()?))),
    );
    for network in model.networks.values_mut() {
        network.inherited =
            inputs.network_restrictions.get(&network.name).copied().unwrap_or_default();
    }
    crate::network_options::bind_ports(&mut model);
    routes::read(&mut model, project.is_enabled(routes::PROXY_LABELS), &root);
    for (name, service) in &model.services {
        if let Some(build) = &service.build {
            check_build(build, &root.at("services").at(name).at("build"));
        }
    }
    Some(model)
}

/// Serde's errors have no path, so the keys of services are decoded one by one.
fn report_malformed(project: &Value, error: &serde_json::Error, root: &Key) {
    let mut is_located = false;
    for (name, service) in project["services"].as_object().into_iter().flatten() {
        for (key, value) in service.as_object().into_iter().flatten() {
            if let Err(error) = Service::deserialize(json!({key: value})) {
                root.at("services").at(name).at(key).reject(error.to_string());
                is_located = true;
            }
        }
    }
    if !is_located {
        root.at("project").reject(error.to_string());
    }
}

fn check_build(build: &Build, key: &Key) {
    let is_remote = |context: &str| context.contains("://") || context.starts_with("git@");
    let remote = "remote contexts are not supported; download the files, and give their directory";
    if is_remote(&build.context) {
        key.at("context").reject(remote);
    }
    for (name, context) in &build.additional_contexts {
        if is_remote(context) && !context.starts_with("docker-image://") {
            key.at("additional_contexts").at(name).reject(remote);
        }
    }
    if build.platforms.len() > 1 {
        key.at("platforms").warn("ignored: the image is built only for the platform of the node");
    }
    if !matches!(build.network.as_deref(), None | Some("default" | "host" | "none")) {
        key.at("network").reject("builds cannot join a network; use `default`, `host` or `none`");
    }
}
