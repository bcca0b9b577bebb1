//! Plans `RUN --mount`.

use rkube_api::size;
use std::collections::BTreeMap;

use crate::flags::boolean;
use crate::stage::State;
use crate::{Mount, Root, Sharing, path};

/// The value of `from=`.
pub(crate) fn source_name(text: &str) -> Option<String> {
    let (_, name) = split(text).into_iter().rfind(|(key, _)| key == "from")?;
    name.filter(|name| !name.is_empty())
}

/// Splits `KEY[=VALUE],...`. Double quotes protect commas.
fn split(text: &str) -> Vec<(String, Option<String>)> {
    let mut is_quoted = false;
    let fields = text.split(|character| {
        is_quoted ^= character == '"';
        character == ',' && !is_quoted
    });
    let field = |field: &str| {
        let field =
            field.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(field);
        let (key, value) =
            field.split_once('=').map_or((field, None), |(key, value)| (key, Some(value)));
        (key.to_ascii_lowercase(), value.map(String::from))
    };
    fields.map(field).collect()
}

/// The options that are not read yet, under their canonical names.
struct Fields(BTreeMap<String, String>);

impl Fields {
    fn parse(state: &State, text: &str) -> Result<Self, String> {
        let mut fields = BTreeMap::new();
        for (key, value) in split(text) {
            let value = match (key.as_str(), value) {
                ("from", Some(name)) => name,
                (_, Some(value)) => state.expand(&value)?,
                ("ro" | "readonly" | "rw" | "readwrite" | "required", None) => "true".into(),
                (_, None) => return Err(format!("expected KEY=VALUE, not {key:?}")),
            };
            let (key, value) = match key.as_str() {
                "src" => ("source", value),
                "dst" | "destination" => ("target", value),
                "ro" => ("readonly", value),
                "rw" | "readwrite" => ("readonly", (!boolean(&key, &value)?).to_string()),
                other => (other, value),
            };
            fields.insert(key.to_owned(), value);
        }
        Ok(Fields(fields))
    }

    fn text(&mut self, key: &str) -> Option<String> {
        self.0.remove(key).filter(|value| !value.is_empty())
    }

    fn boolean(&mut self, key: &str, default: bool) -> Result<bool, String> {
        self.text(key).map_or(Ok(default), |value| boolean(key, &value))
    }

    fn number(&mut self, key: &str, radix: u32, default: u32) -> Result<u32, String> {
        let Some(value) = self.0.remove(key) else { return Ok(default) };
        u32::from_str_radix(&value, radix).map_err(|_| format!("invalid {key} {value:?}"))
    }

    /// `mode`, `uid` and `gid`.
    fn permissions(&mut self, default_mode: u32) -> Result<(u32, u32, u32), String> {
        let mode = self.number("mode", 8, default_mode)? & 0o7777;
        Ok((mode, self.number("uid", 10, 0)?, self.number("gid", 10, 0)?))
    }
}

/// Returns `None` for an optional secret that is absent.
pub(crate) fn plan(
    state: &State,
    text: &str,
    roots: &BTreeMap<String, Root>,
) -> Result<Option<Mount>, String> {
    let mut fields = Fields::parse(state, text)?;
    let kind = fields.text("type").map_or("bind".into(), |kind| kind.to_ascii_lowercase());
    let written_target = fields.text("target");
    let target = || match state.absolute(written_target.as_deref().unwrap_or(".")) {
        target if target == "/" => Err("a target other than / is required".to_owned()),
        target => Ok(target),
    };
    let origin = |fields: &mut Fields, default: Root| {
        let from = fields.text("from").and_then(|name| roots.get(&name).cloned());
        (from.unwrap_or(default), path::clean(&fields.text("source").unwrap_or_default()))
    };
    let mount = match kind.as_str() {
        "bind" => {
            let (from, source) = origin(&mut fields, Root::Context(None));
            Some(Mount::Bind {
                target: target()?,
                from,
                source,
                read_only: fields.boolean("readonly", true)?,
            })
        }
        "cache" => {
            let (from, source) = origin(&mut fields, Root::Scratch);
            let (mode, uid, gid) = fields.permissions(0o755)?;
            let sharing =
                match fields.text("sharing").map(|text| text.to_ascii_lowercase()).as_deref() {
                    None | Some("shared") => Sharing::Shared,
                    Some("private") => Sharing::Private,
                    Some("locked") => Sharing::Locked,
                    Some(_) => return Err("sharing must be shared, private or locked".into()),
                };
            let target = target()?;
            let read_only = fields.boolean("readonly", false)?;
            let id = fields.text("id").unwrap_or_else(|| target.clone());
            Some(Mount::Cache { target, id, sharing, read_only, from, source, mode, uid, gid })
        }
        "tmpfs" => {
            let size = fields
                .text("size")
                .map(|text| size::parse(&text))
                .transpose()
                .map_err(|error| error.to_string())?;
            Some(Mount::Tmpfs { target: target()?, size: size.filter(|size| *size > 0) })
        }
        "secret" => secret(state, &mut fields, written_target.is_some().then(target).transpose()?)?,
        "ssh" => return Err("ssh mounts are not supported: pass a key with --secret".into()),
        _ => return Err("type must be bind, cache, secret or tmpfs".into()),
    };
    // Docker accepts `id` on any mount; it only names caches and secrets.
    fields.text("id");
    match fields.0.keys().next() {
        Some(key) => Err(format!("a {kind} mount has no option {key:?}")),
        None => Ok(mount),
    }
}

fn secret(
    state: &State,
    fields: &mut Fields,
    target: Option<String>,
) -> Result<Option<Mount>, String> {
    let id = match (fields.text("id"), fields.text("source")) {
        (Some(_), Some(_)) => return Err("id and source exclude each other".into()),
        (id, source) => id.or(source).or_else(|| path::file_name(target.as_deref()?)),
    };
    let id = id.ok_or("id or target is required")?;
    let env = fields.text("env");
    let target = match target {
        None if env.is_none() => {
            let name = path::file_name(&id).ok_or_else(|| format!("invalid id {id:?}"))?;
            Some(format!("/run/secrets/{name}"))
        }
        target => target,
    };
    let (mode, uid, gid) = fields.permissions(0o400)?;
    // A secret is always read-only.
    fields.boolean("readonly", true)?;
    match (state.settings.options.secrets.contains(&id), fields.boolean("required", false)?) {
        (true, _) => Ok(Some(Mount::Secret { id, target, env, mode, uid, gid })),
        (false, true) => {
            Err(format!("the secret {id:?} is required: pass --secret id={id},src=FILE"))
        }
        (false, false) => Ok(None),
    }
}
