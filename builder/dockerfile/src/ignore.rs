//! `.dockerignore` and `COPY --exclude`.
//!
//! Unlike in Git, every pattern starts at the root, and an exception can include a file of an excluded directory.

use crate::pattern::Pattern;
use crate::{Error, path, syntax};

/// Patterns that exclude paths, and exceptions that start with `!`. The last rule that covers a path decides.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub struct Ignore {
    rules: Vec<Rule>,
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct Rule {
    pattern: Pattern,
    is_exception: bool,
}

impl Ignore {
    pub fn new(patterns: impl IntoIterator<Item: AsRef<str>>) -> Result<Self, String> {
        let rules = patterns.into_iter().filter_map(|text| Rule::parse(text.as_ref()).transpose());
        Ok(Ignore { rules: rules.collect::<Result<_, _>>()? })
    }

    /// Parses an ignore file, which has one pattern per line. `name` appears in errors.
    pub fn parse(name: &str, bytes: Vec<u8>) -> Result<Self, Error> {
        let text = syntax::decode(name, bytes)?;
        let mut rules = Vec::new();
        for (line, number) in text.lines().zip(1..).filter(|(line, _)| !line.starts_with('#')) {
            // Docker for Windows reads a backslash as a separator.
            let line = if cfg!(windows) { line.replace('\\', "/") } else { line.into() };
            rules.extend(Rule::parse(&line).map_err(|why| Error::at(name, number, why))?);
        }
        Ok(Ignore { rules })
    }

    /// Whether the path is excluded. An excluded directory may still have contents that are not.
    pub fn excludes(&self, path: &str) -> bool {
        let last = self.rules.iter().rfind(|rule| rule.pattern.covers(path));
        last.is_some_and(|rule| !rule.is_exception)
    }

    /// Whether the directory and everything in it are excluded, so that a walk need not enter it.
    pub fn prunes(&self, directory: &str) -> bool {
        let last = self.rules.iter().rfind(|rule| {
            rule.pattern.covers(directory)
                || rule.is_exception && rule.pattern.may_match_below(directory)
        });
        last.is_some_and(|rule| !rule.is_exception)
    }
}

impl Rule {
    /// Returns `None` for a rule that cannot match: an empty one, the root, or a path outside the root.
    fn parse(text: &str) -> Result<Option<Self>, String> {
        let (text, is_exception) = match text.trim().strip_prefix('!') {
            Some("") => return Err("\"!\" must be followed by a pattern".into()),
            Some(rest) => (rest.trim(), true),
            None => (text.trim(), false),
        };
        let cleaned = path::clean(text);
        let is_outside = !text.starts_with('/') && path::leaves_base(text);
        if cleaned == "/" || is_outside {
            return Ok(None);
        }
        Ok(Some(Rule { pattern: Pattern::recursive(&cleaned[1..])?, is_exception }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ignore(text: &str) -> Ignore {
        Ignore::parse(".dockerignore", text.into()).unwrap()
    }

    #[test]
    fn last_rule_that_covers_a_path_decides() {
        let ignore = ignore(
            "\u{feff}# note\r\n*.md\r\n! README*.md \r\nREADME-secret.md\n/build/\n./a/../tmp\n**/*.o\n.\n../x\n",
        );
        for path in ["a.md", "README-secret.md", "build", "build/x/y", "tmp", "x.o", "a/b/x.o"] {
            assert!(ignore.excludes(path), "{path}");
        }
        for path in ["README.md", "docs/a.md", "src/build", "builds", "# note", "x"] {
            assert!(!ignore.excludes(path), "{path}");
        }
    }

    #[test]
    fn directory_is_pruned_unless_a_later_exception_can_match_in_it() {
        let ignore = ignore("!old/keep\n*\n!src/*/keep\n!docs");
        assert!(ignore.prunes("old") && ignore.prunes("vendor") && ignore.prunes("src/a/other"));
        assert!(ignore.excludes("src") && !ignore.prunes("src") && !ignore.prunes("src/a"));
        assert!(!ignore.excludes("src/a/keep/file") && !ignore.prunes("docs/inner"));
    }

    #[test]
    fn invalid_pattern_is_reported_with_its_line() {
        let error = Ignore::parse(".dockerignore", "a\n[b\n".into()).unwrap_err();
        assert!(error.to_string().starts_with(".dockerignore:2: invalid pattern"), "{error}");
        assert!(Ignore::new(["!"]).is_err());
    }
}
