//! Semantic version functions.

use crate::evaluated::Evaluated;
use crate::evaluated::{Builtin, no_overload};
use crate::semver::Semver;
use crate::value::Value;
use std::sync::Arc;

fn read(args: &[Value]) -> Option<Option<Semver>> {
    match args {
        [Value::String(s)] | [Value::String(s), Value::Bool(false)] => Some(Semver::parse(s)),
        [Value::String(s), Value::Bool(true)] => Some(Semver::parse_tolerant(s)),
        _ => None,
    }
}

/// Looks up the implementation of a semantic version function.
pub fn builtin(name: &str) -> Option<Builtin> {
    Some(match name {
        "semver" => |args| match read(args) {
            Some(Some(version)) => Ok(Value::Semver(Arc::new(version))),
            Some(None) => Err("invalid semantic version".into()),
            None => no_overload(),
        },
        "isSemver" => |args| match read(args) {
            Some(version) => Ok(version.is_some().into()),
            None => no_overload(),
        },
        "major" => |args| part(args, 0),
        "minor" => |args| part(args, 1),
        "patch" => |args| part(args, 2),
        _ => return None,
    })
}

fn part(args: &[Value], place: usize) -> Evaluated {
    match args {
        [Value::Semver(version)] => Ok(Value::Int(version.numbers[place] as i64)),
        _ => no_overload(),
    }
}
