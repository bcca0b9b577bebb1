//! Reads registry credentials from a pod's image pull secrets and matches them to images.
//!
//! An entry names a registry as `HOST[:PORT][/PATH]`, with or without a scheme. In the host, `*` matches any text
//! within one label; the path is a prefix of the image's path. All matching entries are tried: longer paths first, then
//! exact hosts before patterns.

use anyhow::{Context as _, Result, bail};
use k8s_openapi::api::core::v1::Secret;
use rkube_api::extensions::images;
use rkube_cri::config::AuthConfig;
use serde::Deserialize;
use std::cmp::Reverse;
use std::collections::BTreeMap;

const DOCKER_HUB: &str = "docker.io";
/// Older names of the same registry; `docker login` still writes the first.
const DOCKER_HUB_ALIASES: [&str; 2] = ["index.docker.io", "registry-1.docker.io"];

/// A registry, or a path prefix within one.
#[derive(Debug, Clone, PartialEq, Eq)]
struct RegistryLocation {
    host: String,
    port: String,
    /// The path prefix, which is empty or begins with a slash.
    path: String,
}

/// Credentials for one registry location.
#[derive(Debug, Clone, PartialEq)]
pub struct Credential {
    location: RegistryLocation,
    auth: AuthConfig,
}

#[derive(Deserialize)]
struct Config {
    #[serde(default)]
    auths: BTreeMap<String, Entry>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Entry {
    username: String,
    password: String,
    auth: String,
    #[serde(rename = "identitytoken")]
    identity_token: String,
}

/// All credentials of a Secret, in the format of `.docker/config.json` or of the older `.dockercfg`.
///
/// # Errors
/// Names the part that cannot be parsed.
pub fn read(secret: &Secret) -> Result<Vec<Credential>> {
    let get = |key: &str| secret.data.as_ref()?.get(key).filter(|bytes| !bytes.0.is_empty());
    let entries = match (get(".dockerconfigjson"), get(".dockercfg")) {
        (Some(json), _) => serde_json::from_slice(&json.0).map(|config: Config| config.auths),
        (None, Some(json)) => serde_json::from_slice(&json.0),
        (None, None) => {
            bail!("the secret has neither .dockerconfigjson nor .dockercfg");
        }
    };
    from_entries(entries)
}

/// All credentials of a `.docker/config.json`.
///
/// # Errors
/// Names the part that cannot be parsed.
pub fn parse(config: &str) -> Result<Vec<Credential>> {
    from_entries(serde_json::from_str(config).map(|config: Config| config.auths))
}

fn from_entries(entries: serde_json::Result<BTreeMap<String, Entry>>) -> Result<Vec<Credential>> {
    let entries = entries?;
    let credential = |(key, entry): (String, Entry)| {
        let auth = auth_of(entry).with_context(|| format!("invalid auth for registry {key:?}"))?;
        Ok(Credential { location: entry_location(&key), auth })
    };
    entries.into_iter().map(credential).collect()
}

/// The credentials to try for an image, in order.
pub fn for_image(mut all: Vec<Credential>, image: &str) -> Vec<AuthConfig> {
    let wanted = image_location(image);
    all.retain(|credential| credential.location.covers(&wanted));
    // The sort is stable, so Secrets that are listed first are tried first.
    all.sort_by_key(|Credential { location: place, .. }| {
        (Reverse(place.path.len()), place.host.matches('*').count())
    });
    all.into_iter().map(|credential| credential.auth).collect()
}

impl RegistryLocation {
    fn new(address: &str, path: &str) -> Self {
        let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
        let host = if DOCKER_HUB_ALIASES.contains(&host) { DOCKER_HUB } else { host };
        Self { host: host.to_owned(), port: port.to_owned(), path: path.to_owned() }
    }

    fn covers(&self, image: &RegistryLocation) -> bool {
        let own = self.host.split('.');
        let other = image.host.split('.');
        self.port == image.port
            && image.path.starts_with(&self.path)
            && own.clone().count() == other.clone().count()
            && own.zip(other).all(|(pattern, label)| matches_glob(label, pattern))
    }
}

/// Matches `text` against a pattern in which `*` is a wildcard.
fn matches_glob(text: &str, pattern: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else { return text == pattern };
    let Some(left) = text.strip_prefix(start) else { return false };
    let mut ends = left.char_indices().map(|(at, _)| at).chain([left.len()]);
    ends.any(|at| matches_glob(&left[at..], rest))
}

fn entry_location(key: &str) -> RegistryLocation {
    let plain = key.trim_start_matches("https://").trim_start_matches("http://");
    let (address, path) = plain.split_at(plain.find('/').unwrap_or(plain.len()));
    // These prefixes are the registry's API paths, not image paths.
    let path = ["/v1", "/v2"]
        .into_iter()
        .find_map(|api| {
            path.strip_prefix(api).filter(|rest| rest.is_empty() || rest.starts_with('/'))
        })
        .unwrap_or(path);
    RegistryLocation::new(address, if path == "/" { "" } else { path })
}

/// An image's location without tag and digest; names without a registry belong to Docker Hub.
fn image_location(image: &str) -> RegistryLocation {
    let (address, path) = images::registry_and_path(images::repository(image));
    let place = RegistryLocation::new(address, &format!("/{path}"));
    if place.host == DOCKER_HUB && !path.contains('/') {
        RegistryLocation { path: format!("/library/{path}"), ..place }
    } else {
        place
    }
}

/// `server_address` stays empty: it is optional, and containerd would require a scheme in it.
fn auth_of(entry: Entry) -> Result<AuthConfig> {
    let Entry { mut username, mut password, auth, identity_token } = entry;
    if !auth.trim().is_empty() {
        (username, password) =
            images::decode_auth(&auth).context("expected base64-encoded USER:PASSWORD")?;
    }
    Ok(AuthConfig { username, password, identity_token, ..AuthConfig::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::ByteString;
    use rkube_testing::ErrorText;
    use serde_json::{Value, json};

    fn secret(key: &str, config: &Value) -> Secret {
        let data = [(key.to_owned(), ByteString(config.to_string().into_bytes()))];
        Secret { data: Some(data.into()), ..Secret::default() }
    }

    /// The usernames that are tried for an image; each entry's username is its index in the list.
    fn tried(entries: &[&str], image: &str) -> String {
        let entry =
            |(at, key): (usize, &&str)| ((*key).to_owned(), json!({"username": at.to_string()}));
        let auths: serde_json::Map<_, _> = entries.iter().enumerate().map(entry).collect();
        let all = read(&secret(".dockerconfigjson", &json!({"auths": auths}))).unwrap();
        for_image(all, image).into_iter().map(|auth| auth.username).collect()
    }

    #[test]
    fn entries_match_by_host_port_and_path() {
        let cases = [
            ("*.kubernetes.io", "kubernetes.io/x", false),
            ("*.kubernetes.io", "abc.kubernetes.io/x", true),
            ("*.*.kubernetes.io", "abc.kubernetes.io/x", false),
            ("*.*.kubernetes.io", "abc.def.kubernetes.io/x", true),
            ("prefix.*.io", "prefix.kubernetes.io/x", true),
            ("*-good.kubernetes.io", "prefix-good.kubernetes.io/x:1", true),
            ("*-good.kubernetes.io", "prefix-bad.kubernetes.io/x:1", false),
            ("reg.x/images", "reg.x/images/a@sha256:00", true),
            ("reg.x/images", "reg.x/images:1", true),
            ("reg.x/images/a", "reg.x/images/b", false),
            ("*.reg.x/images", "sub.reg.x/images/a", true),
            ("*.reg.x/images", "a.sub.reg.x/images/a", false),
            ("reg.x:5000", "reg.x:5000/a:1", true),
            ("reg.x:5000", "reg.x/a", false),
            ("reg.x", "reg.x:5000/a", false),
            ("https://reg.x/v2/", "reg.x/a", true),
            ("http://reg.x:5000/v1/team", "reg.x:5000/team/a", true),
            ("localhost:5000", "localhost:5000/a", true),
            ("https://index.docker.io/v1/", "busybox", true),
            ("https://index.docker.io/v1/", "me/app:1", true),
            ("https://index.docker.io/v1/", "quay.io/me/app", false),
            ("docker.io/library", "busybox:1", true),
            ("docker.io/me", "docker.io/me/app", true),
            ("docker.io/me", "busybox", false),
        ];
        for (entry, image, fits) in cases {
            assert_eq!(tried(&[entry], image) == "0", fits, "{entry} for {image}");
        }
    }

    #[test]
    fn all_matching_entries_are_tried_longest_path_first() {
        let entries = ["reg.x", "reg.x/a/b", "*.x", "reg.x/a", "reg.y/a/b"];
        assert_eq!(tried(&entries, "reg.x/a/b/c:1"), "1302");
    }

    #[test]
    fn both_secret_formats_and_all_auth_forms_are_read() {
        let user = |key: &str, config: Value| {
            let auth = for_image(read(&secret(key, &config)).unwrap(), "reg.x/a").remove(0);
            assert!(auth.server_address.is_empty());
            (auth.username, auth.password)
        };
        let expected = ("u".to_owned(), "p:w".to_owned());
        let entries = [
            json!({"auth": "dTpwOnc="}),
            json!({"auth": "dTpwOnc"}),
            json!({"username": "u", "password": "p:w", "email": "u@reg.x"}),
            json!({"username": "old", "password": "old", "auth": "dTpwOnc="}),
        ];
        for entry in entries {
            assert_eq!(user(".dockercfg", json!({"reg.x": entry})), expected);
            assert_eq!(user(".dockerconfigjson", json!({"auths": {"reg.x": entry}})), expected);
        }
    }

    #[test]
    fn invalid_secrets_are_reported_with_the_cause() {
        let bad = json!({"auths": {"reg.x": {"auth": "nonsense"}}});
        let error = read(&secret(".dockerconfigjson", &bad)).error_text();
        assert_eq!(
            error,
            "invalid auth for registry \"reg.x\": expected base64-encoded USER:PASSWORD"
        );
        assert!(read(&secret(".dockercfg", &json!([]))).is_err());
        assert!(read(&Secret::default()).error_text().contains(".dockerconfigjson"));
    }
}
