//! Tests of `.ci/cached` with a small package: the cache saves builds, and never hides a broken commit.

use crate::root;
use std::process::Command;
use tempfile::TempDir;

const PACKAGE: &str = r#"
mkdir -p checkout/src checkout/.ci checkout/tests checkout/manifests
cd checkout
for file in .ci/cached tests/rustc.sh manifests/packages.sh; do cp "$ROOT/$file" $file; done
printf '[package]\nname = "sample"\nedition = "2024"\n' >Cargo.toml
echo 'mod value; fn main() { println!("value {}", value::VALUE) }' >src/main.rs
echo 'pub const VALUE: u8 = 1;' >src/value.rs
echo 'pub const VALUE: u8 = 2;' >src/unused.rs
touch Makefile
"#;

/// A checkout whose package has been built in the cache.
struct Checkout(TempDir);

impl Checkout {
    fn built() -> Self {
        let checkout = Checkout(tempfile::tempdir().unwrap());
        let output = checkout.run_after(PACKAGE);
        assert!(output.contains("no build cache") && output.contains("value 1"), "{output}");
        checkout
    }

    /// Runs a script in the checkout, then the package in the cache, and returns all output. The checkout's files are
    /// backdated, so that Cargo could not notice a change from their times.
    fn run_after(&self, script: &str) -> String {
        let script = format!(
            "exec 2>&1; [ ! -d checkout ] || cd checkout\n{script}\n\
             find . -exec touch -d 2020-01-01 {{}} +; .ci/cached \"$CARGO\" run --offline"
        );
        let mut shell = Command::new("sh");
        shell.args(["-ec", &script]).current_dir(self.0.path());
        shell.env("CARGO", env!("CARGO")).env("CARGO_TARGET_DIR", "target").env("ROOT", root());
        shell.env("CI_CACHE", self.0.path().join("cache")).env_remove("CI_CACHE_LIMIT_MB");
        let output = shell.output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert_eq!(output.status.success(), text.contains("\nvalue "), "{text}");
        text
    }

    #[track_caller]
    fn assert_output_after(&self, script: &str, expected: &str) {
        let output = self.run_after(script);
        assert!(output.contains(expected), "{script}: {output}");
    }
}

#[test]
fn unchanged_sources_are_not_compiled_again() {
    let output = Checkout::built().run_after("echo text >README.md");
    assert!(output.contains("value 1") && !output.contains("Compiling"), "{output}");
}

#[test]
fn changed_file_is_compiled() {
    let checkout = Checkout::built();
    checkout.assert_output_after("sed -i s/1/3/ src/value.rs", "value 3");
    checkout.assert_output_after("sed -i s/3/x/ src/value.rs", "error[E0425]");
    checkout.assert_output_after("true", "error[E0425]");
}

#[test]
fn deleted_file_fails_the_build() {
    Checkout::built().assert_output_after("rm src/value.rs", "error[E0583]");
}

#[test]
fn renamed_file_is_compiled_under_its_new_name() {
    let checkout = Checkout::built();
    checkout.assert_output_after("mv src/unused.rs src/value.rs", "value 2");
    checkout.assert_output_after("mv src/value.rs src/other.rs", "error[E0583]");
}

#[test]
fn added_file_that_makes_a_module_ambiguous_fails_the_build() {
    let script = "mkdir src/value; cp src/value.rs src/value/mod.rs";
    Checkout::built().assert_output_after(script, "error[E0761]");
}

#[test]
fn tools_remain_until_the_makefile_changes() {
    let checkout = Checkout::built();
    let tool = checkout.0.path().join("cache/tree/target/tool");
    std::fs::write(&tool, "").unwrap();
    checkout.run_after("true");
    assert!(tool.exists());
    let output = checkout.run_after("echo all: >Makefile");
    assert!(!tool.exists() && !output.contains("Compiling"), "{output}");
}

#[test]
fn unusable_cache_is_discarded() {
    let checkout = Checkout::built();
    let other_rustc = r#"mkdir ../bin; PATH=$PWD/../bin:$PATH; export RUSTC=$(dirname "$CARGO")/rustc
        echo '[ $1 = --version ] && echo rustc 2.0 || $RUSTC "$@"' >../bin/rustc; chmod +x ../bin/rustc"#;
    for (script, reason) in [
        ("export CI_CACHE_LIMIT_MB=0", "it exceeds 0 MB"),
        ("rm ../cache/toolchain", "was interrupted"),
        ("touch -d tomorrow ../cache/tree/target/debug/build/*", "from the future"),
        (other_rustc, "the toolchain has changed"),
    ] {
        let output = checkout.run_after(script);
        assert!(output.contains(reason) && output.contains("Compiling sample"), "{output}");
    }
}
