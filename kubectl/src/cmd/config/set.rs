//! `config set`, `config unset` and `config set-credentials`: edit individual kubeconfig values.

use base64::Engine;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::kubeconfig::{Kubeconfig, SECTIONS, named_entry, update};
use rkube_cli::values::entry;
use serde_json::{Map, Value, json};

const BOOLEAN_FIELDS: [&str; 3] = ["insecure-skip-tls-verify", "disable-compression", "colors"];
/// Fields that hold base64-encoded bytes.
const BASE64_FIELDS: [&str; 3] =
    ["certificate-authority-data", "client-certificate-data", "client-key-data"];

/// The flags of `set-credentials` that are not global flags.
#[derive(clap::Args, Debug)]
pub struct CredentialFlags {
    /// Command of the credential plugin
    #[arg(long, value_name = "COMMAND")]
    exec_command: Option<String>,
    /// Argument of the credential plugin; may be repeated
    #[arg(long, value_name = "ARGUMENT", value_delimiter = ',', allow_hyphen_values = true)]
    exec_arg: Vec<String>,
    /// Environment variable of the credential plugin as NAME=VALUE, or NAME- to remove it; may be
    /// repeated
    #[arg(long, value_name = "NAME=VALUE")]
    exec_env: Vec<String>,
    /// API version of the credential plugin: client.authentication.k8s.io/v1 or …/v1beta1
    #[arg(long, value_name = "VERSION")]
    exec_api_version: Option<String>,
    /// Whether the credential plugin may prompt the user: Never, IfAvailable or Always
    #[arg(long, value_name = "MODE")]
    exec_interactive_mode: Option<String>,
    /// Pass cluster information to the credential plugin
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    exec_provide_cluster_info: Option<bool>,
    /// Name of the auth provider
    #[arg(long, value_name = "NAME")]
    auth_provider: Option<String>,
    /// Auth provider setting as key=value, or key- to remove it; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    auth_provider_arg: Vec<String>,
}

impl CredentialFlags {
    /// Rejects an invalid `--exec-interactive-mode`.
    pub fn check(&self) -> Result<()> {
        match self.exec_interactive_mode.as_deref() {
            None | Some("IfAvailable" | "Never" | "Always") => Ok(()),
            Some(_) => Err(Error::msg(
                "invalid interactive mode type, can be only IfAvailable, Never, Always",
            )),
        }
    }

    /// Writes the given flags into a user's entry. An exec plugin and an auth provider are mutually exclusive, so
    /// setting one removes the other.
    pub fn write(&self, user: &mut Value) {
        if let Some(name) = &self.auth_provider {
            user["auth-provider"] = json!({"name": name, "config": null});
            remove(user, "exec");
        }
        if user["auth-provider"].is_object() {
            for argument in &self.auth_provider_arg {
                change(&mut user["auth-provider"]["config"], argument);
            }
        }
        if let Some(command) = &self.exec_command {
            if !user["exec"].is_object() {
                user["exec"] = json!({"args": null, "env": null, "provideClusterInfo": false});
            }
            user["exec"]["command"] = command.clone().into();
            remove(user, "auth-provider");
        }
        if user["exec"].is_object() {
            self.write_exec(&mut user["exec"]);
        }
    }

    fn write_exec(&self, exec: &mut Value) {
        if !self.exec_arg.is_empty() {
            exec["args"] = json!(self.exec_arg);
        }
        for (key, value) in [
            ("apiVersion", &self.exec_api_version),
            ("interactiveMode", &self.exec_interactive_mode),
        ] {
            if let Some(value) = value {
                exec[key] = value.clone().into();
            }
        }
        if let Some(provide) = self.exec_provide_cluster_info {
            exec["provideClusterInfo"] = provide.into();
        }
        for text in &self.exec_env {
            let mut list = exec["env"].as_array().cloned().unwrap_or_default();
            let name = text.split_once('=').map_or(text.trim_end_matches('-'), |(name, _)| name);
            let place = list.iter().position(|e| e["name"] == name);
            match (text.split_once('='), place) {
                (Some((_, value)), Some(at)) => list[at]["value"] = value.into(),
                (Some((_, value)), None) => list.push(json!({"name": name, "value": value})),
                (None, Some(at)) => drop(list.remove(at)),
                (None, None) => {}
            }
            exec["env"] = if list.is_empty() { Value::Null } else { list.into() };
        }
    }
}

fn remove(value: &mut Value, key: &str) {
    if let Some(map) = value.as_object_mut() {
        map.remove(key);
    }
}

/// `key=value` sets a key of a map, `key-` removes it.
fn change(map: &mut Value, text: &str) {
    match text.split_once('=') {
        Some((key, value)) => {
            if !map.is_object() {
                *map = Value::Object(Map::new());
            }
            map[key] = value.into();
        }
        None => remove(map, text.trim_end_matches('-')),
    }
}

/// Parses a dotted property into a section, an entry's name (which may contain dots) and the fields below it. Top-level
/// fields have no section and name.
fn parse_property<'a>(
    whole: &Value,
    property: &'a str,
) -> Result<(&'a str, &'a str, Vec<&'a str>)> {
    let (head, rest) = property.split_once('.').unwrap_or((property, ""));
    if !SECTIONS.iter().any(|(section, _)| *section == head) {
        return match head {
            "current-context" | "preferences" | "extensions" | "apiVersion" | "kind" => {
                Ok(("", "", property.split('.').collect()))
            }
            _ => Err(Error::msg(format!("unable to parse {property} after [] at api.Config"))),
        };
    }
    // Names may contain dots: the longest existing one wins. A new name ends at the last dot.
    let known = whole[head].as_array().into_iter().flatten().filter_map(|e| e["name"].as_str());
    let fits = |name: &&str| rest == *name || rest.starts_with(&format!("{name}."));
    let longest = known.filter(fits).map(str::len).max();
    let end = longest.unwrap_or_else(|| rest.rfind('.').unwrap_or(rest.len()));
    let fields = rest[end..].split('.').filter(|f| !f.is_empty()).collect();
    Ok((head, &rest[..end], fields))
}

fn value_of(field: &str, text: &str, raw_bytes: bool) -> Result<Value> {
    if BOOLEAN_FIELDS.contains(&field) {
        let parsed = match text {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
            "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
            _ => Err(Error::msg(format!("strconv.ParseBool: parsing {text:?}: invalid syntax"))),
        };
        return parsed.map(Value::from);
    }
    if BASE64_FIELDS.contains(&field) {
        let base64 = base64::engine::general_purpose::STANDARD;
        if raw_bytes {
            return Ok(base64.encode(text).into());
        }
        base64.decode(text).map_err(|e| {
            Error::msg(format!("error decoding input value: {}", go_base64_error(&e)))
        })?;
    }
    Ok(text.into())
}

/// Formats a base64 error as Go does.
fn go_base64_error(error: &base64::DecodeError) -> String {
    let at = match error {
        base64::DecodeError::InvalidByte(at, _)
        | base64::DecodeError::InvalidLastSymbol { offset: at, .. } => at,
        base64::DecodeError::InvalidLength(length) => length,
        base64::DecodeError::InvalidPadding => return "illegal base64 data".into(),
    };
    format!("illegal base64 data at input byte {at}")
}

/// Sets one kubeconfig property.
pub fn set(ctx: &Context, property: &str, text: &str, raw_bytes: bool) -> Result<()> {
    let config = load(ctx)?;
    let (section, name, fields) = parse_property(&config.value, property)?;
    let Some(field) = fields.last() else {
        return Err(Error::msg("can't set a map to a value: specify a field of the entry"));
    };
    let value = value_of(field, text, raw_bytes)?;
    let file = match section {
        "" => config.file_of("current-context", ""),
        section => config.file_of(section, name),
    };
    update(&file, |whole| {
        let object = if section.is_empty() { whole } else { named_entry(whole, section, name).0 };
        *entry(object, &fields) = value;
        Ok(())
    })?;
    ctx.io.line(format!("Property {property:?} set."));
    Ok(())
}

/// Removes one value, entry or section.
pub fn unset(ctx: &Context, property: &str) -> Result<()> {
    let config = load(ctx)?;
    let (section, name, fields) = parse_property(&config.value, property)?;
    if !name.is_empty() && config.entry(section, name).is_none() {
        return Err(Error::msg(format!("current map key `{name}` is invalid")));
    }
    let file = match section {
        "" => config.file_of("current-context", ""),
        section => config.file_of(section, name),
    };
    update(&file, |whole| {
        match (section, name, fields.as_slice()) {
            ("", _, ["current-context"]) => whole["current-context"] = "".into(),
            ("", _, fields) => remove_path(whole, fields),
            (section, "", _) => whole[section] = Value::Null,
            (section, name, []) => {
                if let Some(list) = whole[section].as_array_mut() {
                    list.retain(|e| e["name"] != name);
                }
            }
            (section, name, fields) => {
                let key = SECTIONS.iter().find(|(s, _)| *s == section).map_or("", |(_, k)| k);
                let list = whole[section].as_array_mut().into_iter().flatten();
                for entry in list.filter(|e| e["name"] == name) {
                    remove_path(&mut entry[key], fields);
                }
            }
        }
        Ok(())
    })?;
    ctx.io.line(format!("Property {property:?} unset."));
    Ok(())
}

fn remove_path(value: &mut Value, fields: &[&str]) {
    match fields {
        [] => {}
        [last] => remove(value, last),
        [first, rest @ ..] => {
            if let Some(inner) = value.get_mut(first) {
                remove_path(inner, rest);
            }
        }
    }
}

/// Loads the kubeconfig. A file from `--kubeconfig` that does not exist yet counts as empty.
pub fn load(ctx: &Context) -> Result<Kubeconfig> {
    match (&ctx.flags.kubeconfig, Kubeconfig::load(&ctx.flags)) {
        (Some(file), Err(_)) if !std::path::Path::new(file).exists() => {
            Ok(Kubeconfig { value: rkube_cli::kubeconfig::empty(), files: vec![file.into()] })
        }
        (_, loaded) => loaded,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn property_paths_allow_dots_in_entry_names() {
        let whole = json!({"clusters": [{"name": "a.b"}, {"name": "a"}]});
        let of = |text| parse_property(&whole, text).unwrap();
        assert_eq!(of("clusters.a.b.server"), ("clusters", "a.b", vec!["server"]));
        assert_eq!(of("clusters.a.server"), ("clusters", "a", vec!["server"]));
        assert_eq!(of("clusters.new.x.server"), ("clusters", "new.x", vec!["server"]));
        assert_eq!(of("current-context"), ("", "", vec!["current-context"]));
        assert_eq!(of("users"), ("users", "", vec![]));
        assert!(parse_property(&whole, "nope.x").is_err());
    }

    #[test]
    fn values_are_parsed_by_field_type() {
        assert_eq!(value_of("insecure-skip-tls-verify", "true", false).unwrap(), true);
        assert!(value_of("insecure-skip-tls-verify", "maybe", false).is_err());
        assert_eq!(value_of("client-key-data", "pem", true).unwrap(), "cGVt");
        assert!(value_of("client-key-data", "!!", false).is_err());
        assert_eq!(value_of("namespace", "true", false).unwrap(), "true");
    }
}
