//! The recent events of an application's objects. The timeline has those of pods that no longer exist.

use super::network::Network;
use crate::app::{App, AppType, Pod};
use crate::events::{self, Event};
use crate::page::Page;
use crate::source::Missing;
use maud::Html;
use rkube_api::kinds;
use rkube_why::ObjectRef;
use std::collections::HashSet;
use std::rc::Rc;

const MAX_ROWS: usize = 10;

/// The kinds and names of the objects that make up an application.
fn members<'a>(
    app: &'a App,
    network: &'a Network,
    pods: &'a [Rc<Pod>],
) -> HashSet<(&'a str, &'a str)> {
    let objects = app.workloads.iter().map(|workload| &workload.object).chain(network.objects());
    let mut members =
        HashSet::from_iter(objects.map(|ObjectRef { kind, name, .. }| (&**kind, &**name)));
    for pod in pods {
        members.insert((kinds::POD.name, &*pod.name));
        members.extend(pod.claims.iter().map(|claim| (kinds::CLAIM.name, &**claim)));
        match (app.id.ty, &pod.owner) {
            (AppType::CronJob, _) => members.insert((kinds::JOB.name, &*pod.controller)),
            (AppType::Deployment | AppType::Compose, Some((AppType::Deployment, _))) => {
                members.insert((kinds::REPLICA_SET.name, &*pod.controller))
            }
            _ => false,
        };
    }
    members
}

pub fn render(
    page: &Page,
    app: &App,
    network: &Network,
    pods: &[Rc<Pod>],
) -> Result<Html, Missing> {
    let path = kinds::EVENT.collection(&app.id.namespace);
    let all = page.watch(&path, Event::new)?;
    let members = members(app, network, pods);
    let is_own = |event: &&Event| members.contains(&(&*event.object.kind, &*event.object.name));
    let own = events::newest_first(all.iter().filter(is_own));
    Ok(events::list(&own[..own.len().min(MAX_ROWS)], true))
}
