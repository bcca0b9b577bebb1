//! Reads `differences.txt`, whose first lines describe its format.

use regex::Regex;

pub struct Known {
    /// Patterns of `RESOURCE: SUMMARY`.
    patterns: Vec<Regex>,
    /// Fields that the generator must not add, as `Type.field`.
    excluded_fields: Vec<String>,
}

impl Known {
    pub fn load() -> Known {
        let text = std::fs::read_to_string("differences.txt").unwrap();
        let mut known = Known { patterns: Vec::new(), excluded_fields: Vec::new() };
        for block in text.split("\n\n") {
            assert!(block.starts_with("# "), "differences.txt: no reason for {block:?}");
            for line in block.lines().filter(|line| !line.starts_with('#')) {
                match line.strip_prefix("exclude ") {
                    Some(fields) => known.excluded_fields.extend(fields.split(' ').map(Into::into)),
                    None => known.patterns.push(Regex::new(&format!("^(?:{line})")).unwrap()),
                }
            }
        }
        known
    }

    /// Whether a difference is listed.
    pub fn allows(&self, resource: &str, summary: &str) -> bool {
        let line = format!("{resource}: {summary}");
        self.patterns.iter().any(|pattern| pattern.is_match(&line))
    }

    /// Whether the generator must not add a field.
    pub fn excludes(&self, type_name: &str, field: &str) -> bool {
        self.excluded_fields.iter().any(|entry| entry.split_once('.') == Some((type_name, field)))
    }
}
