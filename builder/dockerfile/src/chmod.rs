//! The value of `--chmod`: an octal mode, or symbolic changes as in chmod(1).

use serde::Serialize;
use std::str::FromStr;

/// A change to the permission bits of files and directories.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub struct Chmod(Vec<Change>);

#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
enum Change {
    Octal(u32),
    /// `who` has the bits of the affected classes. `operator` is `+`, `-` or `=`.
    Symbolic {
        who: u32,
        operator: char,
        permissions: String,
    },
}

const OPERATORS: [char; 3] = ['+', '-', '='];

impl Chmod {
    /// The new permission bits of a file that has `mode`.
    pub fn apply(&self, mode: u32, is_directory: bool) -> u32 {
        self.0.iter().fold(mode & 0o7777, |mode, change| match change {
            Change::Octal(bits) => *bits,
            Change::Symbolic { who, operator, permissions } => {
                let bits = permissions.chars().map(|letter| bits(letter, mode, is_directory));
                let bits = who & bits.fold(0, |all, bits| all | bits);
                match operator {
                    '+' => mode | bits,
                    '-' => mode & !bits,
                    _ => mode & !who | bits,
                }
            }
        })
    }
}

/// The bits that a letter stands for, in all classes.
fn bits(letter: char, mode: u32, is_directory: bool) -> u32 {
    match letter {
        'r' => 0o444,
        'w' => 0o222,
        'x' => 0o111,
        'X' if is_directory || mode & 0o111 != 0 => 0o111,
        's' => 0o6000,
        't' => 0o1000,
        'u' => (mode >> 6 & 7) * 0o111,
        'g' => (mode >> 3 & 7) * 0o111,
        'o' => (mode & 7) * 0o111,
        _ => 0,
    }
}

impl FromStr for Chmod {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let changes = if text.starts_with(|first: char| first.is_ascii_digit()) {
            let bits = u32::from_str_radix(text, 8).ok().filter(|bits| *bits <= 0o7777);
            bits.map(|bits| vec![Change::Octal(bits)])
        } else {
            text.split(',').map(clause).collect::<Option<Vec<_>>>().map(|all| all.concat())
        };
        changes.map(Chmod).ok_or_else(|| {
            format!("invalid --chmod {text:?}: expected a mode such as 755 or u=rwX,go=rX")
        })
    }
}

/// Parses a clause such as `go=r+X`.
fn clause(text: &str) -> Option<Vec<Change>> {
    let mut parts = text.split(OPERATORS);
    let classes = parts.next().filter(|classes| !classes.is_empty()).unwrap_or("a");
    let who = classes.chars().try_fold(0, |who, class| match class {
        'u' => Some(who | 0o4700),
        'g' => Some(who | 0o2070),
        'o' => Some(who | 0o1007),
        'a' => Some(0o7777),
        _ => None,
    })?;
    let operators = text.chars().filter(|character| OPERATORS.contains(character));
    let changes = operators.zip(parts).map(|(operator, permissions)| {
        let is_valid = permissions.chars().all(|letter| "rwxXstugo".contains(letter));
        is_valid.then(|| Change::Symbolic { who, operator, permissions: permissions.into() })
    });
    changes.collect::<Option<Vec<_>>>().filter(|changes| !changes.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_change_as_with_chmod() {
        for (text, before, is_directory, after) in [
            ("0440", 0o100755, false, 0o440),
            ("+x", 0o644, false, 0o755),
            ("u=rwX,go=rX", 0o600, false, 0o644),
            ("u=rwX,go=rX", 0o700, false, 0o755),
            ("u=rwX,go=rX", 0o600, true, 0o755),
            ("g=u,o=", 0o754, false, 0o770),
            ("u+s-w,+t", 0o755, true, 0o5555),
        ] {
            assert_eq!(text.parse::<Chmod>().unwrap().apply(before, is_directory), after, "{text}");
        }
        for invalid in ["", "8", "17777", "rw", "u", "u+q", "u+x,"] {
            assert!(invalid.parse::<Chmod>().is_err(), "{invalid}");
        }
    }
}
