//! Tests of `config --no-interpolate`.

use super::{Texts, load_with, memory, options, web};
use crate::load_as_written;
use serde_json::{Value, json};

fn written(base: &str, over: &str) -> Result<Value, String> {
    let files: Texts = &[("compose.yaml", &web(base)), ("compose.override.yaml", &web(over))];
    load_as_written(&options(&[("SECRET", "x")]), &memory(files)).map_err(|error| error.to_string())
}

#[test]
fn variables_stay_and_need_no_value() {
    let base = "ports: ['${PORT:-8080}:80']\nenvironment: [A=$SECRET, 'B=${B:?required}']";
    let model = written(base, "environment: {C: $$}").unwrap();
    let environment = json!({"A": "$SECRET", "B": "${B:?required}", "C": "$$"});
    let expected =
        json!({"image": "web", "ports": ["${PORT:-8080}:80"], "environment": environment});
    assert_eq!(model, json!({"services": {"web": expected}}));
}

#[test]
fn the_result_loads_like_the_files() {
    let options = options(&[("ONE", "1"), ("TWO", "2"), ("DIR", "./src")]);
    for (base, over) in [
        ("ports: ['${ONE}:80', '${TWO}:80']", "ports: ['1:80', {target: $TWO}, {target: $ONE}]"),
        ("volumes: ['${DIR}:/a', './b:/b']", "volumes: ['${DIR}/other:/a:ro']"),
        ("environment: [A=$ONE, B=b]", "environment: {B: $TWO, C: c}"),
        ("labels: {a: $ONE}", "labels: [b=$TWO]"),
        ("build: $DIR", "build: {target: t$ONE}"),
        ("dns: 1.1.1.$ONE", "dns: [1.1.1.$TWO]"),
        ("command: [a, $ONE]", "command: b $TWO"),
        ("healthcheck: {test: [CMD, a], retries: $ONE}", "healthcheck: {test: b $TWO}"),
        (
            "ports: ['${ONE}:80']\nlabels: [a=b]",
            "ports: !override ['${TWO}:80']\nlabels: !reset {}",
        ),
    ] {
        let files: Texts = &[("compose.yaml", &web(base)), ("compose.override.yaml", &web(over))];
        let merged = written(base, over).unwrap().to_string();
        let reloaded = load_with(&options, &[("compose.yaml", &merged)]).unwrap();
        assert_eq!(reloaded.model, load_with(&options, files).unwrap().model, "{merged}");
    }
}

#[test]
fn what_needs_a_value_is_an_error() {
    for (base, over) in [("environment: [$PAIR]", "environment: {A: b}"), ("", "extends: other")] {
        let error = written(base, over).unwrap_err();
        assert!(error.contains(".yaml:4: ") && error.ends_with("omit --no-interpolate"), "{error}");
    }
}
