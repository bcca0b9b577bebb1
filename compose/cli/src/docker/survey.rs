//! Reads the containers of all projects at one time, for the commands that list.

use super::host::Host;
use super::known::Known;
use crate::readable::{Search, unless_denied};
use crate::session::label;
use crate::state::{Container, Snapshot};
use crate::tracker::TRACKED_KINDS;
use futures::future::try_join_all;
use rkube_api::kinds;
use rkube_api::object::namespace;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::labels;
use serde_json::Value;
use std::collections::BTreeMap;

pub struct Survey<'a> {
    home: &'a Host,
    /// The objects of each project.
    projects: Vec<Vec<Value>>,
    /// Empty if the user may not read them.
    pub nodes: Vec<Value>,
}

impl<'a> Survey<'a> {
    /// See [`Host::search`] for `typed`.
    pub async fn read(home: &'a Host, typed: &[String]) -> Result<Self> {
        let lists =
            TRACKED_KINDS.map(|kind| home.search(Search::new(kind, labels::PROJECT), typed));
        let nodes =
            async { unless_denied(Search::new(kinds::NODE, "").within(&home.ctx, "").await) };
        let (lists, nodes) = tokio::try_join!(try_join_all(lists), nodes)?;
        let mut projects = BTreeMap::<_, Vec<Value>>::new();
        for object in lists.into_iter().flatten() {
            let project = label(&object, labels::PROJECT).map(String::from);
            projects.entry((namespace(&object).to_owned(), project)).or_default().push(object);
        }
        if projects.is_empty() && !home.is_chosen {
            // A user who may read nothing must not be told that there is nothing.
            Search::new(kinds::POD, labels::PROJECT).within(&home.ctx, &home.home).await?;
        }
        let projects = projects.into_values().collect();
        Ok(Survey { home, projects, nodes: nodes.unwrap_or_default() })
    }

    /// Maps each container, newest first. Those that `--rm` has made due for removal are left out.
    pub fn map<T>(
        &self,
        mut read: impl FnMut(Known, &Snapshot<'_>, &Container<'_>) -> Option<T>,
    ) -> Result<Vec<T>> {
        let mut results = Vec::new();
        for objects in &self.projects {
            let snapshot = Snapshot::new(objects.iter().chain(&self.nodes)).map_err(Error::msg);
            let contents = snapshot.and_then(|snapshot| {
                Ok((Known::all_in(&snapshot, |workload| self.home.sees(workload))?, snapshot))
            });
            let Some((all, snapshot)) = self.home.unless_foreign(&objects[0], contents)? else {
                continue;
            };
            for known in all {
                let Some(container) = known.find_in(&snapshot) else { continue };
                if !known.is_expired(&container) {
                    let created = known.created;
                    results
                        .extend(read(known, &snapshot, &container).map(|value| (created, value)));
                }
            }
        }
        results.sort_by_key(|(created, _)| std::cmp::Reverse(*created));
        Ok(results.into_iter().map(|(_, value)| value).collect())
    }

    pub fn containers(&self) -> Result<Vec<Known>> {
        self.map(|known, _, _| Some(known))
    }
}
