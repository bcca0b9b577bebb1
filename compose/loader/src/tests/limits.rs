//! Tests that small or damaged input can neither exhaust memory or the stack nor cause a panic.

use crate::Project;
use proptest::prelude::*;
use proptest::sample::{Index, select};

fn error(files: &[(&str, &str)]) -> String {
    Project::from_texts("/app", files).map(|project| project.name).unwrap_err().to_string()
}

fn lines(count: usize, line: impl Fn(usize, usize) -> String) -> String {
    (0..count).map(|index| line(index, index + 1) + "\n").collect()
}

#[test]
fn exponential_growth_is_rejected() {
    let seed = "x".repeat(10_000);
    let aliases =
        format!("x-0: &a0 {seed}\n") + &lines(60, |i, j| format!("x-{j}: &a{j} [*a{i}, *a{i}]"));
    let variables = format!("A={seed}\n") + &lines(60, |_, _| "A=$A$A".into());
    let includes: Vec<_> = (0..30)
        .map(|i| (format!("{i}.yaml"), format!("include: [{0}.yaml, {0}.yaml]", i + 1)))
        .collect();
    let mut files = vec![("compose.yaml", "include: [0.yaml]"), ("30.yaml", "")];
    files.extend(includes.iter().map(|(path, text)| (path.as_str(), text.as_str())));
    let ports =
        "services:\n".to_owned() + &lines(60, |i, _| format!("  s{i}: {{ports: [1-65535]}}"));
    for files in [
        &[("compose.yaml", &*aliases)][..],
        &[(".env", &variables)],
        &[("compose.yaml", &ports)],
        &files,
    ] {
        let message = error(files);
        assert!(message.contains("the project expands to more than 128 MiB"), "{message}");
    }
}

#[test]
fn deep_nesting_is_rejected() {
    let aliases = "x-0: &a0 1\n".to_owned() + &lines(300, |i, j| format!("x-{j}: &a{j} [*a{i}]"));
    let chain = "services:\n".to_owned() + &lines(300, |i, j| format!("  s{i}: {{extends: s{j}}}"));
    for (text, expected) in [
        (format!("x-a: {}", "[".repeat(5000)), "nested more than 200 levels"),
        (aliases, "nested more than 200 levels"),
        (format!("x-a: {}{}", "${A:-".repeat(5000), "}".repeat(5000)), "nested more than 32"),
        (chain, "more than 100 services extend each other"),
    ] {
        let message = error(&[("compose.yaml", &text)]);
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn too_many_entries_or_documents_are_rejected() {
    let services =
        "services:\n".to_owned() + &lines(10_001, |i, _| format!("  s{i}: {{image: a}}"));
    for (text, expected) in [
        (services, "more than 10000 entries"),
        (format!("x-a: [{}]", "1,".repeat(10_001)), "more than 10000 entries"),
        ("---\nx-a: 1\n".repeat(101), "more than 100 documents"),
    ] {
        let message = error(&[("compose.yaml", &text)]);
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn long_chain_of_dependencies_loads() {
    let chain = lines(3000, |i, j| format!("  s{i}: {{image: a, depends_on: [s{j}]}}"));
    let text = format!("services:\n{chain}  s3000: {{image: a}}");
    let project = Project::from_texts("/app", &[("compose.yaml", &text)]).unwrap();
    assert_eq!(project.model["services"].as_object().unwrap().len(), 3001);
}

const MAIN: &str = r#"include: [{path: other.yaml}]
x-base: &base {image: "${A:-${B}}", mem_limit: 1.5g, stop_grace_period: 1d2h}
services:
  web:
    <<: *base
    extends: {file: other.yaml, service: db}
    command: sh -c 'a "b"' $$(c)
    ports: ["[::1]:1-2:3-4/udp", {target: 1}]
    volumes: ['C:\a:/b:ro', data:/c, {type: bind, source: ~/a, target: /d}]
    environment: !override [A=1]
    env_file: .env
    extra_hosts: {a: ["[::1]"]}
    ulimits: {a: {soft: 1, hard: 2}}
    depends_on: [db]
    secrets: [{source: key, mode: 0400}]
volumes: {data: {external: {name: a}}}
secrets: {key: {file: key}}
"#;
const OTHER: &str =
    "services: {db: {build: {args: [A], ssh: [default]}, devices: [/a:/b], gpus: all}}";
const VARIABLES: &str = "HOME=/h\nexport B=\"a\\n\\0101$HOME\" # c\nC='d'\nB\n";
const FRAGMENTS: [&str; 24] = [
    "",
    "é",
    "\n",
    " ",
    ":",
    ": ",
    "-",
    "$",
    "${",
    "{",
    "}",
    "[",
    "]",
    "'",
    "\"",
    "\\",
    "=",
    "*base",
    "!reset ",
    "null",
    "0",
    "99999999999999999999",
    "{}",
    "\n---\n",
];

fn load_texts(texts: &[String; 3]) -> Result<Project, crate::Error> {
    let files = [("compose.yaml", &*texts[0]), ("other.yaml", &texts[1]), (".env", &texts[2])];
    Project::from_texts("/app", &files)
}

#[test]
fn undamaged_input_of_the_property_test_loads() {
    load_texts(&[MAIN, OTHER, VARIABLES].map(String::from)).unwrap();
}

/// The file, the position and the length of a range, and its replacement.
fn edit() -> impl Strategy<Value = (usize, Index, usize, &'static str)> {
    (0..3_usize, any::<Index>(), 0..6_usize, select(&FRAGMENTS[..]))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn damaged_input_loads_or_gives_a_located_error(
        edits in prop::collection::vec(edit(), 1..4),
    ) {
        let mut texts = [MAIN, OTHER, VARIABLES].map(String::from);
        for (file, position, length, fragment) in edits {
            let text = &mut texts[file];
            let start = text.floor_char_boundary(position.index(text.len()));
            text.replace_range(start..text.floor_char_boundary(start + length), fragment);
        }
        if let Err(error) = load_texts(&texts) {
            prop_assert!(error.location.is_some(), "{error}");
        }
    }
}
