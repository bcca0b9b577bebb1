//! Plans `rkubectl apply` for the editor's text.

use super::problems::{self, Problem, SOURCE};
use super::review::{self, Review};
use crate::command::{Command, Prepared};
use rkube_cli::apply::{self, ApplyOptions, Input};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::io::Captured;
use rkube_cli::prerequisites;
use rkube_cli::resource::Info;
use rkube_cli::{manifest, simulation};
use rkube_kubectl::cli::Verb;
use rkube_why::ObjectRef;
use rkube_wire::plan::{NotSimulated, Report, Topic};
use serde_json::Value;

/// The text is the command's stdin. `namespace` is the chosen one, or empty.
pub fn command(namespace: &str) -> Command {
    Command::new(namespace, ["apply", "-f", "-"])
}

/// The starting points that the editor offers: a kind and its manifest.
pub fn templates() -> impl Iterator<Item = (&'static str, &'static str)> {
    let kind = |text: &'static str| text.lines().find_map(|line| line.strip_prefix("kind: "));
    let texts = include_str!("templates.yaml").split("---");
    texts.filter_map(move |text| Some((kind(text)?, text.trim())))
}

pub async fn review(context: &Context, namespace: &str, text: &str) -> Result<Review> {
    let manifests = match manifest::parse(SOURCE, text) {
        Ok(manifests) => manifests,
        Err(error) => return Ok(Review::rejected(vec![problems::of_input(&error, &[])])),
    };
    let mut command = command(namespace);
    let apply = Apply::new(context, &command, text)?;
    let Input { infos, errors } = apply::read(&apply.context, &apply.args).await?;
    if !errors.is_empty() {
        let problems = errors.iter().map(|error| problems::of_input(error, &manifests));
        return Ok(Review::rejected(problems.collect()));
    }
    let objects = infos.iter().map(|info| ObjectRef::from(&info.object)).collect();
    let mut review = Review { objects, ..Review::default() };
    let planned = simulation::on_copy(&apply.context, async |simulation| {
        for info in &infos {
            if let Some(object) = apply.write(&simulation.copy, info, &mut review.problems).await? {
                prerequisites::await_served(&simulation.copy, info, &object, &infos).await?;
            }
        }
        Ok(())
    });
    review.report = match planned.await {
        Err(error) if simulation::is_unavailable(&error) => {
            review.is_dry_run = true;
            command.arguments.push("--dry-run=server".into());
            Apply::new(context, &command, "")?.dry_run(&infos, &mut review.problems).await?
        }
        planned => planned.and_then(|(report, result)| result.map(|()| report))?,
    };
    Ok(review)
}

/// Applies objects one at a time, so that each error and warning can be placed in its document.
struct Apply {
    context: Context,
    args: ApplyOptions,
    stderr: Captured,
}

impl Apply {
    fn new(context: &Context, command: &Command, text: &str) -> Result<Self> {
        let Prepared { context, verb, stderr, .. } = Prepared::new(context, command, text)?;
        let Verb::Apply(args) = verb else { unreachable!("the command is apply") };
        Ok(Apply { context, args: args.options, stderr })
    }

    /// Returns the server's response, or `None` if it rejects the object.
    async fn write(
        &self,
        context: &Context,
        info: &Info,
        found: &mut Vec<Problem>,
    ) -> Result<Option<Value>> {
        let manifest = info.manifest.as_ref().expect("the object was read from the text");
        let start = self.stderr.text().len();
        let result = apply::apply_object(context, &self.args, info).await;
        found.extend(problems::of_warnings(&self.stderr.text()[start..], manifest));
        match result {
            Ok((object, _)) => return Ok(Some(object)),
            Err(error @ Error::Unreachable(_)) => return Err(error),
            Err(error) => found.extend(problems::of_write(&error, manifest)),
        }
        Ok(None)
    }

    /// A dry run creates nothing, so it cannot check the objects that need a new namespace or definition.
    async fn dry_run(&self, infos: &[Info], found: &mut Vec<Problem>) -> Result<Report> {
        let mut report = Report::default();
        let mut created = Vec::new();
        for info in infos {
            if let Some(needed) = created.iter().find(|other| prerequisites::needs(info, other)) {
                let message = format!("It was not checked, because {} is new.", needed.shown());
                let object = Some(review::reference(info));
                report.not_simulated.push(NotSimulated { topic: Topic::Other, object, message });
                report.changes.extend(review::change(info, None, &info.object));
                continue;
            }
            // The write reports any other error than NotFound.
            let live = self.context.http().await?.get(&info.path()).await.ok();
            if let Some(object) = self.write(&self.context, info, found).await? {
                report.changes.extend(review::change(info, live.as_ref(), &object));
                created.extend(live.is_none().then(|| info.clone()));
            }
        }
        Ok(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;
    use serde_json::json;

    #[test]
    fn templates_are_manifests_of_their_kinds() {
        assert_eq!(templates().count(), 5);
        for (kind, text) in templates() {
            assert_eq!(manifest::parse(SOURCE, text).unwrap()[0].object["kind"], kind);
        }
    }

    #[tokio::test]
    async fn dry_run_replaces_a_plan_and_accepts_a_new_namespace() {
        let page = testing::page("/editor", |target| {
            let (path, query) = target.split_once('?').unwrap_or((target, ""));
            let is_dry_run = query.contains("dryRun=All");
            assert!(query.is_empty() || is_dry_run, "{target}");
            match path {
                "/api/v1/namespaces" => Some(json!({})),
                "/api/v1/namespaces/default/secrets/old" => {
                    Some(json!({"kind": "Secret", "data": {"key": is_dry_run.to_string()}}))
                }
                _ => None,
            }
        });
        let text = "{apiVersion: v1, kind: Secret, metadata: {name: a, namespace: new}}\n---\n\
            {apiVersion: v1, kind: Namespace, metadata: {name: new}}\n---\n\
            {apiVersion: v1, kind: Secret, metadata: {name: old}}";
        let work = async move |context| review(&context, "", text).await;
        let review = page.console.offload(work).await.unwrap();
        assert!(review.is_dry_run && review.can_apply(), "{:?}", review.problems);
        let [warning] = &review.problems[..] else { panic!("{:?}", review.problems) };
        assert!(warning.message.contains("last-applied") && warning.position.unwrap().line == 5);
        assert_eq!(
            rkube_cli::plan_text::lines(&review.report, "default").join("\n"),
            "create namespace/new\ncreate secret/a in new\nchange secret/old\n  data.key: changed\n\n\
             Not simulated:\n  secret/a in new: It was not checked, because namespace/new is new.\n\n\
             Plan: 2 to create, 1 to change."
        );
    }
}
