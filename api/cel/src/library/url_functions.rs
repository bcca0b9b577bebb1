//! URL functions.

use crate::evaluated::Evaluated;
use crate::evaluated::{Builtin, no_overload};
use crate::url::{Url, port_of};
use crate::value::{Key, Map, Value};
use std::sync::Arc;

/// Looks up the implementation of a URL function.
pub fn builtin(name: &str) -> Option<Builtin> {
    Some(match name {
        "url" => |args| match args {
            [Value::String(s)] => Ok(Value::Url(Arc::new(Url::parse(s)?))),
            _ => no_overload(),
        },
        "isURL" => |args| match args {
            [Value::String(s)] => Ok(Url::parse(s).is_ok().into()),
            _ => no_overload(),
        },
        "getScheme" => |args| part(args, |url| url.scheme.as_str().into()),
        "getHost" => |args| part(args, |url| url.host.as_str().into()),
        "getHostname" => |args| part(args, |url| url.hostname().into()),
        "getPort" => |args| part(args, |url| port_of(&url.host).unwrap_or_default().into()),
        "getEscapedPath" => |args| part(args, |url| url.path.as_str().into()),
        "getQuery" => |args| part(args, query),
        _ => return None,
    })
}

fn part(args: &[Value], of: fn(&Url) -> Value) -> Evaluated {
    match args {
        [Value::Url(url)] => Ok(of(url)),
        _ => no_overload(),
    }
}

fn query(url: &Url) -> Value {
    let pairs = url.pairs().into_iter().map(|(key, values)| {
        let values: Vec<Value> = values.into_iter().map(Value::from).collect();
        (Key::String(key.into()), values.into())
    });
    Value::Map(Arc::new(pairs.collect::<Map>()))
}
