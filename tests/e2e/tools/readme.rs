//! Runs the examples of the README, of the quick start and of the beginning of the tutorial verbatim in a shell.

use crate::Test;
use crate::cluster::{Cluster, at_a_terminal};
use crate::run::eventually;
use std::io::Write;
use std::path::Path;
use std::process::{Child, Stdio};

pub const TESTS: &[Test] = &[("the_examples_work_as_written", examples)];

/// The expected outcome of an example.
#[derive(Clone, Copy, PartialEq)]
enum Outcome {
    /// It succeeds at the first attempt.
    Succeeds,
    /// It succeeds once the cluster has caught up with the examples before it.
    Eventually,
    /// It exits with 1, like `diff`.
    Differs,
    /// It runs until the user presses Ctrl-C.
    Interrupted,
}

/// The start of an example's command, its outcome, and a substring of its output.
type Example = (&'static str, Outcome, &'static str);

const OF_README: &[Example] = &[
    ("rkubectl apply", Outcome::Succeeds, "deployment.apps/web created"),
    ("rkubectl scale", Outcome::Succeeds, "scaled"),
    ("rkubectl get pods --watch", Outcome::Interrupted, "Running"),
    ("curl", Outcome::Succeeds, "web version 1"),
    ("rkubectl rollout status", Outcome::Succeeds, "successfully rolled out"),
    ("rkubectl set image", Outcome::Succeeds, "image updated"),
    ("sleep 5; rkubectl why", Outcome::Eventually, "Fix: use registry.rkube.local/web:1"),
    ("rkubectl undo", Outcome::Succeeds, "restored"),
    ("rkube node kill", Outcome::Succeeds, ""),
    ("curl", Outcome::Succeeds, "20"),
    ("rkubectl wait", Outcome::Succeeds, "condition met"),
    ("rkubectl why -A", Outcome::Succeeds, "node/node-2: its agent has stopped reporting"),
    ("rkube node start", Outcome::Succeeds, ""),
    ("cp -r manifests/guestbook target && cd target/guestbook", Outcome::Succeeds, ""),
    ("rkubectl compose up --wait", Outcome::Succeeds, "localhost:8080"),
    ("curl http://localhost:8080/", Outcome::Eventually, "Hello, visitor 1"),
    ("sed -i", Outcome::Succeeds, ""),
    ("rkubectl compose up --wait --build", Outcome::Succeeds, "Recreated"),
    ("curl http://localhost:8080/", Outcome::Eventually, "Welcome, visitor 2"),
    ("rkubectl docker run", Outcome::Succeeds, "hello"),
];

const OF_TUTORIAL: &[Example] = &[
    ("echo", Outcome::Succeeds, ""),
    ("rkubectl compose up --wait", Outcome::Succeeds, "https://guestbook.localhost"),
    ("rkubectl -n guestbook get secret", Outcome::Succeeds, ""),
    ("curl", Outcome::Eventually, "Welcome, visitor 3"),
];

/// The test omits the tutorial's backup, which restarts the cluster, so its visitors have other numbers.
const OF_ROLLBACK: &[Example] = &[
    ("sed -i", Outcome::Succeeds, ""),
    ("rkubectl compose up --wait --build", Outcome::Succeeds, "Recreated"),
    ("curl", Outcome::Succeeds, "Wlecome, visitor 4"),
    ("rkubectl compose rollback", Outcome::Succeeds, "returns to release"),
    ("curl", Outcome::Succeeds, "Welcome, visitor 5"),
    ("sed -i", Outcome::Succeeds, ""),
    ("rkubectl compose up --wait --build", Outcome::Succeeds, "https://guestbook.localhost"),
];

const OF_QUICK_START: &[Example] = &[
    ("rkubectl get pods", Outcome::Interrupted, "Running"),
    ("rkubectl describe", Outcome::Eventually, "6 available"),
    ("rkubectl exec deploy/web", Outcome::Eventually, "Hello from rkube"),
    ("rkubectl logs", Outcome::Interrupted, "response:200"),
    ("rkubectl exec -it", Outcome::Succeeds, "answer 42"),
    ("rkubectl console", Outcome::Interrupted, "#code="),
    ("rkubectl set image", Outcome::Succeeds, "image updated"),
    ("rkubectl rollout status", Outcome::Succeeds, "successfully rolled out"),
    ("rkubectl history", Outcome::Succeeds, "-> registry.rkube.local/web:2"),
    ("rkubectl rollout undo", Outcome::Succeeds, "rolled back"),
    ("rkubectl plan", Outcome::Differs, "spec.replicas: 6 -> 3"),
    ("rkubectl delete -f", Outcome::Succeeds, "\"web\" deleted"),
    ("rkubectl apply -f manifests/shop.yaml", Outcome::Succeeds, "statefulset.apps/db created"),
    ("rkubectl wait", Outcome::Succeeds, "condition met"),
    ("rkubectl rollout status deploy/shop", Outcome::Succeeds, "successfully rolled out"),
    ("rkubectl get pvc,pods", Outcome::Succeeds, "Bound"),
    ("rkubectl exec deploy/shop", Outcome::Eventually, "1000 orders"),
    ("rkubectl delete pod", Outcome::Succeeds, "\"db-0\" deleted"),
];

/// The lines of a section's `sh` blocks, and those with a prompt in its `console` blocks.
fn commands<'a>(page: &'a str, heading: &str) -> Vec<&'a str> {
    let section = page.split("\n## ").find(|section| section.starts_with(heading)).expect(heading);
    let mut commands = Vec::new();
    for block in section.split("```") {
        if let Some(script) = block.strip_prefix("sh\n") {
            commands.extend(script.lines());
        } else if let Some(session) = block.strip_prefix("console\n") {
            commands.extend(session.lines().filter_map(|line| line.trim().strip_prefix("$ ")));
        }
    }
    commands
}

fn examples(cluster: &Cluster) {
    let checkout = tempfile::tempdir().expect("a directory");
    let root = checkout.path();
    let manifests = Path::new(env!("CARGO_MANIFEST_DIR")).join("manifests");
    std::os::unix::fs::symlink(manifests, root.join("manifests")).expect("a link");
    std::fs::create_dir(root.join("target")).expect("a directory");

    // The first line sets PATH and KUBECONFIG, which `Shell::start` does for the test's cluster.
    let readme = include_str!("../../../README.md");
    let readme = [commands(readme, "Try it"), commands(readme, "Try more")].concat();
    check_all(cluster, root, &readme[1..], OF_README);

    let guestbook = root.join("target/guestbook");
    let tutorial = include_str!("../../../docs/tutorial.md");
    check_all(cluster, &guestbook, &commands(tutorial, "Add HTTPS"), OF_TUTORIAL);
    check_all(cluster, &guestbook, &commands(tutorial, "Roll back"), OF_ROLLBACK);
    check(cluster, &guestbook, "rkubectl compose down -v", Outcome::Succeeds, "Removed");

    let quick_start = commands(include_str!("../../../docs/quick-start.md"), "Look around");
    check_all(cluster, root, &quick_start, OF_QUICK_START);
    // The page promises that the database comes back with its data.
    let count = "rkubectl exec db-0 -- psql --host=localhost -qtAc 'select count(*) from orders'";
    check(cluster, root, count, Outcome::Eventually, "1000");
    let clean = "rkubectl delete -f manifests/shop.yaml && rkubectl delete pvc --all";
    check(cluster, root, clean, Outcome::Succeeds, "deleted");
}

fn check_all(cluster: &Cluster, dir: &Path, lines: &[&str], expected: &[Example]) {
    assert_eq!(lines.len(), expected.len(), "{lines:#?}");
    let mut dir = dir.to_owned();
    for (line, (start, end, output)) in lines.iter().zip(expected) {
        assert!(line.starts_with(start), "the page has {line:?} instead of {start:?}");
        check(cluster, &dir, line, *end, output);
        if let Some((_, subdirectory)) = line.split_once(" && cd ") {
            dir.push(subdirectory);
        }
    }
}

fn check(cluster: &Cluster, dir: &Path, line: &str, end: Outcome, expected: &str) {
    let mut shell = Shell::start(cluster, dir, line);
    eventually(&format!("{line} prints {expected:?}"), 120, || {
        let status = shell.child.try_wait().expect("a child");
        let output = std::fs::read_to_string(shell.output.path()).expect("its output");
        let matches = output.contains(expected);
        let Some(status) = status else {
            return (end == Outcome::Interrupted && matches).then_some(());
        };
        let code = i32::from(end == Outcome::Differs);
        if end != Outcome::Interrupted && status.code() == Some(code) && matches {
            return Some(());
        }
        assert!(end == Outcome::Eventually, "{line} ended with {status}:\n{output}");
        shell = Shell::start(cluster, dir, line);
        None
    });
}

/// One command line on a new terminal. Dropping it kills the command.
struct Shell {
    child: Child,
    output: tempfile::NamedTempFile,
}

impl Shell {
    fn start(cluster: &Cluster, dir: &Path, line: &str) -> Self {
        let programs = Path::new(env!("CARGO_BIN_EXE_rkube")).parent().expect("a directory");
        let output = tempfile::NamedTempFile::new().expect("a file");
        let child = at_a_terminal(line)
            .current_dir(dir)
            .env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").unwrap()))
            .env("KUBECONFIG", cluster.kubeconfig())
            .env("RKUBE_DATA_DIR", cluster.data_dir())
            .env("no_proxy", "*")
            .stdin(Stdio::piped())
            .stdout(output.reopen().expect("a file"))
            .spawn()
            .expect("script");
        if line.contains(" -it ") {
            let mut keyboard = child.stdin.as_ref().expect("a pipe");
            keyboard.write_all(b"echo answer $((6 * 7)); exit\n").expect("a pipe");
        }
        Shell { child, output }
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // Closing the terminal sends SIGHUP to the command's processes.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
