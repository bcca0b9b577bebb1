//! Helpers for JSON objects and for the values of arguments.

use serde_json::Value;

/// The value at a path of keys. Missing maps are created.
pub fn entry<'a>(object: &'a mut Value, path: &[&str]) -> &'a mut Value {
    path.iter().fold(object, |here, key| {
        if !here.is_object() {
            *here = Value::Object(Default::default());
        }
        &mut here[*key]
    })
}

/// Splits `key=value` at the first `=`.
pub fn key_value(text: &str) -> Option<(&str, &str)> {
    text.split_once('=').filter(|(k, _)| !k.is_empty())
}

/// Removes a key from the map at a path.
pub fn remove(object: &mut Value, parent: &[&str], key: &str) -> Option<Value> {
    rkube_api::meta::at_mut(object, parent)?.as_object_mut()?.remove(key)
}

/// Parses the URL of an API server.
pub fn endpoint(text: &str) -> Result<String, &'static str> {
    let url = rkube_client::token::https_url(text).map_err(|_| "expected https://HOST:6443")?;
    Ok(url.to_string().trim_end_matches('/').into())
}

/// Text of this many bytes from a cryptographically secure generator, in hexadecimal.
pub fn random_hex<const BYTES: usize>() -> String {
    rkube_api::hex(&rand::random::<[u8; BYTES]>())
}
