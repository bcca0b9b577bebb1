//! Formats the report of a plan as text.

use rkube_api::terminal::escape;
use rkube_why::object::counted;
use rkube_wire::plan::{
    Action, Blocked, Cause, Change, DeletedVolume, NotRestarted, NotSimulated, ObjectRef,
    Preemption, Report, Unblocked, Workload,
};

/// A list of sentences about one kind of consequence. They may contain control characters.
pub struct Section {
    pub title: &'static str,
    /// Whether the user is unlikely to want these consequences.
    pub is_harmful: bool,
    pub entries: Vec<String>,
}

/// The lines of a report. Objects in `namespace` are shown without it.
pub fn lines(report: &Report, namespace: &str) -> Vec<String> {
    let text = Text { namespace };
    let mut lines = Vec::from_iter(report.changes.iter().flat_map(|change| text.change(change)));
    lines.extend(section_lines(report, namespace));
    if !lines.is_empty() {
        lines.push(String::new());
    }
    lines.push(summary(report));
    lines
}

/// The lines of the [`sections`], each after an empty line.
pub fn section_lines(report: &Report, namespace: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for Section { title, entries, .. } in sections(report, namespace) {
        lines.extend([String::new(), format!("{title}:")]);
        lines.extend(entries.iter().map(|entry| format!("  {}", escape(entry))));
    }
    lines
}

/// The consequences of a report's changes, without empty sections.
pub fn sections(report: &Report, namespace: &str) -> Vec<Section> {
    let text = Text { namespace };
    let left_out = [
        (report.hidden, "because you may not read the objects"),
        (report.omitted, "because the report is too long"),
    ];
    let left_out = left_out.iter().filter(|(count, _)| *count > 0);
    let noun = |count| if count == 1 { "entry" } else { "entries" };
    let left_out = left_out.map(|(n, why)| format!("{n} {}, {why}", noun(*n))).collect();
    let has_outage = report.workloads.iter().any(|workload| {
        workload.before.available > 0
            && workload.after.desired > 0
            && workload.fewest_available == 0
    });
    let loses_data = report.volumes.iter().any(|volume| volume.data_deleted);
    let sections = [
        ("Also deleted", false, text.each(&report.deleted, Text::name)),
        ("Pods", has_outage, text.each(&report.workloads, Text::workload)),
        ("Would not run", true, text.each(&report.blocked, Text::blocked)),
        ("No longer pending", false, text.each(&report.unblocked, Text::unblocked)),
        ("Preemptions", true, text.each(&report.preemptions, Text::preemption)),
        ("Volumes", loses_data, text.each(&report.volumes, Text::volume)),
        ("Not restarted", false, text.each(&report.not_restarted, Text::not_restarted)),
        ("Not simulated", false, text.each(&report.not_simulated, Text::not_simulated)),
        ("Not shown", false, left_out),
    ];
    let sections = sections.into_iter().filter(|(_, _, entries)| !entries.is_empty());
    sections.map(|(title, is_harmful, entries)| Section { title, is_harmful, entries }).collect()
}

/// The name of an object, with its namespace unless that is `namespace`.
pub fn name(object: &ObjectRef, namespace: &str) -> String {
    if object.namespace.is_empty() || object.namespace == namespace {
        object.to_string()
    } else {
        format!("{object} in {}", object.namespace)
    }
}

pub fn verb(action: Action) -> &'static str {
    match action {
        Action::Create => "create",
        Action::Update => "change",
        Action::Replace => "replace",
        Action::Delete => "delete",
    }
}

/// Counts the changes in one sentence.
pub fn summary(report: &Report) -> String {
    let actions = [
        (Action::Create, "to create"),
        (Action::Update, "to change"),
        (Action::Replace, "to replace"),
        (Action::Delete, "to delete"),
    ];
    let count = |action| report.changes.iter().filter(|change| change.action == action).count();
    match nonzero(actions.map(|(action, what)| (count(action), what))) {
        counts if counts.is_empty() => "No changes.".into(),
        counts => format!("Plan: {counts}."),
    }
}

/// Joins the counts that are not zero: `2 created, 1 deleted`.
fn nonzero<N: Default + PartialEq + std::fmt::Display>(counts: [(N, &str); 4]) -> String {
    let counts = counts.iter().filter(|(count, _)| *count != N::default());
    Vec::from_iter(counts.map(|(count, what)| format!("{count} {what}"))).join(", ")
}

struct Text<'a> {
    namespace: &'a str,
}

impl Text<'_> {
    fn each<T>(&self, entries: &[T], format: fn(&Self, &T) -> String) -> Vec<String> {
        entries.iter().map(|entry| format(self, entry)).collect()
    }

    fn name(&self, object: &ObjectRef) -> String {
        name(object, self.namespace)
    }

    fn change(&self, change: &Change) -> Vec<String> {
        let verb = verb(change.action);
        let mut lines = vec![escape(&format!("{verb} {}", self.name(&change.object)))];
        lines.extend(change.diff.render().iter().map(|line| format!("  {line}")));
        if change.diff_hidden {
            lines.push("  (you may not read its fields)".into());
        }
        lines
    }

    fn workload(&self, workload: &Workload) -> String {
        let Workload { before, after, fewest_available: fewest, .. } = workload;
        let counts = nonzero([
            (workload.created, "created"),
            (workload.replaced, "replaced"),
            (workload.moved, "moved"),
            (workload.deleted, "deleted"),
        ]);
        let counts = if counts.is_empty() { "no pod changes" } else { &counts };
        let mut line = format!("{}: {counts}", self.name(&workload.object));
        if after.desired > 0 {
            line += &format!("; {} of {} available at the end", after.available, after.desired);
            if before.available > 0 {
                line += &match fewest {
                    0 => ", none at times".into(),
                    _ => format!(", never fewer than {fewest}"),
                };
            }
        }
        if workload.in_progress {
            line += " (after the rollout that is in progress)";
        }
        line
    }

    fn blocked(&self, blocked: &Blocked) -> String {
        let cause = match blocked.cause {
            Cause::Rejected => "cannot be created",
            Cause::Unschedulable => "cannot be scheduled",
            Cause::MissingReference => "cannot start",
            Cause::NodeNotReady => "cannot start or terminate",
        };
        let name = self.name(&blocked.workload);
        let pods = counted(blocked.pods, "pod");
        format!("{name}: {pods} {cause}: {}", blocked.message)
    }

    fn unblocked(&self, unblocked: &Unblocked) -> String {
        format!("{}: {}", self.name(&unblocked.workload), counted(unblocked.pods, "pod"))
    }

    fn preemption(&self, preemption: &Preemption) -> String {
        let preemptor = preemption.preemptor.as_ref().map(|preemptor| self.name(preemptor));
        let preemptor = preemptor.as_deref().unwrap_or("a pod of higher priority");
        format!(
            "{} is evicted from {} for {preemptor}",
            self.name(&preemption.victim),
            preemption.node
        )
    }

    fn volume(&self, volume: &DeletedVolume) -> String {
        let name = match (&volume.claim, &volume.volume) {
            (Some(claim), _) => self.name(claim),
            (None, name) => format!("persistentvolume/{}", name.as_deref().unwrap_or("")),
        };
        let capacity =
            volume.capacity.as_ref().map(|size| format!(" ({size})")).unwrap_or_default();
        let when = if volume.deferred { " once it is no longer in use" } else { "" };
        let data = match (volume.data_deleted, &volume.volume) {
            (true, _) => "its data is lost",
            (false, Some(_)) => "its data is kept",
            (false, None) => "it has no volume",
        };
        let backup = match volume.last_backup {
            Some(time) if volume.data_deleted => format!(", and its last backup is from {time:.0}"),
            _ => String::new(),
        };
        format!("{name}{capacity} is deleted{when}; {data}{backup}")
    }

    fn not_restarted(&self, entry: &NotRestarted) -> String {
        let name = self.name(&entry.workload);
        let source = &entry.source;
        if entry.keeps_old_values {
            format!("{name} keeps the old values of {source} in {}", counted(entry.pods, "pod"))
        } else {
            format!("{name} has to reread the files of {source} in {}", counted(entry.pods, "pod"))
        }
    }

    fn not_simulated(&self, entry: &NotSimulated) -> String {
        match &entry.object {
            Some(object) => format!("{}: {}", self.name(object), entry.message),
            None => entry.message.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn report_is_rendered_without_control_characters() {
        let web =
            json!({"namespace": "shop", "group": "apps", "kind": "Deployment", "name": "web"});
        let claim = json!({"namespace": "shop", "kind": "PersistentVolumeClaim", "name": "data"});
        let victim = json!({"namespace": "batch", "kind": "Pod", "name": "low"});
        let report = json!({
            "changes": [{"object": web, "action": "Update", "diffHidden": true},
                {"object": claim, "action": "Delete"}],
            "workloads": [{"object": web, "replaced": 3, "created": 1, "fewestAvailable": 2,
                "before": {"desired": 3, "available": 3}, "after": {"desired": 4, "available": 3}}],
            "blocked": [{"workload": web, "pods": 1, "cause": "Rejected", "message": "no\u{1b}[2J"}],
            "preemptions": [{"victim": victim, "workload": victim, "node": "node-1"}],
            "volumes": [{"claim": claim, "volume": "pv", "capacity": "1Gi", "dataDeleted": true, "deferred": false}],
            "hidden": 1,
        });
        let text = lines(&serde_json::from_value(report).unwrap(), "shop").join("\n");
        insta::assert_snapshot!(text, @r"
        change deployment.apps/web
          (you may not read its fields)
        delete persistentvolumeclaim/data

        Pods:
          deployment.apps/web: 1 created, 3 replaced; 3 of 4 available at the end, never fewer than 2

        Would not run:
          deployment.apps/web: 1 pod cannot be created: no\u{1b}[2J

        Preemptions:
          pod/low in batch is evicted from node-1 for a pod of higher priority

        Volumes:
          persistentvolumeclaim/data (1Gi) is deleted; its data is lost

        Not shown:
          1 entry, because you may not read the objects

        Plan: 1 to change, 1 to delete.
        ");
        assert_eq!(lines(&Report::default(), "shop"), ["No changes."]);
    }
}
