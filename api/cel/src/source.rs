//! Source positions and compile errors, formatted as cel-go prints them.

/// A zero-based character offset in an expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position(pub u32);

/// One compile error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issue {
    pub position: Position,
    pub message: String,
}

/// The errors of an expression that does not compile.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct CompileError {
    /// All errors, each followed by its source line and a caret.
    pub text: String,
    pub issues: Vec<Issue>,
    /// Whether the expression is well-typed, but has an invalid constant such as a regular expression.
    pub is_instantiation: bool,
}

impl CompileError {
    /// Formats the issues in source order.
    pub fn new(source: &str, mut issues: Vec<Issue>) -> Self {
        issues.sort_by_key(|issue| issue.position);
        let shown: Vec<String> = issues.iter().map(|issue| show(source, issue)).collect();
        CompileError { text: shown.join("\n"), issues, is_instantiation: false }
    }
}

/// Formats `ERROR: <input>:1:5: message`, the source line, and a caret below the position.
fn show(source: &str, issue: &Issue) -> String {
    let mut number = 1;
    let mut column = issue.position.0 as usize;
    let mut snippet = "";
    for line in source.split('\n') {
        snippet = line;
        let length = line.chars().count();
        if column <= length {
            break;
        }
        column -= length + 1;
        number += 1;
    }
    let snippet = snippet.replace('\t', " ");
    let dots = ".".repeat(column);
    let place = column + 1;
    format!("ERROR: <input>:{number}:{place}: {}\n | {snippet}\n | {dots}^", issue.message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_show_the_line_and_a_caret() {
        let issue = |at| Issue { position: Position(at), message: "no".into() };
        let one = CompileError::new("a +\n bc", vec![issue(5)]);
        assert_eq!(one.text, "ERROR: <input>:2:2: no\n |  bc\n | .^");
        let two = CompileError::new("ab", vec![issue(2), issue(0)]);
        let text = "ERROR: <input>:1:1: no\n | ab\n | ^\nERROR: <input>:1:3: no\n | ab\n | ..^";
        assert_eq!(two.text, text);
    }
}
