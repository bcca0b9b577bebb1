//! Backup locations: a local directory or an S3 bucket.

use super::name::Name;
use super::s3::Bucket;
use anyhow::{Context, Result, ensure};
use http::Method;
use rkube_process::file;
use std::fmt;
use std::path::PathBuf;
use tokio::task::spawn_blocking;

/// A local directory, or a prefix in a bucket.
pub enum Location {
    Dir(PathBuf),
    Bucket(Box<Bucket>),
}

impl Location {
    pub fn parse(text: &str) -> Result<Self> {
        Location::with_credentials(text, |name| std::env::var(name).ok())
    }

    pub fn with_credentials(text: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Self> {
        ensure!(!text.is_empty(), "the backup location is empty");
        if !text.contains("://") {
            return Ok(Location::Dir(PathBuf::from(text).components().collect()));
        }
        let bucket = Bucket::new(text, variable);
        Ok(Location::Bucket(Box::new(bucket.with_context(|| text.to_owned())?)))
    }

    pub fn child(&self, path: &str) -> Self {
        match self {
            Location::Dir(dir) => Location::Dir(dir.join(path)),
            Location::Bucket(bucket) => Location::Bucket(Box::new(bucket.child(path))),
        }
    }

    /// Writes a file atomically, even if another machine writes it too.
    pub async fn put(&self, name: &str, content: Vec<u8>) -> Result<()> {
        let done = match self {
            Location::Dir(dir) => {
                let dir = dir.clone();
                let path = dir.join(name);
                // The usual temporary name has the PID, which is unique only on one machine.
                let unique = dir.join(format!(".{name}.{:016x}", rand::random::<u64>()));
                spawn_blocking(move || {
                    std::fs::create_dir_all(dir)?;
                    file::write(&unique, &content, file::PRIVATE)?;
                    std::fs::rename(unique, &path)?;
                    Ok(file::sync_parent(&path)?)
                })
                .await?
            }
            Location::Bucket(bucket) => bucket.object(Method::PUT, name, content).await.map(drop),
        };
        done.with_context(|| format!("failed to write {self}/{name}"))
    }

    pub async fn get(&self, name: &str) -> Result<Vec<u8>> {
        let content = match self {
            Location::Dir(dir) => tokio::fs::read(dir.join(name)).await.map_err(Into::into),
            Location::Bucket(bucket) => bucket.object(Method::GET, name, Vec::new()).await,
        };
        content.with_context(|| format!("failed to read {self}/{name}"))
    }

    /// Succeeds if the file does not exist.
    pub async fn delete(&self, name: &str) -> Result<()> {
        let done = match self {
            Location::Dir(dir) => match tokio::fs::remove_file(dir.join(name)).await {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
                removed => removed.map_err(Into::into),
            },
            Location::Bucket(bucket) => {
                bucket.object(Method::DELETE, name, Vec::new()).await.map(drop)
            }
        };
        done.with_context(|| format!("failed to remove {self}/{name}"))
    }

    /// The backups of objects, by their dates.
    pub async fn backups(&self) -> Result<Vec<Name>> {
        Ok(self.list().await?.iter().filter_map(|name| Name::parse(name)).collect())
    }

    /// Returns the sorted names of files and directories.
    pub async fn list(&self) -> Result<Vec<String>> {
        let names = match self {
            Location::Dir(dir) => {
                let dir = dir.clone();
                spawn_blocking(move || match std::fs::read_dir(dir) {
                    Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
                    entries => entries?
                        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
                        .collect(),
                })
                .await?
            }
            Location::Bucket(bucket) => bucket.list().await,
        };
        let mut names = names.with_context(|| format!("failed to list {self}"))?;
        names.sort();
        Ok(names)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Dir(dir) => dir.display().fmt(f),
            Location::Bucket(bucket) => bucket.url.fmt(f),
        }
    }
}
