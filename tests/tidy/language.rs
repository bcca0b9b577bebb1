//! The rules of CONTRIBUTING.md for language that can be checked automatically.

use crate::{all_sources, root};
use proc_macro2::{TokenStream, TokenTree};
use std::process::Command;

/// Words and phrases that have no correct use in this repository, each with what to write instead.
const REJECTED: &[(&[&str], &str)] = &[
    (&["anew"], "again, recreate, restart"),
    (&["believe", "believes", "believed"], "trust, accept"),
    (&["folder", "folders"], "directory"),
    (&["for good"], "permanently"),
    (&["he", "him", "his"], "the client, the user, they"),
    (&["let go", "lets go"], "release"),
    (&["parted"], "separated, partitioned"),
    (&["patience"], "timeout, grace period"),
    (&["somebody", "whoever"], "the client, the caller, another process"),
    (&["stranger", "strangers"], "unauthenticated client"),
];

/// Stored names, which cannot change.
const STORED_NAMES: [&str; 2] = ["local.rkube.io/folder", "rename = \"folder\""];

/// The lowercase words of a line. Identifiers are split at underscores and before a capital letter.
fn words(line: &str) -> Vec<String> {
    let mut text = String::new();
    let mut previous = ' ';
    for letter in line.chars() {
        if previous.is_lowercase() && letter.is_uppercase() {
            text.push(' ');
        }
        text.push(letter.to_ascii_lowercase());
        previous = letter;
    }
    let is_separator = |letter: char| !letter.is_alphanumeric();
    text.split(is_separator).filter(|word| !word.is_empty()).map(Into::into).collect()
}

/// The first rejected word or phrase of a line, and what to write instead.
fn rejected_word(line: &str) -> Option<(&'static str, &'static str)> {
    let line = STORED_NAMES.iter().fold(line.to_owned(), |line, name| line.replace(name, ""));
    let line = format!(" {} ", words(&line).join(" "));
    let mut phrases =
        REJECTED.iter().flat_map(|(forms, instead)| forms.iter().map(|form| (*form, *instead)));
    phrases.find(|(phrase, _)| line.contains(&format!(" {phrase} ")))
}

#[test]
fn code_and_documents_use_no_rejected_word() {
    let patterns = [
        "*.rs",
        "*.md",
        "*.sh",
        "*.toml",
        "*.js",
        "*.css",
        "*.html",
        "Makefile",
        ":!tests/tidy/language.rs",
    ];
    let mut git = Command::new("git");
    let files = git.arg("ls-files").args(patterns).current_dir(root()).output().expect("git");
    let files = String::from_utf8(files.stdout).unwrap();
    assert!(files.lines().count() > 50, "git lists too few files");
    let mut found = Vec::new();
    for file in files.lines() {
        let text = std::fs::read_to_string(root().join(file)).expect(file);
        for (line, number) in text.lines().zip(1..) {
            if let Some((word, instead)) = rejected_word(line) {
                found.push(format!("{file}:{number}: instead of \"{word}\", write: {instead}"));
            }
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// Collects the arguments of each `warn!` and `error!` that logs an error but does not say that something failed.
fn unclear_warnings(tokens: TokenStream, found: &mut Vec<String>) {
    let tokens = Vec::from_iter(tokens);
    for (index, token) in tokens.iter().enumerate() {
        let TokenTree::Group(group) = token else { continue };
        let is_warning = matches!(&tokens[..index], [.., TokenTree::Ident(name), TokenTree::Punct(bang)]
            if (name == "warn" || name == "error") && bang.as_char() == '!');
        if !is_warning {
            unclear_warnings(group.stream(), found);
            continue;
        }
        let arguments = group.stream().to_string();
        let is_cause = |token: TokenTree| matches!(token, TokenTree::Ident(name) if name == "error" || name == "why");
        let has_cause = group.stream().into_iter().any(is_cause) || arguments.contains("{error");
        if has_cause && !arguments.contains("failed") && !arguments.contains("cannot") {
            found.push(arguments);
        }
    }
}

#[test]
fn warnings_with_an_error_say_what_failed() {
    let mut found = Vec::new();
    for path in all_sources() {
        let mut unclear = Vec::new();
        unclear_warnings(std::fs::read_to_string(&path).unwrap().parse().unwrap(), &mut unclear);
        found.extend(unclear.iter().map(|arguments| format!("{}: {arguments}", path.display())));
    }
    assert!(found.is_empty(), "write \"failed to …\" or \"cannot …\":\n{}", found.join("\n"));
}

#[test]
fn checks_find_violations_and_accept_correct_text() {
    for line in
        ["const START_PATIENCE: u8", "struct DataFolder;", "// It is let go.", "fn read_anew()"]
    {
        assert!(rejected_word(line).is_some(), "{line}");
    }
    assert_eq!(rejected_word("the history of this departed hello, let goal = 1"), None);
    let code = r#"fn f() {
        tracing::warn!(%error, "stop container");
        warn!(%error, "failed to stop container");
        error!("the clock is behind");
    }"#;
    let mut found = Vec::new();
    unclear_warnings(code.parse().unwrap(), &mut found);
    assert!(matches!(&found[..], [only] if only.ends_with("\"stop container\"")), "{found:?}");
}
