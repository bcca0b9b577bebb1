//! `--config FILE`: a YAML map from flag names to values.
//!
//! Each key becomes a flag before those on the command line, unless its environment variable is set. The command line
//! therefore overrides the environment, which overrides the file.

use crate::args::DATA_DIR;
use anyhow::{Context, Result, bail};
use clap::error::{ContextKind, ErrorKind as UsageErrorKind};
use rkube_api::yaml;
use rkube_wire::machine::PER_FAMILY_FLAGS;
use serde_yaml::Value;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::Path;

/// The configuration of the installed service.
pub const SERVICE_FILE: &str = "/etc/rkube/config.yaml";
/// The subcommands that take a configuration file.
const CONFIGURABLE_SUBCOMMANDS: [&str; 3] = ["up", "server", "agent"];
/// The boolean flags whose absence differs from `false`.
const THREE_VALUED_FLAGS: [&str; 1] = ["backup-volumes"];

/// Inserts the flags from the configuration file, if `args` names one. `command` defines the environment variables.
pub fn expand(args: Vec<OsString>, command: &clap::Command) -> Result<Vec<OsString>> {
    let subcommand = subcommand_index(&args).and_then(|at| command.find_subcommand(&args[at]));
    expand_for(args, Path::new(""), |key| {
        let mut flags =
            subcommand.into_iter().chain([command]).flat_map(clap::Command::get_arguments);
        let variable = flags.find(|flag| flag.get_long() == Some(key)).and_then(clap::Arg::get_env);
        variable.is_some_and(|variable| std::env::var_os(variable).is_some())
    })
}

/// Like [`expand`], for a process with the given working directory. `is_set` returns whether the environment sets a key.
pub fn expand_for(
    args: Vec<OsString>,
    cwd: &Path,
    is_set: impl Fn(&str) -> bool,
) -> Result<Vec<OsString>> {
    let Some(path) = config_path(&args) else { return Ok(args) };
    let bytes = rkube_process::input::read(cwd.join(&path))
        .with_context(|| format!("failed to read the configuration file {path}"))?;
    let text = rkube_api::text::decode(&bytes).map_err(anyhow::Error::from);
    let from_file = text
        .and_then(|text| flags(&text, is_set))
        .with_context(|| format!("invalid configuration file {path}"))?;
    let Some(at) = subcommand_index(&args).map(|i| i + 1) else {
        bail!("--config is supported only by {}", CONFIGURABLE_SUBCOMMANDS.join(", "));
    };
    let mut all = args;
    all.splice(at..at, from_file.into_iter().map(OsString::from));
    Ok(all)
}

/// Rewords a usage error about a flag that [`expand`] has added to the `typed` arguments.
pub fn explain(error: &clap::Error, typed: &[OsString], expanded: &[OsString]) -> Option<String> {
    let flag = format!("--{}", rejected_key(error)?);
    let is_flag = |arg: &OsString| arg.to_string_lossy().split('=').next() == Some(&flag);
    if typed.iter().any(is_flag) || !expanded.iter().any(is_flag) {
        return None;
    }
    let path = config_path(typed)?;
    let text = rkube_api::text::decode(&rkube_process::input::read(&path).ok()?).ok()?;
    locate(error, &path, &text)
}

/// Rewords a usage error as one about a key of the file at `path`. `None` if its `text` lacks that key.
pub fn locate(error: &clap::Error, path: &str, text: &str) -> Option<String> {
    let key = rejected_key(error)?;
    let line = line_of(text, &key)?;
    let problem = if error.kind() == UsageErrorKind::UnknownArgument {
        let similar = error.get(ContextKind::SuggestedArg).map(ToString::to_string);
        let hint =
            similar.map(|flag| format!("; did you mean {:?}?", flag.trim_start_matches('-')));
        format!("unknown key {key:?}{}", hint.unwrap_or_default())
    } else {
        let message = error.to_string();
        let without_usage = message.split("\n\n").next().unwrap_or_default();
        format!("{key}: {}", without_usage.trim_start_matches("error: "))
    };
    Some(format!("{path}:{line}: {problem}"))
}

/// clap names an argument as `--key`, `--key=value` or `--key <VALUE>`.
fn rejected_key(error: &clap::Error) -> Option<String> {
    let argument = error.get(ContextKind::InvalidArg)?.to_string();
    Some(argument.strip_prefix("--")?.split([' ', '=', '[']).next()?.to_owned())
}

fn line_of(text: &str, key: &str) -> Option<usize> {
    let documents = yaml::parse_documents(text).ok()?;
    Some(documents.first()?.positions.get(key)?.line)
}

/// The settings of the installed service, without its token. Null unless it uses this data directory.
pub fn of_service(data_dir: &Path) -> Result<serde_json::Value> {
    let read = || {
        let bytes = match rkube_process::input::read(SERVICE_FILE) {
            // Only root can read the file, and the service runs as root.
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) =>
            {
                return Ok(serde_json::Value::Null);
            }
            bytes => bytes?,
        };
        let text = rkube_api::text::decode(&bytes)?;
        anyhow::Ok(yaml::parse_value(&text)?)
    };
    let mut settings = read().with_context(|| format!("failed to read {SERVICE_FILE}"))?;
    let service_dir = settings["data-dir"].as_str().unwrap_or(DATA_DIR);
    if Path::new(service_dir) != std::path::absolute(data_dir)? {
        return Ok(serde_json::Value::Null);
    }
    if let Some(all) = settings.as_object_mut() {
        all.remove("token");
    }
    Ok(settings)
}

fn subcommand_index(args: &[OsString]) -> Option<usize> {
    args.iter().position(|arg| CONFIGURABLE_SUBCOMMANDS.iter().any(|name| arg == name))
}

fn config_path(args: &[OsString]) -> Option<String> {
    let mut rest = args.iter().take_while(|arg| *arg != "--").map(|a| a.to_string_lossy());
    while let Some(arg) = rest.next() {
        if arg == "--config" {
            return rest.next().map(|p| p.into_owned());
        }
        if let Some(path) = arg.strip_prefix("--config=") {
            return Some(path.into());
        }
    }
    None
}

/// Converts a configuration file to flags, without the keys for which `is_set` returns true.
pub fn flags(text: &str, is_set: impl Fn(&str) -> bool) -> Result<Vec<String>> {
    // This parser names the likely cause of a syntax error, and rejects deep nesting at once.
    yaml::parse_value(text)?;
    let settings = serde_yaml::from_str(text)?;
    let map = match settings {
        Value::Null => return Ok(Vec::new()),
        Value::Mapping(map) => map,
        _ => bail!("expected a map of flag names to values"),
    };
    let mut flags = Vec::new();
    for (key, value) in &map {
        let Some(key) = key.as_str() else { bail!("{key:?} is not a flag name") };
        if is_set(key) {
            continue;
        }
        let scalar = |value: &Value| -> Result<String> {
            match value {
                Value::String(s) => Ok(s.clone()),
                Value::Number(n) => Ok(n.to_string()),
                Value::Bool(b) => Ok(b.to_string()),
                _ => {
                    let line = line_of(text, key).map(|line| format!("line {line}: "));
                    bail!(
                        "{}{key}: expected a scalar or a list of scalars",
                        line.unwrap_or_default()
                    )
                }
            }
        };
        match value {
            Value::Bool(true) => flags.push(format!("--{key}")),
            Value::Bool(false) if THREE_VALUED_FLAGS.contains(&key) => {
                flags.push(format!("--{key}=false"));
            }
            Value::Bool(false) | Value::Null => {}
            Value::Sequence(items) if PER_FAMILY_FLAGS.contains(&key) => {
                let items: Vec<String> = items.iter().map(scalar).collect::<Result<_>>()?;
                flags.push(format!("--{key}={}", items.join(",")));
            }
            Value::Sequence(items) => {
                for item in items {
                    flags.push(format!("--{key}={}", scalar(item)?));
                }
            }
            other => flags.push(format!("--{key}={}", scalar(other)?)),
        }
    }
    Ok(flags)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_become_flags() {
        let text = "secure-port: 7443\nno-agent: true\ntls-san: [a, b]\nfresh: false\n";
        let expected = ["--secure-port=7443", "--no-agent", "--tls-san=a", "--tls-san=b"];
        assert_eq!(flags(text, |_| false).unwrap(), expected);
        assert_eq!(flags(text, |key| key == "secure-port").unwrap(), expected[1..]);
        assert_eq!(flags("backup-volumes: false", |_| false).unwrap(), ["--backup-volumes=false"]);
        assert!(flags("- a", |_| false).is_err());
        assert!(flags("a: {b: c}", |_| false).is_err());
        assert!(flags("a: [", |_| false).unwrap_err().to_string().contains("line"));
    }

    #[test]
    fn only_the_variable_that_a_flag_declares_overrides_its_key() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "node-label: a=b\nmax-pods: 5\n").unwrap();
        let flag = |name: &'static str| clap::Arg::new(name).long(name);
        // Cargo sets this variable for tests.
        let agent = clap::Command::new("agent")
            .args([flag("node-label").env("CARGO_PKG_NAME"), flag("max-pods")]);
        let args = vec!["rkube".into(), "agent".into(), "--config".into(), file.path().into()];
        let expanded = expand(args, &clap::Command::new("rkube").subcommand(agent)).unwrap();
        assert_eq!(expanded[..4], ["rkube", "agent", "--max-pods=5", "--config"]);
    }

    #[test]
    fn mistakes_are_reported_with_the_file_and_the_line() {
        let nodes = clap::Arg::new("nodes").long("nodes").value_parser(clap::value_parser!(u8));
        let up = clap::Command::new("up").args([nodes, clap::Arg::new("config").long("config")]);
        let command = clap::Command::new("rkube").subcommand(up);
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().unwrap();
        let explained = |text: &str, flags: &[&str]| {
            std::fs::write(path, text).unwrap();
            let typed = [&["rkube", "up", "--config", path], flags].concat();
            let typed = Vec::from_iter(typed.into_iter().map(OsString::from));
            let expanded = expand(typed.clone(), &command).unwrap();
            let error = command.clone().try_get_matches_from(&expanded).unwrap_err();
            explain(&error, &typed, &expanded).map(|text| text.replace(path, "FILE"))
        };
        assert_eq!(
            explained("# A comment\nnode: 2", &[]).unwrap(),
            r#"FILE:2: unknown key "node"; did you mean "nodes"?"#
        );
        let invalid = explained("nodes: two", &[]).unwrap();
        assert!(invalid.starts_with("FILE:1: nodes: invalid value 'two'"), "{invalid}");
        assert_eq!(explained("nodes: 2", &["--node=3"]), None);

        let error = |text| flags(text, |_| false).unwrap_err().to_string();
        assert!(error("a: 1\nb:\u{a0}2\nc: 3").contains("line 2 has a no-break space"));
        assert!(error("a: 1\nb: {c: d}").starts_with("line 2: b: expected a scalar"));
    }

    #[test]
    fn config_path_is_parsed_from_both_flag_forms() {
        let args = |list: &[&str]| list.iter().map(OsString::from).collect::<Vec<_>>();
        assert_eq!(config_path(&args(&["rkube", "--config", "x", "up"])).as_deref(), Some("x"));
        assert_eq!(config_path(&args(&["rkube", "up", "--config=y"])).as_deref(), Some("y"));
        assert_eq!(config_path(&args(&["rkube", "up"])), None);
    }

    #[test]
    fn cidr_list_becomes_one_comma_separated_flag() {
        let flags = flags("cluster-cidr: [10.1.0.0/16, 'fd00::/56']", |_| false).unwrap();
        assert_eq!(flags, ["--cluster-cidr=10.1.0.0/16,fd00::/56"]);
    }
}
