//! Function declarations, parsed from the embedded table `functions.tbl`.

use crate::types::{OPTIONAL, Type};
use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

/// One signature of a function.
#[derive(Debug)]
pub struct Overload {
    /// The overload ID, such as `add_int64`.
    pub id: String,
    /// Whether it is a member function, called on its first argument.
    pub member: bool,
    /// The argument types, starting with a member function's receiver.
    pub args: Vec<Type>,
    pub result: Type,
    /// The number of type parameters.
    pub params: u32,
}

/// The overloads of a function, or `None` if it is not declared.
pub fn overloads(name: &str) -> Option<&'static [Overload]> {
    static ALL: LazyLock<HashMap<String, Vec<Overload>>> = LazyLock::new(|| {
        let mut all: HashMap<String, Vec<Overload>> = HashMap::new();
        for line in include_str!("functions.tbl").lines().filter(|l| !l.starts_with('#')) {
            // The table is embedded, and a test parses it.
            let (name, overload) = parse(line).expect("the table of functions is well formed");
            all.entry(name).or_default().push(overload);
        }
        all
    });
    ALL.get(name).map(Vec::as_slice)
}

fn parse(line: &str) -> Option<(String, Overload)> {
    let mut words = line.split(' ');
    let name = words.next()?;
    let id = words.next()?;
    let signature = words.next()?;
    let result = words.next()?;
    let open = if signature.starts_with('(') { 0 } else { signature.find(".(")? + 1 };
    let target = &signature[..open];
    let inside = signature[open..].strip_prefix('(')?.strip_suffix(')')?;
    let mut args = Vec::new();
    if !target.is_empty() {
        args.push(parse_type(target.strip_suffix('.')?)?);
    }
    for arg in split_top(inside) {
        args.push(parse_type(arg)?);
    }
    let result = parse_type(result)?;
    let params = args.iter().chain([&result]).map(param_count).max();
    let overload = Overload {
        id: id.into(),
        member: !target.is_empty(),
        params: params.unwrap_or(0),
        args,
        result,
    };
    Some((name.into(), overload))
}

/// The number of type parameters: the highest parameter index plus one.
fn param_count(ty: &Type) -> u32 {
    match ty {
        Type::Param(number) => number + 1,
        Type::List(item) | Type::Type(item) => param_count(item),
        Type::Map(key, value) => param_count(key).max(param_count(value)),
        Type::Opaque(_, params) => params.iter().map(param_count).max().unwrap_or(0),
        _ => 0,
    }
}

/// Splits at commas that are outside parentheses.
fn split_top(text: &str) -> Vec<&str> {
    let mut depth = 0;
    let mut start = 0;
    let mut parts = Vec::new();
    for (i, c) in text.char_indices() {
        match c {
            '(' => depth += 1,
            ')' => depth -= 1,
            ',' if depth == 0 => {
                parts.push(&text[start..i]);
                start = i + 1;
            }
            _ => {}
        }
    }
    if !text.is_empty() {
        parts.push(&text[start..]);
    }
    parts
}

fn parse_type(text: &str) -> Option<Type> {
    if let Some((head, inside)) = text.split_once('(') {
        let parts: Option<Vec<Type>> =
            split_top(inside.strip_suffix(')')?).into_iter().map(parse_type).collect();
        let mut parts = parts?.into_iter();
        return Some(match head {
            "list" => Type::list(parts.next()?),
            "map" => Type::map(parts.next()?, parts.next()?),
            "type" => Type::Type(Arc::new(parts.next()?)),
            "optional" => Type::Opaque(OPTIONAL.into(), [parts.next()?].into()),
            _ => return None,
        });
    }
    named(text).or_else(|| match text.as_bytes() {
        [letter @ b'A'..=b'C'] => Some(Type::Param(u32::from(letter - b'A'))),
        _ if text.contains('.') => Some(Type::Opaque(text.into(), Arc::new([]))),
        _ => None,
    })
}

/// Looks up a type by its simple name.
pub fn named(name: &str) -> Option<Type> {
    Some(match name {
        "dyn" => Type::Dyn,
        "null_type" => Type::Null,
        "bool" => Type::Bool,
        "int" => Type::Int,
        "uint" => Type::Uint,
        "double" => Type::Double,
        "string" => Type::String,
        "bytes" => Type::Bytes,
        "timestamp" | "google.protobuf.Timestamp" => Type::Timestamp,
        "duration" | "google.protobuf.Duration" => Type::Duration,
        _ => return None,
    })
}

/// The type that an identifier denotes, as in `type(x) == string`.
pub fn type_constant(name: &str) -> Option<Type> {
    Some(match name {
        "dyn" | "timestamp" | "duration" => return None,
        "list" => Type::list(Type::Dyn),
        "map" => Type::map(Type::Dyn, Type::Dyn),
        "type" => Type::Type(Arc::new(Type::Dyn)),
        "optional_type" => Type::optional(Type::Dyn),
        "net.IP" | "net.CIDR" | "kubernetes.URL" | "kubernetes.Quantity" | "kubernetes.Semver" => {
            Type::Opaque(name.into(), Arc::new([]))
        }
        _ => named(name)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_function_table() {
        let index = overloads("_[_]").unwrap();
        assert_eq!(index[1].args, vec![Type::map(Type::Param(0), Type::Param(1)), Type::Param(0)]);
        assert_eq!(index[1].params, 2);
        let query = &overloads("getQuery").unwrap()[0];
        assert!(query.member);
        assert_eq!(query.result.to_string(), "map(string, list(string))");
        assert_eq!(overloads("sum").unwrap().len(), 4);
        assert!(overloads("now").is_none());
    }
}
