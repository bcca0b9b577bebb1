//! Merges the files of a project as they are written, with their variables, for `config --no-interpolate`.
//!
//! Short syntax cannot be parsed before its variables are known, so it stays wherever the merge permits. Loading the
//! result in the project's directory gives the model of the files.

use crate::context::Context;
use crate::error::Error;
use crate::files::Files;
use crate::merge::{apply_tags, merge};
use crate::project::Options;
use crate::schema::{Merge, PROJECT, Type};
use crate::tree::{Kind, Node, Tag};
use crate::{assemble, discover};
use serde_json::Value;

/// Merges the files without substituting variables, and without validating them.
///
/// # Errors
/// If a file is missing, is not YAML, or refers to other Compose files.
pub fn load_as_written(options: &Options, files: &dyn Files) -> Result<Value, Error> {
    let context = &mut Context::new(files, &options.working_dir);
    let inputs = discover::inputs(context, options)?;
    let sources = assemble::read(context, inputs.required_files()?)?;
    let mut project = Node::map([], &context.start_of(&sources[0].path));
    for mut document in sources.into_iter().flat_map(|source| source.documents) {
        check_document(&document)?;
        align(context, &mut project, &mut document, &PROJECT)?;
        project = merge(project, document, &PROJECT);
        apply_tags(&mut project);
    }
    if let Some(name) = inputs.explicit_name(options)? {
        let name = Node::new(name, &project.at);
        project.fields().insert("name".into(), name);
    }
    Ok(project.to_json())
}

fn check_document(document: &Node) -> Result<(), Error> {
    if !matches!(document.kind, Kind::Map(_) | Kind::Null) {
        return Err(document.expected("a mapping"));
    }
    let mut extended =
        document.entries("services").filter_map(|(_, service)| service.get("extends"));
    match document.get("include").or_else(|| extended.next()) {
        Some(reference) => Err(reference.error(
            "`include` and `extends` need the values of the variables; omit --no-interpolate",
        )),
        None => Ok(()),
    }
}

/// Gives the values that both sides define the form that [`merge`] expects.
fn align(
    context: &mut Context,
    base: &mut Node,
    over: &mut Node,
    schema: &Type,
) -> Result<(), Error> {
    if over.tag.is_some() || base.is_null() || over.is_null() {
        return Ok(());
    }
    let is_list = |node: &Node| matches!(node.kind, Kind::List(_));
    let are_lists = is_list(base) && is_list(over) && matches!(schema.core(), Type::List(..));
    if !are_lists {
        to_long_syntax(context, base, schema)?;
        to_long_syntax(context, over, schema)?;
    }
    match (&mut base.kind, &mut over.kind, schema.core()) {
        (Kind::Map(earlier), Kind::Map(later), _) => {
            for (key, value) in later {
                if let Some(old) = earlier.get_mut(key) {
                    align(context, old, value, schema.child(key))?;
                }
            }
        }
        // Which items replace each other depends on their variables. A load decides that within one list, too.
        (Kind::List(earlier), Kind::List(later), Type::List(_, Merge::Unique(_))) => {
            later.splice(..0, std::mem::take(earlier));
            over.tag = Some(Tag::Override);
        }
        _ => {}
    }
    Ok(())
}

fn to_long_syntax(context: &mut Context, node: &mut Node, schema: &Type) -> Result<(), Error> {
    let rewrite = match schema {
        Type::Short(rewrite, _) => rewrite,
        Type::Nullable(inner) | Type::Printed(_, inner) => {
            return to_long_syntax(context, node, inner);
        }
        _ => return Ok(()),
    };
    let was_list = matches!(node.kind, Kind::List(_));
    let at = node.at.clone();
    node.kind = rewrite(node.clone(), context).map_err(|error| error.or_at(&at))?.kind;
    // Variables are not substituted in keys.
    if was_list
        && let Kind::Map(entries) = &node.kind
        && let Some((key, value)) = entries.iter().find(|(key, _)| key.contains('$'))
    {
        return Err(value.error(format!(
            "{key:?} cannot be merged without the value of its variable; omit --no-interpolate"
        )));
    }
    Ok(())
}
