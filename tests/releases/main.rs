//! Tests that data stored by earlier releases opens intact. Each `<commit>.tar.gz` was written by that commit's
//! binaries through `write.sh`, and holds the data directory of a `rkube up` and a saved snapshot. A
//! `<commit>-volumes.tar.gz` from `write-volumes.sh` also has volumes and their backups.

mod volumes;

use cluster::{Cluster, demo_images};
use libtest_mimic::{Arguments, Trial};
use rkube_testing::{cluster, run};
use run::run;
use std::path::PathBuf;
use std::process::ExitCode;

/// A test's name and function. The function receives the data that a release stored.
type Test = (&'static str, fn(&Stored));

const RELEASES: &[(&str, &[Test])] = &[
    ("ec86cc0", &[RESUMES, IS_RESTORED]),
    // The last release that did not bind claims.
    ("8891ca8", &[RESUMES, IS_RESTORED, ("its_claims_are_bound", binds_claims)]),
    // The last release without `revision-times.json`.
    ("a5b6d45", &[RESUMES, IS_RESTORED, ("its_changes_are_in_the_history", has_history)]),
    // The last release with `history/4`.
    ("85ef82b7", &[RESUMES, IS_RESTORED, ("its_history_is_kept", keeps_history)]),
    // The last release in which all clusters had the same host name in restic's snapshots.
    ("4c84ab52", &[RESUMES, IS_RESTORED]),
    ("4c84ab52-volumes", volumes::TESTS),
    // The last release of 0.3.0.
    ("4a4d09ce", &[RESUMES, IS_RESTORED]),
    ("4a4d09ce-volumes", &[volumes::ARE_USED]),
];
const RESUMES: Test = ("its_cluster_resumes", resumes);
const IS_RESTORED: Test = ("its_snapshot_is_restored", is_restored);

fn main() -> ExitCode {
    let mut arguments = Arguments::from_args();
    if !arguments.list && !run::is_inside() {
        return run::reexec_in_namespaces();
    }
    // The tests share one network namespace, so they run sequentially.
    arguments.test_threads = Some(1);
    libtest_mimic::run(&arguments, trials()).exit_code()
}

fn trials() -> Vec<Trial> {
    let trial = |release: &'static str, (name, test): Test| {
        Trial::test(format!("{release}::{name}"), move || {
            test(&Stored::of(release));
            Ok(())
        })
    };
    RELEASES
        .iter()
        .flat_map(|(release, tests)| tests.iter().map(move |test| trial(release, *test)))
        .collect()
}

/// A release's archive, unpacked into a temporary directory.
struct Stored(tempfile::TempDir);

impl Stored {
    fn of(release: &str) -> Self {
        run("ip", &["link", "set", "lo", "up"]).ok();
        let dir = tempfile::tempdir().expect("a directory");
        let archive = format!("{}/tests/releases/{release}.tar.gz", env!("CARGO_MANIFEST_DIR"));
        run("tar", &["-xzf", &archive, "-C", &dir.path().display().to_string()]).ok();
        Stored(dir)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }
}

/// A stopped cluster with the release's data directory.
fn cluster_of(stored: &Stored) -> Cluster {
    with_data_of(stored, Cluster::stopped(1, &demo_images()))
}

fn with_data_of(stored: &Stored, cluster: Cluster) -> Cluster {
    std::fs::rename(stored.path("data"), cluster.data_dir()).expect("one file system");
    cluster
}

fn resumes(stored: &Stored) {
    let cluster = cluster_of(stored);
    let node = cluster.data_dir().join("nodes/node-1/agent/pki/node.crt");
    let certificate = std::fs::read(&node).expect("the node's certificate");
    cluster.up();
    assert_eq!(std::fs::read(&node).unwrap(), certificate, "the node need not join again");
    assert_kept(&cluster);
    // Written after the snapshot that the control plane starts from.
    assert_eq!(cluster.get(&["configmap", "kept"], "{.data.second}"), "two");
    assert_eq!(cluster.get(&["configmap", "after"], "{.data.written}"), "later");
    cluster.stop_and_check_cleanup();
}

fn binds_claims(stored: &Stored) {
    let cluster = cluster_of(stored);
    cluster.up();
    cluster.rkubectl(&["rollout", "status", "statefulset/waiting", "--timeout=60s"]).ok();
    let claim = ["pvc", "data-waiting-0"];
    assert_eq!(cluster.get(&claim, "{.status.phase} {.spec.storageClassName}"), "Bound local");
    cluster.stop_and_check_cleanup();
}

fn has_history(stored: &Stored) {
    let cluster = cluster_of(stored);
    cluster.up();
    cluster.rkubectl(&["label", "configmap", "kept", "release=next"]).ok();
    let history = cluster.rkubectl(&["history", "configmap/kept"]).ok();
    for text in ["<unknown>", "data.second: added two", "kubernetes-admin"] {
        assert!(history.contains(text), "{text} is missing:\n{history}");
    }
    assert!(!cluster.data_dir().join("server/history/3").exists(), "it has the values of Secrets");
    cluster.stop_and_check_cleanup();
}

fn keeps_history(stored: &Stored) {
    let mut cluster = cluster_of(stored);
    cluster.environment.push(("RKUBE_HISTORY_MAX_AGE", "36500d"));
    cluster.up();
    let history = cluster.rkubectl(&["history", "configmap/kept"]).ok();
    assert!(history.contains("data.second: added two"), "{history}");
    let journal = cluster.data_dir().join("server/history");
    assert!(journal.join("5").exists() && !journal.join("4").exists());
    cluster.stop_and_check_cleanup();
}

/// A stopped cluster that is restored from the release's snapshot.
fn restored_from(stored: &Stored) -> Cluster {
    let cluster = Cluster::stopped(1, &demo_images());
    let file = stored.path("state.snapshot").display().to_string();
    let data_dir = cluster.data_dir().display().to_string();
    rkube(&["snapshot", "restore", &file, "--data-dir", &data_dir]);
    cluster
}

fn is_restored(stored: &Stored) {
    let cluster = restored_from(stored);
    cluster.up();
    assert_kept(&cluster);
    assert_eq!(cluster.get(&["configmap", "kept"], "{.data.second}"), "");
    cluster.stop_and_check_cleanup();
}

fn rkube(args: &[&str]) -> String {
    run(env!("CARGO_BIN_EXE_rkube"), args).ok()
}

/// Asserts that all objects of `objects.yaml` exist and work.
fn assert_kept(cluster: &Cluster) {
    let kept = [
        (
            ["configmap", "kept"],
            "{.data.first}|{.data.text}|{.binaryData.bytes}",
            "one|Grün\n|AAH/",
        ),
        (["secret", "kept"], "{.data.password}", "czNjcmV0"),
        (["boat", "ada"], "{.spec.length}", "7"),
        (["configmap", "deleted"], "{.metadata.name}", ""),
        (["service", "kept"], "{.spec.ports[0].targetPort}", "8080"),
    ];
    for (object, path, value) in kept {
        assert_eq!(cluster.get(&object, path), value, "{object:?}");
    }
    let rollout = ["rollout", "status", "deploy/kept", "--timeout=60s"];
    cluster.rkubectl(&rollout).ok();
    let revision = cluster.get(&["configmap", "kept"], "{.metadata.resourceVersion}");
    cluster.rkubectl(&["label", "configmap", "kept", "release=next"]).ok();
    let next = cluster.get(&["configmap", "kept"], "{.metadata.resourceVersion}");
    assert!(number(&next) > number(&revision), "{next} comes after {revision}");
}

fn number(text: &str) -> u64 {
    text.parse().expect("a revision")
}
