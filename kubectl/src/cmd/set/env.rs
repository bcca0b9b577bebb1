//! `set env`: sets variables from the command line, ConfigMaps and Secrets, and lists them.

use base64::Engine;
use rkube_api::object::{list as items, text};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::resource::{self, Info};
use rkube_cli::values::key_value;
use serde_json::{Value, json};

/// The sources of variables other than the command line.
#[derive(clap::Args, Debug, Default)]
pub struct EnvSource {
    /// Source of the variables: configmap/NAME or secret/NAME
    #[arg(long, default_value = "", hide_default_value = true)]
    pub from: String,
    /// With --from: keys to import
    #[arg(long, value_delimiter = ',')]
    keys: Vec<String>,
    /// Prefix for the variable names
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Environment variable as NAME=VALUE
    #[arg(long, short = 'e')]
    pub env: Vec<String>,
    /// Replace existing variables
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true", action = clap::ArgAction::Set)]
    pub overwrite: bool,
    /// With --list: resolve references to their values
    #[arg(long)]
    pub resolve: bool,
}

/// Builds a variable for each key of the ConfigMap or Secret given by `--from`.
pub async fn imported(ctx: &Context, source: &EnvSource) -> Result<Vec<Value>> {
    if source.from.is_empty() {
        return Ok(Vec::new());
    }
    let Some((kind, name)) = source.from.split_once('/') else {
        return Err(Error::msg(format!(
            "--from must be configmap/NAME or secret/NAME, not {:?}",
            source.from
        )));
    };
    let info = resource::bare(ctx, ctx.resource(kind).await?, name).await?;
    let field = match info.resource.kind.as_str() {
        "ConfigMap" => "configMapKeyRef",
        "Secret" => "secretKeyRef",
        other => {
            return Err(Error::msg(format!("unsupported resource specified in --from: {other}")));
        }
    };
    let object = ctx.http().await?.get(&info.path()).await?;
    let mut keys: Vec<&String> =
        object["data"].as_object().into_iter().flat_map(|m| m.keys()).collect();
    keys.sort();
    let selected = keys.into_iter().filter(|k| source.keys.is_empty() || source.keys.contains(k));
    Ok(selected
        .map(|key| {
            let name_made = variable_name(key);
            if name_made != *key {
                ctx.io.note(format!("Warning: key {key} transferred to {name_made}"));
            }
            let variable = format!("{}{name_made}", source.prefix);
            json!({"name": variable, "valueFrom": {field: {"name": name, "key": key}}})
        })
        .collect())
}

/// Converts a key to a variable name: `a.b-c` becomes `A_B_C`.
fn variable_name(key: &str) -> String {
    key.chars()
        .map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' })
        .collect()
}

/// Rejects variable names that kubectl does not accept, even if the server would.
pub fn check_name(name: &str) -> Result<()> {
    const INVALID_NAME_MESSAGE: &str = "a valid environment variable name must consist of alphabetic characters, digits, '_', '-', or '.', and must not start with a digit (e.g. 'my.env-name',  or 'MY_ENV.NAME',  or 'MyEnvName1', regex used for validation is '[-._a-zA-Z][-._a-zA-Z0-9]*')";
    let allowed = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    let shaped = name.chars().all(allowed) && name.starts_with(|c: char| !c.is_ascii_digit());
    let why = match name {
        _ if !shaped => INVALID_NAME_MESSAGE,
        "." => "must not be '.'",
        ".." => "must not be '..'",
        _ if name.starts_with("..") => "must not start with '..'",
        _ => return Ok(()),
    };
    Err(Error::msg(format!("{name:?} is not a valid key name: {why}")))
}

/// Sets and removes variables.
pub fn change(
    containers: Vec<&mut Value>,
    settings: &[String],
    imported: &[Value],
    overwrite: bool,
) -> Result<()> {
    if containers.is_empty() {
        return Err(Error::msg("does not have any containers matching the name that was given"));
    }
    for container in containers {
        let mut variables = container["env"].as_array().cloned().unwrap_or_default();
        for entry in imported {
            put(&mut variables, entry.clone(), overwrite)?;
        }
        for setting in settings {
            match (key_value(setting), setting.strip_suffix('-')) {
                (Some((name, value)), _) => {
                    check_name(name)?;
                    put(&mut variables, json!({"name": name, "value": value}), overwrite)?;
                }
                (None, Some(name)) => variables.retain(|v| v["name"] != name),
                (None, None) => return Err(Error::msg(format!("invalid env: {setting}"))),
            }
        }
        let had = container.get("env").is_some();
        if !variables.is_empty() {
            container["env"] = variables.into();
        } else if had && let Some(map) = container.as_object_mut() {
            map.remove("env");
        }
    }
    Ok(())
}

fn put(variables: &mut Vec<Value>, entry: Value, overwrite: bool) -> Result<()> {
    match variables.iter_mut().find(|v| v["name"] == entry["name"]) {
        Some(_) if !overwrite => {
            let name = text(&entry["name"]);
            return Err(Error::msg(format!(
                "'{name}' already has a value, and --overwrite is false"
            )));
        }
        Some(old) => *old = entry,
        None => variables.push(entry),
    }
    Ok(())
}

/// Prints the variables of containers.
pub async fn list(
    ctx: &Context,
    containers: Vec<&mut Value>,
    info: &Info,
    resolve: bool,
) -> Result<()> {
    for container in containers {
        ctx.io.line(format!(
            "# {} {}, container {}",
            info.resource.kind,
            info.name,
            text(&container["name"])
        ));
        for v in items(&container["env"]) {
            let name = text(&v["name"]);
            let from = &v["valueFrom"];
            if !from.is_object() {
                ctx.io.line(format!("{name}={}", text(&v["value"])));
                continue;
            }
            match resolved(ctx, from, info, resolve).await? {
                Some(value) => ctx.io.line(format!("{name}={value}")),
                None => ctx.io.line(format!("# {name} from {}", env_source(from))),
            }
        }
    }
    Ok(())
}

/// The current value of a ConfigMap or Secret key reference. `None` for other references, or if `resolve` is false.
async fn resolved(
    ctx: &Context,
    from: &Value,
    info: &Info,
    resolve: bool,
) -> Result<Option<String>> {
    for (field, plural) in [("configMapKeyRef", "configmaps"), ("secretKeyRef", "secrets")] {
        if !resolve || !from[field].is_object() {
            continue;
        }
        let mut reference =
            resource::bare(ctx, ctx.resource(plural).await?, text(&from[field]["name"])).await?;
        reference.namespace = info.namespace.clone();
        let object = ctx.http().await?.get(&reference.path()).await?;
        let value = text(&object["data"][text(&from[field]["key"])]).to_owned();
        if plural == "configmaps" {
            return Ok(Some(value));
        }
        let bytes = base64::engine::general_purpose::STANDARD.decode(&value).unwrap_or_default();
        return Ok(Some(String::from_utf8_lossy(&bytes).into_owned()));
    }
    Ok(None)
}

/// Describes the source of a variable's value.
fn env_source(from: &Value) -> String {
    let text = |v: &Value| v.as_str().unwrap_or("").to_owned();
    for (field, word) in [("secretKeyRef", "secret"), ("configMapKeyRef", "configmap")] {
        if from[field].is_object() {
            return format!(
                "{word} {}, key {}",
                text(&from[field]["name"]),
                text(&from[field]["key"])
            );
        }
    }
    match from["fieldRef"]["fieldPath"].as_str() {
        Some(path) => format!("field path {path}"),
        None => format!("resource field {}", text(&from["resourceFieldRef"]["resource"])),
    }
}
