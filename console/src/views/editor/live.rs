//! Plans and writes the changes to a live object. As in `rkubectl edit`, they are a patch from the version that the
//! user began with, so other fields keep the values that they have by then.

use super::problems::{self, Problem};
use super::review::{self, Review};
use super::version::{editable, edited};
use crate::command::Command;
use rkube_cli::client::{Http, PatchType};
use rkube_cli::context::Context;
use rkube_cli::edit::{FIELD_MANAGER, patch_between};
use rkube_cli::error::{Error, Result};
use rkube_cli::io::Io;
use rkube_cli::manifest::Manifest;
use rkube_cli::resource::Info;
use rkube_cli::simulation;
use rkube_wire::diff::{Diff, FieldChange};
use serde_json::Value;

/// How often a write is attempted while the object's status changes.
const MAX_ATTEMPTS: usize = 6;

/// The command that makes the same change.
pub fn command(info: &Info) -> Command {
    Command::new(info.namespace.as_deref().unwrap_or_default(), ["edit", &info.shown()])
}

/// The user's changes to an object.
pub struct Edit {
    info: Info,
    manifest: Manifest,
    kind: PatchType,
    patch: Value,
}

impl Edit {
    pub fn new(info: &Info, base: &Value, text: &str) -> Result<Self, Problem> {
        let (manifest, object) = edited(base, text)?;
        let (kind, patch) = patch_between(&info.resource, base, &object);
        Ok(Edit { info: info.clone(), manifest, kind, patch })
    }

    pub async fn review(&self, context: &Context, base: &Value) -> Result<Review> {
        let (io, _, stderr) = Io::memory("");
        let context = context.for_command(None, io);
        let http = context.http().await?;
        let version = editable(&http.get(&self.info.path()).await?);
        let mut result = Value::Null;
        let planned = simulation::on_copy(&context, async |simulation| {
            result = editable(&self.write(simulation.copy.http().await?, &version, false).await?);
            Ok(())
        });
        let mut review = Review::default();
        let written = match planned.await {
            Err(error) if simulation::is_unavailable(&error) => {
                review.is_dry_run = true;
                self.write(http, &version, true).await.map(|object| {
                    result = editable(&object);
                    review.report.changes.extend(review::change(
                        &self.info,
                        Some(&version),
                        &result,
                    ));
                })
            }
            planned => {
                let (report, written) = planned?;
                review.report = report;
                written
            }
        };
        review.problems = problems::of_warnings(&stderr.text(), &self.manifest);
        match written {
            Err(error) => review.problems.extend(problems::of_write(&error, &self.manifest)),
            // A plan that reached a limit may not have written the object.
            Ok(()) if result.is_null() => {}
            Ok(()) => review.problems.extend(overwritten(base, &version, &result).map(|field| {
                let message = format!("applying overwrites a concurrent change of {}", field.path);
                Problem::warning(problems::position(&self.manifest, &field.path), &message)
            })),
        }
        Ok(Review { version, ..review })
    }

    /// Writes the changes unless the object differs from `version`, for which they were planned.
    pub async fn apply(&self, http: &Http, version: &Value) -> Result<Value, Vec<Problem>> {
        self.write(http, version, false).await.map_err(|e| problems::of_write(&e, &self.manifest))
    }

    async fn write(&self, http: &Http, version: &Value, is_dry_run: bool) -> Result<Value> {
        let path = self.info.path();
        let dry_run = if is_dry_run { "&dryRun=All" } else { "" };
        let target = format!("{path}?fieldManager={FIELD_MANAGER}&fieldValidation=Strict{dry_run}");
        let mut patch = self.patch.clone();
        for _ in 0..MAX_ATTEMPTS {
            let live = http.get(&path).await?;
            if editable(&live) != *version {
                break;
            }
            patch["metadata"]["resourceVersion"] = live["metadata"]["resourceVersion"].clone();
            match http.patch(&target, self.kind, &patch).await {
                Err(error) if error.is_conflict() => {}
                result => return result,
            }
        }
        Err(Error::msg(
            "the object was changed in the meantime, so nothing was written; plan again",
        ))
    }
}

/// The changes from `base` to `live` that do not survive in `result`.
fn overwritten(base: &Value, live: &Value, result: &Value) -> impl Iterator<Item = FieldChange> {
    let contains = |outer: &str, inner: &str| {
        inner
            .strip_prefix(outer)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
    };
    let own = Diff::between(live, result);
    Diff::between(base, live).fields.into_iter().filter(move |other| {
        let mut paths = own.fields.iter().map(|field| &field.path);
        own.omitted > 0
            || paths.any(|path| contains(path, &other.path) || contains(&other.path, path))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;
    use crate::views::editor::version::text;
    use serde_json::json;
    use std::sync::atomic::{AtomicU32, Ordering};

    fn deployment(replicas: u32, revision: u32) -> Value {
        let annotations = json!({"note": "a", "deployment.kubernetes.io/revision": revision});
        json!({
            "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"name": "web", "resourceVersion": revision, "annotations": annotations},
            "spec": {"replicas": replicas, "paused": true}, "status": {"readyReplicas": revision},
        })
    }

    fn edit(base: &Value, text: &str) -> Edit {
        let mut types = rkube_cli::discovery::well_known();
        let resource = types.find(|resource| resource.kind == "Deployment").unwrap();
        Edit::new(&rkube_cli::resource::from_item(&resource, base.clone()), base, text).unwrap()
    }

    #[test]
    fn removed_fields_are_removed_and_omitted_ones_stay() {
        let base = editable(&deployment(1, 1));
        let text = text(&base)
            .replace("  annotations:\n    note: a\n", "")
            .replace("  paused: true\n", "");
        let patch = json!({"metadata": {"annotations": {"note": null}}, "spec": {"paused": null}});
        assert_eq!(edit(&base, &text).patch, patch);
    }

    #[tokio::test]
    async fn status_updates_are_retried_but_other_changes_prevent_the_write() {
        let requests = AtomicU32::new(0);
        let page = testing::page("/", move |_| {
            Some(match requests.fetch_add(1, Ordering::Relaxed) {
                1 => json!({"kind": "Status", "code": 409, "reason": "Conflict"}),
                count @ 0..=3 => deployment(1, count),
                4 => deployment(5, 4),
                _ => panic!("the changed object was written"),
            })
        });
        let base = editable(&deployment(1, 9));
        let edit = edit(&base, &text(&base).replace("replicas: 1", "replicas: 2"));
        assert_eq!(edit.apply(&page.console.http, &base).await, Ok(deployment(1, 3)));
        let problems = edit.apply(&page.console.http, &base).await.unwrap_err();
        assert!(problems[0].message.contains("changed in the meantime"), "{problems:?}");
    }

    #[test]
    fn only_concurrent_changes_of_edited_fields_are_overwritten() {
        let base = json!({"a": 1, "ab": 1, "list": [{"name": "x", "b": 1}]});
        let live = json!({"a": 2, "ab": 2, "list": [{"name": "x", "b": 2}]});
        let result = json!({"a": 3, "ab": 2, "list": []});
        let paths = Vec::from_iter(overwritten(&base, &live, &result).map(|field| field.path));
        assert_eq!(paths, ["a", "list[x].b"]);
    }
}
