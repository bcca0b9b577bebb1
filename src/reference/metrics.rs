//! Compares docs/reference/metrics.md with the metrics in the source and in a server's response.
//!
//! The page cannot be generated from responses, because they omit every metric that has no series
//! yet, such as evictions, or that the kernel does not account for, such as swap.
//!
//! The scan reads string literals. It can miss a new name that is assembled with `format!` from
//! parts that other metrics in the same file also use.

use super::{page_path, repository};
use regex::Regex;
use std::collections::BTreeSet;
use std::path::Path;

const REMEDY: &str = "update docs/reference/metrics.md";

/// A row of the page.
struct Metric {
    /// The section's heading, which names the endpoints.
    section: String,
    name: String,
    kind: String,
}

fn documented() -> Vec<Metric> {
    let page = std::fs::read_to_string(page_path("metrics.md")).unwrap();
    let row = Regex::new(r"(?m)^\| `(\w+)` \| (counter|gauge|histogram) \|").unwrap();
    let mut metrics = Vec::new();
    for text in page.split("\n## ") {
        let section = text.lines().next().unwrap_or_default();
        for (_, [name, kind]) in row.captures_iter(text).map(|row| row.extract()) {
            metrics.push(Metric { section: section.into(), name: name.into(), kind: kind.into() });
        }
    }
    metrics
}

/// Asserts that the page lists every metric of an API server's `/metrics` response, with its type.
pub fn assert_documented(response: &str) {
    let metrics = documented();
    let served = Vec::from_iter(response.lines().filter_map(|line| line.strip_prefix("# TYPE ")));
    assert!(served.len() > 10, "{response}");
    for (name, kind) in served.iter().filter_map(|line| line.split_once(' ')) {
        let name = format!("{name}{}", if kind == "counter" { "_total" } else { "" });
        let is_listed =
            |m: &Metric| m.section.starts_with("API server") && m.name == name && m.kind == kind;
        assert!(metrics.iter().any(is_listed), "the API server serves the {kind} {name}; {REMEDY}");
    }
}

/// Collects the path and the non-test code of every Rust file below `dir`.
fn product_sources(dir: &Path, found: &mut Vec<(String, String)>) {
    for entry in std::fs::read_dir(dir).unwrap().flatten() {
        let path = entry.path();
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') || ["target", "tests", "tests.rs", "reference"].contains(&&*name) {
            continue;
        } else if path.is_dir() {
            product_sources(&path, found);
        } else if name.ends_with(".rs") {
            let text = std::fs::read_to_string(&path).unwrap();
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            found.push((path.display().to_string(), code.into()));
        }
    }
}

/// Every name that results from filling the `{placeholders}` of `template` with `words`.
fn expand(template: &str, words: &[&str]) -> Vec<String> {
    let Some((before, rest)) = template.split_once('{') else { return vec![template.into()] };
    let endings = expand(rest.split_once('}').map_or("", |(_, after)| after), words);
    let names = |word| endings.iter().map(move |ending| format!("{before}{word}{ending}"));
    words.iter().flat_map(names).collect()
}

#[test]
fn metrics_page_matches_the_declarations_in_the_source() {
    let exposes =
        Regex::new(r"registry\.register\(|\.(gauge|counter|encode_descriptor)\(|# HELP \w")
            .unwrap();
    let literal = Regex::new(r#"(?:"|# HELP )([a-z{][a-z0-9_{}]*)[" ]"#).unwrap();
    // A metric's name, or a part of it, is the first argument of one of these calls, is bound to
    // `name`, or precedes its help text.
    let declaration = Regex::new(
        r#"(?x) (?: (?:register|gauge|counter|descriptor)\( | let\ name\ = ) \s* (?:&?format!\()?
                "([a-z{][a-z0-9_{}]*)"
              | "([a-z][a-z0-9_]*)", \s* "[A-Z0-9]
              | \#\ HELP\ (\w+)"#,
    )
    .unwrap();
    let documented = BTreeSet::from_iter(documented().into_iter().map(|metric| metric.name));
    let mut sources = Vec::new();
    let mut implemented = BTreeSet::new();
    product_sources(repository(), &mut sources);
    for (path, code) in sources.iter().filter(|(_, code)| exposes.is_match(code)) {
        let literals = Vec::from_iter(literal.captures_iter(code).map(|c| c.extract::<1>().1[0]));
        let templates = literals.iter().filter(|text| text.matches('{').count() <= 2);
        // The encoder appends `_total` to counters, and the kubelet's registry adds a prefix.
        let names = templates.flat_map(|text| expand(text, &literals)).flat_map(|name| {
            [
                format!("{name}_total"),
                format!("kubelet_{name}"),
                format!("kubelet_{name}_total"),
                name,
            ]
        });
        let names = BTreeSet::from_iter(names.filter(|name| documented.contains(name)));
        for (_, [part]) in declaration.captures_iter(code).map(|c| c.extract()) {
            let options = expand(part, &literals);
            let is_listed = names.iter().any(|name| options.iter().any(|o| name.contains(o)));
            assert!(is_listed, "{path} declares the metric {part:?}; {REMEDY}");
        }
        implemented.extend(names);
    }
    let removed = Vec::from_iter(documented.difference(&implemented));
    assert!(removed.is_empty(), "no code declares {removed:?}; {REMEDY}");
}
