//! Turns the flags of `docker run` into a service with its networks and volumes. It sends no request.

use super::args::RunArgs;
use super::definition::Fragment;
use super::flags::{Flag, Form, RunFlags};
use crate::commands::exec::variables;
use crate::names::is_valid_name;
use rkube_api::extensions::images::is_valid;
use rkube_cli::error::{Error, Result};
use rkube_cli::io::read_text;
use rkube_compose_loader::join_paths;
use serde_json::{Value, json};
use std::path::{Component, PathBuf};

/// The network of a container without `--network`.
pub const DEFAULT_NETWORK: &str = "bridge";

/// Precedes the name of a network in its key. The key names the NetworkPolicy, and a Compose project in the same namespace
/// is likely to have the plain name as its key.
pub const NETWORK_KEY_PREFIX: &str = "docker-";

pub fn network_key(name: &str) -> String {
    format!("{NETWORK_KEY_PREFIX}{name}")
}

/// The directories by which the paths in flags are resolved.
#[derive(Clone, Debug)]
pub struct Directories {
    pub working: PathBuf,
    /// The project's directory. It must not depend on the command, because uploads are named relative to it.
    pub home: PathBuf,
    /// Whether no node has this machine's files.
    pub is_remote: bool,
}

impl Directories {
    pub fn current() -> Result<Self> {
        let working = crate::project::working_directory()?;
        let home = std::env::home_dir().filter(|home| home.is_absolute());
        let home = home.ok_or_else(|| Error::msg("failed to find the home directory; set HOME"))?;
        Ok(Directories { working, home, is_remote: false })
    }

    fn absolute(&self, path: &str) -> String {
        join_paths(&self.working, path).to_string_lossy().into()
    }

    /// The source of a bind mount. Compose uploads a source that is in the project's directory or relative to it, so a
    /// file of this machine outside that directory needs a relative path.
    fn bind_source(&self, typed: &str) -> String {
        let is_relative = typed.starts_with('.');
        let source = if is_relative { self.absolute(typed) } else { typed.to_owned() };
        let path = PathBuf::from(&source);
        let is_in_working_directory =
            self.working.parent().is_some() && path.starts_with(&self.working);
        let is_upload = self.is_remote && (is_relative || is_in_working_directory);
        match source.strip_prefix('/') {
            Some(below_root) if is_upload && !path.starts_with(&self.home) => {
                let depth = self
                    .home
                    .components()
                    .filter(|part| matches!(part, Component::Normal(_)))
                    .count();
                "../".repeat(depth) + below_root
            }
            _ => source,
        }
    }
}

/// Translates the flags. Named volumes are external, and networks have only their names.
pub fn translate(args: &RunArgs, directories: &Directories) -> Result<Fragment> {
    let flags = &args.flags;
    let image = &args.words[0];
    if !is_valid(image) {
        return Err(Error::msg(format!(
            "invalid reference format: {image:?} is not the name of an image"
        )));
    }
    let mut fragment = Fragment { service: json!({"image": image}), ..Fragment::default() };
    if args.words.len() > 1 {
        fragment.service["command"] = json!(args.words[1..]);
    }
    for flag in flags.given().filter(|flag| !flag.key.is_empty()) {
        let values = flags.values(flag.long());
        let value = match flag.form {
            Form::Switch => Some(json!(true)),
            Form::Single => Some(json!(values.last())),
            Form::Repeated => Some(json!(values)),
            Form::Pairs => Some(values.iter().map(|text| pair(text)).collect()),
            Form::Converted => convert(flag, flags, directories)?,
        };
        if let Some(value) = value {
            *flag.key.split('.').fold(&mut fragment.service, |parent, key| &mut parent[key]) =
                value;
        }
    }
    add_mounts(&mut fragment, flags, directories)?;
    add_networks(&mut fragment, flags)?;
    Ok(fragment)
}

/// Splits `NAME=VALUE`. The value is empty if there is none.
pub fn pair(text: &str) -> (&str, &str) {
    text.split_once('=').unwrap_or((text, ""))
}

fn invalid(flag: &str, value: &str, expected: &str) -> Error {
    Error::msg(format!("invalid argument {value:?} for --{flag}: expected {expected}"))
}

/// The value of a flag's key. `None` if there is nothing to set, or if the flag belongs to a mount or a network.
fn convert(flag: &Flag, flags: &RunFlags, directories: &Directories) -> Result<Option<Value>> {
    let long = flag.long();
    let values = flags.values(long);
    let last = values.last().map_or("", String::as_str);
    let each = |convert: &dyn Fn(&str) -> Result<Value>| -> Result<Value> {
        values.iter().map(|value| convert(value)).collect()
    };
    let value = match long {
        "env" => variables(values, "--env", None)?
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect(),
        "env-file" => {
            each(&|path| Ok(json!({"path": directories.absolute(path), "format": "raw"})))?
        }
        "label-file" => {
            let mut labels = Vec::new();
            for path in values {
                labels.extend(read_labels(&directories.absolute(path))?);
            }
            // These replace the value of `--label`, whose labels take precedence.
            json!([&labels, flags.values("label")].concat())
        }
        "entrypoint" if last.is_empty() => json!([]),
        "entrypoint" => json!([last]),
        "stop-timeout" => {
            let seconds: u32 =
                last.parse().map_err(|_| invalid(long, last, "a number of seconds"))?;
            json!(format!("{seconds}s"))
        }
        "device" => each(&|text| Ok(device(text).into()))?,
        "gpus" => each(&gpus)?,
        "ulimit" => values.iter().map(|text| ulimit(text)).collect::<Result<_>>()?,
        "volumes-from" => each(&|source| Ok(format!("container:{source}").into()))?,
        // A container's own name resolves on each of its networks, so only another alias needs a link.
        "link" => {
            let has_alias =
                |link: &&String| link.split_once(':').is_some_and(|(name, alias)| name != alias);
            let links = Vec::from_iter(values.iter().filter(has_alias));
            return Ok((!links.is_empty()).then(|| json!(links)));
        }
        _ if flag.key.starts_with("blkio_config.") => each(&|text| {
            let (path, number) =
                text.rsplit_once(':').ok_or_else(|| invalid(long, text, "DEVICE:NUMBER"))?;
            let field = if long == "blkio-weight-device" { "weight" } else { "rate" };
            Ok(json!({"path": path, field: number}))
        })?,
        _ => return Ok(None),
    };
    Ok(Some(value))
}

/// The assignments in a file of labels. Unlike `label_file` of Compose, Docker gives quotes and `$` no meaning.
fn read_labels(path: &str) -> Result<Vec<String>> {
    let text =
        read_text(path).map_err(|error| Error::msg(format!("failed to read {path}: {error}")))?;
    let lines = text.lines().map(str::trim_start);
    Ok(lines
        .filter(|line| line.contains('=') && !line.starts_with('#'))
        .map(String::from)
        .collect())
}

/// Unlike Compose, Docker accepts `DEVICE:PERMISSIONS`.
fn device(text: &str) -> String {
    let is_permissions = |part: &str| !part.is_empty() && part.chars().all(|c| "rwm".contains(c));
    match text.split_once(':') {
        Some((source, rest)) if is_permissions(rest) => format!("{source}:{source}:{rest}"),
        _ => text.to_owned(),
    }
}

/// `NAME=SOFT[:HARD]`
fn ulimit(text: &str) -> Result<(&str, Value)> {
    let (name, limits) = pair(text);
    let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
    let number =
        |limit: &str| limit.parse::<i64>().map_err(|_| invalid("ulimit", text, "NAME=SOFT[:HARD]"));
    Ok((name, json!({"soft": number(soft)?, "hard": number(hard)?})))
}

/// Splits a list of options at its commas. As in CSV, a field in double quotes may contain commas.
fn fields(text: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let split = text.split(move |c| {
        is_quoted ^= c == '"';
        c == ',' && !is_quoted
    });
    split.map(|field| field.trim_matches('"'))
}

/// `all`, a number, or options such as `"device=0,1",capabilities=compute`.
fn gpus(text: &str) -> Result<Value> {
    let mut request = json!({"capabilities": ["gpu"]});
    for field in fields(text) {
        match field.split_once('=').unwrap_or(("count", field)) {
            ("count", count) => request["count"] = count.into(),
            ("driver", driver) => request["driver"] = driver.into(),
            ("device", ids) => request["device_ids"] = ids.split(',').collect(),
            ("capabilities", names) => {
                request["capabilities"] = names.split(',').chain(["gpu"]).collect()
            }
            ("options", options) => request["options"] = options.split(',').collect(),
            _ => return Err(invalid("gpus", text, "all, a number, or device=IDS")),
        }
    }
    Ok(request)
}

/// Sets the mounts of the service, and declares its named volumes.
pub fn add_mounts(
    fragment: &mut Fragment,
    flags: &RunFlags,
    directories: &Directories,
) -> Result<()> {
    let mut mounts = Vec::new();
    for text in flags.values("volume") {
        let mount = match text.split_once(':') {
            Some((name, _)) if is_valid_name(name) => {
                declare_volume(fragment, name, json!({"driver": flags.last("volume-driver")}));
                text.clone()
            }
            Some((source, _)) if source.len() > 1 && !source.starts_with(['.', '/', '~', '\\']) => {
                return Err(invalid(
                    "volume",
                    text,
                    "the name of a volume, or a path that starts with / or ./",
                ));
            }
            Some((source, rest)) => format!("{}:{rest}", directories.bind_source(source)),
            None => text.clone(),
        };
        mounts.push(json!(mount));
    }
    for text in flags.values("mount") {
        mounts.push(long_mount(fragment, text, directories)?);
    }
    if !mounts.is_empty() {
        fragment.service["volumes"] = mounts.into();
    }
    Ok(())
}

/// Declares a named volume. Without a driver of its own or options, it is one of [`super::volumes`].
fn declare_volume(fragment: &mut Fragment, name: &str, mut settings: Value) {
    if settings["driver"].is_null() {
        settings["driver"] = "local".into();
    }
    let is_plain = settings == json!({"driver": "local"});
    fragment
        .volumes
        .insert(name.into(), if is_plain { json!({"external": true}) } else { settings });
}

/// A value of `--mount` in the long syntax of Compose.
fn long_mount(fragment: &mut Fragment, text: &str, directories: &Directories) -> Result<Value> {
    let mut mount = json!({"type": "volume"});
    let mut settings = json!({});
    for field in fields(text) {
        let (key, value) = field.split_once('=').unwrap_or((field, "true"));
        let switch = || match value {
            "1" | "true" => Ok(json!(true)),
            "0" | "false" => Ok(json!(false)),
            _ => Err(invalid("mount", field, "true or false")),
        };
        match key.to_ascii_lowercase().as_str() {
            "type" => mount["type"] = value.to_ascii_lowercase().into(),
            "source" | "src" => mount["source"] = value.into(),
            "target" | "destination" | "dst" => mount["target"] = value.into(),
            "readonly" | "ro" => mount["read_only"] = switch()?,
            "consistency" => mount["consistency"] = value.into(),
            "bind-propagation" => mount["bind"]["propagation"] = value.into(),
            "bind-recursive" => mount["bind"]["recursive"] = value.into(),
            "volume-nocopy" => mount["volume"]["nocopy"] = switch()?,
            "volume-subpath" if value.starts_with('/') => {
                return Err(invalid("mount", field, "a relative path"));
            }
            "volume-subpath" => mount["volume"]["subpath"] = value.into(),
            "volume-label" => mount["volume"]["labels"][pair(value).0] = pair(value).1.into(),
            "volume-driver" => settings["driver"] = value.into(),
            "volume-opt" => settings["driver_opts"][pair(value).0] = pair(value).1.into(),
            "image-subpath" => mount["image"]["subpath"] = value.into(),
            "tmpfs-size" => mount["tmpfs"]["size"] = value.into(),
            "tmpfs-mode" => {
                let mode = u32::from_str_radix(value, 8)
                    .map_err(|_| invalid("mount", field, "an octal mode"))?;
                mount["tmpfs"]["mode"] = mode.into();
            }
            _ => {
                return Err(invalid(
                    "mount",
                    field,
                    "an option such as type, source, target or readonly",
                ));
            }
        }
    }
    let source = mount["source"].as_str().unwrap_or_default().to_owned();
    match mount["type"].as_str() {
        Some("bind") if !source.is_empty() => {
            mount["source"] = directories.bind_source(&source).into();
            // Unlike `--volume`, `--mount` does not create a missing source.
            mount["bind"]["create_host_path"] = false.into();
        }
        Some("volume") if is_valid_name(&source) => declare_volume(fragment, &source, settings),
        _ if settings != json!({}) => {
            return Err(invalid("mount", text, "a named volume for these options"));
        }
        _ => {}
    }
    Ok(mount)
}

fn add_networks(fragment: &mut Fragment, flags: &RunFlags) -> Result<()> {
    let mut attachments = Vec::new();
    for text in flags.values("network") {
        attachments.push(attachment(text)?);
    }
    if attachments.is_empty() {
        attachments.push((DEFAULT_NETWORK, json!({})));
    }
    // As in Docker, the flags for a network's settings apply to the first one.
    let first = &mut attachments[0].1;
    for (long, key) in [("network-alias", "aliases"), ("link-local-ip", "link_local_ips")] {
        flags.values(long).iter().for_each(|value| push(&mut first[key], value));
    }
    for (long, key) in [("ip", "ipv4_address"), ("ip6", "ipv6_address")] {
        if let Some(address) = flags.last(long) {
            first[key] = address.into();
        }
    }

    for (name, settings) in attachments {
        let is_mode = matches!(name, "host" | "none") || name.starts_with("container:");
        if is_mode {
            if settings != json!({}) {
                return Err(Error::msg(format!("the network {name} has no aliases or addresses")));
            }
            fragment.service["network_mode"] = name.into();
        } else {
            let name = if name == "default" { DEFAULT_NETWORK } else { name };
            // A network without a `name` is private to the project.
            let entry = if name == DEFAULT_NETWORK { json!({}) } else { json!({"name": name}) };
            fragment.networks.insert(network_key(name), entry);
            fragment.service["networks"][network_key(name)] = settings;
        }
    }
    Ok(())
}

/// `NAME`, or options such as `name=NAME,alias=ALIAS`.
fn attachment(text: &str) -> Result<(&str, Value)> {
    let mut settings = json!({});
    if !text.contains('=') {
        return Ok((text, settings));
    }
    let mut name = None;
    for field in fields(text) {
        match pair(field) {
            ("name", value) => name = Some(value),
            ("alias", value) => push(&mut settings["aliases"], value),
            ("ip", value) => settings["ipv4_address"] = value.into(),
            ("ip6", value) => settings["ipv6_address"] = value.into(),
            ("mac-address", value) => settings["mac_address"] = value.into(),
            ("link-local-ip", value) => push(&mut settings["link_local_ips"], value),
            ("driver-opt", value) => settings["driver_opts"][pair(value).0] = pair(value).1.into(),
            ("gw-priority", value) => settings["gw_priority"] = value.into(),
            _ => return Err(invalid("network", field, "an option such as name or alias")),
        }
    }
    Ok((name.ok_or_else(|| invalid("network", text, "name=NETWORK"))?, settings))
}

/// Appends to a list, which may be missing.
pub fn push(list: &mut Value, item: &str) {
    match list.as_array_mut() {
        Some(items) => items.push(item.into()),
        None => *list = json!([item]),
    }
}
