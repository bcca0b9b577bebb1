//! The text of an expression and errors that point into it, as cel-go prints them.

/// A place in an expression, counted in characters from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position(pub u32);

/// One fault of an expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issue {
    /// Where.
    pub position: Position,
    /// What.
    pub message: String,
}

/// Why an expression does not compile.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct CompileError {
    /// All faults, each with its line and a caret below it.
    pub text: String,
    /// The faults.
    pub issues: Vec<Issue>,
}

impl CompileError {
    /// The faults of a text, in its order.
    pub fn new(source: &str, mut issues: Vec<Issue>) -> Self {
        issues.sort_by_key(|issue| issue.position);
        let shown: Vec<String> = issues.iter().map(|issue| show(source, issue)).collect();
        CompileError { text: shown.join("\n"), issues }
    }
}

/// `ERROR: <input>:1:5: what`, the line, and a caret below the place.
fn show(source: &str, issue: &Issue) -> String {
    let (mut number, mut column) = (1, issue.position.0 as usize);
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
    fn points_into_the_line() {
        let issue = |at| Issue { position: Position(at), message: "no".into() };
        let one = CompileError::new("a +\n bc", vec![issue(5)]);
        assert_eq!(one.text, "ERROR: <input>:2:2: no\n |  bc\n | .^");
        let two = CompileError::new("ab", vec![issue(2), issue(0)]);
        let text = "ERROR: <input>:1:1: no\n | ab\n | ^\nERROR: <input>:1:3: no\n | ab\n | ..^";
        assert_eq!(two.text, text);
    }
}
