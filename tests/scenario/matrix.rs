//! Runs the commands in `commands.list` with the installed kubectls and with rkubectl. Each must succeed or fail as
//! marked, and rkubectl must print what the newest kubectl prints.

use crate::server::{Server, within};
use regex::Regex;
use rkube_testing::kubectls::kubectls;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// Whether a command must succeed, and whether rkubectl's output is compared with kubectl's.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Expectation {
    success: bool,
    same: bool,
}

enum Line {
    Shell(String),
    Command(String, Expectation),
}

struct CommandResult {
    success: bool,
    out: String,
    err: String,
}

fn lines() -> Vec<Line> {
    let text = include_str!("commands.list");
    let lines = text.lines().filter(|l| !l.is_empty() && !l.starts_with('#'));
    lines.map(line).collect()
}

fn line(text: &str) -> Line {
    if let Some(shell) = text.strip_prefix('!') {
        // The lines of a here-document are separated by semicolons.
        let shell =
            if shell.contains("<<END") { shell.replace(';', "\n") } else { shell.to_owned() };
        return Line::Shell(shell);
    }
    let (how, command) = text.split_once(' ').expect("a mark and a command");
    let (success, same) = match how {
        "ok" => (true, false),
        "same" => (true, true),
        "fails" => (false, false),
        "refused" => (false, true),
        other => panic!("{other:?} is not a valid mark for {command:?}"),
    };
    Line::Command(command.to_owned(), Expectation { success, same })
}

/// Runs all lines in a dedicated namespace and directory.
fn run(server: &Server, kubectl: &Path, name: &str) -> Vec<CommandResult> {
    let dir = tempfile::tempdir().expect("a directory");
    let namespace = format!("m-{name}");
    let shell = |command: &str| {
        let mut bash = Command::new("bash");
        bash.args(["-c", command])
            .current_dir(dir.path())
            .env("HOME", dir.path())
            .env("NAMESPACE", &namespace)
            .env("KUBECONFIG", dir.path().join("config"));
        within(COMMAND_TIMEOUT, &mut bash)
    };
    std::fs::copy(server.kubeconfig(), dir.path().join("config")).expect("a kubeconfig");
    let kubectl = kubectl.display();
    let made = shell(&format!(
        "{kubectl} create namespace {namespace} && {kubectl} config set-context --current --namespace={namespace} && until {kubectl} get sa default; do sleep 0.05; done"
    ));
    assert!(made.status.success(), "{made:?}");
    let mut all = Vec::new();
    for line in lines() {
        let command = match &line {
            Line::Shell(text) => text.clone(),
            Line::Command(text, _) => format!("{kubectl} {text}"),
        };
        let output = shell(&command);
        let text = |bytes: &[u8]| plain(&String::from_utf8_lossy(bytes), &namespace);
        all.push(CommandResult {
            success: output.status.success(),
            out: text(&output.stdout),
            err: warnings_in_order(&text(&output.stderr)),
        });
    }
    all
}

/// Moves the warnings to the front and sorts them, because kubectl warns about ConfigMap keys in Go's random map order.
fn warnings_in_order(text: &str) -> String {
    let (mut lines, others): (Vec<&str>, Vec<&str>) =
        text.split_inclusive('\n').partition(|line| line.starts_with("Warning: "));
    lines.sort_unstable();
    lines.extend(others);
    lines.concat()
}

/// What differs between runs, and between kubectl 1.33 and 1.34, which omits null timestamps. Each has its replacement.
static VOLATILE: LazyLock<Vec<(Regex, &str)>> = LazyLock::new(|| {
    let rules = [
        (r"(?m)^ *creationTimestamp: null\n", ""),
        (r"(?m)^( *metadata:) \{\}$", "$1"),
        // What `top` prints once a pod is two minutes old, as on a busy machine.
        (r"Metrics not available for pod \S+, age: \S+", "metrics not available yet"),
        (r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "UID"),
        (r"\d{4}-\d\d-\d\dT[\d:.]+Z", "TIME"),
        (r"\d+\.\d+\.\d+\.\d+", "ADDRESS"),
        (r#"(resourceVersion"?: )"\d+""#, "${1}REVISION"),
        // This pattern must precede the one for ages, because a name may end in "2m45s".
        (r"web-[0-9a-z]{8,10}(-[0-9a-z]{5})?\b", "web-HASH"),
        (r"\b(\d{1,3}[smhd]){1,2}\b", "AGE"),
        (r"[ \t]+", " "),
        (r"( 443:)\d+", "${1}PORT"),
    ];
    rules.map(|(pattern, instead)| (Regex::new(pattern).expect("a pattern"), instead)).into()
});

/// Removes what differs between runs and between clients.
fn plain(text: &str, namespace: &str) -> String {
    let mut text = text.replace("rkubectl", "kubectl").replace(namespace, "NAMESPACE");
    for (pattern, instead) in VOLATILE.iter() {
        text = pattern.replace_all(&text, *instead).into_owned();
    }
    text
}

/// Runs the whole matrix.
///
/// # Errors
/// A report of the commands with unexpected results.
pub fn check() -> Result<(), String> {
    let server = Server::start();
    let all = kubectls();
    let mut failures = String::new();
    let mut names: Vec<(String, PathBuf)> =
        all.into_iter().map(|(minor, path)| (minor.to_string(), path.into())).collect();
    names.push(("own".into(), env!("CARGO_BIN_EXE_rkubectl").into()));
    let mut results = std::thread::scope(|scope| {
        let run = |(name, path): &(String, PathBuf)| run(&server, path, name);
        let running: Vec<_> = names.iter().map(|tool| scope.spawn(move || run(tool))).collect();
        let ended = running.into_iter().map(|r| r.join().expect("a run that ends"));
        ended.collect::<Vec<_>>()
    });
    for ((name, _), ended) in names.iter().zip(&results) {
        judge(ended, name, &mut failures);
    }
    let ours = results.pop().expect("rkubectl's own run");
    let newest = results.pop().expect("a kubectl's run");
    let compared = commands(&ours).zip(&newest).filter(|((_, wanted, _), _)| wanted.same);
    for ((command, _, own), theirs) in compared {
        if (own.out.as_str(), own.err.as_str()) != (theirs.out.as_str(), theirs.err.as_str()) {
            let _ = writeln!(
                failures,
                "{command}\n--- kubectl\n{}{}--- rkubectl\n{}{}",
                theirs.out, theirs.err, own.out, own.err
            );
        }
    }
    let count = lines().iter().filter(|l| matches!(l, Line::Command(..))).count();
    assert!(count >= 60, "only {count} commands");
    if failures.is_empty() { Ok(()) } else { Err(failures) }
}

/// Pairs each line's command with its result; shell lines have an empty command.
fn commands(
    ended: &[CommandResult],
) -> impl Iterator<Item = (String, Expectation, &CommandResult)> {
    lines().into_iter().zip(ended).map(|(line, ended)| match line {
        Line::Command(command, wanted) => (command, wanted, ended),
        Line::Shell(_) => (String::new(), Expectation { success: true, same: false }, ended),
    })
}

fn judge(ended: &[CommandResult], who: &str, failures: &mut String) {
    for (command, wanted, ended) in commands(ended) {
        if ended.success != wanted.success {
            let how = if ended.success { "succeeded" } else { "failed" };
            let _ = writeln!(failures, "{who} {command}: {how}\n{}{}", ended.out, ended.err);
        }
    }
}
