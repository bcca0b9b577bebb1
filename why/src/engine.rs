//! Evaluates rules until they have all that they read, and assembles the report.

use crate::cache::{Cache, Format, Request};
use crate::cluster::{Cluster, Options};
use crate::collection::Item;
use crate::finding::{Diagnosis, Finding, Severity};
use crate::object::ObjectRef;
use crate::report::{Hidden, Report, State, Subject};
use crate::source::{ReadError, Source};
use crate::{changes, rules};
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{namespace, text};
use serde_json::Value;
use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};

/// The longest chain of reads that depend on each other.
const MAX_ROUNDS: usize = 24;
/// For more objects, listing their namespace is cheaper than fetching what each one needs.
const MAX_SEPARATE_OBJECTS: usize = 30;
/// The history is searched for this many of the worst findings.
const MAX_FINDINGS_WITH_HISTORY: usize = 30;
/// The kinds without which a report is inconclusive.
const ESSENTIAL: [Kind; 7] = [
    kinds::POD,
    kinds::REPLICA_SET,
    kinds::DEPLOYMENT,
    kinds::STATEFUL_SET,
    kinds::DAEMON_SET,
    kinds::JOB,
    kinds::SERVICE,
];

/// Explains objects, each of which has `apiVersion` and `kind`.
pub async fn explain(source: &impl Source, objects: &[Value], options: &Options) -> Report {
    let mut run = Run { source, options, cache: Cache::default() };
    if objects.len() > MAX_SEPARATE_OBJECTS {
        let first = namespace(&objects[0]);
        let scope = if objects.iter().all(|o| namespace(o) == first) { first } else { "" };
        run.preload(scope).await;
    }
    objects.iter().for_each(|object| run.cache.insert(object));
    let examine = |cluster: &Cluster, i: usize| vec![Examined::new(cluster, &objects[i])];
    let outcomes = run.evaluate(objects.len(), examine).await;
    run.report(outcomes, None).await
}

/// Finds everything that is wrong in a namespace, or in the cluster if `namespace` is empty. `custom` has the name and
/// the collection path of each custom resource to examine.
pub async fn survey(
    source: &impl Source,
    namespace: &str,
    custom: &[(String, String)],
    options: &Options,
) -> Report {
    let mut run = Run { source, options, cache: Cache::default() };
    run.preload(namespace).await;
    let builtin = rules::SURVEYED.iter().filter_map(|kind| {
        if kind.namespaced || namespace.is_empty() {
            Some(Group::Builtin(*kind))
        } else {
            (*kind == kinds::NAMESPACE).then_some(Group::Namespace)
        }
    });
    let custom = custom.iter().map(|(resource, path)| {
        Group::Custom(Request::other(path, Format::List, &format!("list {resource}")))
    });
    let groups = Vec::from_iter(builtin.chain(custom));

    // Each object is evaluated alone, so that the cache can release what the previous one has decoded.
    let count = |cluster: &Cluster, i: usize| groups[i].count(cluster, namespace);
    let mut outcomes = Vec::new();
    let mut places = Vec::new();
    for (group, (count, hidden)) in run.evaluate(groups.len(), count).await.into_iter().enumerate()
    {
        outcomes.push((Vec::new(), hidden));
        places.extend((0..count).map(|position| (group, position)));
    }
    let examine = |cluster: &Cluster, i: usize| {
        let (group, position) = places[i];
        let root = groups[group].root(cluster, namespace, position);
        Vec::from_iter(root.map(|object| Examined::new(cluster, object)))
    };
    for (&(group, _), (examined, hidden)) in
        places.iter().zip(run.evaluate(places.len(), examine).await)
    {
        outcomes[group].0.extend(examined);
        outcomes[group].1.extend(hidden);
    }
    run.report(outcomes, Some(namespace.into())).await
}

/// The objects of one kind in a survey.
enum Group {
    Builtin(Kind),
    Custom(Request),
    /// The surveyed namespace itself.
    Namespace,
}

impl Group {
    fn items<'a>(&self, cluster: &Cluster<'a>, namespace: &str) -> Option<&'a [Item]> {
        match self {
            Group::Builtin(kind) => cluster.items(*kind, namespace, Format::List),
            Group::Custom(request) => Some(cluster.collection(request.clone())?.within("")),
            Group::Namespace => None,
        }
    }

    fn count(&self, cluster: &Cluster, namespace: &str) -> usize {
        match self {
            Group::Namespace => 1,
            _ => self.items(cluster, namespace).map_or(0, <[Item]>::len),
        }
    }

    /// The object at a position, unless the rule of a workload covers it.
    fn root<'a>(
        &self,
        cluster: &Cluster<'a>,
        namespace: &str,
        position: usize,
    ) -> Option<&'a Value> {
        if let Group::Namespace = self {
            return cluster.quietly(|| cluster.get(kinds::NAMESPACE, "", namespace)).found();
        }
        let item = self.items(cluster, namespace)?.get(position)?;
        let is_dependent =
            matches!(self, Group::Builtin(kinds::POD | kinds::REPLICA_SET | kinds::JOB));
        (!(is_dependent && has_examined_owner(cluster, item))).then(|| item.value())
    }
}

fn has_examined_owner(cluster: &Cluster, item: &Item) -> bool {
    let owner = &item.controller;
    let kind = Kind::find(text(&owner["apiVersion"]), text(&owner["kind"]));
    let found =
        kind.and_then(|kind| cluster.get(kind, &item.namespace, text(&owner["name"])).found());
    found.is_some_and(|found| rules::is_workload(found) && found["metadata"]["uid"] == owner["uid"])
}

struct Examined(ObjectRef, Diagnosis);

impl Examined {
    fn new(cluster: &Cluster, object: &Value) -> Self {
        let cluster_for_object = cluster.fork();
        let diagnosis = rules::diagnose(&cluster_for_object, object);
        cluster.join(cluster_for_object);
        Examined(object.into(), diagnosis)
    }
}

/// The result of an evaluation, and what was hidden from it.
type Outcome<T> = (T, Vec<Hidden>);

struct Run<'a, S> {
    source: &'a S,
    options: &'a Options,
    cache: Cache,
}

impl<S: Source> Run<'_, S> {
    async fn preload(&mut self, namespace: &str) {
        let all = rules::SURVEYED.iter().chain(rules::PRELOADED).copied();
        let kinds = Vec::from_iter(all.filter(|kind| kind.namespaced || namespace.is_empty()));
        self.cache.preload(self.source, &kinds, namespace).await;
    }

    /// Evaluates `rule` for each index below `count`, and again after fetching what it missed.
    async fn evaluate<T>(
        &mut self,
        count: usize,
        rule: impl Fn(&Cluster, usize) -> T,
    ) -> Vec<Outcome<T>> {
        let mut outcomes = Vec::from_iter((0..count).map(|_| None));
        for round in 1..=MAX_ROUNDS {
            let mut requests = Vec::new();
            for (i, outcome) in outcomes.iter_mut().enumerate().filter(|(_, o)| o.is_none()) {
                self.cache.trim();
                let cluster = Cluster::new(&self.cache, self.options);
                let result = rule(&cluster, i);
                let missing = cluster.missing.take();
                let mut failed = cluster.hidden.take();
                if missing.is_empty() || round == MAX_ROUNDS {
                    let error = || ReadError::Failed("too many dependent requests".into());
                    failed.extend(missing.into_iter().map(|request| (request, error())));
                    *outcome = Some((result, failed.into_iter().map(hidden).collect()));
                } else {
                    requests.extend(missing);
                }
            }
            if requests.is_empty() {
                break;
            }
            self.cache.fetch(self.source, requests).await;
        }
        outcomes.into_iter().flatten().collect()
    }

    async fn report(
        mut self,
        outcomes: Vec<Outcome<Vec<Examined>>>,
        scope: Option<String>,
    ) -> Report {
        let mut report = Report { time: self.options.now, scope, ..Report::default() };
        let mut findings = Vec::new();
        let mut all_hidden = BTreeSet::new();
        for (examined, hidden) in outcomes {
            let is_conclusive = !hidden.iter().any(|hidden| hidden.essential);
            for Examined(object, diagnosis) in examined {
                let state = state(&diagnosis, is_conclusive);
                let Diagnosis { summary, details, findings: found, .. } = diagnosis;
                let is_named = report.scope.is_none();
                findings
                    .extend(found.into_iter().filter(|f| is_named || f.severity != Severity::Info));
                if is_named || state == State::InProgress {
                    report.objects.push(Subject { object, state, summary, details });
                }
                report.examined += 1;
            }
            all_hidden.extend(hidden);
        }
        if all_hidden.iter().any(|hidden| hidden.essential && hidden.error.is_some())
            && let Some((Some(finding), _)) =
                self.evaluate(1, |cluster, _| rules::lost_quorum(cluster)).await.pop()
        {
            // It is the cause of every failed read.
            return Report { findings: vec![finding], ..report };
        }
        let findings = merge(findings);
        let annotate = |cluster: &Cluster, i: usize| {
            let finding = rules::with_silence(cluster, findings[i].clone());
            changes::annotate(cluster, finding, i < MAX_FINDINGS_WITH_HISTORY)
        };
        for (finding, hidden) in self.evaluate(findings.len(), annotate).await {
            report.findings.push(finding);
            all_hidden.extend(hidden);
        }
        report.hidden = all_hidden.into_iter().collect();
        report
    }
}

fn state(diagnosis: &Diagnosis, is_conclusive: bool) -> State {
    if diagnosis.findings.iter().any(|finding| finding.severity != Severity::Info) {
        State::Faulty
    } else if !is_conclusive {
        State::Unknown
    } else if diagnosis.in_progress {
        State::InProgress
    } else {
        State::Healthy
    }
}

fn hidden((request, error): (Request, ReadError)) -> Hidden {
    let essential = request.kind.is_some_and(|kind| ESSENTIAL.contains(&kind));
    let error = if let ReadError::Failed(message) = error { Some(message) } else { None };
    Hidden { operation: request.what, error, essential }
}

/// Merges the findings of one fault, and sorts the worst first: by severity, then by the number of affected objects.
fn merge(findings: Vec<Finding>) -> Vec<Finding> {
    let mut merged = Vec::<Finding>::new();
    let mut positions = HashMap::new();
    for finding in findings {
        match positions.entry((finding.code.clone(), finding.object.clone(), finding.part.clone()))
        {
            Entry::Vacant(entry) => {
                entry.insert(merged.len());
                merged.push(finding);
            }
            Entry::Occupied(entry) => {
                let first = &mut merged[*entry.get()];
                first.severity = first.severity.min(finding.severity);
                first.since = first.since.into_iter().chain(finding.since).min();
                first.log = first.log.take().or(finding.log);
                first.affected.extend(finding.affected);
            }
        }
    }
    let superseded = merged.iter().filter_map(|f| Some((f.supersedes()?, f.object.clone())));
    let superseded = BTreeSet::from_iter(superseded);
    merged.retain(|f| !superseded.contains(&(f.code.as_str(), f.object.clone())));
    for Finding { affected, object, .. } in &mut merged {
        affected.retain(|other| other.object != *object);
        // Of an object's entries, one with a symptom is kept.
        affected.sort_by(|a, b| {
            (&a.object, a.symptom.is_empty()).cmp(&(&b.object, b.symptom.is_empty()))
        });
        affected.dedup_by(|a, b| a.object == b.object);
    }
    // A node or a namespace comes before the workloads that it may affect.
    merged.sort_by_cached_key(|f| {
        let reach = std::cmp::Reverse(f.affected.len());
        (f.severity, !f.object.namespace.is_empty(), reach, f.object.clone())
    });
    merged
}
