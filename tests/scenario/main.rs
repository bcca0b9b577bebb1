//! Tests against a control plane without nodes: rkubectl scripts, bad input, and the wire protocol.
//!
//! Each `*.txt` in `scripts/` is a script of commands and their expected output. A server is started for each, and
//! every command's output is compared; variable parts are written as placeholders such as `<age>` (listed in
//! `pattern.rs`). `UPDATE_SCENARIOS=1` writes the actual output into the scripts; `SCENARIO_KUBECTL=/path/to/kubectl`
//! runs them with that kubectl.

mod backup;
mod backup_jobs;
mod backup_owners;
mod bad_input;
mod clients;
mod completion;
mod curl;
mod matrix;
mod pattern;
mod script;
mod secrets;
mod server;
mod transport;
mod version;
mod wire;

use libtest_mimic::{Arguments, Failed, Trial};
use rkube_testing::{ports, run};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments = Arguments::from_args();
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenario/scripts");
    let mut trials: Vec<Trial> = scripts(&dir).into_iter().map(script_test).collect();
    let groups = [
        ("backup", backup::TESTS),
        ("backup", backup_jobs::TESTS),
        ("backup", backup_owners::TESTS),
        ("bad_input", bad_input::TESTS),
        ("clients", clients::TESTS),
        ("completion", completion::TESTS),
        ("secrets", secrets::TESTS),
        ("transport", transport::TESTS),
        ("version", version::TESTS),
        ("wire", wire::TESTS),
    ];
    for (group, tests) in groups {
        trials.extend(tests.iter().map(|(name, test)| {
            Trial::test(format!("{group}::{name}"), move || {
                test();
                Ok(())
            })
        }));
    }
    trials.push(Trial::test("matrix", || matrix::check().map_err(Failed::from)));
    let in_a_bucket = Trial::test("backup::in_a_bucket (make test-s3)", || {
        backup::in_a_bucket();
        Ok(())
    });
    trials.push(in_a_bucket.with_ignored_flag(true));
    libtest_mimic::run(&arguments, trials).exit_code()
}

fn scripts(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).expect("the directory of the scripts");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    let mut scripts: Vec<PathBuf> =
        paths.filter(|p| p.extension().is_some_and(|e| e == "txt")).collect();
    scripts.sort();
    assert!(!scripts.is_empty(), "no scripts in {}", dir.display());
    scripts
}

fn script_test(path: PathBuf) -> Trial {
    let name = path.file_stem().expect("a name").to_string_lossy().into_owned();
    Trial::test(name, move || script::run(&path).map_err(Failed::from))
}
