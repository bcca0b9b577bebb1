//! `create configmap` and `create secret`: contents from literals, files and directories.

use crate::cmd::create::make::{CreateFlags, create_from_flags};
use crate::cmd::set::env::check_name;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::kustomize::hash;
use rkube_cli::values::key_value;
use serde_json::{Map, Value, json};
use std::path::Path;

/// The Secret key that holds registry credentials.
const DOCKER_CONFIG: &str = ".dockerconfigjson";

/// Appends a hash of the contents to the object's name, if `append` is set.
pub fn hashed(mut object: Value, append: bool) -> Value {
    if append {
        let name = object["metadata"]["name"].as_str().unwrap_or("");
        object["metadata"]["name"] = format!("{name}-{}", hash::of(&object)).into();
    }
    object
}

#[derive(clap::Args, Debug, Default)]
pub struct DataFlags {
    /// Entry as key=value
    #[arg(long, value_name = "KEY=VALUE")]
    from_literal: Vec<String>,
    /// File, key=file, or directory whose files become entries
    #[arg(long, value_name = "[KEY=]PATH")]
    from_file: Vec<String>,
    /// File with one key=value entry per line
    #[arg(long, value_name = "PATH")]
    from_env_file: Vec<String>,
}

#[derive(clap::Subcommand, Debug)]
pub enum Secret {
    /// Create a secret from files, directories or literal values
    #[command(after_help = "Examples:
  # Store the contents of a file under the key password
  rkubectl create secret generic db --from-file=password=./password.txt")]
    Generic {
        /// Name of the object to create
        name: String,
        #[command(flatten)]
        data: DataFlags,
        /// Type of the secret; the server defaults to Opaque
        #[arg(long = "type", default_value = "", hide_default_value = true)]
        kind: String,
        /// Append a hash of the contents to the name
        #[arg(long)]
        append_hash: bool,
        #[command(flatten)]
        flags: CreateFlags,
    },
    /// Create a secret with the credentials of an image registry
    #[command(after_help = "Examples:
  # Store the credentials of a Docker login
  rkubectl create secret docker-registry pull --from-file=.dockerconfigjson=config.json")]
    DockerRegistry {
        /// Name of the object to create
        name: String,
        /// Address of the registry
        #[arg(long, default_value = "https://index.docker.io/v1/")]
        docker_server: String,
        /// Username for the registry
        #[arg(long, default_value = "", hide_default_value = true)]
        docker_username: String,
        /// Password for the registry
        #[arg(long, default_value = "", hide_default_value = true)]
        docker_password: String,
        /// Email address of the user
        #[arg(long, default_value = "", hide_default_value = true)]
        docker_email: String,
        /// Docker configuration file to read the credentials from instead
        #[arg(long, value_name = "[KEY=]PATH")]
        from_file: Vec<String>,
        /// Append a hash of the contents to the name
        #[arg(long)]
        append_hash: bool,
        #[command(flatten)]
        flags: CreateFlags,
    },
    /// Create a TLS secret from a certificate and its private key
    #[command(after_help = "Examples:
  # Store a certificate for an ingress
  rkubectl create secret tls shop --cert=shop.crt --key=shop.key")]
    Tls {
        /// Name of the object to create
        name: String,
        /// PEM file with the certificate
        #[arg(long, required = true)]
        cert: String,
        /// PEM file with the private key
        #[arg(long, required = true)]
        key: String,
        /// Append a hash of the contents to the name
        #[arg(long)]
        append_hash: bool,
        #[command(flatten)]
        flags: CreateFlags,
    },
}

impl DataFlags {
    /// The keys and contents, in the order of the flags. A duplicate key is rejected.
    pub fn read(&self) -> Result<Vec<(String, Vec<u8>)>> {
        let other = !self.from_file.is_empty() || !self.from_literal.is_empty();
        if other && !self.from_env_file.is_empty() {
            return Err(Error::msg(
                "from-env-file cannot be combined with from-file or from-literal",
            ));
        }
        let mut data: Vec<(String, Vec<u8>)> = Vec::new();
        for literal in &self.from_literal {
            let (key, value) = key_value(literal).ok_or_else(|| {
                Error::msg(format!("invalid literal source {literal}, expected key=value"))
            })?;
            data.push((key.into(), value.into()));
        }
        for source in &self.from_file {
            data.extend(files(source)?);
        }
        for path in &self.from_env_file {
            data.extend(env_file(path)?);
        }
        for (i, (key, _)) in data.iter().enumerate() {
            if data[..i].iter().any(|(k, _)| k == key) {
                return Err(Error::msg(format!(
                    "cannot add key {key:?}, another key by that name already exists in Data"
                )));
            }
        }
        Ok(data)
    }
}

fn read_bytes(path: &Path) -> Result<Vec<u8>> {
    rkube_process::input::read(path).map_err(|e| {
        let why = match e.kind() {
            std::io::ErrorKind::NotFound => "no such file or directory".to_owned(),
            _ => e.to_string(),
        };
        Error::msg(format!("error reading {}: {why}", path.display()))
    })
}

fn key_file(name: &str) -> Result<Vec<u8>> {
    rkube_process::input::read(name).map_err(|e| {
        let why = match e.kind() {
            std::io::ErrorKind::NotFound => "no such file or directory".to_owned(),
            _ => e.to_string(),
        };
        Error::msg(format!("Cannot read file {name}, open {name}: {why}"))
    })
}

fn files(source: &str) -> Result<Vec<(String, Vec<u8>)>> {
    let (key, path) = match source.split_once('=') {
        Some(("", _)) => {
            return Err(Error::msg(format!("key name for file path {} missing", &source[1..])));
        }
        Some((key, path)) => (Some(key), Path::new(path)),
        None => (None, Path::new(source)),
    };
    let name =
        |p: &Path| p.file_name().map(|n| n.to_string_lossy().into_owned()).unwrap_or_default();
    if path.is_dir() {
        if key.is_some() {
            return Err(Error::msg("cannot give a key name for a directory path"));
        }
        let mut entries: Vec<_> =
            std::fs::read_dir(path)?.filter_map(|e| Some(e.ok()?.path())).collect();
        entries.retain(|p| p.is_file());
        entries.sort();
        return entries.iter().map(|p| Ok((name(p), read_bytes(p)?))).collect();
    }
    Ok(vec![(key.map_or_else(|| name(path), str::to_owned), read_bytes(path)?)])
}

fn env_file(path: &str) -> Result<Vec<(String, Vec<u8>)>> {
    let text = rkube_api::text::decode(&read_bytes(Path::new(path))?)
        .map_err(|e| Error::msg(format!("env file {path}: {e}")))?;
    let lines = text.lines().map(str::trim_start).filter(|l| !l.is_empty() && !l.starts_with('#'));
    lines
        .map(|line| {
            let (key, value) = match line.split_once('=') {
                Some((key, value)) => (key, value.to_owned()),
                None => (line, std::env::var(line).unwrap_or_default()),
            };
            check_name(key)?;
            Ok((key.to_owned(), value.into_bytes()))
        })
        .collect()
}

/// Rejects files without a certificate or a key, with the messages of Go's TLS package.
fn check_pair(certificate: &[u8], key: &[u8]) -> Result<()> {
    let certificates = pem_types(certificate);
    let keys = pem_types(key);
    let is_key = |t: &String| t.ends_with("PRIVATE KEY");
    let why = if certificates.is_empty() {
        "failed to find any PEM data in certificate input"
    } else if certificates.iter().all(is_key) {
        "failed to find certificate PEM data in certificate input, but did find a private key; PEM inputs may have been switched"
    } else if keys.is_empty() {
        "failed to find any PEM data in key input"
    } else if !keys.iter().any(is_key) {
        "found a certificate rather than a key in the PEM for the private key"
    } else {
        return Ok(());
    };
    Err(Error::msg(format!("tls: {why}")))
}

/// The types of a file's PEM blocks, such as `CERTIFICATE` or `EC PRIVATE KEY`.
fn pem_types(file: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(file);
    let begun = text.lines().filter_map(|line| {
        line.trim_end().strip_prefix("-----BEGIN ")?.strip_suffix("-----").map(str::to_owned)
    });
    begun.filter(|kind| text.contains(&format!("-----END {kind}-----"))).collect()
}

pub fn config_map(name: &str, data: &[(String, Vec<u8>)]) -> Result<Value> {
    let mut texts = Map::new();
    let mut bytes = Map::new();
    for (key, content) in data {
        match std::str::from_utf8(content) {
            Ok(text) => texts.insert(key.clone(), text.into()),
            Err(_) => bytes.insert(key.clone(), BASE64.encode(content).into()),
        };
    }
    let mut object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
    for (field, map) in [("data", texts), ("binaryData", bytes)] {
        if !map.is_empty() {
            object[field] = Value::Object(map);
        }
    }
    Ok(object)
}

pub fn secret_object(name: &str, kind: &str, data: &[(String, Vec<u8>)]) -> Value {
    let encoded: Map<String, Value> =
        data.iter().map(|(k, v)| (k.clone(), BASE64.encode(v).into())).collect();
    let mut object = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}});
    if !kind.is_empty() {
        object["type"] = kind.into();
    }
    if !encoded.is_empty() {
        object["data"] = Value::Object(encoded);
    }
    object
}

pub async fn secret(ctx: &Context, secret: &Secret) -> Result<()> {
    match secret {
        Secret::Generic { name, data, kind, append_hash, flags } => {
            let object = secret_object(name, kind, &data.read()?);
            create_from_flags(ctx, flags, "secret", hashed(object, *append_hash)).await
        }
        Secret::DockerRegistry {
            name,
            docker_server,
            docker_username,
            docker_password,
            docker_email,
            from_file,
            append_hash,
            flags,
        } => {
            if !from_file.is_empty() {
                let mut data = Vec::new();
                for source in from_file {
                    data.extend(files(source)?);
                }
                let named = data.iter().any(|(key, _)| key == DOCKER_CONFIG);
                if let (false, [(key, _)]) = (named, data.as_mut_slice()) {
                    *key = DOCKER_CONFIG.into();
                }
                let object = secret_object(name, "kubernetes.io/dockerconfigjson", &data);
                return create_from_flags(ctx, flags, "secret", hashed(object, *append_hash)).await;
            }
            if docker_username.is_empty() || docker_password.is_empty() {
                return Err(Error::msg(
                    "either --from-file or the combination of --docker-username, --docker-password and --docker-server is required",
                ));
            }
            // Use kubectl's field order, so that both produce the same bytes.
            let auth = BASE64.encode(format!("{docker_username}:{docker_password}"));
            let fields = [
                ("username", docker_username),
                ("password", docker_password),
                ("email", docker_email),
                ("auth", &auth),
            ];
            let fields: Vec<String> = fields
                .iter()
                .filter(|(_, value)| !value.is_empty())
                .map(|(name, value)| format!("{:?}:{}", name, json!(value)))
                .collect();
            let config =
                format!("{{\"auths\":{{{}:{{{}}}}}}}", json!(docker_server), fields.join(","));
            let data = [(DOCKER_CONFIG.to_owned(), config.into_bytes())];
            let object = secret_object(name, "kubernetes.io/dockerconfigjson", &data);
            create_from_flags(ctx, flags, "secret", hashed(object, *append_hash)).await
        }
        Secret::Tls { name, cert, key, append_hash, flags } => {
            let cert = key_file(cert)?;
            let key = key_file(key)?;
            check_pair(&cert, &key)?;
            let data = [("tls.crt".to_owned(), cert), ("tls.key".to_owned(), key)];
            let object = secret_object(name, "kubernetes.io/tls", &data);
            create_from_flags(ctx, flags, "secret", hashed(object, *append_hash)).await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_flags_read_literals_and_files_and_reject_bad_keys() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("app.conf");
        std::fs::write(&file, "x=1\n# no\n").unwrap();
        let flags = DataFlags {
            from_literal: vec!["a=b=c".into()],
            from_file: vec![file.display().to_string(), format!("k={}", file.display())],
            from_env_file: vec![],
        };
        let keys: Vec<String> = flags.read().unwrap().into_iter().map(|(k, _)| k).collect();
        assert_eq!(keys, ["a", "app.conf", "k"]);
        let env =
            DataFlags { from_env_file: vec![file.display().to_string()], ..Default::default() };
        assert_eq!(env.read().unwrap(), [("x".to_owned(), b"1".to_vec())]);
        let twice =
            DataFlags { from_literal: vec!["a=1".into(), "a=2".into()], ..Default::default() };
        assert!(twice.read().unwrap_err().to_string().contains("another key by that name"));
        std::fs::write(&file, "x=1\n1=2\n").unwrap();
        let error = env.read().unwrap_err().to_string();
        assert!(error.starts_with("error: \"1\" is not a valid key name: a valid"), "{error}");
    }

    #[test]
    fn tls_pair_must_be_a_pem_certificate_and_key() {
        let block = |kind: &str| format!("-----BEGIN {kind}-----\nAA==\n-----END {kind}-----\n");
        let cert = block("CERTIFICATE");
        let key = block("EC PRIVATE KEY");
        let check = |cert: &str, key: &str| {
            check_pair(cert.as_bytes(), key.as_bytes()).map_err(|e| e.to_string())
        };
        assert_eq!(check(&cert, &key), Ok(()));
        for (cert, key, expected) in [
            ("x", "x", "any PEM data in certificate input"),
            (&cert, "x", "any PEM data in key input"),
            (&cert, &cert, "found a certificate rather than a key"),
            (&key, &cert, "may have been switched"),
        ] {
            let error = check(cert, key).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
