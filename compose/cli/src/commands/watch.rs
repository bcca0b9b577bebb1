//! `compose watch`: applies the rules of `develop.watch` when files change, and keeps uploaded bind mounts current.
//!
//! An event only names a path to scan again. Actions follow from the difference to the last scan, so lost and
//! duplicate events are harmless. A failed update is reported, and is repeated with the next change.

mod containers;
mod events;
mod rules;

use crate::binds::Uploader;
use crate::file_sync::Transfer;
use crate::file_sync::scan::local_path;
use crate::rollout::decide::Recreate;
use containers::{Containers, Pods};
use events::{Changes, Events, canonical};
use futures::future::try_join_all;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::model::WatchAction;
use rkube_compose_planner::{Model, Plan, Upload};
use rules::Rule;
use std::path::Path;

/// The files of some services, whose changes are collected from its creation on.
pub struct Watcher<'a> {
    plan: &'a Plan,
    events: Events,
    services: Vec<Service<'a>>,
    uploads: Vec<&'a Upload>,
}

/// Begins to watch the `selected` services of a plan, or all if there are none.
pub fn start<'a>(model: &Model, plan: &'a Plan, selected: &[String]) -> Result<Watcher<'a>> {
    let is_selected = |name: &String| selected.is_empty() || selected.contains(name);
    let planned =
        Vec::from_iter(plan.services.iter().filter(|service| is_selected(&service.record.name)));
    let uploads = plan.uploads.iter().filter(|upload| upload.services.iter().any(is_selected));
    let develops = planned
        .iter()
        .filter_map(|service| model.services.get(&service.record.name)?.develop.as_ref());
    let paths = develops.flat_map(|develop| &develop.watch).map(|rule| Path::new(&rule.path));
    let paths = paths.chain(uploads.clone().map(|upload| upload.source.as_path()));
    let sources = Vec::from_iter(paths.map(canonical));
    if sources.is_empty() {
        return Err(Error::msg("none of the selected services has a `develop.watch` section"));
    }
    // Watching starts before the first scan, so that no change is missed.
    let events = Events::watch(sources)?;
    let mut services = Vec::new();
    for service in planned {
        let name = &service.record.name;
        let selector = service.workload.pod_selector();
        let containers =
            Containers { namespace: &plan.namespace, selector, name: &service.record.container };
        services.push(Service { name, containers, rules: Rule::of_service(model, name)? });
    }
    Ok(Watcher { plan, events, services, uploads: uploads.collect() })
}

/// Applies changes until it fails or is dropped. `rebuild` builds a service's image and brings the service up.
pub async fn apply_changes(
    ctx: &Context,
    Watcher { plan, mut events, mut services, uploads }: Watcher<'_>,
    rebuild: impl AsyncFn(&str, Recreate) -> Result<()>,
) -> Result<()> {
    let mut uploaders = Vec::new();
    for upload in uploads {
        let mut uploader = Uploader::open(ctx, &plan.namespace, upload).await?;
        uploader.update(ctx, vec![String::new()]).await?;
        let is_current = true;
        uploaders.push((uploader, is_current));
    }
    for service in &services {
        let initial = service.rules.iter().filter(|rule| rule.initial_sync);
        let update = Update {
            transfers: initial.flat_map(Rule::all_transfers).collect(),
            ..Update::default()
        };
        let result = service.apply(ctx, update, &rebuild).await;
        report(ctx, result.map_err(|error| service.failed(&error)));
    }
    ctx.io.note("Watch enabled");
    loop {
        let changes = events.next().await?;
        for (uploader, is_current) in &mut uploaders {
            // A failed update may have missed paths, so the next one scans the whole source.
            let scopes = if *is_current {
                changes.scopes(&canonical(&uploader.source))
            } else {
                vec![String::new()]
            };
            *is_current = report(ctx, uploader.update(ctx, scopes).await.map(drop));
        }
        for service in &mut services {
            let result = service.handle(ctx, &changes, &rebuild).await;
            report(ctx, result.map_err(|error| service.failed(&error)));
        }
    }
}

/// Prints an error, and returns whether there was none.
fn report(ctx: &Context, result: Result<()>) -> bool {
    if let Err(error) = &result {
        ctx.io.note(error.to_string());
    }
    result.is_ok()
}

/// What one batch of changes requires of a service's containers, in this order.
#[derive(Debug, Default)]
struct Update {
    transfers: Vec<Transfer>,
    restarts: bool,
    commands: Vec<Vec<String>>,
}

impl Update {
    fn add(&mut self, rule: &Rule, transfers: Vec<Transfer>) {
        self.transfers.extend(transfers);
        self.restarts |= matches!(rule.action, WatchAction::Restart | WatchAction::SyncRestart);
        if let Some(command) = &rule.command
            && !self.commands.contains(command)
        {
            self.commands.push(command.clone());
        }
    }

    fn is_empty(&self) -> bool {
        self.transfers.is_empty() && !self.restarts && self.commands.is_empty()
    }
}

struct Service<'a> {
    name: &'a str,
    containers: Containers<'a>,
    rules: Vec<Rule>,
}

impl Service<'_> {
    fn failed(&self, error: &Error) -> Error {
        Error::msg(format!("failed to update service {:?}: {}", self.name, error.unprefixed()))
    }

    async fn handle(
        &mut self,
        ctx: &Context,
        changes: &Changes,
        rebuild: &impl AsyncFn(&str, Recreate) -> Result<()>,
    ) -> Result<()> {
        let mut update = Update::default();
        let mut differences = Vec::new();
        let mut rebuilds = false;
        for (index, rule) in self.rules.iter_mut().enumerate() {
            let (difference, skipped) = rule.changed(changes)?;
            for (path, why) in skipped {
                ctx.io.warn(&format!("not watching {:?}: {why}", local_path(&rule.source, &path)));
            }
            if rule.action == WatchAction::Rebuild {
                // A failed build is not repeated until its files change again.
                rebuilds |= !difference.is_empty();
                rule.accept(difference);
            } else if !difference.is_empty() {
                update.add(rule, rule.transfers(&difference));
                differences.push((index, difference));
            }
        }
        if rebuilds {
            ctx.io.note(format!("Rebuilding service {:?} after changes were detected", self.name));
            rebuild(self.name, Recreate::IfChanged).await?;
        }
        self.apply(ctx, update, rebuild).await?;
        for (index, difference) in differences {
            self.rules[index].accept(difference);
        }
        Ok(())
    }

    async fn apply(
        &self,
        ctx: &Context,
        mut update: Update,
        rebuild: &impl AsyncFn(&str, Recreate) -> Result<()>,
    ) -> Result<()> {
        if update.is_empty() {
            return Ok(());
        }
        let name = self.name;
        let containers = &self.containers;
        let mut pods = containers.pods(ctx, false).await?;
        // The change may well be the fix for what stopped the container, so the service starts again from its image.
        if pods == Pods::Exited {
            ctx.io.note(format!("Recreating service {name:?}, whose container has exited"));
            rebuild(name, Recreate::Always).await?;
            pods = containers.pods(ctx, true).await?;
            let recent = std::mem::take(&mut update.transfers);
            for rule in &self.rules {
                update.add(rule, rule.all_transfers());
            }
            update.transfers.extend(recent);
        }
        let Pods::Running(pods) = pods else { return Err(Error::msg("it is not running")) };
        let count = update.transfers.len();
        if count > 0 {
            try_join_all(pods.iter().map(|pod| containers.copy(ctx, pod, &update.transfers)))
                .await?;
            let noun = if count == 1 { "change" } else { "changes" };
            ctx.io.note(format!("Synced service {name:?} ({count} {noun})"));
        }
        if update.restarts {
            try_join_all(pods.iter().map(|pod| containers.restart(ctx, pod))).await?;
            ctx.io.note(format!("Restarted service {name:?}"));
        }
        for command in &update.commands {
            for pod in &pods {
                match containers.exec(ctx, pod, command).await {
                    Err(Error::Exit(code)) => {
                        ctx.io.note(format!(
                            "The command of service {name:?} exited with code {code}"
                        ));
                    }
                    result => result?,
                }
            }
        }
        Ok(())
    }
}
