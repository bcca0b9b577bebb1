//! Finds the lines of the editor's text that errors and warnings refer to. No I/O.

use rkube_api::object::text;
use rkube_api::text::without_middle;
use rkube_api::yaml::{self, Position, YamlError};
use rkube_cli::error::Error;
use rkube_cli::error_positions::field_errors;
use rkube_cli::manifest::Manifest;

/// The size limit of the text. The browser also sends the original object, and both must fit in one message.
pub const MAX_TEXT_BYTES: usize = 1 << 20;
/// What rkubectl calls the text in its messages.
pub const SOURCE: &str = "STDIN";
/// Of a long message, so much of the beginning and of the end is shown. The server gives its reason after the value.
const KEPT_MESSAGE_BYTES: usize = 200;

#[derive(Clone, Debug, PartialEq)]
pub struct Problem {
    /// Otherwise, it is a warning.
    pub is_error: bool,
    pub position: Option<Position>,
    pub message: String,
}

impl Problem {
    pub fn error(position: Option<Position>, message: &str) -> Self {
        Problem { is_error: true, position, message: without_middle(message, KEPT_MESSAGE_BYTES) }
    }

    pub fn warning(position: Option<Position>, message: &str) -> Self {
        Problem { is_error: false, ..Problem::error(position, message) }
    }
}

pub fn has_error(problems: &[Problem]) -> bool {
    problems.iter().any(|problem| problem.is_error)
}

/// The problems that can be found without the server.
pub fn of_syntax(text: &str) -> Vec<Problem> {
    if text.len() > MAX_TEXT_BYTES {
        let limit = MAX_TEXT_BYTES >> 20;
        return vec![Problem::error(None, &format!("the text exceeds {limit} MiB; use rkubectl"))];
    }
    // A parser that reaches the end of the text reports the line after it.
    let last_line = text.split('\n').count();
    let place = |e: &YamlError| Some(Position { line: e.line.min(last_line), column: e.column });
    match yaml::parse_documents(text) {
        Err(error) => vec![Problem::error(place(&error), &error.message)],
        Ok(documents) => {
            let keys = documents.iter().flat_map(|document| &document.duplicate_keys);
            let warn = |key: &YamlError| {
                Problem::warning(place(key), &format!("{}, the last value is used", key.message))
            };
            keys.map(warn).collect()
        }
    }
}

/// Follows the problems of the text `old` into the text `new`, and drops those in the changed lines.
pub fn moved(problems: &[Problem], old: &str, new: &str) -> Vec<Problem> {
    let [old, new] = [old, new].map(|text| Vec::from_iter(text.lines()));
    let head = old.iter().zip(&new).take_while(|(a, b)| a == b).count();
    let tails = old[head..].iter().rev().zip(new[head..].iter().rev());
    let changed_end = old.len() - tails.take_while(|(a, b)| a == b).count();
    let follow = |problem: &Problem| {
        let mut position = problem.position?;
        if position.line > changed_end {
            position.line = position.line + new.len() - old.len();
        } else if position.line > head {
            return None;
        }
        Some(Problem { position: Some(position), ..problem.clone() })
    };
    problems.iter().filter_map(follow).collect()
}

/// The position of a field as the server names it, or else of the object.
pub fn position(manifest: &Manifest, field: &str) -> Option<Position> {
    // The server writes the key of a map like the index of a list: `metadata.labels[app]`.
    let mut parts = field.split('[');
    let mut path = parts.next().unwrap_or_default().to_owned();
    for (key, rest) in parts.filter_map(|part| part.split_once(']')) {
        path += &match key.parse::<usize>() {
            Ok(index) => format!("[{index}]{rest}"),
            Err(_) => format!(".{}{rest}", key.trim_matches('"')),
        };
    }
    manifest.position(&path).or_else(|| manifest.position("kind"))
}

/// Places an error of reading the text: invalid YAML, an unknown kind, or another namespace than the chosen one.
pub fn of_input(error: &Error, manifests: &[Manifest]) -> Problem {
    let message = error.unprefixed();
    let placed = message.lines().find_map(|line| {
        let (line, rest) = line.strip_prefix(SOURCE)?.strip_prefix(':')?.split_once(':')?;
        let (column, message) = rest.split_once(": ")?;
        let position = Position { line: line.parse().ok()?, column: column.parse().ok()? };
        Some(Problem::error(Some(position), message))
    });
    placed.unwrap_or_else(|| {
        let position = manifests.iter().find_map(|manifest| {
            let object = &manifest.object;
            let metadata = &manifest.object["metadata"];
            let kind = text(&object["kind"]);
            let version = text(&object["apiVersion"]);
            let mentions = [
                ("kind", format!("kind {kind:?} in version {version:?}")),
                ("metadata.namespace", format!("object {:?}", text(&metadata["namespace"]))),
            ];
            let is_nameless = text(&metadata["name"]).is_empty();
            let name = is_nameless.then(|| ("metadata.name", format!("{kind}: resource name")));
            let mut mentions = mentions.into_iter().chain(name);
            position(manifest, mentions.find(|(_, mention)| message.contains(mention))?.0)
        });
        Problem::error(position, without_source(&message))
    })
}

/// Places the error of writing one object.
pub fn of_write(error: &Error, manifest: &Manifest) -> Vec<Problem> {
    let mut fields = error.status().map_or(Vec::new(), |status| field_errors(status, manifest));
    // This cause quotes the whole patched object, which may be a Secret.
    let patch = fields.iter().position(|(field, _)| field == "patch").map(|at| fields.remove(at).1);
    fields.dedup();
    if fields.is_empty() {
        let message = error.unprefixed();
        let message = patch.as_deref().map_or(without_source(&message), after_quoted_value);
        return vec![Problem::error(position(manifest, ""), message)];
    }
    fields.iter().map(|(field, text)| Problem::error(position(manifest, field), text)).collect()
}

/// Places what rkubectl printed to stderr while it wrote one object. A warning about a field begins with its path.
pub fn of_warnings(printed: &str, manifest: &Manifest) -> Vec<Problem> {
    let warning = |line: &str| {
        let field = line.split([':', ' ']).next().unwrap_or_default();
        Problem::warning(position(manifest, field), line)
    };
    printed.lines().filter_map(|line| line.strip_prefix("Warning: ")).map(warning).collect()
}

/// Removes `error when creating "STDIN": `, and the patch that such a prefix may quote.
fn without_source(message: &str) -> &str {
    let cause = message.rsplit_once(&format!("{SOURCE:?}: ")).map(|(_, cause)| cause);
    cause.or_else(|| message.strip_prefix(SOURCE)?.strip_prefix(": ")).unwrap_or(message)
}

/// Returns the detail of `Invalid value: "…": DETAIL`.
fn after_quoted_value(message: &str) -> &str {
    let quoted = message.split_once('"').map_or("", |(_, quoted)| quoted);
    let mut is_escaped = false;
    let end = quoted.find(|c| {
        let is_end = c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_end
    });
    end.and_then(|end| quoted[end..].strip_prefix("\": ")).unwrap_or("the patch is invalid")
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_cli::error::Status;
    use rkube_cli::manifest;
    use std::assert_matches;

    const TEXT: &str = "apiVersion: v1\nkind: Service\nmetadata: {name: a}\n---\n\
        apiVersion: v1\nkind: Pod\nmetadata:\n  labels:\n    a.b/c: x\nspec:\n  containers:\n  - image: 1\n";

    fn lines(problems: &[Problem]) -> Vec<(usize, &str)> {
        Vec::from_iter(problems.iter().map(|p| (p.position.map_or(0, |at| at.line), &*p.message)))
    }

    fn rejected(message: &str, causes: &[(&str, &str)]) -> Vec<Problem> {
        let causes = causes.iter().map(|&(field, text)| (field.into(), text.into())).collect();
        let status = Status { message: message.into(), causes, ..Status::default() };
        of_write(&Error::Status(status.into()), &manifest::parse(SOURCE, TEXT).unwrap()[1])
    }

    #[test]
    fn server_errors_and_warnings_are_placed_in_their_document() {
        let causes = [("metadata.labels[a.b/c]", "bad"), ("spec.containers[0].name", "missing")];
        assert_eq!(
            lines(&rejected("", &causes)),
            [(9, "metadata.labels[a.b/c]: bad"), (12, "spec.containers[0].name: missing")]
        );
        let denied = rejected("error when applying patch:\n{}\nfor: \"STDIN\": denied", &[]);
        assert_eq!(lines(&denied), [(6, "denied")]);
        let pod = &manifest::parse(SOURCE, TEXT).unwrap()[1];
        let warnings = of_warnings("Warning: spec.containers: old\nWarning: other\n", pod);
        assert_eq!(lines(&warnings), [(11, "spec.containers: old"), (6, "other")]);
    }

    #[test]
    fn malformed_quantity_is_placed_at_its_field() {
        let text = "apiVersion: v1\nkind: ResourceQuota\nspec:\n  hard:\n    memory: 64MB\n";
        let message = rkube_api::quantity::QuantityError::Format.to_string();
        let error = Error::Status(Status { message, ..Status::default() }.into());
        let problems = of_write(&error, &manifest::parse(SOURCE, text).unwrap()[0]);
        let expected = r#"spec.hard.memory: "64MB" is not a quantity; write 64Mi or 64M"#;
        assert_eq!(lines(&problems), [(5, expected)]);
    }

    #[test]
    fn problems_follow_their_lines_until_those_change() {
        let at = |line| Problem::error(Some(Position { line, column: 1 }), "x");
        let problems = [at(1), at(2), at(3), Problem::error(None, "x")];
        assert_eq!(moved(&problems, "a\nb\nc", "a\nB\nB\nc"), [at(1), at(4)]);
        assert_eq!(moved(&problems, "a\nb\nc", "c"), [at(1)]);
    }

    #[test]
    fn rejected_patch_is_not_quoted() {
        for (detail, line) in [("unknown field \"spec.x\"", 10), ("illegal base64 data", 6)] {
            let cause = format!(r#"Invalid value: "{{\"key\": \"s3cret\\\\\"}}": {detail}"#);
            assert_eq!(lines(&rejected(&cause, &[("patch", &cause)])), [(line, detail)]);
        }
    }

    #[test]
    fn errors_of_the_input_are_placed() {
        let untyped = manifest::parse(SOURCE, "# a\napiVersion: v1\n").unwrap_err();
        assert_eq!(lines(&[of_input(&untyped, &[])]), [(2, "kind not set")]);
        let nameless = Error::msg("STDIN: Pod: resource name may not be empty");
        let problem = of_input(&nameless, &manifest::parse(SOURCE, TEXT).unwrap());
        assert_eq!(lines(&[problem]), [(7, "Pod: resource name may not be empty")]);
        assert_eq!(lines(&of_syntax("a: 1\n b: 2"))[0].0, 2);
        assert_matches!(&of_syntax("a: 1\na: 2")[..], [Problem { is_error: false, .. }]);
        assert!(has_error(&of_syntax(&"#".repeat(MAX_TEXT_BYTES + 1))));
    }
}
