//! The relative links between documents.

use crate::root;
use std::process::Command;

/// The lines of a document outside of its code blocks.
fn prose(document: &str) -> impl Iterator<Item = &str> {
    document.split("```").step_by(2).flat_map(str::lines)
}

/// The fragment under which GitHub renders a heading.
fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
}

pub fn has_heading(document: &str, fragment: &str) -> bool {
    prose(document).any(|line| line.starts_with('#') && anchor(line) == fragment)
}

#[test]
fn every_link_has_a_target() {
    let files = Command::new("git").args(["ls-files", "*.md"]).current_dir(root()).output();
    let files = String::from_utf8(files.expect("git").stdout).expect("UTF-8");
    let mut checked = 0;
    let mut broken = Vec::new();
    for file in files.lines() {
        let path = root().join(file);
        let document = std::fs::read_to_string(&path).expect("a document");
        let links = prose(&document).flat_map(|line| line.split("](").skip(1));
        for link in links
            .filter_map(|rest| Some(rest.split_once(')')?.0))
            .filter(|link| !link.contains("://"))
        {
            let (target, fragment) = link.split_once('#').unwrap_or((link, ""));
            let target = if target.is_empty() { path.clone() } else { path.with_file_name(target) };
            let has_fragment = || {
                let text = std::fs::read_to_string(&target).unwrap_or_default();
                has_heading(&text, fragment)
            };
            checked += 1;
            if !target.exists() || !(fragment.is_empty() || has_fragment()) {
                broken.push(format!("{file}: {link}"));
            }
        }
    }
    assert!(checked > 200, "found only {checked} links");
    assert!(broken.is_empty(), "{broken:#?}");
}
