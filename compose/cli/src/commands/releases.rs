//! `compose releases` and `rollback`.

use super::ps::age;
use crate::args::{ProjectFlags, ReleasesArgs, RollbackArgs};
use crate::rollout::{Request, Rollout, Source};
use crate::session::Session;
use crate::table::Columns;
use crate::{lock, project, release};
use rkube_api::extensions::compose::releases::Summary;
use rkube_api::kinds;
use rkube_api::terminal::printable;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::printers::tabwriter::TABLE;
use serde::Serialize;
use serde_json::json;

const COLUMNS: Columns = Columns {
    titles: &[("Number", "RELEASE"), ("Age", "CREATED")],
    layout: TABLE,
    default_format: "table {{.Number}}\t{{.Age}}\t{{.User}}\t{{.Commit}}\t{{.Outcome}}\t{{.Changes}}",
};
const MAX_CHANGES_CHARS: usize = 80;

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Row {
    number: u32,
    created_at: String,
    age: String,
    user: String,
    commit: String,
    outcome: &'static str,
    changes: String,
    images: Vec<String>,
}

async fn session<'a>(ctx: &'a Context, flags: &'a ProjectFlags) -> Result<Session<'a>> {
    let (name, _) = project::identify(flags)?;
    Session::new(ctx, flags, &name).await
}

pub async fn list(ctx: &Context, flags: &ProjectFlags, args: &ReleasesArgs) -> Result<()> {
    let session = session(ctx, flags).await?;
    // In this order, a release that ends between the reads is not taken for an unfinished one.
    let lease = match lock::read(&session).await {
        Err(error) if error.is_forbidden() => None,
        lease => Some(lease?),
    };
    let releases = release::summaries(&session.list_metadata(&[kinds::CONFIG_MAP]).await?);
    let is_complete = args.no_trunc || args.format == "json";
    let row = |release: &Summary| {
        let outcome = lease
            .as_ref()
            .map_or(release.outcome, |lease| release.outcome_with(lease.as_ref(), ctx.now()));
        let mut changes = release.description();
        if !is_complete && changes.chars().count() > MAX_CHANGES_CHARS {
            changes = changes.chars().take(MAX_CHANGES_CHARS - 1).chain(['…']).collect();
        }
        Row {
            number: release.number,
            created_at: format!("{:.0}", release.time),
            age: format!("{} ago", age(&json!(release.time), ctx.now())),
            user: printable(&release.user),
            commit: printable(release.commit.as_deref().unwrap_or_default()),
            outcome: outcome.as_str(),
            changes: printable(&changes),
            images: release.images.iter().map(|image| printable(image)).collect(),
        }
    };
    ctx.io.print(COLUMNS.render(&Vec::from_iter(releases.iter().map(row)), &args.format)?);
    Ok(())
}

pub async fn rollback(ctx: &Context, flags: &ProjectFlags, args: &RollbackArgs) -> Result<()> {
    let session = session(ctx, flags).await?;
    let request =
        Request { timeout: args.timeout.seconds, wait: args.wait(), ..Request::default() };
    let review = async |rollout: &mut Rollout<'_>| {
        preview(&session, rollout);
        if args.dry_run {
            return Err(Error::Exit(0));
        }
        if args.yes { Ok(()) } else { ctx.require_confirmation() }
    };
    match Rollout::begin(&session, Source::Release(args.number), &request, review).await {
        Err(Error::Exit(0)) => Ok(()),
        rollout => rollout?.execute().await,
    }
}

fn preview(session: &Session<'_>, rollout: &Rollout<'_>) {
    let work = &rollout.work;
    let number = work.rollback_to.unwrap_or_default();
    let changes = work.release.as_ref().map_or(&[][..], |release| &release.changes);
    let mut lines = Vec::new();
    if changes.is_empty() {
        lines.push(format!(
            "The project {} already has the services of release {number}.",
            session.project
        ));
    } else {
        lines.push(format!("The project {} returns to release {number}:", session.project));
        lines.extend(changes.iter().map(|change| format!("  {change}")));
    }
    lines.push("Volumes stay as they are, so the services get today's data.".into());
    let recorded = work.steps.iter().flat_map(|step| &step.workload.record.services);
    let skipped = recorded
        .map(|service| service.name.as_str())
        .filter(|name| !work.request.services.contains(*name));
    let skipped = Vec::from_iter(skipped);
    if !skipped.is_empty() {
        lines.push(format!("These services are not run: {}.", skipped.join(", ")));
    }
    lines.iter().for_each(|line| session.ctx.io.line(printable(line)));
}
