//! Selects the server for a push or a pull from containerd's `hosts.toml` files.

use anyhow::{Context as _, Result, anyhow};
use http::Uri;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use toml_edit::{DocumentMut, Item, TableLike, Value};

/// The conventional directory of the host's containerd.
const HOST_DIRECTORY: &str = "/etc/containerd/certs.d";

/// How to reach a registry.
#[derive(Debug, Default, PartialEq)]
pub struct Host {
    /// The root of the registry's API, such as `https://registry.example.com/v2`.
    pub url: String,
    /// Certificates to trust in addition to the system's.
    pub authorities: Vec<PathBuf>,
    /// The files with a client certificate and its key.
    pub client: Option<(PathBuf, PathBuf)>,
    pub skip_verify: bool,
    pub headers: Vec<(String, String)>,
}

/// The directory with the registry configuration of the containerd at `socket`.
pub fn directory(socket: &Path) -> PathBuf {
    let is_managed = socket.with_file_name("config.toml").exists();
    if is_managed { socket.with_file_name("certs.d") } else { HOST_DIRECTORY.into() }
}

/// Reads the configuration for pushes to a registry, as it appears in image names.
pub fn for_push(root: &Path, registry: &str) -> Result<Host> {
    read(root, registry, "push")
}

/// Like [`for_push`], for the first server at which a pull resolves a name.
pub fn for_pull(root: &Path, registry: &str) -> Result<Host> {
    read(root, registry, "resolve")
}

fn read(root: &Path, registry: &str, capability: &str) -> Result<Host> {
    let escaped = registry.rsplit_once(':').map(|(host, port)| format!("{host}_{port}_"));
    let names = escaped.as_deref().into_iter().chain([registry, "_default"]);
    let Some(dir) = names.map(|name| root.join(name)).find(|dir| dir.is_dir()) else {
        return Ok(Host { url: default_url(registry), ..Host::default() });
    };
    let file = dir.join("hosts.toml");
    match std::fs::read_to_string(&file) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            Ok(from_certificate_files(&dir, registry))
        }
        text => text
            .map_err(anyhow::Error::from)
            .and_then(|text| select(&text, &dir, registry, capability))
            .with_context(|| file.display().to_string()),
    }
}

/// The first host that has the capability. Mirrors that lack it are bypassed.
fn select(text: &str, dir: &Path, registry: &str, capability: &str) -> Result<Host> {
    // The full message would quote the line, which may hold a header with credentials.
    let document: DocumentMut =
        text.parse().map_err(|e: toml_edit::TomlError| anyhow!("{}", e.message()))?;
    let is_capable = |table: &dyn TableLike| {
        table.get("capabilities").is_none_or(|list| strings(list).contains(&capability))
    };
    let hosts =
        document.get("host").and_then(Item::as_table_like).into_iter().flat_map(|all| all.iter());
    let mut hosts = hosts.filter_map(|(url, table)| Some((url, table.as_table_like()?)));
    if let Some((url, table)) = hosts.find(|(_, table)| is_capable(*table)) {
        return host(url, table, dir);
    }
    let default = default_url(registry);
    let server = document.get("server").and_then(Item::as_str).unwrap_or(&default);
    let configured = host(server, document.as_table(), dir)?;
    // `--registry-mirror` also names a registry itself, for plain HTTP, and the registry of `rkube up`.
    let is_registry =
        host_name(server) == host_name(&default) || registry.ends_with(".rkube.local");
    if is_capable(document.as_table()) || is_registry {
        Ok(configured)
    } else {
        Ok(Host { url: default, ..Host::default() })
    }
}

fn host(url: &str, table: &dyn TableLike, dir: &Path) -> Result<Host> {
    let is_set = |key| table.get(key).and_then(Item::as_bool) == Some(true);
    let scheme = if url.contains("://") { "" } else { "https://" };
    let url = url.trim_end_matches('/');
    let api = if is_set("override_path") || url.ends_with("/v2") { "" } else { "/v2" };
    let url = format!("{scheme}{url}{api}");
    url.parse::<Uri>().with_context(|| format!("invalid URL {url:?}"))?;
    let headers =
        table.get("header").and_then(Item::as_table_like).into_iter().flat_map(|all| all.iter());
    let pairs = |(name, values)| {
        strings(values).into_iter().map(move |value| (String::from(name), value.to_owned()))
    };
    Ok(Host {
        url,
        authorities: table
            .get("ca")
            .into_iter()
            .flat_map(strings)
            .map(|file| dir.join(file))
            .collect(),
        client: table
            .get("client")
            .and_then(client_files)
            .map(|(cert, key)| (dir.join(cert), dir.join(key))),
        skip_verify: is_set("skip_verify"),
        headers: headers.flat_map(pairs).collect(),
    })
}

/// The first client certificate: one file that also has the key, or a pair of files.
fn client_files(item: &Item) -> Option<(&str, &str)> {
    let first = item.as_array().map_or(item.as_value(), |all| all.get(0))?;
    let Some(pair) = first.as_array() else { return first.as_str().map(|file| (file, file)) };
    let certificate = pair.get(0)?.as_str()?;
    let key = pair.get(1).and_then(Value::as_str).filter(|key| !key.is_empty());
    Some((certificate, key.unwrap_or(certificate)))
}

/// A string, or the strings of an array.
fn strings(item: &Item) -> Vec<&str> {
    match item.as_array() {
        Some(values) => values.iter().filter_map(Value::as_str).collect(),
        None => Vec::from_iter(item.as_str()),
    }
}

/// Docker's layout, which containerd accepts in a directory without `hosts.toml`.
fn from_certificate_files(dir: &Path, registry: &str) -> Host {
    let files = |extension: &'static str| {
        let all = crate::host::files::names(dir).map(|name| dir.join(name));
        all.filter(move |file| file.extension().is_some_and(|own| own == extension))
    };
    let client = files("cert").min().map(|file| (file.clone(), file.with_extension("key")));
    Host {
        url: default_url(registry),
        authorities: files("crt").collect(),
        client,
        ..Host::default()
    }
}

fn default_url(registry: &str) -> String {
    let is_loopback =
        |host: String| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    match registry {
        "docker.io" => "https://registry-1.docker.io/v2".to_owned(),
        _ if host_name(registry).is_some_and(is_loopback) => format!("http://{registry}/v2"),
        _ => format!("https://{registry}/v2"),
    }
}

fn host_name(url: &str) -> Option<String> {
    Some(url.parse::<Uri>().ok()?.host()?.trim_matches(['[', ']']).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pushes_bypass_mirrors_unless_they_are_the_registry() {
        let mirror =
            |url| format!("server = \"{url}\"\ncapabilities = [\"pull\", \"resolve\"]\n[host]\n");
        let pull_only =
            "server = 'a.x/path/'\n[host.'https://m.x']\ncapabilities = ['pull']".to_owned();
        for (registry, text, expected) in [
            ("docker.io", mirror("https://m.x"), "https://registry-1.docker.io/v2"),
            ("r.x", mirror("http://r.x:5000"), "http://r.x:5000/v2"),
            ("registry.rkube.local", mirror("http://10.0.0.1:5000"), "http://10.0.0.1:5000/v2"),
            ("r.x", pull_only, "https://a.x/path/v2"),
            (
                "r.x",
                "[host.'https://z.x/p']\noverride_path = true\n[host.'a.x']".into(),
                "https://z.x/p",
            ),
            ("localhost:5000", String::new(), "http://localhost:5000/v2"),
        ] {
            assert_eq!(select(&text, Path::new("/d"), registry, "push").unwrap().url, expected);
        }
        let pulled = select(&mirror("https://m.x"), Path::new("/d"), "docker.io", "resolve");
        assert_eq!(pulled.unwrap().url, "https://m.x/v2");
        select("server = ", Path::new("/d"), "r.x", "push").unwrap_err();
    }

    #[test]
    fn certificates_and_headers_are_read() {
        let text = "[host.'https://r.x']\nca = ['ca.crt', '/etc/b.crt']\nclient = [['c.cert', 'c.key']]\n\
                    skip_verify = true\n[host.'https://r.x'.header]\nx-team = ['a', 'b']";
        let expected = Host {
            url: "https://r.x/v2".into(),
            authorities: vec!["/d/ca.crt".into(), "/etc/b.crt".into()],
            client: Some(("/d/c.cert".into(), "/d/c.key".into())),
            skip_verify: true,
            headers: vec![("x-team".into(), "a".into()), ("x-team".into(), "b".into())],
        };
        assert_eq!(select(text, Path::new("/d"), "r.x", "push").unwrap(), expected);
    }

    #[test]
    fn directory_without_hosts_file_supplies_certificates() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("r.x_5000_");
        std::fs::create_dir(&dir).unwrap();
        std::fs::write(dir.join("ca.crt"), "").unwrap();
        assert_eq!(for_push(root.path(), "r.x:5000").unwrap().authorities, [dir.join("ca.crt")]);
        assert_eq!(for_push(root.path(), "r.x").unwrap().url, "https://r.x/v2");
    }
}
