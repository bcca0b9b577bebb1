//! What the build embeds in the binaries: the commit and the allocator's options.

use serde_json::Value;
use std::process::{Command, Output};

pub const TESTS: &[(&str, fn())] = &[
    ("versions_name_the_commit", versions_name_the_commit),
    ("allocator_limits_arena_objects", allocator_limits_arena_objects),
];

const RKUBE: &str = env!("CARGO_BIN_EXE_rkube");
const RKUBECTL: &str = env!("CARGO_BIN_EXE_rkubectl");

fn run(command: &mut Command) -> Output {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    output
}

fn versions_name_the_commit() {
    let print = |program, args: &[&str]| {
        String::from_utf8(run(Command::new(program).args(args)).stdout).unwrap()
    };
    let json = print(RKUBECTL, &["version", "--client", "-o", "json"]);
    let client = &serde_json::from_str::<Value>(&json).unwrap()["clientVersion"];
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(client["gitVersion"], format!("v{version}"));
    let commit = client["gitCommit"].as_str().expect("a checkout, or RKUBE_COMMIT in the build");
    let expected = format!("{version} ({commit:.12})\n");
    assert_eq!(print(RKUBE, &["--version"]), format!("rkube {expected}"));
    assert_eq!(print(RKUBECTL, &["version", "--client"]), format!("Client Version: v{expected}"));
}

fn allocator_limits_arena_objects() {
    let output = run(Command::new(RKUBE).arg("--version").env("MIMALLOC_VERBOSE", "1"));
    let options = String::from_utf8_lossy(&output.stderr);
    assert!(options.contains("'arena_max_object_size': 3072 KiB"), "{options}");
}
