//! Finds rkube's own key where it would be ignored like the extensions of other programs.

use crate::context::Context;
use crate::error::{Error, suggestion};
use crate::schema::Field;
use crate::tree::Map;

pub const KEY: &str = "x-rkube";

/// Rejects the key in an object that does not have it among its `fields`, and warns of similar keys.
pub fn check(
    context: &mut Context,
    fields: &[Field],
    entries: &Map,
    path: &str,
) -> Result<(), Error> {
    for (key, value) in entries.iter().filter(|(key, _)| key.starts_with("x-")) {
        if is_misspelled(key) {
            context.warn(&value.at, format!("the key {key:?} is ignored; did you mean {KEY:?}?"));
        }
    }
    let Some(extension) = entries.get(KEY) else { return Ok(()) };
    if fields.iter().any(|Field(name, ..)| *name == KEY) {
        return Ok(());
    }
    let is_for_volume = extension.get("class").is_some() || extension.get("size").is_some();
    let place = if is_for_volume {
        let source = entries.get("source").and_then(|source| source.as_str());
        format!("to volumes.{} at the top level", source.unwrap_or("NAME"))
    } else {
        "directly below the name of a service".into()
    };
    Err(extension.error(format!("{KEY} has no effect here; move it {place}")).within(path))
}

fn is_misspelled(key: &str) -> bool {
    let first_part = key.split('.').next().unwrap_or(key);
    key != KEY && !suggestion(first_part, [KEY].into_iter()).is_empty()
}
