//! Differential test of the API server. `make test-upstream` sends the same seeded sequences of writes
//! to rkube and to kube-apiserver and compares the responses; CONTRIBUTING.md describes its options.
//!
//! A difference is either listed with its reason in `differences.txt`, or fixed and recorded in
//! `cases.jsonl`, which `make test` replays without kube-apiserver.

mod catalog;
mod compare;
mod generate;
mod known;
mod sequence;
mod servers;

use catalog::{Catalog, create_namespace, prepare};
use compare::{Difference, compare, normalize};
use futures::{StreamExt, join, stream};
use generate::{Generator, edit, is_identity, pointers};
use known::Known;
use sequence::{Run, Sequence, unique_name};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use servers::Server;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const CONCURRENT_SEQUENCES: usize = 8;
/// The number of sequences between two lines of progress.
const PROGRESS_INTERVAL: usize = 5000;
/// Minimizing a case takes about a second, so a run that finds more reports the rest as generated.
const MAX_MINIMIZED_CASES: usize = 100;

/// A sequence whose last step shows a difference.
#[derive(Clone, Deserialize, Serialize)]
struct Case {
    #[serde(flatten)]
    difference: Difference,
    #[serde(flatten)]
    sequence: Sequence,
}

/// The result of one sequence.
#[derive(Default)]
struct Report {
    accepted: u64,
    rejected: u64,
    listed: u64,
    cases: Vec<Case>,
}

struct Servers {
    upstream: Server,
    rkube: Server,
    known: Known,
}

impl Servers {
    /// Runs a sequence on both servers up to the first difference that is not listed.
    async fn run(&self, sequence: &Sequence) -> Report {
        let name = unique_name(sequence);
        let mut report = Report::default();
        let mut upstream = Run::new(&self.upstream, sequence, &name);
        let mut rkube = Run::new(&self.rkube, sequence, &name);
        for (i, step) in sequence.steps.iter().enumerate() {
            if !upstream.can_send(step) {
                continue;
            }
            let (expected, actual) = join!(upstream.step(step), rkube.step(step));
            let accepted = expected.response.is_success();
            report.accepted += u64::from(accepted);
            report.rejected += u64::from(!accepted);
            let (listed, unlisted): (Vec<_>, Vec<_>) =
                compare(&expected, &actual).into_iter().partition(|difference| {
                    self.known.allows(&sequence.resource(step), &difference.summary)
                });
            report.listed += u64::from(!listed.is_empty());
            report.cases.extend(unlisted.into_iter().map(|difference| {
                let steps = sequence.steps[..=i].to_vec();
                Case { difference, sequence: Sequence { steps, ..sequence.clone() } }
            }));
            // After other listed differences, the two objects are equivalent.
            let diverged = accepted != actual.response.is_success()
                || listed.iter().any(|difference| difference.pointer.starts_with("/managers"));
            if diverged || !report.cases.is_empty() {
                break;
            }
        }
        join!(upstream.finish(), rkube.finish());
        report
    }

    /// Replaces the case if the candidate shows the same difference.
    async fn try_candidate(&self, case: &mut Case, candidate: Sequence) -> bool {
        let cases = self.run(&candidate).await.cases;
        let same = cases.into_iter().find(|c| c.difference.summary == case.difference.summary);
        same.map(|smaller| *case = smaller).is_some()
    }

    /// Removes the steps and fields that the difference does not depend on.
    async fn minimize(&self, mut case: Case) -> Case {
        for i in (0..case.sequence.steps.len() - 1).rev() {
            let mut candidate = case.sequence.clone();
            if i + 1 < candidate.steps.len() {
                candidate.steps.remove(i);
                self.try_candidate(&mut case, candidate).await;
            }
        }
        // Try removing a field from all steps at once first, because many fields are immutable.
        for only in [None].into_iter().chain((0..case.sequence.steps.len()).map(Some)) {
            let mut position = 0;
            while let Some(step) = case.sequence.steps.get(only.unwrap_or(0))
                && let Some(path) = pointers(&step.body).into_iter().nth(position)
            {
                let mut candidate = case.sequence.clone();
                for (i, step) in candidate.steps.iter_mut().enumerate() {
                    if only.is_none_or(|only| only == i) {
                        edit(&mut step.body, json!({"op": "remove", "path": path}));
                    }
                }
                if is_identity(&path) || !self.try_candidate(&mut case, candidate).await {
                    position += 1;
                }
            }
        }
        case
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn number(name: &str, default: u64) -> u64 {
    variable(name).map_or(default, |text| text.parse().unwrap_or_else(|e| panic!("{name}: {e}")))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs kube-apiserver and etcd: run `make test-upstream`"]
async fn responses_equal_those_of_kube_apiserver() {
    let directory = PathBuf::from(variable("UPSTREAM_DIR").expect("UPSTREAM_DIR is not set"));
    let binaries = directory.join("bin");
    let (upstream, rkube) = join!(Server::upstream(&binaries, &directory), Server::rkube());
    join!(prepare(&upstream), prepare(&rkube));
    replay_recorded_cases(&upstream).await;
    let manifests = variable("MANIFESTS").map(PathBuf::from);
    let mut catalog = Catalog::load(&upstream, manifests.as_deref()).await;
    assert!(manifests.is_some() || catalog.unserved.is_empty(), "{:?}", catalog.unserved);
    for (kind, count) in &catalog.unserved {
        println!("skipped {count} of {kind}: kube-apiserver does not serve the kind");
    }
    if let Some(only) = variable("RESOURCES") {
        catalog.kinds.retain(|kind| only.split(',').any(|r| kind.path.ends_with(&format!("/{r}"))));
    }
    let samples: usize = catalog.kinds.iter().map(|kind| kind.samples.len()).sum();
    assert!(samples > 0, "there is no sample to start from");
    for kind in &catalog.kinds {
        join!(create_namespace(&upstream, &kind.path), create_namespace(&rkube, &kind.path));
    }

    let catalog = Arc::new(catalog);
    let known = Known::load();
    let servers = Arc::new(Servers { upstream, rkube, known });
    let first = number("SEED", 0);
    let count = number("SEQUENCES", 2000).max(samples as u64);
    let runs = stream::iter(first..first + count).map(|seed| {
        let servers = Arc::clone(&servers);
        let catalog = Arc::clone(&catalog);
        tokio::spawn(async move {
            servers.run(&Generator::sequence(&catalog, &servers.known, seed)).await
        })
    });
    let mut runs = runs.buffer_unordered(CONCURRENT_SEQUENCES).enumerate();
    let mut total = Report::default();
    let mut found = BTreeMap::<String, (u64, Case)>::new();
    while let Some((done, report)) = runs.next().await {
        if done > 0 && done % PROGRESS_INTERVAL == 0 {
            println!("{done} of {count} sequences done");
        }
        let report = report.unwrap();
        total.accepted += report.accepted;
        total.rejected += report.rejected;
        total.listed += report.listed;
        for case in report.cases {
            let resource = case.sequence.resource(case.sequence.steps.last().unwrap());
            let summary = format!("{resource}: {}", case.difference.summary);
            if !found.contains_key(&summary) {
                println!("new difference: {summary}");
            }
            found.entry(summary).or_insert((0, case)).0 += 1;
        }
    }
    let Report { accepted, rejected, listed, .. } = total;
    println!(
        "{count} sequences from {samples} samples: upstream accepted {accepted} requests and \
         rejected {rejected}; {listed} responses had a listed difference"
    );

    let mut lines = String::new();
    let limit = number("MINIMIZE", MAX_MINIMIZED_CASES as u64);
    for (i, (summary, (times, case))) in found.iter().enumerate() {
        let case =
            if i < limit as usize { servers.minimize(case.clone()).await } else { case.clone() };
        let Difference { expected, actual, .. } = &case.difference;
        println!("{times} x {summary}\n    expected {expected}, got {actual}");
        lines += &format!("{}\n", json!(case));
    }
    let file = directory.join("cases.jsonl");
    std::fs::write(&file, lines).unwrap();
    assert!(found.is_empty(), "{} differences; {file:?} has a case for each", found.len());
}

#[tokio::test]
async fn recorded_cases_give_the_results_of_kube_apiserver() {
    let rkube = Server::rkube().await;
    prepare(&rkube).await;
    replay_recorded_cases(&rkube).await;
}

async fn replay_recorded_cases(server: &Server) {
    let mut failures = Vec::new();
    for (i, line) in std::fs::read_to_string("cases.jsonl").unwrap().lines().enumerate() {
        let Case { difference, sequence } = serde_json::from_str(line).unwrap();
        create_namespace(server, &sequence.path).await;
        let name = unique_name(&sequence);
        let mut run = Run::new(server, &sequence, &name);
        let mut last = None;
        for step in &sequence.steps {
            if run.can_send(step) {
                last = Some(run.step(step).await);
            }
        }
        run.finish().await;
        let last = last.unwrap();
        let Difference { pointer, expected, .. } = difference;
        let actual = normalize(&last).pointer(&pointer).cloned().unwrap_or(Value::Null);
        let equal = actual == expected || expected.is_null() && actual == json!([]);
        if !equal || pointer != "/code" && !last.response.is_success() {
            let line = i + 1;
            let error = &last.response.body["message"];
            failures.push(format!("line {line}: {pointer} is {actual}, not {expected} ({error})"));
        }
    }
    assert!(failures.is_empty(), "cases.jsonl:\n{}", failures.join("\n"));
}
