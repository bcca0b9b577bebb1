//! Reads and writes the user's registry credentials as Docker does: in `config.json`, or through the helper that it names.

use crate::error::{Error, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rkube_dockerfile::protocol::{Credentials, Sensitive};
use rkube_process::file::{PRIVATE, Replacement};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// The key under which `docker login` stores the credentials of Docker Hub.
const DOCKER_HUB_KEY: &str = "https://index.docker.io/v1/";
/// What a helper prints for a registry that it does not know.
const NOT_FOUND: &str = "credentials not found";
/// The user name with which a helper marks its secret as an identity token.
const TOKEN_USER: &str = "<token>";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Config {
    auths: Option<BTreeMap<String, Stored>>,
    creds_store: Option<String>,
    cred_helpers: Option<BTreeMap<String, String>>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct Stored {
    auth: String,
    #[serde(alias = "Username")]
    username: String,
    #[serde(alias = "Secret")]
    password: String,
    identitytoken: String,
}

/// The user's credentials for the registries of these images, by registry.
pub async fn credentials(
    images: impl IntoIterator<Item = &str>,
) -> Result<BTreeMap<String, Credentials>> {
    let registries =
        BTreeSet::from_iter(images.into_iter().map(rkube_api::extensions::images::registry));
    let mut found = BTreeMap::new();
    if registries.is_empty() {
        return Ok(found);
    }
    let Some(path) = config_path() else { return Ok(found) };
    let config: Config =
        read(&path).map_err(|why| Error::Image(format!("{}: {why}", path.display())))?;
    for registry in registries {
        let credentials = config.lookup(registry).await.map_err(|error| {
            let why = error.unprefixed();
            Error::Image(format!(
                "failed to get the credentials for {registry}: {why} (see {})",
                path.display()
            ))
        })?;
        if credentials != Credentials::default() {
            found.insert(registry.to_owned(), credentials);
        }
    }
    Ok(found)
}

/// The credentials as the `.dockerconfigjson` of a Secret; `None` if there are none.
pub fn pull_secret(credentials: &BTreeMap<String, Credentials>) -> Option<String> {
    let entries = credentials.iter().map(|(registry, one)| {
        let auth = STANDARD.encode(format!("{}:{}", one.username, one.password.0));
        (key(registry), json!({"auth": auth, "identitytoken": one.identity_token}))
    });
    (!credentials.is_empty()).then(|| json!({"auths": BTreeMap::from_iter(entries)}).to_string())
}

/// Where credentials are kept.
#[derive(Debug, Eq, PartialEq)]
pub enum Storage {
    /// Unencrypted.
    File(PathBuf),
    Helper,
}

/// Stores the user and the password for a registry, or removes them. All other settings stay.
pub async fn store(registry: &str, login: Option<(&str, &str)>) -> Result<Storage> {
    let path = config_path().ok_or_else(|| Error::msg("set HOME or DOCKER_CONFIG"))?;
    store_in(&path, registry, login).await.map_err(|error| {
        let cause = error.unprefixed();
        Error::msg(format!("failed to update the credentials in {}: {cause}", path.display()))
    })
}

async fn store_in(path: &Path, registry: &str, login: Option<(&str, &str)>) -> Result<Storage> {
    let config: Config = read(path).map_err(Error::msg)?;
    let mut document: Map<String, Value> = read(path).map_err(Error::msg)?;
    let mut auths =
        document.remove("auths").and_then(|auths| auths.as_object().cloned()).unwrap_or_default();
    auths.retain(|key, _| !names_registry(key, registry));
    let helper = config.helper_program(registry)?;
    let server = key(registry);
    match (&helper, login) {
        (Some(program), Some((user, password))) => {
            let input = json!({"ServerURL": server, "Username": user, "Secret": password});
            run_helper(program, "store", &input.to_string()).await?;
            auths.insert(server.into(), json!({}));
        }
        (Some(program), None) => drop(run_helper(program, "erase", server).await?),
        (None, Some((user, password))) => {
            let auth = STANDARD.encode(format!("{user}:{password}"));
            auths.insert(server.into(), json!({"auth": auth}));
        }
        (None, None) => {}
    }
    document.insert("auths".into(), auths.into());
    // The file may be a link into a repository of settings.
    let target = path.canonicalize().unwrap_or_else(|_| path.into());
    std::fs::create_dir_all(target.parent().unwrap_or(&target))?;
    let replacement = Replacement::new(&target, PRIVATE)?;
    writeln!(replacement.file(), "{:#}", Value::Object(document))?;
    replacement.commit()?;
    Ok(if helper.is_some() { Storage::Helper } else { Storage::File(path.into()) })
}

fn config_path() -> Option<PathBuf> {
    let variable =
        |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let home = || Some(variable("HOME").or_else(|| variable("USERPROFILE"))?.join(".docker"));
    Some(variable("DOCKER_CONFIG").or_else(home)?.join("config.json"))
}

fn read<T: Default + DeserializeOwned>(path: &Path) -> Result<T, String> {
    let text = match crate::io::read_text(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        text => text.map_err(|error| error.to_string())?,
    };
    if text.trim().is_empty() {
        return Ok(T::default());
    }
    // The parser's message could quote a secret.
    serde_json::from_str(&text)
        .map_err(|e| format!("invalid Docker configuration at line {}", e.line()))
}

/// The key of a registry in `config.json` and for helpers.
fn key(registry: &str) -> &str {
    if registry == "docker.io" { DOCKER_HUB_KEY } else { registry }
}

/// Whether a key in `config.json`, which may be a URL, stands for a registry.
fn names_registry(key: &str, registry: &str) -> bool {
    registry_of_server(key) == registry
}

/// The registry of a server's name or URL, as the names of images have it.
pub fn registry_of_server(server: &str) -> &str {
    let without_scheme = server.rsplit("://").next().unwrap_or(server);
    match without_scheme.split('/').next().unwrap_or(without_scheme) {
        "index.docker.io" => "docker.io",
        host => host,
    }
}

/// The value for a registry.
fn entry<'a, T>(map: &'a Option<BTreeMap<String, T>>, registry: &str) -> Option<&'a T> {
    let map = map.as_ref()?;
    let by_url = || map.iter().find(|(key, _)| names_registry(key, registry));
    map.get(key(registry)).or_else(|| by_url().map(|(_, value)| value))
}

impl Config {
    fn helper(&self, registry: &str) -> Option<&str> {
        let helper = entry(&self.cred_helpers, registry).or(self.creds_store.as_ref());
        helper.map(String::as_str).filter(|name| !name.is_empty())
    }

    fn helper_program(&self, registry: &str) -> Result<Option<String>> {
        match self.helper(registry) {
            Some(name) if name.contains(['/', '\\']) => {
                Err(Error::msg(format!("invalid helper {name:?}")))
            }
            name => Ok(name.map(|name| format!("docker-credential-{name}"))),
        }
    }

    async fn lookup(&self, registry: &str) -> Result<Credentials> {
        match self.helper_program(registry)? {
            Some(program) => get_from_helper(&program, key(registry)).await,
            None => entry(&self.auths, registry).cloned().unwrap_or_default().decode(),
        }
    }
}

impl Stored {
    fn decode(self) -> Result<Credentials> {
        let Stored { auth, mut username, mut password, identitytoken: mut token } = self;
        if !auth.is_empty() {
            (username, password) = rkube_api::extensions::images::decode_auth(&auth)
                .ok_or_else(|| Error::msg("auth is not a base64-encoded USER:PASSWORD"))?;
        }
        if username == TOKEN_USER {
            username = String::new();
            token = std::mem::take(&mut password);
        }
        Ok(Credentials {
            username,
            password: Sensitive(password),
            identity_token: Sensitive(token),
        })
    }
}

async fn get_from_helper(program: &str, server: &str) -> Result<Credentials> {
    let Some(output) = run_helper(program, "get", server).await? else {
        return Ok(Credentials::default());
    };
    let stored = serde_json::from_str::<Stored>(&output);
    stored.map_err(|_| Error::msg(format!("{program} printed invalid JSON")))?.decode()
}

/// Runs `PROGRAM ACTION`, and returns its output; `None` if it has no credentials for the server. Its standard error is
/// the user's, because a helper may prompt there.
async fn run_helper(program: &str, action: &str, input: &str) -> Result<Option<String>> {
    let failed = |error: std::io::Error| Error::msg(format!("failed to run {program}: {error}"));
    let mut command = Command::new(program);
    command.arg(action).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().map_err(failed)?;
    if let Some(mut stdin) = child.stdin.take() {
        // A helper that does not read its input reports any problem through its exit status.
        let _ = stdin.write_all(input.as_bytes()).await;
    }
    let output = child.wait_with_output().await.map_err(failed)?;
    let text = String::from_utf8_lossy(&output.stdout);
    if output.status.success() {
        Ok(Some(text.into()))
    } else if text.contains(NOT_FOUND) {
        Ok(None)
    } else {
        Err(Error::msg(format!("{program} failed ({}): {:?}", output.status, text.trim())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(json: serde_json::Value) -> Config {
        serde_json::from_value(json).unwrap()
    }

    #[tokio::test]
    async fn only_the_entry_of_the_registry_is_read() {
        let config = config(json!({"auths": {
            DOCKER_HUB_KEY: {"auth": "aHViOnA6dw=="},
            "https://reg.x:5000/v2/": {"username": "url", "password": "p"},
            "broken.x": {"auth": "secret"},
        }}));
        let hub = config.lookup("docker.io").await.unwrap();
        assert_eq!((hub.username.as_str(), hub.password.0.as_str()), ("hub", "p:w"));
        assert_eq!(config.lookup("reg.x:5000").await.unwrap().username, "url");
        assert_eq!(config.lookup("reg.x").await.unwrap(), Credentials::default());
        assert!(!config.lookup("broken.x").await.unwrap_err().to_string().contains("secret"));
        let secret = pull_secret(&[("docker.io".to_owned(), hub)].into()).unwrap();
        assert!(secret.contains(DOCKER_HUB_KEY) && secret.contains("aHViOnA6dw=="), "{secret}");
        assert_eq!(pull_secret(&BTreeMap::new()), None);
    }

    #[tokio::test]
    async fn login_replaces_only_the_entries_of_its_registry() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config.json");
        let other = json!({"auth": "YTpi", "email": "a@b.x"});
        let before = json!({"auths": {"https://reg.x/v2/": {"auth": "YTpi"}, "other.x": other}, "psFormat": "x"});
        std::fs::write(&path, before.to_string()).unwrap();
        let stored = || read::<Value>(&path).unwrap();
        store_in(&path, "reg.x", Some(("ann", "p:w"))).await.unwrap();
        assert_eq!(
            stored(),
            json!({"auths": {"reg.x": {"auth": "YW5uOnA6dw=="}, "other.x": other}, "psFormat": "x"})
        );
        store_in(&path, "reg.x", None).await.unwrap();
        assert_eq!(stored(), json!({"auths": {"other.x": other}, "psFormat": "x"}));

        std::fs::write(&path, "{damaged").unwrap();
        assert!(store_in(&path, "reg.x", Some(("ann", "p"))).await.is_err());
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "{damaged");
    }

    #[test]
    fn helper_of_a_registry_takes_precedence_over_the_store() {
        let config =
            config(json!({"credsStore": "pass", "credHelpers": {"a.x": "ecr", "b.x": ""}}));
        assert_eq!(
            ["a.x", "b.x", "c.x"].map(|r| config.helper(r)),
            [Some("ecr"), None, Some("pass")]
        );
    }

    #[cfg(unix)]
    #[tokio::test]
    async fn helper_returns_a_password_a_token_nothing_or_an_error() {
        use std::os::unix::fs::PermissionsExt;
        let script = r#"#!/bin/sh
            case $(cat) in
            a.x) echo '{"ServerURL": "a.x", "Username": "u", "Secret": "p"}' ;;
            b.x) echo '{"Username": "<token>", "Secret": "t"}' ;;
            c.x) echo credentials not found in native keychain; exit 1 ;;
            *) echo locked; exit 1 ;;
            esac"#;
        let dir = tempfile::tempdir().unwrap();
        let helper = dir.path().join("helper");
        std::fs::write(&helper, script).unwrap();
        std::fs::set_permissions(&helper, PermissionsExt::from_mode(0o755)).unwrap();
        let get = |server| get_from_helper(helper.to_str().unwrap(), server);
        assert_eq!(get("a.x").await.unwrap().password.0, "p");
        assert_eq!(get("b.x").await.unwrap().identity_token.0, "t");
        assert_eq!(get("c.x").await.unwrap(), Credentials::default());
        assert!(get("d.x").await.unwrap_err().to_string().contains("locked"));
    }
}
