//! `history`: shows who changed an object, or the objects of a namespace, and when.

use super::intended::with_typed_names;
use jiff::Timestamp;
use rkube_api::terminal::escape;
use rkube_cli::at::{self, Time};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::printers::{json, tabwriter, yaml};
use rkube_cli::resource::{self, Info, Selection};
use rkube_wire::history::{Change, DEFAULT_LIMIT, History, MAX_LIMIT, Query, VERB};

/// The server reads a bounded number of writes for a page, so a page can have few changes or none.
const MAX_PAGES: usize = 100;

/// Show who changed which fields and when.
#[derive(clap::Args, Debug)]
pub struct HistoryArgs {
    /// TYPE/NAME or TYPE NAME; without it, the timeline of the namespace
    resource: Vec<String>,
    /// Show the timeline of the whole cluster
    #[arg(long, short = 'A')]
    all_namespaces: bool,
    /// Time of the earliest change to show: a duration such as 10m or 2d, or an RFC 3339 time
    #[arg(long, value_name = "TIME")]
    since: Option<Time>,
    /// Time of the latest change to show
    #[arg(long, value_name = "TIME")]
    until: Option<Time>,
    /// Maximum number of changes; the latest are shown
    #[arg(long, value_name = "N", default_value_t = DEFAULT_LIMIT as u16, value_parser = clap::value_parser!(u16).range(1..))]
    limit: u16,
    /// Show each write of a controller instead of a summary
    #[arg(long)]
    unfold: bool,
    /// Output format
    #[arg(long, short = 'o', value_name = "FORMAT")]
    output: Option<Output>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Output {
    Json,
    Yaml,
}

pub async fn run(ctx: &Context, args: &HistoryArgs) -> Result<()> {
    let [since, until] = [args.since, args.until].map(|time| Some(time?.resolve(ctx.now())));
    let query = Query { since, until, unfold: args.unfold, ..Query::default() };
    let limit = usize::from(args.limit);
    let history = match (args.resource.is_empty(), args.all_namespaces) {
        (false, true) => return Err(Error::msg("--all-namespaces cannot be used with a name")),
        (false, false) => {
            let path = match one_object(ctx, &args.resource).await {
                Ok(object) => object.path(),
                Err(error) => {
                    return Err(with_typed_names(ctx, "history", &args.resource, error).await);
                }
            };
            fetch(ctx, query, limit, |query| query.object_path(&path)).await?
        }
        (true, all) => {
            let namespace = if all { None } else { Some(ctx.namespace().await?) };
            fetch(ctx, query, limit, |query| query.timeline_path(namespace.as_deref())).await?
        }
    };
    match args.output {
        Some(Output::Json) => ctx.io.line(json::pretty(&serde_json::json!(history)).trim_end()),
        Some(Output::Yaml) => ctx.io.print_raw(yaml::to_string(&serde_json::json!(history))),
        None => {
            ctx.io.print(render(&history, args.all_namespaces, ctx.now()));
            notes(&history, since).iter().for_each(|note| ctx.io.note(escape(note)));
        }
    }
    Ok(())
}

/// Resolves arguments that must name one object, which need not exist.
pub(super) async fn one_object(ctx: &Context, args: &[String]) -> Result<Info> {
    match resource::parse_args(ctx, args).await? {
        Some(Selection::Named(mut named)) if named.len() == 1 => {
            let (resource, name) = named.remove(0);
            resource::bare(ctx, resource, &name).await
        }
        _ => Err(Error::msg("specify one object as TYPE/NAME, for example deployment/web")),
    }
}

/// Joins pages until they have `limit` changes.
async fn fetch(
    ctx: &Context,
    mut query: Query,
    limit: usize,
    path: impl Fn(&Query) -> String,
) -> Result<History> {
    let mut combined = History::default();
    for _ in 0..MAX_PAGES {
        query.limit = Some((limit - combined.changes.len()).min(MAX_LIMIT));
        let mut page: History = at::get(ctx, &path(&query)).await?;
        combined.changes.append(&mut page.changes);
        combined = History {
            changes: combined.changes,
            hidden: combined.hidden + page.hidden,
            dependents_since: combined.dependents_since.or(page.dependents_since),
            ..page
        };
        query.before = combined.next;
        if combined.next.is_none() || combined.changes.len() >= limit {
            break;
        }
    }
    Ok(combined)
}

/// Formats a time to the second.
pub(super) fn seconds(time: Timestamp) -> String {
    format!("{time:.0}")
}

/// Renders a table from oldest to newest, with the details of each change and the gaps between its rows.
fn render(history: &History, with_namespace: bool, now: Timestamp) -> String {
    if history.changes.is_empty() && history.gaps.is_empty() {
        return String::new();
    }
    let row = |change: &Change| {
        let mut cells = vec![
            change.revision.to_string(),
            seconds(change.time),
            rkube_cli::duration::human(now.duration_since(change.time).as_secs().max(0)),
            change.author.to_string(),
        ];
        cells.extend(with_namespace.then(|| change.object.namespace.clone()));
        cells.push(format!("{} {}", change.operation.past_tense(), change.object));
        cells.iter().map(|cell| escape(cell)).collect::<Vec<_>>().join("\t")
    };
    let namespace = if with_namespace { "NAMESPACE\t" } else { "" };
    let mut rows = vec![format!("REVISION\tTIME\tAGE\tUSER\t{namespace}CHANGE")];
    rows.extend(history.changes.iter().rev().map(row));
    let table = tabwriter::align(&rows.join("\n"), tabwriter::TABLE);
    let mut rows = table.lines().map(str::to_owned);
    let mut lines: Vec<String> = rows.next().into_iter().collect();
    // A gap before the first row matters only if nothing earlier is left out.
    let start = match history.changes.last() {
        Some(first) if history.next.is_some() => Some(first.time),
        _ => None,
    };
    let gaps = history.gaps.iter().rev().filter(|gap| start.is_none_or(|start| gap.to >= start));
    let mut gaps = gaps.map(|gap| {
        let from = seconds(gap.from);
        let to = seconds(gap.to);
        (gap.from, format!("-- gap from {from} to {to}: {} --", escape(&gap.reason)))
    });
    let mut gap = gaps.next();
    for (change, row) in history.changes.iter().rev().zip(rows) {
        while let Some((_, line)) = gap.take_if(|(from, _)| *from < change.time) {
            lines.push(line);
            gap = gaps.next();
        }
        lines.push(row);
        lines.extend(change.diff.render().iter().map(|line| format!("    {line}")));
        if !change.effects.is_empty() {
            let effects: Vec<String> = change.effects.iter().map(ToString::to_string).collect();
            let is_partial = history.dependents_since.is_some_and(|since| change.time <= since);
            let more = if is_partial { ", and possibly more" } else { "" };
            lines.push(format!("    then controllers {}{more}", escape(&effects.join(", "))));
        }
    }
    lines.extend(gap.into_iter().chain(gaps).map(|(_, line)| line));
    lines.join("\n") + "\n"
}

/// What the table does not show.
fn notes(history: &History, since: Option<Timestamp>) -> Vec<String> {
    let mut notes = Vec::new();
    if history.changes.is_empty() {
        notes.push("No changes found.".to_owned());
    }
    let start = history.retained_since.filter(|start| since.is_none_or(|since| since < *start));
    if history.next.is_some() {
        notes.push("There may be earlier changes. Use --limit or --until to see them.".into());
    } else if let Some(start) = start {
        let member = &history.member;
        let start = seconds(start);
        notes.push(match history.start_reason.as_str() {
            "" => format!("The history of member {member} starts at {start}."),
            why => format!("The history of member {member} starts at {start}; before that, {why}."),
        });
    }
    if let Some(time) = history.dependents_since {
        notes.push(format!(
            "The objects that it owns or uses have too many writes: some before {} are not included. Use --until to see them.",
            seconds(time)
        ));
    }
    if history.hidden > 0 {
        notes.push(format!(
            "Hidden writes: {}. Reading them takes the verbs get and {VERB} on their resources, or a cluster administrator if they are from an earlier namespace of the same name.",
            history.hidden
        ));
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_wire::diff::Diff;
    use rkube_wire::history::{Author, Effect, Gap, ObjectRef};
    use serde_json::json;

    #[test]
    fn table_shows_details_and_gaps_in_order_and_escapes_names() {
        let time = |second| Timestamp::from_second(second).unwrap();
        let change = |revision: u64, user: &str| Change {
            revision,
            time: time(revision as i64),
            author: Author { user: user.into(), ..Author::default() },
            object: ObjectRef { kind: "Job".into(), name: "a".into(), ..ObjectRef::default() },
            ..Change::default()
        };
        let pods = Effect { resource: "pods".into(), created: 3, deleted: 3, ..Effect::default() };
        let gap = |from, to| Gap { from: time(from), to: time(to), reason: "overload".into() };
        let diff = Diff::between(&json!({"a": 1}), &json!({"a": 2}));
        let history = History {
            changes: vec![
                Change { diff, effects: vec![pods], ..change(30, "e\tve") },
                change(10, ""),
            ],
            gaps: vec![gap(40, 50), gap(10, 20)],
            ..History::default()
        };
        assert_eq!(
            render(&history, false, time(60)),
            r"REVISION   TIME                   AGE   USER        CHANGE
10         1970-01-01T00:00:10Z   50s   <unknown>   changed job/a
-- gap from 1970-01-01T00:00:10Z to 1970-01-01T00:00:20Z: overload --
30         1970-01-01T00:00:30Z   30s   e\tve       changed job/a
    a: 1 -> 2
    then controllers replaced 3 pods
-- gap from 1970-01-01T00:00:40Z to 1970-01-01T00:00:50Z: overload --
"
        );
    }
}
