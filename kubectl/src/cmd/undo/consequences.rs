//! Shows what an undo would do besides its own writes, by executing those writes in a plan.

use super::{Step, execute};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::plan_text;
use rkube_cli::simulation::on_copy;

/// Prints the consequences. Returns why data is at risk, if it is.
pub async fn show(ctx: &Context, steps: &[Step]) -> Result<Option<String>> {
    // The console runs the whole command in a plan, and shows the report itself.
    if ctx.http().await?.has_path_prefix() {
        return Ok(None);
    }
    let planned = on_copy(ctx, async |simulation| execute(&simulation.copy, steps).await).await;
    let unknown = match planned {
        Err(error @ (Error::Exit(_) | Error::Unreachable(_))) => return Err(error),
        Err(error) => Some(error.unprefixed()),
        Ok((report, result)) => {
            let lines = plan_text::section_lines(&report, &ctx.namespace().await?);
            lines.iter().filter(|line| !line.is_empty()).for_each(|line| ctx.io.line(line));
            if report.volumes.iter().any(|volume| volume.data_deleted) {
                return Ok(Some("the data of a volume would be lost".into()));
            }
            let is_partial = report.hidden + report.omitted > 0;
            let partial = is_partial.then(|| "some of them are not shown".to_owned());
            report.limit.or(result.err().map(|error| error.unprefixed())).or(partial)
        }
    };
    let Some(why) = unknown else { return Ok(None) };
    ctx.io.warn(&format!("the consequences are not fully known: {why}"));
    Ok(steps.iter().any(may_delete_data).then(|| "the data of a volume might be lost".into()))
}

/// Whether a write can release a volume: through a reclaim policy, a StatefulSet's retention policy, or garbage
/// collection.
fn may_delete_data(Step { live, restored, .. }: &Step) -> bool {
    live.as_ref().is_some_and(|live| {
        let owners = |object: &serde_json::Value| object["metadata"]["ownerReferences"].clone();
        live["kind"] == "PersistentVolume"
            || live["kind"] == "StatefulSet"
            || owners(live) != owners(&restored.object)
    })
}
