//! `undo`: restores an earlier version of an object, or a deleted object, with a new conditional write.

mod claim;
mod consequences;
mod namespace;
mod restore;

use super::history::{one_object, seconds};
use restore::Restored;
use rkube_api::meta::{metadata_str, str_at};
use rkube_api::object;
use rkube_api::terminal::escape;
use rkube_cli::annotation::CONFLICT_RETRIES;
use rkube_cli::at;
use rkube_cli::change::{ChangeFlags, DryRun};
use rkube_cli::client::{PatchType, escape as escape_path};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result, found};
use rkube_cli::resource::Info;
use rkube_wire::diff::Diff;
use rkube_wire::history::{Change, History, Operation, Origin, Query, Versions, versions_path};
use serde_json::{Value, json};

const FIELD_MANAGER: &str = "kubectl-undo";
/// How many pages of an object's history are searched for a user's change.
const MAX_PAGES: usize = 100;

/// Restore an earlier version of an object, or a deleted object.
#[derive(clap::Args, Debug)]
pub struct UndoArgs {
    /// TYPE/NAME or TYPE NAME
    resource: Vec<String>,
    /// Revision to restore, as `rkubectl history` shows it; by default, the last change is reverted
    #[arg(long, value_name = "REVISION")]
    to: Option<u64>,
    /// Revision whose change to revert; later changes to other fields stay
    #[arg(long, value_name = "REVISION", conflicts_with = "to")]
    revert: Option<u64>,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    yes: bool,
    /// Proceed although the data of a volume would be deleted
    #[arg(long)]
    delete_data: bool,
    /// Restore the objects of a deleted namespace into a new namespace of the same name
    #[arg(long, conflicts_with_all = ["to", "revert"])]
    contents: bool,
    /// Only show the difference; server also runs all checks without persisting
    #[arg(long, value_name = "WHERE", num_args = 0..=1, require_equals = true, default_value = "none", default_missing_value = "server")]
    dry_run: DryRun,
}

/// One undo, from the first read to the write.
struct Undo<'a> {
    ctx: &'a Context,
    info: Info,
    /// `None` if the object is deleted.
    live: Option<Value>,
}

/// What to write, and where it comes from.
struct Target {
    title: String,
    /// The version from the history, if its field managers are to be restored.
    earlier: Option<Value>,
    restored: Restored,
}

/// One write of an undo.
struct Step {
    info: Info,
    live: Option<Value>,
    restored: Restored,
    /// The version from the history, if its field managers are to be restored.
    earlier: Option<Value>,
    /// How this claim gets its data back.
    reunion: Option<claim::Reunion>,
    /// Whether the object is restored with its namespace.
    is_content: bool,
}

pub async fn run(ctx: &Context, args: &UndoArgs) -> Result<()> {
    let info = one_object(ctx, &args.resource).await?;
    let live = found(ctx.http().await?.get(&info.path()).await)?;
    let undo = Undo { ctx, info, live };
    if let Some(live) =
        undo.live.as_ref().filter(|live| live["metadata"]["deletionTimestamp"].is_string())
    {
        return Err(claim::with_rescue(
            undo.error("it is being deleted. Wait until it is gone, then undo"),
            live,
        ));
    }
    if args.contents && !undo.is_namespace() {
        return Err(undo.error("--contents applies only to a namespace"));
    }
    let mut steps = Vec::new();
    if !(args.contents && undo.live.is_some()) {
        steps.push(undo.show_own_step(args).await?);
    }
    if undo.is_namespace() && (args.contents || undo.live.is_none()) {
        steps.extend(namespace::show_contents(&undo).await?);
    }
    let risk = consequences::show(ctx, &steps).await?;
    if args.dry_run == DryRun::None {
        if let Some(risk) = risk
            && !args.delete_data
        {
            return Err(Error::msg(format!(
                "nothing was changed: {risk}. To proceed, add --delete-data"
            )));
        }
        if !args.yes {
            ctx.require_confirmation()?;
        }
        execute(ctx, &steps).await?;
    }
    let flags = ChangeFlags { dry_run: args.dry_run, ..ChangeFlags::default() };
    ctx.io.line(format!("{} restored{}", undo.info.shown(), flags.suffix()));
    Ok(())
}

/// Executes the steps, in the cluster or in a copy. The contents of a namespace are restored as far as possible.
async fn execute(ctx: &Context, steps: &[Step]) -> Result<()> {
    let mut errors = Vec::new();
    for Step { info, live, restored, earlier, reunion, is_content } in steps {
        let undo = Undo { ctx, info: info.clone(), live: live.clone() };
        let write = async {
            let mut restored = Restored { object: restored.object.clone(), notes: Vec::new() };
            // Before its namespace existed, a Service could not be checked for addresses that are taken.
            if *is_content && info.resource.kind == "Service" {
                undo.check(&mut restored).await?;
                restored
                    .notes
                    .iter()
                    .for_each(|note| ctx.io.line(format!("Note: {}: {note}", info.shown())));
            }
            let written = undo.write(restored.object, DryRun::None).await?;
            if let Some(earlier) = earlier {
                undo.restore_managers(earlier, written).await;
            }
            claim::reunite(ctx, reunion.as_ref()).await
        };
        match write.await {
            Err(error) if *is_content => errors.push(error),
            result => result?,
        }
    }
    Error::collect(errors)
}

fn describe(change: &Change) -> String {
    format!("revision {} by {} at {}", change.revision, change.author, seconds(change.time))
}

impl Undo<'_> {
    fn error(&self, why: &str) -> Error {
        Error::msg(escape(&format!("cannot undo {}: {why}", self.info.shown())))
    }

    fn is_namespace(&self) -> bool {
        self.info.resource.qualified() == "namespaces"
    }

    /// Prepares and checks the write of the named object, and prints the difference.
    async fn show_own_step(&self, args: &UndoArgs) -> Result<Step> {
        let Target { title, earlier, mut restored } = match args.revert {
            Some(revision) => self.reverted(revision).await?,
            None => self.target(args.to).await?,
        };
        self.keep_autoscaled_replicas(&mut restored).await?;
        let reunion = match &earlier {
            Some(deleted) if self.live.is_none() => {
                claim::find_data(self.ctx, deleted, &mut restored).await?
            }
            _ => None,
        };
        let result = match args.dry_run {
            DryRun::Client => restored.object.clone(),
            _ => self.check(&mut restored).await?,
        };
        let diff = Diff::between(self.live.as_ref().unwrap_or(&Value::Null), &result);
        if diff.is_empty() {
            let why = format!("nothing that can be restored differs. {}", restored.notes.join(" "));
            return Err(self.error(why.trim_end_matches([' ', '.'])));
        }
        let io = &self.ctx.io;
        io.line(escape(&title));
        diff.render().iter().for_each(|line| io.line(format!("    {line}")));
        restored.notes.iter().for_each(|note| io.line(format!("Note: {}", escape(note))));
        Ok(Step {
            info: self.info.clone(),
            live: self.live.clone(),
            restored,
            earlier,
            reunion,
            is_content: false,
        })
    }

    async fn target(&self, to: Option<u64>) -> Result<Target> {
        let name = self.info.shown();
        let (revision, title) = match (to, &self.live) {
            (Some(revision), _) => (revision, format!("Restoring revision {revision} of {name}:")),
            (None, Some(_)) => {
                let change = self.last_change().await?;
                (change.revision, format!("Reverting {} in {name}:", describe(&change)))
            }
            (None, None) => {
                let change = self.last_change().await?;
                (change.revision, format!("Creating {name}, deleted in {}:", describe(&change)))
            }
        };
        let path = versions_path(&self.info.path(), revision);
        let Versions { before, after } = at::get(self.ctx, &path).await?;
        let (earlier, undone) = match to {
            Some(_) => (after.or(before), None),
            None => (before, after),
        };
        let earlier = earlier.ok_or_else(|| self.error("the history lacks the earlier version"))?;
        let restored = match (&self.live, undone) {
            (None, _) => restore::recreate(&earlier).map_err(|why| self.error(&why))?,
            (Some(live), None) => restore::reset(live, &earlier),
            (Some(live), Some(undone)) => restore::revert(live, &earlier, &undone),
        };
        Ok(Target { title, earlier: Some(earlier), restored })
    }

    /// Reverts one change, which need not be the last.
    async fn reverted(&self, revision: u64) -> Result<Target> {
        let name = self.info.shown();
        let path = versions_path(&self.info.path(), revision);
        let Versions { before, after } = at::get(self.ctx, &path).await?;
        let reject = |why: &str| self.error(&format!("revision {revision} {why}"));
        let before =
            before.ok_or_else(|| reject("created it. To remove it, use `rkubectl delete`"))?;
        let after = after.filter(|after| after["metadata"]["deletionTimestamp"].is_null());
        match (&self.live, after) {
            (None, None) => {
                let restored = restore::recreate(&before).map_err(|why| self.error(&why))?;
                let title = format!("Creating {name}, deleted in revision {revision}:");
                Ok(Target { title, earlier: Some(before), restored })
            }
            (None, Some(_)) => Err(reject("changed it, but it was deleted later. Use --to")),
            (Some(_), None) => Err(reject("deleted it, but it exists again")),
            (Some(live), Some(after)) => {
                let mut restored =
                    restore::revert_earlier(live, &before, &after).map_err(|why| reject(&why))?;
                // The earlier managers would displace those of later changes.
                let is_last = restore::is_same_intent(&after, live);
                if !is_last && restore::earlier_managers(&before, live).is_some() {
                    let note = "Server-side apply may need --force-conflicts afterwards.";
                    restored.notes.push(note.into());
                }
                let title = format!("Reverting revision {revision} in {name}:");
                Ok(Target { title, earlier: is_last.then_some(before), restored })
            }
        }
    }

    /// Finds the deletion of a deleted object, or else the last change by a user.
    async fn last_change(&self) -> Result<Change> {
        let is_deleted = self.live.is_none();
        let found =
            self.find_change(is_deleted, |c| is_deleted || c.origin == Origin::User).await?;
        if let Some((change, is_before_gap)) = found {
            return self.check_last(change, is_before_gap);
        }
        Err(self.error(if is_deleted {
            "it does not exist, and the history has no object of that name"
        } else {
            "the history has no change of it by a user"
        }))
    }

    /// The object's latest change that matches, and whether the history has a gap after that change.
    async fn find_change(
        &self,
        unfold: bool,
        matches: impl Fn(&Change) -> bool,
    ) -> Result<Option<(Change, bool)>> {
        let mut query = Query { alone: true, unfold, ..Query::default() };
        for _ in 0..MAX_PAGES {
            let page: History = at::get(self.ctx, &query.object_path(&self.info.path())).await?;
            if let Some(change) = page.changes.into_iter().find(&matches) {
                let is_before_gap = page.gaps.iter().any(|gap| gap.to > change.time);
                return Ok(Some((change, is_before_gap)));
            }
            query.before = page.next;
            if page.next.is_none() {
                break;
            }
        }
        Ok(None)
    }

    fn check_last(&self, change: Change, is_before_gap: bool) -> Result<Change> {
        let choose = "Choose a revision from `rkubectl history` with --to";
        let why = match (&self.live, change.operation) {
            (None, Operation::Delete) => return Ok(change),
            (None, _) => format!("the history lacks its deletion. {choose}"),
            (Some(live), _) if object::uid(live) != change.object.uid => {
                format!("the last change by a user was to an earlier object of that name. {choose}")
            }
            (Some(live), _)
                if is_before_gap
                    && metadata_str(live, "resourceVersion") != change.revision.to_string() =>
            {
                format!("its last change may be in a gap of the history. {choose}")
            }
            (Some(_), Operation::Create) if self.is_namespace() => {
                "the last change created it. To restore the objects of a deleted namespace of that name, add --contents".to_owned()
            }
            (Some(_), Operation::Create) => {
                "the last change created it. To remove it, use `rkubectl delete`".to_owned()
            }
            (Some(_), _) => return Ok(change),
        };
        Err(self.error(&why))
    }

    /// Leaves the number of replicas to a HorizontalPodAutoscaler that targets the object.
    async fn keep_autoscaled_replicas(&self, restored: &mut Restored) -> Result<()> {
        let replicas = self.live.as_ref().and_then(|live| live["spec"].get("replicas"));
        let (Some(replicas), Some(namespace)) = (replicas, &self.info.namespace) else {
            return Ok(());
        };
        // An autoscaler is inactive while its target has no replicas.
        if *replicas == restored.object["spec"]["replicas"] || *replicas == 0 {
            return Ok(());
        }
        let namespace = escape_path(namespace);
        let path = format!("/apis/autoscaling/v2/namespaces/{namespace}/horizontalpodautoscalers");
        let autoscalers = match self.ctx.http().await?.get(&path).await {
            Err(error) if error.is_forbidden() => {
                let note = "You may not list autoscalers; one may change spec.replicas again.";
                restored.notes.push(note.into());
                return Ok(());
            }
            list => list?,
        };
        let targets_object = |autoscaler: &&Value| {
            let target = &autoscaler["spec"]["scaleTargetRef"];
            target["kind"] == *self.info.resource.kind && target["name"] == *self.info.name
        };
        if let Some(found) =
            autoscalers["items"].as_array().into_iter().flatten().find(targets_object)
        {
            restored.object["spec"]["replicas"] = replicas.clone();
            restored.notes.push(format!(
                "spec.replicas stays {replicas}, because horizontalpodautoscaler/{} sets it.",
                str_at(found, &["metadata", "name"])
            ));
        }
        Ok(())
    }

    /// Runs the write as a dry run and returns its result. Gives up addresses and ports that are no longer free.
    async fn check(&self, restored: &mut Restored) -> Result<Value> {
        loop {
            let error = match self.write(restored.object.clone(), DryRun::Server).await {
                Ok(result) => return Ok(result),
                Err(error) => error,
            };
            let causes = error.status().map_or(&[][..], |status| &status.causes);
            let mut taken = causes.iter().filter(|(_, message)| message.contains("allocate"));
            let object = &mut restored.object;
            if let Some(what) =
                taken.find_map(|(field, _)| restore::release_allocation(object, field))
            {
                restored.notes.push(format!("Its {what} is no longer free, so it gets another."));
            } else if causes.iter().any(|(_, message)| message.contains("immutable")) {
                let hint = "To restore an immutable field, delete the object, then undo with --to.";
                return Err(Error::Many(vec![error, Error::Plain(hint.into())]));
            } else if let Some(namespace) = self.info.namespace.as_ref().filter(|namespace| {
                error.is_not_found()
                    && error.status().is_some_and(|status| status.name == **namespace)
            }) {
                return Err(self.error(&format!(
                    "its namespace is deleted. To restore that with its objects, run `rkubectl undo namespace/{namespace}`"
                )));
            } else {
                return Err(error);
            }
        }
    }

    /// Creates the object, or replaces it unless a user has changed it since it was read.
    async fn write(&self, mut object: Value, dry_run: DryRun) -> Result<Value> {
        let http = self.ctx.http().await?;
        let query = ChangeFlags { dry_run, ..ChangeFlags::default() }.query_text(FIELD_MANAGER);
        let Some(live) = &self.live else {
            return http.post(&format!("{}{query}", self.info.collection()), &object).await;
        };
        let path = self.info.path();
        let patch = rkube_cli::threeway::json_merge_two_way(live, &object);
        for _ in 0..CONFLICT_RETRIES {
            match http.put(&format!("{path}{query}"), &object).await {
                Err(error) if error.is_conflict() => object = http.get(&path).await?,
                result => return result,
            }
            if !restore::is_same_intent(live, &object) {
                break;
            }
            json_patch::merge(&mut object, &patch);
        }
        Err(self.error("it was changed in the meantime, so nothing was written. Run undo again"))
    }

    /// Returns the restored fields to their earlier managers. The write itself made this command their manager.
    async fn restore_managers(&self, earlier: &Value, written: Value) {
        if let Err(error) = self.patch_managers(earlier, written).await {
            self.ctx.io.warn(&format!(
                "failed to restore the field managers, so server-side apply may need --force-conflicts: {}",
                error.unprefixed()
            ));
        }
    }

    async fn patch_managers(&self, earlier: &Value, written: Value) -> Result<()> {
        let http = self.ctx.http().await?;
        let path = self.info.path();
        let mut current = written.clone();
        for _ in 0..CONFLICT_RETRIES {
            let Some(managers) = restore::earlier_managers(earlier, &current) else {
                return Ok(());
            };
            let version = metadata_str(&current, "resourceVersion");
            let patch =
                json!({"metadata": {"resourceVersion": version, "managedFields": managers}});
            match http.patch(&path, PatchType::Merge, &patch).await {
                Err(error) if error.is_conflict() => current = http.get(&path).await?,
                result => return result.map(drop),
            }
            if !restore::is_same_intent(&written, &current) {
                break;
            }
        }
        Err(Error::msg("the object was changed in the meantime"))
    }
}
