//! The functions of named formats: `format.dns1123Label().validate(name)`.

use crate::evaluated::EvalError;
use crate::evaluated::{Builtin, no_overload};
use crate::format::named;
use crate::value::Value;
use std::sync::Arc;

/// Looks up the implementation of a format function.
pub fn builtin(name: &str) -> Option<Builtin> {
    macro_rules! formats {
        ($($name:literal),*) => {
            match name {
                $(concat!("format.", $name) => {
                    let made: Builtin = |_| {
                        named($name).map(Value::Format).ok_or(EvalError::NoOverload)
                    };
                    return Some(made);
                })*
                _ => {}
            }
        };
    }
    formats!(
        "dns1123Label",
        "dns1123LabelPrefix",
        "dns1123Subdomain",
        "dns1123SubdomainPrefix",
        "dns1035Label",
        "dns1035LabelPrefix",
        "qualifiedName",
        "labelValue",
        "uri",
        "uuid",
        "byte",
        "date",
        "datetime"
    );
    Some(match name {
        "format.named" => |args| match args {
            [Value::String(s)] => Ok(Value::Optional(named(s).map(|f| Arc::new(Value::Format(f))))),
            _ => no_overload(),
        },
        "validate" => |args| match args {
            [Value::Format(format), Value::String(text)] => {
                let errors: Vec<Value> =
                    format.validate(text).into_iter().map(Value::from).collect();
                let some = (!errors.is_empty()).then(|| Arc::new(Value::from(errors)));
                Ok(Value::Optional(some))
            }
            _ => no_overload(),
        },
        _ => return None,
    })
}
