//! Rewrites short syntax, such as `8080:80` or `./data:/data:ro`, to long syntax.
//!
//! Each function returns long syntax unchanged. The result is validated like long syntax that the user wrote.

use crate::context::Context;
use crate::error::{Error, Location};
use crate::tree::{Kind, Map, Node};
use crate::{paths, units};
use std::net::IpAddr;
use std::ops::RangeInclusive;

type Rewritten = Result<Node, Error>;

/// Turns a string into a mapping with one key.
pub fn keyed(node: Node, key: &str) -> Rewritten {
    Ok(if node.as_str().is_some() { Node::map([(key, node.kind)], &node.at) } else { node })
}

/// Turns a string into a list with one item.
pub fn list(node: Node, _: &mut Context) -> Rewritten {
    let at = node.at.clone();
    Ok(if node.as_str().is_some() { Node::new(Kind::List(vec![node]), &at) } else { node })
}

/// Turns any scalar into a list with one item.
pub fn scalars(node: Node, _: &mut Context) -> Rewritten {
    let at = node.at.clone();
    Ok(if matches!(node.kind, Kind::List(_)) {
        node
    } else {
        Node::new(Kind::List(vec![node]), &at)
    })
}

/// Like [`list`], but drops empty items, which unset variables leave.
pub fn nonempty_list(node: Node, context: &mut Context) -> Rewritten {
    let mut node = list(node, context)?;
    if let Kind::List(items) = &mut node.kind {
        items.retain(|item| item.as_str() != Some(""));
    }
    Ok(node)
}

/// Renames the deprecated `x-initialSync` of a watch rule to `initial_sync`, which takes precedence.
pub fn watch_rule(mut node: Node, _: &mut Context) -> Rewritten {
    if let Some(deprecated) = node.take("x-initialSync") {
        node.fields().entry("initial_sync".into()).or_insert(deprecated);
    }
    Ok(node)
}

/// Turns a list of strings into a mapping.
fn mapping(
    node: Node,
    entry: impl Fn(&str, &Location) -> Result<(String, Kind), Error>,
) -> Rewritten {
    let Kind::List(items) = &node.kind else { return Ok(node) };
    let mut map = Map::new();
    for item in items {
        let (key, value) = entry(item.string()?, &item.at)?;
        map.insert(key, Node::new(value, &item.at));
    }
    Ok(Node::new(Kind::Map(map), &node.at))
}

/// `[KEY=value, KEY]`
pub fn assignments(node: Node, _: &mut Context) -> Rewritten {
    mapping(node, |text, _| match text.split_once('=') {
        Some((key, value)) => Ok((key.into(), value.into())),
        None => Ok((text.into(), Kind::Null)),
    })
}

/// Like [`assignments`], but rejects `NAME = value`.
pub fn variables(node: Node, context: &mut Context) -> Rewritten {
    let is_list = matches!(node.kind, Kind::List(_));
    let node = assignments(node, context)?;
    if let (true, Kind::Map(map)) = (is_list, &node.kind)
        && let Some((name, value)) =
            map.iter().find(|(name, _)| name.ends_with(char::is_whitespace))
    {
        return Err(value.error(format!("variable {name:?} is declared with a trailing space")));
    }
    Ok(node)
}

/// `[front, back]`
pub fn names(node: Node, _: &mut Context) -> Rewritten {
    mapping(node, |name, _| Ok((name.into(), Kind::Null)))
}

/// `depends_on: [db]`
pub fn dependencies(node: Node, _: &mut Context) -> Rewritten {
    mapping(node, |name, at| {
        let fields = [("condition", "service_started".into()), ("required", Kind::Bool(true))];
        Ok((name.into(), Node::map(fields, at).kind))
    })
}

/// `test: curl -f localhost`
pub fn health_test(node: Node, _: &mut Context) -> Rewritten {
    let Some(command) = node.as_str() else { return Ok(node) };
    let words = ["CMD-SHELL", command].map(|word| Node::new(word, &node.at));
    Ok(Node::new(Kind::List(words.into()), &node.at))
}

/// `gpus: all`
pub fn gpus(node: Node, _: &mut Context) -> Rewritten {
    match node.as_str() {
        Some("all") => Ok(Node::new(Kind::List(vec![Node::map([], &node.at)]), &node.at)),
        _ => Ok(node),
    }
}

/// `count: all`
pub fn device_count(node: Node, _: &mut Context) -> Rewritten {
    let is_all = node.as_str().is_some_and(|count| count.eq_ignore_ascii_case("all"));
    Ok(if is_all { Node::new(Kind::Int(-1), &node.at) } else { node })
}

/// `external: {name: shared}`
pub fn external(mut node: Node, context: &mut Context) -> Rewritten {
    let Some(external @ Node { kind: Kind::Map(_), .. }) = node.get_mut("external") else {
        return Ok(node);
    };
    let name = external.take("name");
    if let Some(other) = external.fields().iter().find(|(key, _)| !key.starts_with("x-")) {
        return Err(other.1.error(format!("unknown key {:?} in external", other.0)));
    }
    external.kind = Kind::Bool(true);
    if let Some(name) = name {
        context.warn(&name.at, "external.name is deprecated; set name and external: true");
        if node.set_default("name", name.kind.clone()).as_str() != name.as_str() {
            return Err(name.error("name and external.name conflict; only use name"));
        }
    }
    Ok(node)
}

/// Turns all forms of `extra_hosts` into a list of `host=address`.
pub fn hosts(node: Node, context: &mut Context) -> Rewritten {
    let mut hosts = Vec::new();
    let mut add = |host: &str, address: &str, at: &Location| {
        if host.is_empty() || host.contains([':', '=']) {
            return Err(at.error(format!("invalid host name {host:?}")));
        }
        let entry = Node::new(format!("{host}={}", without_brackets(address)), at);
        context.charge(entry.size())?;
        hosts.push(entry);
        Ok(())
    };
    match &node.kind {
        Kind::List(items) => {
            for item in items {
                let text = item.string()?;
                let (host, addresses) = (text.split_once('=').or_else(|| text.split_once(':')))
                    .ok_or_else(|| item.error(format!("host {text:?} has no IP address")))?;
                addresses.split(',').try_for_each(|address| add(host, address, &item.at))?;
            }
        }
        Kind::Map(map) => {
            for (host, value) in map {
                let addresses = match &value.kind {
                    Kind::List(items) => items,
                    _ => std::slice::from_ref(value),
                };
                addresses
                    .iter()
                    .try_for_each(|address| add(host, address.string()?, &address.at))?;
            }
        }
        _ => return Ok(node),
    }
    Ok(Node::new(Kind::List(hosts), &node.at))
}

fn without_brackets(address: &str) -> &str {
    address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(address)
}

/// `/dev/ttyUSB0:/dev/modem:rw`
pub fn device(node: Node, _: &mut Context) -> Rewritten {
    let Some(text) = node.as_str() else { return Ok(node) };
    let (source, target, permissions) = match text.split(':').collect::<Vec<_>>()[..] {
        [source] => (source, "", "rwm"),
        [source, target] => (source, target, "rwm"),
        [source, target, permissions] => (source, target, permissions),
        _ => return Err(node.error(format!("invalid device {text:?}: too many colons"))),
    };
    let target = if target.is_empty() { source } else { target };
    let fields = [("source", source), ("target", target), ("permissions", permissions)];
    Ok(Node::map(fields.map(|(key, value)| (key, value.into())), &node.at))
}

/// `[SOURCE:]TARGET[:OPTIONS]`
pub fn mount(node: Node, context: &mut Context) -> Rewritten {
    let Some(text) = node.as_str() else { return Ok(node) };
    let invalid = |problem| node.error(format!("invalid volume {text:?}: {problem}"));
    let parts = split_mount(text);
    if parts.contains(&"") {
        return Err(invalid("empty section between colons"));
    }
    let (source, target, options) = match parts[..] {
        [target] => ("", target, ""),
        [source, target] => (source, target, ""),
        [source, target, options] => (source, target, options),
        _ => return Err(invalid("too many colons")),
    };
    let is_path = source.starts_with(['.', '/', '~']) || source.starts_with(r"\\");
    let kind = if is_path || paths::has_drive(source) { "bind" } else { "volume" };
    let fields = [("type", kind), ("source", source), ("target", target)];
    let mut mount = Node::map(fields.map(|(key, value)| (key, value.into())), &node.at);
    mount.section(kind);
    for option in options.split(',') {
        let (fields, key, value) = match option {
            "ro" | "rw" => (mount.fields(), "read_only", Kind::Bool(option == "ro")),
            "nocopy" => (mount.section("volume"), "nocopy", Kind::Bool(true)),
            "z" | "Z" => (mount.section("bind"), "selinux", option.into()),
            "private" | "rprivate" | "shared" | "rshared" | "slave" | "rslave" => {
                (mount.section("bind"), "propagation", option.into())
            }
            // These only tuned the file sharing of old versions of Docker Desktop.
            "" | "cached" | "delegated" | "consistent" => continue,
            _ => {
                context.warn(&node.at, format!("the unknown volume option {option:?} is ignored"));
                continue;
            }
        };
        fields.insert(key.into(), Node::new(value, &node.at));
    }
    Ok(mount)
}

/// Splits at colons, except those of Windows drives.
fn split_mount(mut text: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    loop {
        let start = if paths::has_drive(text) { 2 } else { 0 };
        let Some(colon) = text[start..].find(':') else { break };
        parts.push(&text[..start + colon]);
        text = &text[start + colon + 1..];
    }
    parts.push(text);
    parts
}

/// Expands each `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]` of a list to one mapping per target port.
pub fn ports(node: Node, context: &mut Context) -> Rewritten {
    let Kind::List(items) = node.kind else { return Ok(node) };
    let mut ports = Vec::new();
    for item in items {
        if !matches!(item.kind, Kind::String(_) | Kind::Int(_)) {
            ports.push(item);
            continue;
        }
        let text = units::text(&item)?;
        let expanded = port(&text, &item.at)
            .map_err(|problem| item.error(format!("invalid port {text:?}: {problem}")))?;
        context.charge(expanded.iter().map(Node::size).sum()).map_err(|e| e.or_at(&item.at))?;
        ports.extend(expanded);
    }
    Ok(Node::new(Kind::List(ports), &node.at))
}

fn port(text: &str, at: &Location) -> Result<Vec<Node>, &'static str> {
    let (host, container) = text.rsplit_once(':').unwrap_or(("", text));
    let (address, published) = host.rsplit_once(':').unwrap_or(("", host));
    let address = without_brackets(address);
    if !address.is_empty() && address.parse::<IpAddr>().is_err() {
        return Err("the host address must be an IP address");
    }
    let (targets, protocol) = container.split_once('/').unwrap_or((container, ""));
    let protocol = match protocol.to_lowercase().as_str() {
        "" | "tcp" => "tcp",
        "udp" => "udp",
        "sctp" => "sctp",
        _ => return Err("the protocol must be tcp, udp or sctp"),
    };
    let targets = port_range(targets).filter(|targets| *targets.start() > 0);
    let targets = targets.ok_or("the container port must be a number or range from 1 to 65535")?;
    let published = match published {
        "" => None,
        _ => Some(
            port_range(published).ok_or("the host port must be a number or range up to 65535")?,
        ),
    };
    if published.as_ref().is_some_and(|ports| targets.len() > 1 && ports.len() != targets.len()) {
        return Err("the ranges differ in length");
    }
    // Compose orders the ports of a range as text.
    let mut ordered: Vec<u16> = targets.clone().collect();
    ordered.sort_by_cached_key(u16::to_string);
    let mapping = |target: u16| {
        let published = published.as_ref().map(|ports| {
            if ports.len() == targets.len() {
                (ports.start() + (target - targets.start())).to_string()
            } else {
                format!("{}-{}", ports.start(), ports.end())
            }
        });
        let fields = [
            ("host_ip", (!address.is_empty()).then(|| address.into())),
            ("published", published.map(Kind::String)),
            ("target", Some(Kind::Int(target.into()))),
            ("protocol", Some(protocol.into())),
        ];
        Node::map(fields.into_iter().filter_map(|(key, value)| Some((key, value?))), at)
    };
    Ok(ordered.into_iter().map(mapping).collect())
}

fn port_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?).filter(|range| !range.is_empty())
}
