//! Compares the output for kustomizations with that of kubectl 1.33 (`kustomize/*.expected`).

use rkube_cli::context::Context;
use rkube_cli::io::Io;
use std::path::Path;

/// Runs rkubectl and returns its exit code, stdout and stderr.
async fn run(words: &[&str]) -> (u8, String, String) {
    let (io, out, err) = Io::memory("");
    let args: Vec<_> =
        std::iter::once("rkubectl").chain(words.iter().copied()).map(Into::into).collect();
    let cli = rkube_kubectl::parse(&args, &io).unwrap_or_else(|_| panic!("{}", err.text()));
    let code = rkube_kubectl::run(&Context::new(cli.global.clone(), io), cli.verb).await;
    (code, out.text(), err.text())
}

fn fixture_dir() -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/kustomize")
}

#[tokio::test]
async fn kustomize_output_matches_kubectl() {
    for name in ["web", "base", "over", "over2"] {
        let source = fixture_dir().join(name).display().to_string();
        let expected =
            std::fs::read_to_string(fixture_dir().join(format!("{name}.expected"))).unwrap();
        let (code, out, err) = run(&["kustomize", &source]).await;
        assert_eq!(code, 0, "{name}: {err}");
        similar(name, &expected, &out);
    }
}

fn similar(name: &str, expected: &str, out: &str) {
    let difference = expected.lines().zip(out.lines()).enumerate().find(|(_, (a, b))| a != b);
    assert!(difference.is_none(), "{name}: {difference:?}");
    assert_eq!(expected.lines().count(), out.lines().count(), "{name}");
}

#[tokio::test]
async fn overlays_that_multiply_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    for level in 0..=22 {
        let next = level + 1;
        let resources = if level < 22 { format!("../{next}, ../{next}") } else { String::new() };
        let overlay = dir.path().join(level.to_string());
        std::fs::create_dir(&overlay).unwrap();
        let text = format!("namePrefix: a\nresources: [{resources}]");
        std::fs::write(overlay.join("kustomization.yaml"), text).unwrap();
    }
    let (code, _, err) = run(&["kustomize", &dir.path().join("0").display().to_string()]).await;
    assert!(code == 1 && err.contains("more than 5000 kustomizations"), "{err}");
}

#[tokio::test]
async fn invalid_or_unsupported_kustomizations_are_rejected() {
    for (text, expected) in [
        ("nope: 1", "unknown field \"nope\""),
        ("helmCharts: []", "unknown field \"helmCharts\""),
        ("vars: []", "vars is not supported by this builder: use replacements"),
        ("resources: [none.yaml]", "no such file or directory"),
        ("resources: [\"https://x.example/y\"]", "remote resources are not fetched"),
        ("resources: [../outside.yaml]", "is not in or below"),
        ("resources: [../inside]", "cycle detected"),
        ("namePrefix: 3", "namePrefix: a string is expected"),
        ("resources: 3", "resources: a list is expected"),
        (
            "configMapGenerator: [{name: a, literals: [b]}]",
            "invalid literal source b, expected key=value",
        ),
        ("configMapGenerator: [{name: a, behavior: merge}]", "cannot merge or replace"),
        ("replicas: [{name: a, count: 1}]", "resource with name a does not match"),
        ("patches: [{patch: \"[]\"}]", "must specify a target for JSON patch"),
        ("", "kustomization.yaml is empty"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let inside = dir.path().join("inside");
        std::fs::create_dir(&inside).unwrap();
        std::fs::write(dir.path().join("outside.yaml"), "a: b").unwrap();
        std::fs::write(inside.join("kustomization.yaml"), text).unwrap();
        let (code, _, err) = run(&["kustomize", &inside.display().to_string()]).await;
        assert_eq!(code, 1, "{text}");
        assert!(err.contains(expected), "{text}: {err}");
    }
    let (code, _, err) = run(&["kustomize", "/nowhere"]).await;
    assert!(code == 1 && err.contains("not a valid directory"), "{err}");
}
