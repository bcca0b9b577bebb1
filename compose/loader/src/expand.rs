//! Validates a tree against the schema and converts it to its canonical form: long syntax, typed scalars and absolute
//! paths. Files are merged only in that form.

use crate::context::Context;
use crate::error::{Error, suggestion};
use crate::paths::{self, Scope};
use crate::schema::{Field, Merge, Presence, Type};
use crate::tree::{Kind, Map, NODE_SIZE, Node, child_path};
use crate::{extension, merge, shell, units};

/// The key under which a bind mount records whether its source was a relative or `~` path. It is never printed.
pub const RELATIVE_KEY: &str = "x-#relative";

/// Converts the node at `path`. Null values and missing keys pass, because another file may supply them;
/// [`check_complete`] rejects those that remain.
pub fn expand(
    context: &mut Context,
    scope: Scope,
    node: Node,
    schema: &Type,
    path: &str,
) -> Result<Node, Error> {
    let at = node.at.clone();
    let tag = node.tag;
    let locate = |error: Error| error.or_at(&at).within(path);
    let kind = match (schema, node.kind) {
        (Type::Text, Kind::Null) => "".into(),
        (Type::Any, kind) | (_, kind @ Kind::Null) => kind,
        (Type::Short(rewrite, inner), kind) => {
            let long = rewrite(Node::new(kind, &at), context).map_err(locate)?;
            expand(context, scope, long, inner, path)?.kind
        }
        (Type::Nullable(inner) | Type::Printed(_, inner), kind)
        | (Type::IntOr(inner), kind @ Kind::Map(_)) => {
            expand(context, scope, Node::new(kind, &at), inner, path)?.kind
        }
        (Type::List(inner, rule), Kind::List(items)) => {
            let items = items.into_iter().map(|item| expand(context, scope, item, inner, path));
            let items = items.collect::<Result<_, _>>()?;
            Kind::List(if let Merge::Unique(key) = rule {
                merge::unique(items, *key)
            } else {
                items
            })
        }
        (Type::Map(_) | Type::Named(_) | Type::Object(_), Kind::Map(entries)) => {
            if let Type::Object(fields) = schema {
                extension::check(context, fields, &entries, path)?;
            }
            let mut map = Map::new();
            for (key, value) in entries {
                check_key(schema, &key).map_err(|error| error.or_at(&value.at).within(path))?;
                let path = child_path(path, &key);
                context.charge(path.len()).map_err(|error| error.or_at(&value.at))?;
                let value = expand(context, scope, value, schema.child(&key), &path)?;
                map.insert(key, value);
            }
            Kind::Map(map)
        }
        (Type::Mount(inner), kind) => {
            let mut mount = expand(context, scope, Node::new(kind, &at), inner, path)?;
            resolve_bind_source(&mut mount, scope).map_err(locate)?;
            context.charge(mount.text("source").len()).map_err(locate)?;
            mount.kind
        }
        (_, kind) => scalar(context, scope, &Node::new(kind, &at), schema).map_err(locate)?,
    };
    if let Kind::String(text) = &kind {
        context.charge(text.len()).map_err(locate)?;
    }
    Ok(Node { kind, at, tag })
}

fn resolve_bind_source(mount: &mut Node, scope: Scope) -> Result<(), Error> {
    if mount.text("type") == "bind" {
        let source = mount.get_mut("source");
        let source =
            source.ok_or_else(|| Error::new("a bind mount requires the key \"source\""))?;
        let resolved = scope.resolve(source.string()?)?;
        let is_relative = source.string()? != resolved;
        source.kind = resolved.into();
        mount.set_default(RELATIVE_KEY, Kind::Bool(is_relative));
    }
    Ok(())
}

fn check_key(schema: &Type, key: &str) -> Result<(), Error> {
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    match schema {
        Type::Object(fields) if !key.starts_with("x-") && fields.iter().all(|f| f.0 != key) => {
            let hint = match key {
                "apiVersion" | "kind" => {
                    "; this is a Kubernetes manifest: run `rkubectl apply -f FILE`".into()
                }
                _ => suggestion(key, fields.iter().map(|field| field.0)),
            };
            Err(Error::new(format!("unknown key {key:?}{hint}")))
        }
        Type::Named(_) if key.is_empty() || !key.bytes().all(is_name) => Err(Error::new(format!(
            "invalid name {key:?}: only letters, digits, '.', '_' and '-' are allowed"
        ))),
        _ => Ok(()),
    }
}

/// Converts a value that has no parts with types of their own.
fn scalar(context: &mut Context, scope: Scope, node: &Node, schema: &Type) -> Result<Kind, Error> {
    let invalid =
        |text: &str, expected: &str| node.error(format!("expected {expected}, found {text:?}"));
    Ok(match schema {
        Type::String => node.string()?.into(),
        Type::Checked(is_valid, expected) => match node.string()? {
            text if is_valid(text) => text.into(),
            text => return Err(invalid(text, expected)),
        },
        Type::Choice(choices) => match node.string()? {
            text if choices.contains(&text) => text.into(),
            text => return Err(invalid(text, &format!("one of {choices:?}"))),
        },
        Type::Text | Type::Variable => units::text(node)?.into(),
        Type::Bool => Kind::Bool(units::boolean(node)?),
        Type::Int(min, max) => match units::integer(node)? {
            number if number < *min => return Err(node.error(format!("must be at least {min}"))),
            number if number > *max => return Err(node.error(format!("must be at most {max}"))),
            number => Kind::Int(number),
        },
        Type::IntOr(_) => Kind::Int(units::integer(node)?),
        Type::Float => Kind::Float(units::float(node)?),
        Type::Bytes => units::bytes(node)?.to_string().into(),
        Type::Duration => units::duration(node)?.into(),
        Type::FileMode => units::file_mode(node)?.into(),
        Type::Path => scope.resolve(node.string()?)?.into(),
        Type::ComposeFile => scope.resolve(paths::require_local(node.string()?)?)?.into(),
        Type::BuildContext => match node.string()? {
            text if text.is_empty() || text.starts_with("service:") => text.into(),
            text if paths::is_remote(text) => text.into(),
            text => scope.resolve(text)?.into(),
        },
        Type::MountTarget => paths::clean_target(node.string()?).into(),
        Type::Command => Kind::List(command(context, node)?),
        Type::List(..) => return Err(node.expected("a list")),
        _ => return Err(node.expected("a mapping")),
    })
}

fn command(context: &mut Context, node: &Node) -> Result<Vec<Node>, Error> {
    let text = match &node.kind {
        Kind::List(words) => return words.iter().map(|w| w.string().map(|_| w.clone())).collect(),
        Kind::String(text) => text,
        _ => return Err(node.expected("a string or a list of strings")),
    };
    let shell::Words { words, operator } = shell::split(text)?;
    if let Some(operator) = operator {
        let line = node.at.line;
        let message = format!(
            "the command of line {line} ends at the unquoted {operator:?}, because no shell runs it; \
             write sh -c '...' to use one"
        );
        context.warn(&node.at, message);
    }
    context.charge(words.len() * NODE_SIZE)?;
    Ok(words.into_iter().map(|word| Node::new(word, &node.at)).collect())
}

/// Rejects null values and missing keys in a tree that is fully merged.
pub fn check_complete(node: &Node, schema: &Type, path: &str) -> Result<(), Error> {
    match (&node.kind, schema.core()) {
        (Kind::Null, _) if !schema.allows_null() => {
            Err(node.error("a value is required; set one or remove the key").within(path))
        }
        (Kind::List(items), Type::List(inner, _)) => {
            items.iter().try_for_each(|item| check_complete(item, inner, path))
        }
        (Kind::Map(_), Type::IntOr(inner)) => check_complete(node, inner, path),
        (Kind::Map(map), core @ (Type::Map(_) | Type::Named(_) | Type::Object(_))) => {
            let is_missing = |Field(key, _, presence): &&Field| {
                matches!(presence, Presence::Required | Presence::RequiredExplicit)
                    && !map.contains_key(*key)
            };
            if let Type::Object(fields) = core
                && let Some(Field(key, ..)) = fields.iter().find(is_missing)
            {
                return Err(node.error(format!("the key {key:?} is required")).within(path));
            }
            map.iter().try_for_each(|(key, value)| {
                check_complete(value, core.child(key), &child_path(path, key))
            })
        }
        _ => Ok(()),
    }
}
